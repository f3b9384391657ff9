"""A data directory of each release opens whole in $RINGBOLT: after a clean stop, after kill -9, and in a cluster.

    old_data.py [COMMIT…]          checks the fixtures, by default all; with the Python of `scripts/clients/install python`
    old_data.py --record COMMIT    builds that release, and stores its directories as a new fixture

A directory has records of every codec, rolled segments, a moved log start, topic settings, a group's offsets, a producer's
sequence numbers, and committed, aborted and open transactions. All of these expire, so the broker's clock is set back to
the time of the recording.
"""

import argparse
import glob
import itertools
import json
import subprocess
import tempfile
import time
from dataclasses import asdict, dataclass, field
from pathlib import Path
from struct import calcsize, pack, unpack

import nodes
import waiting
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, KafkaException, Message, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, ConfigResource, NewTopic
from kafka.record.default_records import DefaultRecordBatchBuilder
from nodes import Cluster, Node, until
from wire import CODECS, Broker, blob, text

HERE = Path(__file__).resolve().parent
FIXTURES = HERE / "fixtures"
# The nodes, the shards of each, and whether they are killed. $RINGBOLT has two shards.
CASES = {"stopped": (1, 2, False), "killed": (1, 2, True), "killed-with-3-shards": (1, 3, True), "cluster": (3, 2, False)}
TOPICS = (*CODECS, "transactions", "sequences", "recent")
TOPIC_SETTINGS = {"segment.bytes": "1048576", "retention.ms": "123456789"}
PARTITIONS = 4
OFFSETS = [TopicPartition("gzip", index, 10 + index) for index in range(PARTITIONS)]
LOG_START = 7
TIMEOUT = 60
PRODUCE, INIT_PRODUCER_ID, ADD_PARTITIONS_TO_TXN, END_TXN = 0, 22, 24, 26
# The values of the last records before the stop begin with this, so that their segments can be found.
RECENT = "written just before the stop"

# By "topic/partition/offset": the key and the value.
type Records = dict[str, list[str]]


@dataclass
class Acknowledged:
    """The state that the broker has acknowledged to its clients."""

    time_ms: int
    committed: Records = field(default_factory=dict)
    pending: Records = field(default_factory=dict)
    # Each is a producer id and its epoch.
    idempotent: list[int] = field(default_factory=list)
    transactional: list[int] = field(default_factory=list)


def as_records(message: Message) -> Records:
    return {f"{message.topic()}/{message.partition()}/{message.offset()}": [message.key().decode(), message.value().decode()]}


def committed_offsets(consumer: Consumer) -> list[int]:
    """Waits until the group's coordinator has settled."""
    found = waiting.until(lambda: consumer.committed(OFFSETS, TIMEOUT), "the group's coordinator", ignored=(KafkaException,))
    return [it.offset for it in found]


class Workload:
    """The clients. The producers that live through the upgrade speak the protocol themselves: no client can resume an id."""

    def __init__(self, cluster: Cluster, state: Acknowledged) -> None:
        self.addresses, self.state = [node.address for node in cluster], state
        self.settings = {"bootstrap.servers": cluster.bootstrap, "log_level": 2, "reconnect.backoff.max.ms": 200}

    def consumer(self) -> Consumer:
        return Consumer(self.settings | {"group.id": "readers", "enable.auto.commit": False, "enable.partition.eof": True,
                                         "isolation.level": "read_committed", "check.crcs": True, "fetch.wait.max.ms": 20})

    def produce(self, producer: Producer, topic: str, count: int, prefix: str = "") -> Records:
        acknowledged: Records = {}

        def on_delivery(error: KafkaError | None, message: Message) -> None:
            assert not error, error
            acknowledged.update(as_records(message))

        for number in range(count):
            value = f"{prefix} {topic} {number}".ljust(5_000, ".")
            producer.produce(topic, value, str(number), number % PARTITIONS, on_delivery, timestamp=self.state.time_ms)
        producer.flush(TIMEOUT)
        assert len(acknowledged) == count, f"{topic}: {len(acknowledged)} of {count} records were acknowledged"
        assert not acknowledged.keys() & self.state.committed.keys(), f"{topic}: offsets were given twice"
        return acknowledged

    def append(self, codec: str, topic: str, count: int, prefix: str = "") -> None:
        producer = Producer(self.settings | {"enable.idempotence": True, "batch.size": 50_000, "compression.type": codec})
        self.state.committed |= self.produce(producer, topic, count, prefix)

    def ask(self, key: int, body: bytes, form: str) -> list[int]:
        """The numbers that end the response, after their error code. The brokers are asked in turn until that code is 0."""
        addresses = itertools.cycle(self.addresses)

        def attempt() -> list[int]:
            reply = Broker(next(addresses)).ask(key, 3 if key == PRODUCE else 0, body).data
            numbers = unpack(f">h{form}", reply[-calcsize(f">h{form}"):])
            assert numbers[0] == 0, f"request {key}: error {numbers[0]}"
            return list(numbers)

        return list(until(attempt, f"request {key}", TIMEOUT)[1:])

    def send(self, topic: str, producer: list[int], sequence: int, transactional_id: str = "") -> Records:
        """Writes one record to partition 0. The same arguments give the same batch."""
        key, value = str(sequence), f"of producer {producer[0]}"
        batch = DefaultRecordBatchBuilder(2, 0, bool(transactional_id), *producer, sequence, 1 << 20)
        batch.append(0, self.state.time_ms, key.encode(), value.encode(), [])
        head = (text(transactional_id) if transactional_id else pack(">h", -1)) + pack(">hii", -1, TIMEOUT * 1000, 1)
        offset, _, _ = self.ask(PRODUCE, head + text(topic) + pack(">ii", 1, 0) + blob(bytes(batch.build())), "qqi")
        return {f"{topic}/0/{offset}": [key, value]}

    def transact(self) -> None:
        """Leaves an aborted, a committed and an open transaction."""
        producer = Producer(self.settings | {"transactional.id": "ended"})
        producer.init_transactions(TIMEOUT)
        producer.begin_transaction()
        self.produce(producer, "transactions", 40)
        producer.abort_transaction(TIMEOUT)
        producer.begin_transaction()
        self.state.committed |= self.produce(producer, "transactions", 40)
        producer.commit_transaction(TIMEOUT)

        ids = self.state.transactional = self.ask(INIT_PRODUCER_ID, text("open") + pack(">i", 900_000), "qh")
        self.ask(ADD_PARTITIONS_TO_TXN, text("open") + pack(">qhi", *ids, 1) + text("transactions") + pack(">ii", 1, 0), "")
        self.state.pending = self.send("transactions", ids, 0, "open")

    def fill(self) -> None:
        admin = AdminClient(self.settings)
        topics = [NewTopic(name, PARTITIONS, len(self.addresses), config=TOPIC_SETTINGS) for name in TOPICS]
        for created in admin.create_topics(topics).values():
            created.result(TIMEOUT)
        for codec in CODECS:
            self.append(codec, codec, 2_000 if codec == "none" else 100)
        for deleted in admin.delete_records([TopicPartition("none", 0, LOG_START)]).values():
            deleted.result(TIMEOUT)
        for offset in range(LOG_START):
            del self.state.committed[f"none/0/{offset}"]

        self.state.idempotent = self.ask(INIT_PRODUCER_ID, pack(">hi", -1, 0), "qh")
        self.state.committed |= self.send("sequences", self.state.idempotent, 0)
        # 7384ffd has no transactions.
        if END_TXN in Broker(self.addresses[0]).api_versions():
            self.transact()

        consumer = self.consumer()
        committed_offsets(consumer)
        consumer.commit(offsets=OFFSETS, asynchronous=False)
        consumer.close()
        self.append("none", "recent", 40, RECENT)

    def resume(self) -> None:
        """Each producer goes on where it has stopped."""
        state = self.state
        repeated = self.send("sequences", state.idempotent, 0)
        assert repeated.items() <= state.committed.items(), f"a repeated batch was stored again: {repeated}"
        state.committed |= self.send("sequences", state.idempotent, 1)
        if not state.transactional:
            self.transact()
        state.pending |= self.send("transactions", state.transactional, 1, "open")
        self.ask(END_TXN, text("open") + pack(">qh?", *state.transactional, True), "")
        state.committed |= state.pending
        for codec in CODECS:
            self.append(codec, codec, 100)

    def verify(self) -> None:
        consumer = self.consumer()
        partitions = [TopicPartition(topic, index, OFFSET_BEGINNING) for topic in TOPICS for index in range(PARTITIONS)]
        consumer.assign(partitions)
        found: Records = {}
        at_end: set[tuple[str, int]] = set()
        while len(at_end) < len(partitions) or len(found) < len(self.state.committed):
            message = consumer.poll(TIMEOUT)
            assert message is not None, f"missing: {sorted(self.state.committed.keys() - found.keys())[:5]}"
            if error := message.error():
                assert error.code() == KafkaError._PARTITION_EOF, error
                at_end.add((message.topic(), message.partition()))
            else:
                found |= as_records(message)
        wrong = sorted(at for at in found | self.state.committed if found.get(at) != self.state.committed.get(at))
        assert not wrong, f"{len(wrong)} records differ: {wrong[:5]}"
        offsets = committed_offsets(consumer)
        assert offsets == [it.offset for it in OFFSETS], f"the group's offsets: {offsets}"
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
    assert any(RECENT.encode() in path.read_bytes() for path in journal.iterdir()), "the journal lacks the recent records"
    segments = [path for path in node.dirs[0].rglob("*.log") if RECENT.encode() in path.read_bytes()]
    # From f34460d on a segment is written after the journal, so it may lack them already.
    assert len(segments) <= PARTITIONS, segments
    for path in segments:
        path.write_bytes(b"")
    return len(segments)


def record(commit: str, home: Path) -> None:
    binary = subprocess.check_output([HERE / "released", commit], text=True).strip()
    for case, (count, shards, is_killed) in CASES.items():
        cluster = Cluster(count, {"shards": shards})
        for node in cluster:
            node.binary = binary
            del node.settings["admin.listener"]
        with cluster:
            state = Acknowledged(time.time_ns() // 1_000_000)
            Workload(cluster, state).fill()
            (home / case).mkdir()
            for node in cluster:
                if is_killed:
                    node.kill()
                    print(f"{case}: {drop_unsynced_segments(node)} segments emptied")
                else:
                    assert node.stop() == 0
                node.dirs[0].rename(home / case / str(node.id))
            (home / case / "acknowledged.json").write_text(json.dumps(asdict(state)))
    FIXTURES.mkdir(exist_ok=True)
    subprocess.run(["tar", "--create", "--sparse", "--sort=name", "--owner=:0", "--group=:0", "--numeric-owner",
                    "--use-compress-program=xz -9e --threads=1", "--file", FIXTURES / f"{commit}.tar.xz", *CASES], cwd=home, check=True)


def check(commit: str, home: Path) -> None:
    subprocess.run(["tar", "--extract", "--no-same-owner", "--file", FIXTURES / f"{commit}.tar.xz"], cwd=home, check=True)
    [library] = glob.glob("/usr/lib/*/faketime/libfaketimeMT.so.1")
    for case, (count, _, _) in CASES.items():
        state = Acknowledged(**json.loads((home / case / "acknowledged.json").read_text()))
        # The recording has taken less than these five minutes.
        offset = state.time_ms // 1000 + 300 - int(time.time())
        nodes.ENV |= {"LD_PRELOAD": library, "FAKETIME": f"{offset:+}", "FAKETIME_DONT_FAKE_MONOTONIC": "1", "NO_FAKE_STAT": "1"}
        cluster = Cluster(count, {"shards": 2})
        for node in cluster:
            (home / case / str(node.id)).rename(node.dirs[0])
        with cluster:
            workload = Workload(cluster, state)
            workload.verify()
            workload.resume()
            cluster[1].kill()
            cluster[1].start()
            workload.verify()
            assert cluster[1].stop() == 0
        print(f"ok   {commit}, {case}: {len(state.committed)} records, offsets, sequences, transactions and settings")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--record", action="store_true")
    parser.add_argument("commits", nargs="*", metavar="COMMIT")
    options = parser.parse_args()
    if options.record and not options.commits:
        parser.error("--record needs a commit")
    commits = options.commits or sorted(path.name.removesuffix(".tar.xz") for path in FIXTURES.iterdir())
    for commit in commits:
        with tempfile.TemporaryDirectory(prefix="ringbolt-old-data.") as home:
            (record if options.record else check)(commit, Path(home))


main()
