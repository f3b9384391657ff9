//! Keeps the groups and transactions of a broker within `coordinator.state.bytes.max`.
//!
//! Only a request that adds state is charged, to the [share](crate::broker::shares) of the client that owns the
//! group or transactional id: the first that made it grow here. Such requests also have each owner's state
//! counted, once a second at most. Kafka has no such limit.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::PoisonError;
use std::time::Duration;

use coordinator::config::REQUESTS_WAITING_MAX;
use coordinator::group::Groups;
use coordinator::runtime::Runtime;
use coordinator::transaction::Transactions;
use engine::env::Queue;
use engine::ids::TopicPartition;

use super::Hosted;
use crate::broker::shard::Shard;
use crate::broker::shares::Tenant;
use crate::env::NetEnv;
use crate::wire::ErrorCode;

/// The least time between two counts.
const COUNT_EVERY: Duration = Duration::from_secs(1);

/// For each machine, the owners by the hashes of their keys.
pub(super) type Owners = RefCell<BTreeMap<TopicPartition, BTreeMap<u64, Tenant>>>;

fn hash(key: &str) -> u64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(key)
}

/// Charges a request. POLICY_VIOLATION: its client has had its share.
pub(super) fn admit<E: NetEnv, M: Hosted<E>>(
    shard: &Shard<E>,
    (id, machine): (TopicPartition, &Runtime<E, M>),
    tenant: Tenant,
    request: &M::Request,
) -> Result<(), ErrorCode> {
    let growth = machine.with_state(|hard, soft| M::growth(hard, soft, request));
    if growth == 0 || machine.is_loading() {
        return Ok(());
    }
    let (now, max) = (shard.env().now(), shard.options().broker.coordinator_bytes_max);
    let (owners, key) = (&M::host(shard).owners, hash(M::key(request)));
    let tenant = owners.borrow().get(&id).and_then(|all| all.get(&key).copied()).unwrap_or(tenant);
    let mut locked = shard.options().coordinators.lock().unwrap_or_else(PoisonError::into_inner);
    let (shares, count_at) = &mut *locked;
    let (is_taken, is_due) = (shares.take(tenant, growth, max), now >= *count_at);
    if is_taken {
        owners.borrow_mut().entry(id).or_default().insert(key, tenant);
    }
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

/// Bytes by owner. [`Tenant::BROKER`] has what was loaded from a log, and has not grown since.
type Held = BTreeMap<Tenant, usize>;

async fn count<E: NetEnv>(shard: Shard<E>) {
    // The request that causes the count is decided first. Until then its key is unknown, and would lose its owner.
    shard.env().sleep_until(shard.env().now().after(Duration::from_micros(1))).await;
    let here = async |shard: &Shard<E>| {
        let mut held = Held::new();
        add::<E, Groups>(shard, &mut held).await;
        add::<E, Transactions>(shard, &mut held).await;
        held
    };
    let calls: Vec<_> = shard.others().map(|other| shard.call(other, here)).collect();
    let mut held = here(&shard).await;
    for call in calls {
        for (tenant, bytes) in call.answer().await {
            *held.entry(tenant).or_default() += bytes;
        }
    }
    let mut locked = shard.options().coordinators.lock().unwrap_or_else(PoisonError::into_inner);
    locked.0.count_each(&held, shard.options().broker.coordinator_bytes_max);
}

/// Adds the state of a shard's machines, and forgets the owners of keys that are gone.
async fn add<E: NetEnv, M: Hosted<E>>(shard: &Shard<E>, held: &mut Held) {
    let host = M::host(shard);
    host.owners.borrow_mut().retain(|&id, _| host.machine(id).is_some());
    for (id, machine) in host.all() {
        machine.with_state(|hard, soft| {
            let mut all = host.owners.borrow_mut();
            let owners = all.entry(id).or_default();
            let before = std::mem::take(owners);
            for (key, bytes) in M::sizes(hard, soft) {
                let owner = before.get_key_value(&hash(key));
                owners.extend(owner);
                *held.entry(owner.map_or(Tenant::BROKER, |(_, it)| *it)).or_default() += bytes;
            }
        });
        shard.env().turn().await;
    }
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
