"""Runs a Kafka Streams application with exactly_once_v2 while its instances are killed, and checks every result.

    streams_suite.py --bootstrap HOST:PORT --launcher PROGRAM --out DIR [--lines N] [--disturb CMD …]   (see scripts/clients/streams)

With --minutes the input is written over that time, and with --kill-every a broker is killed again and again until every result is there.

Each word must have been counted 1, 2, 3 … without a gap or a repetition, and each pair must have been joined once, for a reader of
committed data. The instance that is killed first loses its disk as well, and restores its state from the changelog.
"""

import argparse
import itertools
import os
import shutil
import subprocess
import sys
import threading
import time

import confluent_kafka as ck
from confluent_kafka.admin import AdminClient, NewTopic

PARTITIONS = 3
WORDS = 23
PATIENCE = 150  # seconds without progress; only detects a hang
PER_SECOND = 40  # lines, with --minutes
QUIET = {"log_level": 2, "reconnect.backoff.max.ms": 500}


class Suite:
    def __init__(self, options):
        self.options = options
        self.prefix = f"streams-{int(time.time())}-{os.getpid()}"
        self.instances, self.counts, self.joined = {}, {}, []
        self.changed, self.done = time.monotonic(), threading.Event()
        self.longest, self.kills, self.complete = 0, 0, threading.Event()

    def start(self, name):
        state = f"{self.options.out}/{name}"
        words = [self.options.launcher, self.options.bootstrap, self.prefix, state, str(self.options.replicas)]
        self.instances[name] = subprocess.Popen(words, stdin=subprocess.PIPE)

    def kill(self, name):
        self.instances[name].kill()
        self.instances[name].wait()

    def create(self):
        admin = AdminClient({"bootstrap.servers": self.options.bootstrap, **QUIET})
        names = [f"{self.prefix}-{name}" for name in ("lines", "counts", "left", "right", "joined")]
        for created in admin.create_topics([NewTopic(name, PARTITIONS, self.options.replicas) for name in names]).values():
            created.result(60)

    def produce(self, numbers, per_second=None):
        settings = {"enable.idempotence": True, "acks": "all", "linger.ms": 5, "partitioner": "murmur2_random"}
        producer = ck.Producer({"bootstrap.servers": self.options.bootstrap, **QUIET, **settings})
        begin = time.monotonic()
        for written, n in enumerate(numbers):
            if per_second:
                time.sleep(max(0, begin + written / per_second - time.monotonic()))
            producer.produce(f"{self.prefix}-lines", f"word-{n % WORDS} word-{n * 7 % WORDS}", f"line-{n}")
            producer.produce(f"{self.prefix}-left", f"l{n}", f"pair-{n}")
            producer.produce(f"{self.prefix}-right", f"r{n}", f"pair-{n}")
            producer.poll(0)
        if producer.flush(60):
            sys.exit("FAIL the input was not written")

    def read(self):
        consumer = ck.Consumer(
            {
                "bootstrap.servers": self.options.bootstrap,
                "group.id": f"{self.prefix}-reader",
                "enable.auto.commit": False,
                "isolation.level": "read_committed",
            }
            | QUIET
        )
        topics = [f"{self.prefix}-counts", f"{self.prefix}-joined"]
        consumer.assign([ck.TopicPartition(topic, p, 0) for topic in topics for p in range(PARTITIONS)])
        while not self.done.is_set():
            for message in consumer.consume(500, 0.2):
                if message.error() is not None:
                    continue
                now = time.monotonic()
                self.longest, self.changed = max(self.longest, now - self.changed) if self.counts else 0, now
                if message.topic() == topics[0]:
                    self.counts.setdefault(message.key().decode(), []).append(int(message.value()))
                else:
                    self.joined.append(message.value().decode())
        consumer.close()

    def kill_brokers(self):
        """Kills each in turn, and brings it back after a quarter of the time until the next."""
        kill, bring_back, every = self.options.kill.split(), self.options.bring_back.split(), self.options.kill_every
        for node in itertools.cycle("123"):
            if self.complete.wait(every * 3 / 4):
                return
            subprocess.run([*kill, node], check=True)
            self.kills += 1
            time.sleep(every / 4)
            subprocess.run([*bring_back, node], check=True)

    def run(self):
        begin, lines = time.monotonic(), self.options.lines
        self.create()
        if self.options.minutes:
            threading.Thread(target=self.produce, args=(range(lines), PER_SECOND), daemon=True).start()
        else:
            self.produce(range(lines // 2))
        killer = threading.Thread(target=self.kill_brokers, daemon=True)
        if self.options.kill_every:
            killer.start()
        reader = threading.Thread(target=self.read, daemon=True)
        reader.start()
        for name in ("one", "two"):
            self.start(name)
        disturb, next_disturb, stage = list(self.options.disturb), begin + 15, 0
        counted = lambda: sum(map(len, self.counts.values()))
        while (counted() < 2 * lines or len(self.joined) < lines) and time.monotonic() - self.changed < PATIENCE:
            time.sleep(0.2)
            if stage == 0 and counted() > lines // 2:
                stage = 1
                self.kill("one")
                shutil.rmtree(f"{self.options.out}/one", ignore_errors=True)
                self.start("one")
                if not self.options.minutes:
                    self.produce(range(lines // 2, lines))
            elif stage == 1 and counted() > lines + lines // 2:
                stage = 2
                self.kill("two")
                self.start("two")
            if disturb and time.monotonic() > next_disturb:
                command = disturb.pop(0)
                print(f"     {command}", flush=True)
                subprocess.run(command, shell=True, check=True, stdout=subprocess.DEVNULL)
                next_disturb = time.monotonic() + 6
        self.complete.set()
        if self.options.kill_every:
            killer.join()
        time.sleep(2)  # Time for any duplicate to arrive.
        for instance in self.instances.values():
            instance.stdin.close()
        for instance in self.instances.values():
            try:
                instance.wait(40)
            except subprocess.TimeoutExpired:
                instance.kill()
        self.done.set()
        reader.join(20)
        faults = self.judge()
        for fault in faults[:10]:
            print(f"FAIL streams: {fault}")
        if not faults:
            killed = f", {self.kills} brokers killed, at most {self.longest:.1f} s without a result" if self.kills else ""
            print(f"ok   streams: {counted()} counts and {len(self.joined)} joins exactly once, {time.monotonic() - begin:.0f} s{killed}")
        return bool(faults)

    def judge(self):
        faults, expected = [], {}
        for n in range(self.options.lines):
            for word in (f"word-{n % WORDS}", f"word-{n * 7 % WORDS}"):
                expected[word] = expected.get(word, 0) + 1
        for word, count in expected.items():
            seen = self.counts.get(word, [])
            if seen != list(range(1, count + 1)):
                at = next((i for i, n in enumerate(seen) if n != i + 1), len(seen))
                faults.append(f"{word} was counted {seen[max(0, at - 2) : at + 3]} around {at + 1}, and {len(seen)} times instead of {count}")
        wanted = {f"l{n}+r{n}" for n in range(self.options.lines)}
        if sorted(self.joined) != sorted(wanted):
            twice = len(self.joined) - len(set(self.joined))
            faults.append(f"{len(wanted - set(self.joined))} pairs were not joined, {twice} twice")
        return faults


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("--bootstrap", required=True)
    parser.add_argument("--launcher", required=True)
    parser.add_argument("--out", required=True)
    parser.add_argument("--lines", type=int, default=2000)
    parser.add_argument("--replicas", type=int, default=1)
    parser.add_argument("--disturb", action="append", default=[])
    parser.add_argument("--minutes", type=float, default=0)
    parser.add_argument("--kill-every", type=float, default=0)
    parser.add_argument("--kill")
    parser.add_argument("--return", dest="bring_back")
    options = parser.parse_args()
    if options.minutes:
        options.lines = int(options.minutes * 60 * PER_SECOND)
    sys.exit(Suite(options).run())


if __name__ == "__main__":
    main()
