//! One shard's table of which shard owns a partition, and the leases that keep a partition where it is.
//!
//! Work on a partition takes a [`Lease`] before it looks for the owner. The lease goes with the work to that shard, and
//! ends there. To move partitions, each shard puts a *hold* on them: new leases wait, and the old ones run out. So no call
//! finds its partition gone, and none overtakes an earlier one of its connection by the new route.
//!
//! With the fixed placement nothing moves, and a lease costs nothing.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::sync::{Arc, Weak};

use engine::ids::{TopicId, TopicPartition};
use engine::wait::Watch;
use smallvec::SmallVec;

use crate::broker::placement::Placement;
use crate::id_map::IdMap;

/// The list of leases is cleared of those that have ended when it has doubled, and is at least so long.
const SWEEP_LEN_MIN: usize = 32;

/// The kinds of work, in the order in which a move holds them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Use {
    /// A client's read of files or of the bucket. It may take long, so it runs out before any write has to wait.
    Scan,
    /// It may append, or change anything else that lives with the partition.
    Write,
    /// Reads of the cache, and all work for followers. The last writes need that to be committed.
    Read,
}

/// Keeps some partitions on their shards, until its last clone is dropped on any thread.
#[derive(Clone, Default)]
pub(crate) struct Lease {
    _leased: Option<Arc<Leased>>,
}

struct Leased {
    how: Use,
    ids: SmallVec<TopicPartition, 2>,
}

/// A partition on its way from one shard to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Transfer {
    pub id: TopicPartition,
    pub from: usize,
    pub to: usize,
}

pub(crate) struct Routes {
    /// `None` if partitions move.
    fixed: Option<Arc<Placement>>,
    /// By the partition's index. Each begins on shard 0, and needs no entry until it has moved.
    owners: RefCell<IdMap<Vec<u16>, TopicId>>,
    /// The number of active shards: the first ones.
    width: Cell<usize>,
    /// Rises when an owner or the width has changed.
    version: Cell<u64>,
    /// The partitions, and the last kind of work that waits for them.
    hold: RefCell<Option<(Use, Arc<BTreeSet<TopicPartition>>)>>,
    /// Rises with each change of the hold.
    holds: Watch,
    leases: RefCell<Vec<Weak<Leased>>>,
    sweep_len: Cell<usize>,
}

impl Routes {
    /// The routes of a broker with `count` shards.
    pub(crate) fn new(count: usize, is_fixed: bool) -> Routes {
        let (owners, version, hold, holds, leases) = Default::default();
        let fixed = is_fixed.then(|| Placement::shared(count));
        let (width, sweep_len) =
            (Cell::new(if is_fixed { count } else { 1 }), SWEEP_LEN_MIN.into());
        Routes { fixed, owners, width, version, hold, holds, leases, sweep_len }
    }

    pub(crate) fn is_fixed(&self) -> bool {
        self.fixed.is_some()
    }

    /// Whether some partitions are on their way to other shards.
    pub(crate) fn is_holding(&self) -> bool {
        self.hold.borrow().is_some()
    }

    pub(crate) fn width(&self) -> usize {
        self.width.get()
    }

    pub(crate) fn version(&self) -> u64 {
        self.version.get()
    }

    #[inline]
    pub(crate) fn owner(&self, id: TopicPartition) -> usize {
        if let Some(placement) = &self.fixed {
            return placement.owner(id);
        }
        let (owners, index) = (self.owners.borrow(), id.partition.0.cast_unsigned() as usize);
        owners.get(&id.topic).and_then(|all| all.get(index)).map_or(0, |owner| usize::from(*owner))
    }

    /// Waits until none of the partitions is held for such work, and keeps them where they are then.
    ///
    /// Work that has a lease must not take another of the same kind for the same partition: a move would wait for it
    /// until it gives up.
    #[inline]
    pub(crate) async fn lease(
        &self,
        how: Use,
        ids: impl IntoIterator<Item = TopicPartition>,
    ) -> Lease {
        if self.is_fixed() {
            return Lease::default();
        }
        let leased = Leased { how, ids: ids.into_iter().collect() };
        while self.is_held(&leased) {
            // Boxed: every request would carry its memory otherwise. The watch is never closed.
            let _ = Box::pin(self.holds.reach(self.holds.value() + 1)).await;
        }
        self.grant(leased)
    }

    /// A lease of partitions of the shard `here`, unless one is held or has left.
    pub(crate) fn try_lease(
        &self,
        (how, here): (Use, usize),
        ids: impl IntoIterator<Item = TopicPartition>,
    ) -> Option<Lease> {
        if self.is_fixed() {
            return Some(Lease::default());
        }
        let leased = Leased { how, ids: ids.into_iter().collect() };
        let is_here = leased.ids.iter().all(|id| self.owner(*id) == here);
        (is_here && !self.is_held(&leased)).then(|| self.grant(leased))
    }

    /// A lease for work that a partition's own shard begins, whether it is held or not. That shard looks at its
    /// leases once more before it lets a partition go.
    pub(crate) fn pin(&self, id: TopicPartition) -> Lease {
        match self.is_fixed() {
            true => Lease::default(),
            false => self.grant(Leased { how: Use::Write, ids: SmallVec::from([id]) }),
        }
    }

    fn is_held(&self, Leased { how, ids }: &Leased) -> bool {
        let hold = self.hold.borrow();
        hold.as_ref()
            .is_some_and(|(last, held)| how <= last && ids.iter().any(|id| held.contains(id)))
    }

    fn grant(&self, leased: Leased) -> Lease {
        let (leased, mut all) = (Arc::new(leased), self.leases.borrow_mut());
        if all.len() >= self.sweep_len.get() {
            all.retain(|lease| lease.strong_count() > 0);
            self.sweep_len.set(SWEEP_LEN_MIN.max(2 * all.len()));
        }
        all.push(Arc::downgrade(&leased));
        Lease { _leased: Some(leased) }
    }

    /// Makes work up to the kind `last` wait for these partitions, and for no others.
    pub(crate) fn hold(&self, last: Use, ids: Arc<BTreeSet<TopicPartition>>) {
        self.hold.replace(Some((last, ids)));
        self.holds.raise(self.holds.value() + 1);
    }

    pub(crate) fn release(&self) {
        self.hold.take();
        self.holds.raise(self.holds.value() + 1);
    }

    /// The held partitions that still have a lease from this shard, for work that is held.
    pub(crate) fn leased(&self) -> BTreeSet<TopicPartition> {
        let Some((last, held)) = &*self.hold.borrow() else { return BTreeSet::new() };
        let mut leased = BTreeSet::new();
        for lease in self.leases.borrow().iter().filter_map(Weak::upgrade) {
            leased.extend(lease.ids.iter().filter(|id| lease.how <= *last && held.contains(id)));
        }
        leased
    }

    /// A number that stays the same for as long as each partition is on its shard. `None`: some may be between two.
    pub(crate) fn stillness(&self) -> Option<u64> {
        let is_moving = self.hold.borrow().as_ref().is_some_and(|(last, _)| *last == Use::Read);
        (!is_moving).then(|| self.holds.value())
    }

    /// Repeats a question to all shards until no partition has moved meanwhile. So it misses none.
    pub(crate) async fn while_still<T>(&self, ask: impl AsyncFn() -> T) -> T {
        loop {
            let Some(before) = self.stillness() else {
                let _ = self.holds.reach(self.holds.value() + 1).await;
                continue;
            };
            let answer = ask().await;
            if self.stillness() == Some(before) {
                return answer;
            }
        }
    }

    pub(crate) fn set_width(&self, width: usize) {
        assert!(!self.is_fixed() && width > 0, "only a placement that moves has another width");
        self.version.update(|version| version + u64::from(self.width.replace(width) != width));
    }

    /// Records new owners.
    pub(crate) fn assign(&self, transfers: impl IntoIterator<Item = Transfer>) {
        assert!(!self.is_fixed(), "only a placement that moves has other owners");
        let mut owners = self.owners.borrow_mut();
        for Transfer { id, to, .. } in transfers {
            let (all, index) = (owners.entry(id.topic).or_default(), id.partition.0 as usize);
            all.resize(all.len().max(index + 1), 0);
            all[index] = u16::try_from(to).expect("no machine has more shards");
            self.version.update(|version| version + 1);
        }
    }

    /// Forgets a topic of which no shard has anything left.
    pub(crate) fn forget(&self, topic: TopicId) {
        self.owners.borrow_mut().remove(&topic);
    }
}

#[cfg(test)]
mod tests {
    use engine::ids::PartitionIndex;
    use futures_lite::future::{block_on, poll_once};

    use super::*;

    fn id(index: i32) -> TopicPartition {
        TopicPartition { topic: TopicId::random(1, 2), partition: PartitionIndex(index) }
    }

    #[test]
    fn a_hold_stops_new_leases_of_its_partitions_and_finds_the_old_ones() {
        let routes = Routes::new(4, false);
        let take = |how, index| block_on(poll_once(routes.lease(how, [id(9), id(index)])));
        let (write, read) = (take(Use::Write, 0), take(Use::Read, 1));
        (0..1_000).for_each(|_| drop(take(Use::Write, 2)));
        assert!(routes.leases.borrow().len() <= SWEEP_LEN_MIN, "ended leases take no memory");
        let held = Arc::new(BTreeSet::from([id(0), id(1), id(2)]));
        routes.hold(Use::Write, held.clone());
        assert!(take(Use::Write, 2).is_none() && take(Use::Write, 3).is_some());
        assert!(take(Use::Read, 2).is_some() && routes.stillness().is_some());
        let on_its_way = write.clone();
        drop(write);
        assert_eq!(routes.leased(), [id(0)].into());
        drop(on_its_way);
        routes.hold(Use::Read, held);
        assert!(take(Use::Read, 2).is_none() && routes.stillness().is_none());
        assert_eq!(routes.leased(), [id(1)].into());
        drop(read);
        assert!(routes.leased().is_empty());
        routes.assign([Transfer { id: id(2), from: 0, to: 3 }]);
        routes.release();
        assert!(take(Use::Write, 2).is_some());
        assert_eq!([1, 2, 3, -1].map(|index| routes.owner(id(index))), [0, 3, 0, 0]);
        assert!(routes.try_lease((Use::Read, 0), [id(2)]).is_none());
    }
}
