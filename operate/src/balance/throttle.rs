//! Sets Kafka's replication throttles (KIP-73) for a wave, and takes them back.
//!
//! Our values carry a mark, so that any later run can tell them from an operator's. Our rates end in
//! the digits 7373, and our entries in a list stand between two that name no real broker. A rate that
//! an operator has set stays, and also governs our moves.

use std::collections::{BTreeMap, BTreeSet};

use client::admin::{Admin, Alter, Config, Error, Resource, Result, all};
use config::dynamic::{FOLLOWER_RATE, LEADER_RATE};
use wire::ErrorCode;

use super::layout::Layout;
use super::plan::Move;

const RATES: [&str; 3] =
    [LEADER_RATE, FOLLOWER_RATE, "replica.alter.log.dirs.io.max.bytes.per.second"];
const LISTS: [&str; 2] =
    ["leader.replication.throttled.replicas", "follower.replication.throttled.replicas"];
const RATE_MARK: &str = "7373";
const OPENS: &str = "0:2147483646";
const CLOSES: &str = "0:2147483647";

/// A list of `partition:broker` with `ours` in the place of any earlier entries of ours.
pub(super) fn listed(list: &str, ours: &[String]) -> String {
    let mut is_inside = false;
    let mut entries = Vec::from_iter(list.split(',').map(str::trim));
    entries.retain(|entry| {
        is_inside = (is_inside || *entry == OPENS) && *entry != CLOSES;
        !is_inside && *entry != CLOSES && !entry.is_empty()
    });
    if !ours.is_empty() && entries != ["*"] {
        let new =
            Vec::from_iter(ours.iter().map(String::as_str).filter(|it| !entries.contains(it)));
        entries.extend([OPENS].into_iter().chain(new).chain([CLOSES]));
    }
    entries.join(",")
}

fn text(config: &Config) -> &str {
    config.value.as_deref().unwrap_or_default()
}

/// Whether the value of a topic's setting has entries of ours.
pub(crate) fn is_our_list(value: &str) -> bool {
    value.contains(OPENS)
}

fn is_ours(config: &Config) -> bool {
    config.source == "broker" && text(config).ends_with(RATE_MARK) || is_our_list(text(config))
}

/// An empty value deletes the setting.
fn alter(admin: &mut Admin, resource: &Resource, values: &[(&str, String)]) -> Result<()> {
    let changes = values
        .iter()
        .map(|(name, it)| (*name, if it.is_empty() { Alter::Delete } else { Alter::Set(it) }));
    if values.is_empty() { Ok(()) } else { admin.alter_configs(resource, &Vec::from_iter(changes)) }
}

/// Throttles the copies of a wave to `rate` bytes per second and broker, give or take 10,000.
pub(crate) fn set(admin: &mut Admin, layout: &Layout, wave: &[Move<'_>], rate: u64) -> Result<()> {
    let mut lists: BTreeMap<Resource, [Vec<String>; 2]> = BTreeMap::new();
    let mut brokers = BTreeSet::new();
    for step in wave.iter().filter(|step| step.copies().count() > 0) {
        let [senders, receivers] = lists.entry(Resource::Topic(step.to.topic.clone())).or_default();
        let entry = |id| format!("{}:{id}", step.to.index);
        senders.extend(step.from.brokers().into_iter().map(entry));
        receivers.extend(step.copies().map(|copy| entry(copy.broker)));
        brokers.extend([step.from.brokers(), step.to.brokers()].concat());
    }
    brokers.retain(|id| layout.brokers.contains_key(id));
    let rate = format!("{}{RATE_MARK}", rate.min(1 << 62) / 10_000);
    let brokers = Vec::from_iter(brokers.into_iter().map(Resource::Broker));
    for (broker, configs) in all(admin.configs_of(&brokers, Some(&RATES))?)? {
        let is_theirs = |it: &Config| ["broker", "cluster"].contains(&it.source) && !is_ours(it);
        let free = RATES
            .into_iter()
            .filter(|name| !configs.iter().any(|it| it.name == *name && is_theirs(it)));
        alter(admin, &broker, &Vec::from_iter(free.map(|name| (name, rate.clone()))))?;
    }
    let topics = Vec::from_iter(lists.keys().cloned());
    for (topic, configs) in all(admin.configs_of(&topics, Some(&LISTS))?)? {
        let now = |name| configs.iter().find(|it| it.name == name).map_or("", text);
        let values = [0, 1].map(|at| (LISTS[at], listed(now(LISTS[at]), &lists[&topic][at])));
        // A topic's owner may have filled its lists. That must not hold up the whole plan.
        match alter(admin, &topic, &values) {
            Err(error @ Error::Refused(ErrorCode::InvalidConfig, _)) => {
                tracing::warn!(%error, "{topic} moves without a throttle");
            }
            altered => altered?,
        }
    }
    Ok(())
}

/// Takes back the throttles of this run and of interrupted ones, unless their topics still move.
/// Returns whether they do.
pub(crate) fn restore(admin: &mut Admin, now: &Layout) -> Result<bool> {
    let mut moving: BTreeMap<Resource, bool> =
        now.brokers.keys().map(|id| (Resource::Broker(*id), false)).collect();
    for topic in now.partitions.chunk_by(|a, b| a.topic == b.topic) {
        moving.insert(Resource::Topic(topic[0].topic.clone()), topic.iter().any(|it| it.is_moving));
    }
    let keys = [&RATES[..], &LISTS].concat();
    let mut is_needed = false;
    // Topics sort before brokers. A resource that has gone meanwhile is left to the next run.
    for (resource, configs) in
        admin.configs_of(&Vec::from_iter(moving.keys().cloned()), Some(&keys))?
    {
        let ours = configs.iter().flatten().filter(|it| keys.contains(&&*it.name) && is_ours(it));
        let values: Vec<_> = match resource {
            Resource::Topic(_) => ours.map(|it| (&*it.name, listed(text(it), &[]))).collect(),
            _ if is_needed => break,
            _ => ours.map(|it| (&*it.name, String::new())).collect(),
        };
        match moving[&resource] {
            true => is_needed |= !values.is_empty(),
            false => alter(admin, &resource, &values)?,
        }
    }
    Ok(is_needed)
}
