"""A data directory of a released broker opens whole in $RINGBOLT: after a clean stop, and after kill -9.

    old_data.py COMMIT|BINARY      with the Python of `scripts/clients/install python`

The directory has records of every codec, rolled segments, a moved log start, topic settings, a group's offsets, and
committed, aborted and open transactions. The producers live through the upgrade, so their state must, too.
"""

import random
import socket
import struct
import subprocess
import sys
from pathlib import Path

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, Message, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, ConfigResource, NewTopic
from nodes import BINARY, Cluster, Node

CODECS = ("none", "gzip", "snappy", "lz4", "zstd")
TOPICS = (*CODECS, "transactions", "recent")
TOPIC_SETTINGS = {"segment.bytes": "1048576", "retention.ms": "123456789"}
PARTITIONS = 4
LOG_START = 7
TIMEOUT = 60
API_VERSIONS, END_TXN = 18, 26
# The values of the last records before the stop begin with this, so that their segments can be found.
RECENT = b"written just before the stop"

Position = tuple[str, int, int]
Records = dict[Position, tuple[bytes, bytes]]


def as_records(message: Message) -> Records:
    return {(message.topic(), message.partition(), message.offset()): (message.key(), message.value())}


def serves_transactions(address: str) -> bool:
    """Whether ApiVersions lists EndTxn. 7384ffd has no transactions."""
    host, port = address.rsplit(":", 1)
    with socket.create_connection((host, int(port)), TIMEOUT) as connection, connection.makefile("rb") as stream:
        connection.sendall(struct.pack(">ihhih", 10, API_VERSIONS, 0, 0, -1))
        _, _, _, count = struct.unpack(">iihi", stream.read(14))
        return any(key == END_TXN for key, _, _ in struct.iter_unpack(">hhh", stream.read(6 * count)))


class Workload:
    """The clients, and the state that the broker has acknowledged to them."""

    def __init__(self, address: str) -> None:
        self.settings = {"bootstrap.servers": address, "log_level": 2, "reconnect.backoff.max.ms": 200}
        self.random = random.Random(0)
        self.committed: Records = {}
        self.pending: Records = {}
        self.offsets = [TopicPartition("gzip", index, 10 + index) for index in range(PARTITIONS)]
        idempotent = self.settings | {"enable.idempotence": True, "batch.size": 50_000}
        self.producers = {codec: Producer(idempotent | {"compression.type": codec}) for codec in CODECS}
        self.transactional = Producer(self.settings | {"transactional.id": "copier", "transaction.timeout.ms": 600_000})

    def consumer(self) -> Consumer:
        return Consumer(self.settings | {"group.id": "readers", "enable.auto.commit": False, "enable.partition.eof": True,
                                         "isolation.level": "read_committed", "check.crcs": True, "fetch.wait.max.ms": 20})

    def produce(self, producer: Producer, topic: str, count: int, prefix: bytes = b"") -> Records:
        acknowledged: Records = {}

        def on_delivery(error: KafkaError | None, message: Message) -> None:
            assert not error, error
            acknowledged.update(as_records(message))

        for number in range(count):
            value = prefix + self.random.randbytes(500).hex().encode()
            producer.produce(topic, value, b"%d" % number, partition=number % PARTITIONS, on_delivery=on_delivery)
        producer.flush(TIMEOUT)
        assert len(acknowledged) == count, f"{topic}: {len(acknowledged)} of {count} records were acknowledged"
        assert not acknowledged.keys() & self.committed.keys(), f"{topic}: offsets were given twice"
        return acknowledged

    def append(self) -> None:
        for codec, producer in self.producers.items():
            self.committed |= self.produce(producer, codec, 200)

    def begin_transaction(self) -> None:
        self.transactional.begin_transaction()
        self.pending = self.produce(self.transactional, "transactions", 40)

    def commit_transaction(self) -> None:
        self.transactional.commit_transaction(TIMEOUT)
        self.committed |= self.pending

    def transact(self) -> None:
        """Leaves an aborted, a committed and an open transaction."""
        self.transactional.init_transactions(TIMEOUT)
        self.begin_transaction()
        self.transactional.abort_transaction(TIMEOUT)
        self.begin_transaction()
        self.commit_transaction()
        self.begin_transaction()

    def fill(self, with_transactions: bool) -> None:
        admin = AdminClient(self.settings)
        for created in admin.create_topics([NewTopic(name, PARTITIONS, 1, config=TOPIC_SETTINGS) for name in TOPICS]).values():
            created.result(TIMEOUT)
        self.committed |= self.produce(self.producers["none"], "none", 10_000)
        self.append()
        for deleted in admin.delete_records([TopicPartition("none", 0, LOG_START)]).values():
            deleted.result(TIMEOUT)
        for offset in range(LOG_START):
            del self.committed["none", 0, offset]

        if with_transactions:
            self.transact()

        consumer = self.consumer()
        consumer.committed(self.offsets, TIMEOUT)  # waits for the coordinator
        consumer.commit(offsets=self.offsets, asynchronous=False)
        consumer.close()
        self.committed |= self.produce(self.producers["none"], "recent", 40, RECENT)

    def verify(self) -> None:
        consumer = self.consumer()
        partitions = [TopicPartition(topic, index, OFFSET_BEGINNING) for topic in TOPICS for index in range(PARTITIONS)]
        consumer.assign(partitions)
        found: Records = {}
        at_end: set[tuple[str, int]] = set()
        while len(at_end) < len(partitions) or len(found) < len(self.committed):
            message = consumer.poll(TIMEOUT)
            assert message is not None, f"missing: {sorted(self.committed.keys() - found.keys())[:5]}"
            if error := message.error():
                assert error.code() == KafkaError._PARTITION_EOF, error
                at_end.add((message.topic(), message.partition()))
            else:
                found |= as_records(message)
        wrong = sorted(position for position, _ in found.items() ^ self.committed.items())
        assert not wrong, f"{len(wrong)} records differ: {wrong[:5]}"
        offsets = [it.offset for it in consumer.committed(self.offsets, TIMEOUT)]
        assert offsets == [it.offset for it in self.offsets], f"the group's offsets: {offsets}"
        consumer.close()

        admin = AdminClient(self.settings)
        for described in admin.describe_configs([ConfigResource("topic", name) for name in TOPICS]).values():
            settings = described.result(TIMEOUT)
            assert {name: settings[name].value for name in TOPIC_SETTINGS} == TOPIC_SETTINGS


def drop_unsynced_segments(node: Node) -> int:
    """Empties the segments of the recent records, as a power cut may. Only a replay of the journal brings them back."""
    journal = node.dirs[0] / "journal"
    if not journal.exists():
        return 0
    assert any(RECENT in path.read_bytes() for path in journal.iterdir()), "the journal lacks the recent records"
    segments = [path for path in node.dirs[0].rglob("*.log") if RECENT in path.read_bytes()]
    # From f34460d on a segment is written after the journal, so it may lack them already.
    assert len(segments) <= PARTITIONS, segments
    for path in segments:
        path.write_bytes(b"")
    return len(segments)


def upgrade(old: str, killed: bool, old_shards: int) -> None:
    cluster = Cluster(settings={"shards": old_shards})
    node = cluster[1]
    node.binary = old
    del node.settings["admin.listener"]
    with cluster:
        workload = Workload(node.address)
        had_transactions = serves_transactions(node.address)
        workload.fill(had_transactions)
        if killed:
            node.kill()
            stop = f"kill -9, {drop_unsynced_segments(node)} segments emptied"
        else:
            assert node.stop() == 0
            stop = "clean stop"
        node.binary = BINARY
        node.settings["shards"] = 2
        node.start()
        workload.verify()

        if not had_transactions:
            workload.transact()
        workload.commit_transaction()
        workload.append()
        node.kill()
        node.start()
        workload.verify()
        assert node.stop() == 0
        print(f"ok   {stop}, shards {old_shards} → 2: {len(workload.committed)} records, offsets, transactions and settings")


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    if Path(sys.argv[1]).is_file():
        old = str(Path(sys.argv[1]).resolve())
    else:
        old = subprocess.check_output([Path(__file__).resolve().with_name("released"), sys.argv[1]], text=True).strip()
    upgrade(old, killed=False, old_shards=2)
    upgrade(old, killed=True, old_shards=2)
    upgrade(old, killed=True, old_shards=3)


main()
