"""Reads a topic from its beginning until every record acknowledged before a given time has arrived.

    cluster_reads.py BOOTSTRAP TOPIC HISTORY NANOSECONDS SECONDS

The topic's producer is still writing HISTORY. Only Fetch is needed: while the last in-sync replica waits for others, it
does not report its log end (KIP-966, KIP-207), but it still serves committed records. Exits with 1 if records are still
missing after SECONDS.
"""

import json
import sys
import time

import confluent_kafka as ck

bootstrap, topic, history, before, seconds = sys.argv[1:]
awaited, partitions = set(), set()
with open(history, encoding="utf-8") as lines:
    for line in lines:
        if '"ack"' not in line or not line.endswith("\n"):
            continue
        ack = json.loads(line)
        partitions.add(ack["partition"])
        if ack["time_ns"] < int(before):
            awaited.add(ack["value"])
total = len(awaited)
consumer = ck.Consumer({"bootstrap.servers": bootstrap, "group.id": "unused-by-assignment", "enable.auto.commit": False, "log_level": 0})
consumer.assign([ck.TopicPartition(topic, p, 0) for p in partitions])
deadline = time.monotonic() + float(seconds)
while awaited and time.monotonic() < deadline:
    awaited -= {m.value().decode() for m in consumer.consume(1000, timeout=0.2) if not m.error()}
consumer.close()
print(f"{total - len(awaited)} of {total} acknowledged records")
sys.exit(1 if awaited or not total else 0)
