"""Kafka's own tools on a cluster that runs: settings of brokers, and replicas that move under a throttle; see
scripts/clients/steering.

steering_suite.py LIB HOST:PORT,…
"""

import json
import os
import sys
import tempfile
import time

import confluent_kafka as ck
import kafka_tools
from kafka_tools import check

LIB, BOOTSTRAP = sys.argv[1:3]
TOPIC, PARTITIONS = f"moved-{int(time.time())}", 2
# The amount to copy and the rate. The copy takes far longer than a JVM needs to start.
BYTES, SLOW, FAST = 12_000_000, 300_000, 100_000_000
BEGUN = time.monotonic()


def configs(*arguments):
    return kafka_tools.tool(LIB, BOOTSTRAP, "kafka-configs", "--entity-type", *arguments)


def reassign(plan, *arguments):
    return kafka_tools.tool(LIB, BOOTSTRAP, "kafka-reassign-partitions", "--reassignment-json-file", plan, *arguments)


def produce(count, size):
    """How many records were refused, and with which errors."""
    refused = []
    producer = ck.Producer({"bootstrap.servers": BOOTSTRAP, "acks": "all", "message.max.bytes": 2_000_000, "linger.ms": 5})
    for n in range(count):
        producer.produce(TOPIC, os.urandom(size), partition=n % PARTITIONS, on_delivery=lambda error, _: error and refused.append(error.name()))
        producer.poll(0)
    left = producer.flush(60)
    return refused + ["not answered"] * left


def settings_of_brokers():
    everybody, first = ["brokers", "--entity-default"], ["brokers", "--entity-name", 1]
    output = configs(*everybody, "--alter", "--add-config", "message.max.bytes=20000")
    check("kafka-configs --alter --entity-default", "Completed updating default config for brokers in the cluster" in output, output)
    output = configs(*everybody, "--describe")
    check("… --describe", "message.max.bytes=20000" in output and "DYNAMIC_DEFAULT_BROKER_CONFIG" in output, output)
    refused = produce(2, 30_000)
    check("a batch that is longer now is refused", refused == ["MSG_SIZE_TOO_LARGE"] * 2, str(refused))
    output = configs(*first, "--alter", "--add-config", "message.max.bytes=40000,background.threads=4")
    check("kafka-configs --alter --entity-name", "Completed updating config for broker 1." in output, output)
    output = configs(*first, "--describe")
    right = "DYNAMIC_BROKER_CONFIG:message.max.bytes=40000, DYNAMIC_DEFAULT_BROKER_CONFIG:message.max.bytes=20000" in output
    check("… --describe tells where each value comes from", right and "background.threads=4" in output, output)
    refused = produce(2, 30_000)
    check("the broker's own counts before that of all", refused == [], str(refused))
    output = configs(*first, "--alter", "--add-config", "log.dirs=/tmp")
    check("… refuses what is fixed", "Cannot update these configs dynamically" in output, output)
    configs(*first, "--alter", "--delete-config", "message.max.bytes,background.threads")
    configs(*everybody, "--alter", "--delete-config", "message.max.bytes")
    output = configs(*everybody, "--describe") + configs(*first, "--describe")
    check("… --delete-config", "message.max.bytes" not in output and "background.threads" not in output, output)


def throttled_reassignment(plan):
    refused = produce(BYTES // 10_000, 10_000)
    check(f"{BYTES} bytes are there", not refused, str(refused[:3]))
    output = reassign(plan, "--execute", "--throttle", SLOW)
    right = f"The inter-broker throttle limit was set to {SLOW} B/s" in output
    check("kafka-reassign-partitions --execute --throttle", right and "Successfully started partition reassignments" in output, output)
    output = reassign(plan, "--verify")
    check("… --verify while it is slow", output.count("still in progress") == PARTITIONS, output)
    output = configs("topics", "--entity-name", TOPIC, "--describe") + configs("brokers", "--entity-name", 1, "--describe")
    check("the throttles are told", f"leader.replication.throttled.rate={SLOW}" in output and "throttled.replicas=0:1" in output, output)
    output = reassign(plan, "--execute", "--additional", "--throttle", FAST)
    check("… --additional raises the rate", f"The inter-broker throttle limit was set to {FAST} B/s" in output, output)
    deadline = time.monotonic() + 40
    while "still in progress" in output or "is completed" not in output:
        if time.monotonic() > deadline:
            break
        output = reassign(plan, "--verify")
    check("… --verify when it is done", output.count("is completed") == PARTITIONS, output)
    right = "Clearing broker-level throttles" in output and "Clearing topic-level throttles" in output
    check("… which takes the throttles back", right and "Error" not in output and "Exception" not in output, output)
    output = configs("topics", "--entity-name", TOPIC, "--describe") + configs("brokers", "--describe")
    check("nothing is left of them", "throttled" not in output, output)


output = kafka_tools.tool(LIB, BOOTSTRAP, "kafka-topics", "--create", "--topic", TOPIC, "--replica-assignment", ",".join(["1:2"] * PARTITIONS))
check("kafka-topics --create --replica-assignment", f"Created topic {TOPIC}." in output, output)
settings_of_brokers()
with tempfile.NamedTemporaryFile("w", suffix=".json") as plan:
    moves = [{"topic": TOPIC, "partition": p, "replicas": [1, 3]} for p in range(PARTITIONS)]
    json.dump({"version": 1, "partitions": moves}, plan)
    plan.flush()
    throttled_reassignment(plan.name)
print(f"     tools: {time.monotonic() - BEGUN:.1f} s")
