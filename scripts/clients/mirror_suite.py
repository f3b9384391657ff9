"""MirrorMaker 2 from one cluster to another, killed on the way; see scripts/clients/mirror.

mirror_suite.py LIB SOURCE TARGET [--keep]
"""

import os
import subprocess
import tempfile
import threading
import time

import confluent_kafka as ck
from confluent_kafka.admin import AclBinding, AclBindingFilter
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, NewTopic, ResourceType
from connect_suite import JAVA, arguments, carry_out, fail, free_port, say, wait_for
from isolation import EACH, View, unfinished

PACE = 500  # records a second
LAG = 100  # offset.lag.max: a group that moves to the target may get this many records again


class MirrorMaker:
    def __init__(self, suite, number):
        self.log, path = f"{suite.out}/mirror-{number}.log", f"{suite.out}/mirror-{number}.properties"
        config = {
            "clusters": f"{suite.here}, {suite.there}",
            f"{suite.here}.bootstrap.servers": suite.options.source,
            f"{suite.there}.bootstrap.servers": suite.options.target,
            f"{suite.here}->{suite.there}.enabled": "true",
            f"{suite.there}->{suite.here}.emit.heartbeats.enabled": "false",
            "topics": ", ".join(suite.topics),
            "groups": suite.group,
            # Exactly once: workers talk to each other, and transactions of the source's producers count.
            f"{suite.there}.exactly.once.source.support": "enabled",
            f"{suite.here}.consumer.isolation.level": "read_committed",
            "dedicated.mode.enable.internal.rest": "true",
            "listeners": f"http://127.0.0.1:{free_port()}",
            # A transaction lasts long enough to be hit.
            f"{suite.here}->{suite.there}.transaction.boundary": "interval",
            f"{suite.here}->{suite.there}.transaction.boundary.interval.ms": 3000,
            # By default these take between one and ten minutes.
            "sync.group.offsets.enabled": "true",
            "sync.group.offsets.interval.seconds": 1,
            "emit.checkpoints.interval.seconds": 1,
            "sync.topic.configs.interval.seconds": 2,
            "sync.topic.acls.interval.seconds": 2,
            f"{suite.there}.scheduled.rebalance.max.delay.ms": 0,
            f"{suite.there}.session.timeout.ms": 6000,
            f"{suite.there}.heartbeat.interval.ms": 1000,
            "plugin.discovery": "service_load",
            f"{suite.there}.plugin.discovery": "service_load",
            "offset.storage.partitions": 5,
        }
        for name in ("", "checkpoints.topic.", "heartbeats.topic.", "offset-syncs.topic.", "config.storage.", "offset.storage.", "status.storage."):
            config[f"{name}replication.factor"] = 1
        with open(path, "w") as out:
            out.writelines(f"{name}={value}\n" for name, value in config.items())
        words = [*JAVA, "-Xmx384m", "-cp", f"{suite.options.lib}/*", "org.apache.kafka.connect.mirror.MirrorMaker", path]
        self.process = subprocess.Popen(words, stdout=open(self.log, "w"), stderr=subprocess.STDOUT)


class Suite:
    def __init__(self, options):
        self.options, self.workers = options, []
        self.out = tempfile.mkdtemp(prefix="ringbolt-mirror.")
        stamp = f"{int(time.time())}-{os.getpid()}"
        self.here, self.there = f"here-{stamp}", f"there-{stamp}"
        self.orders, self.accounts, self.group = f"orders-{stamp}", f"accounts-{stamp}", f"readers-{stamp}"
        self.topics = {
            self.orders: NewTopic(self.orders, 3, 1, config={"retention.ms": "7200000"}),
            self.accounts: NewTopic(self.accounts, 1, 1, config={"cleanup.policy": "compact", "min.compaction.lag.ms": "600000"}),
        }
        self.written = {name: [[] for _ in range(topic.num_partitions)] for name, topic in self.topics.items()}
        self.count, self.enough, self.begun = 0, threading.Event(), int(time.time() * 1000)
        settings = {"bootstrap.servers": options.source, "enable.idempotence": True, "log_level": 2}
        self.producer = ck.Producer(settings)
        self.source, self.target = (AdminClient({"bootstrap.servers": at, "log_level": 2}) for at in (options.source, options.target))

    def write(self, records):
        for n in range(self.count, self.count + records):
            stamp = self.begun + n
            key = f"account-{n % 40}".encode()
            order = (None if n % 50 == 7 else key, f"order {n}".encode(), [("n", str(n).encode())] if n % 3 == 0 else None, stamp)
            account = (key, None if n % 41 == 11 else f"balance {n}".encode(), None, stamp)
            for topic, partition, record in ((self.orders, n % 3, order), (self.accounts, 0, account)):
                self.written[topic][partition].append(record)
                self.producer.produce(topic, record[1], record[0], partition, headers=record[2], timestamp=record[3])
        self.count += records
        if self.producer.flush(30):
            fail("the records were not written")

    def keep_writing(self):
        while not self.enough.wait(50 / PACE):
            self.write(50)

    def consume(self, bootstrap, topic, wanted):
        """As a member of the group, until it has them all; commits, and leaves."""
        settings = {"bootstrap.servers": bootstrap, "group.id": self.group, "auto.offset.reset": "earliest"}
        consumer = ck.Consumer(settings | {"enable.auto.commit": False, "log_level": 2})
        consumer.subscribe([topic])
        got, deadline = [], time.monotonic() + 30
        while not wanted <= {message.value() for message in got}:
            got += [message for message in consumer.consume(5000, 0.2) if message.error() is None]
            if time.monotonic() > deadline:
                fail(f"the group got {len(got)} records of {topic} within 30 s, and not all of {len(wanted)}")
        consumer.commit(asynchronous=False)
        consumer.close()
        return got

    def values(self, begin=0):
        return {f"order {n}".encode() for n in range(begin, self.count)}

    def again(self, view):
        """How many records lie behind the offsets that the group has on the other side, by partition."""
        request = ck.ConsumerGroupTopicPartitions(self.group, [ck.TopicPartition(f"{self.here}.{self.orders}", p) for p in range(3)])
        at = self.target.list_consumer_group_offsets([request])[self.group].result(10).topic_partitions
        view.read()
        return [sum(message.offset() >= max(place.offset, 0) for message in view.partitions[place.partition]) for place in at]

    def config(self, topic):
        resource = ConfigResource(ResourceType.TOPIC, topic)
        return {name: entry.value for name, entry in self.target.describe_configs([resource])[resource].result(10).items()}

    def acls(self, topic):
        found = self.target.describe_acls(AclBindingFilter("topic", topic, "literal", None, None, "any", "any")).result(10)
        return {(acl.principal, acl.operation.name, acl.permission_type.name) for acl in found}

    def run(self):
        for created in self.source.create_topics(list(self.topics.values())).values():
            created.result(30)
        acls = [("User:owner", "*", "all", "allow"), ("User:writer", "*", "write", "allow"), ("User:eve", "*", "read", "deny")]
        for created in self.source.create_acls([AclBinding("topic", self.orders, "literal", *acl) for acl in acls]).values():
            created.result(30)
        self.write(1500)
        self.consume(self.options.source, self.orders, self.values())
        writer = threading.Thread(target=self.keep_writing, daemon=True)
        writer.start()

        self.workers.append(MirrorMaker(self, 1))
        copies = {name: f"{self.here}.{name}" for name in self.topics}
        wait_for("the topics are on the other side", lambda: set(copies.values()) <= set(self.target.list_topics(timeout=10).topics))
        committed, everything = (View(self.options.target, copies[self.orders], 3, isolation) for isolation in EACH)
        views = {self.orders: committed, self.accounts: View(self.options.target, copies[self.accounts], 1, EACH[0])}
        complete = lambda: all(len(view.read()) >= self.count for view in views.values())
        wait_for("records are committed there, and others are not yet", lambda: committed.end() and unfinished(committed, everything) > 50)
        self.workers[0].process.kill()
        self.workers[0].process.wait()
        say(f"MirrorMaker is killed; {unfinished(committed, everything)} records were in its transaction")
        self.workers.append(MirrorMaker(self, 2))
        self.enough.set()
        writer.join()

        # The group reads everything. The target then knows its position to within offset.lag.max records.
        self.consume(self.options.source, self.orders, self.values(1500))
        wait_for("every record is on the other side", complete)
        wait_for("the group's offsets are there, too", lambda: max(self.again(committed)) <= LAG)
        change = ConfigEntry("retention.ms", "10800000", incremental_operation=AlterConfigOpType.SET)
        resource = ConfigResource(ResourceType.TOPIC, self.orders, incremental_configs=[change])
        self.source.incremental_alter_configs([resource])[resource].result(10)
        wait_for("a changed setting is there", lambda: self.config(copies[self.orders])["retention.ms"] == "10800000")
        # Only MirrorMaker may write to a copy, so it drops or weakens the grants that allow that.
        copied = {("User:owner", "READ", "ALLOW"), ("User:eve", "READ", "DENY")}
        wait_for("the ACLs are there", lambda: self.acls(copies[self.orders]) == copied)

        # The group moves from the source to the target, where it gets the records that it has not read.
        first_new = self.count
        self.write(900)
        wait_for("what is new is there", complete)
        self.workers[1].process.terminate()
        say(f"MirrorMaker ended with {self.workers[1].process.wait(30)}")
        expected = self.again(committed)
        got = self.consume(self.options.target, copies[self.orders], self.values(first_new))
        if len(got) != sum(expected):
            fail(f"the group got {len(got)} records on the other side, and not {expected}, which is what lies behind its offsets")

        aborted = len(everything.read_all()) - self.count
        for name, view in views.items():
            view.read_all()
            self.judge(name, view.partitions)
        compacted = self.config(copies[self.accounts])
        if (compacted["cleanup.policy"], compacted["min.compaction.lag.ms"]) != ("compact", "600000"):
            fail(f"the copy of the compacted topic has other settings: {compacted}")
        if aborted <= 0:
            fail("no transaction was aborted, so the kill does not show")
        print(f"ok   {2 * self.count} records of 2 topics, each once and in order, with their settings; {aborted} of the killed process were aborted")
        print(f"ok   the group went on at the other side: {self.count - first_new} new records, and {len(got) - self.count + first_new} again")

    def judge(self, topic, partitions):
        for partition, (messages, wanted) in enumerate(zip(partitions, self.written[topic])):
            got = [(m.key(), m.value(), m.headers(), m.timestamp()[1]) for m in messages]
            if got != wanted:
                at = next((at for at, pair in enumerate(zip(got, wanted)) if pair[0] != pair[1]), min(len(got), len(wanted)))
                fail(
                    f"{topic}, partition {partition}: {len(got)} records instead of {len(wanted)}; "
                    f"the first that differ: {got[at : at + 2]} instead of {wanted[at : at + 2]}"
                )


carry_out(Suite(arguments("lib", "source", "target")))
