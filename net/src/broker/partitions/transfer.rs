//! Takes a partition out of one shard's tables and puts it into another's. The steps and their order are in
//! [`crate::scaling`].

use std::rc::Rc;
use std::time::Duration;

use engine::ids::TopicPartition;
use engine::log::Log;
use replication::Partition;
use replication::partition::DetachedPartition;
use tiering::archive::DetachedJob;

use super::Partitions;
use super::table::ReplicaState;
use crate::broker::storage::log_dirs::Stored;
use crate::env::NetEnv;

/// A partition that is to move begins no long work for this time, which covers the next attempt.
pub(crate) const WIND_DOWN: Duration = Duration::from_secs(2);

/// A partition between two shards.
pub(crate) struct Detached {
    stored: Stored,
    /// `None` if it was not open yet.
    open: Option<(DetachedPartition, Option<DetachedJob>)>,
}

impl<E: NetEnv> Partitions<E> {
    /// Whether it has no replica, open or not.
    pub(crate) fn is_empty(&self) -> bool {
        self.places.borrow().is_empty() && self.unopened.borrow().all.is_empty()
    }

    /// Whether a replica is in good order. Any other is being opened, mended, removed or copied, by tasks that know
    /// only this shard.
    pub(crate) fn may_leave(&self, id: TopicPartition) -> bool {
        let is_sound = match self.places.borrow().get(&id) {
            Some(ReplicaState::Open(partition)) => {
                partition.log().is_open() && !partition.is_damaged()
            }
            Some(_) => false,
            None => self.unopened.borrow().all.contains(&id),
        };
        let (image, me) = (self.cx.image(), self.cx.options().me);
        is_sound
            && image.partition(id.topic, id.partition).is_some_and(|it| it.replicas.contains(&me))
            && self.cx.stores.is_sound(id, me)
            && !self.is_damaged(id)
            && !self.stale.has(id)
            && self.moves.of(id).is_none()
            && !self.repairing.borrow().contains(&id)
            && !self.releasing.borrow().contains_key(&id)
    }

    /// Lets its compaction, its scrub and its tier's rounds run out. Returns whether they have.
    pub(crate) fn wind_down(&self, id: TopicPartition) -> bool {
        let until = self.cx.env().now().after(WIND_DOWN);
        self.expected.borrow_mut().insert(id, until);
        self.archive.wind_down(id, until) && self.opened(id).is_none_or(|it| it.log().may_detach())
    }

    /// Whether long work should wait until it has moved.
    pub(crate) fn is_expected_elsewhere(&self, id: TopicPartition) -> bool {
        let (mut expected, now) = (self.expected.borrow_mut(), self.cx.env().now());
        expected.extract_if(id..=id, |_, until| *until <= now).for_each(drop);
        expected.contains_key(&id)
    }

    /// The logs of those that are open.
    pub(crate) fn logs(&self, ids: &[TopicPartition]) -> Vec<Log<E>> {
        let places = self.places.borrow();
        ids.iter().filter_map(|id| Some(places.opened(*id)?.log().clone())).collect()
    }

    /// Takes a partition out, unless any work still has a handle of it.
    pub(crate) fn detach(self: &Rc<Self>, id: TopicPartition) -> Option<Detached> {
        if !self.may_leave(id) || !self.wind_down(id) {
            return None;
        }
        let place = self.places.borrow_mut().remove(&id);
        let mut open = None;
        if let Some(ReplicaState::Open(partition)) = place {
            let job = self.archive.detach(id);
            if !partition.is_detachable() {
                self.install(id, &partition, job);
                self.wind_down(id);
                return None;
            }
            open = Some((partition.detach(), job));
        }
        self.unopened.borrow_mut().remove(id);
        self.expected.borrow_mut().remove(&id);
        self.producers.request();
        Some(Detached { stored: self.cx.stores.detach(id), open })
    }

    /// Takes a partition in. Both shards have had the same image since it was taken out.
    pub(crate) fn attach(self: &Rc<Self>, id: TopicPartition, Detached { stored, open }: Detached) {
        let stores = &self.cx.stores;
        stores.attach(id, stored, open.is_some());
        let Some((partition, job)) = open else { return self.unopened.borrow_mut().on_arrival(id) };
        let partition = Partition::attach(self.cx.env(), stores.of(id).1, &self.notices, partition);
        self.install(id, &partition, job);
        self.producers.request();
        if stores.has_lost(id) {
            self.lose(vec![id]);
        }
    }

    fn install(&self, id: TopicPartition, partition: &Partition<E>, job: Option<DetachedJob>) {
        self.places.borrow_mut().insert(id, ReplicaState::Open(partition.clone()));
        self.adopt(id, partition);
        job.into_iter().for_each(|job| self.archive.attach(id, job));
    }

    /// Lets a partition go on that was about to leave.
    pub(crate) fn keep(&self, id: TopicPartition) {
        self.opened(id).filter(Partition::is_leaving).inspect(Partition::stay);
    }
}
