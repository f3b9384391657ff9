//! Costly work waits in a queue of its client's own.
//!
//! A client may open thousands of connections and send a request on each. Only a few of them are at
//! work, so the shard holds the memory of a few. Another client waits behind those few, not behind all.

use std::cell::RefCell;
use std::collections::BTreeMap;

use engine::log::Aside;
use engine::wait::{Turn, Turns};

use crate::broker::shares::Tenant;

/// A kind of costly work. Each has its own queues, so that a wait for a device delays no other kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Work {
    /// A request for the controller.
    Decide,
    /// A response that is gathered from partitions or coordinators, by the key of its API.
    Gather(i16),
    /// Any other long request, likewise. Handling it takes many times its bytes.
    Long(i16),
    /// A search by time in a partition of this shard.
    Lookup,
    /// A JoinGroup or SyncGroup, by a hash of its member. Each response copies the member's state.
    Member(u64),
    /// Matching a regular expression.
    Search,
    /// A long response that is built from the metadata image.
    Describe,
    /// A batch on another thread.
    Aside(Aside),
}

impl Work {
    /// How many requests of one client do it at once on a shard.
    fn at_once_max(self) -> u64 {
        match self {
            Work::Decide | Work::Describe | Work::Search | Work::Lookup | Work::Aside(_) => 1,
            // A member's second request ends its first one.
            Work::Member(_) => 2,
            Work::Gather(_) => 4,
            Work::Long(_) => 16,
        }
    }
}

/// The queues of one shard. A queue exists as long as somebody has a place in it.
#[derive(Default)]
pub struct Queues(RefCell<BTreeMap<(Tenant, Work), (Turns, usize)>>);

/// A place in a queue. The next request proceeds when it is dropped.
pub struct Place<'q> {
    of: &'q Queues,
    key: (Tenant, Work),
    turn: Option<Turn>,
}

impl Queues {
    /// Waits until the client's earlier work of this kind has made room.
    pub async fn enter(&self, tenant: Tenant, work: Work) -> Place<'_> {
        let mut place = Place { of: self, key: (tenant, work), turn: None };
        let turns = {
            let mut all = self.0.borrow_mut();
            let new = || (Turns::new(work.at_once_max()), 0);
            let (turns, places) = all.entry(place.key).or_insert_with(new);
            *places += 1;
            turns.clone()
        };
        place.turn = Some(turns.take().await);
        place
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        let mut all = self.of.0.borrow_mut();
        let (_, places) = all.get_mut(&self.key).expect("a queue outlives its places");
        *places -= 1;
        if *places == 0 {
            all.remove(&self.key);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_lite::future::{block_on, poll_once};
    use security::Principal;

    use super::*;

    #[test]
    fn a_client_waits_only_for_its_own_work_of_the_same_kind() {
        let [one, other] =
            [1, 2].map(|n| Tenant::of(&Principal::anonymous(), [10, 0, 0, n].into()));
        let queues = Queues::default();
        block_on(async {
            let first = queues.enter(one, Work::Decide).await;
            let mut second = Box::pin(queues.enter(one, Work::Decide));
            assert!(poll_once(&mut second).await.is_none());
            assert!(poll_once(queues.enter(one, Work::Decide)).await.is_none());
            assert!(poll_once(queues.enter(one, Work::Describe)).await.is_some());
            assert!(poll_once(queues.enter(other, Work::Decide)).await.is_some());
            drop(first);
            assert!(poll_once(second).await.is_some());
        });
        assert!(queues.0.borrow().is_empty());
    }
}
