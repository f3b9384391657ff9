"""Kafka Connect, distributed, with a worker that is killed; see scripts/clients/connect.

connect_suite.py LIB BOOTSTRAP [--lines N] [--replicas N] [--keep]

connect_exactly_once_suite.py and mirror_suite.py also use its code to start, wait and clean up.
"""

import argparse
import json
import os
import shutil
import socket
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request

from waiting import until

PATIENCE = 180  # seconds for one step, which may be the start of a JVM on a busy machine; only detects a hang
BEGUN = time.monotonic()
TITLE = os.path.basename(sys.argv[0]).removesuffix("_suite.py").replace("_", " ")
JAVA = ["java", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-Xshare:auto", "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn"]


def say(text):
    print(f"     {TITLE}: {time.monotonic() - BEGUN:5.1f} s: {text}", flush=True)


def fail(text):
    raise SystemExit(f"FAIL {TITLE}: {text}")


def wait_for(what, condition):
    try:
        # Connect's requests fail while it is not up yet, or in a rebalance.
        found = until(condition, what, PATIENCE, pause=0.2, ignored=(OSError,))
    except AssertionError as error:
        fail(str(error))
    say(what)
    return found


def free_port():
    with socket.socket() as s:
        s.bind(("127.0.0.1", 0))
        return s.getsockname()[1]


class Worker:
    def __init__(self, suite, number):
        self.port, self.log = free_port(), f"{suite.out}/worker-{number}.log"
        self.id = f"127.0.0.1:{self.port}"
        config = {
            "bootstrap.servers": suite.bootstrap,
            "group.id": suite.name,
            "client.id": f"connect-{number}",
            "listeners": f"http://127.0.0.1:{self.port}",
            "rest.advertised.host.name": "127.0.0.1",
            "rest.advertised.port": self.port,
            "key.converter": "org.apache.kafka.connect.storage.StringConverter",
            "value.converter": "org.apache.kafka.connect.storage.StringConverter",
            "config.storage.topic": f"{suite.name}-configs",
            "offset.storage.topic": f"{suite.name}-offsets",
            "status.storage.topic": f"{suite.name}-status",
            "offset.storage.partitions": 5,
            "offset.flush.interval.ms": 500,
            # Otherwise the tasks of a dead worker are kept for it for five minutes.
            "scheduled.rebalance.max.delay.ms": 0,
            "session.timeout.ms": 6000,
            "heartbeat.interval.ms": 1000,
            "plugin.discovery": "service_load",
            "plugin.path": suite.plugins,
            "consumer.session.timeout.ms": 6000,
            "consumer.heartbeat.interval.ms": 1000,
            **suite.settings,
        }
        for kind in ("config", "offset", "status"):
            config[f"{kind}.storage.replication.factor"] = suite.replicas
        path = f"{suite.out}/worker-{number}.properties"
        with open(path, "w") as out:
            out.writelines(f"{name}={value}\n" for name, value in config.items())
        words = [*JAVA, "-Xmx256m", "-cp", f"{suite.lib}/*:{suite.lib}/../classes", "org.apache.kafka.connect.cli.ConnectDistributed", path]
        self.process = subprocess.Popen(words, stdout=open(self.log, "w"), stderr=subprocess.STDOUT)

    def call(self, method, path, content=None):
        body = None if content is None else json.dumps(content).encode()
        request = urllib.request.Request(f"http://{self.id}{path}", body, {"Content-Type": "application/json"}, method=method)
        with urllib.request.urlopen(request, timeout=20) as answer:
            text = answer.read()
            return json.loads(text) if text else None


class Suite:
    settings = {}  # of a worker, besides those that all have

    def __init__(self, options):
        self.options = options
        self.lib, self.bootstrap, self.replicas = options.lib, options.bootstrap, options.replicas
        self.name = f"connect-{int(time.time())}-{os.getpid()}"
        self.out = tempfile.mkdtemp(prefix="ringbolt-connect.")
        # A folder of their own, because a worker looks through everything in a plugin path.
        self.plugins = f"{self.out}/plugins"
        os.makedirs(f"{self.plugins}/file")
        for jar in os.listdir(self.lib):
            if jar.startswith("connect-file-"):
                os.symlink(f"{self.lib}/{jar}", f"{self.plugins}/file/{jar}")
        self.source, self.sink = f"{self.out}/source.txt", f"{self.out}/sink.txt"
        open(self.source, "w").close()
        self.workers = []

    def write(self):
        """The file grows at an even pace, so that the kill comes while there is work."""
        with open(self.source, "a", buffering=1) as out:
            for n in range(self.options.lines):
                out.write(f"line {n}\n")
                if n % 50 == 49:
                    time.sleep(50 / self.pace)

    def read(self):
        try:
            with open(self.sink) as sink:
                return sink.read().splitlines()
        except FileNotFoundError:
            return []

    def tasks(self, worker, connector):
        status = worker.call("GET", f"/connectors/{connector}/status")
        return [task["worker_id"] for task in status["tasks"] if task["state"] == "RUNNING"]

    def run(self):
        self.workers = [Worker(self, 1), Worker(self, 2)]
        first, second = self.workers
        for at, worker in enumerate(self.workers, 1):
            wait_for(f"worker {at} answers", lambda w=worker: w.call("GET", "/connectors") is not None)
        topic, lines = f"{self.name}-lines", self.options.lines
        connectors = {
            "source": {"connector.class": "FileStreamSource", "tasks.max": 1, "file": self.source, "topic": topic},
            "sink": {"connector.class": "FileStreamSink", "tasks.max": 1, "file": self.sink, "topics": topic},
        }
        connectors["sink"]["consumer.override.auto.offset.reset"] = "earliest"
        for name, config in connectors.items():
            wait_for(f"the {name} is created", lambda n=name, c=config: first.call("PUT", f"/connectors/{n}/config", c))
        self.pace = lines / 10
        writer = threading.Thread(target=self.write, daemon=True)
        writer.start()
        wait_for("lines arrive", lambda: len(self.read()) > 100)
        [owner] = wait_for("the source runs", lambda: self.tasks(second, "source"))
        [other] = wait_for("the sink runs", lambda: self.tasks(second, "sink"))
        victim = next(worker for worker in self.workers if worker.id == owner)
        left = next(worker for worker in self.workers if worker is not victim)
        victim.process.kill()
        victim.process.wait()
        at_kill = len(self.read())
        say(f"the worker of the source is killed ({'the sink was on the other' if other != owner else 'and of the sink'}); {at_kill} lines were out")
        if at_kill >= lines:
            fail("the kill came too late to mean anything")
        wait_for("the other worker has both", lambda: self.tasks(left, "source") == self.tasks(left, "sink") == [left.id])
        writer.join(PATIENCE)
        wanted = {f"line {n}" for n in range(lines)}
        wait_for("every line has arrived", lambda: wanted <= set(self.read()))
        for name in connectors:
            left.call("DELETE", f"/connectors/{name}")
        left.process.terminate()
        status = left.process.wait(30)
        say(f"the worker that is left ended with {status}")
        got = self.read()
        strange = [line for line in got if line not in wanted]
        # Apart from duplicates, lines come in order: the topic has one partition.
        firsts = list(dict.fromkeys(got))
        if strange or firsts != sorted(wanted, key=lambda line: int(line.split()[1])):
            fail(f"{len(strange)} strange lines {strange[:3]}; or not in order")
        print(f"ok   connect: every one of {lines} lines is in the sink's file, in order; {len(got) - len(wanted)} of them again")
        say("done")


def carry_out(suite):
    failed = True
    try:
        suite.run()
        failed = False
    finally:
        for worker in suite.workers:
            if worker.process.poll() is None:
                worker.process.kill()
            if failed:
                with open(worker.log) as log:
                    text = "".join(line for line in log if not line.startswith("\tat "))
                    print(f"--- {worker.log}\n{text[-3000:]}")
        if not suite.options.keep:
            shutil.rmtree(suite.out, ignore_errors=True)


def arguments(*words, **numbers):
    parser = argparse.ArgumentParser()
    for word in words:
        parser.add_argument(word)
    for name, value in numbers.items():
        parser.add_argument(f"--{name}", type=int, default=value)
    parser.add_argument("--keep", action="store_true")
    return parser.parse_args()


if __name__ == "__main__":
    carry_out(Suite(arguments("lib", "bootstrap", lines=5000, replicas=1)))
