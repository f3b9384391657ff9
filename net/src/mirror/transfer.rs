//! Stops the copying of a partition that is to move to another shard. It begins anew there, as in a new leader epoch, and
//! only its progress goes along.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Weak;

use engine::ids::TopicPartition;
use engine::time::Instant;
use engine::wait::Watch;

use super::entry::Entry;
use crate::broker::partitions::transfer::WIND_DOWN;
use crate::broker::shard::Shard;
use crate::env::NetEnv;

/// The mirrors of one shard.
pub(super) struct Leaving<E: NetEnv> {
    /// A fetcher keeps an entry until its response has come.
    pub entries: RefCell<BTreeMap<TopicPartition, Weak<Entry<E>>>>,
    /// The partitions that get no entry, and until when.
    paused: RefCell<BTreeMap<TopicPartition, Instant>>,
    /// Rises when the links have to look at their partitions again.
    pub changes: Watch,
}

impl<E: NetEnv> Default for Leaving<E> {
    fn default() -> Leaving<E> {
        let (entries, paused, changes) = Default::default();
        Leaving { entries, paused, changes }
    }
}

pub(super) fn is_leaving<E: NetEnv>(shard: &Shard<E>, id: TopicPartition) -> bool {
    let paused = shard.state::<Leaving<E>>().paused.borrow();
    paused.get(&id).is_some_and(|until| shard.env().now() < *until)
}

/// Stops copying to a partition for a while. Returns whether it has stopped.
pub(crate) fn wind_down<E: NetEnv>(shard: &Shard<E>, id: TopicPartition) -> bool {
    if shard.image().cluster().links().read_only(id.topic).is_none() {
        return true;
    }
    let Leaving { entries, paused, changes } = shard.state::<Leaving<E>>();
    paused.borrow_mut().insert(id, shard.env().now().after(WIND_DOWN));
    let is_copied = entries.borrow().get(&id).is_some_and(|entry| entry.strong_count() > 0);
    changes.raise(changes.value() + u64::from(is_copied));
    !is_copied
}

/// Goes on with a partition that has come or has stayed, and forgets one that has left.
pub(crate) fn resume<E: NetEnv>(shard: &Shard<E>, id: TopicPartition) {
    if shard.image().cluster().links().read_only(id.topic).is_some() {
        let Leaving { paused, changes, .. } = shard.state::<Leaving<E>>();
        paused.borrow_mut().remove(&id);
        changes.raise(changes.value() + 1);
    }
}

/// Forgets the progress of partitions that have lost their leader or their link while they moved.
pub(super) fn forget_lost<E: NetEnv>(shard: &Shard<E>) {
    let image = shard.image();
    shard.options().metrics.links.forget_moving(|id, epoch| {
        image.cluster().links().read_only(id.topic).is_none()
            || image.partition(id.topic, id.partition).is_none_or(|it| it.leader_epoch > epoch)
    });
}
