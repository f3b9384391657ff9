#!/usr/bin/env python3
"""Follows the manual's procedures on real nodes, with the commands of their pages, and compares the outputs.

    RINGBOLT=target/debug/ringbolt scripts/operate/procedures.py [--verbose] [SCENARIO…]

A scenario sets up what its section needs, plays the section, and checks what the prose promises. To add one, write a function
with @scenario. procedures_site.py has the form of a section's blocks. --verbose prints each command with its output.
"""

import itertools
import json
import re
import shutil
import sys
import threading
import time
from collections.abc import Callable
from pathlib import Path

from mirrors import ck, installed, ok
from nodes import until
from procedures_site import ROOT, SETTINGS, Command, Machine, Site, listens, steps

SCENARIOS: dict[str, Callable[[Site], None]] = {}
HEALTHY = "ringbolt cluster status --check  # repeat"
READ_ONLY = "remote.log.storage.read.only"


def scenario(function: Callable[[Site], None]) -> Callable[[Site], None]:
    SCENARIOS[function.__name__.replace("_", "-")] = function
    return function


def install(machine: Machine, id: int) -> None:
    """The package's settings, with the block for three nodes enabled as docs/install.md does it."""
    head, mark, block = (ROOT / "operate/package/ringbolt.properties").read_text().partition("-- Three nodes")
    block = re.sub(r"(?m)^#\b", "", block).replace("node.id=1", f"node.id={id}").replace("THIS_HOST", f"HOST{id}")
    machine.write(SETTINGS, head + mark + re.sub(r"HOST(\d)", r"10.0.0.\1", block))


def install_three(site: Site) -> None:
    for id, machine in enumerate(site.each("node[1-3]"), 1):
        install(machine, id)


def start_three(site: Site, has_bucket: bool = False) -> None:
    """The cluster of the examples: the topic hits, which the group billing has begun to read, and perhaps the tiered topic history."""
    install_three(site)
    if has_bucket:
        (site.home / "bucket").mkdir()
        for machine in site.each("node[1-3]"):
            machine.write(SETTINGS, f"remote.log.storage.system.enable=true\nrsm.config.storage.root={site.home}/bucket\n"
                          "remote.log.manager.task.interval.ms=300\nremote.log.upload.interval.ms=300\n", appends=True)
    site.sh("node[1-3]", "systemctl enable --now ringbolt")
    site.sh("node1", "ringbolt cluster status  # repeat", "Cluster my-cluster: 3 brokers…\n…\nNo problems found.")
    fill(site["node1"])
    if has_bucket:
        site.sh("node1", "ringbolt topic create history -p 1 -c remote.storage.enable=true -c local.retention.ms=500")
        upload(site["node1"], 1, 100)
    site.sh("node1", HEALTHY)


def fill(machine: Machine) -> None:
    machine.sh("ringbolt topic create hits -p 2 && for p in 0 1; do seq 1000 | ringbolt produce hits -p $p; done")
    machine.sh("ringbolt group reset billing --topic hits --to-offset 400 --yes")


def upload(machine: Machine, first: int, last: int) -> None:
    """Writes these numbers to history, and waits until only the bucket has them."""
    def tiers() -> dict[str, int]:
        return json.loads(machine.sh("ringbolt cluster status --format json"))["tiers"] or {"remote_bytes": 0}

    # A leader that has just started has no figures yet, and its first ones would pass for this upload.
    before = until(lambda: tiers()["remote_bytes"], "the earlier uploads") if first > 1 else 0
    machine.sh(f"seq {first} {last} | ringbolt produce history")
    until(lambda: (now := tiers())["remote_bytes"] > before and now["local_bytes"] == 0, "the eviction")


def assert_intact(machine: Machine) -> None:
    """What `fill` has stored is there."""
    assert sorted(map(int, machine.sh("ringbolt consume hits").split())) == sorted([*range(1, 1001)] * 2)
    assert machine.sh("ringbolt consume hits -p 1 --at-group billing -n 1") == "401\n"


def assert_history(machine: Machine, last: int) -> None:
    assert machine.sh("ringbolt consume history").split() == [str(n) for n in range(1, last + 1)]


def assert_survives(site: Site, dead: str, asked: str) -> None:
    """Without that node, the other two are a quorum and an ISR."""
    site[dead].stop()
    site.sh(asked, "ringbolt config set --topic hits retention.ms=9d --yes  # repeat")
    assert_intact(site[asked])
    site.sh(asked, "echo more | ringbolt produce hits -p 0 && echo more | ringbolt produce hits -p 1  # repeat")


def objects(site: Site) -> set[Path]:
    return set(site.home.glob("bucket/data/*/*/*/*.log"))


def install_prometheus(site: Site) -> None:
    for name in "prometheus", "promtool":
        (site.home / "bin" / name).symlink_to(installed("monitors") / "usr/bin" / name)


@scenario
def back_up(site: Site) -> None:
    """A producer writes all the while. The backup has each record that was acknowledged before the freeze."""
    def count_acknowledged() -> None:
        writer.await_more()
        acknowledged.append(len(writer.outcomes))

    start_three(site)
    writer = Writer(site, 9092, {})
    acknowledged: list[int] = []
    for name in ("node1", "node2", "node3"):
        site.sh(name, "mkdir /var/lib/ringbolt/data.snapshot && touch /var/lib/ringbolt/data.snapshot/of-a-failed-run")
    site.play("backups.md", "Back up", before={"systemctl freeze": count_acknowledged, "umask": writer.await_more})
    writer.finish()
    writer.assert_stored(site["node1"])
    site.sh("node1", "ringbolt topic delete hits --yes")
    site.play("backups.md", "Restore in place")
    stored = site["node1"].sh("ringbolt consume hits").split()
    restored = [int(it.removeprefix(writer.prefix)) for it in stored if it.startswith(writer.prefix)]
    assert len(set(restored)) == len(restored) and acknowledged[0] <= len(restored) < len(writer.outcomes)
    assert len(stored) == 2000 + len(restored) and site["node1"].sh("ringbolt consume hits -p 1 --at-group billing -n 1") == "401\n"


@scenario
def back_up_stopped(site: Site) -> None:
    start_three(site)
    site.play("backups.md", "Back up without snapshots")
    assert_intact(site["node1"])
    site.sh("node1", "ringbolt topic delete hits --yes")
    site.play("backups.md", "Restore in place")
    assert_intact(site["node1"])


@scenario
def one_topic(site: Site) -> None:
    def bring_back() -> None:
        site.sh("node1", "echo bootstrap.servers=10.0.0.2:9092 >own.properties")
        assert "is this cluster itself" in site["node1"].sh("ringbolt link create own --from own.properties --topics hits", code=1)
        site.play("backups.md", "Bring back one topic")

    start_three(site)
    site.play("backups.md", "Back up")
    site.sh("node1", "ringbolt topic create later && echo kept | ringbolt produce later && ringbolt topic delete hits --yes")
    site.play("backups.md", "Rehearse a restore", before={"systemctl stop": bring_back})
    assert_intact(site["node1"])
    site.sh("node1", "echo more | ringbolt produce hits -p 0 && ringbolt consume hits -p 0 -o -1 -f '%o\\n' && ringbolt consume later", "1000\nkept")


@scenario
def restore_elsewhere(site: Site) -> None:
    start_three(site, has_bucket=True)
    site.play("backups.md", "Back up")
    upload(site["node1"], 101, 200)
    for machine in site.each("node[1-3]"):
        machine.stop()
        shutil.rmtree(machine.root)
    site.play("backups.md", "Restore elsewhere")
    assert_intact(site["spare1"])
    upload(site["spare1"], 201, 300)
    assert_history(site["spare1"], 300)


@scenario
def rehearse(site: Site) -> None:
    start_three(site, has_bucket=True)
    site.play("backups.md", "Back up")
    stored = objects(site)

    def use_the_copy() -> None:
        assert_intact(site["spare1"])
        assert_history(site["spare1"], 100)
        site.sh("spare1", "ringbolt topic delete history hits --yes")
        # The original's upload and eviction take several task intervals, in which the copy could delete the objects.
        upload(site["node1"], 101, 200)

    site.play("backups.md", "Rehearse a restore", before={"systemctl stop": use_the_copy})
    site.sh("node1", HEALTHY)
    assert stored < objects(site) and READ_ONLY not in site["node1"].sh("ringbolt config describe --cluster")
    assert_intact(site["node1"])
    assert_history(site["node1"], 200)


@scenario
def replace_machine(site: Site) -> None:
    start_three(site)
    site["node2"].stop()
    install(site["node4"], 2)
    site.play("operations.md", "Replace a dead machine")
    assert_survives(site, dead="node1", asked="node4")


@scenario
def change_addresses(site: Site) -> None:
    def assert_read_only() -> None:
        site.sh("node1", "ringbolt cluster status  # repeat", "…\nwarning Broker 1: its bucket is read-only…\n…")

    start_three(site, has_bucket=True)
    site.play("operations.md", "Change addresses", before={"ringbolt config unset": assert_read_only})
    upload(site["node1"], 101, 200)
    assert_history(site["node1"], 200)
    assert_survives(site, dead="node1", asked="node3")


@scenario
def secure(site: Site) -> None:
    """scripts/clients/security_readme goes on from here, with Kafka's tools and with strangers."""
    install_three(site)
    site.play("security.md", "Secure three nodes")
    node = site["node1"]
    assert node.sh("ringbolt consume hits | wc -l") == "1000\n"
    assert not list(site.home.glob("node?/**/ca.key"))
    assert "AUTHORIZATION_FAILED" in node.sh("ringbolt topic create other --command-config alice.properties", code=1)
    node.sh("sed 's/password=\"/&x/' alice.properties >wrong.properties")
    assert "SASL_AUTHENTICATION_FAILED" in node.sh("ringbolt topic list --command-config wrong.properties", code=1)


class Writer(threading.Thread):
    """Writes to hits with acks=all, until `finish`. No record may fail."""

    def __init__(self, site: Site, port: int, settings: dict[str, str]) -> None:
        super().__init__(daemon=True)
        bootstrap = site.inward(",".join(f"10.0.0.{n}:{port}" for n in (1, 2, 3)))
        self.producer = ck.Producer({"bootstrap.servers": bootstrap, "enable.idempotence": True, "log_level": 0,
                                     "reconnect.backoff.max.ms": 200, "message.timeout.ms": 60_000, **settings})
        self.prefix, self.done = f"{port}-", threading.Event()
        self.outcomes: list[object] = []
        self.start()

    def run(self) -> None:
        for number in itertools.count():
            self.producer.produce("hits", f"{self.prefix}{number}", on_delivery=lambda error, _: self.outcomes.append(error))
            self.producer.poll(0)
            if self.done.wait(0.01):
                break
        self.producer.flush(90)

    def await_more(self) -> None:
        before = len(self.outcomes)
        until(lambda: len(self.outcomes) > before + 10, "more records")

    def finish(self) -> None:
        self.done.set()
        self.join()
        assert self.outcomes and not any(self.outcomes), [it for it in self.outcomes if it][:3]

    def assert_stored(self, machine: Machine) -> None:
        stored = [it for it in machine.sh("ringbolt consume hits").split() if it.startswith(self.prefix)]
        assert sorted(stored) == sorted(f"{self.prefix}{number}" for number in range(len(self.outcomes)))


@scenario
def secure_running(site: Site) -> None:
    def restart_in_turn() -> None:
        for machine in site.each("node[1-3]"):
            machine.sh("systemctl restart ringbolt")
            site.sh("node1", HEALTHY)
            # The writers get ahead, and the quorum decides, whichever listeners the nodes use by now.
            for writer in [it for it in writers if not it.done.is_set()]:
                writer.await_more()
            site.sh(machine.name, f"ringbolt config set --topic hits retention.ms={time.time_ns() // 10**6}  # repeat")

    def move_the_application() -> None:
        writers.append(Writer(site, 9192, {
            "security.protocol": "SASL_SSL", "ssl.ca.location": str(site["node1"].path("/etc/ringbolt/ca.pem")),
            "sasl.mechanism": "SCRAM-SHA-512", "sasl.username": "alice", "sasl.password": "secret"}))

    def end_round_two() -> None:
        restart_in_turn()
        writers[0].finish()

    start_three(site)
    for step in itertools.islice(steps("security.md", "Secure three nodes", {}), 4):
        assert isinstance(step, Command)
        site.sh(step.hosts, step.text)
    site.sh("node1", "PASSWORD=secret")
    writers = [Writer(site, 9092, {})]
    site.play("security.md", "Secure a running cluster", before={
        "echo $PASSWORD": restart_in_turn, "sed -i -e": move_the_application, "export": end_round_two, "ringbolt check": restart_in_turn})
    writers[1].finish()
    for writer in writers:
        writer.assert_stored(site["node1"])
    assert not any(listens(it.address(), site.ports[port]) for it in site.each("node[1-3]") for port in (9092, 9093, 9094))
    site["node3"].stop()
    site.sh("node1", "ringbolt config set --topic hits retention.ms=9d --yes  # repeat")


@scenario
def rebuild_quorum(site: Site) -> None:
    start_three(site)
    for machine in site.each("node[1-2]"):
        machine.stop()
    for machine in site.each("node[1-2]"):
        shutil.rmtree(machine.path("/var/lib/ringbolt/data"))
    site.play("operations.md", "Rebuild a quorum")
    assert_survives(site, dead="node3", asked="node1")


@scenario
def grow(site: Site) -> None:
    first = site["node1"]
    first.write(SETTINGS, (ROOT / "operate/package/ringbolt.properties").read_text() + "listeners=PLAINTEXT://127.0.0.1:9092\n")
    first.sh("systemctl enable --now ringbolt")
    site.sh("node1", "ringbolt cluster status  # repeat")
    fill(first)
    cluster_id = json.loads(first.sh("ringbolt cluster status --format json"))["id"]
    install_three(site)
    site.play("operations.md", "From one broker to three", edits={"THAT_ID": cluster_id})
    assert_survives(site, dead="node1", asked="node2")


def scrape(site: Site) -> None:
    def restart_in_turn() -> None:
        for machine in site.each("node[1-3]"):
            machine.sh("systemctl restart ringbolt")
            site.sh("node1", HEALTHY)

    install_prometheus(site)
    site.play("monitoring.md", "Scrape with Prometheus", before={"ringbolt metrics alerts": restart_in_turn},
              edits={"_interval: 15s": "_interval: 1s"})


@scenario
def prometheus(site: Site) -> None:
    start_three(site)
    scrape(site)
    site["node3"].stop()
    for alert in "NodeDown", "BrokerDown", "UnderReplicated":
        query = f'count(ALERTS{{alertname="Ringbolt{alert}"}}) > bool 0'
        site.sh("monitor", f"promtool query instant http://127.0.0.1:9090 '{query}'  # repeat", "{} => 1 @…")


@scenario
def production(site: Site) -> None:
    install_three(site)
    site.play("security.md", "Secure three nodes")
    site.sh("node1", "ringbolt config set --topic hits retention.bytes=100GiB")
    site.sh("node1", "ringbolt group reset billing --topic hits --to-offset 0 --yes")
    scrape(site)
    site.play("backups.md", "Back up")
    # What `ringbolt check` finds depends on the machine that runs the test.
    site.play("production.md", "Checklist", edits={"Dangers: 0. Warnings: 0.": "Dangers: …. Warnings: …"})


if __name__ == "__main__":
    names = [word for word in sys.argv[1:] if word != "--verbose"]
    if not set(names) <= set(SCENARIOS):
        sys.exit(f"{__doc__}\nThe scenarios: {' '.join(SCENARIOS)}")
    for name in names or SCENARIOS:
        began = time.monotonic()
        with Site(verbose="--verbose" in sys.argv) as site:
            SCENARIOS[name](site)
        ok(f"{name}, in {time.monotonic() - began:.0f} s")
