//! The brokers' last reports, and the elections that follow from them.
//!
//! **A sick directory steps aside.** Its partitions go to in-sync replicas that have reported progress *after* it has
//! reported its trouble. So a stall that all share moves nothing, and neither does that of the last replica.
//!
//! **After a crash, logs are compared.** A damaged end of a journal looks like a torn write, so a replica cannot know that
//! it is complete. Unless it has been in sync since, it is elected only here.
//!
//! **After a rebuild of the quorum, no timeout ends that wait.** The ISR may be out of date, so the one log that is there
//! may lack any number of acknowledged records.

use std::collections::BTreeMap;
use std::time::Duration;

use engine::ids::{BrokerId, TopicPartition};
use engine::mutants::is_active;
use engine::time::Instant;

use super::change::{Candidates, Election, Target};
use super::changes::Changes;
use super::report::{DirState, LogEnd, LogReport, Report};
use super::sweeps::{Cursor, Sweeps, Task};
use super::{Controller, HealingMutant, Rules};
use crate::cluster::{Cluster, Partition, min_isr};
use crate::machine::Observed;
use crate::records::Record;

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
    pub fn insert(&mut self, report: Report) {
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

    pub fn remove(&mut self, broker: BrokerId) {
        self.all.remove(&broker);
    }

    /// Whether some leaderships may return.
    pub fn take_recovery(&mut self) -> bool {
        std::mem::take(&mut self.has_recovery)
    }

    /// The report of an active broker's present session.
    fn of(&self, cluster: &Cluster, broker: BrokerId) -> Option<&Heard> {
        let known = cluster.broker(broker).filter(|known| known.is_active())?;
        self.all.get(&broker).filter(|heard| heard.report.epoch == known.epoch)
    }

    /// The state of a replica's directory; healthy if the broker has not said.
    pub fn state_of(&self, cluster: &Cluster, broker: BrokerId, id: TopicPartition) -> DirState {
        self.of(cluster, broker).map_or(DirState::Healthy, |heard| heard.report.state_of(id))
    }

    /// Acts on the report of an active broker.
    pub fn decide(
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
    pub fn step_aside(
        &self,
        seen: Observed<'_, Controller>,
        from: &Cursor,
        broker: BrokerId,
        changes: &mut Changes<'_>,
    ) -> Option<Cursor> {
        let (cluster, mutant) = (seen.hard, seen.config.mutant);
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
            Some(Target { leaves, ..Target::of(before, election, mutant) })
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
        let cluster = seen.hard;
        for &id in self.of(cluster, broker).iter().flat_map(|own| own.report.logs.keys()) {
            // The next heartbeat names the others again.
            if changes.count() >= seen.config.request_partitions_max {
                return;
            }
            let Some(topic) = cluster.topic_by_id(id.topic) else { continue };
            let Some(before) = changes.partition(id).filter(|it| it.leader.is_none()) else {
                continue;
            };
            let report_of = |replica| {
                let report = self.of(cluster, replica)?.report.logs.get(&id);
                report.filter(|it| it.leader_epoch == before.leader_epoch)
            };
            let rules = Rules::of(topic, cluster, seen.config);
            if !has_witnesses(before, &rules, report_of) {
                continue;
            }
            let Some(leader) = choose(before, report_of) else { continue };
            let target = Target::of(before, Election::Chosen(leader), seen.config.mutant);
            if let Some(after) = target.settle(before, &rules, &Candidates::of(cluster)) {
                changes.put(id, after);
            }
        }
    }
}

/// Whether the reported logs have all acknowledged records between them, as far as any has. After a rebuild, those may
/// be on any `min.insync.replicas` of the replicas.
fn has_witnesses<'r>(
    partition: &Partition,
    rules: &Rules,
    report_of: impl Fn(BrokerId) -> Option<&'r LogReport>,
) -> bool {
    let Partition { replicas, isr, elr, .. } = partition;
    let is_intact = |one: &&BrokerId| report_of(**one).is_some_and(|it| it.log.is_some());
    let others = replicas.len() - min_isr(rules.min_insync_replicas, replicas.len());
    !partition.is_unsure()
        || rules.unclean_election
        || is_active(HealingMutant::StaleIsrBelieved)
        || replicas.iter().all(|one| report_of(*one).is_some())
        || isr.iter().chain(&**elr).filter(is_intact).count() > others
}

/// The leader of a partition that has none, if enough replicas have reported.
fn choose<'r>(
    partition: &Partition,
    report_of: impl Fn(BrokerId) -> Option<&'r LogReport>,
) -> Option<BrokerId> {
    let Partition { replicas, isr, elr, last_leader, .. } = partition;
    let has_holders = !(isr.is_empty() && elr.is_empty());
    let is_eligible = |one: &BrokerId| match has_holders {
        true => isr.contains(one) || elr.contains(one),
        false => Some(*one) == *last_leader,
    };
    let reported = Vec::from_iter(replicas.iter().filter_map(|&one| Some((one, report_of(one)?))));
    let eligible = || reported.iter().filter(|(one, _)| is_eligible(one));
    let with_log = |&(one, report): &(BrokerId, &'r LogReport)| Some((one, report.log.as_ref()?));
    if let Some((proven, _)) = eligible().filter(|(_, it)| it.is_proven).find_map(with_log) {
        return Some(proven);
    }
    // A replica without a log cannot lead, and its election would exclude one that is yet to return.
    let has_log = eligible().any(|(_, it)| it.log.is_some());
    let is_any_absent = replicas.iter().any(|one| is_eligible(one) && report_of(*one).is_none());
    // One fault cannot shorten two logs.
    let is_enough = reported.len() == replicas.len()
        || eligible().filter_map(with_log).count() >= 2
        || eligible().any(|(_, it)| it.is_overdue) && (has_log || !is_any_absent);
    if !is_enough {
        return None;
    }
    // Of equal ones the last is taken, so they come in reverse.
    let by_rank = |(_, log): &(BrokerId, &LogEnd)| log.rank();
    let Some(best) = eligible().rev().filter_map(with_log).max_by_key(by_rank) else {
        return eligible().next().map(|(one, _)| *one);
    };
    // Any other replica may have records that were never committed in place of some that were.
    let longer = reported.iter().rev().filter_map(with_log).filter(|(_, log)| log.extends(best.1));
    Some(longer.max_by_key(by_rank).unwrap_or(best).0)
}

#[cfg(test)]
mod tests {
    use engine::ids::{LeaderEpoch, Offset};

    use super::*;

    /// Broker 1 is the last in sync, and the `elr` are eligible. Each log is a list of epochs with their ends.
    fn chosen(
        elr: &[i32],
        logs: [Option<&[(i32, u64)]>; 3],
        edit: fn(&mut LogReport),
    ) -> Option<i32> {
        let ids = |ids: &[i32]| ids.iter().copied().map(BrokerId).collect();
        let partition = Partition {
            leader: None,
            elr: ids(elr),
            ..Partition::with_isr(ids(&[1, 2, 3]), ids(&[1]))
        };
        let reports = logs.map(|epochs| {
            let epochs =
                Vec::from_iter(epochs?.iter().map(|it| (LeaderEpoch(it.0), Offset::new(it.1))));
            let end = epochs.last().map_or(Offset::ZERO, |it| it.1);
            let log = LogEnd { start: Offset::ZERO, end, epochs };
            let mut report = LogReport::new(LeaderEpoch(0), Some(log), false);
            edit(&mut report);
            Some(report)
        });
        choose(&partition, |one| reports[one.0 as usize - 1].as_ref()).map(|one| one.0)
    }

    #[test]
    fn the_longest_log_leads_but_never_one_that_diverges() {
        let (short, long): (&[_], &[_]) = (&[(1, 5)], &[(1, 9)]);
        assert_eq!(chosen(&[2], [Some(short), Some(long), None], |_| {}), Some(2));
        assert_eq!(chosen(&[2], [Some(long), Some(long), None], |_| {}), Some(1));
        assert_eq!(chosen(&[], [Some(short), Some(short), Some(long)], |_| {}), Some(3));
        assert_eq!(chosen(&[], [Some(&[]), Some(short), Some(&[])], |_| {}), Some(2));
        assert_eq!(
            chosen(&[], [Some(short), Some(&[(1, 5), (2, 6)]), Some(short)], |_| {}),
            Some(2)
        );
        assert_eq!(
            chosen(&[], [Some(short), Some(&[(1, 4), (2, 9)]), Some(short)], |_| {}),
            Some(1)
        );
    }

    #[test]
    fn one_log_is_enough_only_if_it_is_proven_or_the_others_are_overdue() {
        let log: &[_] = &[(1, 5)];
        assert_eq!(chosen(&[2], [Some(log), None, Some(log)], |_| {}), None);
        assert_eq!(chosen(&[2], [None, Some(log), None], |it| it.is_proven = true), Some(2));
        assert_eq!(chosen(&[2], [None, Some(log), None], |it| it.is_overdue = true), Some(2));
        assert_eq!(chosen(&[2], [None, None, Some(log)], |it| it.is_overdue = true), None);
    }

    #[test]
    fn a_replica_without_a_log_waits_for_the_other_eligible_ones() {
        let lost = |it: &mut LogReport| (it.log, it.is_overdue) = (None, true);
        assert_eq!(chosen(&[2], [Some(&[]), None, None], lost), None);
        assert_eq!(chosen(&[2], [Some(&[]), Some(&[]), None], lost), Some(1));
    }
}
