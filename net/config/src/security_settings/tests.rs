//! Prefixes, variables, refusals and secrets of the security settings.

use super::*;
use crate::{Inputs, Resolved, resolve};

const SCRAM: &str = "listeners=SASL_PLAINTEXT://h:1\nsasl.enabled.mechanisms=SCRAM-SHA-256\n";

fn read(text: &str, variables: &[(&str, &str)]) -> Result<Resolved, String> {
    let variables = variables.iter().map(|(n, v)| (n.to_string(), v.to_string())).collect();
    let file = Some(("f".into(), text.into()));
    resolve(Inputs { file, variables, ..Inputs::default() }).map_err(|error| error.to_string())
}

#[test]
fn a_setting_that_cannot_be_honoured_stops_the_start_and_shows_no_secret() {
    for (line, expected) in [
        ("sasl.enabled.mechanisms=PLAIN,NTLM", "NTLM is not supported"),
        ("java.security.auth.login.config=/no/jaas.conf", "/no/jaas.conf: No such file"),
        ("authorizer.class.name=com.example.StandardAuthorizer", "runs no Java"),
        ("listener.name.sasl_plaintext.principal.builder.class=Mine", "runs no Java"),
        (
            "listener.name.sasl_plaintxt.ssl.key.password=hunter2",
            "mean listener.name.sasl_plaintext.",
        ),
        ("listener.name.sasl_plaintext.super.users=User:a", "unknown setting"),
        ("ssl.client.aut=required", "did you mean ssl.client.auth?"),
        ("super.users=User:a,User:b\nauthorizer.class.name=StandardAuthorizer", "separate by `;`"),
        ("listener.security.protocol.map=A:TLS", "`TLS` is not PLAINTEXT"),
        ("listeners=SASL_PLAINTEXT://h:1,B://h:2", "as in B:SASL_SSL"),
        ("link.allowed.urls=file:/token,*", "`*` is not file:PATH"),
        ("link.allowed.credentials=tls", "`tls` is not kerberos"),
        ("listeners=SSL://h:1", "TLS needs a key"),
        ("sasl.jaas.config=ScramLoginModule required user_a=\"hunter2;", "write one module"),
        ("sasl.jaas.config=hunter2 required;", "the module must be"),
        ("ssl.key.password=${env:hunter2}\nconfig.providers=env", "set config.providers.env.class"),
        ("ssl.key.password=\\uhunter2", "backslash"),
    ] {
        let error = read(&format!("{SCRAM}{line}"), &[]).unwrap_err();
        assert!(error.starts_with("f:3: ") && error.contains(expected), "{line}: {error}");
        assert!(!error.contains("hunt"), "{error}");
    }
    let torn = read("ssl.keystore.key=-----BEGIN PRIVATE KEY-----\nhunter2\nhunter3", &[]);
    assert!(torn.is_err_and(|error| error.contains("backslash") && !error.contains("hunt")));
    assert!(read("", &[("RINGBOLT_AUTHORIZER_CLASS", "StandardAuthorizer")]).is_err());
}

#[test]
fn a_line_that_can_have_no_effect_only_warns() {
    for (line, expected) in [
        ("super.users=User:a,User:b", "separate by `;`"),
        ("listener.name.former.ssl.client.auth=required", "no such listener"),
        ("listener.name.old_one.plain.sasl.jaas.config=hunter2", "no such listener"),
        ("leader.replication.throttled.rate=1", "ringbolt config set"),
        ("group.share.enable=true", "group.share.enable"),
    ] {
        let warnings = read(&format!("{SCRAM}{line}"), &[]).expect(line).warnings.concat();
        assert!(warnings.contains(expected) && !warnings.contains("hunt"), "{line}: {warnings}");
    }
    let misspelt = "listener.name.sasl_plaintext.scram-sha-265.sasl.jaas.config=x";
    assert!(read(&format!("{SCRAM}{misspelt}"), &[]).is_err());
}

#[test]
fn an_unknown_variable_of_kafka_stops_the_start_only_as_a_near_miss_that_matters() {
    let protected = "listeners=SSL://h:1\nssl.keystore.location=k\n";
    for (file, variable, stops) in [
        ("", "KAFKA_SSL_ENABLED_MECHANISMS", false),
        (SCRAM, "KAFKA_SSL_ENABLED_MECHANISMS", false),
        (SCRAM, "KAFKA_SASL_OAUTHBEARER_EXPECTED_SCOPE", false),
        (SCRAM, "KAFKA_CFG_LISTENER_NAME_FORMER_SSL_CLIENT_AUTH", false),
        ("", "KAFKA_SSL_CLIENT_AUT", false),
        (protected, "KAFKA_SSL_CLIENT_AUT", true),
        (protected, "KAFKA_LISTENER_NAME_SSL_SSL_CLIENT_AUT", true),
        (protected, "KAFKA_LISTENER_NAME_SLS_SSL_CLIENT_AUTH", true),
        ("", "KAFKA_AUTHORIZER_CLASS", true),
        ("", "KAFKA_CFG_AUTHORISER_CLASS_NAME", true),
    ] {
        let read = read(&format!("{file}kafka.variables=true"), &[(variable, "x")]);
        assert_eq!(read.is_err(), stops, "{variable}");
        let said = read.map_or_else(|error| error, |it| it.warnings.concat());
        assert!(said.contains(variable) && !said.contains("RINGBOLT"), "{said}");
    }
}

#[test]
fn a_broker_logs_in_at_a_listener_that_it_does_not_have() {
    let text = "process.roles=broker\ncluster.id=c\ncontroller.quorum.voters=9@h:9\n\
        listeners=A://h:1,SASL_PLAINTEXT://h:2\nsecurity.inter.broker.protocol=SASL_PLAINTEXT\n\
        controller.listener.names=C\nlistener.security.protocol.map=A:PLAINTEXT,C:SASL_PLAINTEXT\n\
        sasl.enabled.mechanisms=SCRAM-SHA-512\nsasl.mechanism.controller.protocol=SCRAM-SHA-256\n\
        sasl.jaas.config=ScramLoginModule required username=usual password=hunter2;\n\
        listener.name.c.scram-sha-256.sasl.jaas.config=overridden\n\
        delegation.token.secret.key=hunter2";
    let variable = "RINGBOLT_LISTENER_NAME_C_SCRAM___SHA___256_SASL_JAAS_CONFIG";
    let jaas = "ScramLoginModule required username=special password=hunter2;";
    let resolved = read(text, &[(variable, jaas)]).unwrap();
    let settings = &resolved.config.security;
    let login = |way: &Outbound| way.login.clone().map(|it| (it.mechanism.name(), it.user));
    assert_eq!(login(&settings.to_brokers), Some(("SCRAM-SHA-512", "usual".into())));
    assert_eq!(login(&settings.to_controllers), Some(("SCRAM-SHA-256", "special".into())));
    assert!(settings.listeners.keys().eq(["SASL_PLAINTEXT"]));
    let shown: Vec<_> = resolved.shown().collect();
    assert!(shown.iter().any(|shown| shown.source == Source::Variable(variable.into())));
    assert!(!format!("{resolved:?} {shown:?}").contains("hunter2"));
}

#[test]
fn the_documented_defaults_are_the_real_ones() {
    let text = "listeners=SASL_SSL://h:1\nssl.keystore.location=k\n\
                sasl.enabled.mechanisms=OAUTHBEARER\nsasl.oauthbearer.jwks.endpoint.url=file:j\n\
                sasl.oauthbearer.expected.issuer=i";
    let defaults: String = rows().map(|row| format!("{}={}\n", row.name, row.default)).collect();
    assert_eq!(read(&(defaults + text), &[]).unwrap().config, read(text, &[]).unwrap().config);
}
