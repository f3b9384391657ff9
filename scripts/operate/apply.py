#!/usr/bin/env python3
"""`ringbolt export` and `ringbolt apply`, against three nodes, a broker with logins, and Apache Kafka.

    RINGBOLT=target/debug/ringbolt scripts/operate/apply.py
"""

import json
import re
import subprocess
import tempfile
import time
from pathlib import Path

from nodes import BINARY, ENV, Cluster, free_port, run, until
from registries import ok

ROOT = Path(__file__).resolve().parents[2]
EXAMPLE = re.findall(r"(?s)```yaml\n(.*?)```", (ROOT / "docs/apply.md").read_text())[0]
OPEN_ACLS = {"allow.everyone.if.no.acl.found": "true", "super.users": "User:ANONYMOUS",
             "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer"}
NO_CHANGES = "needs no changes"


class Site:
    """A cluster, and a directory with its file and the passwords of the manual's example."""

    def __init__(self, home: Path, env: dict[str, str]) -> None:
        self.file, self.env = home / "cluster.yaml", env | {"BILLING_PASSWORD": "b"}
        (home / "secrets").mkdir()
        (home / "secrets/importer").write_text("\ufeffi\r\n")

    def run(self, *arguments: object, code: int = 0, input: str = "") -> str:
        return str(run(*arguments, env=self.env, code=code, input=input))

    def apply(self, text: str, *flags: str, code: int = 0) -> str:
        self.file.write_text(text)
        return self.run("apply", "-f", self.file, *flags, code=code)


def follows_the_file(site: Site, text: str, name: str) -> None:
    before = site.run("export")
    assert "+ orders: 12 partitions" in site.apply(text, "--dry-run", code=3)
    for old, new, cause in [("retention.ms: 30d", "retention.mss: 30", "retention.mss"), ("log.retention.ms: 3d", "log.retention.ms: 1.5", "log.retention.ms"),
                            ("request_percentage", "request_share", "request_share"), ("BILLING_PASSWORD", "UNSET_PASSWORD", "is not set")]:
        line = 1 + text[:text.index(old)].count("\n")
        said = site.apply(text.replace(old, new), code=1)
        assert f"cluster.yaml, line {line}: " in said and cause in said, said
    assert site.run("export") == before
    ok(f"{name}: a dry run and a bad file change nothing, and the error names the line")

    assert "Made 10 changes." in site.apply(text)
    said = site.apply(text)
    assert NO_CHANGES in said and "passwords of billing,importer were not compared" in said.replace(", i", ",i"), said
    exported = site.run("export")
    assert "retention.ms: 30d" in exported and "producer_byte_rate: 10MB" in exported and "password" not in exported, exported
    assert site.run("apply", "-f", "-", "--dry-run", "--prune", input=exported) == "The cluster needs no changes.\n"
    ok(f"{name}: a second run and the export need no changes")

    site.run("produce", "audit", input="kept\n")
    smaller = re.sub(r"  audit:.*\n|  - user: importer\n.*\n|      max.message.*\n|  importer:\n.*\n.*\n", "", text)
    smaller = smaller.replace("partitions: 12", "partitions: 13").replace("[Read, Describe]", "[Read]")
    said = site.apply(smaller)
    assert "~ orders: partitions 12 → 13\nMade 1 change.\nWith --prune there would be 5 removals:" in said, said
    assert "line 5: orders has 13 partitions, and that number can only grow" in site.apply(text, code=1)
    assert "audit: all its records are deleted" in site.apply(smaller, "--prune", code=1)
    assert site.run("consume", "audit") == "kept\n" and "importer" in site.run("export", "users", "quotas")
    changes = json.loads(site.apply(smaller, "--prune", "--yes", "--format", "json"))["changes"]
    assert [(it["action"], it["kind"]) for it in changes] == [("remove", it) for it in ("quota", "topic", "topic", "acl", "user")], changes
    assert not re.search("audit|importer|Describe|max.message", site.run("export"))
    ok(f"{name}: only --prune removes, and it asks before it deletes records")


def judges_the_result(site: Site) -> None:
    """The topic has one record, which is ten days old."""
    def losses(text: str, *flags: str) -> list[str]:
        said = json.loads(site.apply(text, "--dry-run", "--format", "json", *flags, code=3))["losses"]
        return [it for it in said if it.startswith("ledger: ")]

    site.apply("topics: {ledger: {config: {cleanup.policy: compact}}}")
    site.run("produce", "ledger", "--from-json", input=f'{{"key":"k","value":"v","timestamp":{int(time.time() - 10 * 86400) * 1000}}}\n')
    site.apply("cluster: {log.retention.ms: 30d}")
    [loss] = losses("cluster: {log.retention.ms: 5d}\ntopics: {ledger: {config: {cleanup.policy: delete}}}")
    assert "deletes up to 1 of its 1 record now, because they are older than 5 d" in loss, loss
    site.apply("topics: {ledger: {config: {cleanup.policy: delete}}}", "--yes")
    assert not losses("cluster: {log.retention.ms: 3d}\ntopics: {ledger: {config: {retention.ms: 30d}}}")
    site.apply("cluster: {log.retention.ms: 3d}\ntopics: {ledger: {config: {retention.ms: 30d}}}")
    assert not losses("cluster: {log.retention.ms: 30d}\ntopics: {ledger: }", "--prune")
    site.apply("topics: {ledger: {config: {cleanup.policy: compact, retention.ms: 1d}}}", "--yes")
    [loss] = losses("cluster: {log.retention.ms: 30d}\ntopics: {ledger: {config: {cleanup.policy: delete}}}", "--prune")
    assert "Between two of the changes: retention.ms deletes up to 1 of" in loss, loss
    assert site.run("consume", "ledger") == "v\n"
    ok("the losses are those of the whole file, and of each state on the way")


def takes_back_throttles(site: Site) -> None:
    def is_throttled() -> bool:
        return "throttled.replicas" in site.run("topic", "describe", "moved")

    site.run("topic", "create", "moved", "--replication-factor", 1)
    site.run("produce", "moved", input=("x" * 999 + "\n") * 3000)
    site.file.write_text("topics: {moved: {replicas: 2}}")
    with subprocess.Popen([BINARY, "apply", "-f", site.file, "--throttle", "500kB", "--fill-max", "100"], env=ENV | site.env, stdout=subprocess.DEVNULL) as first:
        until(lambda: re.search(r"(?m)^ *0 .*\d,\d", site.run("topic", "describe", "moved")), "the move")
        first.kill()
    assert is_throttled()
    until(lambda: NO_CHANGES in site.run("apply", "-f", site.file) and not is_throttled(), "the throttles' end")
    ok("a second run takes back the throttles of an interrupted one")


def three_nodes() -> None:
    with Cluster(3, OPEN_ACLS) as cluster:
        site = Site(cluster.home, cluster.env)
        follows_the_file(site, EXAMPLE, "three nodes")

        site.apply("topics: {old: {replicas: 1, config: {retention.ms: 30d}}}")
        site.run("produce", "old", "--from-json", "--allow-expired", input=f'{{"value":"v","timestamp":{int(cluster.home.stat().st_mtime - 7200) * 1000}}}\n')
        assert "~ old: replicas 1 → 3" in site.apply("topics: {old: {replicas: 3}}", "--fill-max", "100")
        assert "line 1: " in site.apply("topics: {old: {replicas: 4}}", code=1)
        assert NO_CHANGES in site.apply("topics: {old: {replicas: 2}}")
        assert "confirm with --yes" in site.apply("topics: {old: {config: {retention.ms: 1h}}}", code=1)
        # Neither change alone deletes the record.
        both = "cluster: {log.retention.ms: 1h}\ntopics: {old: , orders: {config: {retention.ms: 30d}}}"
        gone = "old: retention.ms deletes up to 1 of its 1 record now, because they are older than 1 h"
        before = site.run("export")
        assert gone in site.apply(both, "--prune", "--dry-run", code=3) and gone in site.apply(both, "--prune", code=1)
        assert site.run("export") == before
        assert site.run("consume", "old") == "v\n" and "retention.ms: 30d" in site.run("export", "topics").split("orders")[0]
        ok("replicas grow, and no order of settings deletes a record unasked")

        judges_the_result(site)
        takes_back_throttles(site)

        warned = subprocess.run([cluster[1].binary, "topic", "create", "old", "-p", "2", "-c", "retention.ms=30d", "--if-not-exists", "-b", cluster.bootstrap],
                                capture_output=True, text=True, check=True).stderr
        assert warned == "Warning: old exists, and did not get this change: partitions 1 → 2.\n", warned
        rule = ["acl", "add", "--principal", "billing", "--topic", "orders", "--operation", "read,write"]
        assert "Added 1 rule. The cluster had 1 rule already." in site.run(*rule)
        ok("`topic create --if-not-exists` and `acl add` say what was there")


def passwords() -> None:
    cluster = Cluster(1, {"sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-512",
                          "listener.name.sasl_plaintext.plain.sasl.jaas.config": "PlainLoginModule required user_root=r;"})
    cluster[1].settings["listeners"] = f"SASL_PLAINTEXT://{cluster[1].address}"
    client = cluster.home / "root.properties"
    client.write_text('security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\nsasl.jaas.config=PlainLoginModule required username=root password=r;\n')
    with cluster:
        site = Site(cluster.home, cluster.env | {"RINGBOLT_COMMAND_CONFIG": str(client)})
        text = "users: {billing: {password-variable: BILLING_PASSWORD}, importer: {password-file: secrets/importer}}"
        assert "line 1: billing needs a password" in site.apply("users: {billing: }", code=1)
        assert "no authorizer" in site.apply("acls: [{principal: billing, topic: t, operations: [read]}]", code=1)
        site.apply(text)
        site.env["BILLING_PASSWORD"], site.env["SAME"] = "new", "i"
        assert site.apply(text) == "~ user billing: password for SCRAM-SHA-256, SCRAM-SHA-512\nMade 1 change.\n"
        assert site.apply(text.replace("password-file: secrets/importer", "password-variable: SAME")) == "The cluster needs no changes.\n"
        said = site.apply(text.replace("BILLING_PASSWORD", "hunter2"), code=1)
        assert "line 1: the password-variable of billing: it is not set" in said and "hunter2" not in said, said
        client.write_text('security.protocol=SASL_PLAINTEXT\nsasl.mechanism=SCRAM-SHA-512\nsasl.jaas.config=ScramLoginModule required username=importer password=i;\n')
        assert "This command has logged in as that user." in site.apply("users: {billing: }", "--prune", code=1)
        assert "importer" in site.run("export", "users")
    ok("a password is compared by a login, set if it differs, and not taken from the command's user unasked")


def kafka() -> None:
    address, controller = f"127.0.0.1:{free_port()}", f"127.0.0.1:{free_port()}"
    settings = OPEN_ACLS | {"listeners": f"PLAINTEXT://{address},CONTROLLER://{controller}", "controller.quorum.voters": f"1@{controller}"}
    command = [str(ROOT / "scripts/peer-kafka"), "--listen", address, *(f"{name}={value}" for name, value in settings.items())]
    with tempfile.TemporaryDirectory() as home, subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as peer:
        try:
            site = Site(Path(home), {"RINGBOLT_BOOTSTRAP_SERVER": address})
            until(lambda: site.run("export"), "Kafka", seconds=240)
            follows_the_file(site, EXAMPLE.replace("replicas: 3", "replicas: 1"), "Kafka")
        finally:
            peer.terminate()


three_nodes()
passwords()
kafka()
