#!/usr/bin/env python3
"""`ringbolt top` names the busy clients, and `top slow` the cause of each injected delay.

    RINGBOLT=target/debug/ringbolt [SCREENSHOTS=DIR] python scripts/operate/top_test.py [TRIAL…]

Needs: scripts/clients/install python chromium, and that set's Python. `disk` needs root and a mount namespace of its own.
`calm` takes ten minutes. It runs only if it is named, as do `disk` and `million`.
"""

import contextlib
import re
import signal
import socket
import struct
import subprocess
import sys
import threading
import time
import urllib.request
from pathlib import Path

from browser import Browser
from confluent_kafka import Consumer, Producer, TopicPartition
from console_truth import shoot, visit
from kafka.record.default_records import DefaultRecordBatchBuilder
from nodes import Cluster, kinds, run, until

HOSTILE = "<img src=x onerror=alert(1)>\x1b[2J\u202e\n\"'"


@contextlib.contextmanager
def repeating(step, threads=1):
    """Calls the step again and again, beside the block."""
    ended, failures = threading.Event(), []

    def repeat():
        try:
            while not ended.is_set():
                step()
        except Exception as error:
            failures.append(error)
    workers = [threading.Thread(target=repeat) for _ in range(threads)]
    for worker in workers:
        worker.start()
    try:
        yield
    finally:
        ended.set()
        for worker in workers:
            worker.join()
    assert not failures, failures


def pausing(stop, go_on):
    """Stops something for 0.4 s of each second."""
    def step():
        stop()
        time.sleep(0.4)
        go_on()
        time.sleep(0.6)
    return repeating(step)


def producing(bootstrap, client_id, topic, partition, size=100, **settings):
    """A client that waits for each record's response."""
    producer = Producer({"bootstrap.servers": bootstrap, "client.id": client_id, "linger.ms": 0, "log_level": 0} | settings)

    def step():
        producer.produce(topic, bytes(size), partition=partition)
        assert producer.flush(90) == 0
        time.sleep(0.02)
    return repeating(step)


def streaming(bootstrap, topic, acks):
    """A client that writes to all partitions without a pause, so that some batch is always on its way."""
    producer = Producer({"bootstrap.servers": bootstrap, "client.id": "stream", "acks": acks, "linger.ms": 0, "log_level": 0})

    def step():
        for partition in range(3):
            producer.produce(topic, b"x", partition=partition)
        producer.poll(0)
        time.sleep(0.001)
    return repeating(step)


def consuming(bootstrap, client_id, topic, partition):
    consumer = Consumer({"bootstrap.servers": bootstrap, "client.id": client_id, "group.id": client_id, "fetch.wait.max.ms": 3000,
                         "enable.auto.commit": False})
    consumer.assign([TopicPartition(topic, partition, 0)])
    return repeating(lambda: consumer.poll(0.1))


def string(text):
    return struct.pack(">h", len(text.encode())) + text.encode()


def request(key, version, client_id, body=b""):
    frame = struct.pack(">hhi", key, version, 1) + string(client_id) + body
    return struct.pack(">i", len(frame)) + frame


def connect(node, receive_buffer=None):
    connection = socket.socket()
    if receive_buffer:
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, receive_buffer)
    host, port = node.address.split(":")
    connection.connect((host, int(port)))
    return connection


def response(stream):
    return stream.read(struct.unpack(">i", stream.read(4))[0])


def create(cluster, topic="orders"):
    """Three partitions. Returns the one that each broker leads."""
    cluster.run("topic", "create", topic, "-p", 3, "-r", 3)
    return {it["leader"]: it["partition"] for it in cluster.json("topic", "describe", topic)["partitions"]}


def slow(cluster, client_id):
    """The slow requests of one client in the last seconds, the slowest first."""
    told = cluster.json("top", "slow", "--since", "10s", "-n", 1000)
    return [it for it in told["requests"] if it["client"]["client_id"] == client_id]


def blamed(cluster, client_id, cause, **which):
    """Waits until most of the time of the client's slowest request has this cause. Returns that request."""
    seen = []

    def named():
        seen[:] = slow(cluster, client_id)[:1]
        return [it for it in seen if it["time_us"] > 50_000 and it["causes"][0]["time_us"] > 0.7 * it["time_us"]
                and (which | {"cause": cause}).items() <= it["causes"][0].items()]
    try:
        (one,) = until(named, cause)
    finally:
        print(*(line for line in cluster.run("top", "slow", "--since", "10s").splitlines() if client_id in line), sep="\n")
    return one


def findings(cluster, *wanted):
    """Waits until the findings about slowness are these, as (kind, broker)."""
    def found():
        return {(it["kind"], it["broker"]) for it in cluster.json("cluster", "status")["findings"] if it["kind"].endswith("-slow")}
    until(lambda: found() == set(wanted), f"the findings {wanted}")


def gauge(node, name):
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"{node.http}/metrics") as page:
        return [float(line.split()[-1]) for line in page.read().decode().splitlines() if line.startswith(name)]


def trial_busiest():
    with Cluster(3) as cluster, Browser() as tab:
        led, brokers = create(cluster), cluster.bootstrap
        with (producing(brokers, "bulk-import", "orders", led[2], 200_000), producing(brokers, HOSTILE, "orders", led[3]),
              consuming(brokers, "billing", "orders", led[2]), consuming(brokers, "patient", "orders", led[1])):
            def rows():
                top = cluster.json("top")
                clients = {it["client_id"]: it for it in top["clients"]}
                assert {"billing", HOSTILE} <= clients.keys() and set(list(clients)[:2]) == {"bulk-import", "billing"}
                assert len(top["partitions"]) == 2
                return clients, top["partitions"]
            clients, partitions = until(rows, "all clients")
            bulk = clients["bulk-import"]
            assert (bulk["user"], bulk["address"], bulk["throttled_ms"]) == ("ANONYMOUS", "127.0.0.1", 0), bulk
            assert bulk["software"].startswith("confluent-kafka-python ") and 200_000 < bulk["batch_bytes"] < 200_500, bulk
            assert [(it["topic"], it["partition"], it["brokers"]) for it in partitions] == [("orders", led[id], [id]) for id in (2, 3)]
            assert 200_000 < partitions[0]["bytes_in"] / partitions[0]["records_in"] < 200_500, partitions
            text = cluster.run("top", "--once")
            print(text)
            assert "bulk-import" in text and "<img src=x" in text and not re.search("[\x1b\u202e]", text)
            assert len(cluster.json("top", "-n", 1)["clients"]) == 1
            tab.screen(1280, 900)
            page = visit(cluster, tab, "/top")
            assert "bulk-import" in page and "<img src=x" in page and tab.value("document.querySelectorAll('main img').length") == 0
            shoot(tab, "top")
            time.sleep(4)
            assert all(it["time_us"] < 2_500_000 for it in slow(cluster, "patient")), "a wish to wait counts as slowness"
        until(lambda: not cluster.json("top")["partitions"], "the end of the traffic")
        cluster[3].kill()
        assert list(cluster.json("top")["unanswered"]) == ["3"] and "Broker 3 is left out" in cluster.run("top", "slow")
        assert "brokers keep the last 5m" in cluster.run("top", "slow", "--since", "1h", code=2)


def trial_follower():
    with Cluster(3) as cluster, Browser() as tab:
        led, process = create(cluster), cluster[3].process
        with (producing(cluster.bootstrap, "shop-web", "orders", led[1]), producing(cluster.bootstrap, "other", "orders", led[2]),
              producing(cluster.bootstrap, "of-the-paused", "orders", led[3])):
            with pausing(lambda: process.send_signal(signal.SIGSTOP), lambda: process.send_signal(signal.SIGCONT)):
                one = blamed(cluster, "shop-web", "follower", follower=3)
                assert (one["api"], one["broker"], one["partition"]) == ("Produce", 1, {"topic": "orders", "partition": led[1]}), one
                line = rf"\d+ ms +Produce +orders-{led[1]} +shop-web .* follower 3: \d+ ms"
                assert re.search(line, cluster.run("top", "slow"))
                findings(cluster, ("follower-slow", 3))
                assert "Broker 3: as a follower" in cluster.run("cluster", "status", "--check", code=1)
                assert gauge(cluster[1], 'ringbolt_follower_late_ratio{follower="3"')[0] > 0.1
                tab.screen(1280, 900)
                assert "follower 3: " in visit(cluster, tab, "/top")
                shoot(tab, "top-follower")
            findings(cluster)


def trial_paused_leader():
    with Cluster(3, {"shards": 2}) as cluster:
        process = cluster[3].process
        create(cluster)
        with (streaming(cluster.bootstrap, "orders", "all"), streaming(cluster.bootstrap, "orders", 0),
              pausing(lambda: process.send_signal(signal.SIGSTOP), lambda: process.send_signal(signal.SIGCONT))):
            time.sleep(25)
            findings(cluster, ("follower-slow", 3))
            ratios = gauge(cluster[3], ("ringbolt_follower_late_ratio{", "ringbolt_log_dir_late_ratio{"))
            assert len(ratios) == 3 and max(ratios) < 0.1, f"the paused broker blames others: {ratios}"


def trial_disk():
    cluster = Cluster(3)
    image, mounted = cluster.home / "image", cluster.home / "mounted"
    mounted.mkdir()
    for words in ["truncate", "--size=4G", image], ["mkfs.ext4", "-q", image], ["mount", "-o", "loop", image, mounted]:
        subprocess.run(words, check=True)
    directory = str(mounted / "data")
    cluster[2].settings |= {"log.dirs": directory, "metadata.log.dir": cluster.home / "metadata"}
    with cluster:
        try:
            led = create(cluster)
            with (producing(cluster.bootstrap, "shop-web", "orders", led[2]), producing(cluster.bootstrap, "other", "orders", led[1]),
                  pausing(*(lambda how=how: subprocess.run(["fsfreeze", how, mounted], check=True) for how in ("-f", "-u")))):
                assert blamed(cluster, "shop-web", "disk", dir=directory)["broker"] == 2
                blamed(cluster, "other", "follower", follower=2)
                findings(cluster, ("dir-slow", 2), ("follower-slow", 2))
                assert directory in cluster.run("cluster", "status", "--check", code=1)
                assert gauge(cluster[2], "ringbolt_log_dir_late_ratio{")[0] > 0.1
        finally:
            subprocess.run(["umount", "--lazy", mounted], check=True)


def trial_quota():
    with Cluster(3) as cluster:
        led = create(cluster)
        cluster.run("quota", "set", "--client-id", "greedy", "producer_byte_rate=50000")
        with producing(cluster.bootstrap, "greedy", "orders", led[1], 20_000):
            assert blamed(cluster, "greedy", "quota")["api"] == "Produce"
            until(lambda: any(it["client_id"] == "greedy" and 500 < it["throttled_ms"] < 1_200 for it in cluster.json("top")["clients"]),
                  "the throttled time")


def trial_shard():
    with Cluster(3) as cluster:
        led = create(cluster)
        builder = DefaultRecordBatchBuilder(2, DefaultRecordBatchBuilder.CODEC_GZIP, False, -1, -1, -1, 1 << 20)
        for offset in range(20_000):
            builder.append(offset, None, None, b"x", [])
        batch = bytes(builder.build())
        flood = request(0, 3, "bulk-import", struct.pack(">hhii", -1, 1, 30_000, 1) + string("orders")
                        + struct.pack(">iii", 1, led[1], len(batch)) + batch) * 50

        def send():
            with connect(cluster[1]) as connection, connection.makefile("rb") as stream:
                connection.sendall(flood)
                for _ in range(50):
                    assert response(stream)[24:26] == bytes(2)
        with producing(cluster.bootstrap, "shop-web", "orders", led[1]), repeating(send, threads=40):
            assert blamed(cluster, "shop-web", "queue")["broker"] == 1
            until(lambda: [it["client_id"] for it in cluster.json("top", "-n", 1)["clients"]] == ["bulk-import"], "the client of the load")


def trial_reader():
    with Cluster(3) as cluster:
        led = create(cluster)
        cluster.run("produce", "orders", "--partition", led[1], input=("x" * 10_000 + "\n") * 1_000)
        fetch = struct.pack(">iiiibi", -1, 500, 1, 20 << 20, 0, 1) + string("orders") + struct.pack(">iiqi", 1, led[1], 0, 20 << 20)

        def read():
            with connect(cluster[1], 1 << 16) as connection, connection.makefile("rb") as stream:
                connection.sendall(request(1, 4, "dial-up", fetch))
                for _ in range(struct.unpack(">i", stream.read(4))[0] // 100_000):
                    stream.read(100_000)
                    time.sleep(0.02)
                stream.read1()
        with repeating(read):
            one = blamed(cluster, "dial-up", "network")
            assert (one["api"], one["partition"]) == ("Fetch", {"topic": "orders", "partition": led[1]}), one


def trial_rights():
    cluster = Cluster(1, {"sasl.enabled.mechanisms": "PLAIN", "super.users": "User:root",
                          "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer"})
    node, module = cluster[1], "org.apache.kafka.common.security.plain.PlainLoginModule required"
    node.settings |= {"listeners": f"SASL_PLAINTEXT://{node.address}",
                      "listener.name.sasl_plaintext.plain.sasl.jaas.config": f'{module} user_root="root" user_eve="eve";'}

    def user(name):
        file = cluster.home / name
        file.write_text(f'security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\nsasl.jaas.config={module} username="{name}" password="{name}";')
        return lambda words, **options: run(*words.split(), "-b", node.address, "--command-config", file, **options)
    root, eve = user("root"), user("eve")
    login = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "PLAIN", "sasl.username": "root", "sasl.password": "root"}
    with cluster:
        root("topic create wages -p 1")
        root("topic create news -p 1")
        root("quota set --client-id payroll producer_byte_rate=10000")
        root("acl add --principal eve -o describe --topic news")
        with producing(node.address, "payroll", "wages", 0, 5_000, **login), producing(node.address, "editor", "news", 0, **login):
            until(lambda: re.search("payroll +root ", root("top")) and "wages-0" in root("top slow"), "the view of a super user")
            text = until(lambda: "news-0" in (text := eve("top") + eve("top --format json")) and text, "her topic")
            assert "lacks Describe on the cluster" in text and not re.search("wages|payroll|editor|root", text), text
            assert "Describe on the cluster" in eve("top slow", code=1)
            root("acl add --principal eve -o describe --cluster")
            text = "".join(eve(words) for words in ("top", "top slow", "top --format json", "top slow --format json"))
            assert "payroll" in text and "wages" not in text, text


def trial_million():
    with Cluster() as cluster, connect(cluster[1]) as connection, connection.makefile("rb") as stream:
        def resident_after(thousands):
            for thousand in thousands:
                connection.sendall(b"".join(request(18, 0, f"{thousand * 1000 + n:0100}") for n in range(1000)))
                for _ in range(1000):
                    response(stream)
            return int(re.search(r"RssAnon:\s+(\d+)", Path(f"/proc/{cluster[1].process.pid}/status").read_text())[1])
        early, late = resident_after(range(100)), resident_after(range(100, 1000))
        print(f"{early} KiB after 100,000 client ids, {late} KiB after a million")
        assert late < early + 4096 and len(cluster.json("top")["clients"]) == 20


def trial_calm():
    with Cluster(3) as cluster, contextlib.ExitStack() as clients:
        for partition in create(cluster).values():
            clients.enter_context(producing(cluster.bootstrap, "shop-web", "orders", partition))
            clients.enter_context(consuming(cluster.bootstrap, "billing", "orders", partition))
        end = time.monotonic() + 600
        while time.monotonic() < end:
            assert not (found := kinds(cluster)), f"{found}; and now:\n{cluster.run('cluster', 'status')}"
            time.sleep(2)


if __name__ == "__main__":
    for trial in sys.argv[1:] or ["busiest", "follower", "paused_leader", "quota", "shard", "reader", "rights"]:
        globals()[f"trial_{trial}"]()
        print("ok", trial, flush=True)
