//! Limits the disk that one client can take through the logs of coordinators.
//!
//! Only compaction makes room there, and a client can hold it back: it stops at an open transaction, and keeps
//! tombstones for minutes, or for as long as a replica is away. So each write counts for its client until compaction
//! is free to remove it. Writes behind another client's transaction have a far higher limit: that one could
//! lock the writer out. Long before that, the transaction is [aborted](super::blockers). Kafka has no such limits.
//!
//! A write counts as its part of the space that was free at its time, so it does not grow when others fill the disk.
//! The fullest disk in the ISR counts: a follower without room never gets the marker that lets it compact.
//! A restart forgets the counts, and a client may then take its part of the rest.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{MutexGuard, PoisonError};
use std::time::Duration;

use coordinator::journal::Written;
use engine::env::Queue;
use engine::ids::{Offset, ProducerId, TopicPartition};
use engine::time::Instant;
use replication::Partition;

use super::blockers;
use super::writes::Writer;
use crate::broker::shard::Shard;
use crate::broker::shares::Tenant;
use crate::env::NetEnv;
use crate::wire::ErrorCode;

/// The count for all of the free space.
const WHOLE: u64 = 1 << 40;
/// The limit of one client on one broker, for records and for tombstones. The logs that the broker follows
/// bring as much for each further replica.
const HELD_MAX: u64 = WHOLE / 16;
/// The same for [`Kind::Delayed`]. The free space shrinks meanwhile, so this is 39% of it.
const DELAYED_MAX: u64 = WHOLE / 2;
/// Once all clients together have so much delayed on a broker, the transactions that they wait for are aborted.
const TOLERATED_MAX: u64 = WHOLE / 16;
/// A fuller disk counts as if it had so many bytes free.
const FREE_BYTES_MIN: u64 = 16 << 20;
/// How long records wait for a round of compaction. It may fail for reasons that are not the client's.
const ROUND_WAIT_MAX: Duration = Duration::from_secs(300);
const RELEASE_EVERY: Duration = Duration::from_secs(1);

/// Also the index of a client's sum.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Kind {
    Records,
    Tombstones,
    /// Either of them, once it waits only for the transactions of other clients. After a load those are all that were open.
    Delayed,
}

impl Kind {
    /// Requests that the client cannot do without get a little more.
    fn limit(self, is_vital: bool) -> u64 {
        let usual = if self == Kind::Delayed { DELAYED_MAX } else { HELD_MAX };
        usual + if is_vital { HELD_MAX / 2 } else { 0 }
    }
}

/// One client's writes of one kind to one partition. The older ones are released together, and the newer take their place.
struct Held {
    older: u64,
    newer: u64,
    /// The exclusive end of the older ones.
    end: Offset,
    /// Since when no transaction has held them back.
    since: Instant,
}

#[derive(Default)]
struct OfPartition {
    held: BTreeMap<(Tenant, Kind), Held>,
    /// The client of each open transaction.
    open: BTreeMap<ProducerId, Tenant>,
    /// The log's end at the last release.
    seen: Offset,
    ends: blockers::Ends,
}

/// The writes of a shard. A task releases them for as long as there are any.
#[derive(Default)]
struct Ledger(RefCell<BTreeMap<TopicPartition, OfPartition>>);

fn sums<E: NetEnv>(shard: &Shard<E>) -> MutexGuard<'_, BTreeMap<Tenant, [u64; 3]>> {
    shard.options().uncompacted.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Refuses with COORDINATOR_LOAD_IN_PROGRESS, which clients retry, while the client has to wait for compaction.
/// Tombstones stop only new state at first: a replica may be away for days.
pub(super) fn admit<E: NetEnv>(
    shard: &Shard<E>,
    writer: &Writer,
    is_vital: bool,
) -> Result<(), ErrorCode> {
    let [records, tombstones, delayed] =
        sums(shard).get(&writer.tenant).copied().unwrap_or_default();
    let fits = records < Kind::Records.limit(is_vital)
        && tombstones < Kind::Tombstones.limit(is_vital || writer.expiring == 0)
        && delayed < Kind::Delayed.limit(is_vital);
    fits.then_some(()).ok_or(ErrorCode::CoordinatorLoadInProgress)
}

/// Counts bytes that have just been written for a client.
pub(super) fn charge<E: NetEnv>(
    shard: &Shard<E>,
    id: TopicPartition,
    writer: &Writer,
    bytes: Written,
) {
    let Some(partition) = shard.0.partitions.opened(id) else { return };
    let Some(free) = partition.free_bytes().map(|free| free.max(FREE_BYTES_MIN)) else {
        return;
    };
    let (ledger, tenant) = (&shard.state::<Ledger>().0, writer.tenant);
    let mut all = ledger.borrow_mut();
    let (is_first, own) = (all.is_empty(), all.entry(id).or_default());
    own.open.extend(writer.transaction.map(|producer| (producer, tenant)));
    let tombstones = bytes.all.min(bytes.tombstones + writer.expiring as u64);
    for (kind, bytes) in [(Kind::Records, bytes.all - tombstones), (Kind::Tombstones, tombstones)] {
        if let part @ 1.. = (u128::from(bytes) * u128::from(WHOLE) / u128::from(free)) as u64 {
            own.hold(shard, &partition, (tenant, kind), part);
        }
    }
    drop(all);
    if is_first {
        shard.env().spawn(Queue::Background, release_all(shard.clone()));
    }
}

async fn release_all<E: NetEnv>(shard: Shard<E>) {
    let (env, ledger) = (shard.env(), &shard.state::<Ledger>().0);
    let mut looked = env.now();
    while !ledger.borrow().is_empty() {
        env.sleep_until(env.now().after(RELEASE_EVERY)).await;
        ledger.borrow_mut().retain(|&id, own| {
            let Some(partition) = shard.0.partitions.opened(id) else {
                own.held.iter().for_each(|(key, it)| refund(&shard, *key, it.older + it.newer));
                return false;
            };
            own.release(&shard, &partition);
            !own.held.is_empty() || !own.open.is_empty()
        });
        if env.now().since(looked) >= blockers::LOOK_EVERY {
            looked = env.now();
            abort_blockers(&shard, &mut ledger.borrow_mut());
        }
    }
}

/// Spares the partitions that have less than an even part of [`TOLERATED_MAX`].
fn abort_blockers<E: NetEnv>(shard: &Shard<E>, all: &mut BTreeMap<TopicPartition, OfPartition>) {
    let of_broker: u64 = sums(shard).values().map(|it| it[Kind::Delayed as usize]).sum();
    let (image, mut producers) = (shard.image(), BTreeSet::new());
    for (&id, own) in all {
        let Some(partition) = shard.0.partitions.opened(id).filter(Partition::is_leader) else {
            // A follower's log may be truncated.
            own.ends = blockers::Ends::default();
            continue;
        };
        let Some(old) = own.ends.old(shard.env().now(), partition.log().end()) else { continue };
        let delayed = own.held.iter().filter(|((_, kind), _)| *kind == Kind::Delayed);
        let delayed: u64 = delayed.map(|(_, it)| it.older + it.newer).sum();
        let count = image.topic_by_id(id.topic).map_or(1, |topic| topic.partitions.len());
        if of_broker >= TOLERATED_MAX && delayed >= TOLERATED_MAX / count as u64 {
            partition.log().with_producers(|all| {
                let blocking = all.open_transactions().take_while(|open| open.first < old);
                producers.extend(blocking.map(|open| open.producer));
            });
        }
    }
    if !producers.is_empty() {
        blockers::abort(shard, &producers);
    }
}

fn refund<E: NetEnv>(shard: &Shard<E>, (tenant, kind): (Tenant, Kind), part: u64) {
    let mut sums = sums(shard);
    let own = sums.get_mut(&tenant).expect("it was charged");
    own[kind as usize] -= part;
    if *own == [0; 3] {
        sums.remove(&tenant);
    }
}

impl OfPartition {
    fn hold<E: NetEnv>(
        &mut self,
        shard: &Shard<E>,
        partition: &Partition<E>,
        key @ (tenant, kind): (Tenant, Kind),
        part: u64,
    ) {
        let log = partition.log();
        let first = Held { older: part, newer: 0, end: log.end(), since: shard.env().now() };
        self.held.entry(key).and_modify(|it| it.newer += part).or_insert(first);
        let (mut sums, limit) = (sums(shard), kind.limit(false));
        let sum = &mut sums.entry(tenant).or_default()[kind as usize];
        *sum += part;
        if (limit..limit + part).contains(sum) {
            tracing::warn!(id = %log.identity(), ?kind, "a client's commits and joins wait for \
                compaction; look for a long transaction, a replica out of sync, or a full disk");
        }
    }

    fn release<E: NetEnv>(&mut self, shard: &Shard<E>, partition: &Partition<E>) {
        let (now, image, log) = (shard.env().now(), shard.image(), partition.log());
        let (id, end, stable) = (log.identity(), log.end(), partition.last_stable_offset());
        let known = image.topic_by_id(id.topic).and_then(|topic| topic.partition(id.partition));
        let are_in_sync = known.is_none_or(|it| it.isr.len() == it.replicas.len());
        let kept = Duration::from_millis(log.config().delete_retention_ms);
        let compacted = if log.is_overgrown() { log.cleaned() } else { end };
        // Where the oldest open transaction of each client begins.
        let mut oldest = BTreeMap::new();
        log.with_producers(|all| {
            self.open.retain(|producer, _| all.has_transaction(*producer));
            for open in all.open_transactions() {
                oldest.entry(self.open.get(&open.producer).copied()).or_insert(open.first);
            }
        });
        let (oldest_of_all, mut delayed) = (oldest.values().min(), Vec::new());
        let seen = std::mem::replace(&mut self.seen, end);
        let one_lasts = oldest_of_all.is_some_and(|first| *first < seen);
        self.held.retain(|&(tenant, kind), held| {
            // The log may have been truncated.
            held.end = held.end.min(end);
            let blocks = |first: Option<&Offset>| first.is_some_and(|first| *first < held.end);
            // A round takes whole segments, so a transaction also holds back the records just before it.
            let is_before =
                one_lasts && held.end > compacted && oldest.get(&Some(tenant)) != oldest_of_all;
            let is_excused = kind != Kind::Delayed
                && (blocks(oldest_of_all) || is_before)
                && !blocks(oldest.get(&Some(tenant)));
            if held.end > stable && !is_excused {
                held.since = now;
                return true;
            }
            let waited = now.since(held.since);
            let is_free = match kind {
                Kind::Records | Kind::Delayed => {
                    is_excused || held.end <= compacted || waited >= ROUND_WAIT_MAX
                }
                Kind::Tombstones => are_in_sync && waited >= kept,
            };
            if is_free {
                refund(shard, (tenant, kind), held.older);
                delayed.extend(is_excused.then_some((tenant, held.older)));
                *held = Held { older: held.newer, newer: 0, end, since: now };
            }
            held.older > 0
        });
        for (tenant, part) in delayed {
            self.hold(shard, partition, (tenant, Kind::Delayed), part);
        }
    }
}
