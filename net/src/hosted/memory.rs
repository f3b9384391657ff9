//! Keeps the groups and transactions of a broker within `coordinator.state.bytes.max`.
//!
//! Only a request that adds state is charged, to its client's [share](crate::broker::shares). Such requests also
//! have the state counted: in steps, and with a pause of at least a second. Each group and transactional id counts for the clients that
//! made it grow. The log stores the largest of them, and after a load it counts for that one. Kafka has no such limit.

use std::cell::{Cell, RefCell};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::ops::Bound;
use std::rc::Rc;
use std::sync::PoisonError;
use std::time::Duration;

use coordinator::config::REQUESTS_WAITING_MAX;
use coordinator::group::Groups;
use coordinator::journal;
use coordinator::runtime::Runtime;
use coordinator::transaction::Transactions;
use engine::env::Queue;
use engine::ids::TopicPartition;
use engine::time::Instant;

use super::Hosted;
use crate::broker::shard::Shard;
use crate::broker::shares::Tenant;
use crate::env::NetEnv;
use crate::wire::ErrorCode;

/// The least time between two counts. After a longer count the pause is as long as that.
const COUNT_EVERY: Duration = Duration::from_secs(1);
/// After so long, a count is taken for lost and the next one may begin.
const COUNT_MAX: Duration = Duration::from_secs(60);
/// Most keys that are counted without giving way.
const STEP_KEYS_MAX: usize = 256;

/// For each machine, the owners of its keys, by the hashes of those.
pub(super) type Owners = Rc<RefCell<BTreeMap<TopicPartition, BTreeMap<u64, Owned>>>>;

/// When a key was last charged or counted, and its owners.
pub(super) type Owned = (Instant, Vec<Owner>);

/// Most owners of a key. The smallest one gives way.
const OWNERS_MAX: usize = 8;

/// A client's part of a group or of a transactional id, in bytes.
pub(super) struct Owner {
    tenant: Tenant,
    counted: usize,
    /// The estimates since that count.
    charged: usize,
    /// It has what was loaded, which is not counted yet.
    is_loaded: bool,
}

impl Owner {
    fn loaded(tenant: Tenant) -> Owner {
        Owner { tenant, counted: 0, charged: 0, is_loaded: true }
    }

    fn rank(&self) -> (bool, usize) {
        (self.is_loaded, self.counted + self.charged)
    }
}

/// The owners of one machine's keys.
pub(super) struct OfMachine<E> {
    pub env: E,
    pub all: Owners,
    pub id: TopicPartition,
}

impl<E: NetEnv> journal::Owners for OfMachine<E> {
    fn of(&self, key: &str) -> Option<i64> {
        largest(&self.all, self.id, key).map(Tenant::to_wire)
    }

    fn on_loaded(&self, key: &str, owner: Option<i64>) {
        let mut all = self.all.borrow_mut();
        let keys = all.entry(self.id).or_default();
        let loaded = |tenant| (self.env.now(), vec![Owner::loaded(tenant)]);
        match owner.and_then(Tenant::from_wire) {
            Some(tenant) => _ = keys.insert(hash(key), loaded(tenant)),
            // The first client that adds to it must not get all of it.
            None => _ = keys.entry(hash(key)).or_insert_with(|| loaded(Tenant::BROKER)),
        }
    }

    fn on_ended(&self, key: &str) {
        self.all.borrow_mut().entry(self.id).or_default().remove(&hash(key));
    }
}

fn charge(owners: &mut Vec<Owner>, tenant: Tenant, bytes: usize) {
    if let Some(owner) = owners.iter_mut().find(|it| it.tenant == tenant) {
        return owner.charged += bytes;
    }
    let mut new = Owner { tenant, counted: 0, charged: bytes, is_loaded: false };
    if owners.len() >= OWNERS_MAX {
        owners.sort_by_key(|it| Reverse(it.rank()));
        new.counted = owners.pop().map_or(0, |smallest| smallest.counted);
    }
    owners.reserve_exact(1);
    owners.push(new);
}

/// The key has `bytes` now. Growth goes to the clients that were charged, and any other change to all.
fn settle(owners: &mut Vec<Owner>, bytes: usize) {
    let sum = |of: fn(&Owner) -> usize| owners.iter().map(of).sum::<usize>();
    let (mut counted, charged) = (sum(|it| it.counted), sum(|it| it.charged));
    if let Some(owner) = owners.iter_mut().find(|it| it.is_loaded) {
        counted = bytes.saturating_sub(charged);
        (owner.counted, owner.is_loaded) = (counted, false);
    }
    let part = |all: usize, some: usize, of: usize| {
        (all as u128 * some as u128 / of.max(1) as u128) as usize
    };
    for owner in owners {
        let own = std::mem::take(&mut owner.charged);
        owner.counted = match bytes.checked_sub(counted).filter(|_| charged > 0) {
            Some(growth) => owner.counted + part(growth, own, charged),
            None => part(bytes, owner.counted, counted),
        };
    }
}

/// The client that has most of a key, if any is known.
pub(super) fn owner<E: NetEnv, M: Hosted<E>>(
    shard: &Shard<E>,
    id: TopicPartition,
    key: &str,
) -> Option<Tenant> {
    largest(&M::host(shard).owners, id, key)
}

fn largest(all: &Owners, id: TopicPartition, key: &str) -> Option<Tenant> {
    let all = all.borrow();
    let (_, owners) = all.get(&id)?.get(&hash(key))?;
    let clients = owners.iter().filter(|it| it.tenant != Tenant::BROKER);
    clients.max_by_key(|it| it.rank()).map(|it| it.tenant)
}

/// Passes all of a request's key to its sender.
pub(super) fn take_over<E: NetEnv, M: Hosted<E>>(
    shard: &Shard<E>,
    id: TopicPartition,
    tenant: Tenant,
    request: &M::Request,
) {
    let mut all = M::host(shard).owners.borrow_mut();
    let owners = all.get_mut(&id).and_then(|all| all.get_mut(&hash(M::key(request))));
    owners.into_iter().flat_map(|(_, owners)| owners).for_each(|owner| owner.tenant = tenant);
}

fn hash(key: &str) -> u64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(key)
}

/// Charges a request, and returns the estimate of the bytes that it adds.
/// POLICY_VIOLATION: its client has had its share. Estimates may be far too high, so
/// until a count confirms them the error is COORDINATOR_LOAD_IN_PROGRESS, which clients retry.
///
/// Other clients can create topics that a group subscribes to. That growth waits while it would take the last of the share.
pub(super) fn admit<E: NetEnv, M: Hosted<E>>(
    shard: &Shard<E>,
    (id, machine): (TopicPartition, &Runtime<E, M>),
    tenant: Tenant,
    request: &mut M::Request,
) -> Result<usize, ErrorCode> {
    let estimate = |request: &_| machine.with_state(|hard, soft| M::growth(hard, soft, request));
    let wanted = estimate(request);
    if wanted == 0 || machine.is_loading() {
        return Ok(0);
    }
    let (now, max) = (shard.env().now(), shard.options().broker.groups.state_bytes_max);
    let lock = || shard.options().coordinators.lock().unwrap_or_else(PoisonError::into_inner);
    let mut growth = wanted;
    while growth > 0
        && !lock().0.has_spare(tenant, growth, max)
        && machine.with_state(|hard, _| M::postpone_growth(hard, request))
    {
        growth = estimate(request);
    }
    let mut locked = lock();
    let (shares, count_at) = &mut *locked;
    let (is_taken, is_due) = (growth == 0 || shares.take(tenant, growth, max), now >= *count_at);
    let is_final = !is_taken && !shares.may_fit_later(tenant, growth, max);
    if is_taken && growth > 0 {
        let mut all = M::host(shard).owners.borrow_mut();
        let key = all.entry(id).or_default().entry(hash(M::key(request)));
        let (seen, owners) = key.or_insert((now, Vec::new()));
        *seen = now;
        charge(owners, tenant, growth);
    }
    if is_due {
        *count_at = now.after(COUNT_MAX);
        drop(locked);
        shard.env().spawn(Queue::Background, count(shard.clone()));
        if is_final {
            tracing::warn!(
                max,
                "a client has used its share of coordinator.state.bytes.max; delete unused groups, or raise it"
            );
        } else if growth < wanted {
            tracing::warn!(
                max,
                group = M::key(request),
                "new topics and partitions wait for room in coordinator.state.bytes.max"
            );
        }
    }
    let code =
        if is_final { ErrorCode::PolicyViolation } else { ErrorCode::CoordinatorLoadInProgress };
    is_taken.then_some(growth).ok_or(code)
}

/// The requests of each client that wait for other clients, on one shard.
#[derive(Default)]
pub(super) struct Parked {
    of_clients: RefCell<BTreeMap<Tenant, usize>>,
    all: Cell<usize>,
}

/// One of them.
pub(super) struct Place<'p>(&'p Parked, Tenant);

impl Parked {
    /// A client gets half of a machine's places that the others have left. The rest is for requests that do not wait.
    pub fn enter(&self, tenant: Tenant) -> Result<Place<'_>, ErrorCode> {
        let place = Place(self, tenant);
        let own =
            *self.of_clients.borrow_mut().entry(tenant).and_modify(|it| *it += 1).or_insert(1);
        self.all.update(|all| all + 1);
        (own + self.all.get() <= REQUESTS_WAITING_MAX)
            .then_some(place)
            .ok_or(ErrorCode::CoordinatorLoadInProgress)
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        self.0.all.update(|all| all - 1);
        let mut all = self.0.of_clients.borrow_mut();
        if let Some(count @ 2..) = all.remove(&self.1) {
            all.insert(self.1, count - 1);
        }
    }
}

/// Bytes by owner. [`Tenant::BROKER`] has what was loaded without an owner, and has not grown since.
type Held = BTreeMap<Tenant, usize>;

async fn count<E: NetEnv>(shard: Shard<E>) {
    // The request that causes the count is decided first. Until then its key is unknown, and would lose its owner.
    shard.env().sleep_until(shard.env().now().after(Duration::from_micros(1))).await;
    let begun = shard.env().now();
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
    locked.0.count_each(&held, shard.options().broker.groups.state_bytes_max);
    let now = shard.env().now();
    locked.1 = now.after(COUNT_EVERY.max(now.since(begun)));
}

/// Adds the state of a shard's machines, and forgets the owners of keys that are gone.
async fn add<E: NetEnv, M: Hosted<E>>(shard: &Shard<E>, held: &mut Held) {
    let host = M::host(shard);
    host.owners.borrow_mut().retain(|&id, _| host.machine(id).is_some());
    for (id, machine) in host.all() {
        let (begun, mut from) = (shard.env().now(), Some(Bound::Unbounded::<String>));
        // A machine that loads has owners, but shows no keys yet.
        while let Some(first) = from.take().filter(|_| !machine.is_loading()) {
            machine.with_state(|hard, soft| {
                let mut all = host.owners.borrow_mut();
                let keys = all.entry(id).or_default();
                let mut sizes = M::sizes(hard, soft, first.as_ref().map(String::as_str));
                for (key, mut bytes) in sizes.by_ref().take(STEP_KEYS_MAX) {
                    if let Some((seen, owners)) = keys.get_mut(&hash(key)) {
                        *seen = begun;
                        settle(owners, bytes);
                        for owner in owners {
                            *held.entry(owner.tenant).or_default() += owner.counted;
                            bytes -= owner.counted;
                        }
                    }
                    *held.entry(Tenant::BROKER).or_default() += bytes;
                }
                from = sizes.next().map(|(key, _)| Bound::Included(key.to_owned()));
                if from.is_none() {
                    keys.retain(|_, (seen, _)| *seen >= begun);
                }
            });
            shard.env().turn().await;
        }
    }
}

#[test]
fn a_key_counts_for_the_clients_that_made_it_grow() {
    let [maker, other] = ["a", "b"].map(Tenant::of_key);
    let (mut owners, mut loaded) = (Vec::new(), vec![Owner::loaded(Tenant::BROKER)]);
    charge(&mut loaded, maker, 10);
    settle(&mut loaded, 1_000);
    assert_eq!((loaded[0].counted, loaded[1].counted), (990, 10));
    let mut count = |tenant, charged, bytes| {
        charge(&mut owners, tenant, charged);
        settle(&mut owners, bytes);
        Vec::from_iter(owners.iter().map(|it| it.counted))
    };
    assert_eq!(count(maker, 1, 100), [100], "however low the estimate was");
    assert_eq!(count(other, 50, 1_000), [100, 900]);
    assert_eq!(count(maker, 5_000, 1_000), [100, 900], "state that comes and goes");
    assert_eq!(count(maker, 0, 100), [10, 90]);
    for n in 0..2 * OWNERS_MAX {
        assert!(count(Tenant::of_key(&n.to_string()), 1, 200 + n).len() <= OWNERS_MAX);
    }
}

#[test]
fn two_clients_leave_a_quarter_of_the_places_to_other_requests() {
    let parked = Parked::default();
    let fill = |key| Vec::from_iter(std::iter::from_fn(|| parked.enter(Tenant::of_key(key)).ok()));
    for _ in 0..2 {
        let places = ["a", "b"].map(fill);
        assert_eq!(places.each_ref().map(Vec::len), [2, 4].map(|part| REQUESTS_WAITING_MAX / part));
    }
    assert!(parked.of_clients.borrow().is_empty());
}
