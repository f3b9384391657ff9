//! Files and plans, without a cluster.

use std::collections::BTreeSet;
use std::path::Path;

use super::file::{self, Declared};
use super::model::State;
use super::{lockout, plan};

const WHOLE: &str = "\
cluster:
  log.retention.ms: 3d
topics:
  '010':
    partitions: 1
  'no':
    partitions: 6
    replicas: 3
    config:
      cleanup.policy: compact,delete
      min.cleanable.dirty.ratio: 0.5
      retention.bytes: 10GiB
      retention.ms: 9223372036854775807
users:
  alice:
    mechanisms:
    - SCRAM-SHA-512
acls:
- principal: User:alice
  topic: logs.
  prefixed: true
  operations:
  - Read
  - Describe
- principal: User:alice
  cluster: true
  operations:
  - Alter
  host: 10.0.0.1
  deny: true
quotas:
- user: alice
  client-id: '*'
  producer_byte_rate: 10MB
  request_percentage: 12.5
";

fn parsed(text: &str) -> Result<State, String> {
    Declared::parse(Path::new("f"), text.into()).map(|it| it.state)
}

fn planned(wanted: &str, found: &str) -> Vec<String> {
    let steps = plan::steps(&parsed(wanted).unwrap(), &parsed(found).unwrap(), &BTreeSet::new());
    steps.unwrap().iter().map(ToString::to_string).collect()
}

#[test]
fn an_export_reads_back_as_it_is() {
    let state = parsed(WHOLE).unwrap();
    assert_eq!(parsed(&file::print(&state).unwrap()).unwrap(), state);
    assert_eq!(file::print(&state).unwrap().replace("'no'", "no"), WHOLE.replace("'no'", "no"));
    assert_eq!(parsed(&WHOLE.replace("'010'", "010").replace("'no'", "no")).unwrap(), state);
    assert_eq!(state.topics.unwrap()["no"].config["retention.bytes"], "10737418240");
    assert_eq!(planned(WHOLE, WHOLE), [""; 0]);
}

#[test]
fn a_fault_names_its_line() {
    for (old, new, expected) in [
        ("cluster:\n", "clusters:\n", "line 1: unknown field `clusters`"),
        ("3d", "3 moons", "line 2: log.retention.ms: `3 moons` is not a duration"),
        (" 3d", "", "line 2: log.retention.ms: it has no value"),
        ("log.retention.ms: 3d", "ssl.key.password: x", "line 2: ssl.key.password: a secret"),
        ("'010':", "'no':", "line 6: topics: no is declared twice"),
        ("'010':", "a b:", "line 4: Topic name is invalid"),
        ("'010':", "<<:", "line 4: topics: `<<` is not supported"),
        ("partitions: 6", "partitions: 0", "line 7: partitions must be at least 1"),
        ("partitions: 6", "partitions: six", "line 7: topics.no.partitions: invalid type"),
        ("    replicas: 3", "    replica: 3", "line 8: topics.no: unknown field `replica`"),
        ("    replicas: 3", "\treplicas: 3", "line 8"),
        ("10GiB", "10 lots", "line 12: retention.bytes"),
        (
            "    mechanisms:",
            "    password: secret\n    mechanisms:",
            "line 16: users.alice: unknown field `password`",
        ),
        ("  topic: logs.", "  topic:", "line 19: a rule needs exactly one of"),
        ("logs.", "logs.*", "line 21: a prefix"),
        ("- Describe", "- Peek", "line 22: Peek: expected one of"),
        (" 10.0.0.1", "", "line 29: `` is not an IP address"),
        ("'*'", "", "line 33: client-id has no value"),
        ("12.5", "12,5", "line 35: request_percentage: `12,5` is not a number"),
    ] {
        let error = parsed(&WHOLE.replacen(old, new, 1)).unwrap_err();
        assert!(error.starts_with(&format!("f, {expected}")), "{new}: {error}");
    }
    for empty in ["", "# Nothing.\n", "topics:\n"] {
        assert!(parsed(empty).unwrap_err().contains("none of the sections"), "{empty}");
    }
}

#[test]
fn no_error_quotes_a_misplaced_password() {
    for text in [
        "sasl.jaas.config=ScramLoginModule required username=\"ops\" password=\"hunter2\";",
        "sasl.jaas.config=Module required password=hunter2 note: x",
        "hunter2\n",
        "users: {alice: hunter2}",
        "users: {alice: 'a\", expected hunter2'}",
        "users: {alice: 2222}",
        "users: {alice: {password hunter2}}",
        "users:\n  alice:\n    password hunter2",
        "users: {alice: {password: hunter2}}",
        "cluster: {ssl.key.password=hunter2}",
        "cluster:\n  ssl.key.password=hunter2",
    ] {
        let error = parsed(text).unwrap_err();
        assert!(error.starts_with("f, line "), "{error}");
        assert!(!error.contains("hunter") && !error.contains("2222"), "{error}");
    }
}

#[test]
fn the_steps_that_lock_out_their_user_come_last() {
    let rule = |user: &str, more: &str| {
        format!("{{principal: '{user}', cluster: true, operations: [{more}}}")
    };
    let (ops, other) = (rule("ops", "All]"), rule("zoe", "Alter]"));
    let found = parsed(&format!("acls: [{ops}, {other}]")).unwrap();
    let deferred = |rules: &[&str], user| {
        let wanted = parsed(&format!("acls: [{}]", rules.join(", "))).unwrap();
        let mut steps = plan::steps(&wanted, &found, &BTreeSet::new()).unwrap();
        let count = lockout::defer(&mut steps, found.acls.as_ref().unwrap(), user).len();
        Vec::from_iter(steps[steps.len() - count..].iter().map(|it| it.words().2))
    };
    assert_eq!(deferred(&[], Some("ops")), ["User:ops"]);
    assert_eq!(deferred(&[], None), ["User:ops", "User:zoe"]);
    assert_eq!(deferred(&[&ops], Some("ops")), [""; 0]);
    assert_eq!(deferred(&[&rule("ops", "Alter]")], Some("ops")), [""; 0]);
    assert_eq!(deferred(&[&ops, &rule("User:*", "All], deny: true")], Some("ops")), ["User:*"]);
}

#[test]
fn a_topic_has_its_own_retention_before_the_cluster_changes_and_until_then() {
    let found =
        "cluster: {}\ntopics: {kept: {partitions: 6}, freed: {config: {retention.ms: 30d}}, old: }";
    let wanted = "cluster: {log.retention.ms: 1h}\ntopics: {kept: {partitions: 12, config: {retention.ms: 7d}}, freed: }";
    let expected = [
        "~ kept: retention.ms unset → 7d",
        "~ all brokers: log.retention.ms unset → 1h",
        "- freed: retention.ms 30d → unset",
        "~ kept: partitions 6 → 12",
        "- old: the topic, with all its records",
    ];
    assert_eq!(planned(wanted, found), expected);
}

#[test]
fn spellings_and_the_state_of_the_system_are_no_drift() {
    let found = "cluster: {remote.log.storage.read.only: true}\nquotas: [{user: a, producer_byte_rate: 1}]\ntopics:
      _schemas:
      __consumer_offsets:
      t: {config: {cleanup.policy: 'compact,delete', min.cleanable.dirty.ratio: 0.5, preallocate: true, leader.replication.throttled.replicas: '0:1'}}";
    let wanted = "cluster: {}\ntopics:
      t: {config: {cleanup.policy: 'compact, delete', min.cleanable.dirty.ratio: 0.50, preallocate: True}}";
    assert_eq!(planned(wanted, found), [""; 0]);
}
