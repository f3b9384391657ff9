"""The certificates of the usual recipes, which rustls alone refuses: as a client's, and as a server's."""

import ssl
from collections.abc import Iterator
from pathlib import Path

from .client import CLOSED, TOPIC_DENIED, outcome
from .node import TRUSTSTORE, WORK, Node, certificate, command_line, equal, openssl, tls, wait_for

P256, P521 = (f"ec -pkeyopt ec_paramgen_curve:P-{bits}" for bits in (256, 521))
NAMED = "subjectAltName=DNS:localhost"


def issue(name: str, extension: str = "", by: str = "ca", key: str = P256, options: str = "", cn: str = "localhost") -> Path:
    """The recipe `openssl x509 -req`. Without an extension, OpenSSL before 3.2 makes version 1."""
    request = openssl(f"req -nodes -newkey {key} -subj /CN={cn} -keyout {name}.key")
    if extension:
        (WORK / f"{name}.extension").write_text(extension)
        options += f" -extfile {name}.extension"
    openssl(f"x509 -req -CA {by}.crt -CAkey {by}.key -out {name}.crt {options}", request)
    identity = WORK / f"{name}.pem"
    identity.write_text("".join((WORK / part).read_text() for part in (f"{name}.key", f"{name}.crt", f"{by}.crt")))
    return identity


def trial_usual_clients() -> Iterator[str]:
    certificate("p521-root", by=None, key=P521)
    certificate("false-root", "/CN=ca", by=None)
    issue("middle", "basicConstraints=CA:TRUE", cn="middle")
    trusted = WORK / "roots.crt"
    trusted.write_text((WORK / "ca.crt").read_text() + (WORK / "p521-root.crt").read_text())
    node = Node("usual-clients", {"CLIENT": "SSL"}, {"shards": 1, "ssl.client.auth": "required", "ssl.truststore.location": trusted})
    node.start().ready()

    def check(identity: Path, wanted: object) -> None:
        for version in (ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3):
            context = tls(version=version)
            context.set_ciphers("DEFAULT:@SECLEVEL=0")
            context.load_cert_chain(identity)
            got = outcome(lambda context: node.connect(context=context).produce("t"), context)
            equal((identity.name, version, got), (identity.name, version, wanted))

    for identity in [
        issue("v1", cn="v1"),
        issue("v1-rsa", key="rsa:2048"),
        issue("v1-deep", by="middle"),
        issue("own-ca", "basicConstraints=CA:TRUE"),
        issue("p521", NAMED, key=P521),
        issue("under-p521", NAMED, by="p521-root", options="-sha512"),
        issue("uuid", "2.25.329800735698586629295641978511506172918=ASN1:NULL"),
    ]:
        check(identity, TOPIC_DENIED)
    wait_for("the principal in the log", lambda: "User:CN=v1 from" in node.log.read_text())
    yield "clients with version 1, CA:TRUE and P-521, in TLS 1.2 and 1.3"

    for identity in [
        issue("v1-sha1", options="-sha1", cn="v1-sha1"),
        issue("v3-sha1", NAMED, options="-sha1", cn="v3-sha1"),
        issue("v1-false", by="false-root"),
        issue("v1-by-v1", by="v1"),
        issue("v1-expired", options="-days -1"),
        issue("v1-short", key="rsa:1024"),
        issue("p521-false", NAMED, by="false-root", key=P521),
        issue("ca-of-servers", "basicConstraints=CA:TRUE\nextendedKeyUsage=serverAuth"),
    ]:
        check(identity, CLOSED)
    reasons = [f'"CN={name}" is signed with SHA-1' for name in ("v1-sha1", "v3-sha1")]
    wait_for("SHA-1 in the log", lambda: all(reason in node.log.read_text() for reason in reasons))
    yield "SHA-1, false issuers, expiry, short keys and other purposes are refused"
    node.kill()


def trial_usual_servers() -> Iterator[str]:
    certificate("false-signer", "/CN=ca", by=None)
    servers = {
        "V1": (issue("server-v1"), ""),
        "CN": (issue("server-cn", "basicConstraints=CA:FALSE"), ""),
        "CN_AND_IP": (issue("server-ip", "subjectAltName=IP:127.0.0.9"), ""),
        "P521": (issue("server-p521", NAMED, key=P521), ""),
        "OTHER_CN": (issue("server-other", cn="other"), "does not name the host localhost"),
        "OTHER_SAN": (issue("server-san", "subjectAltName=DNS:other"), "not valid for name"),
        "FALSE": (issue("server-false", by="false-signer"), "is refused"),
        "IP_IN_CN": (issue("server-cn-ip", cn="127.0.0.1"), "certificate"),
    }
    settings = {f"listener.name.{name.lower()}.ssl.keystore.location": identity for name, (identity, _) in servers.items()}
    node = Node("usual-servers", dict.fromkeys(servers, "SSL"), settings | {"shards": 1})
    addresses = {name: f"{'127.0.0.1' if name == 'IP_IN_CN' else 'localhost'}:{port}" for name, port in node.ports.items()}
    node.settings["advertised.listeners"] = ",".join(f"{name}://{address}" for name, address in addresses.items())
    node.start().ready()
    for name, (_, refusal) in servers.items():
        timeout = "2s" if refusal else "20s"
        works, output = command_line(addresses[name], TRUSTSTORE | {"security.protocol": "SSL"}, "topic", "list", "--request-timeout", timeout)
        assert works != bool(refusal) and refusal in output, (name, output)
    yield "a CN names the host unless the subjectAltName has a DNS name, and never an IP address"
    node.kill()


def company_certificates() -> dict[str, tuple[Path, bool]]:
    """Certificates for localhost under the usual authority, each with whether it is valid."""
    authority, policy = "basicConstraints=critical,CA:TRUE\n", "certificatePolicies=critical,2.999.1\n"
    both = NAMED + ",IP:127.0.0.1"
    issue("by-name", authority + "nameConstraints=critical,permitted;dirName:own\n[own]\nCN=localhost", cn="by-name")
    issue("by-dns", authority + "nameConstraints=critical,permitted;DNS:example.com", cn="by-dns")
    issue("by-rsa", authority, key="rsa:2048", cn="by-rsa")
    issue("by-ed448", authority, key="ed448", cn="by-ed448")
    # The same key and name as the trusted one, but the name is a PrintableString.
    (WORK / "printable.cnf").write_text("[req]\nstring_mask=nombstr\ndistinguished_name=dn\n[dn]\n")
    (WORK / "earlier.key").write_text((WORK / "ca.key").read_text())
    openssl("req -x509 -config printable.cnf -key earlier.key -subj /CN=ca -addext basicConstraints=CA:TRUE -out earlier.crt")
    certificate("stranger", "/CN=stranger", by=None)
    long_salt = "-sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:max"
    return {
        "NAME_INSIDE": (issue("name-inside", both, by="by-name"), True),
        "POLICY": (issue("policy", policy + both), True),
        "RENEWED": (issue("renewed", both, by="earlier"), True),
        "SALT": (issue("salt", both, by="by-rsa", options=long_salt), True),
        "ED448": (issue("under-ed448", both, by="by-ed448"), True),
        "NAME_OUTSIDE": (issue("name-outside", both, by="by-name", cn="other"), False),
        "DNS_OUTSIDE": (issue("dns-outside", both, by="by-dns"), False),
        "POLICY_EXPIRED": (issue("policy-expired", policy + both, options="-days -1"), False),
        "POLICY_STRANGER": (issue("policy-stranger", policy + both, by="stranger"), False),
        "UNKNOWN_CRITICAL": (issue("unknown-critical", "2.999.2=critical,ASN1:NULL\n" + both), False),
        "STRANGER": (issue("under-stranger", both, by="stranger"), False),
    }


def trial_company_certificates() -> Iterator[str]:
    peers = company_certificates()
    elsewhere = issue("policy-elsewhere", "certificatePolicies=critical,2.999.1\nsubjectAltName=DNS:other,IP:127.0.0.9")
    servers = peers | {"ELSEWHERE": (elsewhere, False)}
    settings = {f"listener.name.{name.lower()}.ssl.keystore.location": identity for name, (identity, _) in servers.items()}
    usual = {"shards": 1, "listener.name.client.ssl.client.auth": "required"}
    node = Node("company", dict.fromkeys(["CLIENT", *servers], "SSL"), settings | usual).start().ready()
    for name, (identity, is_valid) in peers.items():
        got = outcome(lambda context: node.connect(context=context).produce("t"), tls(identity))
        equal((name, got), (name, TOPIC_DENIED if is_valid else CLOSED))
    wait_for("the reason in the log", lambda: "name constraints exclude it" in node.log.read_text())
    assert "Other(" not in node.log.read_text()
    yield "clients: what rustls does not support is verified by OpenSSL"

    for name, (_, is_valid) in servers.items():
        for host in ("localhost", "127.0.0.1") if name in ("POLICY", "ELSEWHERE") else ("localhost",):
            options = ("topic", "list", "--request-timeout", "20s" if is_valid else "1s")
            works, output = command_line(f"{host}:{node.ports[name]}", TRUSTSTORE | {"security.protocol": "SSL"}, *options)
            assert works == is_valid and (works or "certificate" in output) and "Other" not in output, (name, host, output)
    yield "servers likewise, by name and by address"
    node.kill()
