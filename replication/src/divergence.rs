//! Finds where two logs diverge, by leader epoch (KIP-101, KIP-279, KIP-595). Pure arithmetic.
//!
//! One leader writes all records of an epoch, in order. So two logs with a record of the same epoch
//! at the same offset are equal up to there. The leader compares a follower's last epoch and log
//! end with its own history. If they do not match, it returns the largest epoch that both may share
//! and that epoch's end. The follower truncates there and fetches again until they match. The high
//! watermark plays no part.

use engine::epochs::{EpochEnd, EpochStart, Epochs};
use engine::ids::{LeaderEpoch, Offset};
use engine::mutants::is_active;

use crate::messages::{FetchFault, Position};
use crate::mutant::Mutant;

/// The state of a log that the pure cores need.
#[derive(Clone, Copy, Debug)]
pub struct View<'a> {
    /// First readable offset.
    pub start: Offset,
    /// Log end offset.
    pub end: Offset,
    /// Everything below is durable in the class that the topic asks for; at most `end`.
    pub durable_end: Offset,
    /// The leader epoch history. Only epochs with records have an entry.
    pub epochs: &'a Epochs,
}

impl View<'_> {
    /// Where this log ends.
    pub fn position(&self) -> Position {
        let last_epoch = self.epochs.latest().map(|latest| latest.epoch);
        Position { offset: self.end, last_epoch }
    }
}

/// Where `epoch` ended in the log of a leader whose own leader epoch is `leadership`: the largest epoch
/// not above the one asked for, and its exclusive end. `None`: it is above the leader's own.
///
/// A leader epoch gets an entry in the log only with its first record. Its start counts even before
/// that (KAFKA-7415). Otherwise a follower with records of an epoch in between would seem to match.
pub fn end_of(view: &View<'_>, leadership: EpochStart, epoch: LeaderEpoch) -> Option<EpochEnd> {
    if epoch > leadership.epoch {
        return None;
    }
    if epoch == leadership.epoch {
        return Some(EpochEnd { epoch, end: view.end });
    }
    if let Some(found) = view.epochs.end_of(epoch, view.end)
        && view.epochs.latest().is_some_and(|latest| latest.epoch > epoch)
    {
        return Some(found);
    }
    // No later epoch has records, so the epoch ended where the current one began.
    if is_active(Mutant::ForgetEpochStart) {
        return Some(EpochEnd { epoch, end: view.end });
    }
    let epoch = view.epochs.latest().map_or(epoch, |latest| latest.epoch);
    Some(EpochEnd { epoch, end: leadership.start })
}

/// Leader's side: where a follower at `position` diverges from this log. `None` if it does not, in
/// which case this log has all of the follower's records.
pub fn parting(
    view: &View<'_>,
    leadership: EpochStart,
    position: Position,
) -> Result<Option<EpochEnd>, FetchFault> {
    if let Some(last) = position.last_epoch {
        let found = end_of(view, leadership, last).ok_or(FetchFault::UnknownEpoch)?;
        let other = found.epoch < last && !is_active(Mutant::CompareOffsetsOnly);
        if other || found.end < position.offset {
            return Ok(Some(found));
        }
        // The follower's records all lie before this log's start, in an epoch that this log lacks.
        // They cannot be compared with the deleted records, and they are of no use either.
        let earliest = view.epochs.earliest().map_or(leadership.epoch, |first| first.epoch);
        if last < earliest && position.offset <= view.start {
            return Err(FetchFault::OutOfRange { start: view.start, end: view.end });
        }
    }
    if position.offset < view.start || position.offset > view.end {
        return Err(FetchFault::OutOfRange { start: view.start, end: view.end });
    }
    Ok(None)
}

/// Follower's side: where to truncate, given the leader's response. The result is below the log end
/// whenever the response refers to this log, so the logs converge in finitely many rounds.
pub fn truncation(view: &View<'_>, leader: EpochEnd) -> Offset {
    let mine = view.epochs.end_of(leader.epoch, view.end);
    let mine = mine.map_or(view.end, |mine| mine.end);
    mine.min(leader.end).clamp(view.start, view.end)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn epochs(entries: &[(i32, u64)]) -> Epochs {
        let at = |&(epoch, start)| start_of(epoch, start);
        Epochs::from_entries(&entries.iter().map(at).collect::<Vec<_>>()).unwrap()
    }

    fn start_of(epoch: i32, start: u64) -> EpochStart {
        EpochStart { epoch: LeaderEpoch(epoch), start: Offset::new(start) }
    }

    fn view(epochs: &Epochs, start: u64, end: u64) -> View<'_> {
        let (start, end) = (Offset::new(start), Offset::new(end));
        View { start, end, durable_end: end, epochs }
    }

    fn at(epoch: i32, offset: u64) -> Position {
        let last_epoch = (epoch >= 0).then_some(LeaderEpoch(epoch));
        Position { offset: Offset::new(offset), last_epoch }
    }

    fn ended(epoch: i32, end: u64) -> EpochEnd {
        EpochEnd { epoch: LeaderEpoch(epoch), end: Offset::new(end) }
    }

    #[test]
    fn a_leader_names_the_epoch_that_both_may_share() {
        let history = epochs(&[(1, 0), (3, 10)]);
        let (log, leadership) = (view(&history, 0, 20), start_of(6, 15));
        let parting = |position| super::parting(&log, leadership, position).unwrap();
        assert_eq!(parting(at(3, 15)), None);
        assert_eq!(parting(at(3, 16)), Some(ended(3, 15)), "beyond its end (KIP-101)");
        assert_eq!(parting(at(2, 10)), Some(ended(1, 10)), "same end, other epoch (KIP-279)");
        assert_eq!(parting(at(5, 15)), Some(ended(3, 15)), "a leadership that wrote nothing here");
        assert_eq!(parting(at(1, 4)), None);
        assert_eq!(parting(at(-1, 0)), None, "an empty log parts from none");
        let newer = super::parting(&log, leadership, at(7, 3));
        assert_eq!(newer, Err(FetchFault::UnknownEpoch));
        let kept = epochs(&[(3, 12)]);
        let deleted = view(&kept, 12, 20);
        let range = FetchFault::OutOfRange { start: Offset::new(12), end: Offset::new(20) };
        assert_eq!(super::parting(&deleted, leadership, at(1, 4)), Err(range));
        assert_eq!(super::parting(&deleted, leadership, at(2, 12)), Err(range), "cannot be told");
        assert_eq!(super::parting(&deleted, leadership, at(-1, 12)), Ok(None));
    }

    #[test]
    fn a_follower_cuts_where_its_own_part_of_that_epoch_ends() {
        let history = epochs(&[(1, 0), (2, 8), (4, 12)]);
        let log = view(&history, 0, 20);
        assert_eq!(truncation(&log, ended(3, 10)), Offset::new(10));
        assert_eq!(truncation(&log, ended(3, 15)), Offset::new(12), "4 is not the leader's");
        assert_eq!(truncation(&log, ended(4, 16)), Offset::new(16));
        assert_eq!(truncation(&log, ended(0, 0)), Offset::ZERO);
    }

    /// Takes two logs with a shared prefix. After the rounds of fetching and truncating, the rest
    /// of the follower's log matches the leader's. No shared record is truncated, except ends of
    /// whole common epochs that cannot be told apart.
    fn converge(leader: &[i32], follower: &[i32], leadership: i32) -> usize {
        let of = |log: &[i32]| {
            let mut epochs = Epochs::default();
            for (offset, &epoch) in log.iter().enumerate() {
                epochs.assign(LeaderEpoch(epoch), Offset::new(offset as u64)).unwrap();
            }
            epochs
        };
        let theirs = of(leader);
        let leadership = start_of(leadership, leader.len() as u64);
        let mut end = follower.len();
        for _round in 0..=follower.len() {
            let mine = of(&follower[..end]);
            let log = view(&mine, 0, end as u64);
            let asked = log.position();
            let whole = view(&theirs, 0, leader.len() as u64);
            match parting(&whole, leadership, asked).expect("in range") {
                None => return end,
                Some(found) => {
                    let to = truncation(&log, found).value() as usize;
                    assert!(to < end, "a round that cuts nothing would never end");
                    end = to;
                }
            }
        }
        panic!("it does not end");
    }

    proptest! {
        #[test]
        fn logs_come_together_where_they_part(
            common in prop::collection::vec(0..2i32, 0..12),
            tails in prop::collection::vec((0..3i32, any::<bool>()), 0..14),
        ) {
            // Epochs rise; each belongs to one of the two tails.
            let mut leadership = 0;
            let mut shared = Vec::new();
            for step in common {
                leadership += step;
                shared.push(leadership);
            }
            let (mut leader, mut follower) = (shared.clone(), shared.clone());
            leadership += 1;
            let mut owner = true;
            for (step, mine) in tails {
                if step > 0 || mine != owner {
                    leadership += 1 + step;
                    owner = mine;
                }
                if owner { leader.push(leadership) } else { follower.push(leadership) }
            }
            let end = converge(&leader, &follower, leadership + 1);
            prop_assert_eq!(end, shared.len());
        }
    }
}
