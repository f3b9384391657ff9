#!/usr/bin/env python3
"""The serializers of Python and JavaScript work with the built-in registry in all three formats, and read each other's records.

    RINGBOLT=target/debug/ringbolt scripts/operate/registry_serializers.py

The clients are confluent-kafka ("python"), @confluentinc/schemaregistry ("confluent") and @kafkajs/confluent-schema-registry ("kafkajs").
Each writes one record in each format and each way that it has, to a topic of its own.
"""

import base64
import importlib
import json
import os
import subprocess
import uuid
from pathlib import Path
from typing import Any, NamedTuple

from nodes import Cluster
from registries import Api, Json, ok, record, subject_path, switch_on
from serializers import compile_protos

# isort: split
from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition
from confluent_kafka.schema_registry import Schema, SchemaReference, SchemaRegistryClient, header_schema_id_serializer
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.error import SchemaRegistryError
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf.json_format import MessageToDict

CLIENTS = Path(__file__).resolve().parents[1] / "clients"
VALUE: Json = {"number": 17, "note": "fragile", "to": {"city": "Köln"}}
FIELDS = {"number": "int", "to": "Address", "note": "string"}
PROTO_NUMBERS = {"number": 1, "to": 2, "note": 3}
# The name of the reference, which is also its subject, and the schema.
ADDRESSES = {
    "AVRO": ("shop.Address", record("Address", {"name": "city", "type": "string"}, namespace="shop")["schema"]),
    "JSON": ("address.json", json.dumps({"$id": "address.json", "type": "object", "properties": {"city": {"type": "string"}}})),
    "PROTOBUF": ("shop/address.proto", 'syntax = "proto3"; package shop; message Address { string city = 1; }'),
}
PYTHON_WAYS: dict[str, Json] = {
    "auto": {},
    "refused": {},
    "latest": {"auto.register.schemas": False, "use.latest.version": True},
    "normalize": {"auto.register.schemas": False, "normalize.schemas": True},
    "header": {"schema.id.serializer": header_schema_id_serializer},
}
WAYS = {"python": list(PYTHON_WAYS), "confluent": list(PYTHON_WAYS), "kafkajs": ["auto", "refused", "latest"]}


class Case(NamedTuple):
    writer: str
    format: str
    way: str

    @property
    def topic(self) -> str:
        return "-".join(self)

    @property
    def subject(self) -> str:
        return f"{self.topic}-value"

    @property
    def uses_latest(self) -> bool:
        """For a header, Python takes the GUID from a registration, and JavaScript from the latest version."""
        return self.way == "latest" or (self.writer, self.way) == ("confluent", "header")

    def is_readable_by(self, reader: str) -> bool:
        """KafkaJS's client knows no ids in headers, and omits the index of a Protobuf message, which the others need."""
        if reader == "kafkajs":
            return self.way != "header"
        return (self.writer, self.format) != ("kafkajs", "PROTOBUF")


def order(format: str, fields: dict[str, str] = FIELDS, step: int = 1) -> Json:
    """The body that registers an order. A `step` of -1 reverses what normalization sorts."""
    name, _ = ADDRESSES[format]
    match format:
        case "AVRO":
            typed = [{"name": it, "type": kind} | ({"default": ""} if it == "note" else {}) for it, kind in fields.items()]
            text = record("Order", *typed, namespace="shop", **dict([("owner", "sales"), ("tier", "gold")][::step]))["schema"]
        case "JSON":
            types = {"int": {"type": "integer"}, "string": {"type": "string"}, "Address": {"$ref": name}}
            properties = {it: types[kind] for it, kind in list(fields.items())[::step]}
            text = json.dumps({"title": "Order", "type": "object", "properties": properties, "additionalProperties": False})
        case _:
            lines = [f"{kind.replace('int', 'int32')} {it} = {PROTO_NUMBERS[it]};" for it, kind in fields.items()]
            text = f'syntax = "proto3"; package shop; import "{name}"; message Order {{ {" ".join(lines[::step])} }}'
    return {"schemaType": format, "schema": text, "references": [{"name": name, "subject": name, "version": 1}]}


def prepare(api: Api, case: Case) -> None:
    """Registers what the subject has before its serializer begins."""
    match case.way:
        case _ if case.uses_latest:
            api.register(case.subject, order(case.format, {"number": "int", "to": "Address"}))
            api.register(case.subject, order(case.format))
        case "normalize":
            api.register(case.subject, order(case.format, step=-1), "?normalize=true")
        case "refused":
            api.register(case.subject, order(case.format, FIELDS | {"number": "string"}))


class Clients:
    def __init__(self, cluster: Cluster, api: Api) -> None:
        self.bootstrap, self.url = cluster.bootstrap, api.url
        files = dict([ADDRESSES["PROTOBUF"], ("shop/order.proto", order("PROTOBUF")["schema"])])
        self.descriptors = compile_protos(cluster.home, files)
        self.message = importlib.import_module("shop.order_pb2").Order
        self.producer = Producer({"bootstrap.servers": self.bootstrap, "log_level": 2})

    def python_writes(self, case: Case) -> str:
        client, conf, body = SchemaRegistryClient({"url": self.url}), PYTHON_WAYS[case.way], order(case.format)
        schema = Schema(body["schema"], case.format, [SchemaReference(**it) for it in body["references"]])
        context = SerializationContext(case.topic, MessageField.VALUE, [])
        try:
            match case.format:
                case "AVRO":
                    value = AvroSerializer(client, schema, conf=conf)(VALUE, context)
                case "JSON":
                    value = JSONSerializer(schema, client, conf=conf)(VALUE, context)
                case _:
                    value = ProtobufSerializer(self.message, client, conf)(self.message(**VALUE), context)
        except SchemaRegistryError as error:
            return "incompatible" if (error.http_status_code, error.error_code) == (409, 409) else str(error)
        self.producer.produce(case.topic, value, headers=context.headers)
        assert self.producer.flush(60) == 0
        return "written"

    def python_reads(self, case: Case, message: Any) -> Any:
        client = SchemaRegistryClient({"url": self.url})
        context = SerializationContext(case.topic, MessageField.VALUE, message.headers())
        match case.format:
            case "AVRO":
                return AvroDeserializer(client)(message.value(), context)
            case "JSON":
                return JSONDeserializer(None, schema_registry_client=client)(message.value(), context)
            case _:
                return MessageToDict(ProtobufDeserializer(self.message, {}, client)(message.value(), context))

    def javascript(self, action: str, jobs: list[tuple[str, Case]]) -> list[Any]:
        home = subprocess.check_output([CLIENTS / "install", "--where", "node_serializers"], text=True).strip()
        described = [case._asdict() | {"client": client, "topic": case.topic, "schema": order(case.format), "value": VALUE}
                     for client, case in jobs]
        command: list[str | Path] = ["node", "--no-warnings", CLIENTS / "node/serializers/jobs.mjs", self.bootstrap, self.url, self.descriptors]
        return list(json.loads(subprocess.check_output(command, input=json.dumps({"action": action, "jobs": described}), text=True,
                                                       env=os.environ | {"NODE_PATH": f"{home}/node_modules"}, timeout=180)))

    def fetch(self, cases: list[Case]) -> dict[str, Any]:
        consumer = Consumer({"bootstrap.servers": self.bootstrap, "group.id": "python", "enable.auto.commit": False, "log_level": 2})
        consumer.assign([TopicPartition(it.topic, 0, OFFSET_BEGINNING) for it in cases])
        messages = {it.topic(): it for it in consumer.consume(len(cases), 60) if not it.error()}
        consumer.close()
        assert len(messages) == len(cases), list(messages)
        return messages


def write(api: Api, clients: Clients, cases: list[Case]) -> None:
    for case in cases:
        prepare(api, case)
    others = [it for it in cases if it.writer != "python"]
    results = {it: clients.python_writes(it) for it in cases if it.writer == "python"}
    results |= zip(others, clients.javascript("write", [(it.writer, it) for it in others]), strict=True)
    wrong = [f"{it.topic}: {said}" for it, said in results.items() if said != ("incompatible" if it.way == "refused" else "written")]
    assert not wrong, "\n".join(wrong)
    ok("each client registers, finds the latest version and normalizes in each format, and an incompatible change is refused")


def check_ids(api: Api, cases: list[Case], messages: dict[str, Any]) -> None:
    for case in cases:
        assert api.get(f"/subjects/{case.subject}/versions") == ([1, 2] if case.uses_latest else [1]), case
        if message := messages.get(case.topic):
            latest = api.get(f"/subjects/{case.subject}/versions/latest")
            if case.way == "header":
                assert dict(message.headers())["__value_schema_id"][:17] == b"\1" + uuid.UUID(latest["guid"]).bytes, case
            else:
                assert message.value()[:5] == b"\0" + latest["id"].to_bytes(4), case
    ok("each record names its subject's latest version, by id or by the GUID in a header, and no client has added a needless one")


def read(clients: Clients, cases: list[Case], messages: dict[str, Any]) -> None:
    jobs = [(reader, case) for reader in ("confluent", "kafkajs") for case in cases if case.is_readable_by(reader)]
    results = dict(zip(jobs, clients.javascript("read", jobs), strict=True))
    results |= {("python", it): clients.python_reads(it, messages[it.topic]) for it in cases if it.is_readable_by("python")}
    wrong = [f"{reader} reads {case.topic}: {said}" for (reader, case), said in results.items() if said != VALUE]
    assert not wrong, "\n".join(wrong)
    ok(f"the clients read their own and each other's records, in {len(results)} combinations")


def one_id(api: Api, clients: Clients) -> None:
    # Python and Confluent's JavaScript have sent descriptors, and KafkaJS the text.
    found = {it: api.get(f"/subjects/{Case(it, 'PROTOBUF', 'auto').subject}/versions/1") for it in WAYS}
    assert len({it["id"] for it in found.values()}) == 1, found
    assert "message Order" in found["python"]["schema"], found["python"]
    text = order("PROTOBUF")
    descriptor = text | {"schema": base64.b64encode(clients.message.DESCRIPTOR.file.serialized_pb).decode()}
    served = text | {"schema": api.get(f"/schemas/ids/{found['python']['id']}?format=serialized")["schema"]}
    assert {api.register("spellings", it)["id"] for it in (descriptor, text, served)} == {found["python"]["id"]}
    for name, _ in ADDRESSES.values():
        assert api.get(f"{subject_path(name)}/versions") == [1], name
    ok("a Protobuf text and its descriptors get one id, also as references")


def main() -> None:
    cluster = Cluster()
    api = switch_on(cluster[1])
    with cluster:
        api.wait()
        for format, (name, text) in ADDRESSES.items():
            api.register(name, {"schemaType": format, "schema": text})
        cases = [Case(writer, format, way) for writer, ways in WAYS.items() for format in ADDRESSES for way in ways]
        written = [it for it in cases if it.way != "refused"]
        for case in written:
            cluster.run("topic", "create", case.topic)
        clients = Clients(cluster, api)
        write(api, clients, cases)
        messages = clients.fetch(written)
        check_ids(api, cases, messages)
        read(clients, written, messages)
        one_id(api, clients)


main()
