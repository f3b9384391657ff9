#!/usr/bin/env python3
"""Commands of operators, each trial on nodes of its own.

    RINGBOLT=target/debug/ringbolt scripts/operate/commands.py [TRIAL…]
"""

import re
import shutil
import signal
import socket
import ssl
import subprocess
import sys
from pathlib import Path

import mirrors as m
from apache import call, has, tool
from mirrors import ok
from nodes import BINARY, ENV, Cluster, free_port, run, until

FIXTURES = m.ROOT / "security/fixtures"


def trial_controller() -> None:
    with Cluster(2) as cluster:
        controller = ["--bootstrap-controller", cluster[1].controller]
        has(cluster.run("cluster", "status"), run("--version").split(" ", 1)[1].strip())
        cluster.run("topic", "create", "orders", "-c", "retention.ms=1234")
        cluster[2].stop()
        has(tool("MetadataQuorumCommand", *controller, "describe", "--status"), "LeaderId:", "operate")
        has(tool("ClusterTool", "list-endpoints", *controller), "controller", cluster[1].controller.split(":")[1])
        has(tool("ConfigCommand", *controller, "--describe", "--all", "--entity-type", "brokers", "--entity-name", 1), "node.id=1")
        has(tool("FeatureCommand", *controller, "disable", "--feature", "streams.version"), "was disabled")
        has(tool("FeatureCommand", *controller, "upgrade", "--release-version", "4.4"), "streams.version was upgraded to 1")
        levels = tool("FeatureCommand", *controller, "describe")
        assert re.search(r"metadata.version.*FinalizedVersionLevel: 4\.4-IV", levels), levels
        has(tool("ClusterTool", "unregister", *controller, "--id", 2), "no longer registered")
        assert [it["id"] for it in cluster.json("cluster", "status")["brokers"]] == [1]
        assert call(cluster[1].controller, "DescribeCluster", 1, EndpointType=1)["ErrorCode"] == 114
    ok("Kafka's tools work with --bootstrap-controller, and upgrade to release 4.4")


def trial_versions() -> None:
    cluster = Cluster(2)
    cluster[1].settings |= {"process.roles": "controller", "listeners": f"CONTROLLER://{cluster[1].controller}"}
    del cluster[1].settings["inter.broker.listener.name"]
    cluster.env["RINGBOLT_BOOTSTRAP_SERVER"] = cluster[2].address
    with cluster:
        release = run("--version").split(" ", 1)[1].strip()
        until(lambda: re.search(rf"CONTROLLER +VERSION *\n +1 +{re.escape(release)}", cluster.run("cluster", "status")), "its version")
        told = until(lambda: [it for it in cluster.json("cluster", "status")["controllers"] if it["version"]], "its version in JSON")
        assert [f"{it['id']}: {it['version']} ({it['commit']})" for it in told] == [f"1: {release}"], told
    ok("the status has the version of a dedicated controller")


def trial_stores() -> None:
    cluster, port = Cluster(), free_port()
    node, first, second = cluster[1], cluster.home / "first.pem", FIXTURES / "keytool.p12"
    shutil.copy(FIXTURES / "node.pem", first)
    node.settings["listeners"] += f",SSL://localhost:{port}"
    node.settings |= {"ssl.keystore.location": first, "ssl.dynamic.allowed.files": f"{second},/absent"}
    context = ssl.create_default_context()
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE

    def connect() -> ssl.SSLSocket:
        return context.wrap_socket(socket.create_connection(("127.0.0.1", port), 30))

    def certificate() -> bytes | None:
        with connect() as connection:
            return connection.getpeercert(True)

    def change(location: object, password: str, code: int) -> str:
        prefix = "listener.name.ssl.ssl.keystore"
        return str(cluster.run("config", "set", "--broker", 1, f"{prefix}.location={location}", f"{prefix}.password={password}", code=code))

    with cluster, connect() as older:
        before = certificate()
        unlisted = [change(path, "secret", 1) for path in (FIXTURES / "openssl.p12", "/no/such/file")]
        assert unlisted[0] == unlisted[1] and "ssl.dynamic.allowed.files" in unlisted[0], unlisted
        has(change("/absent", "secret", 1), "/absent")
        has(change(second, "guess", 1), "password")
        assert certificate() == before
        ok("a store that is not listed, or does not load, changes nothing")
        settings = f"listener.name.ssl.ssl.keystore.location={second},listener.name.ssl.ssl.keystore.password=secret"
        configs = ["ConfigCommand", "--bootstrap-server", cluster.bootstrap, "--entity-type", "brokers", "--entity-name", "1"]
        has(tool(*configs, "--alter", "--add-config", settings), "Completed")
        assert (after := certificate()) != before
        older.sendall(bytes.fromhex("0000000a00120000000000070000"))
        assert older.recv(8)[4:] == bytes.fromhex("00000007")
        shown = tool(*configs, "--describe") + cluster.run("config", "describe", "--broker", 1, "keystore") + node.log.read_text()
        has(shown, str(second), "ssl.keystore.password=null sensitive=true")
        assert "secret" not in shown, shown
        ok("kafka-configs replaces a key store; open connections stay, and the password is not shown")
        node.kill()
        first.unlink()
        node.start()
        assert certificate() == after
        ok("the broker restarts without its first store")
        shutil.copy(FIXTURES / "node.pem", first)
        cluster.run("config", "unset", "--broker", 1, *(f"listener.name.ssl.ssl.keystore.{it}" for it in ("location", "password")))
        assert certificate() == before
    ok("without the dynamic settings, the first store counts again")


def trial_group() -> None:
    fast = {"group.consumer.heartbeat.interval.ms": 200, "group.consumer.min.heartbeat.interval.ms": 200}
    with Cluster(1, fast) as cluster:
        def write(numbers: range) -> None:
            for partition in (0, 1):
                cluster.run("produce", "hits", "-p", partition, input="".join(f"{n}\n" for n in numbers[partition::2]))

        cluster.run("topic", "create", "hits", "-p", "2")
        write(range(10))
        parts = [cluster.run("consume", "hits", "--group", "g", *more).split() for more in (["-n", 3], ["-n", 4], [], [])]
        assert [len(it) for it in parts] == [3, 4, 3, 0] and sorted(int(n) for it in parts for n in it) == list(range(10)), parts
        assert cluster.run("consume", "hits", "--group", "late", "-o", "end") == ""
        paths, members = [cluster.home / name for name in "ab"], []
        try:
            for path in paths:
                with path.open("w") as out:
                    members.append(subprocess.Popen([BINARY, "consume", "hits", "-g", "g", "-F"], stdout=out, env=ENV | cluster.env))
            until(lambda: [len(it["assignment"]) for it in cluster.json("group", "describe", "g")["members"]] == [1, 1], "a partition each")
            write(range(10, 20))
            until(lambda: [len(path.read_text().split()) for path in paths] == [5, 5], "the records")
        finally:
            for member in members:
                member.send_signal(signal.SIGINT)
        assert [member.wait(60) for member in members] == [0, 0]
        group = cluster.json("group", "describe", "g")
        assert (group["state"], group["lag"]) == ("Empty", 0), group
        assert len(cluster.run("consume", "hits", "--group", "late", "-o", "end").split()) == 10
    ok("consume --group shares partitions, commits what it has printed, and leaves")


def trial_transactions() -> None:
    with Cluster(1, {"transaction.state.log.replication.factor": 1}) as cluster:
        cluster.run("topic", "create", "orders", "-p", "1")
        producer = m.producer(cluster.bootstrap, {"transactional.id": "billing", "transaction.timeout.ms": 600_000})
        producer.init_transactions(60)
        producer.begin_transaction()
        m.write(producer, "orders", ["open"])
        cluster.run("produce", "orders", input="behind\n")
        assert cluster.run("consume", "orders") == ""
        assert [(it["id"], it["state"]) for it in cluster.json("transaction", "list")] == [("billing", "Ongoing")]
        has(cluster.run("transaction", "describe", "billing"), "Ongoing", "orders")
        assert [(it["start"], it["id"]) for it in cluster.json("transaction", "list", "-t", "orders")] == [(0, "billing")]
        has(cluster.run("transaction", "abort", "-t", "orders", "-p", 0, "-o", 0, "--yes", code=1), "does not hang")
        has(cluster.run("transaction", "abort", "billing", code=1), "--yes")
        cluster.run("transaction", "abort", "billing", "--yes")
        until(lambda: cluster.run("consume", "orders") == "behind\n", "the record behind it")
        assert (cluster.json("transaction", "list"), len(cluster.json("transaction", "list", "--all"))) == ([], 1)
        has(cluster.run("transaction", "abort", "billing", "--yes", code=1), "no transaction to abort")
        has(cluster.run("transaction", "describe", "nobody", code=1), "nobody")
        ok("a transaction is listed, described and aborted")

        producer = m.producer(cluster.bootstrap, {"transactional.id": "lost", "transaction.timeout.ms": 600_000})
        producer.init_transactions(60)
        producer.begin_transaction()
        [start] = m.write(producer, "orders", ["hanging"])
        cluster.run("produce", "orders", input="last\n")
        cluster[1].stop()
        lose_coordinator_state(cluster)
        cluster[1].start()
        until(lambda: [(it["start"], it["id"]) for it in cluster.json("transaction", "list", "-t", "orders")] == [(start, None)], "a hanging one")
        cluster.run("transaction", "abort", "-t", "orders", "-p", 0, "-o", start, "--yes")
        until(lambda: cluster.run("consume", "orders") == "behind\nlast\n", "the record behind it")
    ok("a hanging transaction is found and aborted")


def lose_coordinator_state(cluster: Cluster) -> None:
    segments = [path for path in cluster[1].dirs[0].glob("*/*/*.log") if re.search(b"lost|billing", path.read_bytes())]
    for directory in {path.parent for path in segments if path.parts[-3] != "metadata"}:
        shutil.rmtree(directory)


def trial_temporary() -> None:
    brokers = [subprocess.Popen([BINARY, "--temporary"], stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True, env=ENV) for _ in range(2)]
    try:
        directories = []
        for broker in brokers:
            assert broker.stdout
            ready, _, data = (broker.stdout.readline() for _ in range(3))
            directories.append(Path(data.split()[2].rstrip(",")))
            run("topic", "create", "hits", "-b", ready.split()[5])
        assert all(path.is_dir() for path in directories)
    finally:
        for broker in brokers:
            broker.terminate()
    assert [broker.wait(60) for broker in brokers] == [0, 0] and not any(path.exists() for path in directories)
    ok("two temporary brokers run side by side, and leave nothing")


for trial in sys.argv[1:] or ["controller", "versions", "stores", "group", "transactions", "temporary"]:
    globals()[f"trial_{trial}"]()
