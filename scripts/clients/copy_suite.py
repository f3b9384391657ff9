"""Has one client's copiers copy a topic exactly once while they are killed, and checks the committed output.

    copy_suite.py --bootstrap HOST:PORT --launcher PROGRAM --records N [--copiers N] [--hold FILE]   (see scripts/clients/copy)

PROGRAM takes the arguments of copy_rule.py and stays the same process. Each input record must be in the output once, in
order per key. A reader of uncommitted data must also see some aborted records, or the run tested nothing.
"""

import argparse
import os
import subprocess
import sys
import threading
import time
from pathlib import Path

import confluent_kafka as ck
from confluent_kafka.admin import AdminClient, NewTopic

PARTITIONS = 4
KEYS = 97
PATIENCE = 120  # seconds without progress; only detects a hang
# Seconds without progress after which copiers are killed and started again, while brokers die (--hold). Two libraries hang then
# without asking a broker: kafka-python 3.0.12 drops a transactional request whose coordinator it cannot reach, and librdkafka
# 2.12 waits for a group coordinator whose handle it has given up. A broker that hangs still runs into PATIENCE.
STALL = 12
QUIET = {"log_level": 2, "reconnect.backoff.max.ms": 500}


class Copier:
    """A process that is started again when it gives up, as a supervisor would."""

    def __init__(self, suite, number):
        self.suite, self.name, self.starts = suite, f"{suite.stem}-copier-{number}", 0
        self.start()

    def start(self):
        self.starts += 1
        s = self.suite
        words = [s.options.launcher, s.options.bootstrap, s.source, s.target, s.group, self.name]
        self.process = subprocess.Popen(words, stdin=subprocess.PIPE)

    def look(self):
        if self.process.poll() is not None:
            time.sleep(0.5)
            self.start()

    def kill(self):
        self.process.kill()
        self.process.wait()

    def stop(self):
        if self.suite.options.hold:
            return self.kill()  # see STALL
        self.process.stdin.close()
        try:
            self.process.wait(40)
        except subprocess.TimeoutExpired:
            self.process.kill()
            return f"{self.name} did not end when it was told to"
        return None


class Reader(threading.Thread):
    """Reads the output as it comes, only what is committed or all of it."""

    def __init__(self, suite, isolation):
        super().__init__(daemon=True)
        self.records, self.done, self.changed = [], threading.Event(), time.monotonic()
        settings = {
            "bootstrap.servers": suite.options.bootstrap,
            "group.id": f"{suite.group}-{isolation}",
            "enable.auto.commit": False,
            "isolation.level": isolation,
        }
        self.consumer = ck.Consumer(settings | QUIET)
        self.consumer.assign([ck.TopicPartition(suite.target, p, 0) for p in range(PARTITIONS)])
        self.start()

    def run(self):
        while not self.done.is_set():
            for message in self.consumer.consume(500, 0.2):
                if message.error() is None:
                    self.records.append((message.partition(), message.offset(), message.key(), message.value()))
                    self.changed = time.monotonic()
        self.consumer.close()


class Suite:
    def __init__(self, options):
        self.options = options
        self.stem = f"copy-{options.client}-{int(time.time())}-{os.getpid()}"
        self.source, self.target, self.group = f"{self.stem}-in", f"{self.stem}-out", f"{self.stem}-group"

    def create(self):
        admin = AdminClient({"bootstrap.servers": self.options.bootstrap, **QUIET})
        topics = [NewTopic(name, PARTITIONS, self.options.replicas) for name in (self.source, self.target)]
        for created in admin.create_topics(topics, operation_timeout=30).values():
            created.result(60)

    def produce(self, numbers):
        settings = {"enable.idempotence": True, "acks": "all", "linger.ms": 5, "partitioner": "murmur2_random"}
        producer = ck.Producer({"bootstrap.servers": self.options.bootstrap, **QUIET, **settings})
        for n in numbers:
            producer.produce(self.source, str(n), f"key-{n % KEYS}")
            producer.poll(0)
        if producer.flush(60):
            sys.exit("FAIL the input was not written")

    def later(self):
        """The second half of the input; then, with --hold, 20 records a second until the file is gone."""
        yield from range(self.expected // 2, self.expected)
        if self.options.hold:
            Path(self.options.hold).touch()
            while os.path.exists(self.options.hold):
                self.expected += 5
                yield from range(self.expected - 5, self.expected)
                time.sleep(0.25)

    def run(self):
        begin = time.monotonic()
        self.create()
        records = self.expected = self.options.records
        self.produce(range(records // 2))
        readers = {isolation: Reader(self, isolation) for isolation in ("read_committed", "read_uncommitted")}
        committed = readers["read_committed"]
        copiers = [Copier(self, n) for n in range(self.options.copiers)]
        killed, stalls, restarted = 0, 0, begin
        rest = threading.Thread(target=self.produce, args=(self.later(),), daemon=True)
        while (rest.is_alive() or len(committed.records) < self.expected) and time.monotonic() - committed.changed < PATIENCE:
            time.sleep(0.1)
            # One after the other, each in the middle of its work.
            if killed < 2 and len(committed.records) > (killed + 1) * records // 4:
                copiers[killed % len(copiers)].kill()
                killed += 1
                if killed == 1:
                    rest.start()
            if self.options.hold and killed and time.monotonic() - max(committed.changed, restarted) > STALL * (stalls + 1):
                print(f"     {self.options.client} stands still: its copiers are started again")
                stalls, restarted = stalls + 1, time.monotonic()
                for copier in copiers:
                    copier.kill()
            for copier in copiers:
                copier.look()
        if rest.is_alive():
            rest.join(60)
        faults = [fault for fault in (copier.stop() for copier in copiers) if fault]
        # Any duplicate would have arrived by now: the last transactions have ended.
        time.sleep(1)
        for reader in readers.values():
            reader.done.set()
            reader.join(20)
        faults += judge(committed.records, self.expected)
        aborted = len(readers["read_uncommitted"].records) - len(committed.records)
        if aborted <= 0:
            faults.append("no aborted record was written: nothing was tried")
        for fault in faults[:10]:
            print(f"FAIL {self.options.client}: {fault}")
        if not faults:
            starts = sum(copier.starts for copier in copiers)
            seconds = time.monotonic() - begin
            print(f"ok   {self.options.client}: {self.expected} records exactly once, {aborted} aborted ones unseen, {starts} starts, {seconds:.0f} s")
        return bool(faults)


def judge(records, expected):
    """Describes the errors in the committed output."""
    faults, seen, last = [], {}, {}
    for partition, offset, key, value in sorted(records):
        n = int(value)
        if n in seen:
            faults.append(f"record {n} is there twice: at {seen[n]} and {partition}/{offset}")
        seen[n] = f"{partition}/{offset}"
        if last.get(key, -1) >= n and n not in (last.get(key),):
            faults.append(f"record {n} of {key.decode()} comes after {last[key]}")
        last[key] = n
    missing = [n for n in range(expected) if n not in seen]
    if missing:
        faults.append(f"{len(missing)} of {expected} records are missing: {missing[:5]} …")
    return faults


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("--client", required=True)
    parser.add_argument("--bootstrap", required=True)
    parser.add_argument("--launcher", required=True)
    parser.add_argument("--records", type=int, default=4000)
    parser.add_argument("--copiers", type=int, default=2)
    parser.add_argument("--replicas", type=int, default=1)
    parser.add_argument("--hold")
    sys.exit(Suite(parser.parse_args()).run())


if __name__ == "__main__":
    main()
