"""A copier: confluent-kafka (librdkafka); see copy_rule.py."""

import sys

import confluent_kafka as ck

import copy_rule as rule

QUIET = {"bootstrap.servers": rule.bootstrap, "log_level": 2, "reconnect.backoff.max.ms": 500}

consumer = ck.Consumer(
    QUIET
    | {
        "group.id": rule.group,
        "enable.auto.commit": False,
        "auto.offset.reset": "earliest",
        "isolation.level": "read_committed",
        "session.timeout.ms": rule.SESSION_MS,
        "heartbeat.interval.ms": rule.HEARTBEAT_MS,
        "partition.assignment.strategy": "cooperative-sticky",
    }
)
producer = ck.Producer(
    QUIET
    | {
        "transactional.id": rule.transactional_id,
        "transaction.timeout.ms": rule.TIMEOUT_MS,
        "partitioner": "murmur2_random",
        "linger.ms": 1,
    }
)


def insist(action, *arguments):
    """Retries an action while the client reports a retriable error."""
    while True:
        try:
            return action(*arguments)
        except ck.KafkaException as error:
            if not error.args[0].retriable():
                raise
            rule.say("again", error)


def rewind():
    for at in consumer.committed(consumer.assignment(), 30):
        consumer.seek(at if at.offset >= 0 else ck.TopicPartition(at.topic, at.partition, 0))


def copy(messages):
    producer.begin_transaction()
    for message in messages:
        producer.produce(rule.target, message.value(), message.key())
    if rule.aborts():
        producer.flush(30)  # otherwise few records would be written before the abort
        insist(producer.abort_transaction, 30)
        return rewind()
    try:
        positions = [at for at in consumer.position(consumer.assignment()) if at.offset >= 0]
        insist(producer.send_offsets_to_transaction, positions, consumer.consumer_group_metadata(), 30)
        insist(producer.commit_transaction, 30)
    except ck.KafkaException as error:
        if not error.args[0].txn_requires_abort():
            raise
        rule.say("aborted", error)
        insist(producer.abort_transaction, 30)
        rewind()


consumer.subscribe([rule.source])
try:
    insist(producer.init_transactions, 30)
    while not rule.stopping.is_set():
        messages = consumer.consume(rule.BATCH, 0.2)
        good = [message for message in messages if message.error() is None]
        if good:
            copy(good)
except ck.KafkaException as error:
    rule.say("a new producer is needed", error)
    sys.exit(1)
consumer.close()
