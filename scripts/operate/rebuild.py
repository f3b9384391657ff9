#!/usr/bin/env python3
"""`ringbolt quorum rebuild` on a controller whose log is behind, while the brokers have all records.

    RINGBOLT=target/debug/ringbolt scripts/operate/rebuild.py

procedures.py has the manual's case, in which two whole nodes are lost.
"""

import shutil
from urllib.request import urlopen

import mirrors as m
from mirrors import ok
from nodes import Cluster, Node, kinds, run, until


def numbers(cluster: Cluster, topic: str) -> list[int]:
    return [int(line) for line in cluster.run("consume", topic).split()]


def write(cluster: Cluster, first: int, last: int) -> None:
    producer = m.ck.Producer({"bootstrap.servers": cluster.bootstrap, "enable.idempotence": True, **m.QUIET})
    errors: list[object] = []
    for number in range(first, last + 1):
        producer.produce("hits", str(number), on_delivery=lambda error, _: errors.append(error))
    assert producer.flush(90) == 0 and not any(errors), errors


def has_ended(node: Node, reason: str) -> None:
    assert node.process.wait(90) == 1 and reason in node.log.read_text(), node.log.read_text()


def main() -> None:
    cluster = Cluster(6, {"min.insync.replicas": 2, "broker.session.timeout.ms": 3000, "unclean.recovery.timeout.ms": 0})
    controllers, brokers = cluster.nodes[:3], cluster.nodes[3:]
    for node in controllers:
        node.settings |= {"process.roles": "controller", "listeners": f"CONTROLLER://{node.controller}"}
        del node.settings["inter.broker.listener.name"]
    cluster.env["RINGBOLT_BOOTSTRAP_SERVER"] = cluster.bootstrap = ",".join(node.address for node in brokers)
    survivor, rebuild = controllers[2], ["quorum", "rebuild", "--config", controllers[2].config]
    with cluster:
        cluster.run("topic", "create", "hits", "-p", 1, "-r", 3)
        cluster.run("cluster", "move", "hits", 0, "--to", "4,5,6", "--yes")
        write(cluster, 1, 100)
        cluster.run("topic", "create", "moved", "-p", 1, "-r", 1, "-c", "min.insync.replicas=1")
        cluster.run("cluster", "move", "moved", 0, "--to", 5, "--yes")
        cluster.run("produce", "moved", input="1\n")
        assert "stop this node first" in run(*rebuild, "--yes", code=1)
        until(lambda: len({it["log_end"] for it in cluster.json("quorum", "status", "--config", survivor.config)["members"]}) == 1)
        survivor.stop()
        assert "runs at" in run(*rebuild, "--yes", code=1)
        ok("a rebuild is refused on a running node, and beside a running controller")

        cluster.run("cluster", "move", "moved", 0, "--to", 6, "--yes")
        cluster.run("produce", "moved", input="2\n")
        # The survivor still takes broker 4 for the leader, and for complete.
        brokers[0].stop()
        write(cluster, 101, 200)
        cluster.run("topic", "create", "unknown", "-p", 1, "-r", 2)
        cluster.run("produce", "unknown", input="only on the brokers\n")
        for node in controllers[:2]:
            node.kill()
        brokers[1].kill()
        told = run(*rebuild, "--dry-run")
        assert "2 topics with 2 partitions" in told and "The voters 1,2 are given up" in told, told
        assert "confirm with --yes" in run(*rebuild, code=1)
        assert "only voter now" in run(*rebuild, "--yes")
        assert "only voter already" in run(*rebuild, "--yes", code=1)
        survivor.start()
        has_ended(brokers[2], "the quorum was rebuilt while this broker ran")
        ok("a broker that ran during the rebuild ends")

        brokers[0].start()
        until(lambda: "ringbolt_replicas_awaiting_logs 1" in urlopen(f"{brokers[0].http}/metrics").read().decode(), "its report")
        brokers[0].stop()
        brokers[0].start()
        until(lambda: "awaiting-logs" in kinds(cluster), "a status that tells of the wait")
        for node in brokers[1:]:
            node.start()
        until(lambda: numbers(cluster, "hits"), "a leader")
        write(cluster, 201, 300)
        assert numbers(cluster, "hits") == list(range(1, 301))
        kept = [file for node in brokers for file in node.dirs[0].rglob("*.log") if b"only on the brokers" in file.read_bytes()]
        assert len(kept) == 2, kept
        ok("the longest log leads although the ISR was out of date, and the files of a lost topic stay")

        (stray,) = until(lambda: list(brokers[2].dirs[0].glob("*/0.stray")), "the copy that the lost move has made")
        cluster.run("cluster", "move", "moved", 0, "--to", 6, "--yes")
        assert numbers(cluster, "moved") == []
        brokers[2].stop()
        stray.with_suffix("").rename(stray.with_suffix(".empty"))
        stray.rename(stray.with_suffix(""))
        brokers[2].start()
        until(lambda: cluster.run("produce", "moved", input="3\n") is not None, "a leader")
        assert numbers(cluster, "moved") == [1, 2, 3]
        ok("the only copy of a partition outlives the repetition of its lost move, and can be put in its place")

        for node in controllers[:2]:
            node.start(wait=False)
        for node in controllers[:2]:
            has_ended(node, "has rebuilt the quorum without it")
            shutil.rmtree(node.dirs[0])
            node.start()
        run("quorum", "add", *(node.controller for node in controllers[:2]), "--config", survivor.config)
        assert "a topic or partition that the cluster lacks" in cluster.run("cluster", "status", "--check", code=1)
        cluster.run("cluster", "clean-copies", "--yes")
        cluster.run("cluster", "accept-loss", "--yes")
        until(lambda: cluster.run("cluster", "status", "--check"), "a healthy cluster")
        survivor.kill()
        until(lambda: cluster.run("topic", "create", "later", "--if-not-exists"), "a new active controller")
        assert numbers(cluster, "hits") == list(range(1, 301))
        ok("the lost controllers end with their old directories, and vote with new ones")


def early_replacements() -> None:
    with Cluster(3, {}) as cluster:
        cluster.run("topic", "create", "hits", "-p", 1, "-r", 3)
        write(cluster, 1, 100)
        *lost, survivor = cluster.nodes
        for node in lost:
            node.kill()
        for node in lost:
            shutil.rmtree(node.dirs[0])
            node.start(wait=False)
        until(lambda: survivor.log.read_text().count("its directory is") >= 2, "the greetings of the empty nodes")
        assert f"as {survivor.controller} sees it" in run("quorum", "status", "--config", survivor.config, code=1)
        for node in cluster.nodes:
            node.kill()
        run("quorum", "rebuild", "--yes", "--config", survivor.config)
        survivor.start()
        for node in lost:
            node.start()
        run("quorum", "add", *(node.controller for node in lost), "--config", survivor.config)
        until(lambda: numbers(cluster, "hits") == list(range(1, 101)), "all records")
        ok("replacements that have run before the rebuild join with their new directories")
        until(lambda: "any records from offset 100 on may be lost" in cluster.run("cluster", "status"), "a finding")
        ok("with two of three disks gone, the status says that the last records may be lost")


main()
early_replacements()
