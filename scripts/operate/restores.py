#!/usr/bin/env python3
"""The restores of docs/tiered-storage.md on MinIO and SeaweedFS: under the same cluster id, beside the old cluster, after a backup.

    RINGBOLT=target/debug/ringbolt scripts/operate/restores.py [TRIAL…]
"""

import shutil
import sys
import tempfile
from pathlib import Path

from minio import Minio, Seaweed, Server
from mirrors import ok
from nodes import Cluster, kinds, run, until
from tiers import TIERED, await_eviction

# A cluster counts as running for 60 task intervals.
QUICK = {"remote.log.manager.task.interval.ms": 100, "remote.log.upload.interval.ms": 300}


def lines(start: int, end: int) -> str:
    return "".join(f"{n:0999}\n" for n in range(start, end))


def await_seal(cluster: Cluster, server: Server, written: int) -> None:
    """Until all is evicted, and the objects of earlier uploads are swept."""
    await_eviction(cluster, written)
    id = cluster.json("topic", "describe", "orders")["id"]
    until(lambda: [sum(id in key and key.endswith(end) for key in server.keys() if not key.startswith("restored/")) for end in (".seal", ".manifest")] in ([1, 1], [1, 0]), "a sweep")


def await_group(server: Server, cluster: Cluster, group: str, offset: int) -> None:
    before = server.keys("groups/")
    cluster.run("group", "reset", group, "-t", "orders", "--to-offset", offset, "--yes")
    until(lambda: set(server.keys("groups/")) - set(before), "the saved offsets")


def trial_same_id(server: Server) -> None:
    with Cluster(3, server.settings | QUICK) as old:
        for name in "orders", "forgotten":
            old.run("topic", "create", name, "-p", 1, *TIERED)
            old.run("produce", name, input=lines(0, 1000))
        await_seal(old, server, 2_000_000)
        origin = old.json("topic", "describe", "orders")["id"]
    with Cluster(3, server.settings | QUICK) as new:
        assert "same cluster.id" in new.run("topic", "restore", "orders")
        new.run("produce", "orders", input=lines(1000, 3000))
        await_seal(new, server, 3_000_000)
        until(lambda: "in-use" not in new.run("cluster", "clean-bucket", "--dry-run"), "the end of the old cluster's marks")
        before = server.keys("seals/")
        assert "confirm with --yes" in new.run("cluster", "clean-bucket", code=1) and server.keys("seals/") == before
        print(new.run("cluster", "clean-bucket", "--yes"))
        assert new.run("consume", "orders") == lines(0, 3000)
        new.run("topic", "trim", "orders", "--to-offset", 1000, "--yes")
        until(lambda: new.run("cluster", "clean-bucket", "--yes") and not [it for it in server.keys() if origin in it], "the origin's end")
        assert "The bucket has forgotten" in new.run("topic", "restore", "forgotten", "--dry-run")
        assert "nothing of orders" in new.run("cluster", "clean-bucket", "orders", "--yes", code=1)
        assert "only copy" in new.run("cluster", "clean-bucket", "forgotten", "--yes")
        assert new.json("cluster", "clean-bucket", "--dry-run")["topics"] == []
        new[1].kill()
        new[1].start()
        assert new.run("consume", "orders") == lines(1000, 3000)
    ok("a clean-up under the same cluster id takes only what no topic reads")


def trial_beside(server: Server) -> None:
    forged = "g\nRestored payroll"
    old_defaults = {"message.max.bytes": 5_000_000, "log.message.timestamp.type": "LogAppendTime"}
    new_defaults = {"log.cleanup.policy": "compact", "compression.type": "gzip"}
    with Cluster(1, server.settings | QUICK | old_defaults) as old, Cluster(1, server.settings | QUICK | new_defaults) as new:
        old.run("topic", "create", "orders", "-p", 1, *TIERED)
        old.run("produce", "orders", input=lines(0, 1000))
        await_seal(old, server, 1_000_000)
        await_group(server, old, forged, 5)
        said = new.run("topic", "restore", "orders")
        assert "Restored payroll" in said and "\nRestored payroll" not in said and "same cluster.id" not in said, said
        own = {it["name"]: it["value"] for it in new.json("topic", "describe", "orders")["configs"] if it["source"] == "topic"}
        expected = {"max.message.bytes": "5000000", "message.timestamp.type": "LogAppendTime", "cleanup.policy": "delete", "compression.type": "producer"}
        assert expected.items() <= own.items() and "flush.ms" not in own, own
        ok("a restored topic has the settings that were in force")

        assert "cleanup.policy=delete" in new.run("topic", "create", "keyed", *TIERED, code=1)
        assert "cannot be compacted" in old.run("config", "set", "--cluster", "log.cleanup.policy=compact", code=1)
        old[1].stop()
        old[1].settings["log.cleanup.policy"] = "compact"
        old[1].start()
        until(lambda: "bucket-not-compacted" in kinds(old), "a finding")
        old.run("config", "set", "--topic", "orders", "cleanup.policy=delete", "--yes")
        ok("a default that compacts is refused for tiered topics, or is a finding")

        old.run("produce", "orders", input=lines(1000, 1500))
        await_seal(old, server, 1_500_000)
        await_group(server, old, "billing", 1500)
        new.run("produce", "orders", input=lines(5000, 5800))
        for written in 0, 1_800_000:
            await_eviction(new, written)
            new.run("topic", "restore", "orders", "--groups-only")
            assert new.run("consume", "orders", "--group", "billing") == lines(5000, 5800)
        ok("--groups-only lets a group go on where the two topics part")

        assert "is in use" in new.run("cluster", "clean-bucket", "orders", "--yes", code=1)
        assert "nothing to delete" in new.run("cluster", "clean-bucket", "--yes")
        assert old.run("consume", "orders") == lines(0, 1500)
        ok("a clean-up leaves a cluster alone that runs")

        origin = old.json("topic", "describe", "orders")["id"]
        restored = lines(0, 1000) + lines(5000, 5800)

        def records() -> set[str]:
            return {key for key in server.keys("data/") if origin in key}

        before = records()
        old.run("topic", "trim", "orders", "--to-latest", "--yes")
        until(lambda: records() < before, "the deletion of the objects that came after the restore")
        old.run("topic", "delete", "orders", "--yes")
        until(lambda: "unsealed" in old.run("cluster", "clean-bucket", "--dry-run"), "the end of the purge")
        old.run("cluster", "clean-bucket", "--yes")
        new[1].kill()
        new[1].start()
        assert new.run("consume", "orders") == restored
        new.run("topic", "trim", "orders", "--to-offset", 1000, "--yes")
        until(lambda: not [key for key in server.keys("check/") if "/claim." in key], "the end of the claim")
        until(lambda: old.run("cluster", "clean-bucket", "--yes") and not records(), "the origin's end")
        ok("an origin keeps the objects of a restored topic for as long as that reads them")


def seals(server: Server) -> set[str]:
    return {key for key in server.keys() if key.endswith(".seal")}


def trial_clone(server: Server) -> None:
    for is_hot, deletes in (True, True), (True, False), (False, True):
        with Cluster(1, server.settings | QUICK) as original:
            original.run("topic", "create", "orders", "-p", 1, *TIERED)
            original.run("produce", "orders", input=lines(0, 1000))
            await_seal(original, server, 1_000_000)
            with Cluster(1, server.settings | QUICK) as clone:
                clone[1].stop()
                shutil.rmtree(clone[1].dirs[0])
                if not is_hot:
                    original[1].stop()
                # That file would give the copy away. On a cloned machine it does not.
                shutil.copytree(original[1].dirs[0], clone[1].dirs[0], ignore=shutil.ignore_patterns("session.properties"))
                if not is_hot:
                    marks = set(server.keys("check/"))
                    original[1].start()
                    until(lambda marks=marks: set(server.keys("check/")) - marks, "the mark of the new run")
                    original[1].stop()
                sealed = seals(server)
                clone[1].start()
                if deletes:
                    clone.run("topic", "delete", "orders", "--yes")
                until(lambda clone=clone: "bucket-read-only" in kinds(clone), "a finding of the clone")
                assert seals(server) <= sealed, "a restore would take the clone's seal"
            if not is_hot:
                original[1].start()
            original.run("produce", "orders", input=lines(1000, 1100))
            await_seal(original, server, 1_100_000)
            assert original.run("consume", "orders") == lines(0, 1100) and not kinds(original)
    ok("a clone deletes and seals nothing: not beside its original, and not if that has run since")


def trial_backup(server: Server) -> None:
    with Cluster(1, server.settings | QUICK) as cluster, tempfile.TemporaryDirectory() as home:
        node, backup = cluster[1], Path(home) / "backup"
        names = "orders", "diverged"
        for name in names:
            cluster.run("topic", "create", name, "-p", 1, *TIERED)
            cluster.run("produce", name, input=lines(0, 1000))
        await_seal(cluster, server, 2_000_000)
        node.stop()
        shutil.copytree(node.dirs[0], backup)
        node.start()
        for name in names:
            cluster.run("produce", name, input=lines(1000, 1100))
        await_seal(cluster, server, 2_200_000)
        node.stop()
        shutil.rmtree(node.dirs[0])
        shutil.copytree(backup, node.dirs[0])
        node.start()
        assert [cluster.run("consume", name) for name in names] == [lines(0, 1000)] * 2
        until(lambda: kinds(cluster) == {"bucket-read-only", "bucket-ahead"}, "the findings")
        cluster.run("produce", "diverged", input=lines(7000, 7010))
        said = cluster.run("topic", "restore", "--all", code=1)
        assert "100 records behind" in said and "place of 10 records" in said and "confirm with --yes" in said, said
        print(cluster.run("topic", "restore", "orders", "--yes"))
        assert cluster.run("consume", "orders") == lines(0, 1100)
        cluster.run("config", "unset", "--cluster", "remote.log.storage.read.only")
        until(lambda: kinds(cluster) == {"bucket-ahead"}, "one finding")
        print(cluster.run("cluster", "clean-bucket", "diverged", "--yes"))
        await_eviction(cluster, 2_110_000)
        until(lambda: not kinds(cluster), "the end of the findings")
        node.kill()
        node.start()
        assert [cluster.run("consume", name) for name in names] == [lines(0, 1100), lines(0, 1000) + lines(7000, 7010)]
    ok("after a backup is put back, its records are read, and the operator chooses between its state and the bucket's")


def trial_grown(server: Server) -> None:
    with Cluster(1, server.settings | QUICK) as cluster, tempfile.TemporaryDirectory() as home:
        node, backup = cluster[1], Path(home) / "backup"
        for name in "orders", "shrunk":
            cluster.run("topic", "create", name, "-p", 1, *TIERED)
        cluster.run("topic", "create", "late", "-p", 1)
        node.stop()
        shutil.copytree(node.dirs[0], backup)
        node.start()
        cluster.run("config", "set", "--topic", "late", "remote.storage.enable=true", "local.retention.ms=1000")
        cluster.run("produce", "late", input=lines(0, 100))
        for name in "orders", "shrunk":
            cluster.run("topic", "alter", name, "-p", 2, "--yes")
            cluster.run("produce", name, "-p", 1, input=lines(0, 100))
        await_eviction(cluster, 300_000)
        node.stop()
        shutil.rmtree(node.dirs[0])
        shutil.copytree(backup, node.dirs[0])
        node.start()
        until(lambda: "newer records of orders" in cluster.run("cluster", "status") or "1 more" in cluster.run("cluster", "status"), "a finding")
        cluster.run("topic", "restore", "orders", "late", "--yes")
        assert [cluster.run("consume", name) for name in ("orders", "late")] == [lines(0, 100)] * 2
        cluster.run("config", "unset", "--cluster", "remote.log.storage.read.only")
        cluster.run("cluster", "clean-bucket", "shrunk", "--yes")
        until(lambda: not kinds(cluster), "the end of the findings")
    ok("a tier or a partition that came after the backup is offered, too")


def trial_readers(server: Server) -> None:
    with Cluster(1, server.settings | QUICK) as old:
        old.run("topic", "create", "orders", "-p", 1, *TIERED)
        old.run("produce", "orders", input=lines(0, 1000))
        await_seal(old, server, 1_000_000)
        origin = old.json("topic", "describe", "orders")["id"]
    with Cluster(1, server.settings | QUICK | {"remote.log.storage.read.only": "true"}) as reader, Cluster(1, server.settings | QUICK) as cleaner:
        reader.run("topic", "restore", "orders")
        until(lambda: "Deleted" in cleaner.run("cluster", "clean-bucket", "--yes", "--", origin, code=None), "a clean-up")
        reader[1].kill()
        reader[1].start()
        assert reader.run("consume", "orders") == lines(0, 1000)
    ok("a clean-up keeps the objects that a read-only cluster has restored")


def trial_rights(server: Server) -> None:
    def login(user: str) -> str:
        return f'org.apache.kafka.common.security.plain.PlainLoginModule required username="{user}" password="pw"'

    with tempfile.TemporaryDirectory() as home:
        for user in "admin", "viewer":
            Path(home, user).write_text(f"security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\nsasl.jaas.config={login(user)};\n")
        secured = {"listener.security.protocol.map": "PLAINTEXT:SASL_PLAINTEXT,REPLICATION:PLAINTEXT,CONTROLLER:PLAINTEXT",
                   "sasl.enabled.mechanisms": "PLAIN", "sasl.jaas.config": login("admin") + ' user_admin="pw" user_viewer="pw";',
                   "authorizer.class.name": "StandardAuthorizer", "super.users": "User:admin;User:ANONYMOUS",
                   "admin.client.config": f"{home}/viewer"}
        for count in 1, 3:
            cluster = Cluster(count, server.settings | QUICK | secured)
            cluster.env["RINGBOLT_COMMAND_CONFIG"] = f"{home}/admin"
            with cluster:
                cluster.run("topic", "create", "orders", "-p", 1, *TIERED)
                if count == 1:
                    until(lambda cluster=cluster: "bucket-lacks-offsets" in kinds(cluster), "a finding")
                    for resource in ["--cluster"], ["--topic", "*"], ["--group", "*"]:
                        run("acl", "add", "--user", "viewer", *resource, "-o", "describe", env=cluster.env)
                await_group(server, cluster, "billing", 0)
                until(lambda cluster=cluster: "bucket-lacks-offsets" not in kinds(cluster), "no finding")
    ok("offsets are saved with the node's own rights; a single broker says which rights its client lacks")


if __name__ == "__main__":
    everywhere = ["same_id", "backup"]
    for trial in sys.argv[1:] or [*everywhere, "beside", "clone", "grown", "readers", "rights"]:
        for kind in [Minio, Seaweed][:1 + (trial in everywhere)]:
            with kind() as started:
                globals()[f"trial_{trial}"](started)
