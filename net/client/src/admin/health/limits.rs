//! The limits that have lately refused or delayed clients. Apache Kafka reports none.

use std::collections::BTreeMap;

use config::units;
use wire::describe_log_dirs::DescribeLogDirsRequest;

use super::{Finding, Severity, Snapshot};
use crate::admin::{Admin, To};

/// A limit that has acted on one broker in the last ten minutes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReachedLimit {
    /// Its name, as in `ringbolt_limit_hits_total`.
    pub name: String,
    /// How often it has acted since the broker's start.
    pub count: usize,
    /// The last client that it has acted on, if that is known.
    pub client: Option<String>,
    /// Its effect, and the remedy.
    pub advice: String,
}

/// Asks these brokers. One that does not answer is left out: it has a finding of its own.
pub(super) fn reached(admin: &mut Admin, brokers: &[i32]) -> BTreeMap<i32, Vec<ReachedLimit>> {
    let request = DescribeLogDirsRequest { topics: Some(Vec::new().into()) };
    let ask = |&id: &i32| {
        let limits = admin.call_once(To::Broker(id), &request, |response| {
            Ok(Vec::from_iter(response.reached_limits.iter().map(|it| ReachedLimit {
                name: it.limit.into(),
                count: usize::try_from(it.count).unwrap_or(0),
                client: it.client.map(String::from),
                advice: it.advice.into(),
            })))
        });
        Some((id, limits.ok()?))
    };
    brokers.iter().filter_map(ask).collect()
}

pub(super) fn of_broker(snapshot: &Snapshot, id: i32) -> impl Iterator<Item = Finding> {
    snapshot.limits.get(&id).into_iter().flatten().map(move |limit| {
        let ReachedLimit { name, advice, .. } = limit;
        let times = units::plural(limit.count, "time");
        let client = limit.client.as_ref().map_or(String::new(), |it| format!(", last on {it}"));
        let text = format!("Broker {id}: the limit {name} has acted {times}{client}: {advice}.");
        Finding::new(Severity::Warning, "limit-reached", "limit-reached", text)
    })
}
