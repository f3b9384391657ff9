//! Keeps the groups and transactions of a broker within `coordinator.state.bytes.max`.
//!
//! Only a request that adds state is charged, to its client's [share](crate::broker::shares). Such requests
//! also have the state counted, once a second at most. Kafka has no such limit.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::PoisonError;
use std::time::Duration;

use coordinator::config::REQUESTS_WAITING_MAX;
use coordinator::group::Groups;
use coordinator::runtime::Runtime;
use coordinator::transaction::Transactions;
use engine::env::Queue;

use super::Hosted;
use crate::broker::shard::Shard;
use crate::broker::shares::Tenant;
use crate::env::NetEnv;
use crate::wire::ErrorCode;

/// The least time between two counts.
const COUNT_EVERY: Duration = Duration::from_secs(1);

/// Charges a request. POLICY_VIOLATION: its client has had its share.
pub(super) fn admit<E: NetEnv, M: Hosted<E>>(
    shard: &Shard<E>,
    machine: &Runtime<E, M>,
    tenant: Tenant,
    request: &M::Request,
) -> Result<(), ErrorCode> {
    let growth = machine.with_state(|hard, soft| M::growth(hard, soft, request));
    if growth == 0 || machine.is_loading() {
        return Ok(());
    }
    let (now, max) = (shard.env().now(), shard.options().broker.coordinator_bytes_max);
    let mut locked = shard.options().coordinators.lock().unwrap_or_else(PoisonError::into_inner);
    let (shares, count_at) = &mut *locked;
    let (is_taken, is_due) = (shares.take(tenant, growth, max), now >= *count_at);
    if is_due {
        *count_at = now.after(COUNT_EVERY);
        drop(locked);
        shard.env().spawn(Queue::Background, count(shard.clone()));
        if !is_taken {
            tracing::warn!(
                max,
                "a client has used its share of coordinator.state.bytes.max; delete unused groups, or raise it"
            );
        }
    }
    is_taken.then_some(()).ok_or(ErrorCode::PolicyViolation)
}

/// The requests of each client that wait for other clients, on one shard.
#[derive(Default)]
pub(super) struct Parked(RefCell<BTreeMap<Tenant, usize>>);

/// One of them.
pub(super) struct Place<'p>(&'p Parked, Tenant);

impl Parked {
    /// A client gets half of the places that a machine has.
    pub fn enter(&self, tenant: Tenant) -> Result<Place<'_>, ErrorCode> {
        let place = Place(self, tenant);
        let count = *self.0.borrow_mut().entry(tenant).and_modify(|count| *count += 1).or_insert(1);
        (count <= REQUESTS_WAITING_MAX / 2)
            .then_some(place)
            .ok_or(ErrorCode::CoordinatorLoadInProgress)
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        let mut all = self.0.0.borrow_mut();
        if let Some(count @ 2..) = all.remove(&self.1) {
            all.insert(self.1, count - 1);
        }
    }
}

async fn count<E: NetEnv>(shard: Shard<E>) {
    let here = async |shard: &Shard<E>| {
        bytes::<E, Groups>(shard).await + bytes::<E, Transactions>(shard).await
    };
    let calls: Vec<_> = shard.others().map(|other| shard.call(other, here)).collect();
    let mut used = here(&shard).await;
    for call in calls {
        used += call.answer().await;
    }
    let mut locked = shard.options().coordinators.lock().unwrap_or_else(PoisonError::into_inner);
    locked.0.count(used, shard.options().broker.coordinator_bytes_max);
}

async fn bytes<E: NetEnv, M: Hosted<E>>(shard: &Shard<E>) -> usize {
    let mut bytes = 0;
    for (_, machine) in M::host(shard).all() {
        bytes += machine.with_state(M::bytes);
        shard.env().turn().await;
    }
    bytes
}

#[test]
fn one_client_parks_half_of_the_requests_that_may_wait() {
    let parked = Parked::default();
    let places: Vec<_> =
        (0..REQUESTS_WAITING_MAX).flat_map(|_| parked.enter(Tenant::BROKER)).collect();
    assert_eq!(places.len(), REQUESTS_WAITING_MAX / 2);
    drop(places);
    assert!(parked.0.borrow().is_empty());
}
