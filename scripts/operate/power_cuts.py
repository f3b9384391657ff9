"""Cuts the power under one busy broker, again and again: every record acknowledged with acks=all is there afterwards.

    unshare --mount power_cuts.py ext4|xfs CUTS [moves|routes]   as root, with the Python of `scripts/clients/install python`

Small batches take the journal, large ones bypass it, and some wait only as with acks=1. Segments roll often.
With `moves`, partitions move between shards all the time. With `routes`, they change between the journal and their segments all the time.
"""

import random
import sys
import time
import zlib

from confluent_kafka import Consumer, KafkaError, Message, Producer, TopicPartition
from layered_disk import Disk
from nodes import Cluster

PARTITIONS = 24
# Each topic gets this many cuts, so that the image stays small.
CUTS_PER_TOPIC = 5

Checksums = dict[tuple[int, int], int]


def write(address: str, topic: str, acked: Checksums, dice: random.Random) -> list[Producer]:
    """Produces for a moment, and returns the producers while they still have requests in flight."""

    def delivered(error: KafkaError | None, message: Message) -> None:
        if error is None:
            acked[message.partition() or 0, message.offset() or 0] = zlib.crc32(message.value() or b"")

    settings = {"bootstrap.servers": address, "linger.ms": 0, "retries": 0, "log_level": 0}
    synced, written = Producer({**settings, "acks": "all"}), Producer({**settings, "acks": 1})
    before, end = len(acked), float("inf")
    while time.monotonic() < end:
        if len(synced) < 50:
            size = dice.choice([10, 300, 5_000, 5_000, 20_000, 300_000])
            value = dice.randbytes(size) if dice.random() < 0.9 else bytes(size)
            synced.produce(topic, value, partition=dice.randrange(PARTITIONS), on_delivery=delivered)
            written.produce(topic, dice.randbytes(dice.randrange(3_000)), partition=dice.randrange(PARTITIONS))
        synced.poll(0.0005)
        written.poll(0)
        if len(acked) > before:
            end = min(end, time.monotonic() + 0.05 + dice.random())
    return [synced, written]


def read(address: str, topic: str) -> Checksums:
    settings = {"bootstrap.servers": address, "group.id": "none", "enable.auto.commit": False}
    consumer = Consumer({**settings, "enable.partition.eof": True, "check.crcs": True, "fetch.wait.max.ms": 10})
    consumer.assign([TopicPartition(topic, partition, 0) for partition in range(PARTITIONS)])
    found: Checksums = {}
    ended: set[int | None] = set()
    while len(ended) < PARTITIONS:
        message = consumer.poll(60)
        assert message is not None, f"only {sorted(map(str, ended))} can be read to their end"
        if error := message.error():
            assert error.code() == KafkaError._PARTITION_EOF, error
            ended.add(message.partition())
        else:
            found[message.partition() or 0, message.offset() or 0] = zlib.crc32(message.value() or b"")
    consumer.close()
    return found


def main(file_system: str, cuts: int, moves: bool, routes: bool) -> None:
    cluster = Cluster(settings={"log.segment.bytes": 2 << 20})
    node, disk, dice = cluster[1], Disk(cluster.home, file_system), random.Random(cuts)
    node.settings["log.dirs"] = disk.mounted / "data"
    if moves:
        node.settings |= {"shards": 3, "shards.placement": "random"}
    if routes:
        node.settings["log.journal.routing"] = "random"
    acked: Checksums = {}
    total = 0
    with cluster:
        assert "writing by direct I/O" in node.log.read_text()
        for cut in range(cuts):
            topic = f"t{cut // CUTS_PER_TOPIC}"
            if cut % CUTS_PER_TOPIC == 0:
                if cut > 0:
                    cluster.run("topic", "delete", f"t{cut // CUTS_PER_TOPIC - 1}", "--yes")
                cluster.run("topic", "create", topic, "--partitions", PARTITIONS)
                total += len(acked)
                acked.clear()
            producers = write(node.address, topic, acked, dice)
            disk.cut()
            node.kill()
            for producer in producers:
                producer.poll(0)
                producer.purge()
            disk.remount()
            node.settings["shards"] = dice.randint(1, 3) + moves
            node.settings["shards.placement"] = "random" if moves else dice.choice(["auto", "fixed"])
            node.start()
            found = read(node.address, topic)
            lost = [place for place, checksum in acked.items() if found.get(place) != checksum]
            assert not lost, f"cut {cut} has lost {len(lost)} records, first {lost[0]}"
            assert "ERROR" not in node.log.read_text(), node.log.read_text()
        assert node.stop() == 0
        disk.unmount()
    print(f"ok   {cuts} power cuts on {file_system} lost none of {total + len(acked)} acknowledged records")


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]), sys.argv[3:] == ["moves"], sys.argv[3:] == ["routes"])
