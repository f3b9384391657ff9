#!/usr/bin/env python3
"""`ringbolt schema`, `produce --encode`, and the console's pages of the built-in schema registry.

    RINGBOLT=target/debug/ringbolt scripts/operate/registry_cli.py [DIRECTORY_FOR_SCREENSHOTS]
"""

import json
import os
import socket
import subprocess
import sys
from pathlib import Path

from browser import Browser
from nodes import BINARY, ENV, Cluster, free_port, run, until
from registries import ok

ADDRESS = {"type": "record", "name": "Address", "namespace": "shop", "fields": [{"name": "city", "type": "string"}]}
NUMBER, TO = {"name": "number", "type": "long", "doc": "<b>größer"}, {"name": "to", "type": "shop.Address"}
PROTO = 'syntax = "proto3"; package shop; message First {} message Payment { int64 cents = 1; map<string, string> tags = 2; }'
JSON_SCHEMA = {"type": "object", "properties": {"page": {"type": "string"}}, "required": ["page"], "additionalProperties": False}


def order(*fields: object) -> str:
    return json.dumps({"type": "record", "name": "Order", "namespace": "shop", "fields": fields}, indent=2, ensure_ascii=False)


def saved(cluster: Cluster, name: str, text: str, encoding: str = "utf-8") -> Path:
    path = cluster.home / name
    path.write_text(text, encoding=encoding)
    return path


def subjects(cluster: Cluster, url: str) -> None:
    imports = ["--reference", "shop.Address=address"]
    assert "Added version 1 to address" in cluster.run("schema", "add", "address", saved(cluster, "address.avsc", json.dumps(ADDRESS)))
    first = saved(cluster, "order.avsc", order(NUMBER, TO))
    assert "compared with nothing" in cluster.run("schema", "check", "orders-value", first, *imports)
    assert "shop.Address" in cluster.run("schema", "add", "orders-value", first, code=1)
    added = {"subject": "orders-value", "version": 1, "id": 2}
    assert cluster.json("schema", "add", "orders-value", first, *imports) == added | {"added": True}
    for encoding in "utf-8-sig", "utf-16":
        again = saved(cluster, "again.json", order(NUMBER, TO).replace("\n", "\r\n"), encoding)
        assert cluster.json("schema", "add", "orders-value", again, *imports) == added | {"added": False}
    shown = saved(cluster, "shown.avsc", cluster.run("schema", "show", "orders-value"))
    assert "is version 1 of orders-value" in cluster.run("schema", "check", "orders-value", shown, *imports)
    assert cluster.run("schema", "show", "--id", 2) == shown.read_text()
    ok("a schema is added once, however its file is saved")

    broken = saved(cluster, "broken.avsc", order(NUMBER, TO, {"name": "coupon", "type": "string"}))
    for verb in "check", "add":
        assert "Order.coupon: the reader's field has no default" in cluster.run("schema", verb, "orders-value", broken, *imports, code=1)
    second = saved(cluster, "second.avsc", order(NUMBER, TO, {"name": "coupon", "type": "string", "default": ""}))
    assert cluster.json("schema", "check", "orders-value", second, *imports)["compatible"]
    assert cluster.json("schema", "add", "orders-value", second, *imports)["version"] == 2
    assert "no JSON" in cluster.run("schema", "check", "new", saved(cluster, "cut.avsc", "{"), code=1)
    ok("the field that breaks compatibility is named")

    clicks = saved(cluster, "clicks.json", json.dumps(JSON_SCHEMA))
    assert "--type" in cluster.run("schema", "add", "clicks-value", clicks, code=1)
    cluster.run("schema", "add", "clicks-value", clicks, "--type", "json")
    cluster.run("schema", "add", "shop/payment.proto", saved(cluster, "payment.proto", PROTO))
    cluster.run("schema", "add", "orders-key", saved(cluster, "key.avsc", '"string"'))
    listed = json.loads(run("schema", "list", "--schema-registry", url, "--format", "json"))
    assert [(it["subject"], it["type"], it["version"]) for it in listed] == [
        ("address", "AVRO", 1), ("clicks-value", "JSON", 1), ("orders-key", "AVRO", 1), ("orders-value", "AVRO", 2),
        ("shop/payment.proto", "PROTOBUF", 1)]
    ok("subjects are listed through the cluster, or through a URL")


def records(cluster: Cluster) -> None:
    for topic in "orders", "payments", "clicks":
        cluster.run("topic", "create", topic)
    value = '{"number":9007199254740993,"to":{"city":"Köln"}}'
    lines = f'"a"|{value}\r\n\n"b"|\n"c"|{{"number":1}}\n"d"|{value}\n'
    refusal = cluster.run("produce", "orders", "--encode", "--key-subject", "orders-key", "-K", "|", "-Z", input=lines, code=1)
    assert "line 4 has a value that does not fit version 2 of orders-value: Order.to" in refusal
    assert cluster.run("consume", "orders", "--decode", "-n", 2, "-f", "%k %s\n") == f'"a" {value[:-1]},"coupon":""}}\n"b" \n'
    assert [cluster.run("consume", "orders", "--decode", "--key", key, "-f", "%o") for key in ("b", '"b"', "c")] == ["1", "1", ""]
    payment = '{"cents":5,"tags":{"a":"b"}}\n'
    cluster.run("produce", "payments", "--value-subject", "shop/payment.proto", "--message", "Payment", input=payment)
    assert cluster.run("consume", "payments", "--decode", "-n", 1) == payment
    assert "line 2" in cluster.run("produce", "clicks", "--encode", input='{"page":"/"}\n{"page":7}\n', code=1)
    assert cluster.run("consume", "clicks", "--decode", "-n", 1) == '{"page":"/"}\n'
    assert "Subject 'payments-value' not found" in cluster.run("produce", "payments", "--encode", input=payment, code=1)
    ok("JSON is encoded by a subject in all formats, up to the first line that does not fit")


def late_schema(cluster: Cluster) -> None:
    def send() -> bytes:
        cluster.run("produce", "late", input="\0\0\0\0\7\2\n")
        assert reader.stdout
        return reader.stdout.readline()

    cluster.run("topic", "create", "late")
    command = [BINARY, "consume", "late", "--decode", "--follow"]
    with subprocess.Popen(command, env=ENV | cluster.env, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as reader:
        try:
            assert send() == b"\0\0\0\0\7\2\n"
            assert cluster.json("schema", "add", "late-value", saved(cluster, "late.avsc", '"int"'))["id"] == 7
            until(lambda: send() == b"1\n", "the schema")
        finally:
            reader.kill()
    ok("a reader finds a schema that has come after its first record")


def console(cluster: Cluster) -> None:
    with Browser() as tab:
        tab.screen(1280, 800)
        for name, path, texts in [
            ("list", "/schemas", ["shop/payment.proto", "JSON Schema", "BACKWARD"]),
            ("version", "/schemas/version?name=orders-value", ["Version 1", "coupon", "<b>größer", "shop.Address"]),
            ("protobuf", "/schemas/version?name=shop%2Fpayment.proto&version=1", ["map<string, string> tags = 2;"]),
            ("absent", "/schemas/version?name=orders-value&version=9", ["Not found"]),
            ("messages", "/topics/messages?name=orders", ['"city":"Köln"']),
        ]:
            tab.open(cluster[1].http + path)
            for text in texts:
                tab.shows(text)
            if sys.argv[1:]:
                tab.shoot(f"{sys.argv[1]}/{name}.png")
        assert not tab.errors, tab.errors
    ok("the console shows subjects and versions, and decodes without a setting")


def deletion(cluster: Cluster) -> None:
    assert "--yes" in cluster.run("schema", "delete", "orders-value", code=1)
    assert "references exist" in cluster.run("schema", "delete", "address", "--yes", code=1)
    assert "only 1,2" in cluster.run("schema", "delete", "orders-value", "--version", 3, "--yes", code=1).replace(", ", ",")
    assert cluster.json("schema", "delete", "orders-value", "--version", 1, "--yes")["versions"] == [1]
    assert cluster.json("schema", "delete", "orders-value", "--yes")["versions"] == [2]
    assert [it["deleted"] for it in cluster.json("schema", "list", "orders", "--deleted")] == [False, True]
    assert "Köln" in cluster.run("consume", "orders", "--decode", "-n", 1)
    assert cluster.json("schema", "delete", "orders-value", "--permanent", "--yes")["versions"] == [1, 2]
    assert "the registry has no schema 3" in cluster.run("consume", "orders", "--decode", "-n", 1, code=1)
    ok("records outlive a soft deletion, and a permanent one asks first")


def dev_mode(home: Path) -> None:
    """Runs in a network of its own, where the fixed ports are free."""
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    for is_taken in False, True:
        with socket.create_server(("127.0.0.1", 8081 if is_taken else 0)), (home / "dev.log").open("w+") as log:
            node = subprocess.Popen([BINARY, "--dev", "--shards", "1", "--data", home / "dev"], env=ENV, stdout=log, stderr=log)
            try:
                until(lambda: "metrics at" in (home / "dev.log").read_text(), "the broker")
                said = run("schema", "list", code=int(is_taken))
                assert ("has no schema registry" if is_taken else "SUBJECT") in said, said
            finally:
                node.terminate()
                node.wait()
    ok("--dev has a registry, and starts without one if its port is taken")


if home := os.environ.get("DEV_HOME"):
    dev_mode(Path(home))
else:
    address = f"127.0.0.1:{free_port()}"
    with Cluster(1, {"schema.registry.listener": address}) as one:
        subjects(one, f"http://{address}")
        records(one)
        late_schema(one)
        console(one)
        deletion(one)
        subprocess.run(["unshare", "--net", "--map-root-user", sys.executable, __file__], env=os.environ | {"DEV_HOME": str(one.home)}, check=True)
