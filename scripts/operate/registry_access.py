#!/usr/bin/env python3
"""The built-in schema registry has the cluster's users, TLS and ACLs, and no client's input harms its broker.

    RINGBOLT=target/debug/ringbolt scripts/operate/registry_access.py
"""

import base64
import http.client
import json
import socket
import ssl
import subprocess
import threading
import time
from pathlib import Path
from typing import Any

from nodes import Cluster, Node, free_port, run, until
from registries import ok

FIXTURES = Path(__file__).resolve().parents[2] / "security/fixtures"
CA, KEY = FIXTURES / "ca.pem", FIXTURES / "node.pem"
SECURED = {"ssl.keystore.location": KEY, "ssl.truststore.location": CA, "authorizer.class.name": "StandardAuthorizer"}


def with_registry(node: Node, scheme: str = "") -> int:
    port = free_port()
    node.settings["schema.registry.listener"] = f"{scheme}127.0.0.1:{port}"
    return port


def tls(has_certificate: bool = False) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(CA)
    if has_certificate:
        context.load_cert_chain(KEY)
    return context


def ask(port: int, line: str, body: Any = None, login: str = "", context: ssl.SSLContext | None = None,
        headers: dict[str, str] | None = None) -> tuple[int, Any]:
    connection = (http.client.HTTPSConnection("127.0.0.1", port, context=context, timeout=90) if context
                  else http.client.HTTPConnection("127.0.0.1", port, timeout=90))
    headers = (headers or {}) | ({"Authorization": f"Basic {base64.b64encode(login.encode()).decode()}"} if login else {})
    method, path = line.split()
    connection.request(method, path, body if body is None or isinstance(body, bytes) else json.dumps(body), headers)
    response = connection.getresponse()
    text = response.read().decode()
    connection.close()
    return response.status, json.loads(text) if "json" in response.getheader("Content-Type", "") else text


def fixed(size: int) -> dict[str, str]:
    return {"schema": json.dumps({"type": "fixed", "name": "F", "size": size})}


def passwords_and_acls() -> None:
    cluster = Cluster(1, SECURED | {
        "super.users": "User:root", "sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-512",
        "listener.name.sasl_ssl.plain.sasl.jaas.config": "PlainLoginModule required user_root=r;"})
    node = cluster[1]
    # The open listener does not open the registry.
    node.settings["listeners"] = f"PLAINTEXT://{node.peer},SASL_SSL://{node.address}"
    port = with_registry(node)

    def client(user: str, password: str, mechanism: str) -> dict[str, str]:
        path = cluster.home / f"{user}.properties"
        module = "PlainLoginModule" if mechanism == "PLAIN" else "ScramLoginModule"
        path.write_text(f"security.protocol=SASL_SSL\nssl.truststore.location={CA}\nsasl.mechanism={mechanism}\n"
                        f'sasl.jaas.config={module} required username="{user}" password="{password}";\n')
        return cluster.env | {"RINGBOLT_COMMAND_CONFIG": str(path)}

    def status(login: str, line: str, body: Any = None) -> int:
        return ask(port, line, body, login, tls())[0]

    with cluster:
        root = client("root", "r", "PLAIN")
        assert f"schema registry at https://127.0.0.1:{port}" in node.log.read_text()
        assert f"is ready on {node.peer}, {node.address} with" in node.log.read_text()
        assert ask(port, "GET /subjects") == (400, {"error_code": 400, "message": "this port speaks HTTPS"})
        for login in "", "root:wrong", "root:", "nobody:r", ":":
            assert [status(login, line) for line in ("GET /", "GET /subjects", "GET /schemas/ids/1")] == [401] * 3
        assert ask(port, "GET /subjects", context=tls(), headers={"Authorization": "Bearer r"})[0] == 401
        ok("a stranger gets nothing")

        for user in "writer", "reader":
            run("user", "set", user, input="sécret:1\n", env=root)
        for user, operation in ("writer", "write"), ("reader", "read"):
            run("acl", "add", "--principal", user, "--operation", operation, "--topic", "orders", env=root)
        run("topic", "create", "orders", env=root)
        writer, reader = "writer:sécret:1", "reader:sécret:1"
        assert status("root:r", "POST /subjects/payroll-value/versions", fixed(1)) == 200
        assert status(writer, "POST /subjects/orders-value/versions", fixed(2)) == 200
        assert ask(port, "GET /subjects", None, reader, tls()) == (200, ["orders-value"])
        assert status(reader, "GET /schemas/ids/2") == status(reader, "POST /subjects/orders-value", fixed(2)) == 200
        refusal = ask(port, "POST /subjects/orders-key/versions", fixed(3), reader, tls())
        assert refusal == (403, {"error_code": 40301, "message": "User:reader lacks the right Write on the topic orders."})
        for line in ("GET /schemas/ids/1", "GET /subjects/payroll-value/versions/1", "GET /subjects/absent/versions",
                     "DELETE /subjects/orders-value", "PUT /config/orders-value", "PUT /config", "PUT /mode"):
            assert status(writer, line, {"compatibility": "NONE", "mode": "READONLY"}) == 403, line
        log = node.log.read_text()
        assert "on the schema registry failed" in log and "DELETE /subjects/orders-value was denied" in log
        assert "on the schema registry: POST /subjects/orders-value/versions" in log and "cret" not in log
        ok("a subject has the ACLs of its topic, and the audit trail has changes and refusals")

        console = int(node.admin.split(":")[1])
        assert [name in ask(console, "GET /schemas", login=reader)[1] for name in ("orders-value", "payroll")] == [True, False]
        assert ask(console, "GET /schemas/version?name=payroll-value", login=reader)[0] == 403
        assert "payroll-value" in run("schema", "list", env=root)
        as_reader = client("reader", "sécret:1", "SCRAM-SHA-512")
        listed = run("schema", "list", "--schema-registry", f"https://127.0.0.1:{port}", env=as_reader)
        assert "orders-value" in listed and "payroll" not in listed
        # As a number, this key begins like the id of the schema that the reader may not see.
        key = base64.b64encode((20_000_000).to_bytes(8)).decode()
        run("produce", "orders", "--from-json", input=json.dumps({"key": {"base64": key}, "value": "plain"}), env=root)
        assert run("consume", "orders", "--schema-registry", f"https://127.0.0.1:{port}", env=as_reader) == "plain\n"
        ok("the console and the command line have their user's rights")

        run("user", "delete", "reader", "--yes", env=root)
        assert status(reader, "GET /schemas/ids/2") == 401
        ok("a deleted user is out at once")

        for scheme, dangers in ("", 0), ("http://", 1):
            node.config.write_text(node.config.read_text() + f"schema.registry.listener={scheme}0.0.0.0:{port}\n")
            said = run("check", "security", "--config", node.config, code=None).split("Schema registry on")[1].split("\n\n")[0]
            assert "users of the listener SASL_SSL" in said and said.count("DANGER") == dangers, said
        ok("`check security` tells of passwords in clear text")


def certificates() -> None:
    cluster = Cluster(1, SECURED | {"super.users": "User:CN=node", "ssl.client.auth": "requested"})
    node = cluster[1]
    node.settings["listeners"] = f"SSL://{node.address}"
    port = with_registry(node)
    with cluster:
        assert ask(port, "POST /subjects/s/versions", fixed(1), context=tls(True))[0] == 200
        assert ask(port, "GET /schemas/ids/1", context=tls())[0] == 403
        client = cluster.home / "client.properties"
        client.write_text(f"security.protocol=SSL\nssl.keystore.location={KEY}\nssl.truststore.location={CA}\n")
        assert "fixed" in cluster.run("schema", "show", "s", "--command-config", client)
        node.stop()
        with_registry(node, "http://")
        node.start(wait=False)
        assert node.process.wait(90) == 1 and "asks for certificates" in node.log.read_text()
    ok("a client's certificate names its principal")


def tokens() -> None:
    def encoded(data: bytes) -> str:
        return base64.urlsafe_b64encode(data).decode().rstrip("=")

    def token(user: str, seconds: int) -> str:
        claims = {"sub": user, "iss": "issuer", "iat": 0, "exp": int(time.time()) + seconds}
        signed = ".".join(encoded(json.dumps(it).encode()) for it in ({"alg": "RS256", "kid": "one"}, claims))
        return f"{signed}.{encoded(subprocess.check_output(['openssl', 'dgst', '-sha256', '-sign', key], input=signed.encode()))}"

    cluster = Cluster(1, {"sasl.enabled.mechanisms": "OAUTHBEARER", "sasl.oauthbearer.expected.issuer": "issuer",
                          "authorizer.class.name": "StandardAuthorizer", "super.users": "User:alice"})
    node, key, keys = cluster[1], cluster.home / "signing.key", cluster.home / "jwks.json"
    subprocess.run(["openssl", "genrsa", "-out", key, "2048"], check=True, capture_output=True)
    modulus = subprocess.check_output(["openssl", "rsa", "-in", key, "-noout", "-modulus"], text=True).split("=")[1]
    keys.write_text(json.dumps({"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": encoded(bytes.fromhex(modulus))}]}))
    node.settings |= {"listeners": f"SASL_PLAINTEXT://{node.address}", "sasl.oauthbearer.jwks.endpoint.url": f"file://{keys}"}
    port, valid = with_registry(node), token("alice", 3_600)
    with cluster:
        for bearer, status in (valid, 200), (token("bob", 3_600), 403), (token("alice", -3_600), 401), (valid[:-8] + "A" * 8, 401), ("", 401):
            assert ask(port, "POST /subjects/s/versions", fixed(1), headers={"Authorization": f"Bearer {bearer}"})[0] == status
    ok("a signed token names its principal")


def hostile_input() -> None:
    cluster = Cluster(1, {"memory.bytes": 1 << 30})
    node = cluster[1]
    port = with_registry(node)
    secret = cluster.home / "secret.proto"
    secret.write_text('syntax = "proto3"; message Secret {}')
    with cluster, socket.create_server(("127.0.0.1", 0)) as trap:
        url = f"http://127.0.0.1:{trap.getsockname()[1]}/schema.json"
        for kind, text, reason in [
            ("JSON", json.dumps({"$ref": url}), "$ref"),
            ("JSON", json.dumps({"$ref": f"file://{secret}"}), "$ref"),
            ("PROTOBUF", f'syntax = "proto3"; import "{secret}"; message A {{ Secret s = 1; }}', "import path"),
            ("JSON", '{"not":' * 5_000 + "{}" + "}" * 5_000, "nested deeper"),
            ("AVRO", '{"type":"array","items":' * 5_000 + '"int"' + "}" * 5_000, "nested deeper"),
            ("PROTOBUF", 'syntax = "proto3";' + "message A {" * 50_000 + "}" * 50_000, "nested"),
            ("AVRO", json.dumps({"type": "int", "doc": "x" * (1 << 20)}), "longer than 1 MiB"),
        ]:
            status, body = ask(port, "POST /subjects/s/versions", {"schemaType": kind, "schema": text})
            assert (status, body["error_code"]) == (422, 42201) and reason in body["message"], (kind, text[:60], body)
        trap.setblocking(False)
        try:
            trap.accept()
            raise AssertionError("a schema has opened an address")
        except BlockingIOError:
            pass
        assert ask(port, "POST /subjects/s/versions", b"", headers={"Content-Length": str(4 << 20)})[0] == 413
        for body in b"", b"{", b"\xff", b"[]", b'{"schema":7}', b'{"schema":"\\"int\\"","schemaType":"XML"}':
            status, refusal = ask(port, "POST /subjects/s/versions", body)
            assert status in (400, 422) and set(refusal) == {"error_code", "message"}, (body, refusal)
        ok("a schema opens no file and no address, and excess is refused")

        fields = [{"name": f"field_{at}", "type": ["null", "string"], "default": None} for at in range(10_000)]
        for count in 9_999, 10_000:
            wide = {"schema": json.dumps({"type": "record", "name": "Wide", "fields": fields[:count]})}
            assert ask(port, "POST /subjects/wide/versions", wide)[0] == 200
        ok("a record of 10,000 fields evolves within 1 GiB of memory")

        assert ask(port, "POST /subjects/s/versions", fixed(1), headers={"Origin": "http://site.example"})[0] == 403
        assert ask(port, "GET /subjects", headers={"Host": "site.example"})[0] == 421
        idle = [socket.create_connection(("127.0.0.1", port)) for _ in range(600)]
        statuses: list[int] = []
        crowd = [threading.Thread(target=lambda size=size: statuses.append(ask(port, f"POST /subjects/s{size}/versions", fixed(size))[0]))
                 for size in range(100)]
        for thread in crowd:
            thread.start()
        for thread in crowd:
            thread.join()
        assert statuses == [200] * 100
        for it in idle:
            it.close()
        ok("web pages are kept out, and a crowd waits for its turn")


def topic_of_a_client() -> None:
    cluster = Cluster(1)
    port = with_registry(cluster[1])
    with cluster:
        cluster.run("topic", "create", "_schemas", "--partitions", 3)
        until(lambda: "compact" in cluster.run("topic", "describe", "_schemas"), "the policy")
        assert ask(port, "POST /subjects/s/versions", fixed(1))[0] == 200
        for change in ["set", "cleanup.policy=compact,delete"], ["unset", "cleanup.policy"]:
            assert "would lose its schemas" in cluster.run("config", *change, "--topic", "_schemas", "--yes", code=1)
        cluster.run("config", "set", "--topic", "_schemas", "segment.ms=1d", "cleanup.policy=compact")
    ok("the topic deletes no schemas, even if a client has created it")


passwords_and_acls()
certificates()
tokens()
hostile_input()
topic_of_a_client()
