//! Limits how fast a client can make coordinators write more than it sends.
//!
//! A group and a transaction are each one record, so a request of 30 bytes may rewrite a megabyte. An
//! offset's key repeats its group's name. A client that is beyond its rate waits. Kafka has no such limit.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::pin;
use std::time::Duration;

use coordinator::journal::Written;
use coordinator::runtime::Runtime;
use engine::ids::{ProducerId, TopicPartition};
use engine::time::Instant;
use futures_lite::future;

use super::{Hosted, uncompacted};
use crate::broker::queues::Work;
use crate::broker::shard::Shard;
use crate::broker::shares::Tenant;
use crate::env::NetEnv;
use crate::wire::ErrorCode;

/// The bytes that any request may write without a charge, besides those that it [carries](Hosted::carries).
/// Tombstones are never free: they stay on the disk, and count for nobody's share of the state.
const FREE_BYTES: u64 = 2 << 10;
/// Beyond so many records that compaction cannot reach yet, no byte is free.
const UNSTABLE_RECORDS_MAX: u64 = 10_000;
/// The charged bytes of one client on one shard, in a second.
const BYTES_PER_SECOND_MAX: u64 = 4 << 20;
/// A client may be so far ahead of that rate: 128 MiB.
const AHEAD_MAX: Duration = Duration::from_secs(32);
/// Most images that the waiting requests keep. Each request has the one that it was checked with, and each
/// image may have megabytes of its own.
const IMAGES_MAX: u64 = 16;
/// Most requests of one client that wait on a shard. Each keeps its connection's descriptor, also after a hang-up.
const WAITING_MAX: usize = 128;

/// For each client, the time at which its charges are paid off.
#[derive(Default)]
struct Debts(RefCell<BTreeMap<Tenant, Instant>>);

impl Debts {
    fn charge(&self, tenant: Tenant, bytes: u64, now: Instant) {
        let mut all = self.0.borrow_mut();
        if !all.contains_key(&tenant) {
            all.retain(|_, paid| *paid > now);
        }
        let paid = all.entry(tenant).or_insert(now);
        let takes = Duration::from_nanos(bytes * 1_000_000_000 / BYTES_PER_SECOND_MAX);
        *paid = now.max(*paid).after(takes);
    }

    /// How long the client has to wait.
    fn wait(&self, tenant: Tenant, now: Instant) -> Option<Duration> {
        let paid = *self.0.borrow().get(&tenant)?;
        (paid > now.after(AHEAD_MAX)).then(|| paid.since(now) - AHEAD_MAX)
    }
}

/// Whether the client is beyond its rate.
pub(super) fn is_in_debt<E: NetEnv>(shard: &Shard<E>, tenant: Tenant) -> bool {
    shard.state::<Debts>().wait(tenant, shard.env().now()).is_some()
}

/// Waits until the client may write again. Its requests keep their order.
///
/// # Errors
/// COORDINATOR_LOAD_IN_PROGRESS, which clients retry, after [`IMAGES_MAX`] changes of the metadata, and at once
/// behind [`WAITING_MAX`] others.
pub(super) async fn turn<E: NetEnv>(shard: &Shard<E>, tenant: Tenant) -> Result<(), ErrorCode> {
    let (env, queues) = (shard.env(), &shard.0.queues);
    let wait = || shard.state::<Debts>().wait(tenant, env.now());
    if wait().is_none() && !queues.is_busy(tenant, Work::Rewrite) {
        return Ok(());
    }
    if queues.places(tenant, Work::Rewrite) >= WAITING_MAX {
        return Err(ErrorCode::CoordinatorLoadInProgress);
    }
    let paid = async {
        let _place = queues.enter(tenant, Work::Rewrite).await;
        if let Some(wait) = wait() {
            env.sleep_until(env.now().after(wait)).await;
        }
        Ok(())
    };
    future::or(paid, outdated(shard)).await
}

/// Serves a request from another shard behind its client's slow ones. It fails like [`turn`].
pub(super) async fn paced<E: NetEnv, T>(
    shard: &Shard<E>,
    tenant: Tenant,
    serve: impl Future<Output = Result<T, ErrorCode>>,
) -> Result<T, ErrorCode> {
    let (env, queues) = (shard.env(), &shard.0.queues);
    if tenant == Tenant::BROKER {
        return serve.await;
    }
    let is_next = async {
        queues.pace(env, tenant).await;
        Ok(())
    };
    future::or(is_next, outdated(shard)).await?;
    queues.timed(env, tenant, pin!(serve)).await
}

async fn outdated<E: NetEnv>(shard: &Shard<E>) -> Result<(), ErrorCode> {
    let images = &shard.0.metadata.images;
    let _ = images.reach(images.value() + IMAGES_MAX).await;
    Err(ErrorCode::CoordinatorLoadInProgress)
}

/// The sender of a request, and how its writes count.
#[derive(Clone, Copy)]
pub(super) struct Writer {
    pub tenant: Tenant,
    /// See [`Hosted::carries`].
    pub carried: usize,
    /// The bytes of new state that [may expire](Hosted::may_expire). The request pays for those tombstones now.
    pub expiring: usize,
    /// The producer in whose transaction it writes.
    pub transaction: Option<ProducerId>,
}

/// Awaits the response to a request, and charges what the machine writes for it.
/// A machine decides and writes within one poll.
pub(super) async fn charged<E: NetEnv, M: Hosted<E>, T>(
    shard: &Shard<E>,
    (id, machine): (TopicPartition, &Runtime<E, M>),
    writer @ Writer { tenant, carried, .. }: Writer,
    response: impl Future<Output = T>,
) -> T {
    let mut response = pin!(response);
    let is_compacted = machine.unstable_records() <= UNSTABLE_RECORDS_MAX;
    let free = if is_compacted { FREE_BYTES + carried as u64 } else { 0 };
    let poll = poll_fn(|context| {
        let before = machine.written_bytes();
        let polled = response.as_mut().poll(context);
        let after = machine.written_bytes();
        let (all, tombstones) = (after.all - before.all, after.tombstones - before.tombstones);
        if all > 0 && tenant != Tenant::BROKER {
            if let bytes @ 1.. = all.saturating_sub(free).max(tombstones) {
                shard.state::<Debts>().charge(tenant, bytes, shard.env().now());
            }
            uncompacted::charge(shard, id, &writer, Written { all, tombstones });
        }
        polled
    });
    poll.await
}
