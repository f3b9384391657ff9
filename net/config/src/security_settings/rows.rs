//! The table of security settings, by the longest prefix that each may carry.

use security::allowlist;

use crate::settings::{Apply, Setting, Values, millis, row};

pub(super) const TO_BROKERS: &str = "sasl.mechanism.inter.broker.protocol";
pub(super) const TO_CONTROLLERS: &str = "sasl.mechanism.controller.protocol";

/// Settings without a prefix.
pub(super) static OF_NODE: &[Setting] = &[
    filled(
        "authorizer.class.name",
        "StandardAuthorizer, with or without Kafka's package, enforces ACLs; empty: all is allowed.",
        Apply::Text(|config, text| {
            config.security.authorizer = !text.is_empty();
            built_in(text, &["StandardAuthorizer"])
        }),
    ),
    filled(
        "super.users",
        "Principals that may do everything, as in User:admin;User:node. The nodes belong here.",
        Apply::Text(|config, text| {
            let users = text.split(';').map(str::trim).filter(|user| !user.is_empty());
            config.security.super_users = users.clone().map(String::from).collect();
            let mut wrong = users.filter(|user| user.rfind("User:") != Some(0));
            wrong
                .next()
                .map_or(Ok(()), |it| Err(format!("`{it}` is not User:NAME; separate by `;`")))
        }),
    ),
    row(
        "allow.everyone.if.no.acl.found",
        Values::Flag,
        "false",
        "",
        "Whether a resource without any ACL is open to every principal.",
        Apply::Flag(|config, on| config.security.allow_if_no_acl = on),
    ),
    row(
        "producer.id.ownership.enable",
        Values::Flag,
        "false",
        "",
        "Whether the authorizer refuses batches with the producer id of another principal.",
        Apply::Flag(|config, on| config.security.producer_owners = on),
    ),
    filled(
        "audit.log.file",
        "File for denied requests and administrative changes; empty: they go to the log.",
        Apply::Text(|config, text| {
            config.security.audit_file = (!text.is_empty()).then(|| text.into());
            Ok(())
        }),
    ),
    row(
        "connection.failed.authentication.delay.ms",
        Values::Number(0, i32::MAX as i64),
        "100",
        "milliseconds",
        "How long a client waits to learn that its login has failed.",
        Apply::Number(|config, n| config.security.failed_authentication_delay = millis(n)),
    ),
    filled(
        "delegation.token.secret.key",
        "Signs delegation tokens, and is the same on every node; empty: there are no tokens.",
        Apply::Text(|config, text| {
            config.security.token_secret = (!text.is_empty()).then(|| text.into());
            Ok(())
        }),
    ),
    row(
        "delegation.token.max.lifetime.ms",
        Values::Number(1, i64::MAX),
        "604800000",
        "milliseconds",
        "Age beyond which a delegation token cannot be renewed.",
        Apply::Number(|config, n| config.security.token_lifetime_max = millis(n)),
    ),
    row(
        "delegation.token.expiry.time.ms",
        Values::Number(1, i64::MAX),
        "86400000",
        "milliseconds",
        "How long a delegation token lives unless it is renewed.",
        Apply::Number(|config, n| config.security.token_expiry = millis(n)),
    ),
    text(
        TO_BROKERS,
        "",
        "The mechanism to log in at brokers; default: GSSAPI if enabled, else the first.",
    ),
    text(TO_CONTROLLERS, "", "The same for controllers."),
    text(
        security::java_options::JAAS_FILE,
        "",
        "JAAS file with a section KafkaServer; default: the -D option of this name in KAFKA_OPTS.",
    ),
    row(
        security::stores::ALLOWED_FILES,
        Values::List,
        "",
        "",
        "The key stores and trust stores that a client may give to this broker's listeners.",
        Apply::Text(|config, text| {
            config.security.allowed_store_files = text.into();
            Ok(())
        }),
    ),
    row(
        allowlist::FILES,
        Values::List,
        "",
        "",
        "The key stores, trust stores, keytabs, ticket caches and JAAS files that links may name.",
        Apply::Text(|config, text| {
            config.security.link_allowlist.allow(allowlist::FILES, text);
            Ok(())
        }),
    ),
    row(
        allowlist::URLS,
        Values::List,
        "",
        "",
        "The token endpoints that links may name; a file: address is sent to the link's source.",
        Apply::Text(|config, text| {
            config.security.link_allowlist.allow(allowlist::URLS, text);
            let is_url =
                |it: &str| ["file:", "https://", "http://"].iter().any(|s| it.starts_with(s));
            each_is(text, is_url, "file:PATH, https://HOST/PATH or http://HOST/PATH")
        }),
    ),
    row(
        allowlist::CREDENTIALS,
        Values::List,
        "",
        "",
        "With kerberos, a link without a keytab may log in with the tickets of the node's process.",
        Apply::Text(|config, text| {
            config.security.link_allowlist.allow(allowlist::CREDENTIALS, text);
            each_is(text, |it| it == allowlist::KERBEROS, allowlist::KERBEROS)
        }),
    ),
    refused("security.providers"),
    refused("client.quota.callback.class"),
    refused("create.topic.policy.class.name"),
    refused("alter.config.policy.class.name"),
];

/// Settings that may follow `listener.name.LISTENER.`.
pub(super) static OF_LISTENER: &[Setting] = &[
    text(
        "ssl.keystore.location",
        "",
        "PEM, PKCS12 or JKS file with the key and its certificates; it is reloaded when it changes.",
    ),
    text("ssl.keystore.type", "", "PEM, PKCS12 or JKS; it is not needed, as the content tells."),
    text("ssl.keystore.password", "", "Password of a PKCS12 or JKS key store."),
    text("ssl.key.password", "", "Password of an encrypted key; default: that of the key store."),
    text("ssl.keystore.key", "", "The private key in PEM, instead of a file."),
    text("ssl.keystore.certificate.chain", "", "The certificates of ssl.keystore.key, in PEM."),
    text(
        "ssl.truststore.location",
        "",
        "PEM, PKCS12 or JKS file with the authorities of clients and nodes; reloaded when it changes.",
    ),
    text("ssl.truststore.type", "", "PEM, PKCS12 or JKS; it is not needed, as the content tells."),
    text("ssl.truststore.password", "", "Password of a PKCS12 or JKS trust store."),
    text("ssl.truststore.certificates", "", "The trusted authorities in PEM, instead of a file."),
    text(
        "ssl.client.auth",
        "none",
        "Clients' certificates: none, requested or required; SASL_SSL needs the listener's prefix.",
    ),
    text(
        "ssl.principal.mapping.rules",
        "DEFAULT",
        "From a certificate's subject to a user, as in RULE:^CN=([^,]+).*$/$1/L,DEFAULT.",
    ),
    list(
        "ssl.enabled.protocols",
        "TLSv1.2,TLSv1.3",
        "Versions of TLS; older ones are never offered.",
    ),
    list(
        "ssl.cipher.suites",
        "",
        "Suites by preference; default: AES-GCM and ChaCha20 with ECDHE, AES-128 first.",
    ),
    text(
        "ssl.endpoint.identification.algorithm",
        "https",
        "With https, another node's certificate must name its host; empty: that is not checked.",
    ),
    list(
        "sasl.enabled.mechanisms",
        "",
        "Some of PLAIN, SCRAM-SHA-256, SCRAM-SHA-512, OAUTHBEARER and GSSAPI.",
    ),
    number(
        "sasl.server.max.receive.size",
        1,
        "524288",
        "bytes",
        "Longest request with a JWT or a Kerberos ticket.",
    ),
    filled(
        "principal.builder.class",
        BUILT_IN,
        Apply::Text(|_, text| built_in(text, &["DefaultKafkaPrincipalBuilder"])),
    ),
    filled(
        "ssl.engine.factory.class",
        BUILT_IN,
        Apply::Text(|_, text| built_in(text, &["DefaultSslEngineFactory"])),
    ),
    refused("ssl.provider"),
];

/// Settings that may also follow `listener.name.LISTENER.MECHANISM.`.
pub(super) static OF_MECHANISM: &[Setting] = &[
    text(
        "sasl.jaas.config",
        "",
        "Fixed users of PLAIN or SCRAM (user_NAME=\"PASSWORD\"), and the node's username and password.",
    ),
    number(
        "connections.max.reauth.ms",
        0,
        "0",
        "milliseconds",
        "How soon a SASL client has to log in again; 0: only when its token expires.",
    ),
    text(
        "sasl.oauthbearer.jwks.endpoint.url",
        "",
        "The keys that sign tokens: a JWKS at a file:, https: or http: address.",
    ),
    number(
        "sasl.oauthbearer.jwks.endpoint.refresh.ms",
        1,
        "3600000",
        "milliseconds",
        "How often the JWKS is fetched; a token of an unknown key brings that forward.",
    ),
    list(
        "sasl.oauthbearer.expected.audience",
        "",
        "A token must name one of these audiences; empty: it must name none.",
    ),
    text(
        "sasl.oauthbearer.expected.issuer",
        "",
        "The issuer that a token must name; OAUTHBEARER needs it.",
    ),
    row(
        "sasl.oauthbearer.allow.unverified.issuer",
        Values::Flag,
        "false",
        "",
        "Whether the expected issuer may be empty, which admits the tokens of any issuer with these keys.",
        Apply::Flag(|_, _| ()),
    ),
    list("sasl.oauthbearer.required.scope", "", "A token must have all of these scopes."),
    text("sasl.oauthbearer.scope.claim.name", "scope", "The claim that holds a token's scopes."),
    text("sasl.oauthbearer.sub.claim.name", "sub", "The claim that holds the user's name."),
    number(
        "sasl.oauthbearer.clock.skew.seconds",
        0,
        "30",
        "seconds",
        "How far the clock of a token's issuer may differ from this node's.",
    ),
    text(
        "sasl.oauthbearer.token.endpoint.url",
        "",
        "The provider of the node's own tokens, or a token at a file: address.",
    ),
    text("sasl.oauthbearer.client.credentials.client.id", "", "The node's id at that provider."),
    text("sasl.oauthbearer.client.credentials.client.secret", "", "The node's secret there."),
    text("sasl.oauthbearer.scope", "", "The scope that the node asks for there."),
    text(
        "sasl.kerberos.service.name",
        "kafka",
        "The first component of the Kerberos principals of other nodes.",
    ),
    list(
        "sasl.kerberos.principal.to.local.rules",
        "DEFAULT",
        "From a Kerberos principal to a user, as in RULE:[1:$1]/L,DEFAULT.",
    ),
    filled(
        "sasl.server.callback.handler.class",
        BUILT_IN,
        Apply::Text(|_, text| {
            built_in(
                text,
                &[
                    "OAuthBearerValidatorCallbackHandler",
                    "PlainServerCallbackHandler",
                    "ScramServerCallbackHandler",
                ],
            )
        }),
    ),
    filled(
        "sasl.login.callback.handler.class",
        BUILT_IN,
        Apply::Text(|_, text| built_in(text, &["OAuthBearerLoginCallbackHandler"])),
    ),
    filled(
        "sasl.oauthbearer.jwt.validator.class",
        BUILT_IN,
        Apply::Text(|_, text| built_in(text, &["DefaultJwtValidator", "BrokerJwtValidator"])),
    ),
    refused("sasl.client.callback.handler.class"),
    refused("sasl.login.class"),
];

const BUILT_IN: &str = "Not needed; a class that is not Kafka's own stops the start.";

/// Accepts no class, or one of Kafka's whose behaviour is built in.
fn built_in(class: &str, known: &[&str]) -> Result<(), String> {
    let short = class.strip_prefix("org.apache.kafka.").and_then(|rest| rest.rsplit('.').next());
    if class.is_empty() || known.contains(&short.unwrap_or(class)) {
        return Ok(());
    }
    let instead = known.first().map(|it| format!("; Kafka's {it} is built in")).unwrap_or_default();
    Err(format!("this broker runs no Java, so it cannot honour {class}{instead}"))
}

/// Checks the entries of a list. `form` describes a valid one.
fn each_is(list: &str, is_valid: fn(&str) -> bool, form: &str) -> Result<(), String> {
    let wrong = list.split(',').map(str::trim).find(|entry| !entry.is_empty() && !is_valid(entry));
    wrong.map_or(Ok(()), |entry| Err(format!("`{entry}` is not {form}")))
}

const fn refused(name: &'static str) -> Setting {
    filled(
        name,
        "A Java plug-in; any value stops the start.",
        Apply::Text(|_, it| built_in(it, &[])),
    )
}

const fn filled(name: &'static str, sentence: &'static str, apply: Apply) -> Setting {
    row(name, Values::Text, "", "", sentence, apply)
}

const fn text(name: &'static str, default: &'static str, sentence: &'static str) -> Setting {
    row(name, Values::Text, default, "", sentence, Apply::Together)
}

const fn list(name: &'static str, default: &'static str, sentence: &'static str) -> Setting {
    row(name, Values::List, default, "", sentence, Apply::Together)
}

const fn number(
    name: &'static str,
    min: i64,
    default: &'static str,
    unit: &'static str,
    sentence: &'static str,
) -> Setting {
    row(name, Values::Number(min, i64::MAX), default, unit, sentence, Apply::Number(|_, _| ()))
}
