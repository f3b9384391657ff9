#!/usr/bin/env python3
"""Random pairs of Avro schemas get from the registry the verdicts of Apache's Java library.

    RINGBOLT=target/debug/ringbolt scripts/operate/registry_avro.py [PAIRS [SEED]]

Most pairs are a random schema and a mutation of it. Half are compatible, and none is invalid to the library.
"""

import copy
import itertools
import json
import random
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

from nodes import Cluster
from registries import Api, Json, ok, switch_on

CLIENTS = Path(__file__).resolve().parents[1] / "clients"
PRIMITIVES: Json = {"null": None, "boolean": True, "int": 1, "long": 2, "float": 0.5, "double": 1.5, "bytes": "b", "string": "s"}
RELATED = [["int", "long", "float", "double"], ["bytes", "string"]]
LOGICAL: list[Json] = [
    {"type": "int", "logicalType": "date"}, {"type": "long", "logicalType": "timestamp-millis"},
    {"type": "long", "logicalType": "timestamp-micros"}, {"type": "string", "logicalType": "uuid"},
    {"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2},
    {"type": "bytes", "logicalType": "decimal", "precision": 5, "scale": 1}]
NAMESPACES = ["shop", "shop.eu", "bank"]
SYMBOLS = list("ABCDE")
NAMED = ("record", "enum", "fixed")

# Where a type stands: `holder[key]`.
type Slot = tuple[Any, Any]


class Pair(NamedTuple):
    reader: str
    writer: str
    is_compatible: bool


def slots(holder: Any, key: Any) -> Iterator[Slot]:
    yield holder, key
    match it := holder[key]:
        case list():
            for index in range(len(it)):
                yield from slots(it, index)
        case {"type": "record", "fields": fields}:
            for field in fields:
                yield from slots(field, "type")
        case {"type": "array"}:
            yield from slots(it, "items")
        case {"type": "map"}:
            yield from slots(it, "values")


def default(schema: Any) -> Any:
    """A value of the type. Raises a LookupError for the name of another."""
    match schema:
        case str():
            return PRIMITIVES[schema]
        case list():
            return default(schema[0])
        case {"type": "record"}:
            return {it["name"]: default(it["type"]) for it in schema["fields"]}
        case {"type": "enum"}:
            return schema["symbols"][0]
        case {"type": "fixed"}:
            return "x" * schema["size"]
        case {"type": "array"}:
            return []
        case {"type": "map"}:
            return {}
        case _:
            return default(schema["type"])


def with_defaults(schema: Any) -> str:
    """The text, in which each field that is to have a default has one of its present type."""
    for holder, _ in slots([schema], 0):
        if isinstance(holder, dict) and "default" in holder:
            try:
                holder["default"] = default(holder["type"])
            except LookupError:
                del holder["default"]
    return json.dumps(schema)


class Maker:
    """Makes the schemas of one pair. Some are invalid, such as a union with two arrays; the judge sorts them out."""

    def __init__(self, rng: random.Random) -> None:
        self.rng = rng
        self.numbers = itertools.count()
        self.names: list[str] = []

    def chance(self, share: float) -> bool:
        return self.rng.random() < share

    def named(self, kind: str) -> Json:
        schema = {"type": kind, "name": f"T{next(self.numbers)}"}
        if self.chance(0.3):
            schema["namespace"] = self.rng.choice(NAMESPACES)
        self.names.append(".".join(filter(None, [schema.get("namespace"), schema["name"]])))
        return schema

    def field(self, depth: int) -> Json:
        return {"name": f"f{next(self.numbers)}", "type": self.schema(depth)} | ({"default": None} if self.chance(0.4) else {})

    def record(self, depth: int) -> Json:
        return self.named("record") | {"fields": [self.field(depth - 1) for _ in range(self.rng.randint(0, 4))]}

    def schema(self, depth: int, may_be_union: bool = True) -> Any:
        kinds = ["primitive"] * 3 + ["logical", "enum", "fixed"] + ["name"] * bool(self.names)
        if depth > 0:
            kinds += ["record", "record", "array", "map"] + ["union"] * 3 * may_be_union
        match self.rng.choice(kinds):
            case "primitive":
                name = self.rng.choice(list(PRIMITIVES))
                return {"type": name} if self.chance(0.1) else name
            case "logical":
                return dict(self.rng.choice(LOGICAL))
            case "enum":
                symbols = self.rng.sample(SYMBOLS, self.rng.randint(1, 4))
                return self.named("enum") | {"symbols": symbols} | ({"default": symbols[0]} if self.chance(0.3) else {})
            case "fixed":
                return self.named("fixed") | {"size": self.rng.randint(1, 3)}
            case "name":
                return self.rng.choice(self.names)
            case "record":
                return self.record(depth)
            case "array":
                return {"type": "array", "items": self.schema(depth - 1)}
            case "map":
                return {"type": "map", "values": self.schema(depth - 1)}
            case _:
                return [self.schema(depth - 1, may_be_union=False) for _ in range(self.rng.randint(0, 3))]

    def rename(self, it: Json) -> None:
        """Of a type or a field. Its alias is the old name, that name in some namespace, another name, or missing."""
        old, it["name"] = it["name"], f"N{next(self.numbers)}"
        it["aliases"] = self.rng.choice([[old], [old], [old, "Other"], [f"{self.rng.choice(NAMESPACES)}.{old}"], ["Other"], []])

    def change_list(self, items: list[Any], new: Any) -> None:
        match self.rng.choice(["add", "add", "remove", "remove", "shuffle"]):
            case "remove" if items:
                items.pop(self.rng.randrange(len(items)))
            case "shuffle":
                self.rng.shuffle(items)
            case _:
                items.insert(self.rng.randint(0, len(items)), new)

    def change_field(self, field: Json) -> None:
        if self.chance(0.6):
            self.rename(field)
        elif "default" in field:
            del field["default"]
        else:
            field["default"] = None

    def change(self, it: Any) -> Any:
        match it:
            case _ if self.chance(0.1):
                return self.schema(1)
            case list() if it and self.chance(0.25):
                return self.rng.choice(it)
            case list():
                self.change_list(it, self.schema(1, may_be_union=False))
            case _ if self.chance(0.15):
                return self.rng.choice([[it], ["null", it], [it, self.schema(0)]])
            case {"type": kind} if kind in NAMED and self.chance(0.25):
                self.rename(it)
            case {"type": kind} if kind in NAMED and self.chance(0.15):
                it["namespace"] = self.rng.choice(NAMESPACES)
            case {"type": "record", "fields": fields} if fields and self.chance(0.4):
                self.change_field(self.rng.choice(fields))
            case {"type": "record", "fields": fields}:
                self.change_list(fields, self.field(1))
            case {"type": "enum", "symbols": symbols} if symbols and self.chance(0.25):
                it["default"] = self.rng.choice(symbols)
            case {"type": "enum", "symbols": symbols}:
                self.change_list(symbols, f"S{next(self.numbers)}")
            case {"type": "fixed"}:
                it["size"] += 1
            case {"type": "array", "items": items}:
                return {"type": "map", "values": items} if self.chance(0.3) else it | {"items": self.change(items)}
            case {"type": "map", "values": values}:
                return {"type": "array", "items": values} if self.chance(0.3) else it | {"values": self.change(values)}
            case {"logicalType": _} if self.chance(0.5):
                return dict(self.rng.choice(LOGICAL))
            case {"type": name} | name:
                return self.rng.choice(next((group for group in RELATED if name in group), list(PRIMITIVES)))
        return it

    def pair(self) -> list[str]:
        first = self.record(3) if self.chance(0.7) else self.schema(2)
        if self.chance(0.1):
            # Unrelated, but with the same names.
            second = [Maker(self.rng).schema(2)]
        else:
            second = [copy.deepcopy(first)]
            for _ in range(self.rng.choice([1, 1, 2, 3])):
                holder, key = self.rng.choice(list(slots(second, 0)))
                holder[key] = self.change(holder[key])
        return self.rng.sample([with_defaults(first), with_defaults(second[0])], 2)


def judged_pairs(count: int, rng: random.Random) -> list[Pair]:
    home = subprocess.check_output([CLIENTS / "install", "--where", "avro"], text=True).strip()
    texts = [it for it in (Maker(rng).pair() for _ in range(3 * count + 100)) if it[0] != it[1]]
    command = ["java", "-XX:TieredStopAtLevel=1", "-Dslf4j.internal.verbosity=ERROR", "-cp", f"{home}/lib/*", f"{CLIENTS}/java/avro/AvroJudge.java"]
    verdicts = subprocess.check_output(command, input="".join(f"{reader}\t{writer}\n" for reader, writer in texts), text=True).split()
    pairs = []
    for wanted, share in ("compatible", count // 2), ("incompatible", count - count // 2):
        found = [Pair(it[0], it[1], wanted == "compatible") for it, verdict in zip(texts, verdicts, strict=True) if verdict == wanted]
        assert len(found) >= share, f"only {len(found)} of {len(texts)} pairs are {wanted}"
        pairs += found[:share]
    rng.shuffle(pairs)
    return pairs


def disagreement(api: Api, level: str, number: int, pair: Pair) -> str | None:
    subject = f"{level}-{number}"
    old, new = (pair.writer, pair.reader) if level == "BACKWARD" else (pair.reader, pair.writer)
    status, answer = api.send("POST", f"/subjects/{subject}/versions", {"schema": old})
    if status == 200:
        status, answer = api.send("POST", f"/compatibility/subjects/{subject}/versions/1?verbose=true", {"schema": new})
    agrees = status == 200 and answer["is_compatible"] == pair.is_compatible and (pair.is_compatible or answer["messages"])
    # For some, also the registration itself.
    if agrees and number % 5 == 0:
        status, answer = api.send("POST", f"/subjects/{subject}/versions", {"schema": new})
        agrees = status == (200 if pair.is_compatible else 409)
    if agrees:
        return None
    return f"reader {pair.reader}\nwriter {pair.writer}\ncompatible in Java: {pair.is_compatible}; here, as {level}: {status} {answer}"


def main(count: int = 2000, seed: int = 1) -> None:
    pairs = judged_pairs(count, random.Random(seed))
    cluster = Cluster()
    api = switch_on(cluster[1])
    wrong: list[str] = []
    with cluster, ThreadPoolExecutor(4) as pool:
        api.wait()
        for level, some in ("BACKWARD", pairs[::2]), ("FORWARD", pairs[1::2]):
            api.call("PUT", "/config", {"compatibility": level})
            wrong += filter(None, pool.map(partial(disagreement, api, level), itertools.count(), some))
    assert not wrong, f"{len(wrong)} of {count} verdicts differ with the seed {seed}. The shortest:\n" + "\n\n".join(sorted(wrong, key=len)[:10])
    ok(f"{count} pairs of the seed {seed}, half of them compatible, get the verdicts of Apache Avro")


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
