//! A member's answers about its records. Those for one partition take effect together, or not at all.

use std::ops::Range;

use engine::mutants::is_active;
use engine::time::Instant;

use super::{Cause, FINISHED, Rules, State, Window};
use crate::group::share::Mutant;

/// An answer about a record, with Kafka's number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    /// There is no record at this offset.
    Gap = 0,
    /// The record is processed.
    Accept = 1,
    /// The record is to be delivered again.
    Release = 2,
    /// The record cannot be processed.
    Reject = 3,
    /// The member needs more time (KIP-1222).
    Renew = 4,
}

const ANSWERS: [Answer; 5] =
    [Answer::Gap, Answer::Accept, Answer::Release, Answer::Reject, Answer::Renew];

/// Why acknowledgements have no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// INVALID_REQUEST.
    #[error("{0}")]
    InvalidRequest(&'static str),
    /// INVALID_RECORD_STATE.
    #[error("{0}")]
    InvalidRecordState(&'static str),
}

const NOT_HELD: Refusal =
    Refusal::InvalidRecordState("The member does not hold the record; its lock may have expired.");

/// Answers about ascending ranges of one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Acknowledgements(Vec<(Range<u64>, Answer)>);

impl Acknowledgements {
    /// Adds a batch of a request: its first and last offset, and one type for all or one for each.
    pub fn push(
        &mut self,
        (first, last): (i64, i64),
        types: impl ExactSizeIterator<Item = i8>,
    ) -> Result<(), Refusal> {
        let behind = self.0.last().map_or(0, |(offsets, _)| offsets.end);
        if first < 0 || first > last || (first as u64) < behind {
            return Err(Refusal::InvalidRequest(
                "Acknowledged ranges must ascend and not overlap.",
            ));
        }
        let (mut at, count) = (first as u64, (last - first) as u64 + 1);
        if types.len() != 1 && types.len() as u64 != count {
            return Err(Refusal::InvalidRequest("A range needs one type, or one for each offset."));
        }
        let step = if types.len() == 1 { count } else { 1 };
        for number in types {
            let answer = usize::try_from(number).ok().and_then(|number| ANSWERS.get(number));
            let answer = *answer.ok_or(Refusal::InvalidRequest("Unknown acknowledge type."))?;
            match self.0.last_mut() {
                Some((offsets, same)) if (offsets.end, *same) == (at, answer) => {
                    offsets.end += step
                }
                _ => self.0.push((at..at + step, answer)),
            }
            at += step;
        }
        Ok(())
    }

    /// Whether any of them renews a lock.
    pub fn renews(&self) -> bool {
        self.0.iter().any(|(_, answer)| *answer == Answer::Renew)
    }
}

impl Window {
    /// Applies a member's answers. They may be confirmed once [`Window::confirmed`] has reached the returned version.
    pub fn acknowledge(
        &mut self,
        member: &str,
        answers: &Acknowledgements,
        rules: &Rules,
        now: Instant,
    ) -> Result<u64, Refusal> {
        if answers.renews() && !rules.may_renew {
            return Err(Refusal::InvalidRecordState("The group does not allow renewing locks."));
        }
        answers.0.iter().try_for_each(|(offsets, _)| self.check_holder(member, offsets))?;
        let is_stored = answers.0.iter().any(|(_, answer)| *answer != Answer::Renew);
        self.version += u64::from(is_stored);
        let (version, mut counts) = (self.version, self.counts);
        self.rewrite(&answers.0, |entry, count, answer| match answer {
            Answer::Gap => *entry = FINISHED,
            Answer::Accept => {
                counts.accepted += count;
                *entry = FINISHED;
            }
            Answer::Release => {
                counts.released += count;
                counts.undeliverable += if entry.take_back(rules, version) { count } else { 0 };
            }
            Answer::Reject => {
                counts.rejected += count;
                entry.archive(Cause::Rejected, rules, version);
            }
            Answer::Renew => {
                if let State::Acquired { until, .. } = &mut entry.state {
                    *until = now.after(rules.lock);
                }
            }
        });
        self.counts = counts;
        Ok(if is_stored { version } else { 0 })
    }

    fn check_holder(&self, member: &str, offsets: &Range<u64>) -> Result<(), Refusal> {
        // As in Kafka, answers about records before the start are passed over. So a retry succeeds.
        if offsets.end <= self.start {
            return Ok(());
        }
        if self.runs.is_empty() {
            return Err(NOT_HELD);
        }
        if offsets.end > self.end() {
            return Err(Refusal::InvalidRequest("The range reaches past the delivered records."));
        }
        let is_lax = is_active(Mutant::AnyoneAcknowledges);
        let mut runs = self.runs_from(offsets.start).take_while(|(run, _)| run.start < offsets.end);
        let is_held = runs.all(|(_, entry)| {
            entry.is_held_by(member) || is_lax && matches!(entry.state, State::Acquired { .. })
        });
        is_held.then_some(()).ok_or(NOT_HELD)
    }
}
