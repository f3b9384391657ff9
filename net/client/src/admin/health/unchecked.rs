//! Names what the status could not check. A user with few rights gets shorter answers, often without an error.
//!
//! A broker that lacks an API, like Apache Kafka or an earlier release, has no such finding: nobody can check more there. It is
//! named as [`unexamined`].

use std::collections::BTreeSet;

use config::units::plural;
use wire::ErrorCode;

use super::{Finding, Severity, Snapshot};
use crate::admin::{Each, Error, Healing, LogDir, Topic};

/// The kind of these findings.
pub(super) const UNCHECKED: &str = "unchecked";

/// The topics that have replicas in `dirs`, but are not among `topics`.
pub(super) fn unlisted<'a>(
    dirs: &'a Each<i32, Vec<LogDir>>,
    topics: &[Topic],
) -> BTreeSet<&'a str> {
    let listed = BTreeSet::from_iter(topics.iter().map(|it| it.name.as_str()));
    let replicas = dirs.values().flatten().flatten().flat_map(LogDir::by_topic);
    replicas.map(|run| run[0].id.topic.as_str()).filter(|name| !listed.contains(name)).collect()
}

/// The brokers that cannot look for lost records, unused copies, hanging transactions and expiring certificates.
pub fn unexamined(healing: &Each<i32, Healing>) -> Vec<i32> {
    let unable = healing.iter().filter(|(_, told)| match told {
        Ok(it) => it.examination.is_none(),
        Err(error) => error.code() == Some(ErrorCode::UnsupportedVersion),
    });
    unable.map(|(id, _)| *id).collect()
}

/// `found` has the other findings. A node that one of them reports as unreachable needs no second one.
pub(super) fn findings(
    snapshot: &Snapshot,
    healing: &Each<i32, Healing>,
    found: &[Finding],
) -> Vec<Finding> {
    let finding = |text: String| Finding::new(Severity::Warning, UNCHECKED, UNCHECKED, text);
    let is_denied = |error: &Error| error.code() == Some(ErrorCode::ClusterAuthorizationFailed);
    if snapshot.dirs.values().any(|it| it.as_ref().is_err_and(is_denied)) {
        let text = "The disks and the quorum were not checked, and topics may be hidden: this user \
                    lacks Describe on the cluster.";
        return vec![finding(text.into())];
    }
    let mut texts = Vec::new();
    let hidden = unlisted(&snapshot.dirs, &snapshot.topics).len();
    if hidden > 0 {
        let (topics, verb) = (plural(hidden, "topic"), if hidden == 1 { "was" } else { "were" });
        texts.push(format!("{topics} {verb} not checked: this user lacks Describe on each topic."));
    }
    if snapshot.redundancy.is_empty() && snapshot.dirs.values().any(Result::is_ok) {
        let text = "The numbers of voters and of internal replicas were not checked: that takes \
                    DescribeConfigs on the cluster.";
        texts.push(text.into());
    }
    if snapshot.quorum.is_none() && healing.values().any(Result::is_ok) {
        texts.push("The quorum was not checked: no broker has told its state.".into());
    }
    if !found.iter().any(|it| ["voter-silent", "no-controller"].contains(&it.kind)) {
        texts.extend(silent_controllers(snapshot, healing).map(|id| {
            format!("The disk of controller {id} was not checked: it does not answer the brokers.")
        }));
    }
    let mut all = Vec::from_iter(texts.into_iter().map(finding));
    for (&id, dirs) in &snapshot.dirs {
        let is_down = found.iter().any(|it| it.kind == "broker-down" && it.broker == Some(id));
        let errors = [dirs.as_ref().err(), healing.get(&id).and_then(|it| it.as_ref().err())];
        let mut errors = errors.into_iter().flatten().filter(|_| !is_down);
        if let Some(error) = errors.find(|it| it.code() != Some(ErrorCode::UnsupportedVersion)) {
            let text = format!("Broker {id}: its disks were not checked: {error}.");
            all.push(Finding { broker: Some(id), ..finding(text) });
        }
    }
    all
}

/// The dedicated controllers that the broker that was asked for them has not heard. Only one that tells its clock asks all.
fn silent_controllers(
    snapshot: &Snapshot,
    healing: &Each<i32, Healing>,
) -> impl Iterator<Item = i32> {
    let asked = healing.values().flatten().next().filter(|it| it.clock_ahead_ms.is_some());
    let voters = snapshot.quorum.iter().flat_map(|it| &it.voters).map(|it| it.id);
    voters.filter(move |id| {
        snapshot.cluster.broker(*id).is_none()
            && asked.is_some_and(|it| !it.controllers.contains_key(id))
    })
}
