//! PLAIN and SCRAM. The exchange of RFC 7677 is a seed of the mutations.

use super::*;
use crate::fuzz::Rfc;
use crate::sasl::{Failure, Step};

const SCRAM: &str = "SCRAM-SHA-256";

fn server(mechanism: &str, more: &str) -> Security {
    node(Protocol::SaslPlaintext, &format!("sasl.enabled.mechanisms={mechanism} | {more}")).unwrap()
}

fn client(mechanism: &str, options: &str) -> sasl::Client {
    let text = format!(
        "security.protocol=SASL_PLAINTEXT | sasl.mechanism={mechanism} | \
         sasl.jaas.config=ScramLoginModule required {options};"
    );
    Connector::of_client(&properties(&text)).unwrap().sasl("").unwrap()
}

fn log_in(node: &Security, options: &str, now_ms: i64) -> Result<Principal, Failure> {
    let mechanism = node.acceptor("L").mechanisms()[0];
    let mut server = node.acceptor("L").sasl(mechanism).unwrap();
    let (mut client, mut challenge) = (client(mechanism, options), Vec::new());
    loop {
        match server.step(&client.step(&challenge).unwrap().unwrap(), &Rfc, now_ms)? {
            Step::Challenge(next) => challenge = next,
            Step::Done { token, principal, .. } => {
                assert_eq!(client.step(&token), Ok(None));
                return Ok(principal);
            }
        }
    }
}

fn challenge(first: &str) -> Option<(String, scram::Challenged)> {
    let realm = scram::Realm::new(scram::Hash::Sha256, &properties(""), false);
    std::sync::Arc::new(realm).challenge(first, &Rfc, "server").ok()
}

#[test]
fn an_unknown_user_and_a_wrong_password_look_alike() {
    for mechanism in ["PLAIN", "SCRAM-SHA-512"] {
        let node =
            server(mechanism, r#"sasl.jaas.config=PlainLoginModule required "user_a,=2C"="p;\"";"#);
        assert_eq!(log_in(&node, r#"username='a,=2C' password='p;"'"#, 0).unwrap().user(), "a,=2C");
        let wrong = log_in(&node, "username='a,=2C' password=hunter2", 0).unwrap_err();
        let unknown = log_in(&node, "username=b password=hunter2", 0).unwrap_err();
        assert_eq!(wrong.for_client, unknown.for_client);
        assert!(unknown.for_log.contains("unknown") && !wrong.for_log.contains("hunter2"));
        assert!(node.acceptor("L").sasl(SCRAM).is_none());
    }
    let [b, again, c] = ["b", "b", "c"].map(|it| challenge(&format!("n,,n={it},r=x")).unwrap().0);
    assert!(b == again && b != c);
    assert!(!fuzz::sasl(b"admin\0user\0pencil") && !fuzz::sasl(b"\0user\0guess\n\0user\0pencil"));
    assert!(challenge("n,a=admin,n=user,r=x").is_none());
}

#[test]
fn nodes_let_in_their_own_scram_login_until_the_cluster_has_that_user() {
    let is_in = |listener, own: &str, tried: &str| {
        let all = properties(&format!(
            "sasl.enabled.mechanisms={SCRAM} | sasl.jaas.config=ScramLoginModule required {own};"
        ));
        let protocol = Protocol::SaslPlaintext;
        let listeners = [("L".into(), Inbound::parse(&all, "L", protocol).unwrap())].into();
        let to_brokers = settings::Outbound::parse(&all, Some("L"), protocol, "none").unwrap();
        let settings = Settings { listeners, to_brokers, ..Settings::default() };
        log_in(&Security::of_node(&settings, Some(listener), None).unwrap(), tried, 0).is_ok()
    };
    let (node, stored) = ("username=node password=n", "username=user password=old");
    assert!(is_in("l", node, node) && !is_in("l", node, "username=node password=x"));
    assert!(!is_in("other", node, node), "only on the listener of the nodes");
    assert!(!is_in("L", stored, stored) && is_in("L", stored, "username=user password=pencil"));
}

#[test]
fn a_token_stands_for_its_owner_until_it_expires() {
    let (node, token) =
        (server(SCRAM, "tokens=on"), "username=user password=pencil tokenauth=true");
    assert_eq!(
        log_in(&node, token, 999),
        Ok(Principal { name: "User:owner".into(), by_token: true })
    );
    assert!(log_in(&node, token, 1000).is_err());
    assert!(log_in(&server(SCRAM, ""), token, 0).is_err());
}

#[test]
fn the_nonce_is_that_of_the_challenge_or_that_of_old_librdkafka() {
    use base64::prelude::*;
    use ring::hmac;
    let sign = |key: &[u8], text: &str| {
        hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), text.as_bytes())
    };
    let stored = sasl::Credentials::user(&Rfc, "user", scram::Hash::Sha256).unwrap();
    let key = sign(&scram::Hash::Sha256.salted(b"pencil", &stored.salt, 4096), "Client Key");
    for (nonce, fits) in [("cserver", true), ("ccserver", true), ("xcserver", false), ("c", false)]
    {
        let (challenge, server) = challenge("n,,n=user,r=c").unwrap();
        let signature =
            sign(&stored.stored_key, &format!("n=user,r=c,{challenge},c=biws,r={nonce}"));
        let proof: Vec<u8> =
            key.as_ref().iter().zip(signature.as_ref()).map(|(a, b)| a ^ b).collect();
        let last = format!("c=biws,r={nonce},p={}", BASE64_STANDARD.encode(proof));
        assert_eq!(server.verify(&last, &Rfc, 0).is_ok(), fits, "{nonce}");
    }
}

#[test]
fn both_sides_bound_the_other_and_a_false_server_is_noticed() {
    let first = |len| challenge(&format!("{:x<len$}", "n,,n=a,r="));
    assert!(first(scram::FIRST_BYTES_MAX).is_some() && first(scram::FIRST_BYTES_MAX + 1).is_none());
    assert_eq!(
        sasl::quoted(&"x".repeat(sasl::QUOTED_CHARS_MAX + 1)).len(),
        sasl::QUOTED_CHARS_MAX + 2
    );
    for (count, fits) in [(4095, false), (scram::ITERATIONS_MAX, true), (16_385, false)] {
        let mut client = client(SCRAM, "username=a password=b");
        let first = client.step(b"").unwrap().unwrap();
        let challenge =
            [&first["n,,n=a,".len()..], format!("x,s=AAAA,i={count}").as_bytes()].concat();
        assert_eq!(client.step(&challenge).is_ok(), fits);
        assert!(client.step(b"v=AAAA").is_err());
    }
}
