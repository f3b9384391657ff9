"""Heavy users: loads that Apache Kafka serves at its defaults. Each case must pass on any broker of one node.

    heavy.py HOST:PORT [--full] [CASE…]

Run it with the Python of `scripts/clients/install python`. Without --full the numbers and pauses are smaller.
The case large_group raises max.message.bytes of __consumer_offsets, and leaves it so.
"""

import argparse
import os
import resource
import socket
import struct
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from struct import pack

import lz4.frame
import wire
import zstandard
from kafka.record.util import calc_crc32c, encode_varint
from waiting import until
from wire import Reader, blob, text

PRODUCE, FETCH, METADATA, FIND_COORDINATOR, JOIN_GROUP, SYNC_GROUP, INIT_PRODUCER_ID, ALTER_CONFIGS = 0, 1, 3, 10, 11, 14, 22, 44
NOT_READY = {3, 5, 6, 14, 15, 16, 51}  # the topic, the leader or the coordinator
REBALANCE_IN_PROGRESS = 27
PATIENCE_SECONDS = 180
MB = 1_000_000


def array(items: Iterable[bytes]) -> bytes:
    all_items = list(items)
    return pack(">i", len(all_items)) + b"".join(all_items)


def in_parallel[T, U](work: Callable[[T], U], items: Sequence[T]) -> list[U]:
    with ThreadPoolExecutor(len(items)) as threads:
        return list(threads.map(work, items))


def when_ready[T](ask: Callable[[], tuple[int, T]]) -> T:
    """Retries as a client does, and fails on any other error."""
    error, result = until(ask, "a broker that is ready", PATIENCE_SECONDS, is_done=lambda it: it[0] not in NOT_READY)
    assert error == 0, f"error {error}"
    return result


def batch(value: bytes, producer_id: int = -1, codec: str = "none") -> bytes:
    """One record. With a producer id it is that producer's first."""

    def with_length(data: bytes) -> bytes:
        length = bytearray()
        encode_varint(len(data), length.append)
        return bytes(length) + data

    records = with_length(b"\0\0\0\1" + with_length(value) + b"\0")
    if codec == "lz4":
        records = lz4.frame.compress(records, block_linked=False, store_size=False)
    elif codec == "zstd":
        # Like Java's, this frame does not state its size.
        records = zstandard.ZstdCompressor(write_content_size=False).compress(records)
    now, first = int(time.time() * 1000), min(producer_id, 0)
    checked = pack(">hiqqqhii", wire.CODECS.index(codec), 0, now, now, producer_id, first, first, 1) + records
    return pack(">q", 0) + blob(pack(">ibI", -1, 2, calc_crc32c(checked)) + checked)


class Connection(wire.Broker):
    """A connection on which a request and its response are separate steps."""

    def __init__(self, address: str) -> None:
        host, port = address.rsplit(":", 1)
        # Thousands of ports on 127.0.0.1 would be missed by other programs.
        source = ("127.0.44.1", 0) if host == "127.0.0.1" else None
        self.socket = socket.create_connection((host, int(port)), PATIENCE_SECONDS, source)
        self.correlation = 0

    def send(self, key: int, version: int, body: bytes, pause: float = 0) -> None:
        """With a pause, the request is sent in ten pieces."""
        frame = blob(pack(">hhi", key, version, 0) + text("heavy") + body)
        step = len(frame) // 10 + 1 if pause else len(frame)
        for at in range(0, len(frame), step):
            self.socket.sendall(frame[at : at + step])
            time.sleep(pause)

    def receive(self) -> Reader:
        (length,) = struct.unpack(">i", self.exactly(4))
        return Reader(self.exactly(length)[4:])

    def produce(self, topic: str, partitions: Iterable[int], records: bytes, pause: float = 0) -> dict[int, tuple[int, int]]:
        """Returns each partition's error and offset."""
        each = array(pack(">i", partition) + blob(records) for partition in partitions)
        self.send(PRODUCE, 7, pack(">hhi", -1, -1, 60_000) + array([text(topic) + each]), pause)
        reply = self.receive()
        reply.get("i")
        reply.text()
        rows = [reply.get("ihqqq") for _ in range(reply.get("i"))]
        return {row[0]: (row[1], row[2]) for row in rows}

    def new_topic(self, partitions: int, batch_bytes_max: int = 2 * MB) -> str:
        """Each of its partitions has one record."""
        topic = f"heavy-{os.urandom(4).hex()}"
        self.create_topic(topic, partitions, [("max.message.bytes", str(batch_bytes_max))])
        first = batch(b"first")
        for partition in range(partitions):
            when_ready(partial(lambda at: self.produce(topic, [at], first)[at], partition))
        return topic

    def producer_id(self, transactional_id: str | None = None) -> int:
        name = text(transactional_id) if transactional_id else pack(">h", -1)
        return int(when_ready(lambda: self.ask(INIT_PRODUCER_ID, 1, name + pack(">i", 60_000)).get("ihq")[1:]))

    def find_coordinator(self, key_type: int) -> None:
        when_ready(lambda: (self.ask(FIND_COORDINATOR, 1, text("any") + pack(">b", key_type)).get("ih")[1], None))


def many_connections(address: str, is_full: bool) -> str:
    """A fleet behind one address keeps its connections."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    fleet = []
    for _ in range(min(20_000 if is_full else 3_000, hard * 4 // 9)):
        fleet.append(Connection(address))
        fleet[-1].ask(METADATA, 1, array([]))
    for connection in fleet:
        connection.ask(METADATA, 1, array([]))
    return f"{len(fleet)} connections"


def short_lived_producers(address: str, is_full: bool) -> str:
    """Each call of a function makes a producer, which writes one record."""
    topic, each = Connection(address).new_topic(1), 3_000 if is_full else 700

    def calls(connection: Connection) -> Counter[int]:
        return Counter(connection.produce(topic, [0], batch(b"x", connection.producer_id()))[0][0] for _ in range(each))

    errors: Counter[int] = sum(in_parallel(calls, [Connection(address) for _ in range(16)]), Counter())
    assert errors == {0: 16 * each}, errors
    return f"{errors[0]} producers"


def late_retries(address: str, is_full: bool) -> str:
    """Many producers write to all partitions. Some retry shortly before delivery.timeout.ms."""
    producers, partitions, pause = (600, range(1_000), 100) if is_full else (100, range(100), 0)
    connection = Connection(address)
    topic = connection.new_topic(len(partitions))
    batches = [batch(b"payment", connection.producer_id()) for _ in range(producers)]
    firsts = [connection.produce(topic, partitions, one) for one in batches]
    assert {error for first in firsts for error, _ in first.values()} == {0}
    time.sleep(pause)
    for one, first in zip(batches[::20], firsts[::20], strict=True):
        assert connection.produce(topic, partitions, one) == first, "a retry was refused or stored again"
    return f"{producers} producers on {len(partitions)} partitions"


def transactional_ids(address: str, is_full: bool) -> str:
    """Flink takes an id for each subtask and checkpoint, and brokers keep it for a week."""
    Connection(address).find_coordinator(1)
    job, each = os.urandom(4).hex(), 4_000 if is_full else 100

    def subtask(number: int) -> set[int]:
        connection = Connection(address)
        return {connection.producer_id(f"{job}-sink-{number}-{checkpoint}") for checkpoint in range(each)}

    ids = set().union(*in_parallel(subtask, range(64)))
    assert len(ids) == 64 * each, len(ids)
    return f"{len(ids)} ids"


def large_group(address: str, is_full: bool) -> str:
    """The record of a classic group exceeds 1 MiB, and the operator has raised the limit."""
    size, group, admin = 300 if is_full else 100, os.urandom(4).hex(), Connection(address)
    admin.find_coordinator(0)
    setting = text("max.message.bytes") + b"\0" + text(str(10 * MB))
    change = array([b"\2" + text("__consumer_offsets") + array([setting])]) + b"\0"
    when_ready(lambda: (admin.ask(ALTER_CONFIGS, 0, change).get("iih")[2], None))
    subscription = b"\0\0" + array(text(f"{number:050}") for number in range(300)) + pack(">i", -1)
    protocols = text("consumer") + array([text("range") + blob(subscription)])
    deadline = time.monotonic() + PATIENCE_SECONDS

    def member(connection: Connection) -> bool:
        me = ""
        while time.monotonic() < deadline:
            reply = connection.ask(JOIN_GROUP, 2, text(group) + pack(">ii", 60_000, 60_000) + text(me) + protocols)
            _, error, generation = reply.get("ihi")
            if error == 0:
                _, leader, me = reply.text(), reply.text(), reply.text()
                members = [(reply.text(), reply.bytes(reply.get("i")))[0] for _ in range(reply.get("i"))]
                if me != leader or len(members) == size:
                    plan = array(text(name) + blob(name.encode()) for name in members)
                    reply = connection.ask(SYNC_GROUP, 1, text(group) + pack(">i", generation) + text(me) + plan)
                    if (error := reply.get("ih")[1]) == 0:
                        return bool(reply.bytes(reply.get("i")) == me.encode())
            assert error in {0, REBALANCE_IN_PROGRESS} | NOT_READY, f"error {error}"
            time.sleep(0.2)
        return False

    assert all(in_parallel(member, [Connection(address) for _ in range(size)]))
    return f"{size} members on 300 topics"


def large_compressed(address: str, is_full: bool) -> str:
    """Single documents that are small only on the wire."""
    connection = Connection(address)
    topic, line = connection.new_topic(1), b'{"sensor":17,"unit":"kelvin","state":"fine"},'
    documents = [("zstd", 35), ("lz4", 70)] + is_full * [("zstd", 100)]
    for offset, (codec, megabytes) in enumerate(documents, 1):
        document = line * (megabytes * MB // len(line))
        assert connection.produce(topic, [0], batch(document, codec=codec)) == {0: (0, offset)}, f"{megabytes} MB of {codec}"
        assert next(connection.batches(topic, 0, offset, offset + 1)).codec == codec
    return ", ".join(f"{megabytes} MB of {codec}" for codec, megabytes in documents)


def thin_uploads(address: str, is_full: bool) -> str:
    """Large requests arrive slowly, and together exceed the memory for requests."""
    count, pause = (120, 2.0) if is_full else (16, 0.2)
    topic, records = Connection(address).new_topic(1, 5 * MB), batch(os.urandom(4 * MB))
    results = in_parallel(lambda it: it.produce(topic, [0], records, pause)[0], [Connection(address) for _ in range(count)])
    assert sorted(results) == [(0, offset + 1) for offset in range(count)], results
    return f"{count} uploads of 4 MB"


def paused_consumers(address: str, is_full: bool) -> str:
    """Consumers of a backlog pause in mid-response, while a producer at their address goes on."""
    count, partitions, pause = (40, range(100), 20) if is_full else (10, range(20), 1)
    producer = Connection(address)
    topic, records = producer.new_topic(len(partitions)), batch(os.urandom(MB // 2))
    for partition in 2 * list(partitions):
        assert producer.produce(topic, [partition], records)[partition][0] == 0
    wanted = array([text(topic) + array(pack(">iqi", partition, 1, 1 << 20) for partition in partitions)])
    consumers = [Connection(address) for _ in range(count)]
    for consumer in consumers:
        consumer.send(FETCH, 4, pack(">iiiib", -1, 500, 1, 50 << 20, 0) + wanted)
    for _ in range(4 * pause):
        time.sleep(0.25)
        assert producer.produce(topic, [0], records)[0][0] == 0
    sizes = [len(consumer.receive().data) for consumer in consumers]
    assert max(sizes) > MB, sizes
    return f"{count} consumers got {sum(sizes) // MB} MB"


CASES = [many_connections, short_lived_producers, late_retries, transactional_ids, large_group, large_compressed,
         thin_uploads, paused_consumers]


def main() -> int:
    by_name = {case.__name__: case for case in CASES}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("address")
    parser.add_argument("--full", action="store_true")
    parser.add_argument("cases", nargs="*", metavar="CASE", help=", ".join(by_name))
    args = parser.parse_intermixed_args()
    if unknown := set(args.cases) - set(by_name):
        parser.error(f"no such case: {', '.join(unknown)}")
    status = 0
    for name in args.cases or by_name:
        begun = time.monotonic()
        try:
            result = by_name[name](args.address, args.full)
            print(f"ok   {name}: {result}, {time.monotonic() - begun:.1f} s", flush=True)
        except (AssertionError, OSError) as error:
            print(f"FAIL {name}: {error!r}", flush=True)
            status = 1
    return status


if __name__ == "__main__":
    sys.exit(main())
