//! Takes the windows of a partition along to another shard, with their locks.

use std::rc::Rc;
use std::sync::Arc;

use coordinator::group::share::window::Window;
use engine::env::Queue;
use engine::ids::{LeaderEpoch, TopicPartition};
use engine::time::Instant;

use super::{SharePartition, SharePartitions, begin, keep_time};
use crate::broker::shard::Shard;
use crate::env::NetEnv;
use crate::share::batches::Density;

/// One group's window between two shards.
pub(crate) struct Packed {
    group: Arc<str>,
    leader_epoch: LeaderEpoch,
    window: Window,
    used_at: Instant,
    density: Density,
}

fn all_of<E: NetEnv>(shard: &Shard<E>, id: TopicPartition) -> Vec<Rc<SharePartition<E>>> {
    let all = shard.state::<SharePartitions<E>>().0.borrow();
    all.values()
        .filter_map(|(_, of_group)| of_group.get(&id).cloned())
        .filter(|it| it.is_live())
        .collect()
}

/// Whether no window of a partition writes dead letters, which may wait for other partitions.
pub(crate) fn may_leave<E: NetEnv>(shard: &Shard<E>, id: TopicPartition) -> bool {
    all_of(shard, id).iter().all(|share| !share.is_writing_letters.get())
}

/// Whether each is open and saved as well.
pub(crate) fn is_at_rest<E: NetEnv>(shard: &Shard<E>, id: TopicPartition) -> bool {
    let is_saved = |share: &Rc<SharePartition<E>>| share.view(Window::is_dirty) == Some(false);
    may_leave(shard, id) && all_of(shard, id).iter().all(is_saved)
}

/// Ends the share partitions of a partition that [is at rest](is_at_rest), and takes their windows.
pub(crate) fn pack<E: NetEnv>(shard: &Shard<E>, id: TopicPartition) -> Vec<Packed> {
    let pack = |share: Rc<SharePartition<E>>| {
        // The pattern names each field, so that a new one cannot stay behind unnoticed.
        let SharePartition {
            group,
            leader_epoch,
            window,
            used_at,
            density,
            id: _,
            partition: _,
            changes: _,
            confirmed: _,
            error: _,
            reported: _,
            reads: _,
            waiters: _,
            is_queued: _,
            is_writing_letters: _,
            letter_error: _,
        } = &*share;
        let window = window.take().expect("it is open");
        share.end();
        Packed {
            group: group.name.clone(),
            leader_epoch: *leader_epoch,
            window,
            used_at: used_at.get(),
            density: density.get(),
        }
    };
    all_of(shard, id).into_iter().map(pack).collect()
}

/// Lets a window go on with a partition of this shard.
pub(crate) fn unpack<E: NetEnv>(shard: &Shard<E>, id: TopicPartition, packed: Packed) {
    let is_same_term =
        |it: &replication::Partition<E>| it.is_leader() && it.epoch() == packed.leader_epoch;
    let Some(partition) = shard.opened(id).filter(is_same_term) else { return };
    let (share, window) = (begin(shard, &packed.group, partition), packed.window);
    share.reported.set(window.counts());
    share.window.replace(Some(window));
    share.used_at.set(packed.used_at);
    share.density.set(packed.density);
    share.change(shard, |_| ());
    shard.env().spawn(Queue::Request, keep_time(shard.clone(), share));
}
