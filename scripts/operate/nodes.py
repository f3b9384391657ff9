"""Nodes on loopback for the suites of this directory, and the command line against them.

    with Cluster(3, {"num.partitions": 6}) as cluster:     # Cluster() is one broker alone
        cluster.run("topic", "create", "hits")
        cluster[2].kill()
        until(lambda: cluster.json("cluster", "status")["findings"], "a finding")
"""

import json
import os
import random
import re
import signal
import socket
import subprocess
import sys
import tempfile
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "clients"))

import waiting

BINARY = os.path.abspath(os.environ.get("RINGBOLT") or sys.exit("set RINGBOLT to the binary"))
ENV = {name: value for name, value in os.environ.items() if not name.startswith("RINGBOLT_")}
_claims = []
signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))


def free_port():
    """A port below the kernel's own range. A UDP socket of the same number keeps other suites off it."""
    while True:
        address = ("127.0.0.1", random.SystemRandom().randrange(10000, 19000))
        claim = socket.socket(type=socket.SOCK_DGRAM)
        try:
            claim.bind(address)
            socket.create_server(address).close()
        except OSError:
            claim.close()
            continue
        _claims.append(claim)
        return address[1]


def until(condition, what="the condition", seconds=90):
    """Polls until the condition returns something true, and returns that. A failed assertion is false."""
    return waiting.until(condition, what, seconds, pause=0.1, ignored=(AssertionError, OSError))


def kinds(cluster: "Cluster") -> set[str]:
    """The kinds of the status's findings, but for the one that tells how full this machine's own disk is."""
    return {it["kind"] for it in cluster.json("cluster", "status")["findings"]} - {"dir-nearly-full"}


def with_room(*arguments: object) -> list[str]:
    """The words of a command. This machine's own disk may be fuller than 85%, and that shall stop no move of a replica."""
    words = list(map(str, arguments))
    moves = re.match(r"cluster (balance|drain|move)\b|topic alter .*(-r|--replication-factor) ", " ".join(words))
    return words + ["--fill-max", "100"] * bool(moves and "--fill-max" not in words)


def run(*arguments, input="", code=0, env=None, timeout=180):
    """Runs ringbolt, and expects the exit code (None: any). Returns its output; after a failure, both outputs."""
    done = subprocess.run([BINARY, *map(str, arguments)], input=input, env=ENV | (env or {}), timeout=timeout,
                          capture_output=True, encoding="utf-8", errors="surrogateescape")
    assert code in (None, done.returncode), f"{arguments} ended with {done.returncode}:\n{done.stdout}{done.stderr}"
    return done.stdout + (done.stderr if done.returncode else "")


class Node:
    """One process. Change `settings` or `binary` before `start`. `http` is the URL of its admin listener."""

    def __init__(self, id, home, dirs):
        self.id, self.binary, self.process = id, BINARY, None
        self.address, self.peer, self.controller, self.admin = (f"127.0.0.1:{free_port()}" for _ in range(4))
        self.http = f"http://{self.admin}"
        self.config, self.log = home / f"{id}.properties", home / f"{id}.log"
        self.dirs = [home / f"{id}-disk{n}" for n in range(dirs)]
        self.settings = {"node.id": id, "shards": 1, "log.dirs": ",".join(map(str, self.dirs)),
                         "listeners": f"PLAINTEXT://{self.address}", "admin.listener": self.admin,
                         "group.initial.rebalance.delay.ms": 0, "offsets.topic.num.partitions": 3,
                         "transaction.state.log.num.partitions": 3}

    def start(self, wait=True):
        self.config.write_text("".join(f"{name}={value}\n" for name, value in self.settings.items()))
        with self.log.open("w") as log:
            self.process = subprocess.Popen([self.binary, "--config", self.config], env=ENV, stdout=log, stderr=log)
        if wait:
            self.wait()

    def wait(self):
        until(lambda: self.process.poll() is not None or " is ready on " in self.log.read_text(), f"node {self.id}")
        assert self.process.poll() is None, self.log.read_text()

    def stop(self, how=signal.SIGTERM):
        if self.process:
            self.process.send_signal(how)
            return self.process.wait(90)

    def kill(self):
        self.stop(signal.SIGKILL)


class Cluster:
    """One broker alone, or `count` brokers with the ids 1…count, of which the first three (or one) also vote."""

    def __init__(self, count=1, settings=None, dirs=1):
        self._home = tempfile.TemporaryDirectory(prefix="ringbolt-operate.")
        self.home = Path(self._home.name)
        self.nodes = [Node(id, self.home, dirs) for id in range(1, count + 1)]
        self.bootstrap = ",".join(node.address for node in self.nodes)
        self.env = {"RINGBOLT_BOOTSTRAP_SERVER": self.bootstrap}
        voters = self.nodes[:3 if count >= 3 else 1]
        for node in self.nodes:
            if count > 1:
                votes = node in voters
                node.settings["listeners"] += f",REPLICATION://{node.peer}" + votes * f",CONTROLLER://{node.controller}"
                node.settings |= {
                    "cluster.id": "operate", "process.roles": "broker" + votes * ",controller",
                    "controller.quorum.voters": ",".join(f"{it.id}@{it.controller}" for it in voters),
                    "controller.listener.names": "CONTROLLER", "inter.broker.listener.name": "REPLICATION",
                    "offsets.topic.replication.factor": min(count, 3), "broker.session.timeout.ms": 4000}
            node.settings |= settings or {}

    def __getitem__(self, id):
        return self.nodes[id - 1]

    def __iter__(self):
        return iter(self.nodes)

    def __enter__(self):
        try:
            for node in self:
                node.start(wait=False)
            for node in self:
                node.wait()
            if len(self.nodes) > 1:
                states = lambda: [it["state"] for it in self.json("cluster", "status")["brokers"]]
                brokers = [node for node in self if "broker" in node.settings["process.roles"]]
                until(lambda: states() == ["up"] * len(brokers), "all brokers")
        except BaseException:
            self.__exit__(True)
            raise
        return self

    def __exit__(self, failed, *_):
        for node in self:
            node.kill()
            if failed and node.log.exists():
                print(f"--- node {node.id}", *node.log.read_text().splitlines()[-8:], sep="\n", file=sys.stderr)
        self._home.cleanup()

    def run(self, *arguments, **options):
        return run(*with_room(*arguments), env=self.env, **options)

    def json(self, *arguments, **options):
        return json.loads(self.run(*arguments, "--format", "json", **options))
