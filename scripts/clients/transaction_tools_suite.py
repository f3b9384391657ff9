"""Kafka's own tool on transactions, each run a JVM of its own; see scripts/clients/transaction_tools.

transaction_tools_suite.py LIB BOOTSTRAP
"""

import os
import subprocess
import sys
import time

import confluent_kafka as ck
from confluent_kafka.admin import AdminClient, NewTopic

LIB, BOOTSTRAP = sys.argv[1:3]
TOPIC = f"tools-{int(time.time())}-{os.getpid()}"
ID = f"{TOPIC}-id"


def tool(*arguments):
    """The tool's output on both streams."""
    java = ["java", "-Xmx128m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-Dorg.slf4j.simpleLogger.defaultLogLevel=error"]
    java += ["-cp", f"{LIB}/*", "org.apache.kafka.tools.TransactionsCommand", "--bootstrap-server", BOOTSTRAP]
    done = subprocess.run([*java, *map(str, arguments)], capture_output=True, text=True, timeout=120)
    return done.stdout + done.stderr


def row(output, word):
    """The row of a table that has this word, by the names of its columns."""
    lines = [line.split() for line in output.splitlines()]
    found = next((line for line in lines if word in line), None)
    return dict(zip(next(line for line in lines if line), found)) if found else {}


def check(what, right, output):
    if not right:
        raise SystemExit(f"FAIL kafka-transactions: {what}; it said:\n{output[-2500:]}")
    print(f"ok   kafka-transactions: {what}", flush=True)


def committed(expected):
    """How many committed records a reader gets, after waiting for so many."""
    settings = {"bootstrap.servers": BOOTSTRAP, "group.id": TOPIC, "isolation.level": "read_committed"}
    reader = ck.Consumer(settings)
    reader.assign([ck.TopicPartition(TOPIC, 0, 0)])
    found, until = 0, time.monotonic() + 15
    while found < expected and time.monotonic() < until:
        found += sum(message.error() is None for message in reader.consume(100, 0.5))
    reader.close()
    return found


admin = AdminClient({"bootstrap.servers": BOOTSTRAP})
admin.create_topics([NewTopic(TOPIC, 1)])[TOPIC].result(30)
TIMEOUT_MS = 600_000  # longer than all of this takes
producer = ck.Producer({"bootstrap.servers": BOOTSTRAP, "transactional.id": ID, "transaction.timeout.ms": TIMEOUT_MS, "log_level": 2})
producer.init_transactions(30)
producer.begin_transaction()
producer.produce(TOPIC, "never to be seen")
producer.flush(30)
# A reader of committed data waits behind the open transaction.
plain = ck.Producer({"bootstrap.servers": BOOTSTRAP})
plain.produce(TOPIC, "to be seen")
plain.flush(30)

output = tool("list")
check("list shows an open transaction", row(output, ID).get("TransactionState") == "Ongoing", output)
output = tool("describe", "--transactional-id", ID)
about = row(output, ID)
check("describe tells its partitions", about.get("TopicPartitions") == f"{TOPIC}-0", output)
output = tool("describe-producers", "--topic", TOPIC, "--partition", 0)
writer = row(output, about["ProducerId"])
check("describe-producers tells where it begins", writer.get("CurrentTransactionStartOffset") == "0", output)
output = tool("find-hanging", "--topic", TOPIC, "--max-transaction-timeout", 15)
check("find-hanging: its coordinator knows of it", about["ProducerId"] not in output, output)
output = tool("abort", "--topic", TOPIC, "--partition", 0, "--start-offset", 0)
output += tool("describe-producers", "--topic", TOPIC, "--partition", 0)
writer = row(output[output.rfind("ProducerId") :], about["ProducerId"])
check("abort ends it in its partition", writer.get("CurrentTransactionStartOffset") == "None", output)
check("readers of committed data get on", committed(1) == 1, output)
