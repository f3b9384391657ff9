//! Removes members that miss a deadline: for a heartbeat, a revocation of partitions, or a step of
//! the classic protocol.

use std::sync::Arc;

use super::pending::PendingGroup;
use super::{ConsumerContext, ConsumerGroup, Effects, Volatile};

/// Handles the deadlines of `group` that are due by `inputs.at.now`, until the records fill a batch.
/// The rest stay due.
pub fn expire(
    name: &Arc<str>,
    group: &ConsumerGroup,
    volatile: &mut Volatile,
    inputs: ConsumerContext<'_>,
    out: &mut Effects,
) {
    let mut pending = PendingGroup::new(name, Some(group), inputs);
    let mut bytes = 0;
    while bytes < inputs.config.records_bytes_max
        && let Some(id) = volatile.due(inputs.at.now)
    {
        if pending.group().member(&id).is_some() {
            bytes += pending.remove_member(&id, volatile);
        }
    }
    if bytes > 0 {
        pending.settle(volatile, out);
    }
}
