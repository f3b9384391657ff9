"""Shared by the suites `metrics` and `tools`. Importing it restarts the suite in the Python of the set `monitors`."""

import contextlib
import os
import subprocess
import sys
import urllib.request
from pathlib import Path

CLIENTS = Path(__file__).resolve().parent.parent / "clients"


def installed(name):
    if code := subprocess.call([CLIENTS / "install", name]):
        sys.exit(code)
    return Path(subprocess.check_output([CLIENTS / "install", "--where", name], text=True).strip())


HOME = installed("monitors")
if Path(sys.prefix) != HOME / "venv":
    os.execv(HOME / "venv/bin/python", [HOME / "venv/bin/python", "-u", *sys.argv])

from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from nodes import until


def get(url, accept="*/*"):
    with urllib.request.urlopen(urllib.request.Request(url, headers={"Accept": accept}), timeout=60) as response:
        return response.read().decode()


@contextlib.contextmanager
def running(*command, **options):
    with subprocess.Popen(command, **options) as process:
        try:
            yield
        finally:
            process.kill()


def sees(what, ask, want):
    def same():
        got = ask()
        assert got == want, f"{got}, not {want}"
        return True
    until(same, what)
    print("ok  ", what)


def client(kind, cluster, **settings):
    return kind({"bootstrap.servers": cluster[1].address, "log_level": 0} | {name.replace("_", "."): it for name, it in settings.items()})


def create(cluster, names, partitions, **options):
    admin = client(AdminClient, cluster)
    for created in admin.create_topics([NewTopic(name, partitions, **options) for name in names]).values():
        created.result()


def produce(cluster, places, acks="all"):
    """Writes 100 bytes to each pair of topic and partition."""
    errors = []
    producer = client(Producer, cluster, acks=acks, enable_idempotence=acks == "all")
    producer.list_topics()
    for topic, partition in places:
        producer.produce(topic, b"x" * 100, partition=partition, on_delivery=lambda error, _: errors.append(error))
    assert producer.flush(300) == 0 and not any(errors), errors


def member(cluster, group, topic, records, offsets, protocol="classic"):
    """A member that has read so many records, and has committed these offsets of partitions 0, 1 …"""
    consumer = client(Consumer, cluster, group_id=group, group_protocol=protocol, auto_offset_reset="earliest", enable_auto_commit=False)
    consumer.subscribe([topic])
    assert len(consumer.consume(records, 90)) == records
    consumer.commit(offsets=[TopicPartition(topic, *it) for it in enumerate(offsets)], asynchronous=False)
    return consumer
