//! Limits the idempotent producers that a partition and a shard remember, and each client's share of them.
//!
//! Producer ids are not authenticated, so a client can invent a new one for each batch. Up to half of
//! `shard.producers.max` a shard remembers all producers until they expire. Beyond that it forgets those
//! that have been silent for [`engine::producers::RETRY_MS`], and markers add none. A later retry of a forgotten
//! producer is stored twice, so only the owners of topics with the most producers lose any, and clients that have
//! used up their own share.
//!
//! A shard admits by the partitions that it leads. Followed ones are limited by their leaders: counted
//! again here, the shares of one client at two leaders would lock all others out of a common follower.

use std::cell::{Cell, RefCell};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use engine::batch::Producer;
use engine::ids::{TopicId, TopicPartition};
use engine::log::AppendError;
use engine::wait::Watch;
use futures_lite::future;
use replication::Partition;
use replication::partition::Refused;

use crate::broker::shard::Shard;
use crate::broker::shares::{Account, Shares, Tenant};
use crate::env::NetEnv;

/// The delay of a count after a refusal or a marker, which also limits the rate of counts.
const RECOUNT: Duration = Duration::from_secs(1);
/// Most verifications (KIP-890) that a count leaves to a shard. So many new ones cause a count.
const VERIFICATIONS_MAX: usize = 100_000;
/// Most pairs of a client and a partition whose charges are remembered.
const PLACES_MAX: usize = 100_000;

/// The use of both limits on one shard.
#[derive(Default)]
pub(crate) struct ProducerShares {
    shard: RefCell<Shares>,
    /// Where clients were charged in the shard's upper half. They cannot have more producers in a partition than it
    /// has, so those that have expired are refunded. `None` stands for the partitions beyond [`PLACES_MAX`].
    places: RefCell<BTreeMap<(Tenant, Option<TopicPartition>), usize>>,
    /// The clients that have had their share since the last eviction.
    refused: RefCell<BTreeSet<Tenant>>,
    /// Only for the partitions that have many producers.
    partitions: RefCell<BTreeMap<TopicPartition, Shares>>,
    /// Rises when a count should come soon.
    doubts: Watch,
    /// Verifications that were asked for since the last count.
    verifications: Cell<usize>,
}

impl ProducerShares {
    /// A marker, or a replica that catches up, is about to add producers. No client is charged for that.
    pub fn on_uncharged(&self) {
        self.doubts.raise(self.doubts.value() + 1);
    }

    /// So many verifications are about to begin. A partition keeps those that are refused, too.
    pub fn on_verifications(&self, count: usize) {
        self.verifications.set(self.verifications.get() + count);
        if self.verifications.get() > VERIFICATIONS_MAX {
            self.doubts.raise(self.doubts.value() + 1);
        }
    }

    /// Charges a client for a new producer of a partition. False: it has had its share of the shard.
    fn take(&self, tenant: Tenant, id: TopicPartition, max: usize) -> bool {
        let (mut shard, mut places) = (self.shard.borrow_mut(), self.places.borrow_mut());
        let fits = shard.take(tenant, 1, max);
        if fits && shard.knows(tenant) {
            let has_room = places.len() < PLACES_MAX || places.contains_key(&(tenant, Some(id)));
            *places.entry((tenant, has_room.then_some(id))).or_default() += 1;
        }
        self.refused.borrow_mut().extend((!fits && shard.knows(tenant)).then_some(tenant));
        self.doubts.raise(self.doubts.value() + u64::from(!fits));
        fits
    }

    /// The partitions in which the refused clients were charged. Forgets those clients.
    fn take_refused(&self) -> BTreeSet<TopicPartition> {
        let (refused, places) = (self.refused.take(), self.places.borrow());
        places.keys().filter(|(tenant, _)| refused.contains(tenant)).filter_map(|it| it.1).collect()
    }

    /// Takes note of how many producers each led partition has.
    fn count(&self, led: &BTreeMap<TopicPartition, usize>, max: usize) {
        let (mut shard, mut places) = (self.shard.borrow_mut(), self.places.borrow_mut());
        let mut most = BTreeMap::<_, usize>::new();
        for ((tenant, id), count) in places.iter_mut() {
            *count = id.map_or(*count, |id| led.get(&id).map_or(0, |len| *len.min(count)));
            *most.entry(*tenant).or_default() += *count;
        }
        shard.count_exact(led.values().sum(), |tenant| most.get(&tenant).copied(), max);
        places.retain(|(tenant, _), count| *count > 0 && shard.knows(*tenant));
    }

    /// Forgets a deleted topic.
    pub fn forget(&self, topic: TopicId) {
        self.partitions.borrow_mut().retain(|id, _| id.topic != topic);
    }
}

/// Refuses the first batch of a producer whose client has had its share.
pub(crate) fn admit<E: NetEnv>(
    shard: &Shard<E>,
    partition: &Partition<E>,
    tenant: Tenant,
    producer: Producer,
) -> Result<(), Refused> {
    let log = partition.log();
    let (shares, max) = (&shard.0.producers, log.config().producers_max);
    let fits_partition = |busy| {
        let mut all = shares.partitions.borrow_mut();
        let shares = all.entry(log.identity()).or_default();
        shares.count(busy, max);
        shares.take(tenant, 1, max)
    };
    let fits_shard =
        || shares.take(tenant, log.identity(), shard.options().broker.shard_producers_max);
    let fits = log.with_producers(|all| {
        let busy =
            (all.len() >= max / 2).then(|| all.busy_without(producer.id, shard.env().wall()));
        busy.flatten().is_none_or(fits_partition) && (all.knows(producer.id) || fits_shard())
    });
    if fits {
        return Ok(());
    }
    // Its next batch must not overtake this one.
    let _ = partition.greet(Some(producer).filter(|it| it.base_sequence.is_some()));
    Err(AppendError::TooManyProducers.into())
}

/// Counts the producers of all partitions, followed ones too, and evicts idle ones where they are many.
pub(super) async fn count<E: NetEnv>(shard: Shard<E>, every: Duration) {
    let (env, shares) = (shard.env(), &shard.0.producers);
    let max = shard.options().broker.shard_producers_max;
    while shard.0.phase.stopping.value() == 0 {
        let soon = async {
            let _ = shares.doubts.reach(shares.doubts.value() + 1).await;
            env.sleep_until(env.now().after(RECOUNT)).await;
        };
        let stopping = async { _ = shard.0.phase.stopping.reach(1).await };
        future::or(stopping, future::or(soon, env.sleep_until(env.now().after(every)))).await;
        let len = |partition: &Partition<E>| partition.log().with_producers(|all| all.len());
        let mut all = shard.0.partitions.all();
        let mut total: usize = all.iter().map(|(_, partition)| len(partition)).sum();
        // The fullest first, so that a flood of producers costs its own partitions their memory.
        all.sort_by_key(|(_, partition)| Reverse(len(partition)));
        if total > max / 2 {
            total = total.saturating_sub(evict(&shard, &all, max / 2).await);
        }
        all.iter().for_each(|(_, partition)| partition.log().set_crowded(total > max / 2));
        let led = all.iter().filter(|(_, partition)| partition.is_leader());
        shares.count(&led.map(|(id, partition)| (*id, len(partition))).collect(), max);
        shares.verifications.set(0);
        all.sort_by_key(|(_, partition)| partition.verifications());
        let mut kept = 0;
        for (_, partition) in &all {
            kept += partition.verifications();
            if kept > VERIFICATIONS_MAX {
                partition.displace_verifications();
                env.turn().await;
            }
        }
    }
}

/// Evicts idle producers from these partitions, in their order, for as long as their owner has more than its part
/// of `max`, and where a refused client needs the room. Returns how many.
async fn evict<E: NetEnv>(
    shard: &Shard<E>,
    all: &[(TopicPartition, Partition<E>)],
    max: usize,
) -> usize {
    let (mut owners, mut held) = (BTreeMap::new(), BTreeMap::<_, usize>::new());
    for (id, partition) in all {
        let owner =
            *owners.entry(id.topic).or_insert_with(|| Account::of(&shard.image(), id.topic));
        *held.entry(owner).or_default() += partition.log().with_producers(|all| all.len());
    }
    let (part, mut evicted) = (fair_part(held.values().copied().collect(), max), 0);
    let needed = shard.0.producers.take_refused();
    for (id, partition) in all {
        let held = held.get_mut(&owners[&id.topic]);
        if let Some(held) = held.filter(|held| **held > part || needed.contains(id)) {
            let count = partition.log().evict_idle_producers();
            (*held, evicted) = (held.saturating_sub(count), evicted + count);
            shard.env().turn().await;
        }
    }
    evicted
}

/// The most that each holder may keep so that all keep at most `max` (max-min fairness).
fn fair_part(mut held: Vec<usize>, mut max: usize) -> usize {
    held.sort_unstable();
    for (at, &one) in held.iter().enumerate() {
        let part = max / (held.len() - at);
        if one > part {
            return part;
        }
        max -= one;
    }
    usize::MAX
}

#[test]
fn small_holders_keep_all_and_the_large_ones_divide_the_rest() {
    assert_eq!(fair_part(vec![900, 10, 500, 30], 440), 200);
    assert_eq!(fair_part(vec![10, 30], 40), usize::MAX);
    assert_eq!(fair_part(vec![10, 30], 39), 29);
}

#[test]
fn a_client_whose_producers_expire_gets_its_share_back() {
    let [greedy, other] = [1, 2].map(|index| {
        let partition = engine::ids::PartitionIndex(index.into());
        let tenant = Tenant::of(&security::Principal::anonymous(), [10, 0, 0, index].into());
        (tenant, TopicPartition { topic: TopicId::ZERO, partition })
    });
    let shares = ProducerShares::default();
    let fill = |(tenant, id)| (0..).take_while(|_| shares.take(tenant, id, 1_200)).count();
    assert_eq!(fill(greedy), 800);
    for _ in 0..3 {
        assert_eq!(fill(other), 133);
        shares.count(&[(greedy.1, 800), (other.1, 133)].into(), 1_200);
        assert_eq!(fill(other), 0);
        shares.count(&[(greedy.1, 800)].into(), 1_200);
        assert_eq!(fill(greedy), 0);
    }
}

#[test]
fn charges_beyond_the_last_place_share_one_and_stay() {
    let (shares, tenant, max) = (ProducerShares::default(), Tenant::of_key(""), 12 * PLACES_MAX);
    let id = |index: usize| TopicPartition {
        topic: TopicId::ZERO,
        partition: engine::ids::PartitionIndex(index as i32),
    };
    let taken = (0..).take_while(|index| shares.take(tenant, id(*index), max)).count();
    assert_eq!((taken, shares.places.borrow().len()), (8 * PLACES_MAX, PLACES_MAX + 1));
    shares.count(&(0..taken).map(|index| (id(index), 1)).collect(), max);
    assert!(!shares.take(tenant, id(0), max));
}
