#!/usr/bin/env python3
"""No slip on the command line deletes records or passes them over, and a harmless command asks nothing.

    RINGBOLT=target/debug/ringbolt scripts/operate/safeguards.py [TRIAL…]
    scripts/operate/safeguards.py --against ADDRESS    on a fresh cluster: scripts/peer-kafka log.retention.hours=48
"""

import json
import os
import signal
import subprocess
import sys
import time
from pathlib import Path

from nodes import BINARY, ENV, Cluster, run, until

DAY_MS = 86_400_000
QUICK_GROUPS = {"group.share.min.record.lock.duration.ms": 1000, "share.coordinator.state.topic.num.partitions": 1} | {
    f"group.{kind}.{it}heartbeat.interval.ms": 200 for kind in ("consumer", "share") for it in ("", "min.")}


def has(text: str, *parts: str) -> None:
    assert all(part in text for part in parts), f"{parts} is not all in:\n{text}"


def aged(*days: float) -> str:
    now_ms = time.time() * 1000
    return "".join(json.dumps({"key": "k", "value": str(it), "timestamp": int(now_ms - it * DAY_MS)}) + "\n" for it in days)


class Tool:
    """The command line of one cluster, whose brokers keep records for 48 hours by their files."""

    def __init__(self, address: str) -> None:
        self.env = {"RINGBOLT_BOOTSTRAP_SERVER": address}

    def __call__(self, line: str, input: str = "", code: int = 0) -> str:
        return str(run(*line.split(), input=input, code=code, env=self.env))

    def topic(self, name: str, settings: str, records: str = "") -> None:
        self(f"topic create {name} -p 1 " + " ".join(f"-c {it}" for it in settings.split()))
        self(f"produce {name} --from-json", records)

    def asks(self, change: str, *parts: str) -> str:
        subject = " ".join(word for word in change.split()[1:] if "." not in word)
        before = self(f"config describe {subject} --changed")
        has(said := self(f"config {change}", code=1), "--yes", *parts)
        assert self(f"config describe {subject} --changed") == before, change
        return said

    def changes(self, change: str) -> None:
        """Makes a change without a question, and waits until the brokers show it."""
        subject = " ".join(word for word in change.split()[1:] if "." not in word and word != "--yes")
        before = self(f"config describe {subject} --changed")
        self(f"config {change}")
        until(lambda: self(f"config describe {subject} --changed") != before, change)


def settings(rb: Tool) -> None:
    rb.topic("archive", "retention.ms=-1", aged(30, 20, 3, 0))
    rb.asks("set --topic archive retention.ms=10d", "up to 2 of its 4 records")
    rb.asks("unset --topic archive retention.ms", "up to 3 of its 4 records", "older than 2 d")
    rb.asks("set --topic archive cleanup.policy=compact", "newest of each key")
    rb.asks("set --topic archive retention.bytes=10", "keep only 10 B")
    assert "--yes" not in rb("config set --topic archive retention.ms=1 segment.bytes=1", code=1)
    for harmless in "retention.ms=40d", "retention.bytes=1GiB", "segment.ms=30d", "min.compaction.lag.ms=1":
        rb.changes(f"set --topic archive {harmless}")
    rb.changes("unset --topic archive retention.bytes")

    rb.topic("empty", "")
    rb.asks("set --topic empty retention.ms=604800", "each new record", "10 min")
    rb.changes("set --topic empty cleanup.policy=compact")
    rb.changes("set --topic empty retention.ms=7")
    rb.asks("set --topic empty cleanup.policy=delete", "7 ms")
    has(rb("config set --topic empty cleanup.policy=delete --yes"), "7 ms", "Set cleanup.policy")
    has(rb("topic create brief -c retention.ms=7"), "7 ms", "Created")

    rb.topic("table", "cleanup.policy=compact min.compaction.lag.ms=7d", aged(1, 0))
    rb.asks("set --topic table cleanup.policy=compact,delete", "never expire now", "2 d")
    rb.asks("unset --topic table min.compaction.lag.ms", "replaced")

    rb.topic("bulk", "")
    rb("produce bulk", ("x" * 999 + "\n") * 3000)
    rb.asks("set --topic bulk retention.bytes=2MiB", "KiB of its oldest records")
    rb.changes("set --topic bulk retention.bytes=4MiB")

    rb.topic("usual", "", aged(1.5, 0))
    for brokers in "--cluster", "--broker 1":
        assert "archive" not in rb.asks(f"set {brokers} log.retention.ms=1d", "usual: retention.ms deletes up to 1 of")
        rb.asks(f"set {brokers} log.retention.ms=7", "new topics")
        rb.asks(f"set {brokers} log.cleanup.policy=compact", "usual")
    rb.changes("set --cluster log.retention.ms=40h")
    rb.changes("set --cluster log.retention.ms=9d")
    rb.topic("later", "", aged(3))
    rb.asks("unset --cluster log.retention.ms", "later", "older than 2 d")
    rb.changes("set --broker 1 log.retention.ms=8d")
    rb.changes("unset --cluster log.retention.ms")
    rb.asks("unset --broker 1 log.retention.ms", "later")
    print("ok: a change of settings asks if it deletes records, and only then")


def produce(rb: Tool) -> None:
    rb.topic("copy", "retention.ms=2d")
    has(rb("produce copy --from-json", aged(1, 3, 0), code=1), "line 2", "retention.ms of copy is 2 d", "acknowledged 1 record")
    assert rb("consume copy") == "1\n"
    rb("produce copy --from-json --allow-expired", aged(3))
    for name, setting in ("stamped", "message.timestamp.type=LogAppendTime"), ("keyed", "cleanup.policy=compact"):
        rb.topic(name, setting, aged(30))
    print("ok: a record that would expire at once is refused")


def trial_settings() -> None:
    with Cluster(1, {"log.retention.hours": 48}) as cluster:
        settings(Tool(cluster.bootstrap))
        produce(Tool(cluster.bootstrap))


def trial_blind() -> None:
    cluster = Cluster(2, {"log.retention.hours": 240})
    cluster[2].settings["log.retention.hours"] = 48
    with cluster:
        rb = Tool(cluster[1].address)
        rb("topic create both -p 1 -r 2 -c retention.ms=-1")
        rb("produce both --from-json", aged(3))
        rb.asks("unset --topic both retention.ms", "older than 2 d")
    with Cluster(1, {"authorizer.class.name": "StandardAuthorizer", "allow.everyone.if.no.acl.found": "true"}) as cluster:
        rb = Tool(cluster.bootstrap)
        rb("topic create secret -p 1")
        rb("produce secret", "1\n")
        rb("acl add --principal alice --operation read --topic secret")
        until(lambda: "secret" not in rb("topic list"), "the rule")
        rb.asks("set --cluster log.retention.ms=1d", "other topics", "could not be checked")
        rb("acl add --principal ANONYMOUS --operation write --topic secret")
        until(lambda: rb("produce secret --from-json", aged(1)) == "", "the right to write")
        has(rb("produce secret --from-json", aged(8), code=1), "retention.ms", "cannot be read")
    print("ok: each broker's defaults count, and what the user may not see is not taken as harmless")


def trial_variables() -> None:
    with Cluster() as one, Cluster() as two:
        for name, cluster in ("one", one), ("two", two):
            cluster.run("topic", "create", name)
        named, login = two.home / "named.properties", two.home / "login.properties"
        named.write_text(f"bootstrap.servers={two.bootstrap}\n")
        login.write_text("client.id=me\n")

        def reached(*flags: object, **variables: str) -> str:
            return str(json.loads(run("topic", "list", "--format", "json", *flags, env=one.env | variables))[0]["name"])

        assert reached("--command-config", named) == "two"
        assert reached("--command-config", named, RINGBOLT_COMMAND_CONFIG="/absent") == "two"
        assert reached("--command-config", named, "-b", one.bootstrap) == "one"
        assert reached("--command-config", login) == "one"
        assert reached(RINGBOLT_COMMAND_CONFIG=str(named)) == "one"
        assert reached("-b", two.bootstrap) == "two"
    print("ok: the command line beats the variables")


def trial_pipes() -> None:
    with Cluster(1, QUICK_GROUPS) as cluster:
        rb = Tool(cluster.bootstrap)
        # More than a pipe holds.
        records = [f"{n:099}\n" for n in range(1500)]
        rb("topic create jobs -p 1")
        rb("produce jobs", "".join(records))
        for flag in "--group", "--share-group":
            pipes(rb, flag, records, cluster.home)
        rb("config set --group slow share.auto.offset.reset=earliest share.record.lock.duration.ms=3000")
        assert piped(rb, "--share-group slow -n 900", "(sleep 8; cat)") == "".join(records[:900])
        assert rb("consume jobs --share-group slow") == "".join(records[900:])
    print("ok: a share group's records stay locked for a slow reader")


def piped(rb: Tool, flags: str, reader: str) -> str:
    line = f"{BINARY} consume jobs {flags} | {reader}"
    return subprocess.check_output(["bash", "-o", "pipefail", "-c", line], env=ENV | rb.env, text=True, timeout=120)


def pipes(rb: Tool, flag: str, records: list[str], home: Path) -> None:
    def member(case: str) -> str:
        rb(f"config set --group {case}{flag} share.auto.offset.reset=earliest")
        return f"{flag} {case}{flag}"

    def resumes_at(flags: str) -> int:
        """The first record of the next run, which has to deliver all behind it."""
        rest = sorted(rb(f"consume jobs {flags}").splitlines(True))
        assert rest == records[len(records) - len(rest):], (flags, rest[:3])
        return len(records) - len(rest)

    assert piped(rb, flags := member("head"), "head -n 5") == "".join(records[:5])
    assert resumes_at(flags) <= 5
    assert piped(rb, (flags := member("count")) + " -n 5", "head -n 5") == "".join(records[:5])
    line = f"{BINARY} consume jobs {flags} -n 5 | sleep 2"
    for _ in range(2):
        unread = subprocess.run(["bash", "-o", "pipefail", "-c", line], env=ENV | rb.env, capture_output=True, text=True, timeout=120)
    # Only a share group counts those deliveries against its records.
    assert (unread.returncode, "delivery.count.limit" in unread.stderr) == ((1, True) if flag == "--share-group" else (0, False)), unread
    assert [resumes_at(flags), resumes_at(flags)] == [5, len(records)]

    process = subprocess.Popen([BINARY, "consume", "jobs", "--follow", *(flags := member("stop")).split()], env=ENV | rb.env,
                               stdout=subprocess.PIPE, bufsize=0)
    with process:
        assert process.stdout
        for record in records[:10]:
            assert os.read(process.stdout.fileno(), len(record)).decode() == record
            time.sleep(0.3)
        process.send_signal(signal.SIGINT)
        assert process.wait(60) == 0
        assert process.stdout.read().endswith(b"\n")
    assert 0 < resumes_at(flags) <= 10

    piped(rb, f"{(flags := member('file'))} >{home}/out", "cat")
    assert (home / "out").read_text() == "".join(records) and resumes_at(flags) == len(records)
    print(f"ok: consume {flag} commits only what its reader has taken")


if sys.argv[1:2] == ["--against"]:
    settings(Tool(sys.argv[2]))
    produce(Tool(sys.argv[2]))
else:
    for trial in sys.argv[1:] or ["settings", "blind", "variables", "pipes"]:
        globals()[f"trial_{trial}"]()
