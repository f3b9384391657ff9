"""Shared by the suites of links: a cluster's batches as it serves them, and short ways to write, read and ask."""

import socket
import struct
import subprocess
import sys
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from nodes import Cluster, until

ROOT = Path(__file__).resolve().parents[2]
QUIET = {"log_level": 1, "reconnect.backoff.max.ms": 500}
NOT_LEADER = 6


def installed(name: str) -> Path:
    return Path(subprocess.check_output([ROOT / "scripts/clients/install", "--where", name], text=True).strip())


sys.path[1:1] = map(str, installed("python").glob("venv/lib/*/site-packages"))

import confluent_kafka as ck  # noqa: E402
from confluent_kafka.admin import AdminClient, NewTopic  # noqa: E402


def ok(text: str) -> None:
    print(f"ok   {text}", flush=True)


def admin(bootstrap: str) -> Any:
    return AdminClient({"bootstrap.servers": bootstrap, **QUIET})


def finish(futures: dict[Any, Any]) -> None:
    for future in futures.values():
        future.result(60)


def create(bootstrap: str, name: str, partitions: int = 1, config: dict[str, str] | None = None) -> None:
    client = admin(bootstrap)
    finish(client.create_topics([NewTopic(name, partitions, config=config or {})]))


def delete_before(bootstrap: str, topic: str, offset: int) -> None:
    client = admin(bootstrap)
    finish(client.delete_records([ck.TopicPartition(topic, 0, offset)]))


def producer(bootstrap: str, settings: dict[str, Any] | None = None) -> Any:
    defaults = {"bootstrap.servers": bootstrap, "enable.idempotence": True, "partitioner": "murmur2_random"}
    return ck.Producer(defaults | QUIET | (settings or {}))


def write(client: Any, topic: str, values: Iterable[object], partition: int = 0) -> list[Any]:
    """Returns the offset of each value, or its error."""
    results: list[Any] = []
    for value in values:
        client.produce(topic, str(value), f"key-{value}", partition=partition,
                       on_delivery=lambda error, message: results.append(error or message.offset()))
    assert client.flush(60) == 0
    return results


def consumer(bootstrap: str, group: str = "reader") -> Any:
    return ck.Consumer({"bootstrap.servers": bootstrap, "group.id": group, "enable.auto.commit": False,
                        "enable.partition.eof": True, "isolation.level": "read_committed", **QUIET})


def read(bootstrap: str, topic: str, partitions: int = 1) -> list[Any]:
    """All committed records."""
    client, records, ended = consumer(bootstrap), [], set[int]()
    client.assign([ck.TopicPartition(topic, index, ck.OFFSET_BEGINNING) for index in range(partitions)])
    while len(ended) < partitions:
        message = client.poll(60)
        assert message is not None, f"{topic} has no end"
        if message.error() is None:
            records.append(message)
        elif message.error().code() == ck.KafkaError._PARTITION_EOF:
            ended.add(message.partition())
    client.close()
    return records


def bounds(bootstrap: str, topic: str, partition: int = 0) -> tuple[int, int]:
    client = ck.Consumer({"bootstrap.servers": bootstrap, "group.id": "reader", "isolation.level": "read_uncommitted", **QUIET})
    start, end = client.get_watermark_offsets(ck.TopicPartition(topic, partition), 30)
    client.close()
    return start, end


def fetch(address: str, topic: str, partition: int, offset: int) -> bytes | None:
    """The records of one Fetch in version 10; None from a broker that does not lead."""
    host, port = address.split(":")
    name = topic.encode()
    request = struct.pack(">hhih", 1, 10, 0, -1) + struct.pack(">iiiibii", -1, 0, 0, 1 << 24, 0, 0, -1)
    request += struct.pack(f">ih{len(name)}siiiqqii", 1, len(name), name, 1, partition, -1, offset, -1, 1 << 24, 0)
    try:
        with socket.create_connection((host, int(port)), 30) as connection, connection.makefile("rb") as stream:
            connection.sendall(struct.pack(">i", len(request)) + request)
            response = stream.read(int.from_bytes(stream.read(4)))
    except ConnectionRefusedError:
        return None
    at = 4 + 4 + 2 + 4 + 4 + 2 + len(name) + 4
    _, error, _, _, _, aborted = struct.unpack_from(">ihqqqi", response, at)
    assert error in (0, NOT_LEADER), f"Fetch of {topic}-{partition} at {offset}: error {error}"
    return None if error else response[at + 34 + 16 * max(aborted, 0) + 4:]


def batches(bootstrap: str, topic: str, partition: int = 0) -> list[bytes]:
    offset, end = bounds(bootstrap, topic, partition)
    found: list[bytes] = []
    while offset < end:
        rest = next(filter(None, (fetch(address, topic, partition, offset) for address in bootstrap.split(","))))
        while len(rest) >= 12 and len(rest) >= (size := 12 + int.from_bytes(rest[8:12])):
            found.append(rest[:size])
            offset, rest = int.from_bytes(rest[:8]) + int.from_bytes(rest[23:27]) + 1, rest[size:]
    return found


def compare(source: str, target: str, topic: str, partitions: int = 1) -> int:
    """Asserts that both serve the same bytes, and returns the number of batches."""
    count = 0
    for index in range(partitions):
        theirs, ours = batches(source, topic, index), batches(target, topic, index)
        assert theirs == ours, f"{topic}-{index}: {len(theirs)} batches at the source, {len(ours)} here, and they differ"
        count += len(ours)
    return count


def status(cluster: Cluster) -> dict[str, Any]:
    return dict(cluster.json("link", "status", "old"))


def await_mirror(cluster: Cluster, topic: str, state: str, reason: str = "") -> None:
    def is_reached() -> bool:
        mirror = next((it for it in status(cluster)["mirrors"] if it["topic"] == topic), None)
        assert mirror and mirror["state"] == state and reason in (mirror["reason"] or ""), mirror
        return True
    until(is_reached, f"{topic} to be {state}")


def await_group(cluster: Cluster, group: str, state: str) -> None:
    def is_reached() -> bool:
        groups = status(cluster)["copied_groups"]
        assert any(it["group"] == group and it["state"] == state for it in groups), groups
        return True
    until(is_reached, f"{group} to be {state}")
