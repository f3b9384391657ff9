"""The ACL matrix (see acl_matrix): one user for each grant sends all probes, and the answers are compared with Kafka's."""

import argparse
import collections
import contextlib
import os
import re
import subprocess
import sys
import tempfile
from pathlib import Path

import messages
from acl_matrix_probes import ANY_ACL, MINE, PROBES, Fixture, member, until

HERE = Path(__file__).parent
RECORD = HERE / "acl_matrix.txt"
PASSWORD = "matrix"
OPERATIONS = dict(All=2, Read=3, Write=4, Create=5, Delete=6, Alter=7, Describe=8, ClusterAction=9, DescribeConfigs=10,
                  AlterConfigs=11, IdempotentWrite=12, CreateTokens=13, DescribeTokens=14, TwoPhaseCommit=15)
# Each resource type, with its code and the operations that are granted alone. Some of them must have no effect.
TYPES = dict(
    topic=(2, "All Read Write Create Delete Alter Describe DescribeConfigs AlterConfigs"),
    group=(3, "All Read Write Delete Describe DescribeConfigs AlterConfigs"),
    cluster=(4, "All Read Create Delete Alter Describe ClusterAction DescribeConfigs AlterConfigs IdempotentWrite"),
    txn=(5, "All Read Write Describe TwoPhaseCommit"),
    token=(6, "All Describe"),
    user=(7, "All CreateTokens DescribeTokens"),
)


def everywhere(rule):
    return " ".join(f"{kind}:{rule}" for kind in TYPES)


# By user: rules of the form TYPE:OPERATION[:deny][:prefixed|wildcard][:here|elsewhere][:everybody].
GRANTS = {
    "none": "",
    "super": everywhere("All:deny"),
    **{kind + operation: f"{kind}:{operation}" for kind, (_, operations) in TYPES.items() for operation in operations.split()},
    "consumer": "group:Read topic:Read",
    "subscriber": "group:Read topic:Describe",
    "monitor": "group:Describe topic:Describe txn:Describe",
    "offsetDeleter": "group:Delete topic:Read",
    "producer": "txn:Write topic:Write",
    "txnAndGroup": "txn:Write group:Read",
    "processor": "txn:Write group:Read topic:Read",
    "creator": "topic:Create topic:Describe topic:DescribeConfigs",
    "clusterCreator": "cluster:Create topic:Describe topic:Create:deny",
    "prefixed": everywhere("All:prefixed"),
    "wildcard": everywhere("All:wildcard"),
    "everybody": everywhere("Describe:everybody"),
    "thisHost": everywhere("Describe:here") + " " + everywhere("All:deny:elsewhere"),
    "otherHost": everywhere("All:elsewhere"),
    "denyLiteral": everywhere("All:wildcard") + " " + everywhere("All:deny"),
    "denyPrefixed": everywhere("All") + " " + everywhere("All:deny:prefixed"),
    "denyWildcard": everywhere("All:prefixed") + " " + everywhere("All:deny:wildcard"),
    "denyDescribe": "topic:All group:All txn:All " + everywhere("Describe:deny"),
    "denyRead": "topic:Read group:Read topic:Read:deny",
}
# The same, on a broker with allow.everyone.if.no.acl.found.
OPEN_GRANTS = {"openNone": "", "openDescribe": everywhere("Describe"), "openOtherHost": everywhere("All:elsewhere:prefixed")}

# By probe: the answers of Kafka (a regular expression) in place of which Ringbolt gives another, that answer, and why.
DIFFERENCES = {
    "Fetch v12 as a replica": (".+", "E31", "no right lets a client listener serve uncommitted records"),
    "OffsetFetch v2": ("^E30$", "[my-here [E30], my-missing [E30], other-here [E30], other-missing [E30]] E30",
                       "the requested partitions repeat the denial, or aiokafka would take it for no committed offset"),
}

NAMES = {"Name", "Topic", "TopicName", "GroupId", "TransactionalId", "ResourceName", "Key", "User", "EntityName"}
# Fields of which only the presence is compared, and numbers of which only the sign is.
CONTENTS = {"Records", "Configs", "Hmac", "CredentialInfos", "CurrentVoters", "Host", "ReplicaNodes", "GroupState"}
NUMBERS = {"Offset", "CommittedOffset", "EndOffset", "HighWatermark", "NumPartitions"}
IGNORED = {"Brokers", "Nodes", "NodeEndpoints", "ApiKeys", "Acls"}


def summary(value, on):
    """Everything in a response that depends on rights: names, ids, error codes, operations, and whether there is data."""
    if isinstance(value, list):
        return ", ".join(sorted(filter(None, (summary(one, on) for one in value))))
    words = []
    for name, one in value.items() if isinstance(value, dict) else []:
        if name.endswith("ErrorCode"):
            words.append(f"E{one}" if one else "ok")
        elif name.endswith("AuthorizedOperations") and one >= 0:
            words.append(f"ops={one:x}")
        elif name == "TopicId" and any(one):
            words.append("#" + on.name_of(one))
        elif name in NAMES and one:
            words.append(one)
        elif name in CONTENTS and one or name in NUMBERS and one >= 0:
            words.append("+" + re.sub("[a-z]", "", name))
        elif isinstance(one, (list, dict)) and name not in IGNORED and (inner := summary(one, on)):
            words.append(f"[{inner}]")
    return " ".join(words)


def grant(on, user, rules):
    """Replaces all ACLs."""
    acls = []
    for kind, operation, *flags in (rule.split(":") for rule in rules.split()):
        special = dict(cluster=["kafka-cluster"], token=[on.token["TokenId"]], user=["User:my-here", "User:my-new"])
        names, pattern = special.get(kind, MINE), 3
        if kind != "cluster" and "wildcard" in flags:
            names = ["*"]
        if kind != "cluster" and "prefixed" in flags:
            names, pattern = [names[0][:-4]], 4
        acls += [dict(ResourceType=TYPES[kind][0], ResourceName=name, ResourcePatternType=pattern, Operation=OPERATIONS[operation],
                      Principal="User:" + ("*" if "everybody" in flags else user), PermissionType=2 if "deny" in flags else 3,
                      Host="127.0.0.1" if "here" in flags else "10.1.2.3" if "elsewhere" in flags else "*") for name in names]

    def count():
        return sum(len(one["Acls"]) for one in on.must("DescribeAcls", 3, **ANY_ACL)["Resources"])

    on.must("DeleteAcls", 3, Filters=[ANY_ACL])
    until(lambda: count() == 0)
    if acls:
        on.must("CreateAcls", 3, Creations=acls)
        until(lambda: count() == len(acls))


@contextlib.contextmanager
def broker(options, is_open):
    """Runs a broker, and yields a function that logs a user in."""
    address = f"127.0.0.1:{options.port}"
    users = " ".join(f'user_{user}="{PASSWORD}"' for user in GRANTS | OPEN_GRANTS)
    settings = [
        "node.id=1", "sasl.enabled.mechanisms=PLAIN", "delegation.token.secret.key=the-secret-of-the-acl-matrix-only",
        f"listener.name.sasl_plaintext.plain.sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required {users};",
        "super.users=User:super;User:ANONYMOUS", f"allow.everyone.if.no.acl.found={str(is_open).lower()}",
        "connection.failed.authentication.delay.ms=0", "offsets.topic.num.partitions=1", "transaction.state.log.num.partitions=1",
        "group.consumer.session.timeout.ms=900000", "group.consumer.max.session.timeout.ms=900000",
        "group.consumer.assignment.interval.ms=0", "auto.create.topics.enable=true", "num.partitions=1",
    ]
    if not options.without_authorizer:
        settings.append("authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer")
    with tempfile.TemporaryDirectory(prefix="ringbolt-acl-matrix.") as work, open(f"{work}/log", "w") as log:
        if options.record:
            listeners = f"SASL_PLAINTEXT://{address},PLAINTEXT://127.0.0.1:{options.port + 2}"
            command = [HERE.parent / "peer-kafka", "--listen", address, *settings, f"advertised.listeners={listeners}",
                       f"listeners={listeners},CONTROLLER://127.0.0.1:{options.port + 1}",
                       "listener.security.protocol.map=SASL_PLAINTEXT:SASL_PLAINTEXT,PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT"]
        else:
            Path(work, "settings").write_text("\n".join([*settings, f"listeners=SASL_PLAINTEXT://{address}"]))
            command = [os.environ["RINGBOLT"], "--config", f"{work}/settings", "--data", f"{work}/data"]
        process = subprocess.Popen(command, stdout=log, stderr=log)

        def connect(user):
            assert process.poll() is None, "the broker has ended"
            with contextlib.suppress(ConnectionRefusedError):
                return messages.Connection(address, user, PASSWORD)

        try:
            yield lambda user: until(lambda: connect(user))
        except Exception:
            print(Path(log.name).read_text()[-3000:], file=sys.stderr)
            raise
        finally:
            process.terminate()
            process.wait()


def probe(on, connection, user, answers):
    def ask(api, versions, case="", effect=None, is_final=lambda _: True, **body):
        for version in versions:
            response = until(lambda: connection.call(api, version, **body), is_final)
            answer = summary(response, on) or "nothing"
            answers[f"{api} v{version} {case}".strip()][user] = answer + (f" effect={effect()}" if effect else "")
        return response

    ask.user = user
    for family in PROBES:
        family(ask, on)
    connection.socket.close()


def check_revocation(on, connection):
    """A fetch session and a regular expression lose a topic with the right to it. Kafka takes ten minutes for the latter."""

    def assigned():
        response = connection.call("ConsumerGroupHeartbeat", 1, **member("my-new", SubscribedTopicRegex=".*-here"))
        assert not response["ErrorCode"], response
        return on.assigned(response)

    grant(on, "none", "group:Read topic:Read")
    assert assigned() == ["my-here"]
    session = connection.call("Fetch", 12, SessionEpoch=0, Topics=on.topics(["my-here"], Partitions=[dict(PartitionMaxBytes=100)]))
    grant(on, "none", "group:Read topic:Read:wildcard topic:All:deny")
    assert summary(connection.call("Fetch", 12, SessionId=session["SessionId"], SessionEpoch=1), on) == "ok [my-here [E29]]"
    until(assigned, ["other-here"].__eq__, pause=0.2)


def write_record(answers, release):
    lines = [f"# The answers of Apache Kafka {release} with StandardAuthorizer. Written by `acl_matrix --record`.",
             "# E29: an error code. #name: that topic's id. +R: a field with these initials has data. *: all other users.",
             " ".join(GRANTS | OPEN_GRANTS)]
    for name, by_user in answers.items():
        lines.append(name)
        for at, (answer, _) in enumerate(collections.Counter(by_user.values()).most_common()):
            is_usual = at == 0 and len(by_user) == len(GRANTS | OPEN_GRANTS)
            lines.append(f"  {answer} <- " + ("*" if is_usual else " ".join(user for user in by_user if by_user[user] == answer)))
    RECORD.write_text("\n".join(lines) + "\n")


def read_record():
    everybody, *lines = (line for line in RECORD.read_text().splitlines() if not line.startswith("#"))
    answers = collections.defaultdict(dict)
    for line in lines:
        if line.startswith(" "):
            answer, users = line.strip().split(" <- ")
            by_user.update(dict.fromkeys(users.replace("*", everybody).split(), answer))
        else:
            by_user = answers[line]
    return answers


def compare(ours, kafka):
    """Prints the differences, and returns whether exactly the listed ones occur."""
    equal, listed, wrong = 0, collections.Counter(), collections.defaultdict(list)
    for name in ours | kafka:
        for user in ours[name] | kafka[name]:
            got, expected = ours[name].get(user, "not asked"), kafka[name].get(user, "not recorded")
            if got == expected:
                equal += 1
            elif name in DIFFERENCES and re.sub(*DIFFERENCES[name][:2], expected) == got:
                listed[name] += 1
            else:
                wrong[name, expected, got].append(user)
    for (name, expected, got), users in wrong.items():
        print(f"WRONG {name}, for {len(users)} users ({' '.join(users[:5])})\n  Kafka:    {expected}\n  Ringbolt: {got}")
    for name, (*_, why) in DIFFERENCES.items():
        print(f"listed: {name}, {listed[name]} users: {why}" if listed[name] else f"WRONG {name}: the listed difference is gone")
    print(f"{len({name.split()[0] for name in ours})} APIs, {len(ours)} probes, {len(GRANTS | OPEN_GRANTS)} users: "
          f"{equal} answers equal, {listed.total()} differ as listed, {sum(map(len, wrong.values()))} wrong")
    return not wrong and len(listed) == len(DIFFERENCES)


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("jar", type=Path)
    parser.add_argument("--port", type=int, default=27392)
    parser.add_argument("--record", action="store_true")
    parser.add_argument("--without-authorizer", action="store_true")
    options = parser.parse_args()
    messages.load(options.jar)
    answers = collections.defaultdict(dict)
    for grants in (GRANTS, OPEN_GRANTS):
        with broker(options, grants is OPEN_GRANTS) as login:
            on = Fixture(login("super"), options.record)
            advertised = on.admin.api_versions()
            for user, rules in grants.items():
                if not options.without_authorizer:
                    grant(on, user, rules)
                probe(on, login(user), user, answers)
            if grants is GRANTS and not (options.record or options.without_authorizer):
                check_revocation(on, login("none"))
    if options.record:
        return write_record(answers, options.jar.stem.split("-")[-1])
    missing = set(advertised) - {messages.SCHEMAS[name.split()[0] + "Request"]["apiKey"] for name in answers}
    if missing:
        print(f"WRONG: the APIs {sorted(missing)} are advertised and have no probe")
    return int(not compare(answers, read_record()) or bool(missing))


sys.exit(main())
