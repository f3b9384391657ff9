#!/usr/bin/env python3
"""Lag in seconds is right, or else unknown, in `group describe`, the metrics and the console.

    RINGBOLT=target/debug/ringbolt [SCREENSHOTS=DIR] python scripts/operate/lag.py [TRIAL…]
    … lag.py --against ADDRESS    only `group describe`, on a fresh cluster such as scripts/peer-kafka

Needs: scripts/clients/install python chromium, and that set's Python.
"""

import base64
import json
import os
import sys
import tempfile
import time
import urllib.request
from collections.abc import Iterable
from typing import Any

from browser import Browser
from confluent_kafka import Consumer, Producer, TopicPartition
from console_truth import shoot, visit
from nodes import Cluster, Node, run, until

HOUR = 3600
BEGUN = int(time.time())


class Broker:
    """The command line and a real client against one address."""

    def __init__(self, address: str, *flags: object) -> None:
        self.flags, self.client = ["-b", address, *flags], {"bootstrap.servers": address, "log_level": 0}

    def __call__(self, words: str, **options: Any) -> str:
        return str(run(*words.split(), *self.flags, **options))

    def describe(self, group: str) -> Any:
        return json.loads(self(f"group describe {group} --format json"))

    def write(self, topic: str, hours_ago: list[int], partitions: Iterable[int] = (0,), value: bytes = b"x", key: bytes | None = None,
              producer: Producer | None = None) -> None:
        """One batch in each partition, with a record for each age."""
        producer = producer or Producer(self.client | {"linger.ms": 1000, "message.max.bytes": 1 << 21})
        for partition in partitions:
            for hours in hours_ago:
                producer.produce(topic, value, key, partition, timestamp=(BEGUN - hours * HOUR) * 1000)
        assert producer.flush(90) == 0

    def commit(self, group: str, topic: str, *offsets: int) -> None:
        consumer = Consumer(self.client | {"group.id": group})
        consumer.commit(offsets=[TopicPartition(topic, *it) for it in enumerate(offsets)], asynchronous=False)
        consumer.close()


def hours(seconds: float | None) -> float | None:
    """The age that `write` gave the record, 0 without lag, or None."""
    if not seconds:
        return seconds
    age = round(seconds / HOUR)
    assert 0 <= seconds - age * HOUR <= time.time() - BEGUN, seconds
    return age


def get(node: Node, path: str, login: str = "") -> str:
    headers = {"Authorization": "Basic " + base64.b64encode(login.encode()).decode()} if login else {}
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(urllib.request.Request(node.http + path, headers=headers)) as response:
        return str(response.read().decode())


def metric(nodes: Iterable[Node], name: str, label: str = "") -> Any:
    lines = [line for node in nodes for line in get(node, "/metrics").splitlines()]
    found = [float(it.split()[-1]) for it in lines if it.startswith(f"ringbolt_{name}") and label in it]
    return sum(found) if found else None


def sampled(nodes: Iterable[Node], group: str, want: int | None) -> None:
    label = f'group="{group}"'
    until(lambda: metric(nodes, "group_lag_records", label) is not None and hours(metric(nodes, "group_lag_seconds", label)) == want,
          f"the metric of {group}")


def backlogs(rb: Broker) -> dict[str, int | None]:
    """Makes groups, and checks `group describe`. Returns the lag of each in hours."""
    for topic, partitions in ("orders", 2), ("large", 8), ("paid", 1), ("open", 1), ("trimmed", 1), ("ahead", 1), ("timeless", 1):
        rb(f"topic create {topic} -p {partitions} -c retention.ms=-1 -c message.timestamp.after.max.ms={10 * HOUR * 1000}")
    rb.write("orders", [30, 28, 26], [0, 1])
    rb.commit("billing", "orders", 1, 2)
    rb.commit("quiet", "orders", 3, 3)
    rb.commit("half", "orders", 3)
    assert rb.describe("half")["lag_seconds"] is None and "It is unknown in orders-1" in rb("group describe half")
    rb("group delete half --yes")
    rb.write("large", [4], range(8), os.urandom(900_000))
    rb.commit("large", "large", *[0] * 8)
    producer = Producer(rb.client | {"transactional.id": "till", "transaction.timeout.ms": 900_000})
    producer.init_transactions()
    for topic, age, end in ("paid", 9, producer.commit_transaction), ("paid", 8, producer.abort_transaction), ("open", 7, lambda: None):
        producer.begin_transaction()
        rb.write(topic, [age], producer=producer)
        end()
    rb.commit("markers", "paid", 1)
    rb.commit("open", "open", 0)
    rb.write("trimmed", [6, 5, 4])
    rb.commit("deleted", "trimmed", 1)
    rb("topic trim trimmed -p 0 --to-offset 2 --yes")
    rb.write("ahead", [-5])
    rb.commit("ahead", "ahead", 0)
    timeless = Producer(rb.client)
    timeless.produce("timeless", b"x", timestamp=-1)
    assert timeless.flush(90) == 0
    rb.commit("timeless", "timeless", 0)

    wanted = {"billing": 28, "quiet": 0, "large": 4, "markers": 0, "open": 7, "deleted": None, "ahead": None, "timeless": None}
    for group, want in wanted.items():
        described = rb.describe(group)
        assert hours(described["lag_seconds"]) == want, described
    assert [hours(it["lag_seconds"]) for it in rb.describe("billing")["offsets"]] == [28, 26]
    assert rb.describe("markers")["lag"] > 0
    assert "Its lag in time is 1.2 d." in rb("group describe billing") and "Its lag in time is 0 s." in rb("group describe quiet")
    for group, why in ("deleted", "was deleted"), ("ahead", "in the future"), ("timeless", "no timestamp"):
        assert why in rb.describe(group)["offsets"][0]["lag_seconds_unknown"] and why in rb(f"group describe {group}")
    return wanted


def many(rb: Broker, partitions: int = 2000) -> None:
    rb(f"topic create wide -p {partitions} --request-timeout 120s")
    rb.write("wide", [3, 2], range(partitions), os.urandom(3000))
    rb.commit("wide", "wide", *[1] * partitions)
    began = time.monotonic()
    described = json.loads(rb("group describe wide --format json --request-timeout 120s"))
    print(f"     {partitions} partitions with lag took {time.monotonic() - began:.2f} s")
    assert [hours(it["lag_seconds"]) for it in described["offsets"]] == [2] * partitions


def trial_backlogs() -> None:
    with Cluster(1, {"log.cleaner.backoff.ms": 200}) as cluster, Browser() as tab:
        rb = Broker(cluster.bootstrap)
        wanted = backlogs(rb)
        rb("topic create table -p 1 -c cleanup.policy=compact -c segment.ms=100 -c min.cleanable.dirty.ratio=0")
        for age in 12, 11:
            rb.write("table", [age], key=b"same")
        rb.commit("compacted", "table", 0)

        def is_compacted() -> bool:
            rb.write("table", [1], key=b"other")
            return hours(rb.describe("compacted")["lag_seconds"]) == 11

        until(is_compacted, "compaction")
        rb("group reset workers --share --topic orders --to-offset 2 --yes")
        assert hours(rb.describe("workers")["lag_seconds"]) == 26
        consumed = metric(cluster, "topic_fetched_bytes_total")
        for group, want in (wanted | {"compacted": 11, "workers": 26}).items():
            sampled(cluster, group, want)

        tab.screen(1280, 800)
        shown = visit(cluster, tab, "/groups")
        for row in "billing\tEmpty\t3\t1.2 d", "quiet\tEmpty\t0\t0 s", "deleted\tEmpty\t1\t–":
            assert row in shown, shown
        shoot(tab, "groups")
        assert "Lag time\n1.2 d" in (shown := visit(cluster, tab, "/groups/offsets", name="billing")) and "1.1 d" in shown, shown
        shoot(tab, "group")
        assert "3\t1.2 d" in visit(cluster, tab, "/topics/consumers", name="orders")
        shoot(tab, "consumers")
        assert "1.2 d" in visit(cluster, tab, "/")
        shoot(tab, "overview")
        assert not tab.errors, tab.errors
        assert metric(cluster, "topic_fetched_bytes_total") == consumed, "the sampler and the console consume nothing"

        # The sampler has seen this record arrive, so it does not believe its timestamp.
        rb.write("orders", [100])
        assert hours(rb.describe("quiet")["lag_seconds"]) == 100
        assert until(lambda: metric(cluster, "group_lag_seconds", '"quiet"')) <= time.time() - BEGUN


def trial_many() -> None:
    with Cluster() as cluster:
        many(Broker(cluster.bootstrap))
        sampled(cluster, "wide", 2)


def trial_bucket() -> None:
    with tempfile.TemporaryDirectory() as root, Cluster(1, {
            "remote.log.storage.system.enable": "true", "rsm.config.storage.root": root,
            "remote.log.manager.task.interval.ms": 200, "remote.log.upload.interval.ms": 1000,
            "log.retention.check.interval.ms": 200}) as cluster:
        rb = Broker(cluster.bootstrap)
        rb("topic create cold -p 1 -c remote.storage.enable=true -c retention.ms=-1 -c local.retention.ms=1 -c segment.ms=100")
        rb.write("cold", [50, 40, 30])
        until(lambda: (it := cluster.json("cluster", "status")["tiers"]) and it["remote_bytes"] and not it["local_bytes"], "the eviction")
        rb.commit("archive", "cold", 1)
        assert "only in the bucket" in get(cluster[1], "/groups")
        sampled(cluster, "archive", 40)
        fetches, first = metric(cluster, "requests_total", '"Fetch"'), metric(cluster, "group_lag_seconds")
        until(lambda: metric(cluster, "group_lag_seconds") > first + 8, "further samples")
        assert metric(cluster, "requests_total", '"Fetch"') == fetches
        assert hours(rb.describe("archive")["lag_seconds"]) == 40


def trial_failover() -> None:
    with Cluster(3, {"offsets.topic.num.partitions": 1, "default.replication.factor": 3}) as cluster:
        rb = Broker(cluster.bootstrap)
        rb("topic create safe -p 1")
        rb("topic create single -p 3 -r 1")
        rb.write("safe", [3])
        rb.write("single", [2], range(3))
        rb.commit("moves", "safe", 0)
        rb.commit("partly", "single", 0, 0, 0)
        sampled(cluster, "moves", 3)
        lost = cluster[rb.describe("moves")["coordinator"]]
        lost.stop()
        others = [node for node in cluster if node is not lost]
        sampled(others, "moves", 3)
        described = rb.describe("partly")
        assert described["lag_seconds"] is None and {hours(it["lag_seconds"]) for it in described["offsets"]} == {2, None}, described
        assert "at least 2 h" in rb("group describe partly") and metric(others, "group_lag_seconds", '"partly"') is None


def trial_rights() -> None:
    cluster = Cluster(1, {"sasl.enabled.mechanisms": "PLAIN", "super.users": "User:root",
                          "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer"})
    node, module = cluster[1], "org.apache.kafka.common.security.plain.PlainLoginModule required"
    node.settings |= {"listeners": f"SASL_PLAINTEXT://{node.address}", "admin.client.config": cluster.home / "eve",
                      "listener.name.sasl_plaintext.plain.sasl.jaas.config": f'{module} user_root="root" user_eve="eve";'}
    for user in "root", "eve":
        (cluster.home / user).write_text(
            f'security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\nsasl.jaas.config={module} username="{user}" password="{user}";\n')
    with cluster:
        root, eve = (Broker(node.address, "--command-config", cluster.home / user) for user in ("root", "eve"))
        root("topic create pay -p 1")
        root("produce pay --from-json", input=json.dumps({"value": "x", "timestamp": (BEGUN - 5 * HOUR) * 1000}) + "\n")
        root("group reset payroll --topic pay --to-earliest --yes")
        root("acl add --principal eve -o describe --group payroll")
        assert eve.describe("payroll")["lag_seconds"] is None and "pay " not in eve("group describe payroll")
        root("acl add --principal eve -o describe --topic pay")
        described = eve.describe("payroll")
        assert (described["lag"], described["lag_seconds"]) == (1, None), described
        assert "TOPIC_AUTHORIZATION_FAILED" in described["offsets"][0]["lag_seconds_unknown"]
        for path in "/groups", "/groups/offsets?name=payroll", "/topics/consumers?name=pay":
            assert ">5 h<" in get(node, path, "root:root") and ">5 h<" not in get(node, path, "eve:eve"), path
        sampled(cluster, "payroll", None)
        until(lambda: metric(cluster, "group_sample_failures_total"), "a sampler that tells of its lack of rights")
        root("acl add --principal eve -o read --topic pay")
        assert hours(eve.describe("payroll")["lag_seconds"]) == 5


match sys.argv[1:]:
    case ["--against", address]:
        backlogs(Broker(address))
        many(Broker(address))
        print("ok")
    case trials:
        for trial in trials or ["backlogs", "many", "bucket", "failover", "rights"]:
            globals()[f"trial_{trial}"]()
            print("ok", trial, flush=True)
