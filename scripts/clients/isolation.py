"""A topic as readers of committed data see it, and as readers of everything do."""

import time

import confluent_kafka as ck

EACH = ("read_committed", "read_uncommitted")


class View:
    """The records that one kind of reader has received from a topic, from its beginning."""

    def __init__(self, bootstrap, topic, partitions, isolation):
        self.consumer = ck.Consumer(
            {
                "bootstrap.servers": bootstrap,
                "group.id": "nobody",
                "enable.auto.commit": False,
                "isolation.level": isolation,
                # A request for the end offset waits behind the fetch.
                "fetch.wait.max.ms": 50,
                "log_level": 2,
            }
        )
        self.places = [ck.TopicPartition(topic, p, 0) for p in range(partitions)]
        self.consumer.assign(self.places)
        self.partitions = [[] for _ in self.places]

    def read(self):
        """The records received so far, partition after partition."""
        while batch := self.consumer.consume(5000, 0.2):
            for message in batch:
                if message.error() is None:
                    self.partitions[message.partition()].append(message)
        return [message for messages in self.partitions for message in messages]

    def read_all(self):
        """Goes on until nothing has come for a second."""
        got, silent = len(self.read()), time.monotonic()
        while time.monotonic() < silent + 1:
            if len(self.read()) > got:
                got, silent = len(self.read()), time.monotonic()
        return self.read()

    def end(self):
        return sum(self.consumer.get_watermark_offsets(place, 10)[1] for place in self.places)


def unfinished(committed, everything):
    """The number of records in open transactions. In this query order, one that ends meanwhile does not count."""
    end = everything.end()
    return end - committed.end()
