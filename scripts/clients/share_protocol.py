"""Share groups request by request, for what no client shows: exact ranges, error codes, and the limits of a window."""

import uuid
from typing import Any

import confluent_kafka
from share_member import Connection, Queue, until

ACCEPT, RELEASE, REJECT = 1, 2, 3
INVALID_REQUEST, NON_EMPTY_GROUP, GROUP_ID_NOT_FOUND, INVALID_RECORD_STATE, SESSION_NOT_FOUND, INVALID_SESSION_EPOCH = 42, 68, 69, 121, 122, 123
# The offset and the delivery count of each record.
Deliveries = list[tuple[int, int]]


def same(found: object, expected: object) -> None:
    assert found == expected, f"{found} instead of {expected}"


class RawMember:
    """A member that has partition 0, and a share session."""

    def __init__(self, queue: Queue) -> None:
        self.queue, self.connection = queue, Connection(queue.bootstrap)
        self.ids, self.epoch, self.member_epoch = dict(GroupId=queue.name, MemberId=uuid.uuid4().hex), 0, 0
        queue.coordinator()
        until("the member has a partition", lambda: (self.heartbeat()["Assignment"] or {}).get("TopicPartitions"))

    def heartbeat(self) -> dict[str, Any]:
        response = self.connection.call("ShareGroupHeartbeat", 1, MemberEpoch=self.member_epoch, SubscribedTopicNames=[self.queue.name], **self.ids)
        self.member_epoch = response["MemberEpoch"]
        return dict(response)

    def leave(self) -> None:
        self.connection.call("ShareAcknowledge", 2, ShareSessionEpoch=-1, **self.ids)
        self.member_epoch = -1
        same(self.heartbeat()["ErrorCode"], 0)
        self.connection.socket.close()

    def call(self, api: str, batches: list[tuple[int, int, list[int]]], **fields: Any) -> dict[str, Any]:
        acknowledgements = [dict(FirstOffset=first, LastOffset=last, AcknowledgeTypes=types) for first, last, types in batches]
        topics = [dict(TopicId=self.queue.topic_id, Partitions=[dict(AcknowledgementBatches=acknowledgements)])]
        response = self.connection.call(api, 2, **{**self.ids, "ShareSessionEpoch": self.epoch, "Topics": topics, **fields})
        self.epoch += not response["ErrorCode"]
        return dict(response)

    def fetch(self, records: int = 500) -> Deliveries:
        """One fetch with a strict limit."""
        response = self.call("ShareFetch", [], MaxWaitMs=200, MinBytes=1, MaxRecords=records, BatchSize=records, ShareAcquireMode=1)
        same(response["ErrorCode"], 0)
        ranges = [one for topic in response["Responses"] for partition in topic["Partitions"] for one in partition["AcquiredRecords"]]
        return [(offset, one["DeliveryCount"]) for one in ranges for offset in range(one["FirstOffset"], one["LastOffset"] + 1)]

    def take(self, count: int) -> Deliveries:
        taken: Deliveries = []

        def has_all() -> bool:
            taken.extend(self.fetch(count - len(taken)))
            return len(taken) >= count

        until(f"{count} records have come", has_all)
        return taken

    def acknowledge(self, *batches: tuple[int, int, list[int]]) -> int:
        response = self.call("ShareAcknowledge", list(batches))
        return int(response["ErrorCode"] or response["Responses"][0]["Partitions"][0]["ErrorCode"])


def first(offsets: range) -> Deliveries:
    return [(offset, 1) for offset in offsets]


def refusals(bootstrap: str) -> None:
    """bad ranges, stale epochs and lost sessions get their errors and change nothing"""
    queue = Queue(bootstrap, "refusals")
    queue.produce(["accept"] * 20)
    a, b = RawMember(queue), RawMember(queue)
    same(a.call("ShareAcknowledge", [], ShareSessionEpoch=1)["ErrorCode"], SESSION_NOT_FOUND)
    same(a.call("ShareFetch", [(0, 0, [ACCEPT])])["ErrorCode"], INVALID_REQUEST)
    same((a.take(5), b.take(5)), (first(range(5)), first(range(5, 10))))
    errors = [a.call(api, [], ShareSessionEpoch=epoch)["ErrorCode"] for api, epoch in [("ShareFetch", 999), ("ShareAcknowledge", 0)]]
    same(errors, [INVALID_SESSION_EPOCH] * 2)
    malformed: list[list[tuple[int, int, list[int]]]]
    malformed = [[(3, 1, [ACCEPT])], [(0, 2, [ACCEPT] * 2)], [(0, 0, [9])], [(0, 0, [])], [(2, 3, [ACCEPT]), (0, 1, [ACCEPT])], [(50, 60, [ACCEPT])]]
    same([a.acknowledge(*batches) for batches in malformed], [INVALID_REQUEST] * len(malformed))
    same(a.acknowledge((0, 6, [ACCEPT])), INVALID_RECORD_STATE)
    same(a.acknowledge((0, 4, [ACCEPT, ACCEPT, RELEASE, REJECT, ACCEPT])), 0)
    same(a.acknowledge((4, 4, [ACCEPT])), INVALID_RECORD_STATE)
    until("the lag leaves finished records out", lambda: queue.lag() == [16])
    same(a.acknowledge((0, 0, [RELEASE])), 0)
    b.connection.socket.close()
    until("the closed connection's records return", lambda: (5, 2) in a.fetch())
    reset = a.connection.call("AlterShareGroupOffsets", 0, GroupId=queue.name, Topics=[dict(TopicName=queue.name, Partitions=[{}])])
    same(reset["ErrorCode"], NON_EMPTY_GROUP)
    commit = a.connection.call("OffsetCommit", 9, GroupId=queue.name, Topics=[dict(Name=queue.name, Partitions=[{}])])
    same(commit["Topics"][0]["Partitions"][0]["ErrorCode"], GROUP_ID_NOT_FOUND)


def window(bootstrap: str) -> None:
    """one record holds a full window until its lock expires"""
    queue = Queue(bootstrap, "window", settings={"share.partition.max.record.locks": 100, "share.record.lock.duration.ms": 5000})
    queue.produce(["accept"] * 100)
    queue.produce(["accept"] * 50)
    member = RawMember(queue)
    same(member.take(100), first(range(100)))
    same(member.acknowledge((1, 99, [ACCEPT])), 0)
    same(member.take(1), [(0, 2)])
    same(member.acknowledge((0, 0, [ACCEPT])), 0)
    same(member.take(50), first(range(100, 150)))


def rotation(bootstrap: str) -> None:
    """each partition gets its turn, however many acknowledgements lie between the fetches"""
    queue = Queue(bootstrap, "rotation", partitions=4)
    for partition in range(4):
        queue.produce(["accept"] * 100, partition)
    member = RawMember(queue)
    topics = [dict(TopicId=queue.topic_id, Partitions=[dict(PartitionIndex=index) for index in range(4)])]
    served: set[int] = set()

    def fetch_and_acknowledge() -> bool:
        response = member.call("ShareFetch", [], Topics=topics, MaxWaitMs=200, MinBytes=1, MaxRecords=1, BatchSize=1, ShareAcquireMode=1)
        served.update(it["PartitionIndex"] for topic in response["Responses"] for it in topic["Partitions"] if it["AcquiredRecords"])
        same(member.call("ShareAcknowledge", [], Topics=[])["ErrorCode"], 0)
        return len(served) == 4

    until("each partition has begun", fetch_and_acknowledge)
    served.clear()
    same([fetch_and_acknowledge() for _ in range(4)][-1], True)


def starts(bootstrap: str) -> None:
    """a new group starts at the latest offset; a reset and deleted records move it"""
    queue = Queue(bootstrap, "starts", settings={"share.auto.offset.reset": "latest"})
    queue.produce(["old"] * 10)
    member = RawMember(queue)

    def first_new() -> Deliveries:
        taken = member.fetch(1)
        queue.produce(["new"])
        return taken

    assert until("a new record has come", first_new)[0][0] >= 10
    member.leave()
    topics = [dict(TopicName=queue.name, Partitions=[dict(StartOffset=3)])]
    same(queue.admin.call("AlterShareGroupOffsets", 0, GroupId=queue.name, Topics=topics)["ErrorCode"], 0)
    member = RawMember(queue)
    same(member.take(2), first(range(3, 5)))
    same(member.acknowledge((3, 4, [ACCEPT])), 0)
    queue.admin.call("DeleteRecords", 2, Topics=[dict(Name=queue.name, Partitions=[dict(Offset=8)])], TimeoutMs=30_000)
    same(member.take(1), [(8, 1)])


def isolation(bootstrap: str) -> None:
    """read_committed skips aborted records and waits for open transactions"""
    queue = Queue(bootstrap, "isolation", settings={"share.isolation.level": "read_committed"})
    producer = confluent_kafka.Producer({"bootstrap.servers": bootstrap, "transactional.id": queue.name, "log_level": 2})
    producer.init_transactions(60)
    for end in [producer.abort_transaction, producer.commit_transaction, None]:
        producer.begin_transaction()
        for _ in range(3):
            producer.produce(queue.name, b"accept", partition=0)
        producer.flush(60)
        if end:
            end(60)
    member = RawMember(queue)
    # Kafka also lends the offsets of markers, which its clients acknowledge as gaps.
    markers, taken = {3, 7, 11}, set[int]()

    def has(offset: int) -> bool:
        taken.update(offset for offset, _ in member.fetch() if offset not in markers)
        return offset in taken

    until("the committed records have come", lambda: has(6))
    same((has(8), taken), (False, {4, 5, 6}))
    producer.commit_transaction(60)
    until("the last transaction has come", lambda: has(10))
    same(taken, {4, 5, 6, 8, 9, 10})


def dead_letters(bootstrap: str) -> None:
    """rejected and undeliverable records become dead letters"""
    queue = Queue(bootstrap, "letters", settings={"share.delivery.count.limit": 2})
    queue.create(f"dlq.{queue.name}", settings={"errors.deadletterqueue.group.enable": "true"})
    queue.configure({"errors.deadletterqueue.topic.name": f"dlq.{queue.name}", "errors.deadletterqueue.copy.record.enable": "true"})
    queue.produce(["a", "b", "c"])
    member = RawMember(queue)
    same(member.take(3), first(range(3)))
    same(member.acknowledge((0, 2, [ACCEPT, REJECT, RELEASE])), 0)
    same(member.take(1), [(2, 2)])
    same(member.acknowledge((2, 2, [RELEASE])), 0)
    until("all records are finished", lambda: queue.lag() == [0])
    consumer = confluent_kafka.Consumer({"bootstrap.servers": bootstrap, "group.id": f"{queue.name}-reader", "enable.auto.commit": False})
    consumer.assign([confluent_kafka.TopicPartition(f"dlq.{queue.name}", 0, 0)])
    letters = sorted((one.value(), one.key(), dict(one.headers())) for one in consumer.consume(2, 30))
    consumer.close()

    def letter(value: bytes, offset: int, deliveries: int, message: str) -> object:
        headers = {"topic": queue.name, "partition": 0, "offset": offset, "group": queue.name, "delivery.count": deliveries, "message": message}
        return value, b"key", {f"__dlq.errors.{name}": str(text).encode() for name, text in headers.items()}

    same(letters, [letter(b"b", 1, 1, "Offset rejected by client."), letter(b"c", 2, 2, "Offset delivery count exceeded the threshold.")])


CASES = [refusals, window, rotation, starts, isolation, dead_letters]
