//! Takes the machine of a partition along to another shard.

use coordinator::group::Groups;
use coordinator::runtime::Suspended;
use coordinator::transaction::Transactions;
use engine::ids::TopicPartition;

use super::Coordinator;
use crate::broker::shard::Shard;
use crate::env::NetEnv;

/// The state of a machine between two shards.
pub(crate) enum Packed {
    Groups(Box<Suspended<Groups>>),
    Transactions(Box<Suspended<Transactions>>),
}

/// Whether a partition has no machine, or one that serves and has no request that waits for other clients.
pub(crate) fn may_leave<E: NetEnv>(shard: &Shard<E>, id: TopicPartition) -> bool {
    shard.groups().machine(id).is_none_or(|it| it.may_suspend())
        && shard.transactions().machine(id).is_none_or(|it| it.may_suspend())
}

/// Whether that machine has nothing under way.
pub(crate) fn is_at_rest<E: NetEnv>(shard: &Shard<E>, id: TopicPartition) -> bool {
    shard.groups().machine(id).is_none_or(|it| it.is_at_rest())
        && shard.transactions().machine(id).is_none_or(|it| it.is_at_rest())
}

/// Ends a machine that [is at rest](is_at_rest), and takes its state.
pub(crate) fn pack<E: NetEnv>(shard: &Shard<E>, id: TopicPartition) -> Option<Packed> {
    suspend(shard, id).map(Packed::Groups).or_else(|| suspend(shard, id).map(Packed::Transactions))
}

fn suspend<E: NetEnv, M: Coordinator<E>>(
    shard: &Shard<E>,
    id: TopicPartition,
) -> Option<Box<Suspended<M>>> {
    let running = M::host(shard).machines.borrow_mut().remove(&id)?;
    Some(running.runtime.suspend().into())
}

/// Lets a machine go on with a partition of this shard.
pub(crate) fn unpack<E: NetEnv>(shard: &Shard<E>, id: TopicPartition, packed: Packed) {
    match packed {
        Packed::Groups(state) => resume(shard, id, *state),
        Packed::Transactions(state) => resume(shard, id, *state),
    }
}

fn resume<E: NetEnv, M: Coordinator<E>>(shard: &Shard<E>, id: TopicPartition, state: Suspended<M>) {
    let (host, Some(partition)) = (M::host(shard), shard.opened(id)) else { return };
    assert!(host.machine(id).is_none(), "no machine begins while its partition is leaving");
    host.start(shard, id, &partition, Some(state));
}
