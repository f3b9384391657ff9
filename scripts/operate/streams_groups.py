#!/usr/bin/env python3
"""Streams groups (KIP-1071) under Kafka Streams: standby tasks, the tools, bad topologies, and a move through a link.

    RINGBOLT=target/debug/ringbolt scripts/operate/streams_groups.py
"""

import collections
import contextlib
import os
import subprocess
from collections.abc import Iterator
from typing import Any

import mirrors as m
from apache import JAVA, call, has, tool
from browser import Browser
from mirrors import ok
from nodes import Cluster, until

GROUP = "shop-app"
TOPICS = [f"shop-{name}" for name in ("lines", "counts", "left", "right", "joined")]
SETTINGS = {"group.streams.min.heartbeat.interval.ms": 200, "group.streams.heartbeat.interval.ms": 200,
            "group.streams.min.session.timeout.ms": 6000, "group.streams.session.timeout.ms": 15000}
INVALID_REQUEST, INVALID_TOPOLOGY, MISSING_SOURCE_TOPICS, INCORRECTLY_PARTITIONED, MISSING_INTERNAL_TOPICS = 42, 130, 1, 2, 3


@contextlib.contextmanager
def application(cluster: Cluster, name: str) -> Iterator[subprocess.Popen[bytes]]:
    command = [*JAVA, "StreamsJava", cluster.bootstrap, "shop", str(cluster.home / name), "1"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, env=os.environ | {"GROUP_PROTOCOL": "streams"}) as process:
        try:
            yield process
        finally:
            process.kill()


def await_tasks(cluster: Cluster, members: int, standbys: int) -> Any:
    """Three subtopologies have two tasks each, and two of them state."""
    def stable() -> Any:
        group = cluster.json("group", "describe", GROUP)
        counts = [sum(len(it[role]) for it in group.get("tasks", [])) for role in ("active", "standby")]
        assert (group["state"], len(group["members"]), counts) == ("Stable", members, [6, standbys]), group
        return group
    return until(stable, "the tasks", 180)


def count(cluster: Cluster, lines: int, total: int) -> None:
    """Writes more lines, and expects each word to be counted from 1 to `total`."""
    cluster.run("produce", "shop-lines", input="one two three\n" * lines)

    def counted() -> bool:
        seen = collections.defaultdict(list)
        for line in cluster.run("consume", "shop-counts", "-f", r"%k %s\n").splitlines():
            seen[line.split()[0]].append(int(line.split()[1]))
        assert seen == dict.fromkeys(["one", "two", "three"], list(range(1, total + 1))), seen
        return True
    until(counted, "the counts", 180)


def bad_topologies(cluster: Cluster) -> None:
    def join(group: str, version: int = 1, **part: object) -> Any:
        return call(cluster.bootstrap, "StreamsGroupHeartbeat", version, GroupId=group, MemberId="m", RebalanceTimeoutMs=60_000,
                    ActiveTasks=[], StandbyTasks=[], WarmupTasks=[], ProcessId="p",
                    Topology={"Subtopologies": [{"SubtopologyId": "0", "SourceTopics": TOPICS[:1]} | part]})

    def status(response: Any, code: int) -> str:
        assert response["ErrorCode"] == 0 and response["ActiveTasks"] == [], response
        return str(next(it["StatusDetail"] for it in response["Status"] if it["StatusCode"] == code))

    cluster.run("topic", "create", "three", "-p", "3")
    has(status(join("a", 0, SourceTopics=["absent"]), MISSING_SOURCE_TOPICS), "absent")
    joined = join("b", SourceTopics=[TOPICS[0], "three"], CopartitionGroups=[{"SourceTopics": [0, 1]}])
    has(status(joined, INCORRECTLY_PARTITIONED), "three has 3")
    joined = join("c", StateChangelogTopics=[{"Name": "c-changelog", "ReplicationFactor": 5}])
    has(status(joined, MISSING_INTERNAL_TOPICS), "Creation failed for c-changelog")
    assert join("d", StateChangelogTopics=[{"Name": "d-changelog", "Partitions": 2}])["ErrorCode"] == INVALID_TOPOLOGY
    assert join("d", SourceTopics=["__consumer_offsets"])["ErrorCode"] == INVALID_TOPOLOGY
    assert join("d", SourceTopicRegex=["shop.*"])["ErrorCode"] == INVALID_REQUEST
    for group, reason in zip("abc", ("absent", "three has 3", "Creation failed for c-changelog"), strict=True):
        has(cluster.run("group", "describe", group), "It is not ready. ", reason)
        has(cluster.json("group", "describe", group)["not_ready_reason"], reason)
        described = call(cluster.bootstrap, "StreamsGroupDescribe", 0, GroupIds=[group])["Groups"][0]
        assert described["GroupState"] == "NotReady", described
        call(cluster.bootstrap, "StreamsGroupHeartbeat", 1, GroupId=group, MemberId="m", MemberEpoch=-1)
        cluster.run("group", "delete", group, "--yes")
    ok("a bad topology gets Kafka's status or error")


def look(cluster: Cluster) -> None:
    groups = ["streams.StreamsGroupCommand", "--bootstrap-server", cluster.bootstrap]
    has(tool(*groups, "--list", "--state"), GROUP, "Stable")
    has(tool(*groups, "--describe", "--group", GROUP, "--members"), "ACTIVE: ", "STANDBY: ")
    has(tool(*groups, "--describe", "--group", GROUP), "shop-lines", "shop-app-words-repartition")
    stored = len(cluster.run("consume", "__consumer_offsets", "-f", r"%o\n").splitlines())
    has(tool("consumer.ConsoleConsumer", "--bootstrap-server", cluster.bootstrap, "--topic", "__consumer_offsets", "--from-beginning",
             "--max-messages", stored, "--formatter", "StreamsRecordsJava"),
        '"stateChangelogTopics"', '"userEndpoint":{"host":"localhost"', '"assignmentEpochs"', '"validatedTopologyEpoch"')
    has(cluster.run("group", "describe", GROUP), "streams protocol", "STANDBY-TASKS")
    with Browser() as browser:
        browser.open(f"{cluster[1].http}/groups/members?name={GROUP}")
        browser.shows("1_0")
        if path := os.environ.get("SCREENSHOT"):
            browser.shoot(path)
        assert not browser.errors, browser.errors
    ok("Kafka's tools, the command line and the console show the group")


def main() -> None:
    with Cluster(1, SETTINGS) as old, Cluster(1, SETTINGS) as new:
        for topic in TOPICS:
            old.run("topic", "create", topic, "-p", "2")
        old.run("config", "set", "--group", GROUP, "streams.num.standby.replicas=1")
        with application(old, "one") as one, application(old, "two") as two:
            before = await_tasks(old, 2, 4)
            assert all(len(it["active"]) == 3 and not set(it["active"]) & set(it["standby"]) for it in before["tasks"]), before
            count(old, 10, 10)
            ok("two instances share the tasks, and each is the other's standby")
            look(old)
            bad_topologies(old)
            old[1].kill()
            old[1].start()
            count(old, 10, 20)
            assert await_tasks(old, 2, 4)["tasks"] == before["tasks"]
            ok("no task moves when the coordinator is killed")
            one.kill()
            await_tasks(old, 1, 0)
            count(old, 10, 30)
            ok("the standby takes over from a killed instance")
            two.communicate(timeout=60)
        source = new.home / "source.properties"
        source.write_text(f"bootstrap.servers={old.bootstrap}\n")
        new.run("link", "create", "old", "--from", source, "--topics", "shop.*", "--groups", ".*", "--sync-interval", "500ms")
        m.await_group(new, GROUP, "synced")
        new.run("link", "promote", "old", "--all", "--yes")
        with application(new, "three"):
            count(new, 10, 40)
            assert await_tasks(new, 1, 0)["protocol"] == "streams"
        ok("the application goes on in another cluster, behind a link")
        has(tool("streams.StreamsGroupCommand", "--bootstrap-server", old.bootstrap, "--delete", "--group", GROUP), "successful")
        assert GROUP not in old.run("group", "list")
        ok("Kafka's tool deletes the empty group")


main()
