#!/usr/bin/env python3
"""The words and exit codes of a link are true: each trial runs between two brokers of its own.

    RINGBOLT=target/debug/ringbolt scripts/operate/link_truth.py [TRIAL…]
"""

import sys
import time
import traceback
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any
from urllib.request import urlopen

import mirrors as m
from mirrors import ck, ok
from nodes import Cluster, kinds, until

QUICK_RETENTION = {"log.retention.check.interval.ms": 200, "log.initial.task.delay.ms": 0}
OWNERS = {"authorizer.class.name": "StandardAuthorizer", "allow.everyone.if.no.acl.found": "true", "producer.id.ownership.enable": "true"}


def has(text: str, *parts: str) -> None:
    assert all(part in text for part in parts), f"{parts} is not all in:\n{text}"


def link(source: Cluster, target: Cluster, *options: object) -> None:
    """Its own looks are so rare that only those of the commands count."""
    path = target.home / "source.properties"
    path.write_text(f"bootstrap.servers={source.bootstrap}\n")
    target.run("link", "create", "old", "--from", path, "--topics", ".*", "--sync-interval", "10m", *options)


def fill(cluster: Cluster, *topics: str) -> None:
    for topic in topics:
        m.create(cluster.bootstrap, topic)
        m.write(m.producer(cluster.bootstrap), topic, range(100))


def join(cluster: Cluster, **offsets: int) -> Any:
    """A member of the group, which has committed these offsets."""
    member = m.consumer(cluster.bootstrap, "billing")
    member.subscribe(list(offsets))
    until(lambda: (member.poll(0.1), member.assignment())[1], "an assignment")
    member.commit(offsets=[ck.TopicPartition(topic, 0, at) for topic, at in offsets.items()], asynchronous=False)
    return member


def committed(cluster: Cluster, topic: str) -> int:
    client = m.consumer(cluster.bootstrap, "billing")
    offset = client.committed([ck.TopicPartition(topic, 0)], 30)[0].offset
    client.close()
    return int(offset)


def group(cluster: Cluster) -> tuple[str, int]:
    only, = m.status(cluster)["copied_groups"]
    return only["state"], only["behind"]


def trial_groups(old: Cluster, new: Cluster) -> None:
    fill(old, "orders", "refunds")
    member = join(old, orders=10, refunds=10)
    link(old, new)
    new.run("link", "status", "old", "--wait")
    assert group(new) == ("active", 0)
    has(new.run("link", "promote", "old", "--all", "--dry-run", code=1), "billing still reads it")
    has(new.run("link", "promote", "old", "--topic", "orders", "--yes", code=1), "billing has members at the source")
    member.close()
    assert group(new) == ("synced", 0)
    ok("a state is that of the time of asking, and a promotion strands no group")

    join(new, orders=20).close()
    assert group(new) == ("moved", 0)
    member = join(old, orders=30, refunds=30)
    assert group(new) == ("active", 0) and committed(new, "orders") == 30
    ok("a group that has had members here takes the source's later offsets")

    new.run("link", "pause", "old", "--topic", "refunds")
    new.run("link", "promote", "old", "--topic", "orders", "--force", "--yes")
    member.commit(offsets=[ck.TopicPartition("orders", 0, 35), ck.TopicPartition("refunds", 0, 32)], asynchronous=False)
    member.close()
    assert group(new) == ("behind", 7)
    ok("promoted and paused topics count, too")

    client = m.consumer(old.bootstrap, "billing")
    client.commit(offsets=[ck.TopicPartition("refunds", 0, 33)], asynchronous=False)
    client.close()
    assert group(new) == ("active", 8)
    old[1].kill()
    assert group(new)[0] == "failed"
    ok("a consumer without membership is seen; without the source there is no state")


def trial_stranded(old: Cluster, new: Cluster) -> None:
    def stranded() -> dict[str, list[str]]:
        return {it["group"]: it["topics"] for it in m.status(new)["stranded_groups"]}

    fill(old, "orders", "refunds", "jobs", "unread")
    join(old, orders=10, refunds=20).close()
    old.run("group", "reset", "workers", "--share", "--topic", "jobs", "--to-offset", 30, "--yes")
    link(old, new, "--groups", "")
    has(new.run("link", "status", "old", "--wait"), "billing", "stranded")
    assert stranded() == {"billing": ["orders", "refunds"], "workers": ["jobs"]}
    has(new.run("link", "failover", "old", "--all", "--dry-run"), "not copied the offsets of any group")
    for flag in "--dry-run", "--yes":
        has(new.run("link", "promote", "old", "--topic", "orders", flag, code=1), "does not copy the group billing")
        has(new.run("link", "promote", "old", "--topic", "jobs", flag, code=1), "does not copy the group workers")
        new.run("link", "promote", "old", "--topic", "unread", flag)
    ok("a promotion refuses to strand a group that the link does not copy")

    new.run("link", "promote", "old", "--topic", "refunds", "--force", "--yes")
    new.run("group", "reset", "workers", "--share", "--topic", "jobs", "--to-offset", 30, "--yes")
    new.run("link", "alter", "old", "--groups", ".*")
    new.run("link", "promote", "old", "--all", "--yes")
    assert not stranded() and committed(new, "orders") == 10
    has(new.run("link", "delete", "old", "--yes", code=1), "1 group would stay behind", "billing")
    new.run("link", "alter", "old", "--groups", "")
    has(new.run("link", "delete", "old", "--yes", code=1), "does not copy its offsets in refunds")
    new.run("group", "reset", "billing", "--topic", "refunds", "--to-offset", 20, "--yes")
    new.run("link", "delete", "old", "--yes")
    ok("a deletion refuses until each group has its offsets here")


def trial_kept(old: Cluster, new: Cluster) -> None:
    fill(old, "orders")
    link(old, new, "--keep-deleted")
    new.run("link", "status", "old", "--wait")
    m.delete_before(old.bootstrap, "orders", 40)
    until(lambda: m.status(new)["mirrors"][0]["partitions"][0]["source_start"] == 40, "the source's new start")
    has(new.run("link", "alter", "old", "--keep-deleted=false", code=1), "loses 40 records", "--yes")
    new.run("link", "alter", "old", "--keep-deleted=false", "--yes")
    until(lambda: m.bounds(new.bootstrap, "orders") == (40, 100), "the mirror's new start")
    ok("the end of --keep-deleted says what it deletes, and asks")


def trial_left_behind(old: Cluster, new: Cluster) -> None:
    fill(old, "orders", "clash", "scratch", "__remote_log_metadata")
    m.create(new.bootstrap, "clash")
    link(old, new)
    has(new.run("link", "status", "old", "--wait", code=1), "clash", "exists here")
    assert "__remote" not in new.run("link", "status", "old", "--wait", "--force")
    old.run("topic", "delete", "scratch", "--yes")
    has(new.run("link", "status", "old", "--wait", code=1), "no longer has it")
    has(new.run("cluster", "status"), "Link old: clash: a topic of this name exists here")
    has(new.run("link", "promote", "old", "--all", "--yes", code=1), "would stay behind")
    assert {it["state"] for it in m.status(new)["mirrors"]} == {"mirroring"}
    new.run("link", "promote", "old", "--all", "--force", "--yes")
    has(new.run("link", "delete", "old", "--yes", code=1), "2 topics would stay behind")
    ok("a blocked topic, and one that the source has deleted, fail the wait, the promotion and the deletion")

    m.write(m.producer(new.bootstrap), "orders", range(50))
    m.write(m.producer(old.bootstrap), "orders", range(3))
    new[1].kill()
    new[1].start()
    has(m.status(new)["blocked"]["orders"], "3 offsets since its promotion")
    new.run("topic", "delete", "orders", "--yes")
    assert "orders" not in new.run("link", "status", "old") + new.run("topic", "list")
    new.run("link", "delete", "old", "--force", "--yes")
    assert m.write(m.producer(new.bootstrap), "scratch", ["here"]) == [100]
    ok("later writes at the source are named, also after a restart; a deleted topic stays deleted")


def trial_stall(old: Cluster, new: Cluster) -> None:
    fill(old, "orders")
    link(old, new)
    new.run("link", "status", "old", "--wait")
    old[1].kill()
    has(new.run("link", "status", "old", "--wait", "--stall-timeout", "1s", code=1), "nothing was copied for")
    until(lambda: "link-failing" in kinds(new), "a finding")
    ok("a wait for a source that is gone ends, and the status tells of it")

    new.run("link", "failover", "old", "--topic", "orders", "--yes")
    has(new.run("link", "promote", "old", "--all", "--yes", code=1), "may have more topics")
    assert new.json("link", "delete", "old", "--yes")["unchecked"]
    ok("without the source, no command claims that nothing stays behind")


def trial_retention(old: Cluster, new: Cluster) -> None:
    writer = m.producer(old.bootstrap, {"batch.num.messages": 1})
    m.create(old.bootstrap, "clicks")
    m.write(writer, "clicks", (f"{n:020000}" for n in range(100)))
    link(old, new, "--throttle", "50KB")
    until(lambda: m.status(new)["mirrors"] and m.bounds(new.bootstrap, "clicks")[1] > 0, "the first records")
    m.delete_before(old.bootstrap, "clicks", 98)
    new.run("link", "status", "old", "--wait")
    assert m.compare(old.bootstrap, new.bootstrap, "clicks") == 2
    ok("a first copy that the source's retention overtakes ends with all that the source has")

    fill(new, "local")
    for topic in ("clicks", "local"):
        new.run("config", "set", "--topic", topic, "retention.ms=1", "--yes")
    until(lambda: m.bounds(new.bootstrap, "local") == (100, 100), "retention")
    time.sleep(1)
    assert m.bounds(new.bootstrap, "clicks") == (98, 100)
    ok("retention here takes nothing from a mirror")


def trial_defaults(old: Cluster, new: Cluster) -> None:
    fill(old, "orders")
    link(old, new)
    new.run("link", "status", "old", "--wait")
    has(new.run("link", "check", "--from", new.home / "source.properties"), "segment.bytes=5000000")
    new.run("link", "promote", "old", "--all", "--yes")
    writer, errors = m.producer(new.bootstrap), list[Any]()
    writer.produce("orders", "ahead", timestamp=int(time.time() + 7200) * 1000, on_delivery=lambda error, _: errors.append(error))
    assert writer.flush(60) == 0 and errors == [None], errors
    ok("the source's defaults are carried over, or named")


def trial_producer_ids(old: Cluster, new: Cluster) -> None:
    ids = []
    for cluster in (old, new):
        fill(cluster, "orders")
        ids.append(m.batches(cluster.bootstrap, "orders")[0][43:51])
    assert ids[0] != ids[1], ids
    ok("two clusters give their first producers different ids, so one that survives a failover keeps its own")


def trial_moves(old: Cluster, new: Cluster) -> None:
    m.create(old.bootstrap, "orders", 8)
    m.write(m.producer(old.bootstrap), "orders", range(100))
    link(old, new)
    new.run("link", "status", "old", "--wait")

    def moves() -> float:
        with urlopen(f"{new[1].http}/metrics", timeout=60) as page:
            return sum(float(line.split()[1]) for line in page if line.startswith(b"ringbolt_shard_moves_total"))

    synced, enough, deadline = 0, moves() + 16, time.time() + 120
    while moves() < enough:
        mirror, = m.status(new)["mirrors"]
        before, synced = synced, min((it["synced_ms"] for it in mirror["partitions"]), default=0)
        assert (mirror["lag"], mirror["reason"]) == (0, None) and synced >= before, mirror
        assert time.time() < deadline, "too few partitions have moved"
    ok("a mirror keeps its leader, its lag and its time while it moves between shards")


TRIALS: dict[str, tuple[Callable[[Cluster, Cluster], None], dict[str, Any], dict[str, Any]]] = {
    "groups": (trial_groups, {}, {}),
    "stranded": (trial_stranded, {}, {}),
    "kept": (trial_kept, {}, {}),
    "left_behind": (trial_left_behind, {}, {}),
    "stall": (trial_stall, {}, {}),
    "retention": (trial_retention, {}, QUICK_RETENTION),
    "defaults": (trial_defaults, {"log.message.timestamp.after.max.ms": 2**63 - 1, "log.segment.bytes": 5_000_000}, {}),
    "producer_ids": (trial_producer_ids, OWNERS, OWNERS),
    "moves": (trial_moves, {}, {"shards": 3, "shards.placement": "random"}),
}


def passes(name: str) -> bool:
    trial, theirs, ours = TRIALS[name]
    try:
        with Cluster(1, theirs | {"auto.create.topics.enable": "false"}) as old, Cluster(1, ours) as new:
            trial(old, new)
    except (AssertionError, ck.KafkaException, KeyError, ValueError):
        print(f"FAIL {name}: {traceback.format_exc()}", flush=True)
        return False
    return True


sys.exit(not all(list(ThreadPoolExecutor(3).map(passes, sys.argv[1:] or TRIALS))))
