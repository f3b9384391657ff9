"""A copier: aiokafka; see copy_rule.py. It sends the coordinator no generation, so nothing fences a copier that lost
its partitions. Only one runs at a time, and it ends when it loses them."""

import asyncio
import logging
import os
import sys

from aiokafka import AIOKafkaConsumer, AIOKafkaProducer, ConsumerRebalanceListener
from aiokafka.errors import KafkaError

import copy_rule as rule

logging.disable(logging.ERROR)  # a line for each connection that a dead broker refuses


class Ending(ConsumerRebalanceListener):
    """After a rebalance the client reads the group's offsets, and does not ask for stable ones. It would copy the records
    of an unfinished transaction again. Only a new producer waits for that transaction to end."""

    def on_partitions_revoked(self, revoked):
        if revoked and not rule.stopping.is_set():
            rule.say("a new producer is needed", "the group rebalances")
            os._exit(1)  # the client would swallow an exception

    def on_partitions_assigned(self, assigned):
        pass


async def rewind(consumer):
    for partition in consumer.assignment():
        consumer.seek(partition, await consumer.committed(partition) or 0)


async def copy(consumer, producer, batch):
    await producer.begin_transaction()
    sent = [await producer.send(rule.target, r.value, r.key) for records in batch.values() for r in records]
    if rule.aborts():
        await producer.abort_transaction()
        # A record that was aborted before it was sent fails with an error.
        await asyncio.gather(*sent, return_exceptions=True)
        return await rewind(consumer)
    await asyncio.gather(*sent)
    offsets = {partition: records[-1].offset + 1 for partition, records in batch.items()}
    await producer.send_offsets_to_transaction(offsets, rule.group)
    await producer.commit_transaction()


async def main():
    consumer = AIOKafkaConsumer(
        bootstrap_servers=rule.bootstrap,
        group_id=rule.group,
        enable_auto_commit=False,
        auto_offset_reset="earliest",
        isolation_level="read_committed",
        session_timeout_ms=rule.SESSION_MS,
        heartbeat_interval_ms=rule.HEARTBEAT_MS,
    )
    producer = AIOKafkaProducer(
        bootstrap_servers=rule.bootstrap,
        transactional_id=rule.transactional_id,
        transaction_timeout_ms=rule.TIMEOUT_MS,
        linger_ms=1,
    )
    await producer.start()
    consumer.subscribe([rule.source], listener=Ending())
    await consumer.start()
    while not rule.stopping.is_set():
        batch = await consumer.getmany(timeout_ms=200, max_records=rule.BATCH)
        if batch:
            await copy(consumer, producer, batch)
    await consumer.stop()
    await producer.stop()


try:
    asyncio.run(main())
except KafkaError as error:
    rule.say("a new producer is needed", error)
    sys.exit(1)
