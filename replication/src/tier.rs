//! The records of a partition that are stored in a second tier, and whether a local log fits them. Pure.
//!
//! ```text
//!  log start                     end of the tier
//!      ├──────────── the tier ──────────┤
//!                     ├──────────── a replica's log ────────────┤
//!                local start                                   end
//! ```
//! The controller records the tier, so all replicas agree on it. Each has a local start of its own. A tier holds only
//! records below the last stable offset, and outranks any replica, also after an unclean election.

use engine::epochs::Epochs;
use engine::ids::{Offset, ProducerId};

use crate::divergence::View;

/// A tier as the replicas of its partition know it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TierExtent {
    /// The log start. It lies beyond `end` once records were deleted that had not been uploaded.
    pub start: Offset,
    /// The end of the uploaded records.
    pub end: Offset,
    /// No transaction that began from here up to `end` was open at an upload.
    pub decided_from: Offset,
    /// Their newest leader epochs.
    pub epochs: Epochs,
    /// The producers whose transaction is open at `end` and was committed later. The other open ones were aborted.
    pub committed: Vec<ProducerId>,
}

impl TierExtent {
    /// The offset below which no replica needs to have anything.
    pub fn frontier(&self) -> Offset {
        self.start.max(self.end)
    }

    /// Whether a transaction that began at `first` had ended before an upload. Deleted records may be of any.
    pub fn has(&self, first: Offset) -> bool {
        first < self.end && self.decided_from <= first
    }

    /// The first offset of the partition, if its local log starts at `local`.
    pub fn log_start(&self, local: Offset) -> Offset {
        if self.start < self.end { self.start } else { self.start.max(local) }
    }

    /// Whether a log has to begin anew at the frontier. A follower that is merely behind keeps its records.
    pub fn displaces(&self, view: &View<'_>, leads: bool) -> bool {
        let is_short = view.end < self.frontier() && (leads || view.start == view.end);
        // One leader wrote all records of an epoch, so the last shared offset speaks for those before it.
        let shared_end = view.end.min(self.end);
        let differs = shared_end > view.start && {
            let last = Offset::new(shared_end.value() - 1);
            self.epochs
                .epoch_at(last)
                .zip(view.epochs.epoch_at(last))
                .is_some_and(|it| it.0 != it.1)
        };
        is_short || differs
    }
}

#[test]
fn a_log_that_is_short_or_differs_is_displaced() {
    use engine::epochs::EpochStart;
    use engine::ids::LeaderEpoch;

    let epochs = |all: &[(i32, u64)]| {
        let entry = |&(epoch, at)| EpochStart { epoch: LeaderEpoch(epoch), start: Offset::new(at) };
        Epochs::from_entries(&Vec::from_iter(all.iter().map(entry))).unwrap()
    };
    let (start, end) = (Offset::new(10), Offset::new(50));
    let tier =
        TierExtent { start, end, epochs: epochs(&[(1, 10), (3, 40)]), ..TierExtent::default() };
    let displaced = |start, end, own: &[(i32, u64)]| {
        let (start, end, own) = (Offset::new(start), Offset::new(end), epochs(own));
        let view = View { start, end, durable_end: end, epochs: &own };
        [false, true].map(|leads| tier.displaces(&view, leads))
    };
    assert_eq!(displaced(0, 0, &[]), [true, true], "a new replica");
    assert_eq!(displaced(0, 30, &[(1, 0)]), [false, true], "behind");
    assert_eq!(displaced(0, 60, &[(1, 0), (2, 35)]), [true, true], "diverged");
    assert_eq!(displaced(20, 60, &[(1, 20), (3, 40), (4, 50)]), [false, false]);
    assert_eq!(displaced(50, 50, &[]), [false, false], "all evicted");
    assert_eq!([5, 70].map(|local| tier.log_start(Offset::new(local))), [start; 2]);
}
