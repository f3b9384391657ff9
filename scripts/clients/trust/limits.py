"""Limits for strangers, quotas, and limits on connections. A busy machine may make a client slower, but never faster."""

import itertools
import time
from concurrent.futures import ThreadPoolExecutor
from struct import pack

from .client import ALL, CLOSED, LOGIN_FAILED, THROTTLED, Client, array, batch, hello, outcome, text
from .node import Node, cluster, equal, wait_for

# As in net/src/server/authentication.rs and net/src/transport/channel.rs.
STRANGER_SECONDS_MAX, STRANGER_FRAME_BYTES_MAX, STRANGER_FRAMES_MAX, HANDSHAKE_BYTES_MAX = 10, 16_000, 10, 24 << 10


def lifetime(client, drip):
    """Seconds until the node closes a connection that sends two bytes a second."""
    for at in range(4 * STRANGER_SECONDS_MAX):
        if outcome(client.socket.sendall, drip[at : at + 1]) or client.closes_within(0.5):
            break
    return round(time.monotonic() - client.opened, 1)


def trial_strangers():
    (node,) = cluster("strangers", 1, "SASL_SSL")
    known, slow = [node.login(listener=listener) for listener in node.ports], []
    pool = ThreadPoolExecutor(9)
    for listener, port in node.ports.items():
        for client, drip in [(Client(port), b""), (Client(port), hello()), (node.connect(listener), pack(">i", 99) + bytes(99))]:
            slow.append(pool.submit(lifetime, client, drip))
        for more, wanted in ((0, 0), (1, CLOSED)):
            client = node.connect(listener)
            for _ in range(STRANGER_FRAMES_MAX - 2 + more):
                client.api_versions()
            equal(outcome(client.plain, "admin"), wanted)
        for more, wanted in ((0, LOGIN_FAILED), (1, CLOSED)):
            client = node.connect(listener)
            room = STRANGER_FRAME_BYTES_MAX - len(client.frame(36, 1, b"\0admin\0"))
            equal(outcome(client.plain, "admin", "x" * (room + more)), wanted)
        # Records that begin a ClientHello of 60,000 bytes.
        client, records = Client(port), (b"\x16\3\1" + pack(">HBxH", 4000, 1, 60_000) + bytes(3996)) * 8
        client.socket.sendall(records[:HANDSHAKE_BYTES_MAX])
        assert not client.closes_within(0.3)
        client.socket.sendall(b"\0")
        assert client.closes_within(5)
    yield "frames, frame bytes and handshake bytes at their limits, on listeners for clients, replicas and controllers"

    seconds = [one.result() for one in slow]
    assert STRANGER_SECONDS_MAX - 1.5 <= min(seconds) and max(seconds) < 2 * STRANGER_SECONDS_MAX, seconds
    for client in known:
        client.api_versions()
    yield f"silence, slow handshakes and slow logins end after {min(seconds)} to {max(seconds)} s; users stay"

    crowd = [Client(node.ports["CONTROLLER"]) for _ in range(512)]
    node.login(listener="CONTROLLER").api_versions()
    assert crowd[0].closes_within(3)
    yield "the oldest of 512 strangers makes way on a controller listener"
    node.kill()


def trial_users_on_the_listener_of_peers():
    (node,) = cluster("peers", 1, "SASL_PLAINTEXT", {"shards": 1, "shard.queued.bytes.max": 8 << 20})

    def is_read(client):
        client.socket.settimeout(3)
        try:
            client.socket.sendall(pack(">i", 41 << 20) + bytes(40 << 20))
        except OSError:
            return False
        return True

    clients = [node.login("alice", "REPLICATION") for _ in range(6)]
    assert not all(map(is_read, clients))
    yield "a user who is no node has a client's part of the memory there"
    node.kill()


def rate_of(quota, clients, use, users=1):
    """Uses two and a half seconds of a quota, by all clients in turn and without a pause. The first second is the burst."""
    begun, used = time.monotonic(), 0
    for at, client in itertools.cycle(enumerate(clients)):
        used += use(client, at % 2)
        if used >= 2.5 * quota:
            break
    seconds, told = time.monotonic() - begun, max(client.throttle_ms for client in clients)
    rate = (used - quota) / (seconds + client.throttle_ms / 1000)
    assert seconds > 1.2 and rate / quota < 1.05 and 0 < told < 300 * users, (seconds, rate, told)
    return f"{rate / quota:.0%} of the quota over {len(clients)} connections and both shards, throttle time {told} ms"


def trial_quotas():
    node = Node("quotas", {"CLIENT": "SASL_SSL"}).start().ready()
    admin, records, quota = node.login(), batch(16_384), 80_000
    admin.create("t", 2)
    admin.grant("*", ALL, "t")
    for partition in (0, 1):
        admin.produce("t", records, partition)

    def produce(client, partition):
        client.produce("t", records, partition, acks=1)
        return len(records)

    def fetch(client, partition):
        return sum(map(len, client.fetch("t", 0, partition, 1)))

    def on_both_shards(*logins):
        clients = [node.login(user, client_id=client_id) for user, client_id in logins]
        for partition in (0, 1) * 9:
            fetch(clients[partition], partition)
        return clients

    clients = on_both_shards(("alice", "a"), ("alice", "b"))
    admin.set_quota("producer_byte_rate", quota, user="alice")
    yield f"producer_byte_rate of a user: {rate_of(quota, clients, produce)}"
    admin.produce("t", batch(1_000_000))
    equal(admin.throttle_ms, 0)

    clients = on_both_shards(("alice", "reader"), ("bob", "reader"))
    admin.set_quota("consumer_byte_rate", quota, client_id="reader")
    yield f"consumer_byte_rate of a client id: {rate_of(quota, clients, fetch, users=2)}"

    bob = node.login("bob", client_id="busy")
    admin.set_quota("producer_byte_rate", 10, user=None)
    produce(bob, 0)
    assert bob.throttle_ms > 1_000_000, bob.throttle_ms
    bob.socket.sendall(bob.produce_frame("t", records))
    admin.set_quota("producer_byte_rate", None, user=None)
    bob.produced("t")
    yield "a default quota; its removal frees a client that waits"

    admin.set_quota("request_percentage", 0.1, user="bob", client_id="busy")
    metadata = lambda client: client.ask(3, 3, array(text("t"))).get("i")
    told = next(filter(None, (metadata(bob) for _ in range(5000))), 0)
    assert told > 0 and metadata(node.login("bob")) == 0
    yield f"request_percentage of a user's client id: throttle time {told} ms"

    bob = node.login("bob")
    admin.set_quota("controller_mutation_rate", 0.2, user="bob")
    bob.create("t1", 3)  # 15 s of the quota, of which 11 are the burst
    equal(outcome(bob.create, "t2"), THROTTLED)
    assert 0 < (told := bob.throttle_ms) <= 4000, told
    time.sleep(told / 1000 + 0.01)
    bob.create("t2")
    yield f"controller_mutation_rate: refused, and served after the throttle time of {told} ms"
    node.kill()


def trial_connections():
    settings = {"max.connections.per.ip": 3, "max.connections.per.ip.overrides": "127.0.0.1:100,127.0.0.3:100"}
    node = Node("connections", {"CLIENT": "SASL_PLAINTEXT"}, settings).start().ready()
    admin, held = node.login(), [node.login(source="127.0.0.2") for _ in range(3)]
    equal(outcome(node.login, source="127.0.0.2"), CLOSED)
    held.pop().socket.close()
    wait_for("a free place", lambda: outcome(node.login, source="127.0.0.2") == 0)
    yield "max.connections.per.ip, and its overrides"

    admin.set_for_brokers("max.connections", 8)
    held += [node.login() for _ in range(5)]
    waiting = ThreadPoolExecutor().submit(node.login)
    time.sleep(0.7)
    assert not waiting.done()
    held.clear()
    waiting.result(10)
    admin.set_for_brokers("max.connections", 1000)
    yield "max.connections: one more waits for a place"

    def seconds_for_25(source):
        begun = time.monotonic()
        for _ in range(25):
            node.login(source=source)
        assert (seconds := time.monotonic() - begun) > 1.4, seconds
        return f"25 connections take {seconds:.1f} s at 10 a second, after a burst of 10"

    admin.set_quota("connection_creation_rate", 10, ip="127.0.0.3")
    yield f"connection_creation_rate: {seconds_for_25('127.0.0.3')}"
    assert CLOSED in [outcome(client.api_versions) for client in [node.connect(source="127.0.0.3") for _ in range(50)]]
    admin.set_for_brokers("max.connection.creation.rate", 10)
    yield f"max.connection.creation.rate: {seconds_for_25('127.0.0.1')}"
    node.kill()
