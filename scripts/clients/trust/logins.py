"""SASL, the audit trail, and the places where no secret may be."""

import http.server
import json
import os
import re
import select
import signal
import threading
import time
from base64 import urlsafe_b64encode
from struct import pack

from .client import CLOSED, ILLEGAL_STATE, LOGIN_FAILED, PASSWORDS, TOPIC_DENIED, UNSUPPORTED_MECHANISM, WRITE, outcome
from .node import WORK, Node, equal, openssl, wait_for

TOKEN = ",tokenauth=true"


def in_memory(pid, secrets):
    """The names of the secrets in a process's writable pages. An allocator overwrites the first bytes of what is freed."""
    found, page = set(), os.sysconf("SC_PAGE_SIZE")
    with open(f"/proc/{pid}/maps") as maps, open(f"/proc/{pid}/mem", "rb") as memory, open(f"/proc/{pid}/pagemap", "rb") as pages:
        for bounds in re.findall(r"^(\w+)-(\w+) rw", maps.read(), re.M):
            start, end = (int(bound, 16) // page for bound in bounds)
            for present in re.finditer(rb"[\x80-\xff]+", os.pread(pages.fileno(), (end - start) * 8, start * 8)[7::8]):
                data = os.pread(memory.fileno(), len(present[0]) * page, (start + present.start()) * page)
                found |= {name for name, secret in secrets.items() if secret[-16:] in data}
    return found


def trial_passwords():
    audit, token_key, password, guess = WORK / "audit", *(os.urandom(24).hex() for _ in range(3))
    settings = {"audit.log.file": audit, "delegation.token.secret.key": token_key}
    node = Node("passwords", {"CLIENT": "SASL_SSL", "CLEAR": "SASL_PLAINTEXT"}, settings).start().ready()
    admin = node.login()
    admin.create("t")
    admin.set_password("carol", password)
    admin.grant("carol", WRITE, "t")
    admin.grant("carol", WRITE, "t", host="127.0.0.2", allow=False)
    for listener in node.ports:
        for version, refusal in ((0, CLOSED), (1, LOGIN_FAILED)):
            node.connect(listener).plain("admin", version=version).produce("t")
            equal(outcome(node.connect(listener).plain, "admin", PASSWORDS["bob"], version), refusal)
            for bits in (256, 512):
                node.connect(listener).scram("carol", password, bits, version).produce("t")
                equal(outcome(node.connect(listener).scram, "carol", guess, bits, version), refusal)
    for attempt, refusal in [
        (lambda client: client.plain("admin", ""), LOGIN_FAILED),
        (lambda client: client.plain("nobody\nforged line", "x"), LOGIN_FAILED),
        (lambda client: client.plain("bob", acting_as="admin"), LOGIN_FAILED),
        (lambda client: client.scram("nobody", password), LOGIN_FAILED),
        (lambda client: client.handshake("GSSAPI"), UNSUPPORTED_MECHANISM),
        (lambda client: client.produce("t"), CLOSED),
        (lambda client: client.handshake("PLAIN") or client.produce("t"), CLOSED),
    ]:
        client = node.connect()
        equal(outcome(attempt, client), refusal)
        assert time.monotonic() - client.opened >= 0.09 and client.closes_within(5), "a refusal is delayed, and final"
    yield "PLAIN and SCRAM, right and wrong, after handshakes of version 0 and 1"

    carol = node.connect().scram("carol", password)
    token, ended = carol.create_token(), carol.create_token()
    node.connect().scram(*ended, 512, extensions=TOKEN).produce("t")
    carol.expire_token(ended[1])
    equal(outcome(node.connect().scram(*token, extensions=TOKEN).create_token), 64)  # DELEGATION_TOKEN_REQUEST_NOT_ALLOWED
    for *wrong, extensions in [(*ended, TOKEN), (token[0], ended[1], TOKEN), (*token, ""), ("carol", password, TOKEN)]:
        equal(outcome(node.connect().scram, *wrong, extensions=extensions), LOGIN_FAILED)
    yield "delegation tokens, right and wrong"

    node.kill()
    node.start().ready()
    node.connect().scram("carol", password).produce("t")
    node.connect().scram(*token, extensions=TOKEN).produce("t")
    equal(outcome(node.connect().scram, *ended, extensions=TOKEN), LOGIN_FAILED)
    equal(outcome(node.connect(source="127.0.0.2").scram("carol", password).produce, "t"), TOPIC_DENIED)
    equal(outcome(node.login("bob").produce, "t"), TOPIC_DENIED)
    yield "users, tokens and ACLs survive SIGKILL"

    trail = audit.read_text()
    for line in [
        r"User:bob from 127.0.0.1:\d+ on CLIENT, Produce: denied Write on Topic\(.t.\): no ACL",
        r"User:carol from 127.0.0.2:.* denied Write .*127.0.0.2",
        r"User:admin .* CreateTopics: .*\bt\b",
        r"User:admin .* CreateAcls: .*User:carol",
        r"User:admin .* AlterUserScramCredentials: .*carol",
        r"User:carol .* CreateDelegationToken",
        r"on CLEAR: authentication failed",
    ]:
        assert re.search(line, trail), f"the audit trail lacks {line}"
    assert "\nforged" not in trail and audit.stat().st_mode & 0o77 == 0
    yield "the audit trail"

    # rustls frees its plaintext without clearing it, so this holds for what arrives only on a listener without TLS.
    carol = node.connect("CLEAR").scram("carol", password, 512)
    equal(outcome(node.connect("CLEAR").plain, "admin", guess), LOGIN_FAILED)
    secrets = carol.secrets | {"guess": guess.encode(), "no secret": str(audit).encode()}
    try:
        equal(in_memory(node.process.pid, secrets), {"no secret"})
        yield "a login leaves no secret in memory"
    except (PermissionError, FileNotFoundError) as error:
        yield f"NOT TRIED: secrets in memory ({error})"

    config = node.command("config")
    assert "delegation.token.secret.key" in config, config
    shown = config + node.command("check", "security") + node.log.read_text() + audit.read_text()
    equal([secret for secret in (*PASSWORDS.values(), token_key, password, guess, token[1]) if secret in shown], [])
    yield "no secret in the log, the audit trail, `config` or `check security`"
    node.kill()

    node.settings["delegation.token.secret.key"] += "new"
    equal(outcome(node.start().ready().connect().scram, *token, 256, 1, TOKEN), LOGIN_FAILED)
    yield "a new secret key revokes all tokens"
    node.kill()


def encoded(value):
    return urlsafe_b64encode(value if isinstance(value, bytes) else json.dumps(value).encode()).decode().rstrip("=")


def jwt(alg="RS256", kid="one", **claims):
    now = int(time.time())
    claims = {"sub": "alice", "iss": "issuer", "aud": "kafka", "iat": now - 100, "exp": now + 600} | claims
    signed = f"{encoded({'alg': alg, 'kid': kid})}.{encoded(claims)}"
    return f"{signed}.{'' if alg == 'none' else encoded(openssl('dgst -sha256 -sign node.key', signed.encode()))}"


class Keys(http.server.SimpleHTTPRequestHandler):
    def translate_path(self, _path):
        return str(WORK / "jwks.json")

    def log_message(self, *_):
        pass


def trial_forged_tokens():
    (WORK / "forged.json").write_text(json.dumps({"keys": [{"kty": "RSA", "kid": "one", "n": encoded(b"\xff" * 256), "e": "AQAB"}]}))
    node = Node("forged", {"CLIENT": "SASL_PLAINTEXT"}, {
        "shards": 1,
        "sasl.enabled.mechanisms": "PLAIN,OAUTHBEARER",
        "sasl.oauthbearer.jwks.endpoint.url": f"file://{WORK}/forged.json",
        "sasl.oauthbearer.expected.audience": "kafka",
        "sasl.oauthbearer.expected.issuer": "issuer",
    }).start().ready()
    token = f"n,,\1auth=Bearer {encoded({'alg': 'RS256', 'slow': [[[]]] * 1900})}.e30.AA\1\1".encode()
    user, crowd, ready = node.login(), [node.connect(source="127.0.0.2") for _ in range(200)], select.epoll()
    for client in crowd:
        client.handshake("OAUTHBEARER")
    # The node finds all requests at once, the user's last. The kernel lists the responses in their order.
    node.process.send_signal(signal.SIGSTOP)
    for client in [*crowd, user]:
        ready.register(client.socket, select.EPOLLIN | select.EPOLLONESHOT)
        client.socket.sendall(client.frame(18, 0, b"") if client is user else client.frame(36, 1, pack(">i", len(token)) + token))
    node.process.send_signal(signal.SIGCONT)
    order = []
    while user.socket.fileno() not in order:
        order += [fd for fd, _ in ready.poll(30) or [(user.socket.fileno(), 0)]]
    ahead = order.index(user.socket.fileno())
    assert ahead < len(crowd) // 2, ahead
    yield f"a user waits for {ahead} of {len(crowd)} forged tokens"
    node.kill()


def trial_sessions():
    modulus = bytes.fromhex(openssl("rsa -in node.key -noout -modulus").decode().split("=")[1])
    key = {"kty": "RSA", "alg": "RS256", "use": "sig", "n": encoded(modulus), "e": "AQAB"}
    publish = lambda kid: (WORK / "jwks.json").write_text(json.dumps({"keys": [key | {"kid": kid}]}))
    publish("one")
    server = http.server.HTTPServer(("127.0.0.1", 0), Keys)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    node = Node("sessions", {"FILE": "SASL_SSL", "HTTP": "SASL_SSL", "SHORT": "SASL_SSL"}, {
        "sasl.enabled.mechanisms": "PLAIN,OAUTHBEARER",
        "sasl.oauthbearer.jwks.endpoint.url": f"file://{WORK}/jwks.json",
        "listener.name.http.sasl.oauthbearer.jwks.endpoint.url": f"http://127.0.0.1:{server.server_port}/keys",
        "sasl.oauthbearer.jwks.endpoint.refresh.ms": 1000,
        "sasl.oauthbearer.expected.audience": "kafka",
        "sasl.oauthbearer.expected.issuer": "issuer",
        "listener.name.short.connections.max.reauth.ms": 4000,
    }).start().ready()
    admin, now = node.login(), int(time.time())
    admin.create("t")
    admin.grant("alice", WRITE, "t")
    right, rotated = jwt(nbf=now + 20), jwt(kid="two")  # clocks may differ by 30 s
    forged = f"{jwt(sub='admin').rsplit('.', 1)[0]}.{right.rsplit('.', 1)[1]}"
    wrong = [forged, rotated, jwt("none"), jwt("HS256"), jwt(aud="x"), jwt(iss="x"), jwt(exp=now - 40), jwt(nbf=now + 300), "x"]
    for listener in ("FILE", "HTTP"):
        node.connect(listener).bearer(right).produce("t")
        equal(outcome(node.connect(listener).bearer(jwt(sub="bob")).produce, "t"), TOPIC_DENIED)
        equal([outcome(node.connect(listener).bearer, token) for token in wrong], [LOGIN_FAILED] * len(wrong))
    yield "OAUTHBEARER, right and wrong, with keys from a file and by HTTP"

    by_token = node.connect().bearer(jwt(exp=int(time.time()) + 4))
    publish("two")
    idle, renewed, changed = (node.login("alice", "SHORT") for _ in range(3))
    assert idle.lifetime_ms == 4000 and 0 < by_token.lifetime_ms <= 4000
    equal(outcome(changed.handshake, "OAUTHBEARER"), ILLEGAL_STATE)
    equal(outcome(changed.plain, "admin"), LOGIN_FAILED)
    time.sleep(2)
    renewed.plain("alice")
    time.sleep(2.1)
    equal([outcome(client.produce, "t") for client in (renewed, idle, changed, by_token)], [0, CLOSED, CLOSED, CLOSED])
    yield "a session expires unless the same user logs in again"

    for listener in ("FILE", "HTTP"):
        wait_for("the new key", lambda: outcome(node.connect(listener).bearer, rotated) == 0)
        equal(outcome(node.connect(listener).bearer, right), LOGIN_FAILED)
    yield "signing keys are replaced"
    node.kill()
