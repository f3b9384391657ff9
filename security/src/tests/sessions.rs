//! TLS: stores, trust, names and reloads.

use rustls::Connection;

use super::*;
use crate::keystore::pbe;

const NODE: &str = "ssl.keystore.location=~node.pem | ssl.truststore.location=~ca.pem";

fn server(text: &str) -> Result<Security, String> {
    node(Protocol::Ssl, &format!("{NODE} | ssl.keystore.password=secret | {text}"))
}

fn shake(server: &Security, client: &str, host: &str) -> Result<Connection, String> {
    let client = format!("security.protocol=SSL | ssl.truststore.location=~ca.pem | {client}");
    connect(server, &Connector::of_client(&properties(&client))?, host)
}

/// The server's end of a finished handshake.
pub(super) fn connect(
    server: &Security,
    client: &Connector,
    host: &str,
) -> Result<Connection, String> {
    let mut from = client.tls(host).unwrap().unwrap();
    let mut to = server.acceptor("L").tls().unwrap().unwrap();
    for _ in 0..6 {
        let mut bytes = std::collections::VecDeque::new();
        while from.wants_write() {
            from.write_tls(&mut bytes).unwrap();
        }
        while !bytes.is_empty() {
            to.read_tls(&mut bytes).unwrap();
            to.process_new_packets().map_err(|why| format!("{why:?}"))?;
        }
        (from, to) = (to, from);
    }
    Ok(to)
}

fn user(server: &Security, client: &str) -> Result<String, String> {
    let connection = shake(server, client, "localhost")?;
    Ok(server.acceptor("L").principal_of(&connection)?.user().into())
}

#[test]
fn stores_open_with_their_password_only() {
    let java = "ssl.truststore.location=~keytool.p12 | ssl.truststore.password=secret";
    let trust = "ssl.truststore.location=~trust.p12 | ssl.truststore.password=secret";
    for (file, client) in
        [("encrypted.pem", ""), ("openssl.p12", trust), ("legacy.p12", ""), ("keytool.p12", java)]
    {
        let store = format!("ssl.keystore.location=~{file}");
        user(&server(&store).unwrap(), client).expect(file);
        refused(server(&format!("{store} | ssl.keystore.password=x")), "password is wrong");
    }
    let pem = String::from_utf8(fixture("node.pem")).unwrap().replace('\n', " ");
    let (key, chain) = pem.split_at(pem.find("-----BEGIN CERT").unwrap());
    let inline = format!(
        "ssl.keystore.location= | ssl.keystore.key={key} | ssl.keystore.certificate.chain="
    );
    user(&server(&format!("{inline}{chain}")).unwrap(), "").unwrap();
    refused(server(&(inline + str::from_utf8(&fixture("ca.pem")).unwrap())), "belongs to none");
    refused(keystore::Store::parse(b"\xce\xce\xce\xce", None).map(drop), "keytool -importkeystore");
    let with_chain = || keystore::Store::parse(&fixture("open.p12"), None).unwrap();
    assert_eq!(
        (with_chain().identity("").unwrap().cert.len(), with_chain().trusted().len()),
        (2, 1)
    );
}

#[test]
fn a_jks_has_a_password_of_its_own_for_the_key_and_needs_none_for_trust() {
    let keys = "ssl.keystore.location=~keytool.jks";
    let (trust, other) = ("ssl.truststore.location=~trust.jks", "ssl.key.password=other-secret");
    let listener =
        server(&format!("{keys} | {other} | {trust} | ssl.client.auth=required")).unwrap();
    let client = format!("{keys} | ssl.keystore.password=secret | {other} | {trust}");
    assert_eq!(user(&listener, &client).unwrap(), "CN=node");
    refused(server(keys), "(ssl.key.password): the password is wrong");
    refused(server(&format!("{keys} | {other} | ssl.keystore.password=x")), "file is damaged");
    let bytes = fixture("keytool.jks");
    let store = || keystore::Store::parse(&bytes, None).unwrap();
    assert_eq!(store().identity("other-secret").unwrap().cert.len(), 2);
    assert_eq!(store().trusted().len(), 1);
    assert!((0..bytes.len()).all(|len| keystore::Store::parse(&bytes[..len], None).is_err()));
}

#[test]
fn stores_have_limits() {
    let file = tempfile::NamedTempFile::new().unwrap();
    for over in [0, 1] {
        file.as_file().set_len(keystore::FILE_BYTES_MAX as u64 + u64::from(over)).unwrap();
        assert_eq!(keystore::read_file(file.path()).is_ok(), over == 0);
        assert_eq!(pbe::iterations(pbe::DERIVATION_ITERATIONS_MAX + over).is_ok(), over == 0);
    }
}

#[test]
fn a_client_checks_the_authority_and_the_host() {
    let (server, lax) = (server("").unwrap(), "ssl.endpoint.identification.algorithm=");
    shake(&server, "", "127.0.0.1").unwrap();
    shake(&server, lax, "other").unwrap();
    refused(shake(&server, "", "other"), "NotValidForName");
    refused(shake(&server, "ssl.truststore.location=~node.pem", "other"), "NotValidForName");
    refused(user(&server, &format!("{lax} | ssl.truststore.location=~odd.pem")), "UnknownIssuer");
}

#[test]
fn a_trusted_certificate_is_a_principal_with_the_name_that_java_gives_it() {
    let [none, requested, required] = ["none", "requested", "required"]
        .map(|auth| server(&format!("ssl.client.auth={auth}")).unwrap());
    assert_eq!(user(&none, NODE).unwrap(), "ANONYMOUS");
    assert_eq!(user(&requested, "").unwrap(), "ANONYMOUS");
    refused(user(&required, ""), "NoCertificatesPresented");
    let foreign = server("ssl.client.auth=requested | ssl.truststore.location=~odd.pem").unwrap();
    refused(user(&foreign, NODE), "UnknownIssuer");
    // Printed by OpenJDK 17.
    let name = r#"1.2.840.113549.1.9.1=#1603614062,CN=Odd,2.5.4.12=#0c024472,OU=\ x\ +UID=7,O=Müller\, \"Sons\" \<a\=b\>\;\#1,C=DE,DC=org"#;
    assert_eq!(user(&required, "ssl.keystore.location=~odd.pem").unwrap(), name);
}

#[test]
fn a_trusted_certificate_that_is_no_authority_vouches_only_for_itself() {
    let (pinned, forged) =
        ("ssl.truststore.location=~node.pem", "ssl.keystore.location=~forged.pem");
    let listener = server(&format!("ssl.client.auth=required | {pinned}")).unwrap();
    assert_eq!(user(&listener, NODE).unwrap(), "CN=node");
    refused(user(&listener, forged), "UnknownIssuer");
    refused(user(&server(forged).unwrap(), pinned), "UnknownIssuer");
}

#[test]
fn the_first_rule_that_matches_the_whole_name_maps_it() {
    let rules = r"RULE:^CN=(.*?),OU=S.*$/$1/L, RULE:CN=(\w+),O=a\/(b)/$1_$20\$$7/U,RULE:CN=x/y/";
    let map = |more, name| mapping::Rules::parse(&format!("{rules}{more}"))?.apply(name);
    assert_eq!(map("", "CN=Al,OU=Sales").unwrap(), "al");
    assert_eq!(map("", "CN=Al,O=a/b").unwrap(), "AL_B0$$7");
    assert_eq!(map(",DEFAULT", "CN=xx").unwrap(), "CN=xx");
    refused(map("", "CN=xx"), "none of");
    for wrong in ["X", ",RULE:a/b", ",RULE:(/b/", ",default"] {
        assert!(map(wrong, "CN=x").is_err(), "{wrong}");
    }
}

#[test]
fn the_server_chooses_among_the_enabled_suites() {
    let suite = |ours, theirs| {
        let session = shake(&server(ours)?, theirs, "localhost")?;
        Ok(format!("{:?}", session.negotiated_cipher_suite().unwrap().suite()))
    };
    let old = "ssl.enabled.protocols=TLSv1.2,TLSv1.1";
    let large = "ssl.cipher.suites=TLS_AES_256_GCM_SHA384,TLS_AES_128_GCM_SHA256";
    assert_eq!(suite("", large).unwrap(), "TLS13_AES_128_GCM_SHA256");
    assert_eq!(suite(large, "").unwrap(), "TLS13_AES_256_GCM_SHA384");
    assert_eq!(suite(old, "").unwrap(), "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256");
    refused(suite("ssl.enabled.protocols=TLSv1.3", old), "PeerIncompatible");
    refused(suite("ssl.enabled.protocols=TLSv1.1", ""), "name TLSv1.2");
    refused(suite("ssl.cipher.suites=TLS_RSA_WITH_NULL_SHA", ""), "name some of");
}

#[test]
fn a_changed_file_is_loaded_and_a_bad_one_is_not() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, fixture("odd.pem")).unwrap();
    let server = server(&format!("ssl.keystore.location={}", file.path().display())).unwrap();
    refused(user(&server, ""), "the host");
    for (next, is_for_localhost) in [("node.pem", true), ("ca.pem", true), ("odd.pem", false)] {
        std::fs::write(&file, fixture(next)).unwrap();
        server.reload(std::time::Instant::now());
        assert_eq!(user(&server, "").is_ok(), is_for_localhost, "{next}");
    }
}
