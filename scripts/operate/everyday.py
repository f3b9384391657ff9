#!/usr/bin/env python3
"""Habits of clients and operators that Kafka serves: each trial runs on a cluster of its own.

    RINGBOLT=target/debug/ringbolt scripts/operate/everyday.py [TRIAL…]
"""

import json
import subprocess
import sys
import time
import traceback
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import mirrors as m
from mirrors import ck, ok
from nodes import Cluster, until

HOUR_MS = 3_600_000
SCRAM_BETWEEN_BROKERS = {
    "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,REPLICATION:SASL_PLAINTEXT",
    "sasl.enabled.mechanisms": "SCRAM-SHA-256",
    "sasl.mechanism.inter.broker.protocol": "SCRAM-SHA-256",
    "listener.name.replication.scram-sha-256.sasl.jaas.config":
        'org.apache.kafka.common.security.scram.ScramLoginModule required username="brokers" password="shared";',
}


def trial_patterns(cluster: Cluster) -> None:
    for topic in ("shop.eu.orders", "shop.orders"):
        m.create(cluster.bootstrap, topic)
    member = ck.Consumer({"bootstrap.servers": cluster.bootstrap, "group.id": "g", "group.protocol": "consumer", **m.QUIET})
    member.subscribe([r"^\w+\.\w+\.\w+"])

    def assigned() -> list[str]:
        message = member.poll(0.1)
        assert message is None, message.error()
        return [it.topic for it in member.assignment()]

    until(assigned, "an assignment")
    assert assigned() == ["shop.eu.orders"]
    member.close()
    ok("a consumer subscribes by an everyday RE2 expression")


def trial_latin1(cluster: Cluster) -> None:
    kcat = [b"kcat", b"-b", cluster.bootstrap.encode(), b"-X", b"client.id=k\xf6ln", b"-m", b"10"]
    m.create(cluster.bootstrap, "orders")
    subprocess.run([*kcat, b"-P", b"-t", b"orders"], input=b"one\n", check=True, timeout=30, capture_output=True)
    member = [b"-G", b"m\xfcnchen", b"-X", b"auto.offset.reset=earliest", b"-c", b"1", b"orders"]
    assert subprocess.run([*kcat, *member], check=True, timeout=30, capture_output=True).stdout == b"one\n"
    ok("a client with Latin-1 names writes, and reads in a group")


def trial_backfill(cluster: Cluster) -> None:
    m.create(cluster.bootstrap, "history", config={"segment.ms": str(HOUR_MS), "retention.ms": "-1"})
    writer, now_ms = m.producer(cluster.bootstrap, {"batch.num.messages": 1}), int(time.time() * 1000)
    for hours in range(400, 0, -1):
        writer.produce("history", str(hours).ljust(200), timestamp=now_ms - hours * HOUR_MS)
    assert writer.flush(60) == 0
    cluster.run("config", "set", "--topic", "history", f"retention.ms={24 * HOUR_MS}", "--yes")
    until(lambda: m.bounds(cluster.bootstrap, "history")[0] >= 400 - 27, "the end of the records that are too old")
    assert int(m.read(cluster.bootstrap, "history")[0].value()) >= 23
    ok("after a backfill, retention leaves about its time")


def trial_scram(cluster: Cluster) -> None:
    cluster.run("topic", "create", "orders", "--replication-factor", "3", "--config", "min.insync.replicas=3")
    assert m.write(m.producer(cluster.bootstrap, {"message.timeout.ms": 30_000}), "orders", ["one"]) == [0]
    ok("brokers replicate by a SCRAM login that only their files have")


def trial_search(cluster: Cluster) -> None:
    cluster.run("topic", "create", "hits", "-p", 2, "-c", "retention.ms=-1")
    # Two producers with different clocks, and one key in both partitions.
    records = [(0, "a", 10), (0, "b", 30), (0, "a", 50), (0, "a", 5), (0, "a", 20), (0, "ab", 25), (0, "a", 40), (1, "a", 39), (1, None, 35)]
    lines = (json.dumps({"partition": at, "key": key, "value": str(second), "timestamp": second * 1000}) for at, key, second in records)
    cluster.run("produce", "hits", "--from-json", input="\n".join(lines))

    def found(*flags: object) -> list[int]:
        return sorted(map(int, cluster.run("consume", "hits", *flags).split()))

    span = ["--since", "1970-01-01T00:00:20", "--until", "1970-01-01T00:00:40"]
    assert found(*span) == [20, 25, 30, 35, 39] and found(*span[2:]) == [5, 10, 20, 25, 30, 35, 39]
    assert found(*span, "--key", "a") == [20, 39] and found("--key", "ab", "-n", 1) == [25] and found("--key", "") == []
    assert "later than" in cluster.run("consume", "hits", "--since", span[3], "--until", span[1], code=1)
    cluster.run("consume", "hits", "--key", "a", "--group", "g", code=2)
    ok("a span of time and a key are found, whatever the order of the timestamps")


TRIALS: dict[str, tuple[Callable[[Cluster], None], int, dict[str, Any]]] = {
    "patterns": (trial_patterns, 1, {}),
    "latin1": (trial_latin1, 1, {}),
    "backfill": (trial_backfill, 1, {"log.retention.check.interval.ms": 200, "log.initial.task.delay.ms": 0}),
    "search": (trial_search, 1, {}),
    "scram": (trial_scram, 3, SCRAM_BETWEEN_BROKERS),
}


def passes(name: str) -> bool:
    trial, brokers, settings = TRIALS[name]
    try:
        with Cluster(brokers, settings) as cluster:
            trial(cluster)
    except (AssertionError, ck.KafkaException, subprocess.SubprocessError):
        print(f"FAIL {name}: {traceback.format_exc()}", flush=True)
        return False
    return True


sys.exit(not all(list(ThreadPoolExecutor(4).map(passes, sys.argv[1:] or TRIALS))))
