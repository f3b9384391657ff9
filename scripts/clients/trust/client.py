"""A client by hand, which can also do what no library does: log in wrongly, ignore a throttle time, stop halfway."""

import functools
import hashlib
import hmac
import os
import socket
import time
from base64 import b64decode, b64encode
from struct import pack

import wire
from wire import Reader, blob, text

PASSWORDS = {name: os.urandom(24).hex() for name in ("admin", "alice", "bob")}
TOPIC, GROUP, CLUSTER = 2, 3, 4
ALL, READ, WRITE = 2, 3, 4
TOPIC_DENIED, UNSUPPORTED_MECHANISM, ILLEGAL_STATE, LOGIN_FAILED, THROTTLED, CLOSED = 29, 33, 34, 58, 89, "closed"
CRC = [functools.reduce(lambda crc, _: crc >> 1 ^ 0x82F63B78 * (crc & 1), range(8), byte) for byte in range(256)]


class Refused(Exception):
    """An error code of the broker."""


def succeed(code):
    if code:
        raise Refused(code)


def outcome(action, *arguments, **options):
    """0, the broker's error code, or CLOSED. Silence is no refusal."""
    try:
        action(*arguments, **options)
    except Refused as refusal:
        return refusal.args[0]
    except (TimeoutError, ConnectionRefusedError):
        raise
    except OSError:
        return CLOSED
    return 0


def varint(number):
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def compact(data):
    return varint(len(data) + 1) + data


def array(*items):
    return pack(">i", len(items)) + b"".join(items)


@functools.cache
def batch(size, count=1):
    """A batch of `count` records of `size` random bytes."""
    records = (b"\0\0" + varint(2 * at) + b"\1" + varint(2 * size) + os.urandom(size) + b"\0" for at in range(count))
    now, crc = int(time.time() * 1000), 0xFFFFFFFF
    body = pack(">hiqqqhi", 0, count - 1, now, now, -1, -1, -1) + array(*(varint(2 * len(one)) + one for one in records))
    for byte in body:
        crc = CRC[crc & 255 ^ byte] ^ crc >> 8
    return bytes(8) + blob(pack(">ibI", 0, 2, crc ^ 0xFFFFFFFF) + body)


def hello(version=0x304, suites=(0x1301, 0x1302)):
    """A ClientHello with one version (RFC 8446, 4.1.2). It also offers compression."""
    sized = lambda data: pack(">H", len(data)) + data
    shorts = lambda *numbers: sized(pack(f">{len(numbers)}H", *numbers))
    extensions = {10: shorts(29, 23), 11: b"\1\0", 13: shorts(0x403, 0x804, 0x401, 0x201), 23: b""}
    if version == 0x304:
        extensions |= {43: b"\2\3\4", 51: sized(pack(">H", 29) + sized(os.urandom(32)))}
    body = pack(">H", min(version, 0x303)) + os.urandom(32) + b"\0" + shorts(*suites) + (b"\1\0" if version == 0x304 else b"\2\1\0")
    body += sized(b"".join(pack(">H", kind) + sized(data) for kind, data in extensions.items()))
    return b"\x16\3\1" + sized(b"\1\0" + sized(body))


class Client(wire.Broker):
    def __init__(self, port, tls=None, client_id="trial", source="127.0.0.1"):
        self.opened, self.client_id, self.throttle_ms = time.monotonic(), client_id, 0
        self.socket = socket.create_connection(("127.0.0.1", port), 30, (source, 0))
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_hostname="127.0.0.1")

    def frame(self, key, version, body):
        return blob(pack(">hhi", key, version, 1) + text(self.client_id) + body)

    def receive(self):
        return self.exactly(int.from_bytes(self.exactly(4), "big"))

    def reply(self):
        reply = Reader(self.receive())
        assert reply.get("i") == 1, "correlation id of another request"
        return reply

    def ask(self, key, version, body):
        self.socket.sendall(self.frame(key, version, body))
        return self.reply()

    def closes_within(self, seconds):
        self.socket.settimeout(seconds)
        try:
            return outcome(self.exactly, 1 << 20) == CLOSED
        except TimeoutError:
            return False
        finally:
            self.socket.settimeout(30)

    def handshake(self, mechanism, version=1):
        self.is_bare = version == 0
        succeed(self.ask(17, version, text(mechanism)).get("h"))

    def step(self, token):
        if self.is_bare:
            self.socket.sendall(blob(token.encode()))
            return self.receive().decode()
        reply = self.ask(36, 1, blob(token.encode()))
        code, self.message, token, self.lifetime_ms = reply.get("h"), reply.text(), reply.bytes(reply.get("i")), reply.get("q")
        succeed(code)
        return token.decode()

    def plain(self, user, password=None, version=1, acting_as=""):
        self.handshake("PLAIN", version)
        self.step(f"{acting_as}\0{user}\0{PASSWORDS[user] if password is None else password}")
        return self

    def scram(self, user, password, bits=256, version=1, extensions=""):
        """RFC 5802."""
        self.handshake(f"SCRAM-SHA-{bits}", version)
        sha, first = f"sha{bits}", f"n={user},r={os.urandom(12).hex()}{extensions}"
        challenge = self.step(f"n,,{first}")
        fields = dict(field.split("=", 1) for field in challenge.split(","))
        salted = hashlib.pbkdf2_hmac(sha, password.encode(), b64decode(fields["s"]), int(fields["i"]))
        final, key = f"c=biws,r={fields['r']}", hmac.digest(salted, b"Client Key", sha)
        sign = lambda key: hmac.digest(key, f"{first},{challenge},{final}".encode(), sha)
        proof = b64encode(bytes(a ^ b for a, b in zip(key, sign(hashlib.new(sha, key).digest()))))
        self.secrets = {"salted password": salted, "client key": key, "proof": proof}
        signature = self.step(f"{final},p={proof.decode()}")
        assert b64decode(signature[2:]) == sign(hmac.digest(salted, b"Server Key", sha)), "the server's signature is wrong"
        return self

    def bearer(self, token):
        """RFC 7628: a refusal is a challenge that the client confirms."""
        self.handshake("OAUTHBEARER")
        if self.step(f"n,,\1auth=Bearer {token}\1\1"):
            self.step("\1")
        return self

    def create(self, topic, partitions=1, replicas=1):
        body = b"\0\2" + compact(topic.encode()) + pack(">ih", partitions, replicas) + b"\1\1\0" + pack(">i?x", 30_000, False)
        self.throttle_ms, code = self.ask(19, 6, body).get(f"xi{len(topic) + 2}xh")
        succeed(code)

    def produce_frame(self, topic, records, partition=0, acks=-1):
        return self.frame(0, 7, pack(">hhi", -1, acks, 20_000) + array(text(topic) + array(pack(">i", partition) + blob(records))))

    def produced(self, topic):
        code, offset, self.throttle_ms = self.reply().get(f"{len(topic) + 14}xhq16xi")
        succeed(code)
        return offset

    def produce(self, topic, records=None, partition=0, acks=-1):
        self.socket.sendall(self.produce_frame(topic, records or batch(100), partition, acks))
        return self.produced(topic)

    def fetch(self, topic, offset=0, partition=0, limit=1 << 20):
        """The complete batches of one response."""
        body = pack(">iiiib", -1, 1000, 1, limit, 0) + array(text(topic) + array(pack(">iqi", partition, offset, limit)))
        reply = self.ask(1, 4, body)
        self.throttle_ms, code = reply.get(f"i{len(topic) + 14}xh24x")
        succeed(code)
        rest, batches = memoryview(reply.data)[reply.at :], []
        while (size := 12 + int.from_bytes(rest[8:12], "big")) <= len(rest):
            batches.append(rest[:size])
            rest = rest[size:]
        return batches

    def grant(self, user, operation, name, kind=TOPIC, host="*", allow=True):
        """An ACL for the names that begin with `name`."""
        pattern = bytes([kind]) + text(name) + (b"\3" if kind == CLUSTER else b"\4")
        succeed(self.ask(30, 1, array(pattern + text(f"User:{user}") + text(host) + bytes([operation, 2 + allow]))).get("8xh"))

    def set_password(self, user, password):
        for mechanism, sha in enumerate(("sha256", "sha512"), 1):
            salt = os.urandom(16)
            salted = hashlib.pbkdf2_hmac(sha, password.encode(), salt, 4096)
            entry = compact(user.encode()) + pack(">bi", mechanism, 4096) + compact(salt) + compact(salted)
            succeed(self.ask(51, 0, b"\0\1\2" + entry + b"\0\0").get(f"{len(user) + 7}xh"))

    def set_quota(self, key, value, **entity):
        """A name of None is the default entity. A value of None removes the quota."""
        parts = (text(kind.replace("_", "-")) + (text(name) if name else b"\xff\xff") for kind, name in entity.items())
        succeed(self.ask(49, 0, array(array(*parts) + array(text(key) + pack(">d?", value or 0, not value))) + b"\0").get("8xh"))

    def set_for_brokers(self, key, value):
        succeed(self.ask(44, 0, array(b"\4\0\0" + array(text(key) + b"\0" + text(str(value)))) + b"\0").get("8xh"))

    def create_token(self, lifetime_ms=-1):
        """The id and the password of a new delegation token."""
        reply = self.ask(38, 1, pack(">iq", 0, lifetime_ms))
        succeed(reply.get("h"))
        _owner, _times = (reply.text(), reply.text()), reply.get("qqq")
        return reply.text(), b64encode(reply.bytes(reply.get("i"))).decode()

    def expire_token(self, password):
        succeed(self.ask(40, 1, blob(b64decode(password)) + pack(">q", -1)).get("h"))
