#!/usr/bin/env python3
"""Tiered storage on MinIO or SeaweedFS: Java, librdkafka and franz-go read a transactional history back whole after each fault, and after
a restore. Then the faults of the bucket itself, HTTPS, and the commands of docs/tiered-storage.md.

    RINGBOLT=target/debug/ringbolt scripts/operate/tiers.py [--seaweedfs] [TRIAL…]
"""

import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from pathlib import Path
from typing import Any
from urllib.request import ProxyHandler, build_opener

import mirrors as m
from browser import Browser
from minio import SECRET, Minio, Seaweed, Server
from mirrors import ck, ok
from nodes import BINARY, ENV, Cluster, free_port, kinds, run, until

TOPIC, PARTITIONS = "ledger", 3
QUICK = {"remote.log.manager.task.interval.ms": 300, "remote.log.upload.interval.ms": 1000,
         "rsm.config.storage.s3.api.call.attempt.timeout": 3000}
TIERED = ["-c", "remote.storage.enable=true", "-c", "segment.bytes=1048576", "-c", "local.retention.ms=1000"]
SERVER = Seaweed if "--seaweedfs" in sys.argv else Minio


class History:
    """Transactions of two producers that overlap. A third of them abort."""

    def __init__(self) -> None:
        self.committed: list[str] = []
        self.rounds = 0
        self.written = 0

    def extend(self, cluster: Cluster, rounds: int = 4) -> None:
        producers = [m.producer(cluster.bootstrap, {"transactional.id": f"writer-{n}", "log_level": 0}) for n in range(2)]
        for producer in producers:
            producer.init_transactions(60)
        for _ in range(rounds):
            self.rounds += 1
            for producer in producers:
                producer.begin_transaction()
            for number, producer in enumerate(producers):
                commits = (self.rounds + number) % 3 > 0
                values = [f"{self.rounds:03}.{number}.{n:03}.{'kept' if commits else 'aborted'}.".ljust(2000, "x") for n in range(240)]
                for n, value in enumerate(values):
                    producer.produce(TOPIC, value, partition=n % PARTITIONS)
                assert producer.flush(90) == 0
                self.committed += values * commits
                self.written += sum(map(len, values))
            for number, producer in enumerate(producers):
                (producer.commit_transaction if (self.rounds + number) % 3 > 0 else producer.abort_transaction)(90)

    def check(self, cluster: Cluster, after: str) -> None:
        """The disks have nothing by then."""
        await_eviction(cluster, self.written)
        count, bootstrap = str(len(self.committed)), cluster.bootstrap
        java = ["java", "-Xmx128m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-Dorg.slf4j.simpleLogger.defaultLogLevel=error",
                "-cp", f"{m.installed('java')}/lib/*", "org.apache.kafka.tools.consumer.ConsoleConsumer", "--bootstrap-server",
                bootstrap, "--topic", TOPIC, "--from-beginning", "--max-messages", count, "--isolation-level", "read_committed",
                "--command-property", "enable.auto.commit=false"]
        go = [f"{m.installed('go')}/rack-franz-go", bootstrap, TOPIC, "", count]
        with ThreadPoolExecutor() as pool:
            jobs = {name: pool.submit(subprocess.run, command, check=True, capture_output=True, text=True, timeout=150)
                    for name, command in {"Java": java, "franz-go": go}.items()}
            read = {"librdkafka": [it.value().decode() for it in m.read(bootstrap, TOPIC, PARTITIONS)]}
            read |= {name: job.result().stdout.split() for name, job in jobs.items()}
        for name, values in read.items():
            # A stable sort by partition keeps the order within each.
            assert sorted(values, key=partition_of) == sorted(self.committed, key=partition_of), f"{name}: {len(values)} of {count}"
        ok(f"{', '.join(read)} read {count} committed records from the bucket after {after}")


def partition_of(value: str) -> int:
    return int(value.split(".")[2]) % PARTITIONS


def tiers(cluster: Cluster) -> Any:
    status = cluster.json("cluster", "status")
    assert status["tiers"] and all(it["state"] == "up" and not it["out_of_sync"] for it in status["brokers"]), status
    return status["tiers"]


def await_eviction(cluster: Cluster, written: int) -> None:
    """Until the disks are empty. The figures lag, so those from before the last write are known by their fewer remote bytes."""
    def is_done() -> bool:
        figures = tiers(cluster)
        return bool(figures["remote_bytes"] >= written and figures["waiting_bytes"] == figures["local_bytes"] == 0)

    until(is_done, f"the upload and eviction of {written} bytes")


def metrics(cluster: Cluster, name: str) -> float:
    pages = [build_opener(ProxyHandler({})).open(f"{node.http}/metrics", timeout=30).read().decode() for node in cluster]
    return sum(float(value) for page in pages for value in re.findall(rf"(?m)^{re.escape(name)} (\S+)$", page))


def trial_history() -> None:
    history = History()
    with SERVER() as minio:
        with Cluster(3, minio.settings | QUICK | {"leader.imbalance.check.interval.seconds": 1}) as cluster:
            cluster.run("topic", "create", TOPIC, "-p", PARTITIONS, "-r", 3, "-c", "retention.ms=-1", *TIERED)
            history.extend(cluster)
            leader = cluster[cluster.json("topic", "describe", TOPIC)["partitions"][0]["leader"]]
            leader.kill()
            history.extend(cluster)
            leader.start()
            history.check(cluster, "a killed leader")
            pause_server(cluster, minio, history)
            wipe_broker(cluster, history)
            reader = m.consumer(cluster.bootstrap, "billing")
            reader.commit(offsets=[ck.TopicPartition(TOPIC, n, 100 + n) for n in range(PARTITIONS)], asynchronous=False)
            reader.close()
            until(lambda: minio.keys("groups/"), "the group's offsets in the bucket")
            before = cluster.json("topic", "describe", TOPIC)
        with Cluster(3, minio.settings | QUICK | {"cluster.id": "heir"}) as cluster:
            restore(cluster, history, before)


def pause_server(cluster: Cluster, minio: Server, history: History) -> None:
    minio.pause()
    ends = [m.bounds(cluster.bootstrap, TOPIC, n)[1] for n in range(PARTITIONS)]
    history.extend(cluster)
    until(lambda: "bucket-unreachable" in kinds(cluster), "a finding")
    waiting = tiers(cluster)
    assert waiting["local_bytes"] >= waiting["waiting_bytes"] > 3_000_000 and waiting["waited_ms"] > 1000, waiting
    assert metrics(cluster, "ringbolt_tier_waiting_bytes") > 3_000_000
    assert metrics(cluster, 'ringbolt_bucket_faults{cause="unreachable"}') > 0
    assert "wait for upload" in cluster.run("cluster", "status", "--check", code=1)
    reader = m.consumer(cluster.bootstrap)
    reader.assign([ck.TopicPartition(TOPIC, 0, 0), ck.TopicPartition(TOPIC, 1, ends[1])])
    first = until(lambda: reader.consume(1, 1), "a local record")[0]
    assert not first.error() and first.offset() >= ends[1] * first.partition(), first.error()
    reader.close()
    with Browser() as browser:
        for page in "/", f"/topics/partitions?name={TOPIC}":
            browser.open(cluster[1].http + page)
            browser.shows("Waiting for upload")
            if folder := os.environ.get("SHOTS"):
                browser.shoot(f"{folder}/tiers-{len(page)}.png")
    ok("a paused server gives a finding; writes and local reads go on, and nothing new is evicted")
    minio.resume()
    until(lambda: not kinds(cluster), "the end of the finding")
    history.check(cluster, "a paused server")


def wipe_broker(cluster: Cluster, history: History) -> None:
    node = cluster[3]
    node.kill()
    shutil.rmtree(node.dirs[0])
    node.start()
    run("quorum", "add", node.controller, "--remove", node.id, "--config", cluster[1].config)
    until(lambda: node.id in {it["leader"] for it in cluster.json("topic", "describe", TOPIC)["partitions"]}, "its lead")
    history.extend(cluster, 2)
    history.check(cluster, "a wiped broker")


def restore(cluster: Cluster, history: History, before: Any) -> None:
    assert f"only: {TOPIC}" in cluster.run("topic", "restore", "absent", code=1)
    assert "NEWEST-RECORD" in cluster.run("topic", "restore", "--all", "--dry-run") and not cluster.json("topic", "list")
    (done,) = cluster.json("topic", "restore", "--all")["topics"]
    assert [it["end"] for it in done["extent"]["partitions"]] == [it["end"] for it in before["partitions"]], done
    after = cluster.json("topic", "describe", TOPIC)
    for name in "segment.bytes", "local.retention.ms", "retention.ms":
        old, new = ([it["value"] for it in topic["configs"] if it["name"] == name] for topic in (before, after))
        assert old == new != [], name
    reader = m.consumer(cluster.bootstrap, "billing")
    assert [it.offset for it in reader.committed([ck.TopicPartition(TOPIC, n) for n in range(PARTITIONS)], 60)] == [100, 101, 102]
    reader.close()
    assert "is not restored" in cluster.run("topic", "restore", TOPIC, "--from", "operate", code=1)
    history.extend(cluster, 2)
    history.check(cluster, "a restore into a new cluster")


def checked(settings: dict[str, str]) -> Any:
    """The finding of `ringbolt check` about the bucket."""
    with tempfile.TemporaryDirectory() as home:
        file = Path(home) / "node.properties"
        file.write_text("".join(f"{name}={value}\n" for name, value in (settings | {"log.dirs": home}).items()))
        report = subprocess.run([BINARY, "check", "--config", file], env=ENV, capture_output=True, text=True, timeout=120).stdout
        assert SECRET not in report + run("config", "--config", file)
        return next(line for line in report.splitlines() if " requests  " in line)


def trial_faults() -> None:
    with Minio() as minio:
        assert " ok " in checked(minio.settings)
        for name, value, kind, cause in [
            ("aws.secret.access.key", "wrong", "bucket-denied", "the secret key is wrong"),
            ("aws.access.key.id", "unknown", "bucket-denied", "does not know the access key"),
            ("s3.bucket.name", "absent", "bucket-missing", "NoSuchBucket"),
        ]:
            settings = minio.settings | {f"rsm.config.storage.{name}": value}
            assert re.search(f"DANGER.*{cause}", checked(settings)), checked(settings)
            with Cluster(1, settings | QUICK) as cluster:
                until(lambda kind=kind: kind in kinds(cluster), kind)
                assert cause in cluster.run("cluster", "status")
        ok("wrong keys and a missing bucket give a finding with the cause, in check and in status")

    with tempfile.TemporaryDirectory() as root, \
            Cluster(1, {"remote.log.storage.system.enable": "true", "rsm.config.storage.root": root} | QUICK) as cluster:
        cluster.run("topic", "create", TOPIC, "-p", 1, *TIERED)
        cluster.run("produce", TOPIC, input="one\ntwo\n")
        await_eviction(cluster, len("onetwo"))
        (file,) = Path(root).glob("data/*/*/0/*.log")
        intact = file.read_bytes()
        reader = m.consumer(cluster.bootstrap)
        for damage, kind in (lambda: file.write_bytes(intact.replace(b"one", b"won")), "object-damaged"), (file.unlink, "object-missing"):
            damage()
            reader.assign([ck.TopicPartition(TOPIC, 0, 0)])
            until(lambda kind=kind: not reader.consume(1, 0.2) and kind in kinds(cluster), kind)
            assert file.name in cluster.run("cluster", "status")
        reader.unassign()
        cluster[1].kill()
        cluster[1].start()
        assert "object-missing" in kinds(cluster), "a restart is no repair"
        file.write_bytes(intact)
        reader.assign([ck.TopicPartition(TOPIC, 0, 0)])
        assert until(lambda: reader.consume(1, 0.5))[0].value() == b"one" and not kinds(cluster)
        reader.close()
        ok("a damaged or missing object is named and never served, and its consumer goes on when it is back")
        cluster.run("topic", "delete", TOPIC, "--yes")
        until(lambda: not [it for it in Path(root).rglob("*") if it.is_file()], "an empty bucket")
        ok("a deleted topic leaves nothing in the bucket")


def trial_https() -> None:
    with tempfile.TemporaryDirectory() as folder:
        key, certificate = Path(folder) / "private.key", Path(folder) / "public.crt"
        subprocess.run(["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-keyout", key, "-out", certificate, "-subj",
                        "/CN=minio", "-addext", "subjectAltName=IP:127.0.0.1", "-addext", "basicConstraints=critical,CA:FALSE"],
                       check=True, capture_output=True)
        (Path(folder) / "keys.properties").write_text(f"secret={SECRET}\n")
        provided = {"config.providers": "file", "config.providers.file.class": "org.apache.kafka.common.config.provider.FileConfigProvider",
                    "rsm.config.storage.aws.secret.access.key": f"${{file:{folder}/keys.properties:secret}}"}
        with Minio(Path(folder)) as minio:
            trusting = minio.settings | provided | {"rsm.config.storage.ssl.truststore.location": str(certificate)}
            until(lambda: " ok " in checked(trusting), "HTTPS")
            assert re.search("DANGER.*certificate", checked(minio.settings)), checked(minio.settings)
    ok("HTTPS works with a trust store and a key from a config provider, and refuses an unknown certificate")


def trial_manual() -> None:
    """Runs the page's first section, with a port of its own."""
    page = (m.ROOT / "docs/tiered-storage.md").read_text().split("\n## ")[1]
    script = "\n".join(re.findall(r"(?s)```sh\n(.*?)```", page))
    address = f"127.0.0.1:{free_port()}"
    env = ENV | {"PATH": f"{Path(BINARY).parent}:{ENV['PATH']}", "RINGBOLT_BOOTSTRAP_SERVER": address, "RINGBOLT_SHARDS": "1",
                 "RINGBOLT_LISTENERS": f"PLAINTEXT://{address}", "RINGBOLT_ADMIN_LISTENER": f"127.0.0.1:{free_port()}"}
    with tempfile.TemporaryDirectory() as home:
        done = subprocess.run(["bash", "-ec", f"trap 'kill $(jobs -p); wait' EXIT\n{script}"], cwd=home, env=env, capture_output=True,
                              text=True, timeout=180)
    assert re.search(r"(?s)0 B local.*\n1\n2\n3\n.*Restored clicks.* 100,?000 .*\n1\n2\n3\n", done.stdout), done.stdout + done.stderr
    ok("the manual's trial with a directory works")


def trial_settings() -> None:
    """The page's sections about settings, and the readers that it names."""
    def values(start: int, end: int) -> str:
        return "".join(f"{n:05}".ljust(999, "x") + "\n" for n in range(start, end))

    with SERVER() as minio, Cluster(1, minio.settings | QUICK) as cluster:
        def configure(*settings: str, code: int = 0) -> str:
            return str(cluster.run("config", "set", "--topic", TOPIC, *settings, code=code))

        def start() -> int:
            return m.bounds(cluster.bootstrap, TOPIC)[0]

        cluster.run("topic", "create", TOPIC, "-p", 1, "-c", "segment.bytes=1048576")
        cluster.run("produce", TOPIC, input=values(0, 3000))
        configure("remote.storage.enable=true", "local.retention.ms=6h", "retention.ms=365d")
        until(lambda: tiers(cluster)["remote_bytes"] > 3_000_000 and not tiers(cluster)["waiting_bytes"], "the upload")
        assert tiers(cluster)["local_bytes"] > 3_000_000
        cluster.run("config", "set", "--cluster", "remote.log.manager.copy.max.bytes.per.second=50000000")
        configure("local.retention.ms=1s")
        await_eviction(cluster, 3_000_000)
        assert "compact" in configure("cleanup.policy=compact", code=1)
        ok("a topic is tiered with the records that it has, and its disk follows the local retention")

        second = datetime.now(UTC).isoformat(timespec="milliseconds")
        cluster.run("produce", TOPIC, input=values(3000, 6000))
        await_eviction(cluster, 6_000_000)
        assert cluster.run("consume", TOPIC, "--since", second) == values(3000, 6000)
        cluster.run("config", "set", "--group", "workers", "share.auto.offset.reset=earliest")
        assert cluster.run("consume", TOPIC, "--share-group", "workers", "-n", 6000) == values(0, 6000)
        with Cluster() as target:
            (source := target.home / "source.properties").write_text(f"bootstrap.servers={cluster.bootstrap}\n")
            target.run("link", "create", "old", "--from", source, "--topics", TOPIC)
            until(lambda: target.run("consume", TOPIC) == values(0, 6000), "the mirror")
        ok("a lookup by time, a share group and a link read from the bucket")

        for count, (hold, release) in enumerate([
            (["remote.copy.lag.ms=1h", "remote.copy.lag.bytes=1GiB"], ["remote.copy.lag.ms=0"]),
            (["remote.log.copy.disable=true"], ["remote.log.copy.disable=false"]),
        ], start=3):
            configure("local.retention.ms=-2", *hold)
            uploaded = tiers(cluster)["remote_bytes"]
            cluster.run("produce", TOPIC, input=values(count * 3000 - 3000, count * 3000))
            # Three upload intervals.
            time.sleep(3)
            assert (figures := tiers(cluster))["remote_bytes"] == uploaded, (hold, uploaded, figures)
            assert cluster.run("consume", TOPIC) == values(0, count * 3000), hold
            configure("local.retention.ms=1s", *release)
            await_eviction(cluster, count * 3_000_000)
        ok("a copy lag and remote.log.copy.disable hold uploads back until they are lifted")

        cluster.run("topic", "trim", TOPIC, "--to-offset", 1500, "--yes")
        assert cluster.run("consume", TOPIC) == values(1500, 12000)
        assert "MiB of its oldest records" in configure("retention.bytes=5MiB", code=1)
        configure("retention.bytes=1GiB")
        configure("retention.bytes=5MiB", "--yes")
        until(lambda: start() > 5000, "the retention")
        assert start() < 7000 and cluster.run("consume", TOPIC) == values(start(), 12000)
        assert "remote.log.delete.on.disable" in configure("remote.storage.enable=false", code=1)
        switch_off = ["remote.storage.enable=false", "remote.log.delete.on.disable=true"]
        assert f"{12000 - start():,} of its" in configure(*switch_off, code=1)
        configure(*switch_off, "--yes")
        until(lambda: not minio.keys("data/") and start() == 12000, "an empty bucket")
        cluster.run("produce", TOPIC, input=values(0, 1))
        assert cluster.run("consume", TOPIC) == values(0, 1)
        ok("a trim and the retention work on the bucket, and switching the tier off empties it")


if __name__ == "__main__":
    for trial in [it for it in sys.argv[1:] if it != "--seaweedfs"] or ["history", "faults", "https", "manual", "settings"]:
        globals()[f"trial_{trial}"]()
