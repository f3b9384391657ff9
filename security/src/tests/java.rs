//! Java's formats: JAAS files, regular expressions, and the rules for Kerberos principals.

use super::*;
use crate::java_regex::{Pattern, Substitution};
use crate::settings::{Outbound, Properties};

const FILE: &str = r#"// The brokers.
KafkaServer {
    org.apache.kafka.common.security.plain.PlainLoginModule required /* the node */
        username="node" password="${secret}//"
        user_node="n" user_all="a";
    org.apache.kafka.common.security.scram.ScramLoginModule required;
};
inner.KafkaServer{PlainLoginModule required user_inner=i;};
ldap.KafkaServer { com.sun.security.auth.module.LdapLoginModule required; };
kerberos.KafkaServer { com.sun.security.auth.module.Krb5LoginModule required useKeyTab=true keyTab="/k"; };
KafkaClient { ScramLoginModule required username=tool password=t; };
Client { org.apache.zookeeper.server.auth.DigestLoginModule required; };
"#;

fn with_file<T>(text: &str, settings: &str, read: impl Fn(&Properties) -> T) -> T {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, text).unwrap();
    let path = file.path().display();
    let mut all = java_options::parse(&format!(
        "-Xmx1g -Djava.security.auth.login.config={path} -Dsecret=hunter2"
    ));
    all.extend(properties(settings));
    read(&all)
}

/// Each mechanism of a listener with its users.
fn users(text: &str, listener: &str, settings: &str) -> Result<String, String> {
    let inbound =
        with_file(text, settings, |all| Inbound::parse(all, listener, Protocol::SaslPlaintext));
    let mechanisms = inbound.map_err(|wrong| wrong.why)?.mechanisms;
    let show = |(mechanism, users): &(sasl::Mechanism, Properties)| {
        format!("{}{:?}", mechanism.name(), users.keys()).replace('"', "")
    };
    Ok(mechanisms.iter().map(show).collect())
}

#[test]
fn a_listener_finds_its_users_in_kafkas_order() {
    let both = "sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-256";
    let own = "sasl.jaas.config=PlainLoginModule required user_own=o;";
    assert_eq!(users(FILE, "L", both).unwrap(), "PLAIN[all, node]SCRAM-SHA-256[]");
    assert_eq!(users(FILE, "INNER", both).unwrap(), "PLAIN[inner]SCRAM-SHA-256[]");
    assert_eq!(users(FILE, "KERBEROS", "").unwrap(), "GSSAPI[]");
    for (text, prefix, expected) in [
        (FILE, "listener.name.inner.plain.", "PLAIN[own]"),
        (FILE, "", "PLAIN[inner]"),
        ("", "", "PLAIN[own]"),
    ] {
        let settings = format!("sasl.enabled.mechanisms=PLAIN | {prefix}{own}");
        assert_eq!(users(text, "INNER", &settings).unwrap(), expected);
    }
    refused(users(FILE, "LDAP", both), "section ldap.KafkaServer: the module must be");
    refused(users(FILE, "L", ""), "needs a mechanism");
    refused(users(FILE, "L", "sasl.enabled.mechanisms=GSSAPI"), "needs Krb5LoginModule");
    refused(users(&FILE.replace("${secret}", "${other}"), "L", both), "no -DNAME");
    refused(users(&FILE.replace("user_all=\"a\";", "user_all=\"a\""), "L", both), "line 6: write");
    refused(users(&FILE.replace("Client {", "Server {"), "L", both), "the same name");
}

#[test]
fn a_node_and_a_client_log_in_by_their_own_sections() {
    let login = |listener, settings: &str| {
        let parse = |all: &_| Outbound::parse(all, listener, Protocol::SaslPlaintext, "m");
        let login = with_file(FILE, &format!("m=SCRAM-SHA-512 | {settings}"), parse).unwrap().login;
        login.map(|it| format!("{}:{}", it.user, it.password.expose_text())).unwrap()
    };
    assert_eq!(login(Some("L"), ""), "node:hunter2//");
    assert_eq!(login(None, ""), "tool:t");
    assert_eq!(
        login(None, "sasl.jaas.config=ScramLoginModule required username=a password=//b;"),
        "a://b"
    );
}

#[test]
fn expressions_mean_what_they_mean_in_java() {
    for (pattern, fits, fails) in [
        (r"CN=(?!admin)\w++", "CN=al", "CN=admin"),
        (r".*(?<=OU=a)", "OU=a", "O=a"),
        (r"(\d)\1", "77", "78"),
        (r"\w+", "Muller", "Müller"),
        (r"(?U)\w+", "Müller", "a b"),
        (r"[^\W_]+", "a1", "a_"),
        (r"\Qa.b\E+", "a.bb", "axb"),
        (r"\p{Alpha}\P{Digit}\p{L}", "a-ü", "ü-a"),
        (r"\<a\>\h\=\@", "<a> =@", "<a>f=@"),
        (r"[a-z&&[^b]]\0101\cI", "aA\t", "bA\t"),
        (r"[\^a\-z\]]+", "^-]", "b"),
        (r"[[:alpha:]]", ":", "b"),
        (r"(?iu)a(?-i:b)", "Ab", "AB"),
    ] {
        let compiled = Pattern::new(pattern).unwrap();
        assert_eq!(
            (compiled.matches(fits), compiled.matches(fails)),
            (Ok(true), Ok(false)),
            "{pattern}"
        );
    }
    for (pattern, replacement, expected) in
        [(r"(?<first>.)(x)?b", "${first}$2$10", "aa0ü"), (".*", "x", "xx"), ("", "-", "-a-b-ü-")]
    {
        let substitution = Substitution::new(pattern, replacement).unwrap();
        assert_eq!(substitution.replace("abü", usize::MAX).unwrap(), expected, "{pattern}");
    }
    refused(Substitution::new("a", "${b}"), "no group b");
    refused(Pattern::new(r"\p{javaLowerCase}"), "javaLowerCase");
}

#[test]
fn the_first_kerberos_rule_that_applies_maps_a_principal() {
    let rules = r"RULE:[1:$1@$0](.*@CORP)s/@.*///L, RULE:[2:$1-$2](app-.*)s/\./_/g/U,
                  RULE:[1:$1](a.a)s/a/b/, RULE:[1:$1@$0](x@.*), DEFAULT";
    let map = |name| kerberos::names::Rules::parse(rules)?.apply(name, "HOME");
    for (name, user) in [
        ("Alice@CORP", "alice"),
        ("app/a.b.c@OTHER", "APP-A_B_C"),
        ("ana@HOME", "bna"),
        ("kafka/host@HOME", "kafka"),
        ("bob@HOME", "bob"),
    ] {
        assert_eq!(map(name).unwrap(), user);
    }
    refused(map("kafka/host@OTHER"), "fits none");
    refused(map("x@HOME"), "with / or @");
    refused(map(r"kafka\@HOME@OTHER"), "is not NAME@REALM");
    refused(map("kafka/a/b@HOME"), "is not NAME@REALM");
    for wrong in [
        "default",
        "RULE:[1:$2]",
        "RULE:[1:$]",
        "RULE:[1:$1](a",
        "RULE:[1:$1]s/a/b",
        "RULE:[1:$1]X",
    ] {
        assert!(kerberos::names::Rules::parse(wrong).is_err(), "{wrong}");
    }
}
