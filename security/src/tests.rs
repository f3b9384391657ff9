//! Both ends against each other and against `fixtures/`, which OpenSSL and keytool wrote.

use crate::settings::Inbound;
use crate::*;

mod allowlists;
mod java;
mod logins;
mod sessions;
mod tokens;

/// Reads `name=value`, separated by ` | `. A `~` stands for the directory of the fixtures.
fn properties<T: From<String>>(text: &str) -> std::collections::BTreeMap<String, T> {
    let pairs = text.split(" | ").filter_map(|pair| pair.split_once('='));
    pairs.map(|(name, value)| (name.into(), value.replace('~', "fixtures/").into())).collect()
}

/// A node with the listener `L`.
fn node(protocol: Protocol, text: &str) -> Result<Security, String> {
    let mut all = properties(text);
    let inbound = Inbound::parse(&all, "L", protocol).map_err(|wrong| wrong.why)?;
    let (listeners, token_secret) = ([("L".into(), inbound)].into(), all.remove("tokens"));
    Security::load(&Settings { listeners, token_secret, ..Settings::default() })
}

fn fixture(name: &str) -> Vec<u8> {
    std::fs::read(format!("fixtures/{name}")).unwrap()
}

fn chunked(body: &str) -> String {
    let ((a, b), head) = (body.split_at(5), "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked");
    format!("{head}\r\n\r\n5\r\n{a}\r\n{:x}\r\n{b}\r\n0\r\n\r\n", b.len())
}

#[track_caller]
fn refused<T: fmt::Debug>(result: Result<T, String>, expected: &str) {
    assert!(result.as_ref().is_err_and(|why| why.contains(expected)), "{expected}: {result:?}");
}

/// `MUTATIONS` sets the number of cases.
#[test]
fn mutated_input_neither_panics_nor_logs_in() {
    let certificate = keystore::Store::parse(&fixture("odd.pem"), None).unwrap().trusted();
    let seeds = [
        (fuzz::sasl as fn(&[u8]) -> bool, b"user\0user\0pencil".to_vec()),
        (fuzz::sasl, r#"PlainLoginModule required a="b\"ü" c=d;"#.into()),
        (
            fuzz::sasl,
            r#"/* \Qü\E[^]\w](?iU:\p{Alpha}\012) */ A { B optional c='ü'; }; // d"#.into(),
        ),
        (fuzz::scram, fuzz::SCRAM.into()),
        (fuzz::jwt, fuzz::bearer(fuzz::JWT).into()),
        (fuzz::jwt, r#"{"sub":"a","iat":1,"exp":1e18,"nbf":-1}"#.into()),
        (fuzz::jwt, fuzz::JWKS.into()),
        (fuzz::keystore, fixture("keytool.jks")),
        (fuzz::keystore, fixture("open.p12")),
        (fuzz::keystore, fixture("legacy.p12")),
        (fuzz::keystore, fixture("encrypted.pem")),
        (fuzz::keystore, certificate[0].to_vec()),
    ];
    assert_eq!(seeds.iter().position(|(entry, seed)| !entry(seed)), None);
    let cases = std::env::var("MUTATIONS").map_or(2000, |cases| cases.parse().unwrap());
    for case in 0..cases {
        let (entry, mut bytes) = seeds[case % seeds.len()].clone();
        let dice = sha256(&case.to_le_bytes());
        for &[kind, high, low, byte] in &dice.as_chunks().0[..=usize::from(dice[31] % 3)] {
            let at = usize::from(u16::from_be_bytes([high, low])) % bytes.len();
            match kind % 8 {
                0 => bytes.truncate(at + 1),
                1 => bytes.insert(at, bytes[usize::from(byte) % bytes.len()]),
                2 if at > 0 => _ = bytes.remove(at),
                3 | 4 => bytes[at] = byte,
                _ => bytes[at] ^= 1 << (byte % 8),
            }
        }
        assert!(std::panic::catch_unwind(|| entry(&bytes)).is_ok(), "case {case}");
    }
}
