//! Properties from the wire use only what is listed, and inline stores need no entry.

use std::collections::BTreeMap;

use super::*;
use crate::allowlist::{Allowlist, CREDENTIALS, FILES, URLS, Unlisted};

const TLS: &str = "security.protocol=SSL";
const BEARER: &str = "security.protocol=SASL_PLAINTEXT | sasl.mechanism=OAUTHBEARER | \
                      sasl.oauthbearer.token.endpoint.url";
const PROVIDER: &str = "https://localhost/token";
const OAUTH: &str = "sasl.jaas.config=OAuthBearerLoginModule required clientId=a clientSecret=b";
const GSSAPI: &str = "security.protocol=SASL_PLAINTEXT | sasl.mechanism=GSSAPI";
const KRB5: &str = "sasl.jaas.config=Krb5LoginModule required";
const PLAIN: &str = "security.protocol=SASL_PLAINTEXT | sasl.mechanism=PLAIN";

fn allowing(settings: &str) -> Allowlist {
    let all = properties::<String>(settings);
    Allowlist::of_settings(|name| all.get(name).map(String::as_str))
}

/// The lines that the refusal names, as [`properties`] reads them; empty if there is no refusal.
fn needed(allowlist: &Allowlist, client: &BTreeMap<String, String>) -> String {
    let Err(unlisted) = allowlist.check(client) else { return String::new() };
    let text = unlisted.to_string();
    assert!(Unlisted::is_text(&text));
    assert_eq!(allowlist.connector(client).unwrap_err(), text);
    Vec::from_iter(text.split('`').skip(1).step_by(2)).join(" | ")
}

#[test]
fn each_file_address_and_credential_needs_its_entry() {
    for (client, lines) in [
        (format!("{TLS} | ssl.keystore.location=/k"), format!("{FILES}=/k")),
        (format!("{TLS} | ssl.truststore.location=/t"), format!("{FILES}=/t")),
        (format!("{BEARER}=file:/token"), format!("{URLS}=file:/token")),
        (format!("{BEARER}={PROVIDER} | {OAUTH};"), format!("{URLS}={PROVIDER}")),
        (
            format!(
                "{BEARER}={PROVIDER} | {OAUTH} ssl.keystore.location=/k ssl.truststore.location=/t;"
            ),
            format!("{FILES}=/k,/t | {URLS}={PROVIDER}"),
        ),
        (format!("{GSSAPI} | {KRB5} useKeyTab=true keyTab=\"file:/k\";"), format!("{FILES}=/k")),
        (format!("{GSSAPI} | sasl.kerberos.keytab=/k"), format!("{FILES}=/k")),
        (GSSAPI.into(), format!("{CREDENTIALS}=kerberos")),
        (format!("{GSSAPI} | {KRB5} keyTab=/unused;"), format!("{CREDENTIALS}=kerberos")),
        (format!("security.protocol=SASL_SSL | {KRB5};"), format!("{CREDENTIALS}=kerberos")),
        (
            format!("{GSSAPI} | {KRB5} ticketCache=/c;"),
            format!("{CREDENTIALS}=kerberos | {FILES}=/c"),
        ),
        (format!("{PLAIN} | java.security.auth.login.config==file:/j"), format!("{FILES}=/j")),
    ] {
        let client = properties(&client);
        assert_eq!(needed(&Allowlist::default(), &client), lines, "{client:?}");
        assert_eq!(allowing(&lines).check(&client), Ok(()), "{client:?}");
    }
}

#[test]
fn an_entry_allows_one_text_for_one_purpose() {
    let allowlist = allowing(&format!("{FILES}=~node.pem, ~ca.pem, ~ | {URLS}=file:~alice.jwt"));
    let connector = |client: String| allowlist.connector(&properties(&client));
    let stores = "ssl.keystore.location=~node.pem | ssl.truststore.location=~ca.pem";
    assert!(connector(format!("{TLS} | {stores}")).unwrap().tls("localhost").unwrap().is_some());
    let mut login = connector(format!("{BEARER}=file:~alice.jwt")).unwrap().sasl("").unwrap();
    let sent = login.step(b"").unwrap().unwrap();
    assert!(str::from_utf8(&sent).unwrap().contains(fuzz::JWT));
    refused(connector(format!("{BEARER}=file:~node.pem")), URLS);
    refused(connector(format!("{BEARER}=file:~alice.jwt/../node.pem")), URLS);
    for path in ["~odd.pem", "~alice.jwt", "~node.pem.old", "~../fixtures/node.pem"] {
        refused(connector(format!("{TLS} | ssl.keystore.location={path}")), FILES);
    }
}

#[test]
fn a_refusal_is_the_same_whatever_is_at_the_path() {
    for setting in [
        format!("{TLS} | ssl.keystore.location="),
        format!("{BEARER}=file:"),
        format!("{GSSAPI} | sasl.kerberos.keytab="),
        format!("{PLAIN} | java.security.auth.login.config="),
    ] {
        let refusals = ["fixtures/node.pem", "fixtures/none", "fixtures"].map(|path| {
            let refusal = Allowlist::default().connector(&properties(&format!("{setting}{path}")));
            refusal.unwrap_err().replace(path, "PATH")
        });
        assert!(refusals.iter().all(|it| *it == refusals[0] && Unlisted::is_text(it)), "{setting}");
    }
}

#[test]
fn a_listed_jaas_file_allows_nothing_that_it_names() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let text = "KafkaClient { Krb5LoginModule required useKeyTab=true keyTab=\"/k\"; };";
    std::fs::write(&file, text).unwrap();
    let path = file.path().display();
    let client = properties(&format!("{GSSAPI} | java.security.auth.login.config={path}"));
    assert_eq!(needed(&allowing(&format!("{FILES}={path}")), &client), format!("{FILES}=/k"));
}

#[test]
fn java_options_and_placeholders_have_no_effect() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let text = "KafkaClient { PlainLoginModule required username=node password=own; };";
    std::fs::write(&file, text).unwrap();
    let client = format!("{PLAIN} | -Djava.security.auth.login.config={}", file.path().display());
    Connector::of_client(&properties(&client)).unwrap();
    refused(Allowlist::default().connector(&properties(&client)), "needs username");

    let client = format!("{BEARER}={PROVIDER} | {OAUTH}; | -Dhttps.proxyHost=localhost");
    let client = properties(&format!("{client} | -Dhttps.proxyPort=none"));
    refused(Connector::of_client(&client), "is no port");
    allowing(&format!("{URLS}={PROVIDER}")).connector(&client).unwrap();

    let password = "${env:HOME}${user.home}${file:Cargo.toml:name}";
    let client = properties(&format!(
        "{PLAIN} | config.providers=env,file | \
         config.providers.env.class=EnvVarConfigProvider | \
         config.providers.file.class=FileConfigProvider | \
         sasl.jaas.config=PlainLoginModule required username=u password=\"{password}\";"
    ));
    let mut login = Allowlist::default().connector(&client).unwrap().sasl("").unwrap();
    assert_eq!(*login.step(b"").unwrap().unwrap(), format!("\0u\0{password}").into_bytes());
}

#[test]
fn a_name_cannot_add_to_the_line_that_the_operator_pastes() {
    for path in ["/a,/b", "/a\nsuper.users=User:x", "/a\\u002c/b", "/${env:X}", "/a` and `b=c"] {
        let client = properties(&format!("{TLS} | ssl.keystore.location={path}"));
        let refusal = Allowlist::default().connector(&client).unwrap_err();
        assert!(refusal.contains("plain name") && !refusal.contains('/'), "{refusal}");
    }
}

fn inlined(client: &str) -> BTreeMap<String, String> {
    let all = inline::stores(&properties(client)).unwrap();
    all.into_iter().map(|(key, value)| (key, value.expose_text().to_owned())).collect()
}

#[test]
fn stores_of_every_format_travel_inline_and_need_no_entry() {
    let server = "ssl.keystore.location=~node.pem | ssl.truststore.location=~ca.pem";
    let server = node(Protocol::Ssl, &format!("{server} | ssl.client.auth=required")).unwrap();
    for (keys, trust) in [
        ("node.pem", "ca.pem"),
        ("encrypted.pem", "trust.jks"),
        ("openssl.p12", "trust.p12"),
        ("legacy.p12", "trust.p12"),
        ("open.p12", "ca.pem"),
        ("keytool.jks | ssl.key.password=other-secret", "trust.jks"),
    ] {
        let client = inlined(&format!(
            "{TLS} | ssl.keystore.password=secret | ssl.keystore.location=~{keys} | \
             ssl.truststore.password=secret | ssl.truststore.location=~{trust}"
        ));
        let connector = Allowlist::default().connector(&client).expect(keys);
        let session = sessions::connect(&server, &connector, "localhost").expect(keys);
        assert_eq!(server.acceptor("L").principal_of(&session).unwrap().user(), "CN=node");
    }
    let trusting = inlined(&format!("{TLS} | ssl.truststore.location=~node.pem"));
    assert!(!trusting["ssl.truststore.certificates"].contains("PRIVATE"));
    let unused = inlined("ssl.keystore.location=~none");
    assert!(Allowlist::default().connector(&unused).unwrap().tls("localhost").unwrap().is_none());
}

#[test]
fn the_stores_for_a_token_endpoint_travel_in_the_login_module() {
    let client = inlined(&format!(
        r#"{BEARER}={PROVIDER} | {OAUTH} scope='a "b" \\c;' ssl.truststore.location='~ca.pem';"#
    ));
    assert_eq!(needed(&Allowlist::default(), &client), format!("{URLS}={PROVIDER}"));
    let options = jaas::parse(&client["sasl.jaas.config"]).unwrap().options;
    assert_eq!(options["scope"].expose_text(), r#"a "b" \c;"#);
    let trusted = |pem: &[u8]| keystore::Store::parse(pem, None).unwrap().trusted();
    assert_eq!(
        trusted(options["ssl.truststore.certificates"].expose()),
        trusted(&fixture("ca.pem"))
    );
}
