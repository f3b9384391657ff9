//! OAUTHBEARER: signatures, claims, and the way of the keys.

use std::io::{BufRead, BufReader, Write};
use std::time::Instant;

use base64::prelude::*;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING as ES256, EcdsaKeyPair, KeyPair};
use serde_json::{Value, json};

use super::*;
use crate::fuzz::{JWKS, JWT, Rfc, bearer};
use crate::sasl::Step;

fn server(url: &str, more: &str) -> Result<Security, String> {
    let text = format!(
        "sasl.enabled.mechanisms=OAUTHBEARER | sasl.oauthbearer.jwks.endpoint.url={url} | {more}"
    );
    node(Protocol::SaslPlaintext, &text)
}

/// Logs in at second 50.
fn log_in(node: &Security, jwt: &str) -> Result<(String, Option<i64>), String> {
    let mut server = node.acceptor("L").sasl("OAUTHBEARER").unwrap();
    match server.step(bearer(jwt).as_bytes(), &Rfc, 50_000).unwrap() {
        Step::Done { principal, expires_ms, .. } => Ok((principal.name, expires_ms)),
        Step::Challenge(_) => Err(server.step(b"\x01", &Rfc, 0).unwrap_err().for_log),
    }
}

#[test]
fn signature_and_claims_are_checked() {
    let (random, url) =
        (ring::rand::SystemRandom::new(), |it: &[u8]| BASE64_URL_SAFE_NO_PAD.encode(it));
    let key = EcdsaKeyPair::generate_pkcs8(&ES256, &random).unwrap();
    let key = EcdsaKeyPair::from_pkcs8(&ES256, key.as_ref(), &random).unwrap();
    let (x, y) = key.public_key().as_ref()[1..].split_at(32);
    let file = tempfile::NamedTempFile::new().unwrap();
    let publish = |others: usize| {
        let mut keys = vec![json!({"kty": "EC", "crv": "P-256", "x": url(x), "y": ""}); others + 1];
        keys[others]["y"] = url(y).into();
        std::fs::write(&file, json!({ "keys": keys }).to_string()).unwrap();
    };
    publish(jwks::TRIED_KEYS_MAX - 1);
    let more =
        "$expected.audience=a,b | $expected.issuer=i | $required.scope=s | $sub.claim.name=u";
    let address = format!("file://{}", file.path().display());
    let node = server(&address, &more.replace('$', "sasl.oauthbearer.")).unwrap();
    let with = |name: &str, value: Value| {
        // One object serves as header and as claims.
        let mut all =
            json!({"alg": "ES256", "u": "al", "iat": 0, "exp": 60, "iss": "i", "aud": "b"});
        all["scope"] = "r s".into();
        all[name] = value;
        all.as_object_mut().unwrap().retain(|_, value| !value.is_null());
        let signed = format!("{0}.{0}", url(all.to_string().as_bytes()));
        let signature = key.sign(&random, signed.as_bytes()).unwrap();
        log_in(&node, &format!("{signed}.{}", url(signature.as_ref())))
    };
    assert_eq!(with("aud", json!(["x", "a"])), Ok(("User:al".into(), Some(60_000))));
    assert_eq!(with("exp", json!(21)).unwrap().1, Some(51_000));
    with("nbf", json!(80)).unwrap();
    for (name, value, expected) in [
        ("exp", json!(20), "expired"),
        ("exp", Value::Null, "lacks exp"),
        ("nbf", json!(81), "not valid yet"),
        ("iss", Value::Null, "issuer"),
        ("iss", json!("another tenant"), "issuer"),
        ("aud", json!("ab"), "audience"),
        ("aud", Value::Null, "audience"),
        ("scope", json!(["ss"]), "lacks the scope s"),
        ("u", json!(" "), "no claim u"),
        ("alg", json!("none"), "no key"),
        ("alg", json!("HS256"), "no key"),
        ("kid", json!("other"), "no key"),
        ("crit", json!(["b64"]), "critical"),
    ] {
        refused(with(name, value), expected);
    }
    publish(jwks::TRIED_KEYS_MAX);
    node.reload(Instant::now());
    refused(with("", Value::Null), "no key");
    refused(server("", ""), "unsigned tokens");
    refused(server(&address, "sasl.oauthbearer.expected.audience=a"), "the claim iss");
    server(&address, "sasl.oauthbearer.allow.unverified.issuer=true").unwrap();
}

#[test]
fn a_client_sends_its_token_with_extensions_and_takes_one_thread_at_a_time() {
    let text = "security.protocol=SASL_PLAINTEXT | sasl.mechanism=OAUTHBEARER | \
                sasl.oauthbearer.token.endpoint.url=file:~alice.jwt | \
                sasl.jaas.config=OAuthBearerLoginModule required extension_a=b;";
    let connector = Connector::of_client(&properties(text)).unwrap();
    let mut client = connector.sasl("").unwrap();
    let first = client.step(b"").unwrap().unwrap();
    assert_eq!(*first, format!("n,,\x01auth=Bearer {JWT}\x01a=b\x01\x01").into_bytes());
    assert_eq!(*client.step(b"{}").unwrap().unwrap(), [1]);
    refused(client.step(b""), "refused the token");
    let permit = connector.try_step_permit().unwrap();
    assert!(connector.try_step_permit().is_none());
    drop(permit);
    assert!(connector.try_step_permit().is_some());
    refused(Connector::of_client(&properties(&text.replace("file:~", "http://h/"))), "clientId");
}

#[test]
fn an_unknown_key_brings_the_fetch_forward_and_an_outage_keeps_the_keys() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("https://{}/keys", listener.local_addr().unwrap());
    let provider = std::thread::spawn(move || {
        let tls = node(Protocol::Ssl, "ssl.keystore.location=~node.pem").unwrap().acceptor("L");
        for response in ["HTTP/1.1 200 OK\r\n\r\n{\"keys\":[]}", &chunked(JWKS)] {
            let Ok(Some(rustls::Connection::Server(session))) = tls.tls() else { panic!() };
            let mut stream = rustls::StreamOwned::new(session, listener.accept().unwrap().0);
            let first = BufReader::new(&mut stream).lines().next().unwrap().unwrap();
            assert_eq!(first, "GET /keys HTTP/1.1");
            stream.write_all(response.as_bytes()).unwrap();
        }
    });
    let trust = "sasl.jaas.config=OAuthBearerLoginModule required ssl.truststore.location='~ca.pem'; | \
         sasl.oauthbearer.allow.unverified.issuer=true";
    let (node, start) = (server(&url, trust).unwrap(), Instant::now());
    for now in [start, start + jwks::RETRY_AFTER] {
        refused(log_in(&node, JWT), "no key");
        node.reload(now);
    }
    assert_eq!(log_in(&node, JWT).unwrap().0, "User:alice");
    provider.join().unwrap();
    node.reload(start + std::time::Duration::from_hours(2));
    log_in(&node, JWT).unwrap();
}
