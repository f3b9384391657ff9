#!/usr/bin/env python3
"""The replicas and the minimum in sync of topics where nobody has set them: while a cluster starts, with one broker left,
and in a cluster that is not finalized.

    RINGBOLT=target/debug/ringbolt scripts/operate/defaults.py [starting|survivor|finalized]…
"""

import subprocess
import sys

from apache import has, tool
from mirrors import ok
from nodes import Cluster, Node, until


def replicas(cluster: Cluster, topic: str) -> set[tuple[int, int]]:
    """The numbers of replicas, and of those in sync, that the topic's partitions have."""
    return {(len(it["replicas"]), len(it["isr"])) for it in cluster.json("topic", "describe", topic)["partitions"]}


def setting(cluster: Cluster, name: str, *resource: object) -> str:
    return str(next(it["value"] for it in cluster.json("config", "describe", *resource, name) if it["name"] == name))


def produce(address: str, topic: str, value: str, acks: str) -> subprocess.CompletedProcess[str]:
    command = ["kcat", "-P", "-b", address, "-t", topic, "-X", f"acks={acks}", "-X", "retries=0"]
    return subprocess.run(command, input=value, capture_output=True, text=True, timeout=90)


def make_controller(node: Node) -> None:
    node.settings |= {"process.roles": "controller", "listeners": f"CONTROLLER://{node.controller}"}
    del node.settings["inter.broker.listener.name"]


def with_dedicated_controller() -> Cluster:
    """Node 1 is the only controller, and nodes 2 to 4 are brokers."""
    cluster = Cluster(4)
    controller, *brokers = cluster.nodes
    for node in cluster:
        node.settings["controller.quorum.voters"] = f"1@{controller.controller}"
    make_controller(controller)
    for node in brokers:
        node.settings |= {"process.roles": "broker", "listeners": f"PLAINTEXT://{node.address},REPLICATION://{node.peer}"}
    cluster.env["RINGBOLT_BOOTSTRAP_SERVER"] = ",".join(node.address for node in brokers)
    return cluster


def trial_starting() -> None:
    cluster = Cluster(3)
    # A new quorum needs all its voters. This one's broker is held back until its restart.
    late, both_roles = cluster[3], dict(cluster[3].settings)
    make_controller(late)
    with cluster:
        cluster.run("topic", "create", "hits", "-p", 2)
        cluster.run("produce", "hits", input="early\n")
        assert cluster.run("consume", "hits", "--group", "readers") == "early\n"
        assert replicas(cluster, "hits") == replicas(cluster, "__consumer_offsets") == {(3, 2)}
        late.stop()
        late.settings = both_roles
        late.start()
        until(lambda: replicas(cluster, "hits") == replicas(cluster, "__consumer_offsets") == {(3, 3)}, "the third copies")
    ok("the third voter gets its replicas before its broker has registered")

    cluster = with_dedicated_controller()
    late = cluster.nodes.pop()
    with cluster:
        has(cluster.run("topic", "create", "hits", code=1), "Start the other brokers")
        cluster.nodes.append(late)
        late.start()
        has(cluster.run("topic", "create", "hits"), "3 replicas")
    ok("beside a dedicated controller, a topic waits for the third broker")


def trial_survivor() -> None:
    with with_dedicated_controller() as cluster:
        cluster.run("topic", "create", "hits")
        cluster.run("topic", "create", "bold", "-c", "min.insync.replicas=1")
        assert [setting(cluster, "min.insync.replicas", "--topic", it) for it in ("hits", "bold")] == ["2", "1"]
        assert setting(cluster, "default.replication.factor", "--broker", 2) == "3"
        cluster.run("produce", "hits", input="three copies\n")
        assert cluster.run("consume", "hits", "--group", "readers") == "three copies\n"
        topics = "hits", "bold", "__consumer_offsets"
        until(lambda: all(replicas(cluster, it) == {(3, 3)} for it in topics), "all copies")
        cluster[2].kill()
        cluster[3].kill()
        until(lambda: all(replicas(cluster, it) == {(3, 1)} for it in topics), "one replica in sync")
        last = cluster[4].address
        until(lambda: "Not enough in-sync replicas" in produce(last, "hits", "refused", "all").stderr, "a refusal")
        assert produce(last, "hits", "one copy", "1").returncode == 0
        until(lambda: cluster.run("consume", "hits") == "three copies\none copy\n", "both records")
        assert cluster.run("consume", "hits", "--group", "readers") == "one copy\n"
        assert produce(last, "bold", "taken", "all").returncode == 0
    ok("the last broker serves groups, acks=1 and a minimum of 1, and refuses acks=all otherwise")


def trial_finalized() -> None:
    with Cluster(3) as cluster:
        has(tool("FeatureCommand", "--bootstrap-server", cluster.bootstrap, "disable", "--feature", "defaults.version"), "was disabled")
        has(cluster.run("topic", "create", "single"), "1 replica")
        cluster.run("topic", "create", "triple", "-r", 3)
        said = until(lambda: (it := cluster.run("cluster", "upgrade", "--dry-run")) and "can go" in it and it, "the lower level")
        has(said, "defaults.version can go from 0 to 1", "up to three", "acks=all needs two")
        assert setting(cluster, "min.insync.replicas", "--topic", "triple") == "1"
        has(cluster.run("cluster", "upgrade", "--yes"), "Raised defaults.version from 0 to 1.")
        until(lambda: setting(cluster, "min.insync.replicas", "--topic", "triple") == "2", "the new minimum")
        assert setting(cluster, "min.insync.replicas", "--topic", "single") == "1"
        has(cluster.run("topic", "create", "new"), "3 replicas")
    ok("the defaults change when the cluster is finalized, as the dry run has said")


for trial in sys.argv[1:] or ["starting", "survivor", "finalized"]:
    globals()[f"trial_{trial}"]()
