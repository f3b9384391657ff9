#!/usr/bin/env python3
"""The status tells of lost records, unused copies, hanging transactions, expiring certificates and a lost quorum, until each is ended.

    RINGBOLT=target/debug/ringbolt scripts/operate/findings.py [TRIAL…]
"""

import json
import shutil
import subprocess
import sys
import threading
import urllib.request
from pathlib import Path
from typing import Any

import mirrors as m
from mirrors import ok
from nodes import BINARY, Cluster, Node, free_port, kinds, run, until

LINES = "".join(f"{n:0999}\n" for n in range(1500))


def finding(cluster: Cluster, kind: str) -> Any:
    """Waits for the one finding of this kind."""
    def found() -> list[Any]:
        return [it for it in cluster.json("cluster", "status")["findings"] if it["kind"] == kind]
    (one,) = until(found, kind)
    return one


def end(cluster: Cluster, one: Any) -> None:
    """Types the command that the status shows. It must ask first."""
    assert f"To end it: {one['command']}\n" in cluster.run("cluster", "status")
    words = one["command"].split()[1:]
    assert "confirm with --yes" in cluster.run(*words, code=1)
    assert one in cluster.json("cluster", "status")["findings"]
    cluster.run(*words, "--yes")
    assert one not in cluster.json("cluster", "status")["findings"]


def directory(cluster: Cluster, node: Node, topic: str) -> Path:
    return node.dirs[0] / cluster.json("topic", "describe", topic)["id"] / "0"


def fill(cluster: Cluster, topic: str, replicas: str) -> None:
    """One partition with several segments."""
    cluster.run("topic", "create", topic, "-p", 1, "-r", len(replicas.split(",")), "-c", "segment.bytes=1MiB", "-c", "min.insync.replicas=1")
    cluster.run("cluster", "move", topic, 0, "--to", replicas, "--yes")
    for _ in range(3):
        cluster.run("produce", topic, input=LINES)


def remove_second_segment(partition: Path) -> tuple[int, int]:
    _, second, third, *_ = sorted(partition.glob("*.log"))
    second.unlink()
    return int(second.stem), int(third.stem)


def restart(node: Node) -> None:
    node.kill()
    node.start()


def page(node: Node, path: str = "") -> str:
    return urllib.request.urlopen(f"{node.http}/{path}").read().decode()


def trial_alone() -> None:
    with Cluster() as cluster:
        node = cluster[1]
        for topic in "gap", "gone":
            fill(cluster, topic, "1")
        gap, gone = (directory(cluster, node, topic) for topic in ("gap", "gone"))
        node.stop()
        first, last = remove_second_segment(gap)
        shutil.rmtree(gone)
        node.start()
        cluster.run("cluster", "status", "--check", code=1)
        restart(node)
        losses = until(lambda: cluster.json("cluster", "accept-loss", "--dry-run"))["losses"]
        assert sorted((it["topic"], it["first_offset"], it["end_offset"]) for it in losses) == [("gap", first, last), ("gone", 0, 4500)], losses
        assert "ringbolt_record_losses 2" in page(node, "metrics")
        for text in cluster.run("topic", "describe", "gap"), page(node), page(node, "topics/partitions?name=gap"):
            assert f"offsets {first} to {last - 1} are lost" in text and "ringbolt cluster accept-loss --topic gap" in text, text
        cluster.run("topic", "delete", "gone", "--yes")
        end(cluster, finding(cluster, "records-lost"))
        restart(node)
        until(lambda: not kinds(cluster), "health")
        ok("a loss outlasts a crash, and ends with its topic or when it is accepted")

        segment = sorted(gap.glob("*.log"))[2]
        cut, unfinished = gap.with_name(f"0.{last}-{last + 9}-3.cut"), gap.with_name("0.1-2-3.cut.tmp")
        for place in cut, unfinished:
            place.mkdir()
            shutil.copy(segment, place)
        one = finding(cluster, "records-set-aside")
        assert all(part in one["text"] for part in (str(cut), "gap-0", f"offsets {last} to {last + 8}")), one
        cluster.run("cluster", "status", "--check", code=1)
        restart(node)
        assert f"{last % 1500:0999}" in run("log", "dump", cut, "--records", "--format", "json")
        end(cluster, finding(cluster, "records-set-aside"))
        assert not cut.exists() and unfinished.exists() and segment.exists()
        ok("records that were cut off are named at once, can be dumped, and stay until they are discarded")

        unknown = node.dirs[0] / "Qk3vX0aBTmy1Zr8cWd5ufA" / "0"
        shutil.copytree(gap, unknown)
        end(cluster, finding(cluster, "records-set-aside"))
        assert not unknown.parent.exists() and not kinds(cluster)
        ok("the files of an unknown topic are named, and can be discarded")


def trial_second_disk() -> None:
    with Cluster(1, {}, dirs=2) as cluster:
        node = cluster[1]
        second, backup, away = node.dirs[1], cluster.home / "backup", cluster.home / "away"
        cluster.run("topic", "create", "hits", "-p", 2)
        for partition in 0, 1:
            cluster.run("produce", "hits", "-p", partition, input="one\n")
        node.stop()
        shutil.copytree(second, backup)
        second.rename(away)
        node.start()
        assert "only copy is missing" in finding(cluster, "replica-damaged")["text"]
        node.stop()
        shutil.rmtree(second)
        away.rename(second)
        node.start()
        until(lambda: not kinds(cluster), "health")
        ok("partitions whose only directory is missing are named until it is back")

        node.stop()
        shutil.rmtree(second)
        backup.rename(second)
        node.start()
        end(cluster, finding(cluster, "records-lost"))
        ok("one directory that is put back from a backup counts as a loss")


def trial_certificate() -> None:
    cluster = Cluster()
    key = cluster.home / "node.pem"

    def certify(days: int) -> None:
        new = key.with_suffix(".new")
        subprocess.run(["openssl", "req", "-x509", "-nodes", "-days", str(days), "-subj", "/CN=node", "-keyout", new, "-out", new],
                       check=True, capture_output=True)
        new.rename(key)

    certify(13)
    cluster[1].settings["listeners"] += f",SSL://127.0.0.1:{free_port()}"
    cluster[1].settings["ssl.keystore.location"] = key
    with cluster:
        assert "its certificate for SSL expires in 13 d" in cluster.run("cluster", "status", "--check", code=1)
        certify(15)
        until(lambda: cluster.run("cluster", "status", "--check"), "the new certificate")
    ok("a certificate fails the check in its last two weeks, until it is replaced")


def brokers_apart(settings: dict[str, Any]) -> Cluster:
    """The controller 1, and the brokers 2 and 3."""
    cluster = Cluster(3, settings | {"offsets.topic.replication.factor": 2, "authorizer.class.name": "StandardAuthorizer",
                                     "allow.everyone.if.no.acl.found": "true"})
    for node in cluster:
        node.settings["controller.quorum.voters"] = f"1@{cluster[1].controller}"
        node.settings |= {"process.roles": "broker", "listeners": f"PLAINTEXT://{node.address},REPLICATION://{node.peer}"}
    cluster[1].settings |= {"process.roles": "controller", "listeners": f"CONTROLLER://{cluster[1].controller}"}
    cluster[1].settings["super.users"] = "User:ANONYMOUS"
    del cluster[1].settings["inter.broker.listener.name"]
    cluster.env["RINGBOLT_BOOTSTRAP_SERVER"] = cluster.bootstrap = f"{cluster[2].address},{cluster[3].address}"
    return cluster


def trial_replicas() -> None:
    with brokers_apart({}) as cluster:
        fill(cluster, "hits", "2,3")
        for replicas in "2", "3", "2,3":
            cluster.run("cluster", "move", "hits", 0, "--to", replicas, "--yes")
            assert not kinds(cluster), cluster.run("cluster", "status")
        ok("a move leaves no finding")

        own, other = (directory(cluster, cluster[id], "hits") for id in (2, 3))
        cluster[3].stop()
        cluster[2].stop()
        remove_second_segment(own)
        cluster[2].start()
        finding(cluster, "records-lost")
        cluster[3].start()
        until(lambda: not kinds(cluster), "the rebuild")
        assert cluster.run("consume", "hits") == 3 * LINES
        # They go only while another replica is in sync.
        until(lambda: not list(own.parent.glob("*.damaged")), "the removal of the old files")
        ok("a loss ends when a rebuild has brought the records back, and the old files go")

        cluster[3].stop()
        cluster.run("cluster", "move", "hits", 0, "--to", 2, "--yes")
        cluster[3].start()
        assert str(other) in finding(cluster, "stray-copy")["text"]
        until(lambda: cluster.run("cluster", "status", "--check"), "a check that passes")
        end(cluster, finding(cluster, "stray-copy"))
        assert not other.exists()
        cluster.run("cluster", "move", "hits", 0, "--to", "2,3", "--yes")
        until(lambda: not kinds(cluster), "health")
        ok("a copy that was moved away during an outage is named, and can be discarded")

        cluster[3].stop()
        cluster.run("produce", "hits", input="only on broker 2\n")
        cluster[2].stop()
        cluster[3].start()
        until(lambda: "elected" in cluster.run("cluster", "elect", "--unclean", "--yes"), "an election")
        one = finding(cluster, "records-lost")
        assert "from offset 4500 on may be lost" in one["text"], one
        cluster[2].start()
        assert "offsets 4500 to 4500" in finding(cluster, "records-set-aside")["text"]
        ok("an unclean election is a loss, and the records that the former leader cuts off are named")

        cluster.run("acl", "add", "--user", "ANONYMOUS", "--cluster", "-o", "all")
        cluster.run("acl", "add", "--user", "ANONYMOUS", "--cluster", "-o", "alter", "--deny")
        for node in cluster[2], cluster[3]:
            until(lambda: "alter" in run("acl", "list", "-b", node.address).lower(), "the denial")  # noqa: B023
        for command in "accept-loss", "clean-copies":
            assert "CLUSTER_AUTHORIZATION_FAILED" in cluster.run("cluster", command, "--yes", code=1)
        assert {"records-lost", "records-set-aside"} <= kinds(cluster)
        ok("ending them needs Alter on the cluster")


def trial_transactions() -> None:
    with brokers_apart({"transaction.state.log.num.partitions": 1, "transaction.state.log.replication.factor": 1,
                        "transaction.state.log.min.isr": 1}) as cluster:
        fill(cluster, "hits", "2")
        writer = m.producer(cluster.bootstrap, {"transactional.id": "writer", "transaction.timeout.ms": 600_000})
        writer.init_transactions(60)
        cluster.run("cluster", "move", "__transaction_state", 0, "--to", 3, "--yes")
        enough = threading.Event()

        def commit_on() -> None:
            while not enough.is_set():
                writer.begin_transaction()
                m.write(writer, "hits", ["committed"])
                writer.commit_transaction(60)

        (busy := threading.Thread(target=commit_on)).start()
        try:
            seen = {kind for _ in range(40) for kind in kinds(cluster)}
        finally:
            enough.set()
            busy.join()
        assert not seen, seen
        writer.begin_transaction()
        (offset,) = m.write(writer, "hits", ["open"])
        read = subprocess.run([BINARY, "consume", "hits", "-b", cluster.env["RINGBOLT_BOOTSTRAP_SERVER"]], capture_output=True, text=True, check=True)
        assert f"holds back hits-0 from offset {offset} to {offset}" in read.stderr, read.stderr
        cluster.run("acl", "add", "--user", "other", "--transactional-id", "writer", "-o", "all")
        until(lambda: not cluster.json("transaction", "list"), "the end of this user's right to the id")
        assert not kinds(cluster)
        assert "does not hang" in cluster.run("transaction", "abort", "-t", "hits", "-p", 0, "-o", offset, "--yes", code=1)
        ok("live transactions are no finding and cannot be aborted as hanging, also for a user who may not see them")

        cluster[3].stop()
        assert "unchecked" in kinds(cluster) and "hanging-transaction" not in kinds(cluster)
        shutil.rmtree(cluster[3].dirs[0])
        cluster[3].start()
        until(lambda: "elected" in cluster.run("cluster", "elect", "--unclean", "--yes"), "an election")
        finding(cluster, "hanging-transaction")
        for id in 2, 3:
            restart(cluster[id])
        until(lambda: kinds(cluster) == {"hanging-transaction", "records-lost"}, "the same findings")
        one = finding(cluster, "hanging-transaction")
        assert one["command"].endswith(f"--offset {offset}"), one
        end(cluster, one)
        cluster.run("produce", "hits", input="after\n")
        assert cluster.run("consume", "hits").endswith("committed\nafter\n")
        ok("a hanging transaction is named until it is aborted")
        one = finding(cluster, "records-lost")
        assert one["topic"] == "__transaction_state" and "came back with an empty" in one["text"], one
        end(cluster, one)
        assert not kinds(cluster)
        ok("an only replica that comes back empty is a loss")


def trial_quorum() -> None:
    with Cluster(3) as cluster:
        status = ["quorum", "status", "--config", cluster[1].config]
        for survives_leader in True, False:
            leader = json.loads(until(lambda: run(*status, "--format", "json"), "a leader"))["leader"]
            survivor = leader if survives_leader else leader % 3 + 1
            lost = [node for node in cluster if node.id != survivor]
            for node in lost:
                node.kill()
            for words in status, ["quorum", "status", "-b", cluster[survivor].address]:
                assert until(lambda: run(*words, code=1), "a failure").startswith("no leader in term")  # noqa: B023
            assert json.loads(run(*status, "--format", "json", code=1))["leader"] is None
            for node in lost:
                node.start(wait=False)
            until(lambda: cluster.run("cluster", "status", "--check"), "health")
    ok("a quorum without a majority has no leader, whichever controller is left")


if __name__ == "__main__":
    for trial in sys.argv[1:] or ["alone", "second_disk", "certificate", "replicas", "transactions", "quorum"]:
        globals()[f"trial_{trial}"]()
