"""TLS: versions, ciphers, certificates, the data path, and the links between nodes."""

import re
import ssl
import subprocess
import time

from .client import CLOSED, TOPIC_DENIED, WRITE, Client, batch, hello, outcome
from .node import WORK, Node, certificate, cluster, equal, openssl, spawn, tls, wait_for


def accepted_suites(port, version):
    """Offers every suite, and then all but those that the server has chosen, as testssl.sh does."""
    offered, chosen = {high << 8 | low for high in (0, 0x13, 0xC0, 0xCC) for low in range(255)}, set()
    while True:
        client = Client(port)
        client.socket.sendall(hello(version, sorted(offered - chosen)))
        if client.exactly(5)[0] == 21:  # an alert
            return chosen
        client.exactly(client.exactly(39)[-1])
        chosen.add(int.from_bytes(client.exactly(2), "big"))
        assert client.exactly(1) == b"\0", "the server compresses"


def trial_certificates():
    openssl("pkcs12 -export -in node.pem -out node.p12 -passout pass:store-secret")
    keystore = certificate("first")
    node = Node("certificates", {"CLIENT": "SASL_SSL", "MUTUAL": "SSL", "NARROW": "SSL", "RELOADED": "SASL_SSL"}, {
        "listener.name.mutual.ssl.client.auth": "required",
        "ssl.principal.mapping.rules": "RULE:^CN=(.*?),OU=staff$/$1/L,RULE:^CN=(.*?),OU=guests$/guest-$1/",
        "listener.name.narrow.ssl.keystore.type": "PKCS12",
        "listener.name.narrow.ssl.keystore.location": WORK / "node.p12",
        "listener.name.narrow.ssl.keystore.password": "store-secret",
        "listener.name.narrow.ssl.enabled.protocols": "TLSv1.3",
        "listener.name.narrow.ssl.cipher.suites": "TLS_AES_128_GCM_SHA256",
        "listener.name.reloaded.ssl.keystore.location": keystore,
    }).start().ready()
    scan = lambda listener: [accepted_suites(node.ports[listener], version) for version in range(0x300, 0x305)]
    equal(scan("CLIENT"), [set()] * 3 + [{0xC02F, 0xC030, 0xCCA8}, {0x1301, 0x1302, 0x1303}])
    equal(scan("NARROW"), [set()] * 4 + [{0x1301}])
    equal(outcome(Client(node.ports["CLIENT"]).api_versions), CLOSED)
    yield "only TLS 1.2 and 1.3, with forward secrecy and AEAD; settings narrow that"

    admin = node.login(listener="RELOADED")
    admin.create("t")
    admin.grant("alice", WRITE, "t")
    equal(outcome(node.connect("NARROW").produce, "t"), TOPIC_DENIED)
    assert "store-secret" not in node.command("config") + node.log.read_text()
    yield "a PKCS12 keystore"

    certificate("forger", "/CN=ca", by=None)
    for identity, wanted in [
        (certificate("staff", "/OU=staff/CN=Alice"), 0),
        (certificate("guest", "/OU=guests/CN=alice"), TOPIC_DENIED),
        (certificate("unmapped", "/CN=alice"), CLOSED),
        (certificate("forged", "/OU=staff/CN=Alice", by="forger"), CLOSED),
        (None, CLOSED),
    ]:
        for version in (ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3):
            equal((identity, outcome(lambda: node.connect("MUTUAL", tls(identity, version)).produce("t"))), (identity, wanted))
    assert "User:guest-alice from" in node.log.read_text()
    yield "mutual TLS and mapping rules"

    issuers = ["ca"]
    for number in range(5):
        openssl(f"req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -keyout sub{number}.key -out sub{number}.crt "
                f"-subj /CN=sub{number} -CA {issuers[-1]}.crt -CAkey {issuers[-1]}.key -addext keyUsage=keyCertSign")
        issuers.append(f"sub{number}")
    for number in range(5):
        certificate(f"other{number}", by=None)
    others = [f"other{number}" for number in range(5)]
    for by, chain, wanted in [("sub4", issuers[::-1] + others[:3], 0), ("sub4", issuers[::-1] + others[:4], CLOSED),
                              ("sub0", ["sub0"] * 4, 0), ("sub0", ["sub0"] * 5, CLOSED)]:
        identity = certificate("chained", "/OU=staff/CN=Alice", by=by)
        identity.write_text(identity.read_text() + "".join((WORK / f"{name}.crt").read_text() for name in chain))
        equal((chain, outcome(lambda: node.connect("MUTUAL", tls(identity)).produce("t"))), (chain, wanted))
    yield "a chain has at most nine issuers, or four if their subjects repeat"

    shown = lambda: node.connect("RELOADED").socket.getpeercert()["subject"][0][0][1]
    before = len(node.log.read_text())
    keystore.write_text(keystore.read_text()[:300])
    wait_for("a complaint about half a file", lambda: re.search("(WARN|ERROR) security", node.log.read_text()[before:]))
    equal(shown(), "first")
    certificate("second").rename(keystore)
    wait_for("the new certificate", lambda: shown() == "second")
    admin.produce("t")
    yield "a new certificate is loaded, a broken one is not, and connections stay"

    words = f"openssl s_client -tls1_2 -no-CAfile -no-CApath -no-CAstore -connect 127.0.0.1:{node.ports['CLIENT']}".split()
    flood = [spawn(*words, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, bufsize=0) for _ in range(16)]
    for process in flood:
        process.stdin.write(b"R\n")
    admin.produce("t")
    for process in flood:
        process.wait(8)  # it would go on after a renegotiation
        assert b"RENEGOTIATING" in process.stderr.read()
    yield "renegotiations are refused at once"
    node.kill()


def trial_records():
    node = Node("records", {"CLIENT": "SASL_SSL"}).start().ready()
    node.login().create("t", 2)
    sent = [batch(size) for size in (1, 16_200, 16_384, 1_000_000, 70_000, 5, 300, 70_000, 16_384, 1, 1_000_000, 7)]
    moves = lambda: node.log.read_text().count("a connection has moved")
    for turn in range(30):
        # A connection that begins on its partition's shard stays there.
        if turn >= 4 and moves() >= 3:
            break
        context, partition = tls(version=(ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3)[turn // 2 % 2]), turn % 2
        writer, reader = node.login(context=context), node.login(context=context)
        writer.socket.sendall(b"".join(writer.produce_frame("t", records, partition) for records in sent))
        first, *_ = [writer.produced("t") for _ in sent]
        for limit in (1, 8 << 20):
            got = []
            while len(got) < len(sent):
                got += reader.fetch("t", first + len(got), partition, limit)
            assert [bytes(one[16:]) for one in got] == [one[16:] for one in sent], "other bytes came back"
    assert moves() >= 3
    yield f"records of 1 byte to 1 MB, pipelined and as a backlog, while {moves()} connections changed their shard"
    node.kill()


def three_nodes(between, settings):
    nodes = cluster(between.lower(), 3, between, {"min.insync.replicas": 2, "shards": 1} | settings)
    wait_for("three brokers", lambda: outcome(nodes[0].login().create, "t", 1, 3) == 0)
    nodes[1].login().grant("carol", WRITE, "t")
    nodes[2].login().set_password("carol", "secret")
    writes = lambda node: outcome(lambda: node.connect().scram("carol", "secret").produce("t")) == 0
    leader = wait_for("a leader", lambda: next(filter(writes, nodes), None))
    offsets = []
    for _ in range(20):
        offsets.append(leader.login().produce("t", batch(70_000)))
        time.sleep(0.25)
    leader.kill()
    nodes.remove(leader)
    leader = wait_for("another leader", lambda: next(filter(writes, nodes), None))
    reader = leader.login()
    assert all(bytes(reader.fetch("t", offset, limit=1)[0][16:]) == batch(70_000)[16:] for offset in offsets)
    status = leader.command("quorum", "status")
    assert "leader" in status and status.count("127.0.0.1") >= 3, status
    yield f"three nodes that speak {between} to each other: records, users and ACLs outlive the leader; quorum status"

    context = tls(certificate(f"outsider-{between}"))
    outsider = leader.connect("CONTROLLER", context) if between == "SSL" else leader.login("alice", "CONTROLLER")
    equal(outcome(outsider.ask, 10_001, 0, b"\0\1\0"), CLOSED)
    assert "on CONTROLLER, Control: denied ClusterAction" in leader.log.read_text()
    yield "a user is no node"
    for node in nodes:
        node.kill()


def trial_cluster_by_certificates():
    return three_nodes("SSL", {})


def trial_cluster_by_passwords():
    return three_nodes("SASL_SSL", {"connections.max.reauth.ms": 4000})
