"""Kafka's own command-line tools, each a JVM of its own, as a person runs them."""

import atexit
import os
import shutil
import subprocess
import tempfile

CLASSES = {
    "kafka-acls": "org.apache.kafka.tools.AclCommand",
    "kafka-configs": "org.apache.kafka.tools.ConfigCommand",
    "kafka-console-consumer": "org.apache.kafka.tools.consumer.ConsoleConsumer",
    "kafka-consumer-groups": "org.apache.kafka.tools.consumer.group.ConsumerGroupCommand",
    "kafka-delegation-tokens": "org.apache.kafka.tools.DelegationTokenCommand",
    "kafka-reassign-partitions": "org.apache.kafka.tools.reassign.ReassignPartitionsCommand",
    "kafka-console-share-consumer": "org.apache.kafka.tools.consumer.ConsoleShareConsumer",
    "kafka-share-consumer-perf-test": "org.apache.kafka.tools.ShareConsumerPerformance",
    "kafka-share-groups": "org.apache.kafka.tools.consumer.group.ShareGroupCommand",
    "kafka-verifiable-share-consumer": "org.apache.kafka.tools.VerifiableShareConsumer",
    "kafka-topics": "org.apache.kafka.tools.TopicCommand",
}
ARCHIVE = f"{tempfile.mkdtemp(prefix='ringbolt-tools.')}/classes.jsa"
atexit.register(shutil.rmtree, os.path.dirname(ARCHIVE), ignore_errors=True)


def tool(lib, bootstrap, name, *arguments):
    """The tool's output on both streams: Kafka's tools put errors on either."""
    java = ["java", "-Xmx128m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-Xshare:auto", "-Xlog:cds=off", "-Xlog:cds+dynamic=off"]
    # Most of the time of forty JVMs is loading the same classes: the first leaves them for the others.
    java.append(f"-XX:{'SharedArchiveFile' if os.path.exists(ARCHIVE) else 'ArchiveClassesAtExit'}={ARCHIVE}")
    java += ["-Dorg.slf4j.simpleLogger.defaultLogLevel=error", "-cp", f"{lib}/*", CLASSES[name], "--bootstrap-server", bootstrap]
    done = subprocess.run([*java, *map(str, arguments)], capture_output=True, text=True, timeout=120)
    return done.stdout + done.stderr


def check(what, right, output):
    if not right:
        raise SystemExit(f"FAIL tools: {what}; it said:\n{output[-2500:]}")
    print(f"ok   tools: {what}", flush=True)
