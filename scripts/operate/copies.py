#!/usr/bin/env python3
"""Copies of a cluster run beside their original, and a controller moves to another address.

    RINGBOLT=target/debug/ringbolt scripts/operate/copies.py [TRIAL…]
"""

import shutil
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

from nodes import Cluster, free_port, kinds, run, until

TOPIC, RECORDS = "ledger", "one\ntwo\n"
READ_ONLY = "remote.log.storage.read.only"


def copy_of(original: Cluster, settings: dict[str, Any]) -> Cluster:
    """Kills the original, and copies its directories for nodes on other ports."""
    copy = Cluster(len(original.nodes), settings)
    for node in original:
        node.kill()
    for node, twin in zip(original, copy, strict=True):
        shutil.copytree(node.dirs[0], twin.dirs[0])
    return copy


def share_bucket(count: int, root: Path) -> None:
    settings = {"remote.log.storage.system.enable": "true", "rsm.config.storage.root": root,
                "remote.log.manager.task.interval.ms": 300, "remote.log.upload.interval.ms": 1000}
    with Cluster(count, settings) as original:
        original.run("topic", "create", TOPIC, "-p", 1, "-c", "remote.storage.enable=true", "-c", "local.retention.ms=1000")
        original.run("config", "set", "--broker", 1, f"{READ_ONLY}=false")
        original.run("produce", TOPIC, input=RECORDS)
        until(lambda: (it := original.json("cluster", "status")["tiers"]) and it["remote_bytes"] > it["local_bytes"] == 0, "the eviction")
        with copy_of(original, settings) as copy:
            for node in original:
                node.start(wait=False)
            until(lambda: kinds(copy) == {"bucket-read-only"}, "a read-only bucket")
            assert copy.run("consume", TOPIC) == RECORDS
            copy.run("topic", "delete", TOPIC, "--yes")
            # Ten task intervals.
            time.sleep(3)
            until(lambda: not kinds(original), "a healthy original")
            assert original.run("consume", TOPIC) == RECORDS
            for node in original:
                node.kill()
            copy.run("config", "unset", "--cluster", READ_ONLY)
            until(lambda: not list(root.glob("data/*/*/*/*")), "the purge")


def trial_bucket() -> None:
    for count in 1, 3:
        with tempfile.TemporaryDirectory() as root:
            share_bucket(count, Path(root))
    print("ok: a copy of a broker or a cluster reads the original's bucket, and changes it only when it is told to")


def trial_link() -> None:
    with Cluster() as source:
        original = Cluster()
        client = original.home / "admin.properties"
        client.write_text(f"bootstrap.servers={original.bootstrap}\n")
        settings = {"admin.client.config": client}
        original[1].settings |= settings
        with original:
            source.run("topic", "create", TOPIC)
            (login := original.home / "source.properties").write_text(f"bootstrap.servers={source.bootstrap}\n")
            original.run("link", "create", "old", "--from", login, "--topics", TOPIC, "--sync-interval", "1s")
            until(lambda: TOPIC in original.run("topic", "list"), "the mirror")
            with copy_of(original, settings) as copy:
                original[1].start()
                original.run("link", "promote", "old", "--all", "--yes")
                source.run("config", "set", "--topic", TOPIC, "retention.ms=123456", "--yes")
                until(lambda: "123456" in copy.run("config", "describe", "--topic", TOPIC, "--format", "json"), "the copied setting")
                assert "123456" not in original.run("config", "describe", "--topic", TOPIC, "--format", "json")
    print("ok: the link of a copy changes its own cluster, although admin.client.config names the original")


def trial_move() -> None:
    with Cluster(3) as cluster:
        moved, address = cluster[3], f"127.0.0.1:{free_port()}"
        moved.stop()
        for name in "listeners", "controller.quorum.voters":
            moved.settings[name] = moved.settings[name].replace(moved.controller, address)
        moved.start()

        def leads() -> bool:
            leader = int(run("quorum", "status", "--config", moved.config).split()[1])
            if leader != moved.id:
                cluster[leader].stop()
                cluster[leader].start()
            return leader == moved.id

        until(leads, "the moved controller to lead", seconds=240)
        # Two sessions.
        time.sleep(8)
        until(lambda: not kinds(cluster), "a healthy cluster")
    print("ok: brokers find a controller that has moved by its own file")


if __name__ == "__main__":
    for trial in sys.argv[1:] or ["bucket", "link", "move"]:
        globals()[f"trial_{trial}"]()
