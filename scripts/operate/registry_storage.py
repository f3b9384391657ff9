#!/usr/bin/env python3
"""The registry opens the `_schemas` of Confluent, Karapace, Redpanda and a link; what it deletes stays deleted; no id returns.

    RINGBOLT=target/debug/ringbolt scripts/operate/registry_storage.py [confluent|karapace|redpanda|own|link…]
"""

import itertools
import json
import sys
from collections.abc import Callable
from functools import partial
from typing import Any

import mirrors as m
from nodes import Cluster, until
from registries import LISTENER, TOPIC, Api, Json, ok, record, switch_on

SETTINGS = {"log.cleaner.backoff.ms": 100, "log.initial.task.delay.ms": 0}
EAGER_COMPACTION = ["segment.ms=100", "max.compaction.lag.ms=100", "min.cleanable.dirty.ratio=0", "delete.retention.ms=0"]
NO_SUBJECT, NO_VERSION, NO_SCHEMA = 40401, 40402, 40403
HIGHEST = 900

# None of these texts is as a registry would print it.
ADDRESS: Json = {"schema": '{ "name": "Address",\n\t"type": "record", "doc": "K\\u00f6ln, Malmö", "fields": [] }'}
ORDER: Json = {"schema": '{"fields": [{"type": "Address", "name": "to"}, {"name": "note", "type": {"type": "string"}}], '
                         '"type": "record", "name": "Order"}',
               "references": [{"name": "Address", "subject": "address", "version": 1}]}
CLICK: Json = {"schemaType": "PROTOBUF", "schema": '// Counted.\nsyntax="proto3";message Click{int32 x=1;   int32 y=2;}'}
PAGE: Json = {"schemaType": "JSON", "schema": '{ "type" : "object", "properties" : { "url" : { "type" : "string" } } }\n'}
LIVE: list[tuple[str, int, int, Json]] = [
    ("address", 1, 7, ADDRESS), ("orders", 3, 21, ORDER), ("clicks", 1, 22, CLICK), ("pages", 1, 40, PAGE), ("pages-too", 1, 40, PAGE)]


def numbered(id: int) -> Json:
    return record("Numbered", doc=f"schema {id}")


class Log:
    """The records that another registry would have written."""

    def __init__(self, dialect: str) -> None:
        self.dialect = dialect
        self.records: list[tuple[str, str | None]] = []
        self.keys: dict[tuple[str, int], list[str]] = {}

    def add(self, keytype: str, fields: Json, value: Json | None, *, is_old: bool = False, has_lost: bool = False) -> str:
        """An old release spells the key differently. A writer of Redpanda has lost if another took the offset before it."""
        magic = int(keytype == "SCHEMA")
        match self.dialect:
            case "confluent":
                key = {"keytype": keytype, **fields, "magic": 0 if is_old else magic}
            case "karapace":
                key = {**fields, "magic": magic, "keytype": keytype}
                key = dict(sorted(key.items())) if is_old else key
            case _:
                key = {"keytype": keytype, **fields, "magic": magic, "seq": len(self.records) - has_lost, "node": int(has_lost)}
        dump = partial(json.dumps, separators=(", ", ": ") if self.dialect == "karapace" else (",", ":"), ensure_ascii=False)
        self.records.append((dump(key), None if value is None else dump(value)))
        return dump(key)

    def schema(self, subject: str, version: int, id: int, body: Json, *, deleted: bool = False, **how: bool) -> None:
        name = {"subject": subject, "version": version}
        value = name | {"id": id, **body, "deleted": deleted}
        key = self.add("SCHEMA", name, dict(sorted(value.items())) if self.dialect == "karapace" else value, **how)
        self.keys.setdefault((subject, version), []).append(key)

    def erase(self, subject: str, version: int) -> None:
        self.records += [(key, None) for key in dict.fromkeys(self.keys[subject, version])]


def history(dialect: str) -> Log:
    log = Log(dialect)
    if dialect == "confluent":
        log.records.append(('{"keytype":"NOOP","magic":0}', None))
    log.add("CONFIG", {"subject": None}, {"compatibilityLevel": "FULL"})
    for entry in LIVE:
        log.schema(*entry)
    log.add("CONFIG", {"subject": "orders"}, {"compatibilityLevel": "NONE"})
    log.add("MODE", {"subject": "clicks"}, {"mode": "READONLY"})
    # Of `mixed`, 1 is erased, 2 is soft-deleted, and 3 and 4 live. 2 and 3 have records under two keys.
    for version in 1, 2, 3, 4:
        log.schema("mixed", version, 50 + version, numbered(50 + version), is_old=version in (2, 3))
        if dialect == "redpanda":
            log.schema("loser", version, 50 + version, numbered(0), has_lost=True)
    log.schema("mixed", 3, 53, numbered(53))
    if dialect == "redpanda":
        log.schema("mixed", 3, 59, numbered(59), has_lost=True)
        log.add("CONFIG", {"subject": None}, {"compatibilityLevel": "NONE"}, has_lost=True)
    for version in 1, 2:
        log.schema("mixed", version, 50 + version, numbered(50 + version), deleted=True)
    log.erase("mixed", 1)
    log.schema("retired", 1, 60, numbered(60))
    log.add("DELETE_SUBJECT", {"subject": "retired"}, {"subject": "retired", "version": 1})
    log.schema("highest", 1, HIGHEST, numbered(HIGHEST), is_old=True)
    return log


def check_history(api: Api) -> None:
    """What stays true of `history` from first to last."""
    for subject, version, id, body in LIVE:
        for served in api.get(f"/schemas/ids/{id}"), api.get(f"/subjects/{subject}/versions/latest"):
            assert {name: served.get(name) for name in body} == body, (subject, served)
        spellings = [body] if body is CLICK else [body, body | {"schema": json.dumps(json.loads(body["schema"]))}]
        for spelling, query in itertools.product(spellings, ["", "?normalize=true"]):
            found = api.call("POST", f"/subjects/{subject}{query}", spelling)
            assert (found["id"], found["version"]) == (id, version), (subject, found)
    assert api.get("/subjects/address/versions/1/referencedby") == [21]
    assert [api.get(it)["compatibilityLevel"] for it in ("/config", "/config/orders")] == ["FULL", "NONE"]
    assert api.get("/mode/clicks")["mode"] == "READONLY"
    for id in 54, 60:
        assert api.get(f"/schemas/ids/{id}")["schema"] == numbered(id)["schema"]
    assert api.error("GET", "/subjects/retired/versions") == NO_SUBJECT and api.get("/subjects/retired/versions?deleted=true") == [1]
    assert api.error("GET", "/subjects/loser/versions?deleted=true") == NO_SUBJECT
    assert api.error("GET", "/subjects/mixed/versions/1?deleted=true") == NO_VERSION
    assert api.error("GET", "/schemas/ids/51") == api.error("GET", "/schemas/ids/59") == NO_SCHEMA


def stored(cluster: Cluster) -> list[tuple[Any, bytes | None]]:
    return [(json.loads(it.key()), it.value()) for it in m.read(cluster.bootstrap, TOPIC)]


def compact_and_restart(cluster: Cluster, api: Api) -> None:
    """Waits until not even the tombstones of schemas are left."""
    def has_tombstones() -> bool:
        return any(key["keytype"] == "SCHEMA" and value is None for key, value in stored(cluster))

    def is_compacted() -> bool:
        # A write ends the segment.
        api.call("PUT", "/config/nudge", {"compatibility": next(levels)})
        return not has_tombstones()

    assert has_tombstones()
    levels = itertools.cycle(["NONE", "FULL"])
    cluster.run("config", "set", "--topic", TOPIC, *EAGER_COMPACTION, "--yes")
    until(is_compacted, "the compaction")
    cluster[1].kill()
    cluster[1].start()
    api.wait()


def erase(api: Api, path: str) -> None:
    api.call("DELETE", path)
    api.call("DELETE", f"{path}?permanent=true")


def trial_dialect(dialect: str) -> None:
    with Cluster(1, SETTINGS) as cluster:
        m.create(cluster.bootstrap, TOPIC, config={"cleanup.policy": "compact"})
        producer, log = m.producer(cluster.bootstrap), history(dialect)
        for key, value in log.records:
            producer.produce(TOPIC, value, key)
        assert producer.flush(60) == 0 and m.bounds(cluster.bootstrap, TOPIC) == (0, len(log.records))
        producer.close()
        cluster[1].stop()
        api = switch_on(cluster[1])
        cluster[1].start()
        api.wait()

        check_history(api)
        assert sorted(api.get("/subjects")) == sorted([it[0] for it in LIVE] + ["mixed", "highest"])
        assert api.get("/subjects/mixed/versions") == [3, 4] and api.get("/subjects/mixed/versions?deleted=true") == [2, 3, 4]
        for id in 52, 53, HIGHEST:
            assert api.get(f"/schemas/ids/{id}")["schema"] == numbered(id)["schema"]
        assert api.register("orders", ORDER)["id"] == 21 and api.get("/subjects/orders/versions") == [3]
        ok(f"{dialect}: its topic opens with its ids, texts, settings and deletions, and lookups find them")

        api.call("DELETE", "/subjects/mixed/versions/2?permanent=true")
        erase(api, "/subjects/mixed/versions/3")
        erase(api, "/subjects/highest")
        compact_and_restart(cluster, api)
        check_history(api)
        assert api.get("/subjects/mixed/versions?deleted=true") == [4]
        assert api.error("GET", "/subjects/highest/versions?deleted=true") == NO_SUBJECT
        assert {api.error("GET", f"/schemas/ids/{id}") for id in (52, 53, HIGHEST)} == {NO_SCHEMA}
        added = api.register("mixed", numbered(1))
        assert added["id"] > HIGHEST and api.get("/subjects/mixed/versions") == [4, 5], added
        ok(f"{dialect}: after compaction and a restart, hard deletions hold, and the erased highest id is not given again")

        assert (again := api.register("orders-too", ORDER))["id"] == 21, again
        ok(f"{dialect}: a schema keeps its id under a new subject")


def trial_own() -> None:
    cluster = Cluster(1, SETTINGS)
    api = switch_on(cluster[1])
    with cluster:
        api.wait()
        assert api.get("/subjects") == [] and TOPIC not in m.admin(cluster.bootstrap).list_topics(timeout=30).topics
        kept = api.register("kept", numbered(1))["id"]
        (key, value), = [it for it in stored(cluster) if it[0]["keytype"] == "SCHEMA"]
        assert list(key.items()) == [("keytype", "SCHEMA"), ("subject", "kept"), ("version", 1), ("magic", 1)], key
        wanted = {"subject": "kept", "version": 1, "id": kept, "schema": api.get(f"/schemas/ids/{kept}")["schema"], "deleted": False}
        assert value and wanted.items() <= json.loads(value).items(), value
        ok("the first write creates the topic, in Confluent's format")

        before = stored(cluster)
        for settings in {}, {"enable.idempotence": False, "acks": 1}:
            refusal, = m.write(m.producer(cluster.bootstrap, settings), TOPIC, ["intruder"])
            assert isinstance(refusal, m.ck.KafkaError), refusal
        cluster.run("produce", TOPIC, "--key", "intruder", input="{}\n", code=1)
        cluster.run("topic", "delete", TOPIC, "--yes", code=1)
        assert stored(cluster) == before
        ok("an ordinary producer and the topic's deletion are refused")

        api.call("DELETE", "/subjects/kept")
        highest = api.register("erased", numbered(2))["id"]
        erase(api, "/subjects/erased")
        compact_and_restart(cluster, api)
        assert api.get("/subjects") == [] and api.get("/subjects?deleted=true") == ["kept"]
        assert api.get(f"/schemas/ids/{kept}")["schema"] == wanted["schema"]
        assert api.error("GET", f"/schemas/ids/{highest}") == NO_SCHEMA
        assert api.register("new", numbered(3))["id"] > highest
        ok("after compaction and a restart, a soft-deleted schema answers by id, and the erased highest id is not given again")

        cluster[1].stop()
        del cluster[1].settings[LISTENER]
        cluster[1].start()
        cluster.run("topic", "delete", TOPIC, "--yes")
        ok("with the registry off, the topic can be deleted")


def trial_link() -> None:
    old, new = Cluster(), Cluster()
    source, copy = switch_on(old[1]), switch_on(new[1])
    with old, new:
        source.wait()
        copy.wait()
        for subject, _, _, body in LIVE:
            source.register(subject, body)
        properties = new.home / "source.properties"
        properties.write_text(f"bootstrap.servers={old.bootstrap}\n")
        new.run("link", "create", "old", "--from", properties, "--topics", TOPIC, "--sync-interval", "1s")
        new.run("link", "status", "old", "--wait")
        source.register("later", numbered(1))
        highest = source.register("erased", numbered(2))["id"]
        erase(source, "/subjects/erased")
        until(lambda: stored(new) == stored(old), "the later records")
        subjects = source.get("/subjects?deleted=true")
        assert copy.get("/subjects?deleted=true") == subjects
        originals = {it: source.get(f"/subjects/{it}/versions/1") for it in subjects}
        for subject, original in originals.items():
            assert copy.get(f"/subjects/{subject}/versions/1") == original
            assert copy.get(f"/schemas/ids/{original['id']}")["schema"] == original["schema"]
        assert copy.call("POST", "/subjects/orders", ORDER)["id"] == originals["orders"]["id"]
        writes = [("POST", "/subjects/new/versions", numbered(3)), ("DELETE", "/subjects/later", None),
                  ("PUT", "/config", {"compatibility": "NONE"}), ("PUT", "/mode/later", {"mode": "READONLY"})]
        for write in writes:
            status, answer = copy.send(*write)
            assert status in (422, 503) and answer["message"], (write, status, answer)
        assert stored(new) == stored(old)
        ok("a topic that a link copies is served with its ids, follows the source, and takes no writes")

        new.run("link", "promote", "old", "--topic", TOPIC, "--yes")
        assert until(lambda: copy.register("new", numbered(3)), "a write")["id"] > highest
        assert {it: copy.get(f"/subjects/{it}/versions/1") for it in subjects} == originals
        ok("after the promotion it takes writes, with higher ids")


TRIALS: dict[str, Callable[[], None]] = {it: partial(trial_dialect, it) for it in ("confluent", "karapace", "redpanda")}
TRIALS |= {"own": trial_own, "link": trial_link}
for name in sys.argv[1:] or TRIALS:
    TRIALS[name]()
