#!/usr/bin/env python3
"""Three nodes take concurrent registrations while they are killed, and no id or version ever names two schemas.

    RINGBOLT=target/debug/ringbolt scripts/operate/registry_failover.py [SCHEMAS [SEED]]
"""

import itertools
import json
import random
import sys
from collections import Counter
from concurrent.futures import Future, ThreadPoolExecutor, as_completed
from typing import Any, NamedTuple

from nodes import Cluster, Node, until
from registries import TOPIC, Api, Json, ok, record, switch_on

WRITERS = 24
VERSIONS = 10
VICTIMS = ["leader", "follower", "leader", "all", "follower", "leader"]
# Compaction would hide a version that was written twice.
SETTINGS = {"log.cleaner.min.compaction.lag.ms": 86_400_000}


class Job(NamedTuple):
    subject: str
    number: int
    first_node: int


class Entry(NamedTuple):
    subject: str
    version: int
    id: int
    number: int


def schema(number: int) -> Json:
    return record("Event", {"name": f"field_{number}", "type": "int", "default": 0}, doc=str(number))


def number_of(answer: Json) -> int:
    return int(json.loads(answer["schema"])["doc"])


def plan(count: int, rng: random.Random) -> list[Job]:
    """Neighbours compete for a subject's next version. One schema in ten also goes to both other nodes, under two subjects."""
    jobs = []
    for number in range(count):
        subject, node = f"events-{number // VERSIONS}", rng.randrange(3)
        jobs.append(Job(subject, number, node))
        if rng.random() < 0.1:
            jobs += [Job(subject, number, node + 1), Job(f"twin-{number}", number, node + 2)]
    return jobs


def insist(apis: list[Api], first: int, method: str, path: str, body: object = None) -> Any:
    """Asks one node after the other, until one has neither a broken connection nor a status of 5xx."""
    turns = itertools.count(first)

    def attempt() -> tuple[int, Any] | None:
        status, answer = apis[next(turns) % len(apis)].send(method, path, body)
        if status >= 500:
            raise ConnectionError(f"{status} {answer}")
        return status, answer

    status, answer = until(attempt, f"{method} {path}")
    assert status == 200, f"{method} {path} {body}: {status} {answer}"
    return answer


def register(apis: list[Api], job: Job) -> Entry:
    answer = insist(apis, job.first_node, "POST", f"/subjects/{job.subject}/versions", schema(job.number))
    # A consumer may ask another node for the id at once.
    served = insist(apis, job.first_node + 1, "GET", f"/schemas/ids/{answer['id']}")
    assert number_of(served) == job.number, (job, answer, served)
    return Entry(job.subject, answer["version"], answer["id"], job.number)


def await_leader(cluster: Cluster) -> Node:
    """Returns the topic's leader, once all three replicas are in sync."""
    def leader() -> int:
        only, = cluster.json("topic", "describe", TOPIC)["partitions"]
        assert len(only["isr"]) == 3, only
        return int(only["leader"])
    return cluster[until(leader, "three replicas in sync")]


def await_more(futures: list[Future[Entry]], count: int) -> None:
    """Waits until that many of those that are still open have ended."""
    for it in itertools.islice(as_completed([it for it in futures if not it.done()]), count):
        it.result()


def through_kills(cluster: Cluster, apis: list[Api], jobs: list[Job], rng: random.Random) -> set[Entry]:
    # The first writes also race for the creation of the topic.
    rounds = itertools.batched(jobs, -(-len(jobs) // (len(VICTIMS) + 1)), strict=False)
    entries: set[Entry] = set()
    pool = ThreadPoolExecutor(WRITERS)
    try:
        for victim, some in zip([None, *VICTIMS], rounds, strict=True):
            victims: list[Node] = []
            if victim:
                leader = await_leader(cluster)
                follower = rng.choice([it for it in cluster if it is not leader])
                victims = {"leader": [leader], "follower": [follower], "all": cluster.nodes}[victim]
            futures = [pool.submit(register, apis, job) for job in some]
            await_more(futures, rng.randint(len(some) // 8, len(some) // 3))
            for node in victims:
                node.kill()
            if victim != "all":
                await_more(futures, len(some) // 4)
            for node in victims:
                node.start(wait=False)
            entries |= {it.result() for it in futures}
            for node in victims:
                node.wait()
    finally:
        pool.shutdown(wait=False, cancel_futures=True)
    return entries


def assert_one_each(what: str, pairs: set[tuple[object, object]]) -> None:
    doubled = [key for key, count in Counter(key for key, _ in pairs).items() if count > 1]
    assert not doubled, f"{what}: {[it for it in pairs if it[0] in doubled[:5]]}"


def check_answers(entries: set[Entry], count: int) -> None:
    assert_one_each("an id names two schemas", {(it.id, it.number) for it in entries})
    assert_one_each("a schema has two ids", {(it.number, it.id) for it in entries})
    assert_one_each("a version names two schemas", {((it.subject, it.version), it.number) for it in entries})
    assert_one_each("a schema has two versions", {((it.subject, it.number), it.version) for it in entries})
    assert len({it.id for it in entries}) == count
    versions = Counter(it.subject for it in entries)
    assert all(1 <= it.version <= versions[it.subject] for it in entries), "a subject's versions have a gap"


def check_node(api: Api, entries: set[Entry]) -> None:
    assert set(insist([api], 0, "GET", "/subjects")) == {it.subject for it in entries}
    for it in entries:
        served = insist([api], 0, "GET", f"/subjects/{it.subject}/versions/{it.version}")
        assert (served["id"], number_of(served)) == (it.id, it.number), (api.url, it, served)
        assert number_of(insist([api], 0, "GET", f"/schemas/ids/{it.id}")) == it.number, (api.url, it)


def check_topic(cluster: Cluster, entries: set[Entry]) -> None:
    stored: Counter[Entry] = Counter()
    for line in cluster.run("consume", TOPIC, "--format", "json").splitlines():
        found = json.loads(line)
        if json.loads(found["key"])["keytype"] == "SCHEMA":
            value = json.loads(found["value"])
            stored[Entry(value["subject"], value["version"], value["id"], number_of(value))] += 1
    wanted = Counter(entries)
    assert stored == wanted, f"too many: {list(stored - wanted)[:5]}; missing: {list(wanted - stored)[:5]}"


def main(count: int = 10_000, seed: int = 1) -> None:
    rng = random.Random(seed)
    cluster = Cluster(3, SETTINGS)
    apis = [switch_on(node) for node in cluster]
    with cluster:
        jobs = plan(count, rng)
        entries = through_kills(cluster, apis, jobs, rng)
        check_answers(entries, count)
        ok(f"{len(jobs)} registrations of {count} schemas through {len(VICTIMS)} kills: each schema has one id, and each id one schema")
        with ThreadPoolExecutor() as pool:
            list(pool.map(check_node, apis, itertools.repeat(entries)))
        ok("every node serves each acknowledged subject, version and id")
        check_topic(cluster, entries)
        ok("the topic has each of them once, and no other")


main(*map(int, sys.argv[1:]))
