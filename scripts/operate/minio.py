"""A MinIO server on loopback with the bucket `logs`, for the suites of tiered storage."""

import os
import signal
import subprocess
import tempfile
from pathlib import Path
from urllib.request import ProxyHandler, build_opener

from mirrors import installed
from nodes import free_port, until

KEY_ID, SECRET, BUCKET = "test", "test-secret", "logs"


class Minio:
    """With `certificates`, a folder with public.crt and private.key, it speaks HTTPS."""

    def __init__(self, certificates: Path | None = None) -> None:
        self._home = tempfile.TemporaryDirectory(prefix="ringbolt-minio.")
        self.data, self._certificates = Path(self._home.name) / "data", certificates
        self._address = f"127.0.0.1:{free_port()}"
        storage = {"s3.endpoint.url": f"{'https' if certificates else 'http'}://{self._address}", "s3.bucket.name": BUCKET,
                   "s3.path.style.access.enabled": "true", "aws.access.key.id": KEY_ID, "aws.secret.access.key": SECRET}
        self.settings = {"remote.log.storage.system.enable": "true"} | {f"rsm.config.storage.{k}": v for k, v in storage.items()}

    def __enter__(self) -> "Minio":
        (self.data / BUCKET).mkdir(parents=True)
        env = {"PATH": os.environ["PATH"], "HOME": self._home.name, "MINIO_ROOT_USER": KEY_ID, "MINIO_ROOT_PASSWORD": SECRET,
               "MINIO_UPDATE": "off", "MINIO_CALLHOME_ENABLE": "off", "MINIO_BROWSER": "off"}
        command: list[str | Path] = [installed("minio") / "conda/bin/minio", "server", self.data, "--address", self._address]
        command += ["--certs-dir", self._certificates] if self._certificates else []
        self._process = subprocess.Popen(command, env=env, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        try:
            if not self._certificates:
                url = f"http://{self._address}/minio/health/cluster"
                until(lambda: build_opener(ProxyHandler({})).open(url, timeout=10).status == 200, "MinIO")
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self._process.kill()
        self._process.wait()
        self._home.cleanup()

    def pause(self) -> None:
        self._process.send_signal(signal.SIGSTOP)

    def resume(self) -> None:
        self._process.send_signal(signal.SIGCONT)
