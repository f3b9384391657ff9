//! Drains a broker, and tells whether it is safe to stop.
//!
//! The mark of a drain is the broker's dynamic setting `cordoned.log.dirs=*` (KIP-1066). Other drained
//! brokers count as stopped, because their operators may stop them at any moment.

use std::collections::BTreeSet;

use client::admin::{Admin, Alter, Resource, Result, all};
use coordinator::cluster::CORDONED;
use wire::ErrorCode;

use super::layout::{Layout, Partition};
use super::plan::Plan;

/// A voter keeps up if the leader has heard of it within these milliseconds …
const SILENCE_MS: i64 = 2_000;
/// … and if it lacks no more than these records.
const LAG_RECORDS: i64 = 1_000;

/// A reason not to stop the broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Blocker {
    /// The reason, and its remedy.
    pub why: String,
    /// Waiting does not help.
    pub is_lasting: bool,
}

/// Plans to take all leadership from broker `id` and, with `replicas`, all its replicas.
pub(crate) fn plan(mut layout: Layout, id: i32, replicas: bool) -> Plan {
    layout.brokers.entry(id).and_modify(|broker| broker.is_cordoned = true);
    let mut plan = Plan::new(layout);
    // With an endless threshold only the necessary moves are made.
    if replicas {
        plan.spread_replicas(f64::INFINITY, |from| from == id);
    }
    plan.spread_leaders(f64::INFINITY, |it| it.on(id).is_some());
    plan
}

/// Plans to give broker `id` a share of the leaders: first of each topic, then of all together.
pub(crate) fn plan_undo(mut layout: Layout, id: i32) -> Plan {
    layout.brokers.entry(id).and_modify(|broker| broker.is_cordoned = false);
    let mut plan = Plan::new(layout);
    for topic in plan.after.partitions.chunk_by_mut(|a, b| a.topic == b.topic) {
        let (brokers, fill_max) = (plan.before.brokers.clone(), plan.before.fill_max);
        let mut part = Plan::new(Layout { brokers, partitions: topic.to_vec(), fill_max });
        part.spread_leaders(0.0, |it| it.on(id).is_some());
        topic.swap_with_slice(&mut part.after.partitions);
    }
    plan.spread_leaders(0.0, |it| it.on(id).is_some());
    plan
}

/// The reason why a partition needs broker `id`. With `replicas`, any replica there is one.
pub(crate) fn blocker(
    layout: &Layout,
    it: &Partition,
    id: i32,
    min_isr: usize,
    replicas: bool,
) -> Option<Blocker> {
    it.on(id)?;
    let (stay, gone): (Vec<_>, Vec<_>) = (it.brokers().into_iter().filter(|one| *one != id))
        .partition(|one| it.isr.contains(one) && layout.is_open(*one));
    let (factor, needed) = (it.replicas.len(), min_isr.clamp(1, it.replicas.len()));
    let (is_lasting, why) = if it.is_moving {
        (false, "is being moved".into())
    } else if it.leader.is_none() {
        (false, "has no leader".into())
    } else if replicas {
        let remedy = "add a broker, or choose with `ringbolt cluster move`";
        (true, format!("has nowhere to go: {}; {remedy}", obstacles(layout, it)))
    } else if factor <= needed {
        let remedy = "add a replica with `ringbolt cluster move`, or drain with --replicas";
        (true, format!("needs {needed} in sync (min.insync.replicas) of {factor} in all; {remedy}"))
    } else if stay.len() < needed {
        (
            false,
            format!("needs {needed} in sync (min.insync.replicas), but {}", absent(layout, &gone)),
        )
    } else if it.leader == Some(id) || it.brokers().first() == Some(&id) {
        (false, "has not changed its leader yet".into())
    } else {
        return None;
    };
    Some(Blocker { why: format!("{it} {why}"), is_lasting })
}

/// Why the brokers that lack a partition cannot take it.
fn obstacles(layout: &Layout, it: &Partition) -> String {
    let others = layout.brokers.iter().filter(|(id, _)| it.on(**id).is_none());
    let each = Vec::from_iter(others.map(|(id, broker)| {
        if broker.is_cordoned {
            format!("broker {id} is drained")
        } else if broker.disks.iter().all(|disk| disk.room(layout.fill_max) <= it.bytes) {
            format!("it would fill broker {id} beyond {}", layout.fill_max)
        } else {
            format!("broker {id} would worsen its racks")
        }
    }));
    if each.is_empty() { "every broker that is up has it".into() } else { each.join(", ") }
}

fn absent(layout: &Layout, ids: &[i32]) -> String {
    let each = ids.iter().map(|id| match layout.brokers.get(id) {
        None => format!("node {id} is down"),
        Some(broker) if broker.is_cordoned => format!("node {id} is drained, too"),
        Some(_) => format!("node {id} lags"),
    });
    Vec::from_iter(each).join(" and ")
}

/// The reason why the quorum needs node `id`. Each voter comes with whether it keeps up.
pub(crate) fn quorum_blocker(layout: &Layout, voters: &[(i32, bool)], id: i32) -> Option<Blocker> {
    voters.iter().find(|voter| voter.0 == id)?;
    let is_drained = |id| layout.brokers.get(id).is_some_and(|broker| broker.is_cordoned);
    let gone = voters.iter().filter(|(one, keeps_up)| *one != id && (!keeps_up || is_drained(one)));
    let (gone, all) = (Vec::from_iter(gone.map(|voter| voter.0)), voters.len());
    let but = if all < 3 { "this is one of them".into() } else { absent(layout, &gone) };
    let why = format!("the quorum needs {} of its {all} voters, but {but}", all / 2 + 1);
    (all - gone.len() - 1 <= all / 2).then_some(Blocker { why, is_lasting: all < 3 })
}

/// The reasons why broker `id` cannot lead again yet.
pub(crate) fn arrears(layout: &Layout, id: i32) -> Vec<Blocker> {
    let behind = layout.partitions.iter().filter(|it| it.on(id).is_some() && !it.isr.contains(&id));
    let reasons = match layout.brokers.contains_key(&id) {
        true => behind.map(|it| format!("{it} is not in sync on broker {id}")).collect(),
        false => vec![format!("broker {id} is down")],
    };
    reasons.into_iter().map(|why| Blocker { why, is_lasting: false }).collect()
}

/// Sets or removes the mark on a broker that is up.
pub(crate) fn mark(admin: &mut Admin, id: i32, is_drained: bool) -> Result<()> {
    let change = if is_drained { Alter::Set("*") } else { Alter::Delete };
    admin.alter_configs(&Resource::Broker(id), &[(CORDONED, change)])
}

/// Metadata leaves out the topics that the principal may not describe, but the directories list them.
/// A broker that is down may have any topic that the others have.
fn hidden_topic(admin: &mut Admin, layout: &Layout, id: i32) -> Result<Option<Blocker>> {
    let mut dirs = admin.log_dirs(None)?;
    if dirs.get(&id).is_some_and(|told| told.is_ok()) {
        dirs.retain(|broker, _| *broker == id);
    }
    let logs = dirs.values().flatten().flatten().flat_map(|dir| &dir.replicas);
    let unknown = logs.filter(|log| layout.position(&log.id.topic, log.id.partition).is_none());
    for name in BTreeSet::from_iter(unknown.map(|log| log.id.topic.as_str())) {
        if admin.topic(name).is_err_and(|it| it.code() == Some(ErrorCode::TopicAuthorizationFailed))
        {
            let why = format!("topic {name} is hidden; drain as a user who may describe it");
            return Ok(Some(Blocker { why, is_lasting: true }));
        }
    }
    Ok(None)
}

/// All reasons not to stop broker `id` of `layout`, the lasting ones first.
pub(crate) fn blockers(
    admin: &mut Admin,
    layout: &Layout,
    id: i32,
    replicas: bool,
) -> Result<Vec<Blocker>> {
    let (quorum, cluster) = (admin.quorum()?, admin.cluster()?);
    // Only the quorum's leader tells how long each voter has been silent, and it may be no broker.
    let is_told = quorum.voters.iter().any(|it| it.silent_ms.is_some());
    let voters = Vec::from_iter(quorum.voters.iter().map(|it| {
        let is_up = layout.brokers.contains_key(&it.id);
        let is_heard = it.silent_ms.is_some_and(|ms| ms <= SILENCE_MS)
            && it.lag.is_some_and(|lag| lag <= LAG_RECORDS);
        let keeps_up = if is_told { is_heard } else { is_up || quorum.leader == Some(it.id) };
        (it.id, keeps_up && (is_up || cluster.broker(it.id).is_none()))
    }));
    let mut found = Vec::from_iter(match quorum.leader {
        Some(_) => quorum_blocker(layout, &voters, id),
        None => Some(Blocker { why: "no controller is active".into(), is_lasting: false }),
    });
    let here = Vec::from_iter(layout.partitions.iter().filter(|it| it.on(id).is_some()));
    let topics = Vec::from_iter(here.iter().map(|it| Resource::Topic(it.topic.clone())));
    let configs = all(admin.configs_of(&topics, Some(&["min.insync.replicas"]))?)?;
    found.extend(here.iter().zip(&topics).filter_map(|(it, topic)| {
        let min_isr = configs[topic].first().and_then(|it| it.value.as_ref()?.parse().ok());
        blocker(layout, it, id, min_isr.unwrap_or(usize::MAX), replicas)
    }));
    found.extend(hidden_topic(admin, layout, id)?);
    found.sort_by_key(|it| !it.is_lasting);
    Ok(found)
}
