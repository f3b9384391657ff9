"""A consumer that processes each record exactly once: it commits its results and its offsets together.

    exactly_once.py BOOTSTRAP TOPIC RESULTS [HALF_WAY COUNT]

Processing writes the record to the topic RESULTS. If the consumer dies before the commit, readers of committed data
never see those results. With HALF_WAY it pauses there after COUNT records, writes that file, and waits to be killed.
"""

import sys
import time

from confluent_kafka import Consumer, Producer

bootstrap, topic, results = sys.argv[1:4]
half_way, count = (sys.argv[4], int(sys.argv[5])) if len(sys.argv) > 4 else (None, None)

consumer = Consumer(
    {
        "bootstrap.servers": bootstrap,
        "group.id": f"{topic}-readers",
        "enable.auto.commit": False,
        "auto.offset.reset": "earliest",
        "session.timeout.ms": 6000,  # so that the group does not wait long for the killed consumer
    }
)
producer = Producer({"bootstrap.servers": bootstrap, "transactional.id": f"{topic}-processor", "log_level": 3})
producer.init_transactions(30)  # aborts the previous instance's open transaction
consumer.subscribe([topic])
processed, quiet_since = 0, None
while quiet_since is None or time.monotonic() - quiet_since < 3:
    batch = consumer.consume(20, timeout=0.5)
    if not batch:
        if consumer.assignment() and quiet_since is None:
            quiet_since = time.monotonic()
        continue
    quiet_since = None
    producer.begin_transaction()
    for message in batch:
        producer.produce(results, message.value(), message.key())
        processed += 1
    producer.flush()
    if half_way and processed >= count:
        with open(half_way, "w") as told:
            told.write(f"after {processed} records, before the commit of the last {len(batch)}")
        time.sleep(3600)
    read = [at for at in consumer.position(consumer.assignment()) if at.offset >= 0]
    producer.send_offsets_to_transaction(read, consumer.consumer_group_metadata())
    producer.commit_transaction()  # results and offsets, all or none
consumer.close()
