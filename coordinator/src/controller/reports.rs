//! The brokers' last reports, and the elections that follow from them.
//!
//! **A sick directory steps aside.** Its partitions go to in-sync replicas that have reported progress *after* it has
//! reported its trouble. So a stall that all share moves nothing, and neither does that of the last replica.
//!
//! **Where the ISR cannot be trusted, logs are compared**: see [`super::comparison`].

use std::collections::BTreeMap;
use std::time::Duration;

use engine::ids::{BrokerId, TopicPartition};
use engine::mutants::is_active;
use engine::time::Instant;

use super::change::{Candidates, Election, Target};
use super::changes::Changes;
use super::comparison::Comparison;
use super::report::{DirState, Report};
use super::sweeps::{Cursor, Sweeps, Task};
use super::{Controller, HealingMutant, Rules};
use crate::cluster::{Cluster, Partition, Record};
use crate::machine::Observed;

/// Longest pause between two scans of all partitions for a broker that stays sick.
const SCAN_PAUSE_MAX: Duration = Duration::from_secs(2);

/// The last report of each broker.
#[derive(Debug, Default)]
pub(super) struct Reports {
    all: BTreeMap<BrokerId, Heard>,
    /// The number of reports so far.
    count: u64,
    /// A directory has become healthy since the last [`Reports::take_recovery`].
    has_recovery: bool,
}

#[derive(Debug)]
struct Heard {
    report: Report,
    number: u64,
    /// The number of its first report with the present stalled and full directories.
    sick_from: u64,
    /// The times of the first and the next scan for those.
    scans: Option<(Instant, Instant)>,
}

fn sick(report: &Report) -> impl Iterator<Item = DirState> {
    report.dirs.iter().map(|dir| dir.state).filter(|state| *state >= DirState::Full)
}

impl Reports {
    pub(super) fn insert(&mut self, report: Report) {
        self.count += 1;
        let before = self.all.get(&report.broker);
        if before.is_some_and(|it| it.report.epoch > report.epoch) {
            return;
        }
        let recovering =
            |it: &Report| it.dirs.iter().filter(|dir| dir.state == DirState::Recovering).count();
        self.has_recovery |= before.is_some_and(|it| recovering(&it.report) > recovering(&report));
        let same = before.filter(|it| sick(&it.report).eq(sick(&report)));
        let (sick_from, scans) = same.map_or((self.count, None), |it| (it.sick_from, it.scans));
        self.all.insert(report.broker, Heard { report, number: self.count, sick_from, scans });
    }

    pub(super) fn remove(&mut self, broker: BrokerId) {
        self.all.remove(&broker);
    }

    /// Whether some leaderships may return.
    pub(super) fn take_recovery(&mut self) -> bool {
        std::mem::take(&mut self.has_recovery)
    }

    /// The report of an active broker's present session.
    fn of(&self, cluster: &Cluster, broker: BrokerId) -> Option<&Heard> {
        let known = cluster.broker(broker).filter(|known| known.is_active())?;
        self.all.get(&broker).filter(|heard| heard.report.epoch == known.epoch)
    }

    /// The state of a replica's directory; healthy if the broker has not said.
    pub(super) fn state_of(
        &self,
        cluster: &Cluster,
        broker: BrokerId,
        id: TopicPartition,
    ) -> DirState {
        self.of(cluster, broker).map_or(DirState::Healthy, |heard| heard.report.state_of(id))
    }

    /// The logs that the active replicas of a partition have reported.
    pub(super) fn comparison<'a>(
        &'a self,
        cluster: &Cluster,
        id: TopicPartition,
        partition: &'a Partition,
    ) -> Comparison<'a> {
        Comparison::new(partition, |replica| self.of(cluster, replica)?.report.logs.get(&id))
    }

    /// Acts on the report of an active broker.
    pub(super) fn decide(
        &mut self,
        seen: Observed<'_, Controller>,
        sweeps: &mut Sweeps,
        broker: BrokerId,
        records: &mut Vec<Record>,
    ) {
        let mut changes = Changes::new(seen);
        if !sweeps.has(|task| matches!(task, Task::StepAside(one) if *one == broker))
            && self.is_scan_due(broker, seen.at.now)
            && !is_active(HealingMutant::StalledLeaderStays)
        {
            let rest = self.step_aside(seen, &Cursor::default(), broker, &mut changes);
            sweeps.resume_later(Task::StepAside(broker), rest);
        }
        self.compare_logs(seen, broker, &mut changes);
        changes.record(records);
    }

    /// The scans of a broker become rarer while its trouble lasts.
    fn is_scan_due(&mut self, broker: BrokerId, now: Instant) -> bool {
        let heard = self.all.get_mut(&broker).filter(|it| sick(&it.report).next().is_some());
        let Some(Heard { scans, .. }) = heard else { return false };
        let (first, next) = scans.get_or_insert((now, now));
        let is_due = now >= *next;
        if is_due {
            *next = now.after((now.since(*first) / 2).min(SCAN_PAUSE_MAX));
        }
        is_due
    }

    /// One step of moving the partitions of a broker's sick directories.
    pub(super) fn step_aside(
        &self,
        seen: Observed<'_, Controller>,
        from: &Cursor,
        broker: BrokerId,
        changes: &mut Changes<'_>,
    ) -> Option<Cursor> {
        let cluster = seen.replicated;
        let own = self.of(cluster, broker)?;
        let successor = |id: TopicPartition, before: &Partition| {
            let able = before.isr.iter().filter(|other| **other != broker).filter_map(|&other| {
                let heard = self.of(cluster, other)?;
                let state = heard.report.state_of(id);
                let has_progress = heard.number > own.sick_from && state <= DirState::Recovering;
                (has_progress || is_active(HealingMutant::SharedStallMoves))
                    .then_some((state, other))
            });
            able.min_by_key(|(state, _)| *state).map(|(_, other)| other)
        };
        let concerns = |it: &Partition| it.isr.contains(&broker);
        let rest = changes.sweep(from, &Candidates::of(cluster), concerns, |_, id, before, _| {
            let (state, leads) = (own.report.state_of(id), before.leader == Some(broker));
            // A full replica is as complete as before, and leaves the ISR only if it falls behind.
            let leaves = (state == DirState::Stalled).then_some(broker);
            if leaves.is_none() && !(leads && state == DirState::Full) {
                return None;
            }
            let successor = successor(id, before)?;
            let election = if leads { Election::Chosen(successor) } else { Election::Usual };
            Some(Target { leaves, ..Target::of(before, election) })
        });
        if changes.count() > 0 {
            tracing::warn!(%broker, partitions = changes.count(),
                "a log directory of this broker is stalled or full: other replicas take over");
        }
        rest
    }

    fn compare_logs(
        &self,
        seen: Observed<'_, Controller>,
        broker: BrokerId,
        changes: &mut Changes<'_>,
    ) {
        let cluster = seen.replicated;
        for &id in self.of(cluster, broker).iter().flat_map(|own| own.report.logs.keys()) {
            // The next heartbeat names the others again.
            if changes.count() >= seen.config.request_partitions_max {
                return;
            }
            let Some(topic) = cluster.topic_by_id(id.topic) else { continue };
            let Some(before) = changes.partition(id).filter(|it| it.leader.is_none()) else {
                continue;
            };
            let rules = Rules::of(topic, cluster, seen.config);
            let (comparison, min_isr) =
                (self.comparison(cluster, id, before), before.min_isr(rules.min_insync_replicas));
            let Some(election) = comparison.automatic(min_isr, rules.unclean_election) else {
                continue;
            };
            let target = Target::of(before, election);
            if let Some(after) = target.settle(before, &rules, &Candidates::of(cluster)) {
                changes.put(id, after);
            }
        }
    }
}
