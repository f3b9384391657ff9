//! Keeps the groups and transactions of a broker within `coordinator.state.bytes.max`. Kafka has no such limit.
//!
//! Only a request that adds state is charged, by an estimate from above. Such requests also have the state
//! counted, which replaces the estimates and finds what has expired.

use std::ops::Bound;
use std::sync::{MutexGuard, PoisonError};
use std::time::Duration;

use coordinator::group::Groups;
use coordinator::runtime::Runtime;
use coordinator::transaction::Transactions;
use engine::env::Queue;
use engine::time::Instant;
use wire::ErrorCode;

use super::Coordinator;
use crate::broker::shard::Shard;
use crate::env::NetEnv;
use crate::limits::pool::Full;
use crate::limits::{Limit, Tenant};

/// The least time between two counts.
const COUNT_EVERY: Duration = Duration::from_secs(1);
/// The pause after a count is so many times as long as the count, which thus takes a tenth of the time at most.
const PAUSE_FACTOR: u32 = 9;
/// The longest such pause. After so long a count is also taken for lost.
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// Most keys that are counted without giving way.
const STEP_KEYS_MAX: usize = 256;

/// Charges the state that a request adds.
///
/// Other clients can create topics that a group subscribes to. That growth is postponed while the pool is full.
///
/// # Errors
/// POLICY_VIOLATION: the pool is full. Until a recent count confirms that, the error is
/// COORDINATOR_LOAD_IN_PROGRESS, which clients retry.
pub(super) fn admit<E: NetEnv, M: Coordinator<E>>(
    shard: &Shard<E>,
    machine: &Runtime<E, M>,
    tenant: Tenant,
    request: &mut M::Request,
) -> Result<(), ErrorCode> {
    let estimate = |request: &_| {
        machine.with_state(|replicated, volatile| M::growth(replicated, volatile, request))
    };
    let wanted = estimate(request);
    if wanted == 0 || machine.is_loading() {
        return Ok(());
    }
    let pool = &shard.options().pools.coordinators;
    let mut growth = wanted;
    while growth > 0
        && pool.held() + growth > pool.capacity()
        && machine.with_state(|replicated, _| M::postpone_growth(replicated, request))
    {
        growth = estimate(request);
    }
    let payer = (!M::is_vital(request)).then_some(tenant);
    let taken = if growth == 0 { Ok(()) } else { pool.take(0, payer, growth) };
    let is_stale = count_if_due(shard);
    if taken.is_err() || growth < wanted {
        shard.hit(Limit::CoordinatorState, tenant);
    }
    taken.map_err(|full| match full {
        Full::ByCount if !is_stale => ErrorCode::PolicyViolation,
        _ => ErrorCode::CoordinatorLoadInProgress,
    })
}

fn count_at<E: NetEnv>(shard: &Shard<E>) -> MutexGuard<'_, Instant> {
    shard.options().pools.coordinators_count_at.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Begins a count, and returns whether one was due.
fn count_if_due<E: NetEnv>(shard: &Shard<E>) -> bool {
    let now = shard.env().now();
    let mut due_at = count_at(shard);
    let is_due = now >= *due_at;
    if is_due {
        *due_at = now.after(PAUSE_MAX);
        drop(due_at);
        shard.env().spawn(Queue::Background, count(shard.clone()));
    }
    is_due
}

async fn count<E: NetEnv>(shard: Shard<E>) {
    // The request that causes the count is decided first.
    shard.env().sleep_until(shard.env().now().after(Duration::from_micros(1))).await;
    let pool = &shard.options().pools.coordinators;
    let (begun, includes) = (shard.env().now(), pool.charged(0));
    let here = async |shard: &Shard<E>| {
        bytes_of::<E, Groups>(shard).await + bytes_of::<E, Transactions>(shard).await
    };
    let calls: Vec<_> = shard.others().map(|other| shard.call(other, here)).collect();
    let mut bytes = here(&shard).await;
    for call in calls {
        bytes += call.answer().await;
    }
    pool.recount(0, bytes, includes);
    shard.options().metrics.limits.set_usage(Limit::CoordinatorState, bytes, pool.capacity());
    let now = shard.env().now();
    *count_at(&shard) = now.after((now.since(begun) * PAUSE_FACTOR).clamp(COUNT_EVERY, PAUSE_MAX));
}

/// The bytes of a shard's machines of one kind.
async fn bytes_of<E: NetEnv, M: Coordinator<E>>(shard: &Shard<E>) -> usize {
    let mut bytes = 0;
    for (_, machine) in M::host(shard).all() {
        let mut from = Some(Bound::Unbounded::<String>);
        while let Some(first) = from.take() {
            machine.with_state(|replicated, volatile| {
                let mut sizes = M::sizes(replicated, volatile, first.as_ref().map(String::as_str));
                bytes += sizes.by_ref().take(STEP_KEYS_MAX).map(|(_, size)| size).sum::<usize>();
                from = sizes.next().map(|(key, _)| Bound::Included(key.to_owned()));
            });
            shard.env().maybe_yield().await;
        }
    }
    bytes
}
