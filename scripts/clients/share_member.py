"""The members of the share group suites, each a process with one of the clients, and the requests that the suites
send themselves.

A member does what a record's value says: accept, reject, release, release-once, crash (at the first delivery) or
renew (for three seconds, then accept). It prints `got` for each delivery and `confirmed` for each acceptance that the
broker has confirmed, with partition, offset, delivery count and time. It leaves when its input ends."""

import functools
import os
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any, NamedTuple

import confluent_kafka
import waiting
import messages
import wire

HERE = Path(__file__).parent
CLIENTS = ["java", "franz-go", "confluent-kafka"]
GROUP_RESOURCE = 32
SCRATCH = tempfile.TemporaryDirectory(prefix="ringbolt-share.")


@functools.cache
def installed(name: str) -> Path:
    return Path(subprocess.check_output([HERE / "install", "--where", name], text=True).strip())


def prepare(clients: Iterable[str]) -> None:
    lib = installed("java") / "lib"
    messages.load(next(lib.glob("kafka-clients-*.jar")))
    if "java" in clients:
        subprocess.run(["javac", "-J-XX:TieredStopAtLevel=1", "-proc:none", "-d", SCRATCH.name, "-cp", f"{lib}/*",
                        HERE / "java/ShareJava.java"], check=True)


def command(client: str) -> list[str]:
    if client == "java":
        return ["java", "-Xmx128m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-Dorg.slf4j.simpleLogger.defaultLogLevel=error",
                "-cp", f"{SCRATCH.name}:{installed('java')}/lib/*", "ShareJava"]
    if client == "franz-go":
        return [str(installed("go") / "share-franz-go")]
    return [sys.executable, str(HERE / "share_confluent_kafka.py")]


def until[T](what: str, attempt: Callable[[], T], seconds: float = 60) -> T:
    return waiting.until(attempt, what, seconds)


class Event(NamedTuple):
    kind: str
    record: tuple[int, int]
    delivery: int
    time_ns: int


class Member:
    def __init__(self, client: str, bootstrap: str, name: str) -> None:
        self.client = client
        self.events: list[Event] = []
        self.process = subprocess.Popen([*command(client), bootstrap, name, name], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self.reader = threading.Thread(target=self.read, daemon=True)
        self.reader.start()

    def read(self) -> None:
        for line in self.process.stdout or []:
            # SIGKILL may cut the last line.
            if line.endswith("\n"):
                kind, partition, offset, delivery, time_ns = line.split()
                self.events.append(Event(kind, (int(partition), int(offset)), int(delivery), int(time_ns)))

    def stop(self) -> None:
        assert self.process.stdin
        self.process.stdin.close()
        assert self.process.wait(60) == 0, f"{self.client} has ended with {self.process.returncode}"
        self.reader.join()


def events(members: Iterable[Member], kind: str) -> list[Event]:
    return sorted((one for member in members for one in list(member.events) if one.kind == kind), key=lambda one: one.time_ns)


class Connection(messages.Connection):
    """A connection without a login."""

    def __init__(self, address: str) -> None:
        wire.Broker.__init__(self, address)


class Queue:
    """A new topic, and a share group of the same name that starts at its first record."""

    def __init__(self, bootstrap: str, name: str, partitions: int = 1, replicas: int = 1, settings: dict[str, Any] | None = None) -> None:
        self.bootstrap, self.name = bootstrap, f"{name}-{int(time.time())}-{os.getpid()}"
        self.admin = Connection(bootstrap.split(",")[0])
        self.topic_id = self.create(self.name, partitions, replicas)
        self.configure({"share.auto.offset.reset": "earliest", **(settings or {})})
        self.producer = confluent_kafka.Producer({"bootstrap.servers": bootstrap, "enable.idempotence": True, "linger.ms": 100, "log_level": 2})

    def create(self, topic: str, partitions: int = 1, replicas: int = 1, settings: dict[str, str] | None = None) -> bytes:
        configs = [dict(Name=name, Value=value) for name, value in (settings or {}).items()]
        new = dict(Name=topic, NumPartitions=partitions, ReplicationFactor=replicas, Configs=configs)
        (created,) = self.admin.call("CreateTopics", 7, Topics=[new], timeoutMs=30_000)["Topics"]
        assert not created["ErrorCode"], created
        return bytes(created["TopicId"])

    def configure(self, settings: dict[str, Any]) -> None:
        resource = dict(ResourceType=GROUP_RESOURCE, ResourceName=self.name)
        configs = [dict(Name=name, Value=str(value)) for name, value in settings.items()]
        (altered,) = self.admin.call("IncrementalAlterConfigs", 1, Resources=[dict(resource, Configs=configs)])["Responses"]
        assert not altered["ErrorCode"], altered

        def is_known() -> bool:
            (described,) = self.admin.call("DescribeConfigs", 4, Resources=[dict(resource, ConfigurationKeys=list(settings))])["Results"]
            return {one["Name"]: one["Value"] for one in described["Configs"]} == {one["Name"]: one["Value"] for one in configs}

        until("the broker has the group's settings", is_known)

    def produce(self, values: Iterable[str], partition: int = 0) -> None:
        self.producer.list_topics(self.name, timeout=30)
        for value in values:
            self.producer.produce(self.name, value.encode(), key=b"key", partition=partition)
        assert self.producer.flush(60) == 0

    def coordinator(self) -> dict[str, Any]:
        def find() -> dict[str, Any]:
            (found,) = self.admin.call("FindCoordinator", 4, CoordinatorKeys=[self.name])["Coordinators"]
            return {} if found["ErrorCode"] else dict(found)

        return until("the group has a coordinator", find)

    def lag(self) -> list[int]:
        """By partition. Kafka's start offsets trail its windows, but its lag is exact."""
        return [lag for _, (_, lag) in sorted(self.progress().items())]

    def progress(self) -> dict[int, tuple[int, int]]:
        """The start offset and the lag of each partition."""
        found = self.coordinator()
        connection = Connection(f"{found['Host']}:{found['Port']}")
        (group,) = connection.call("DescribeShareGroupOffsets", 1, Groups=[dict(GroupId=self.name, Topics=None)])["Groups"]
        connection.socket.close()
        return {one["PartitionIndex"]: (one["StartOffset"], one["Lag"]) for topic in group["Topics"] for one in topic["Partitions"]}
