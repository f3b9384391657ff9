#!/usr/bin/env python3
"""Records from confluent-kafka's serializers are readable in `ringbolt consume` and in the console, and bad schemas harm nothing.

    RINGBOLT=target/debug/ringbolt scripts/operate/schemas.py [URL]

It uses the built-in registry. With the URL of an empty one, such as Karapace, it runs only the serializers, against that one.
"""

import decimal
import importlib
import json
import os
import sys
import urllib.request
from typing import Any

from browser import Browser
from nodes import Cluster, free_port
from registries import Api, Json, ok, record, subject_path, switch_on
from schema_registry import StandIn
from serializers import compile_protos

# isort: split
from confluent_kafka import Producer
from confluent_kafka.schema_registry import Schema, SchemaReference, SchemaRegistryClient, header_schema_id_serializer
from confluent_kafka.schema_registry.avro import AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext

ADDRESS = {"type": "record", "name": "Address", "namespace": "shop", "fields": [{"name": "city", "type": "string"}]}
ORDER = {"type": "record", "name": "Order", "namespace": "shop", "fields": [
    {"name": "number", "type": "long"}, {"name": "note", "type": ["null", "string"]}, {"name": "to", "type": "shop.Address"},
    {"name": "state", "type": {"type": "enum", "name": "State", "symbols": ["NEW", "PAID"]}},
    {"name": "price", "type": {"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2}},
    {"name": "weights", "type": {"type": "map", "values": {"type": "array", "items": "float"}}}, {"name": "raw", "type": "bytes"}]}
AVRO = '{"number":9007199254740993,"note":"<b>fragile","to":{"city":"Köln"},"state":"PAID","price":"12.50","weights":{"box":[0.1]},"raw":"AP8="}'
PROTO = {
    "shop/address.proto": 'syntax = "proto3"; package shop; message Address { string city = 1; }',
    "shop/order.proto": """syntax = "proto3"; package shop;
        import "shop/address.proto"; import "google/protobuf/timestamp.proto";
        message First { bool unused = 1; }
        message Order {
            message Line { int64 item_number = 1; Address to = 2; google.protobuf.Timestamp at = 3; map<string, int32> sizes = 4; int32 zero = 5; }
        }""",
}
PROTOBUF = '{"item_number":9007199254740993,"to":{"city":"Köln"},"at":"1970-01-01T00:01:00Z","sizes":{"box":2},"zero":0}'


def send(cluster: Cluster, topic: str, value: bytes | None, key: bytes | None = None, headers: Any = None) -> None:
    producer = Producer({"bootstrap.servers": cluster.bootstrap, "log_level": 2})
    producer.produce(topic, value, key, headers=headers)
    assert producer.flush(60) == 0


def framed(schema: Json, payload: bytes) -> bytes:
    return bytes(b"\0" + schema["id"].to_bytes(4, "big") + payload)


def serialize(cluster: Cluster, url: str) -> None:
    client = SchemaRegistryClient({"url": url})
    by_topic = {"subject.name.strategy.type": "TOPIC"}

    def write(topic: str, serializer: Any, value: object, key: bytes | None = None) -> None:
        send(cluster, topic, serializer(value, SerializationContext(topic, MessageField.VALUE)), key)

    client.register_schema("address", Schema(json.dumps(ADDRESS), "AVRO"))
    schema = Schema(json.dumps(ORDER), "AVRO", [SchemaReference("shop.Address", "address", 1)])
    order = json.loads(AVRO) | {"price": decimal.Decimal("12.50"), "raw": b"\0\xff"}
    key = AvroSerializer(client, '"string"', conf=by_topic)("bakery", SerializationContext("avro", MessageField.KEY))
    write("avro", AvroSerializer(client, schema, conf=by_topic), order, key)
    send(cluster, "avro", b"plain text", (7).to_bytes(8, "big"))
    send(cluster, "avro", None)
    compile_protos(cluster.home, PROTO)
    line = importlib.import_module("shop.order_pb2").Order.Line
    write("protobuf", ProtobufSerializer(line, client, by_topic),
          line(item_number=9007199254740993, to={"city": "Köln"}, at={"seconds": 60}, sizes={"box": 2}))
    write("json", JSONSerializer('{"title": "Order", "type": "object"}', client, conf=by_topic), {"z": 1, "a": [True]})


def read(cluster: Cluster, url: str) -> None:
    def consume(topic: str, *more: object) -> str:
        return str(cluster.run("consume", topic, "--schema-registry", url, *more))

    assert consume("avro", "-f", r"%k %s\n") == f'"bakery" {AVRO}\n\0\0\0\0\0\0\0\7 plain text\n \n'
    # Karapace stores the map of a descriptor as a list of entries.
    as_list = PROTOBUF.replace('{"box":2}', '[{"key":"box","value":2}]')
    assert (said := consume("protobuf").strip()) == PROTOBUF or (sys.argv[1:] and said == as_list), said
    assert list(json.loads(consume("json")).items()) == [("z", 1), ("a", [True])]
    first, plain, _ = map(json.loads, consume("avro", "--format", "json").splitlines())
    assert (first["key"], first["value"], first["value_schema"]["format"]) == ("bakery", json.loads(AVRO), "Avro")
    assert plain["value"] == "plain text" and "value_schema" not in plain
    assert cluster.run("consume", "protobuf").startswith("\0"), "without the flag, the bytes stay as they are"
    ok("consume prints Avro, Protobuf and JSON Schema, with their references")
    with Browser() as browser:
        browser.screen(1280, 700)
        browser.open(f"{cluster[1].http}/topics/messages?name=avro&key=bakery&value=%22PAID%22")
        browser.value("document.querySelector('details').open = true")
        for text in "Avro, schema ", '"note": "<b>fragile"', "1 committed record":
            browser.shows(text)
        if path := os.environ.get("SCREENSHOT"):
            browser.shoot(path)
        browser.open(f"{cluster[1].http}/topics/tail?name=protobuf")
        browser.shows('"item_number":9007199254740993')
        assert not browser.errors, browser.errors
    ok("the console shows them, and searches in their JSON")


def variants(cluster: Cluster, registry: Api, stand_in: StandIn) -> None:
    # Some registries answer with the descriptor that a client has registered, and others with a text.
    paths = [f"/schemas/ids/{registry.get('/subjects/protobuf-value/versions/1')['id']}", "/subjects/shop/address.proto/versions/1"]
    for subject, path in zip(["protobuf-value", "shop/address.proto"], paths, strict=True):
        stand_in.answers[path] = registry.get(f"{subject_path(subject)}/versions/1?format=serialized")
    assert cluster.run("consume", "protobuf", "--schema-registry", stand_in.url) == f"{PROTOBUF}\n"
    for name, path in zip(["shop/order.proto", "shop/address.proto"], paths, strict=True):
        stand_in.answers[path]["schema"] = PROTO[name]
    assert cluster.run("consume", "protobuf", "--schema-registry", stand_in.url) == f"{PROTOBUF}\n"
    money = registry.register("money", {"schemaType": "PROTOBUF", "schema": """syntax = "proto3";
        import "confluent/meta.proto"; import "google/type/money.proto";
        message Bill { google.type.Money sum = 1 [(confluent.field_meta) = { doc: "net" }]; }"""})
    send(cluster, "built-in", framed(money, b"\0\x0a\x02\x10\x05"))
    assert json.loads(cluster.run("consume", "built-in", "--schema-registry", registry.url))["sum"]["units"] == 5
    context = SerializationContext("header", MessageField.VALUE, [])
    conf = {"schema.id.serializer": header_schema_id_serializer, "subject.name.strategy.type": "TOPIC"}
    value = AvroSerializer(SchemaRegistryClient({"url": registry.url}), json.dumps(ADDRESS), conf=conf)({"city": "Oslo"}, context)
    send(cluster, "header", value, headers=context.headers)
    assert "not as a registry does" in cluster.run("consume", "header", "--schema-registry", f"{registry.url}/wrong", "--group", "g", code=1)
    assert cluster.run("consume", "header", "--schema-registry", registry.url) == '{"city":"Oslo"}\n'
    stand_in.login = "reader:its password"
    assert "status 401" in cluster.run("consume", "header", "--schema-registry", stand_in.url, "--group", "g", code=1)
    client = cluster.home / "client.properties"
    client.write_text(f"schema.registry.url=http://127.0.0.1:{free_port()},{stand_in.url}\nbasic.auth.user.info={stand_in.login}\n")
    assert cluster.run("consume", "header", "--decode", "--command-config", client, "--group", "g") == '{"city":"Oslo"}\n'
    stand_in.login = None
    ok("descriptors, texts, built-in imports, ids in headers, a login and a second address work; a refusal commits nothing")


def as_confluent_reads(cluster: Cluster, registry: Api, stand_in: StandIn) -> None:
    def proto(text: str) -> Json:
        return {"schemaType": "PROTOBUF", "schema": f'syntax = "proto3"; package p; {text}'}

    def consume(topic: str, *more: object, url: str = registry.url) -> list[Any]:
        return [json.loads(it) for it in cluster.run("consume", topic, "--schema-registry", url, *more).splitlines()]

    nested = "message In { int32 paid_in = 1; } message Out { int32 paid_out = 1; } message Note { string text = 2; }"
    entry = "repeated TagsEntry tags = 1; message TagsEntry { option map_entry = true; string key = 1; string value = 2; }"
    cases: list[tuple[Json, bytes, object]] = [
        (proto(f"message A {{ map<string, string> tags = 1; {nested} }}"), b"\4\0\2\x08\5", {"paid_out": 5}),
        (proto(f"message A {{ {entry} {nested} }}"), b"\4\0\4\x08\5", {"paid_out": 5}),
        # These two are counted with the map, and fit only so.
        (proto(f"message A {{ map<string, string> tags = 1; {nested} }}"), b"\4\0\4\x08\5", {"paid_out": 5}),
        (proto(f"message A {{ map<string, string> tags = 1; {nested} }}"), b"\4\0\6\x12\1a", {"text": "a"}),
        (proto("message A { int32 rowid = 1; int32 row_id = 2 [json_name = 'x']; }"), b"\0\x08\1\x10\2", {"rowid": 1, "row_id": 2}),
        (proto("message A { int32 n = 1 [(unknown.option) = { any: [1] }]; option (other) = 1; }"), b"\0\x08\1", {"n": 1}),
        (proto('import "google/protobuf/any.proto"; message A { google.protobuf.Any it = 1; }'),
         b"\0\x0a\x09\x0a\3t/B\x12\2\x08\1", {"it": {"@type": "t/B", "value": "CAE="}}),
        (proto('import "google/protobuf/any.proto"; message A { google.protobuf.Any it = 1; } message B { int32 n = 1; }'),
         b"\0\x0a\x0b\x0a\5t/p.B\x12\2\x08\1", {"it": {"@type": "t/p.B", "n": 1}}),
        (record("Value", {"name": "n", "type": "int", "default": "none", "doc": None}, namespace="shop-eu.public"), b"\2", {"n": 1}),
        ({"schema": '"bytes"'}, b"\4ab", "BGFi"),
        ({"schema": '{"type": "bytes", "logicalType": "decimal", "precision": 4, "scale": 2}'}, b"\4\xe2", "12.50"),
    ]
    for at, (body, payload, right) in enumerate(cases):
        send(cluster, f"usual-{at}", framed(registry.register(f"usual-{at}-value", body), payload))
        assert (said := consume(f"usual-{at}")) == [right], (body, said)
        # Another registry may keep the text as it came.
        send(cluster, f"verbatim-{at}", framed(stand_in.plant(body), payload))
        assert (said := consume(f"verbatim-{at}", url=stand_in.url)) == [right], (body, said)
    # Java and Python mean In by this index, and JavaScript means Out.
    send(cluster, "usual-1", framed(registry.register("usual-1-value", cases[1][0]), b"\4\0\2\x08\5"))
    assert "may be p.A.In or p.A.Out" in cluster.run("consume", "usual-1", "--schema-registry", registry.url, code=1)
    ok("nested messages, options, names, defaults and bare bytes are read as Confluent's clients read them")

    number = registry.register("rows-key", {"schema": '"long"'})
    registry.call("PUT", "/mode/:.linked:linked-value", {"mode": "IMPORT"})
    registry.register(":.linked:linked-value", record("Value", {"name": "cents", "type": "int"}) | {"id": number["id"], "version": 1})
    send(cluster, "linked", framed(number, b"\2"))
    assert consume("linked") == [{"cents": 1}]
    stand_in.refusals = [503, 429]
    assert consume("linked", url=stand_in.url) == [{"cents": 1}] and not stand_in.refusals
    for topic in "rows", "counted":
        send(cluster, topic, b"text", framed(number, b"\x80\x80\2"))
    assert consume("rows", "--format", "json")[0]["key"] == 16384
    assert "key_schema" not in consume("counted", "--format", "json")[0]
    ok("the subject chooses the context, a refusal is asked again, and a key that may be a number needs its subject")

    chain = registry.register("chain-value", record("Value", {"name": "next", "type": ["null", "Value"]}))
    for length in 100_000, 100_000, 100_000, 1:
        send(cluster, "chain", framed(chain, b"\2" * length + b"\0"))
    said = cluster.run("consume", "chain", "--schema-registry", registry.url, code=1)
    assert '{"next":{"next":null}}' in said and "3 fields could not be decoded" in said, said[-500:]
    stand_in.refusals = [503] * 10
    page = urllib.request.urlopen(f"{cluster[1].http}/topics/messages?name=linked&value=cents").read().decode()
    assert "1 record could not be decoded for the search" in page and "status 503" in page, page
    stand_in.refusals = []
    ok("bad records cost only themselves, and a search tells of those that it could not decode")


def bad_schemas(cluster: Cluster, registry: Api, stand_in: StandIn) -> None:
    on_disk = cluster.home / "on-disk.proto"
    on_disk.write_text('syntax = "proto3"; message OnDisk { }')
    elsewhere = StandIn(registry)
    nulls = {"type": "array", "items": {"type": "array", "items": "null"}}
    digits = {"type": "bytes", "logicalType": "decimal", "precision": 2**31 - 1, "scale": 2**31 - 1}
    address = registry.get("/subjects/address/versions/1")
    cases: list[tuple[Json, bytes, str]] = [
        (registry.register("text", {"schema": '"string"'}), b"\xfe\xff\xff\xff\x0f", "do not fit"),
        (registry.register("number", {"schema": '"long"'}), b"\2\2", "1 bytes are left"),
        (registry.register("nulls", {"schema": json.dumps(nulls)}), b"\x08" + b"\x80\x80\x80\x80\x07\0" * 4 + b"\0", "do not fit"),
        (registry.register("digits", {"schema": json.dumps(digits)}), b"\2\1", "too much memory or time"),
        (registry.register("empty", {"schemaType": "PROTOBUF", "schema": "message A { }"}), b"\2\x7e", "none of its messages"),
        (registry.register("any", {"schemaType": "JSON", "schema": "{}"}), b"{not json", "key must be"),
        (stand_in.plant({"schema": "{"}), b"", "it is no JSON"),
        (stand_in.plant({"schemaType": "PROTOBUF", "schema": "message A {" * 200_000}), b"\0", "recursion limit"),
        (stand_in.plant({"schemaType": "PROTOBUF", "schema": f'import "{on_disk.name}"; message A {{ }}'}), b"\0", "not found"),
        (stand_in.plant({"schemaType": "PROTOBUF", "schema": f'import "{on_disk}"; message A {{ }}'}), b"\0", "invalid"),
        (stand_in.plant({"schema": '"X"', "references": [{"name": "X", "subject": f"../../{elsewhere.url}", "version": 1}]}),
         b"", "the registry lacks"),
    ]
    for at, (schema, payload, reason) in enumerate(cases):
        send(cluster, f"bad-{at}", framed(schema, payload))
        send(cluster, f"bad-{at}", framed(address, b"\2A"))
        said = cluster.run("consume", f"bad-{at}", "--schema-registry", stand_in.url, code=1)
        assert reason in said and '{"city":"A"}' in said and "1 field could not be decoded" in said, (at, said)
        page = urllib.request.urlopen(f"{cluster[1].http}/topics/messages?name=bad-{at}").read().decode()
        assert "not decoded: " in page and reason in page, page
    remote = stand_in.plant({"schemaType": "JSON", "schema": json.dumps({"$ref": f"{elsewhere.url}/x"})})
    send(cluster, "remote", framed(remote, b"{}"))
    send(cluster, "remote", framed({"id": 9999}, b"{}"))
    assert "has no schema 9999" in cluster.run("consume", "remote", "--schema-registry", stand_in.url, code=1)
    assert not elsewhere.requests and cluster[1].process.poll() is None
    ok("a bad schema costs its record, opens no file and no address, and leaves the broker running")


def main() -> None:
    cluster = Cluster(1, {"schema.registry.url": sys.argv[1]} if sys.argv[1:] else {})
    registry = None if sys.argv[1:] else switch_on(cluster[1])
    with cluster:
        os.chdir(cluster.home)
        url = registry.url if registry else sys.argv[1]
        serialize(cluster, url)
        read(cluster, url)
        if not registry:
            return
        # From here on, the console asks the stand-in.
        stand_in = StandIn(registry)
        cluster[1].stop()
        cluster[1].settings["schema.registry.url"] = stand_in.url
        cluster[1].start()
        registry.wait()
        variants(cluster, registry, stand_in)
        as_confluent_reads(cluster, registry, stand_in)
        bad_schemas(cluster, registry, stand_in)


main()
