//! One client floods the controller and the audit trail.

use wire::delete_topics::DeleteTopicsRequest;

use super::*;

fn delete(client: &mut Client, names: &[String]) -> Vec<ErrorCode> {
    let topic_names = names.iter().map(String::as_str).collect();
    let request = DeleteTopicsRequest { topic_names, timeout_ms: 30_000, ..Default::default() };
    client.call_in(&request, 5).expect("an answer").topics.iter().map(|it| it.error_code).collect()
}

#[test]
fn the_controller_gets_at_most_10_000_topics_at_once() {
    let data = tempfile::tempdir().expect("a directory");
    let broker = Broker::start(data.path());
    let names = Vec::from_iter((0..=10_000).map(|n| n.to_string()));
    assert_eq!(delete(&mut broker.client(), &names)[0], ErrorCode::PolicyViolation);
    assert_eq!(delete(&mut broker.client(), &names[1..])[0], ErrorCode::UnknownTopicOrPartition);
}

#[test]
fn no_change_hides_behind_a_flood_of_the_audit_trail() {
    let data = tempfile::tempdir().expect("a directory");
    let trail = tempfile::NamedTempFile::new().expect("a file");
    let path = trail.path().to_str().expect("a plain name");
    let broker = Broker::start_with(data.path(), &[("RINGBOLT_AUDIT_LOG_FILE", path)]);
    let mut hostile = broker.client();
    ["secret", "other"].into_iter().for_each(|name| create(&mut hostile, name));
    let flood = Vec::from_iter((0..40_000).map(|n| format!("{n:0200}")));
    assert!(delete(&mut hostile, &flood).contains(&ErrorCode::ThrottlingQuotaExceeded));
    assert_eq!(delete(&mut broker.client_elsewhere(), &["other".into()]), [ErrorCode::None]);
    grow::until("room in the trail", || {
        (delete(&mut hostile, &["secret".into()]) == [ErrorCode::None]).then_some(())
    });
    let trail = std::fs::read_to_string(path).expect("it is written");
    assert!(trail.len() < 6 << 20 && !trail.contains("left out"));
    for name in ["secret", "other"] {
        assert!(trail.contains(&format!("allowed Delete on Topic({name:?})")), "{name}");
    }
}
