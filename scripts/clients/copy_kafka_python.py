"""A copier: kafka-python; see copy_rule.py."""

import sys

from kafka import KafkaConsumer, KafkaProducer
from kafka.errors import KafkaError
from kafka.structs import OffsetAndMetadata

import copy_rule as rule

consumer = KafkaConsumer(
    bootstrap_servers=rule.bootstrap.split(","),
    group_id=rule.group,
    enable_auto_commit=False,
    auto_offset_reset="earliest",
    isolation_level="read_committed",
    session_timeout_ms=rule.SESSION_MS,
    heartbeat_interval_ms=rule.HEARTBEAT_MS,
)
producer = KafkaProducer(
    bootstrap_servers=rule.bootstrap.split(","),
    transactional_id=rule.transactional_id,
    transaction_timeout_ms=rule.TIMEOUT_MS,
    linger_ms=1,
)


def rewind():
    for partition in consumer.assignment():
        consumer.seek(partition, consumer.committed(partition) or 0)


def copy(batch):
    producer.begin_transaction()
    for records in batch.values():
        for record in records:
            producer.send(rule.target, record.value, record.key)
    if rule.aborts():
        producer.flush()  # otherwise no record would be written before the abort
        producer.abort_transaction()
        return rewind()
    offsets = {partition: OffsetAndMetadata(records[-1].offset + 1, "", -1) for partition, records in batch.items()}
    producer.send_offsets_to_transaction(offsets, consumer.group_metadata())
    producer.commit_transaction()


# The client forgets a rebalance if a poll ends before the sync response. So polls are long, and the client learns of
# the topic first.
consumer.partitions_for_topic(rule.source)
consumer.subscribe([rule.source])
try:
    producer.init_transactions()
    while not rule.stopping.is_set():
        batch = consumer.poll(timeout_ms=1000, max_records=rule.BATCH)
        if batch:
            copy(batch)
except KafkaError as error:
    rule.say("a new producer is needed", error)
    sys.exit(1)
consumer.close()
producer.close()
