"""OAUTHBEARER with a provider behind HTTPS, a redirect and a proxy; nodes and the command line as its clients; JAAS files."""

import json
import select
import socket
import ssl
import threading
from base64 import b64encode
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qs

from .certificates import P521, issue
from .client import CLOSED, LOGIN_FAILED, PASSWORDS, outcome
from .logins import encoded, jwt
from .node import MODULES, PLAIN_JAAS, TRUSTSTORE, WORK, Node, certificate, cluster, command_line, equal, openssl, wait_for

# A node never asks a proxy for 127.0.0.1.
HOST = "127.0.0.2"
SECRET = PASSWORDS["admin"]
MODULE = f"{MODULES}.oauthbearer.OAuthBearerLoginModule required"


class Quiet(BaseHTTPRequestHandler):
    def log_message(self, *_: object) -> None:
        pass

    def respond(self, status: int, body: object = None, location: str = "") -> None:
        content = json.dumps(body).encode()
        self.send_response(status)
        self.send_header("Content-Length", str(len(content)))
        if location:
            self.send_header("Location", location)
        self.end_headers()
        self.wfile.write(content)


def serve(handler: type[Quiet], context: ssl.SSLContext | None = None) -> int:
    server = ThreadingHTTPServer((HOST, 0), handler)
    if context:
        server.socket = context.wrap_socket(server.socket, server_side=True)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return server.server_port


def start_provider(name: str, forms: list[dict[str, list[str]]]) -> int:
    """It notes the form of each request for a token."""
    modulus = bytes.fromhex(openssl("rsa -in node.key -noout -modulus").decode().split("=")[1])

    class Provider(Quiet):
        def do_GET(self) -> None:
            if self.path == "/keys":
                self.respond(200, {"keys": [{"kty": "RSA", "kid": "one", "n": encoded(modulus), "e": "AQAB"}]})
            else:
                self.respond(302, location="/keys" if self.path == "/moved" else f"http://{self.headers['Host']}/keys")

        def do_POST(self) -> None:
            forms.append(parse_qs(self.rfile.read(int(self.headers["Content-Length"])).decode()))
            if self.headers["Authorization"] == "Basic " + b64encode(f"admin:{SECRET}".encode()).decode():
                self.respond(200, {"access_token": jwt(sub="admin"), "expires_in": 600})
            else:
                self.respond(401, {"error": "invalid_client"})

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(issue(name, f"subjectAltName=IP:{HOST}"))
    return serve(Provider, context)


def start_proxy(provider: int, tunnels: list[str]) -> int:
    """It leads only to the provider, and notes each target that is asked for."""

    class Proxy(Quiet):
        def do_CONNECT(self) -> None:
            tunnels.append(self.path)
            with socket.create_connection((HOST, provider)) as far:
                self.send_response(200)
                self.end_headers()
                other = {far: self.connection, self.connection: far}
                while (ready := select.select(list(other), [], [], 30)[0]) and (data := ready[0].recv(1 << 16)):
                    other[ready[0]].sendall(data)

    return serve(Proxy)


def oauth(url: str) -> dict[str, object]:
    return {
        "shards": 1,
        "sasl.enabled.mechanisms": "OAUTHBEARER",
        "sasl.oauthbearer.jwks.endpoint.url": url,
        "sasl.oauthbearer.expected.audience": "kafka",
        "sasl.oauthbearer.expected.issuer": "issuer",
    }


def trial_provider() -> Iterator[str]:
    forms: list[dict[str, list[str]]] = []
    tunnels: list[str] = []
    port = start_provider("provider", forms)
    proxy, url = start_proxy(port, tunnels), f"https://{HOST}:{port}"
    trust = {"SSL_CERT_FILE": str(WORK / "ca.crt"), "NO_PROXY": HOST}
    settings = oauth(f"{url}/moved") | {"listener.name.small.sasl.server.max.receive.size": 20_000}
    node = Node("provider", {"CLIENT": "SASL_SSL", "SMALL": "SASL_PLAINTEXT"}, settings)
    node.environment = trust | {"ALL_PROXY": f"http://{HOST}:{proxy}", "NO_PROXY": ""}
    node.start().ready()
    equal(set(tunnels), {f"{HOST}:{port}"})
    tunnels.clear()
    java = f"-Dhttps.proxyHost={HOST} -Dhttps.proxyPort={proxy} -Djavax.net.ssl.trustStore={WORK}/ca.crt"
    node.environment = {"KAFKA_OPTS": java}
    assert "can be read" in (report := node.command("check", "security")) and tunnels, report
    tunnels.clear()
    for more, wanted in [
        ({"SSL_CERT_FILE": str(WORK / "node.crt")}, "no authority of the trust store vouches for it"),
        ({"RINGBOLT_SASL_OAUTHBEARER_JWKS_ENDPOINT_URL": f"{url}/downgrade"}, "https only"),
    ]:
        node.environment = trust | {"ALL_PROXY": f"http://{HOST}:{proxy}"} | more
        assert wanted in (report := node.command("check", "security")) and not tunnels, report
    yield "the JWKS comes through a proxy and a redirect, from a trusted server, and never by a downgrade"

    for listener, groups, code in [("CLIENT", 380_000, 0), ("CLIENT", 400_000, CLOSED), ("SMALL", 14_000, 0), ("SMALL", 15_000, CLOSED)]:
        equal((groups, outcome(node.connect(listener).bearer, jwt(groups="g" * groups))), (groups, code))
    yield "tokens up to sasl.server.max.receive.size"

    (WORK / "token").write_text(jwt(sub="admin") + "\n")
    (WORK / "stale-token").write_text(jwt(exp=1))
    client = TRUSTSTORE | {"security.protocol": "SASL_SSL", "sasl.mechanism": "OAUTHBEARER"}
    for endpoint, options, words, wanted in [
        (f"{url}/token", f'clientId=admin clientSecret="{SECRET}" scope="a b" extension_tenant=x', "topic create t", ""),
        (f"file://{WORK}/token", "", "topic describe t", ""),
        (f"{url}/token", "clientId=admin clientSecret=wrong", "topic list", "invalid_client"),
        (f"file://{WORK}/stale-token", "", "topic list", "invalid_token"),
    ]:
        login = {"sasl.oauthbearer.token.endpoint.url": endpoint, "sasl.jaas.config": f"{MODULE} {options};"}
        works, output = command_line(f"127.0.0.1:{node.ports['CLIENT']}", client | login, *words.split(), environment=trust)
        assert works != bool(wanted) and wanted in output and SECRET not in output, output
    equal([form for form in forms if "scope" in form], [{"grant_type": ["client_credentials"], "scope": ["a b"]}])
    yield "the command line logs in with a provider's token, which it fetches once, or with one from a file"
    node.kill()


def trial_es512() -> Iterator[str]:
    certificate("es512", key=P521)
    point = openssl("pkey -in es512.key -pubout -outform DER")[-132:]
    keys = WORK / "es512.json"
    keys.write_text(json.dumps({"keys": [{"kty": "EC", "crv": "P-521", "kid": "one", "x": encoded(point[:66]), "y": encoded(point[66:])}]}))
    signed = jwt("ES512").rsplit(".", 1)[0]
    fields = openssl("asn1parse -inform DER", openssl("dgst -sha512 -sign es512.key", signed.encode())).decode().splitlines()[1:]
    r, s = (int(field.rsplit(":", 1)[1], 16).to_bytes(66, "big") for field in fields)
    node = Node("es512", {"CLIENT": "SASL_PLAINTEXT"}, oauth(f"file://{keys}")).start().ready()
    equal([outcome(node.connect().bearer, f"{signed}.{encoded(signature)}") for signature in (r + s, s + r, r)], [0, LOGIN_FAILED, LOGIN_FAILED])
    yield "a token that is signed with P-521"
    node.kill()


def trial_cluster_by_tokens() -> Iterator[str]:
    url = f"https://{HOST}:{start_provider('cluster-provider', [])}"
    jaas = WORK / "tokens.jaas"
    jaas.write_text(f'KafkaServer {{ {MODULE} clientId=admin clientSecret="{SECRET}" ssl.truststore.location="{WORK}/ca.crt"; }};')
    settings = oauth(f"{url}/keys") | {"sasl.oauthbearer.token.endpoint.url": f"{url}/token", "java.security.auth.login.config": jaas}
    settings |= {f"sasl.mechanism.{peer}.protocol": "OAUTHBEARER" for peer in ("inter.broker", "controller")}
    nodes = cluster("tokens", 3, "SASL_PLAINTEXT", settings | {"min.insync.replicas": 2}, {"NO_PROXY": HOST})
    token = jwt(sub="admin")
    wait_for("three brokers", lambda: outcome(nodes[0].connect().bearer(token).create, "t", 1, 3) == 0)
    wait_for("a replicated write", lambda: 0 in [outcome(node.connect().bearer(token).produce, "t") for node in nodes])
    yield "three nodes that log in with tokens replicate a record"
    for node in nodes:
        node.kill()


def trial_jaas_file() -> Iterator[str]:
    jaas = WORK / "users.jaas"
    tool = f'KafkaClient {{ {MODULES}.plain.PlainLoginModule required username="admin" password="{SECRET}"; }};'
    jaas.write_text(f"// Users\nKafkaServer {{\n  {PLAIN_JAAS}\n}};\n{tool}\n")
    node = Node("jaas", {"CLIENT": "SASL_PLAINTEXT"}, {"shards": 1})
    del node.settings["listener.name.client.plain.sasl.jaas.config"]
    node.environment = {"KAFKA_OPTS": f"-Xss1m -Djava.security.auth.login.config={jaas}"}
    node.start().ready().login("alice")
    equal(outcome(node.connect().plain, "alice", "wrong"), LOGIN_FAILED)
    client = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "PLAIN"}
    works, output = command_line(f"127.0.0.1:{node.ports['CLIENT']}", client, "topic", "create", "t", environment=node.environment)
    assert works, output
    shown = node.command("config") + node.command("check", "security") + node.log.read_text()
    assert f"{jaas} holds secrets" in shown and SECRET not in shown, shown
    yield "the JAAS file of KAFKA_OPTS serves a node and the command line"
    node.kill()
