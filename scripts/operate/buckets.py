#!/usr/bin/env python3
"""Buckets as they are: MinIO with tokens and encryption, and behind a proxy that fails, counts, and answers as other servers do.

    RINGBOLT=target/debug/ringbolt scripts/operate/buckets.py [TRIAL…]
"""

import http.client
import http.server
import re
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Callable
from email.utils import formatdate
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs, unquote, urlsplit

from minio import BUCKET, KEY_ID, KMS_KEY, Minio, Server, settings_for
from mirrors import ok
from nodes import Cluster, free_port, kinds, run, until
from tiers import QUICK, TIERED, await_eviction, checked, tiers

STORAGE = "rsm.config.storage"


class Proxy(http.server.ThreadingHTTPServer):
    """`fault` gets the kind and the key of each request, and may return a status and a code to answer with."""

    request_queue_size = 128

    def __init__(self, server: Server) -> None:
        super().__init__(("127.0.0.1", free_port()), Forwarder)
        self.behind, self.settings = server.address, settings_for(f"http://127.0.0.1:{self.server_address[1]}")
        self.fault: Callable[[str, str], tuple[int, str] | None] = lambda kind, key: None
        self.requests: list[tuple[str, str]] = []
        self.signatures: set[str] = set()
        self.downloaded, self.clock_offset, self.hides_encryption = 0, 0, False
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def handle_error(self, *_: object) -> None:
        """A broker that is killed leaves its requests."""


class Forwarder(http.server.BaseHTTPRequestHandler):
    protocol_version, disable_nagle_algorithm = "HTTP/1.1", True
    server: Proxy

    def forward(self) -> None:
        proxy, url = self.server, urlsplit(self.path)
        body, query = self.rfile.read(int(self.headers.get("content-length", 0))), parse_qs(url.query)
        kind = "LIST" if "list-type" in query else self.command
        key = query["prefix"][0] if kind == "LIST" else unquote(url.path).removeprefix(f"/{BUCKET}/")
        proxy.requests.append((kind, key))
        proxy.signatures.update(query["X-Amz-Signature"])
        headers = {}
        if fault := proxy.fault(kind, key):
            status, content = fault[0], f"<Error><Code>{fault[1]}</Code></Error>".encode()
        else:
            connection = http.client.HTTPConnection(proxy.behind)
            connection.request(self.command, self.path, body, dict(self.headers))
            response = connection.getresponse()
            status, content = response.status, response.read()
            headers = {k: v for k, v in response.getheaders() if "encryption" in k.lower() and not proxy.hides_encryption}
            connection.close()
        if kind == "LIST":
            content = content.replace(b"http://s3.amazonaws.com/doc/2006-03-01/", b"http://doc.s3.amazonaws.com/2006-03-01")
        proxy.downloaded += len(content) * key.startswith("data/") * (kind == "GET")
        self.send_response_only(status)
        for name, value in (headers | {"content-length": str(len(content)), "date": formatdate(time.time() + proxy.clock_offset, usegmt=True)}).items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(content)

    do_GET = do_PUT = do_DELETE = forward

    def log_message(self, *_: Any) -> None:
        pass


def lines(count: int, size: int = 1000, keyed: bool = False) -> str:
    return "".join(f"{n}:" * keyed + f"{n:0{size}}\n" for n in range(count))


def trial_keys() -> None:
    with Minio() as minio, tempfile.TemporaryDirectory() as home:
        def write_keys(keys: dict[str, str]) -> None:
            file.write_text("".join(f"{name}={value}\n" for name, value in keys.items()))

        file, temporary = Path(home) / "keys", minio.temporary_key()
        assert " ok " in checked(minio.settings | temporary)
        assert "token" in checked(minio.settings | temporary | {f"{STORAGE}.aws.session.token": "wrong"})
        write_keys(temporary)
        settings = {name: value for name, value in minio.settings.items() if ".aws." not in name}
        with Cluster(1, settings | QUICK | {f"{STORAGE}.aws.credentials.file": file}) as cluster:
            cluster.run("topic", "create", "hits", "-p", 1, *TIERED)
            write_keys(temporary | {f"{STORAGE}.aws.session.token": "expired"})
            until(lambda: "bucket-denied" in kinds(cluster), "a finding")
            cluster.run("produce", "hits", input=lines(10))
            write_keys(minio.temporary_key())
            await_eviction(cluster, 10_000)
            until(lambda: not kinds(cluster), "the end of the finding")
    ok("a session token works, and so do keys that are renewed in their file")


def trial_encryption() -> None:
    name = f"{STORAGE}.s3.server.side.encryption"
    with Minio(encrypts=True) as minio:
        proxy = Proxy(minio)
        for asked in {name: "AES256"}, {name: "aws:kms", f"{STORAGE}.s3.sse.kms.key.id": KMS_KEY}:
            proxy.hides_encryption = True
            proxy.requests.clear()
            with Cluster(1, proxy.settings | QUICK | asked) as cluster:
                cluster.run("topic", "create", "patients", "-p", 1, *TIERED)
                cluster.run("produce", "patients", input="a private diagnosis\n")
                until(lambda: "does not confirm the encryption" in cluster.run("cluster", "status"), "a finding")
                until(lambda: any(kind == "PUT" and ".log" in key for kind, key in proxy.requests), "an attempt")
                assert not [key for kind, key in proxy.requests if kind == "PUT" and not key.endswith("-trial")]
                proxy.hides_encryption = False
                await_eviction(cluster, 1)
                assert cluster.run("consume", "patients") == "a private diagnosis\n"
        files = [it for it in (minio.data / BUCKET).rglob("*") if it.is_file()]
        assert files and not [it for it in files if b"diagnosis" in it.read_bytes()]
    with Minio() as minio, tempfile.NamedTemporaryFile("w") as file:
        assert "DANGER" in checked(minio.settings | {name: "AES256"})
        file.writelines(f"{k}={v}\n" for k, v in (minio.settings | {"rsm.config.encryption.enabled": "true"}).items())
        file.flush()
        assert "plain text" in run("config", "--config", file.name, code=None)
    ok("records are encrypted as the settings ask, or they are not sent")


def trial_findings() -> None:
    with Minio() as minio:
        proxy = Proxy(minio)
        with Cluster(1, proxy.settings | QUICK) as cluster:
            cluster.run("config", "set", "--loggers", 1, "root=trace", "ureq=trace", "ureq::run=trace", code=None)
            cluster.run("config", "set", "--loggers", 1, "root=debug")
            cluster.run("topic", "create", "hits", "-p", 1, *TIERED)
            cluster.run("produce", "hits", input=lines(100))
            await_eviction(cluster, 100_000)
            log = cluster[1].log.read_text(errors="replace")
            assert "DEBUG" in log and f"{KEY_ID}%2F" not in log and not [it for it in list(proxy.signatures) if it in log]
            ok("no log level shows a signed URL")
            (listed,) = cluster.json("topic", "list")
            assert listed["remote_bytes"] > 100_000 and re.search(r"IN-BUCKET.*\n.* 0 B +[\d.]+ KiB", cluster.run("topic", "list"))

            for offset, fault, kind in (0, (403, "InvalidObjectState"), "object-archived"), (3600, (403, "AccessDenied"), "bucket-wrong-clock"):
                proxy.clock_offset = offset
                proxy.fault = lambda of, key, fault=fault: fault if of == "GET" and key.startswith("data/") else None  # type: ignore[misc]
                assert "bucket" in cluster.run("consume", "hits", "--request-timeout", "2s", code=1)
                assert kind in kinds(cluster) and "permission" not in cluster.run("cluster", "status")
            proxy.fault, proxy.clock_offset = lambda kind, key: None, 0
            until(lambda: cluster.run("consume", "hits") == lines(100) and not kinds(cluster), "the end of the findings")
            ok("an archived object and a wrong clock are named as such")

            proxy.fault = lambda kind, key: (507, "XMinioStorageFull") if kind == "PUT" else None
            cluster.run("produce", "hits", input=lines(3000))
            until(lambda: "has no room" in cluster.run("cluster", "status"), "a finding")
            cluster[1].kill()
            cluster[1].start()
            until(lambda: "bucket-refusing" in kinds(cluster), "the finding after a restart")
            probes = proxy.requests.count(probe := next(it for it in reversed(proxy.requests) if it[0] == "LIST" and "check/" in it[1]))
            while proxy.requests.count(probe) < probes + 5:
                assert cluster.run("consume", "hits", "-n", 1) and "bucket-refusing" in kinds(cluster)
            ok("failing puts stay a finding while other requests succeed")

            proxy.fault = lambda kind, key: (503, "ServiceUnavailable")
            cluster[1].kill()
            cluster[1].start()
            cluster.run("produce", "hits", input=lines(3000))
            cluster.run("config", "set", "--topic", "hits", "retention.bytes=1MiB", "--yes")
            until(lambda: 0 < tiers(cluster)["local_bytes"] < 2_500_000, "the retention")
            proxy.fault = lambda kind, key: None
            until(lambda: not kinds(cluster), "the end of the findings")
            ok("retention.bytes makes room during an outage")


def trial_requests() -> None:
    with Minio() as minio:
        proxy = Proxy(minio)
        with Cluster(1, proxy.settings | QUICK | {"remote.log.upload.interval.ms": 3_600_000}) as cluster:
            cluster.run("topic", "create", "backlog", "-p", 1)
            cluster.run("produce", "backlog", input=lines(5000, 10_000))
            doomed: dict[str, bool] = {}
            # No repetition of the second object's put helps, so a later round has to make up for it.
            proxy.fault = lambda kind, key: (500, "InternalError") if kind == "PUT" and key.startswith("data/") and doomed.setdefault(key, len(doomed) == 1) else None
            cluster.run("config", "set", "--topic", "backlog", "remote.storage.enable=true")
            until(lambda: len(doomed) > 3 and not kinds(cluster), "objects")
            cluster.run("config", "set", "--topic", "backlog", "local.retention.ms=1000")
            await_eviction(cluster, 50_000_000)
            bases = Counter(key.split("/")[-1][:20] for key in doomed)
            assert sorted(bases.values())[-2:] == [1, 2], bases
            assert cluster.run("consume", "backlog") == lines(5000, 10_000)
            ok("an upload keeps its finished objects when one fails for good")

            cluster.run("topic", "create", "mistake", "-p", 1, "-c", "remote.storage.enable=true")
            folder = f"data/{minio.keys('data/')[0].split('/')[1]}/{cluster.json('topic', 'describe', 'mistake')['id']}/"
            cluster.run("produce", "mistake", input=lines(2000, 10_000))
            until(lambda: minio.keys(folder), "objects")
            cluster.run("topic", "trim", "mistake", "--to-latest", "--yes")
            until(lambda: not minio.keys(folder), "the deletion of objects that no entry had")
            ok("a trim takes the objects of an unfinished upload")


def trial_seals() -> None:
    with Minio() as minio:
        proxy, quick = Proxy(minio), QUICK | {"remote.log.manager.task.interval.ms": 100}
        with Cluster(1, proxy.settings | quick) as old:
            old.run("topic", "create", "hits", "-p", 1, *TIERED)
            old.run("produce", "hits", input=lines(100))
            await_eviction(old, 100_000)
        proxy.fault = lambda kind, key: (403, "AccessDenied") if kind == "PUT" and key.startswith("seals/") else None
        with Cluster(1, proxy.settings | quick) as new:
            new.run("topic", "restore", "hits")
            until(lambda: "unrestored" in new.run("cluster", "clean-bucket", "--yes"), "the end of the old cluster's marks")
            assert minio.keys("seals/")
            ok("a clean-up keeps the seals of an origin until the restored topic has its own")
            proxy.fault = lambda kind, key: (404, "NoSuchKey") if kind == "GET" and key.startswith("restored/") else None
            new[1].kill()
            new[1].start()
            new.run("produce", "hits", input=lines(10))
            until(lambda: "object-missing" in kinds(new), "a finding")
            new.run("topic", "trim", "hits", "--to-offset", 100, "--yes")
            until(lambda: not tiers(new)["local_bytes"] and not kinds(new), "the upload")
            assert new.run("consume", "hits") == lines(10)
            ok("a trim up to the last upload gets a partition past a lost manifest and lost producers")


def trial_steps() -> None:
    with Minio() as minio:
        proxy = Proxy(minio)
        with Cluster(1, proxy.settings | {"remote.log.manager.task.interval.ms": 50, "remote.log.upload.interval.ms": 400}) as cluster:
            def steps(count: int) -> Counter[str]:
                proxy.requests.clear()
                while sum(kind == "PUT" and key.startswith("data/") for kind, key in proxy.requests) < count:
                    cluster.run("produce", "slow", input="x\n")
                return Counter(kind for kind, key in proxy.requests if not key.startswith("check/"))

            cluster.run("topic", "create", "slow", "-p", 1, "-c", "remote.storage.enable=true", "-c", "retention.ms=1500")
            steps(15)
            counts = steps(15)
            assert counts["DELETE"] > 30 and counts["PUT"] + counts["LIST"] <= 6 * 15, counts
    ok("a step of a slow partition costs at most six billed requests")


def trial_wide() -> None:
    with Minio() as minio:
        proxy = Proxy(minio)
        with Cluster(1, proxy.settings | QUICK | {"memory.bytes": 512 << 20}) as cluster:
            cluster.run("topic", "create", "wide", "-p", 40, "-c", "max.message.bytes=20000")
            cluster.run("produce", "wide", "-K", ":", input=lines(8000, 5000, keyed=True))
            cluster.run("config", "set", "--topic", "wide", "remote.storage.enable=true", "local.retention.ms=1000")
            await_eviction(cluster, 40_000_000)
            together = threading.Barrier(5)

            def meet(kind: str, key: str) -> None:
                if kind == "GET" and key.startswith("data/"):
                    proxy.fault = meet if together.n_waiting < 4 else lambda kind, key: None
                    together.wait(60)

            proxy.fault = meet
            cluster.run("group", "reset", "billing", "-t", "wide", "--to-datetime", "1h ago", "--yes", "--request-timeout", "90s")
            assert not together.broken and proxy.fault is not meet
            ok("lookups by time in many partitions overlap")
            proxy.downloaded = 0
            command = ["kcat", "-C", "-b", cluster.bootstrap, "-t", "wide", "-e", "-q", "-f", "%o\n", "-X", "max.partition.fetch.bytes=131072"]
            assert len(subprocess.run(command, capture_output=True, check=True, timeout=150).stdout.split()) == 8000
            assert proxy.downloaded < 2 * 40_000_000, proxy.downloaded
            ok("a consumer of more partitions than the cache has blocks downloads each byte about once")
        proxy.fault = lambda kind, key: (503, "SlowDown") if len(proxy.requests) % 10 == 0 else None
        with Cluster(1, proxy.settings | QUICK) as cluster:
            assert "Restored wide" in cluster.run("topic", "restore", "wide")
            ok("a restore gets through a server that throttles one request in ten")


if __name__ == "__main__":
    for trial in sys.argv[1:] or ["keys", "encryption", "findings", "requests", "seals", "steps", "wide"]:
        globals()[f"trial_{trial}"]()
