#!/usr/bin/env python3
"""Faults that real clients, disks and files meet.

    RINGBOLT=target/debug/ringbolt python scripts/operate/field.py [TRIAL…]

Needs: scripts/clients/install python node, and that set's Python.
"""

import asyncio
import contextlib
import json
import os
import signal
import socket
import ssl
import subprocess
import sys
import time
import unittest
from pathlib import Path

import aiokafka
import kafka
from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition
from nodes import Cluster, free_port, kinds, run, until

INSTALL = Path(__file__).resolve().parents[1] / "clients/install"
# Reads the topics until a record has the value y, and then ends with 7.
KAFKAJS_READS = """const [, broker, ...topics] = process.argv
    const consumer = new (require('kafkajs').Kafka)({ brokers: [broker] }).consumer({ groupId: 'g', maxBytesPerPartition: 1 })
    consumer.connect().then(() => consumer.subscribe({ topics, fromBeginning: true }))
        .then(() => consumer.run({ eachMessage: async it => `${it.message.value}` == 'y' && process.exit(7) }))"""


def empty_batches(topic: Path) -> list[int]:
    """The low byte of the attributes of each batch without records."""
    found = []
    for segment in topic.glob("0/*.log"):
        with contextlib.suppress(FileNotFoundError):
            data, at = segment.read_bytes(), 0
            while length := int.from_bytes(data[at + 8:at + 12]):
                if length == 49:
                    found.append(data[at + 22])
                at += 12 + length
    return found


def run_node(script: str, *arguments: str) -> subprocess.CompletedProcess[str]:
    modules = subprocess.check_output([INSTALL, "--where", "node"], text=True).strip() + "/node_modules"
    return subprocess.run(["node", "-e", script, *arguments], env=os.environ | {"NODE_PATH": modules}, timeout=90,
                          capture_output=True, text=True, check=False)


def trial_empty_batches() -> None:
    """Compaction leaves an empty batch at the end of a segment. KafkaJS, which fetches one batch at a time here, reads past it."""
    with Cluster(1, {"log.cleaner.backoff.ms": 100, "offsets.topic.num.partitions": 1}) as cluster:
        settings = "cleanup.policy=compact", "segment.ms=200", "min.cleanable.dirty.ratio=0.001"
        cluster.run("topic", "create", "t", "-p", 1, *(word for it in settings for word in ("-c", it)))
        topic = cluster.json("topic", "describe", "t")["id"]

        def has_empty_batch() -> bool:
            for key in time.time_ns(), "hot":
                cluster.run("produce", "t", "-K", ":", input=f"{key}:x\n")
            time.sleep(0.3)
            return bool(empty_batches(cluster[1].dirs[0] / topic))

        until(has_empty_batch, "an empty batch")
        cluster.run("produce", "t", "-K", ":", input="last:y\n")
        done = run_node(KAFKAJS_READS, cluster.bootstrap, "t")
        assert done.returncode == 7, done


def trial_producer_limit() -> None:
    """Beyond the limit of producers a record fails at once, and its producer can still write elsewhere, except in kafka-python."""
    with Cluster(1, {"partition.producers.max": 1}) as cluster:
        for topic in "full", "confluent", "aiokafka", "kafkajs":
            cluster.run("topic", "create", topic, "-p", 1)
        codes: list[int | None] = []
        for topics in ["full"], ["full", "confluent"]:
            producer = Producer({"bootstrap.servers": cluster.bootstrap, "enable.idempotence": True})
            for topic in topics:
                producer.produce(topic, "x", on_delivery=lambda error, _: codes.append(error and error.code()))
                producer.flush(60)
        assert codes == [None, KafkaError.POLICY_VIOLATION, None], codes

        sender = kafka.KafkaProducer(bootstrap_servers=cluster.bootstrap, enable_idempotence=True)
        with unittest.TestCase().assertRaises(kafka.errors.PolicyViolationError):
            sender.send("full", b"x").get(60)

        async def send() -> int:
            async with aiokafka.AIOKafkaProducer(bootstrap_servers=cluster.bootstrap, enable_idempotence=True) as writer:
                with unittest.TestCase().assertRaises(aiokafka.errors.PolicyViolationError):
                    await writer.send_and_wait("full", b"x")
                return int((await writer.send_and_wait("aiokafka", b"x")).offset)

        assert asyncio.run(asyncio.wait_for(send(), 60)) == 0
        done = run_node("""const producer = new (require('kafkajs').Kafka)({ brokers: [process.argv[1]] }).producer({ idempotent: true })
            const send = topic => producer.send({ topic, messages: [{ value: 'x' }] })
            producer.connect().then(() => send('full')).catch(error => error.type == 'POLICY_VIOLATION' && send('kafkajs').then(() => process.exit(7)))
                .then(() => process.exit(1))""", cluster.bootstrap)
        assert done.returncode == 7, done


def trial_markers() -> None:
    """Compaction empties the markers that end segments. Clients that skip aborted records read past them."""
    with Cluster(1, {"log.cleaner.backoff.ms": 100}) as cluster:
        settings = "cleanup.policy=compact", "segment.bytes=1048576", "min.cleanable.dirty.ratio=0.001", "delete.retention.ms=100"
        cluster.run("topic", "create", "t", "-p", 1, *(word for it in settings for word in ("-c", it)))
        producer = Producer({"bootstrap.servers": cluster.bootstrap, "transactional.id": "writer"})
        producer.init_transactions(90)
        kept: list[bytes] = []

        def has_empty_marker() -> bool:
            for key, end in (b"kept%d" % len(kept), producer.commit_transaction), (b"aborted", producer.abort_transaction):
                producer.begin_transaction()
                producer.produce("t", "x" if key == b"aborted" else os.urandom(600_000), key)
                producer.flush(60)
                end(60)
            kept.append(b"kept%d" % len(kept))
            time.sleep(1)
            return any(it & 0x20 for it in empty_batches(cluster[1].dirs[0] / cluster.json("topic", "describe", "t")["id"]))

        until(has_empty_marker, "an empty marker")
        consumer = kafka.KafkaConsumer(bootstrap_servers=cluster.bootstrap, isolation_level="read_committed", consumer_timeout_ms=60_000)
        consumer.assign([kafka.TopicPartition("t", 0)])
        consumer.seek_to_beginning()
        assert [next(consumer).key for _ in kept] == kept

        async def read() -> list[bytes]:
            async with aiokafka.AIOKafkaConsumer("t", bootstrap_servers=cluster.bootstrap, isolation_level="read_committed",
                                                 auto_offset_reset="earliest") as reader:
                return [(await reader.getone()).key for _ in kept]

        assert asyncio.run(asyncio.wait_for(read(), 60)) == kept
        cluster.run("produce", "t", "-K", ":", input="last:y\n")
        done = run_node(KAFKAJS_READS, cluster.bootstrap, "t")
        assert done.returncode == 7, done


def trial_unsettled() -> None:
    """A new leader cannot tell the end of `strict`. KafkaJS reads `well` beside it, and librdkafka reports no end."""
    with Cluster(3, {"offsets.topic.num.partitions": 1}) as cluster:
        for topic, least in ("strict", 3), ("well", 2):
            cluster.run("topic", "create", topic, "-p", 1, "-c", f"min.insync.replicas={least}")
            cluster.run("cluster", "move", topic, 0, "--to", "1,2,3", "--yes")
            cluster.run("produce", topic, input="x\n" * 20)
        for node in cluster:
            node.process.send_signal(signal.SIGSTOP)
        for node in cluster:
            node.kill()
        for node in cluster[1], cluster[2]:
            node.start(wait=False)
        for node in cluster[1], cluster[2]:
            node.wait()
        until(lambda: cluster.run("produce", "well", input="y\n") == "", "a write")
        until(lambda: cluster.json("topic", "describe", "strict")["partitions"][0]["leader"] in (1, 2), "a leader")
        cluster.run("cluster", "elect", code=None)
        consumer = Consumer({"bootstrap.servers": cluster[1].address, "group.id": "none", "enable.auto.commit": False, "enable.partition.eof": True})
        consumer.assign([TopicPartition("strict", 0, 0)])
        ends = [it.offset() for it in consumer.consume(100, 3) if it.error() and it.error().code() == KafkaError._PARTITION_EOF]
        consumer.close()
        assert ends in ([], [20]), ends
        done = run_node(KAFKAJS_READS, cluster[1].address, "strict", "well")
        assert done.returncode == 7 and "high watermark" not in done.stdout + done.stderr, done


def trial_moves() -> None:
    """A restart goes on with the moves between disks, also with those that had not begun."""
    with Cluster(1, dirs=2) as cluster:
        node = cluster[1]
        cluster.run("topic", "create", "t", "-p", 4)
        for partition in range(4):
            cluster.run("produce", "t", "-p", partition, input=("x" * 99_999 + "\n") * 100)
        topic = cluster.json("topic", "describe", "t")["id"]

        def places() -> list[set[str]]:
            return [{it.name for it in disk.glob(f"{topic}/*")} for disk in node.dirs]

        def throttle(rate: int) -> None:
            cluster.run("config", "set", "--broker", 1, f"replica.alter.log.dirs.io.max.bytes.per.second={rate}")

        throttle(1000)
        moving = sorted(places()[0])
        assert len(moving) == 2
        for index in moving:
            name, path = b"\0\1t", os.fsencode(node.dirs[1])
            body = (1).to_bytes(4) + len(path).to_bytes(2) + path + (1).to_bytes(4) + name + (1).to_bytes(4) + int(index).to_bytes(4)
            request = (34).to_bytes(2) + (1).to_bytes(2) + bytes(6) + body
            host, port = node.address.split(":")
            with socket.create_connection((host, int(port)), 60) as connection:
                connection.sendall(len(request).to_bytes(4) + request)
                assert connection.recv(1000).endswith(b"\0\0")
        for how in signal.SIGTERM, signal.SIGKILL:
            until(lambda: any(name.endswith(".moving") for name in places()[1]), "a copy")
            node.stop(how)
            assert "WARN" not in node.log.read_text().partition(" is ready on ")[2], node.log.read_text()
            node.start()
        throttle(10**9)
        until(lambda: places() == [set(), {"0", "1", "2", "3"}], "the end of the moves")
        assert len(cluster.run("consume", "t")) == 400 * 100_000


def trial_lost_page() -> None:
    """Uploads go on while the log's start lies in a lost page of the manifest, and behind it."""
    cluster = Cluster(1, {"remote.log.storage.system.enable": "true", "remote.log.upload.interval.ms": 1, "remote.log.manager.task.interval.ms": 100})
    node, bucket = cluster[1], cluster.home / "bucket"
    bucket.mkdir()
    node.settings["rsm.config.storage.root"] = bucket
    with cluster:
        cluster.run("topic", "create", "t", "-p", 1, "-c", "remote.storage.enable=true")
        producer, offsets = Producer({"bootstrap.servers": cluster.bootstrap, "linger.ms": 0}), []

        def write() -> None:
            producer.produce("t", "x", on_delivery=lambda _, record: offsets.append(record.offset()))
            producer.flush(60)

        def bases(kind: str) -> list[int]:
            return sorted(int(it.name.split("-")[0]) for it in bucket.rglob(f"*.{kind}"))

        deadline = time.monotonic() + 120
        while len(set(bases("page"))) < 2:
            assert time.monotonic() < deadline, bases("log")
            write()
        node.stop()
        for page in bucket.rglob("*.page"):
            if int(page.name.split("-")[0]) == 0:
                page.unlink()
        node.start()
        second = bases("page")[0]
        for start in second // 2, second + 1:
            cluster.run("topic", "trim", "t", "-p", 0, "--to-offset", start, "--yes")
            for _ in range(3):
                write()
                until(lambda: bases("log")[-1] == offsets[-1], "the upload")
                until(lambda: cluster.json("cluster", "status")["tiers"]["waiting_bytes"] == 0, "its commit")
        until(lambda: bases("log")[0] >= second, "the deletion of the lost page's objects")
        assert cluster.run("consume", "t") == "x\n" * (offsets[-1] - second)


def trial_certificate() -> None:
    cluster = Cluster()
    node, key, port = cluster[1], cluster.home / "node.pem", free_port()

    def certify(name: str) -> bytes:
        new = key.with_suffix(".new")
        subprocess.run(["openssl", "req", "-x509", "-nodes", "-days", "99", "-subj", "/CN=node", "-addext", f"subjectAltName={name}",
                        "-keyout", new, "-out", new], check=True, capture_output=True)
        text = new.read_text()
        new.rename(key)
        return ssl.PEM_cert_to_DER_cert(text[text.index("-----BEGIN CERTIFICATE"):])

    def served() -> bytes:
        return ssl.PEM_cert_to_DER_cert(ssl.get_server_certificate(("127.0.0.1", port)))

    first = certify("IP:127.0.0.1")
    node.settings["listeners"] += f",SSL://127.0.0.1:{port}"
    node.settings["ssl.keystore.location"] = key
    with cluster:
        assert "does not name" not in run("check", "security", "--config", node.config, code=None)
        certify("DNS:another.example")
        until(lambda: "certificate-refused" in kinds(cluster), "a finding")
        assert "does not name the advertised host 127.0.0.1" in cluster.run("cluster", "status", "--check", code=1)
        assert "does not name the advertised host" in run("check", "security", "--config", node.config, code=None)
        assert served() == first
        second = certify("IP:127.0.0.1")
        until(lambda: served() == second and not kinds(cluster), "the renewal")
    with Cluster() as other:
        other[1].config.write_text(f"log.dirs={other.home}/data\nlisteners=SSL://127.0.0.1:{port}\nssl.keystore.location={other.home}/none.pem\n")
        assert "The listener SSL cannot start" in run("check", "--config", other[1].config, code=1)


def trial_files() -> None:
    """Files as Windows saves them, lines of JSON, and copies of a topic that another partitioner has filled."""
    with Cluster() as cluster:
        def records(topic: str) -> list[tuple[int, str, str | None]]:
            lines = cluster.run("consume", topic, "--format", "json").splitlines()
            return sorted(((it["partition"], it["key"], it["value"]) for it in map(json.loads, lines)), key=lambda it: it[:2])

        for topic, partitions in ("users", 1), ("source", 3), ("copy", 3), ("wider", 9):
            cluster.run("topic", "create", topic, "-p", partitions)
        cluster.run("produce", "users", "-K", ":", "-Z", input="\ufeffalice:\r\nbob:7\r\n\r\n")
        cluster.run("produce", "users", "--from-json", input='\ufeff{"key":"carol","value":null}\r\n\n')
        assert "UTF-16" in cluster.run("produce", "users", input="\udcff\udcfea\0", code=1)
        assert "missing field `value`" in cluster.run("produce", "users", "--from-json", input='{"key":"bob"}', code=1)
        assert records("users") == [(0, "alice", None), (0, "bob", "7"), (0, "carol", None)]

        producer = Producer({"bootstrap.servers": cluster.bootstrap})
        for number in range(60):
            producer.produce("source", "v", f"key{number}")
        producer.flush(60)
        for topic in "copy", "wider":
            cluster.run("produce", topic, "--from-json", input=cluster.run("consume", "source", "--format", "json"))
        assert records("copy") == records("source")
        assert len({partition for partition, _, _ in records("wider")}) > 3

        # It accepts connections, and never answers. The command would end at its timeout if it waited for that.
        with socket.create_server(("127.0.0.1", 0)) as frozen:
            address = f"127.0.0.1:{frozen.getsockname()[1]},{cluster.bootstrap}"
            assert "users" in run("topic", "list", "-b", address, "--request-timeout", "10m", timeout=90)


if __name__ == "__main__":
    for trial in sys.argv[1:] or ["files", "certificate", "moves", "lost_page", "markers", "empty_batches", "producer_limit", "unsettled"]:
        globals()[f"trial_{trial}"]()
        print("ok", trial, flush=True)
