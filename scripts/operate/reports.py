#!/usr/bin/env python3
"""What the tools report: changes of settings, the quorum, a bug report, throttling, certificates, the console's pages on access,
and the reports of the perf beside the binary.

    RINGBOLT=target/debug/ringbolt scripts/operate/reports.py
"""

import json
import os
import re
import signal
import ssl
import subprocess
import urllib.request
from pathlib import Path
from typing import Any

import mirrors as m
from apache import call, has
from browser import Browser
from mirrors import ok
from nodes import BINARY, ENV, Cluster, Node, free_port, run, until

PASSWORD = "only-in-the-settings"
PERF = Path(BINARY).with_name("perf")
BRIEF = ["--rounds", 1, "--warm-up", 0.1, "--warm-up-max", 0, "--no-ladder", "--disk-budget", "1g"]
PAYLOAD = b"an order\n\xff"
WORKLOAD = f"""name: <b>orders
topics: 2
partitionsPerTopic: 4
keyDistributor: KEY_ROUND_ROBIN
messageSize: {len(PAYLOAD)}
payloadFile: order.bin
subscriptionsPerTopic: 2
consumerPerSubscription: 2
producersPerTopic: 2
producerRate: 12000
testDurationMinutes: 10
warmupDurationMinutes: 0
"""


def metric(node: Node, series: str) -> float:
    page = urllib.request.urlopen(f"{node.http}/metrics").read().decode()
    return float(re.findall(rf"(?m)^ringbolt_{re.escape(series)} (.*)", page)[0])


def certify(path: Path, days: int) -> int:
    """Writes a key with its certificate, and returns the time at which that expires."""
    new = path.with_suffix(".new")
    subprocess.run(["openssl", "req", "-x509", "-nodes", "-days", str(days), "-subj", "/CN=node", "-keyout", new, "-out", new],
                   check=True, capture_output=True)
    end = subprocess.check_output(["openssl", "x509", "-noout", "-enddate", "-in", new], text=True)
    new.rename(path)
    return ssl.cert_time_to_seconds(end.strip().removeprefix("notAfter="))


def settings(cluster: Cluster) -> None:
    has(cluster.run("config", "set", "-t", "hits", "retention.ms=3d", "preallocate=true"), "retention.ms = 259200000 (3 d)", "It has no effect")
    has(cluster.run("config", "set", "--cluster", "num.io.threads=4"), "It has no effect")
    assert cluster.json("config", "set", "--cluster", "log.retention.ms=9d") == {
        "changed": ["log.retention.ms"], "values": {"log.retention.ms": "777600000"}, "no_effect": []}
    has(cluster.run("config", "set", "--cluster", "retention.ms=1d", code=1), "is called log.retention.ms")
    has(cluster.run("config", "set", "-t", "hits", "log.retention.ms=1d", code=1), "is called retention.ms")
    has(cluster.run("config", "unset", "-t", "hits", "retention.ms", "retension.ms", code=1), "nothing was changed", "Did you mean retention.ms")
    has(cluster.run("config", "unset", "--cluster", "retention.ms", code=1), "is called log.retention.ms")
    has(cluster.run("config", "unset", "-t", "hits", "retention.ms", "segment.ms"), "Unset retention.ms for", "segment.ms was not set")
    has(cluster.run("config", "unset", "--broker", 1, "leader.replication.throttled.rate"), "was not set")
    ok("config set and unset say what they have understood and done")


def flags(cluster: Cluster) -> None:
    assert cluster.run("consume", "hits", "--from-beginning") == "a private record\n"
    has(run("quorum", "status", "-b", cluster[2].address), "leads in term", cluster[3].controller)
    assert [it["id"] for it in cluster.json("quorum", "status")["members"] if it["votes"]] == [1, 2, 3]
    ok("consume takes --from-beginning, and quorum status takes -b")


def bug_report(cluster: Cluster) -> None:
    node, report, log = cluster[1], cluster.home / "report.txt", cluster.home / "careless.log"
    log.write_text(f"{node.log.read_text()}a line with {PASSWORD} in it\n")
    arguments = ["bug-report", "--config", node.config, "--log", log, "--output", report]
    assert cluster.json(*arguments)["missing"] == []
    text = report.read_text()
    has(text, "Report of ringbolt", "Linux version", "node.id = 1", "Dangers: ", "Cluster operate: 3 brokers", "metadata.version",
        "log.retention.ms", "leads in term", "ringbolt_build_info{", " is ready on ", "a line with [hidden] in it")
    assert PASSWORD not in text and "a private record" not in text and report.stat().st_mode & 0o077 == 0
    has(cluster.run(*arguments, code=1), "File exists")
    report.unlink()
    has(run(*arguments, "-b", f"127.0.0.1:{free_port()}", "--request-timeout", "1s"), "Missing: the cluster")
    has(report.read_text(), "ringbolt_build_info{")
    ok("a bug report has all parts, and neither a password nor a record")


def metrics(cluster: Cluster, expiry: int) -> None:
    cluster.run("quota", "set", "--client-id", "greedy", "producer_byte_rate=100000")
    producer = m.ck.Producer({"bootstrap.servers": cluster.bootstrap, "client.id": "greedy", **m.QUIET})

    def is_throttled() -> bool:
        producer.produce("hits", bytes(150_000))
        producer.flush(60)
        return sum(metric(node, 'quota_pause_seconds_total{quota="producer_byte_rate"}') for node in cluster) > 0
    until(is_throttled, "a pause")
    pauses = [sum(metric(node, f'quota_pauses_total{{quota="{it}_byte_rate"}}') for node in cluster) for it in ("producer", "consumer")]
    assert pauses[0] > 0 and pauses[1] == 0, pauses
    series = 'certificate_expiry_timestamp_seconds{listener="SSL"}'
    assert metric(cluster[1], series) == expiry
    renewed = certify(cluster.home / "node.pem", 90)
    until(lambda: metric(cluster[1], series) == renewed, "the new certificate")
    ok("metrics show a quota at work, and the expiry of the certificate in use")


def console(cluster: Cluster) -> None:
    cluster.run("user", "set", "<b>billing", input="a password\n")
    cluster.run("acl", "add", "--user", "<b>billing", "--producer", "--topic", "hits")
    cluster.run("topic", "create", "elsewhere", "-p", 1)
    cluster.run("cluster", "move", "elsewhere", 0, "--to", 3, "--yes")

    def rates() -> list[str]:
        cluster.run("produce", "elsewhere", input=("x" * 999 + "\n") * 100)
        cluster.run("consume", "elsewhere", "-o", "-100")
        page = urllib.request.urlopen(cluster[1].http).read().decode()
        return re.findall(r"<small>whole cluster · 3 brokers</small>.*?<b>([\d.]+ [KM]i?B)/s", page)
    until(lambda: len(rates()) == 2, "the traffic of broker 3 on the console of broker 1")
    with Browser() as browser:
        browser.screen(1280, 900)
        pages = {"": "whole cluster", "access": "User:<b>billing", "access/users": "SCRAM-SHA-512", "access/quotas": "client-id=greedy"}
        for path, text in pages.items():
            browser.open(f"{cluster[1].http}/{path}")
            browser.shows(text)
            if folder := os.environ.get("SCREENSHOTS"):
                browser.shoot(f"{folder}/console-{path.replace('/', '-')}.png")
        assert not browser.errors, browser.errors
    ok("the console shows the cluster's rates, the ACLs, the users and the quotas")


def defaults() -> None:
    cluster = Cluster(2)
    cluster[1].settings |= {"num.partitions": 1, "default.replication.factor": 1}
    cluster[2].settings |= {"num.partitions": 3, "default.replication.factor": 2}
    with cluster:
        for node, expected in (cluster[1], [1]), (cluster[2], [2, 2, 2]):
            name = f"through-{node.id}"
            until(lambda: created(node, name) == expected, "a topic with the broker's defaults")  # noqa: B023
    ok("a topic that is created on first use has the defaults of the broker that was asked")


def created(node: Node, name: str) -> list[int]:
    """Asks this broker alone for a topic, and returns the number of replicas of each partition."""
    topic = call(node.address, "Metadata", 9, Topics=[{"Name": name}], AllowAutoTopicCreation=True)["Topics"][0]
    return [len(it["ReplicaNodes"]) for it in topic["Partitions"]]


def start_perf(cluster: Cluster, command: str, *words: object) -> subprocess.Popen[str]:
    line = [PERF, command, "--bootstrap", f"shop={cluster.bootstrap}", "--out", "out", *words]
    return subprocess.Popen([str(it) for it in line], cwd=cluster.home, env=ENV, text=True,
                            stdout=subprocess.PIPE, stderr=subprocess.STDOUT)


def finish_perf(process: subprocess.Popen[str], code: int = 0) -> str:
    said = process.communicate(timeout=600)[0]
    assert process.returncode == code, f"it ended with {process.returncode}:\n{said}"
    return said


def recorded(cluster: Cluster) -> Any:
    return json.loads((cluster.home / "out/run.json").read_text())


def perf_topics(cluster: Cluster) -> list[str]:
    """Those of the harness that have records."""
    return [it["name"] for it in cluster.json("topic", "list") if it["name"].startswith("perf-") and it["bytes"]]


def perf_workload(cluster: Cluster) -> None:
    (cluster.home / "order.bin").write_bytes(PAYLOAD)
    file = cluster.home / "orders.yaml"
    file.write_text(WORKLOAD)
    process = start_perf(cluster, "workload", file, "--rounds", 1)
    try:
        until(lambda: len(perf_topics(cluster)) == 2, "both topics")
        consumer = m.ck.Consumer({"bootstrap.servers": cluster.bootstrap, "group.id": "watcher", **m.QUIET})
        consumer.assign([m.ck.TopicPartition(perf_topics(cluster)[0], it, 0) for it in range(4)])
        records: list[Any] = []

        def has_enough() -> bool:
            records.extend(consumer.consume(500, 1))
            return len({it.partition() for it in records}) == 4 and len(records) > 500
        until(has_enough, "records of each partition")
        consumer.close()
    finally:
        process.send_signal(signal.SIGINT)
        finish_perf(process, 130)
    assert {it.value() for it in records} == {PAYLOAD} and not perf_topics(cluster)
    # librdkafka's murmur2_random is the partitioner of Kafka's Java producer.
    m.create(cluster.bootstrap, "keys", 4)
    producer = m.producer(cluster.bootstrap)
    partitions: dict[bytes, int] = {}
    for record in records:
        producer.produce("keys", b"", record.key(), on_delivery=lambda _, it: partitions.update({it.key(): it.partition()}))
    producer.flush(60)
    assert partitions == {it.key(): it.partition() for it in records} and len(partitions) > 100
    ok("a workload's records have its payload, and keys on the partitions that a Kafka client chooses")

    workers = ["--hosts", "one,two", "--remote-program", PERF, "-e", """sh -c 'shift; exec "$@"' sh"""]
    for more, count in ([], 1), (workers, 2):
        finish_perf(start_perf(cluster, "workload", file, "--rounds", 2, "--minutes", 0.02, *more))
        run = recorded(cluster)
        turns = [(it["point"], it["offered"], len(it["workers"])) for it in run["turns"]]
        assert set(turns) == {("equal", 12000, count)} and len(turns) >= 2, turns
        assert {"topics": 2, "subscriptions": 2, "consumers": 2}.items() <= run["load"]["workload"].items(), run["load"]
        assert (run["load"]["partitions"], run["load"]["connections"]) == (4, 4), run["load"]
    with Browser() as browser:
        browser.screen(1280, 900)
        browser.open((cluster.home / "out/report.html").as_uri())
        assert browser.value("document.querySelector('h1').innerText") == "Workload “<b>orders”: shop"
        has(browser.value("document.querySelector('main > :first-child').innerText"), "Conclusion", "On shop, acks=all defaults")
        assert browser.value("document.documentElement.scrollWidth") <= 1280 and not browser.errors
    file.write_text(WORKLOAD + "consumerBacklogSizeGB: 1\n")
    has(finish_perf(start_perf(cluster, "workload", file), 1), "orders.yaml: consumerBacklogSizeGB")
    ok("a workload writes the report, from here and from two workers, or names the field that it cannot obey")


def perf_bound(cluster: Cluster) -> None:
    brief = [*BRIEF, "--seconds", 0.3, "--batch", 1, "--size", 100]
    said = finish_perf(start_perf(cluster, "acks", *brief, "--promises", "acks=0,acks=1", "--p99", "1ns"))
    has(said, "No rate was found at which shop keeps a p99 of", "With acks=0, even", "With acks=1 unsynced, even")
    assert not any(it["dropped"] for it in recorded(cluster)["turns"])
    said = finish_perf(start_perf(cluster, "acks", *brief, "--promises", "acks=1", "--p99", "60s"))
    kept = re.findall(r"shop keeps a p99 of 60.0 s up to (?:at least )?([\d,]+) records/s with acks=1 unsynced", said)
    assert {"rate": int(kept[0].replace(",", ""))} in [it["point"] for it in recorded(cluster)["turns"]], said
    ok("--p99 finds a measured rate, and says so where no rate keeps the bound")


def perf_faults(cluster: Cluster) -> None:
    node = cluster[1]

    def start_long_turn() -> tuple[subprocess.Popen[str], str]:
        earlier = set(perf_topics(cluster))
        process = start_perf(cluster, "acks", *BRIEF, "--seconds", 500, "--promises", "acks=1", "--size", 100, "--batch", 1, "--in-flight", 1)
        # Topics 0 and 1 are those of the survey and the warm-up.
        return process, until(lambda: [it for it in set(perf_topics(cluster)) - earlier if it.endswith("-2")], "the long turn")[0]

    process, topic = start_long_turn()
    node.process.send_signal(signal.SIGSTOP)
    process.send_signal(signal.SIGINT)
    has(finish_perf(process, 130), "interrupted", f"delete these topics by hand: {topic} (no broker answered in 5s)")
    node.process.send_signal(signal.SIGCONT)
    ok("Ctrl-C gives a hung broker up, and names the topic that stays")

    process, _ = start_long_turn()
    node.kill()
    has(finish_perf(process, 1), "shop with acks=1 unsynced, peak: broker " + node.address, "supports no conclusion")
    ok("a lost connection names the system, the turn and the broker")


def perf() -> None:
    with Cluster(3, {"default.replication.factor": 1}) as cluster:
        perf_workload(cluster)
    with Cluster() as cluster:
        perf_bound(cluster)
        perf_faults(cluster)


def main() -> None:
    cluster = Cluster(3, {"authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
                          "super.users": "User:ANONYMOUS", "delegation.token.secret.key": PASSWORD,
                          "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,REPLICATION:PLAINTEXT,CONTROLLER:PLAINTEXT,SSL:SSL"})
    expiry = certify(cluster.home / "node.pem", 30)
    cluster[1].settings["listeners"] += f",SSL://127.0.0.1:{free_port()}"
    cluster[1].settings["ssl.keystore.location"] = cluster.home / "node.pem"
    with cluster:
        cluster.run("topic", "create", "hits", "-p", 1, "-r", 3)
        cluster.run("produce", "hits", input="a private record\n")
        settings(cluster)
        flags(cluster)
        bug_report(cluster)
        metrics(cluster, expiry)
        console(cluster)
    defaults()
    perf()


main()
