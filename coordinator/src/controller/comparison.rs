//! Chooses the leader of a partition that has none, by the logs that its replicas have reported. Pure.
//!
//! A replica is *complete* if it is in the ISR or eligible. The *best* log has the newest leader epoch, and then the most records.
//!
//! | the metadata | leads | once these have reported |
//! |---|---|---|
//! | names complete replicas, which have crashed | the best of those, or a log that continues it | two of them, all replicas, or one that is overdue |
//! | is [unsure](Partition::is_unsure) | the best log | all replicas, or so many complete ones that each acknowledged record is on one |
//! | names only a last leader, which has lost unsynced records | the best log | all replicas, or that one when it is overdue |
//! | names no replica that runs | the best log, if the topic allows unclean elections | all replicas, or one that is overdue |
//!
//! A crashed replica cannot know that it is complete, because a damaged end of a journal looks like a torn write.
//! No timeout ends the wait of an unsure partition: the one log that is there may lack any number of records.

use engine::ids::{BrokerId, Offset};
use engine::mutants::is_active;

use super::HealingMutant;
use super::change::Election;
use super::report::{LogEnd, LogReport};
use crate::cluster::Partition;

/// A partition without a leader, and the reports of its replicas.
pub(super) struct Comparison<'a> {
    partition: &'a Partition,
    /// In the order of the replicas.
    reported: Vec<(BrokerId, &'a LogReport)>,
}

impl<'a> Comparison<'a> {
    pub(super) fn new(
        partition: &'a Partition,
        report_of: impl Fn(BrokerId) -> Option<&'a LogReport>,
    ) -> Comparison<'a> {
        let reported = partition.replicas.iter().filter_map(|&one| Some((one, report_of(one)?)));
        let reported = reported.filter(|(_, it)| it.leader_epoch == partition.leader_epoch);
        Comparison { partition, reported: reported.collect() }
    }

    pub(super) fn has_reported(&self, replica: BrokerId) -> bool {
        self.reported.iter().any(|(one, _)| *one == replica)
    }

    /// The election that the controller holds by itself; `None` while it has to wait.
    pub(super) fn automatic(&self, min_isr: usize, allows_unclean: bool) -> Option<Election> {
        if self.trusts_complete() {
            return self.among_complete();
        }
        let is_overdue = self.reported.iter().any(|(_, it)| it.is_overdue);
        if allows_unclean && (self.has_all() || is_overdue) {
            self.best()
        } else if self.partition.is_unsure() {
            self.while_unsure(min_isr)
        } else {
            self.after_last_leader()
        }
    }

    /// The election that an operator asks for, among the logs that are there. `None` if none can be opened.
    pub(super) fn on_demand(&self) -> Option<Election> {
        let complete = self.trusts_complete().then(|| self.best_complete());
        complete.flatten().or_else(|| self.best())
    }

    fn is_complete(&self, replica: BrokerId) -> bool {
        self.partition.isr.contains(&replica) || self.partition.elr.contains(&replica)
    }

    fn complete(&self) -> impl Iterator<Item = &(BrokerId, &'a LogReport)> {
        self.reported.iter().filter(|(one, _)| self.is_complete(*one))
    }

    /// Whether a replica has reported that is rightly listed as complete.
    fn trusts_complete(&self) -> bool {
        let is_sure = !self.partition.is_unsure() || is_active(HealingMutant::StaleIsrBelieved);
        is_sure && self.complete().next().is_some()
    }

    fn logs(&self) -> impl Iterator<Item = (BrokerId, &'a LogEnd)> {
        self.reported.iter().filter_map(|&(one, report)| Some((one, report.log.as_ref()?)))
    }

    fn has_all(&self) -> bool {
        self.reported.len() == self.partition.replicas.len()
    }

    fn while_unsure(&self, min_isr: usize) -> Option<Election> {
        let Partition { replicas, isr, last_leader, .. } = self.partition;
        let has_records = self.logs().any(|(_, log)| log.end > Offset::ZERO);
        // An acknowledged record may be on any `min_isr` of the replicas. One that a lost move has emptied proves nothing.
        let is_witness = |(one, log): &(BrokerId, &LogEnd)| {
            self.is_complete(*one) && (log.end > Offset::ZERO || !has_records)
        };
        let witnesses = self.logs().filter(is_witness).count();
        // Empty logs on emptied disks would begin the partition anew without a word. Two lost logs may have had both copies.
        let has_survivor = !isr.is_empty()
            || (has_records || last_leader.is_some()) && self.logs().count() + 1 >= replicas.len();
        self.best()
            .filter(|_| witnesses > replicas.len() - min_isr || self.has_all() && has_survivor)
    }

    /// The election where no replica is complete, once the last leader has reported.
    fn after_last_leader(&self) -> Option<Election> {
        let last_leader = self.partition.last_leader.filter(|_| self.partition.isr.is_empty())?;
        let (_, report) = self.reported.iter().find(|(one, _)| *one == last_leader)?;
        // A damaged log cannot be compared, and may have more than the others.
        let election =
            report.log.as_ref().map_or(Some(Election::Chosen(last_leader)), |_| self.best());
        election.filter(|_| self.has_all() || report.is_overdue)
    }

    fn best(&self) -> Option<Election> {
        let best = match is_active(HealingMutant::LongestLogLeads) {
            true => self.logs().max_by_key(|(_, log)| log.end),
            false => best_of(self.logs().collect()),
        };
        best.map(|(one, _)| Election::BestLog(one))
    }

    /// The election among complete replicas, if enough have reported.
    fn among_complete(&self) -> Option<Election> {
        if let Some((proven, _)) = self.complete().find(|(_, it)| it.is_proven && it.log.is_some())
        {
            return Some(Election::Chosen(*proven));
        }
        let replicas = &self.partition.replicas;
        let intact = self.complete().filter(|(_, it)| it.log.is_some()).count();
        // A replica without a log cannot lead, and its election would exclude one that is yet to return.
        let is_any_absent =
            replicas.iter().any(|one| self.is_complete(*one) && !self.has_reported(*one));
        let is_overdue = self.complete().any(|(_, it)| it.is_overdue);
        // One fault cannot shorten two logs.
        let is_enough =
            self.has_all() || intact >= 2 || is_overdue && (intact > 0 || !is_any_absent);
        let without_log = || self.complete().next().map(|(one, _)| Election::Chosen(*one));
        self.best_complete().or_else(without_log).filter(|_| is_enough)
    }

    fn best_complete(&self) -> Option<Election> {
        let best = best_of(self.logs().filter(|(one, _)| self.is_complete(*one)).collect())?;
        // Any other replica may have records that were never committed in place of some that were.
        let longer = best_of(self.logs().filter(|(_, log)| log.extends(best.1)).collect());
        Some(Election::Chosen(longer.unwrap_or(best).0))
    }
}

/// The best log, and of equal ones the first.
fn best_of(logs: Vec<(BrokerId, &LogEnd)>) -> Option<(BrokerId, &LogEnd)> {
    // A log whose records have all been deleted has no epochs. Those records were committed, so a shorter log is behind it.
    let deleted =
        logs.iter().filter(|(_, log)| log.epochs.is_empty()).map(|(_, log)| log.end).max();
    let candidates = logs.into_iter().filter(|(_, log)| Some(log.end) >= deleted);
    candidates.rev().max_by_key(|(_, log)| log.rank())
}

#[cfg(test)]
mod tests;
