//! A capacity that keys share, with a small reserve above it.
//!
//! Any key may take all of the capacity. Beyond it, a key that holds little still gets some of the reserve, so
//! a full pool does not lock the others out. A [`Pool`] releases a charge when it is dropped. A [`CountedPool`]
//! is for state that ends elsewhere, by expiry or failover, and is counted from time to time.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::weak_map::WeakMap;

/// The reserve of a pool. It is small, because the machine must have room for it beside the capacity.
pub(crate) const fn reserve_of(capacity: usize) -> usize {
    capacity / 8
}

/// The most that one key gets of the reserve. It takes four keys to use it up.
const fn part_of_reserve(capacity: usize) -> usize {
    reserve_of(capacity) / 4
}

/// A pool for all threads. Threads that charge at the same moment may each exceed it by their charge.
#[derive(Debug)]
pub struct Pool<K> {
    totals: Arc<Totals>,
    shares: WeakMap<K, Share>,
}

#[derive(Debug, Default)]
struct Totals {
    capacity: AtomicUsize,
    /// The charges to the capacity. Those that cannot be refused may exceed it.
    main: AtomicUsize,
    reserve: AtomicUsize,
}

/// One key's use of a pool.
#[derive(Debug)]
pub struct Share {
    totals: Arc<Totals>,
    held: AtomicUsize,
}

/// The units of one charge, by where they count. Its owner must [resize](Share::resize) it to 0 in the end.
#[derive(Debug, Default)]
pub struct Units {
    main: usize,
    reserve: usize,
}

/// Units that count until this is dropped.
#[derive(Debug)]
pub struct Charge(Arc<Share>, Units);

impl<K: Ord> Pool<K> {
    /// An empty pool.
    pub fn new(capacity: usize) -> Pool<K> {
        let totals = Totals { capacity: capacity.into(), ..Totals::default() };
        Pool { totals: Arc::new(totals), shares: WeakMap::default() }
    }

    /// Its capacity, without the reserve.
    pub fn capacity(&self) -> usize {
        self.totals.capacity.load(Relaxed)
    }

    /// Changes the capacity. Charges beyond it stay.
    pub fn set_capacity(&self, capacity: usize) {
        self.totals.capacity.store(capacity, Relaxed);
    }

    /// The units of all charges.
    pub fn held(&self) -> usize {
        self.totals.held()
    }

    /// The use of a key.
    pub fn share(&self, key: K) -> Arc<Share> {
        self.shares.or_insert_with(key, || Share { totals: self.totals.clone(), held: 0.into() })
    }
}

impl Totals {
    fn held(&self) -> usize {
        self.main.load(Relaxed) + self.reserve.load(Relaxed)
    }
}

impl Share {
    /// The capacity of its pool.
    pub fn capacity(&self) -> usize {
        self.totals.capacity.load(Relaxed)
    }

    /// The units that this key holds.
    pub fn held(&self) -> usize {
        self.held.load(Relaxed)
    }

    /// The units that all keys hold.
    pub fn held_by_all(&self) -> usize {
        self.totals.held()
    }

    /// The units that this key may still take.
    pub fn left(&self) -> usize {
        self.left_of_capacity().max(self.left_of_reserve())
    }

    fn left_of_capacity(&self) -> usize {
        self.capacity().saturating_sub(self.totals.main.load(Relaxed))
    }

    fn left_of_reserve(&self) -> usize {
        let capacity = self.capacity();
        let own = part_of_reserve(capacity).saturating_sub(self.held());
        own.min(reserve_of(capacity).saturating_sub(self.totals.reserve.load(Relaxed)))
    }

    /// Charges `count` units, whether or not they are [left](Share::left).
    pub fn charge(self: Arc<Share>, count: usize) -> Charge {
        let mut units = Units::default();
        self.resize(&mut units, count);
        Charge(self, units)
    }

    /// Changes a charge of this key to `count` units, whether or not they are [left](Share::left).
    pub fn resize(&self, units: &mut Units, count: usize) {
        let before = units.count();
        if count > before {
            let more = count - before;
            if more > self.left_of_capacity() && more <= self.left_of_reserve() {
                units.reserve += more;
                self.totals.reserve.fetch_add(more, Relaxed);
            } else {
                units.main += more;
                self.totals.main.fetch_add(more, Relaxed);
            }
            self.held.fetch_add(more, Relaxed);
        } else if count < before {
            let fewer = before - count;
            let of_reserve = fewer.min(units.reserve);
            if of_reserve > 0 {
                units.reserve -= of_reserve;
                self.totals.reserve.fetch_sub(of_reserve, Relaxed);
            }
            units.main -= fewer - of_reserve;
            self.totals.main.fetch_sub(fewer - of_reserve, Relaxed);
            self.held.fetch_sub(fewer, Relaxed);
        }
    }
}

impl Units {
    /// How many they are.
    pub fn count(&self) -> usize {
        self.main + self.reserve
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.0.resize(&mut self.1, 0);
    }
}

/// A pool whose use is the last count plus the charges since. It is counted in *parts*, such as shards.
#[derive(Debug)]
pub struct CountedPool<K> {
    capacity: usize,
    counts: Mutex<Counts<K>>,
}

#[derive(Debug)]
struct Counts<K> {
    parts: Vec<Part>,
    /// The sums over the parts.
    counted: usize,
    charged: usize,
    /// The units that keys have taken of the reserve. State that nobody could refuse, such as a follower's, takes none.
    of_reserve: BTreeMap<Option<K>, usize>,
    of_reserve_sum: usize,
}

#[derive(Clone, Copy, Debug, Default)]
struct Part {
    counted: usize,
    charged: usize,
}

/// A refusal by a [`CountedPool`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Full {
    /// Charges may be estimates from above, and the next count may find room.
    ByCharges,
    /// The last count has left no room.
    ByCount,
}

impl<K: Ord> CountedPool<K> {
    /// An empty pool that is counted in so many parts.
    pub fn new(capacity: usize, parts: usize) -> CountedPool<K> {
        let parts = vec![Part::default(); parts];
        let of_reserve = BTreeMap::new();
        let counts = Counts { parts, counted: 0, charged: 0, of_reserve, of_reserve_sum: 0 };
        CountedPool { capacity, counts: Mutex::new(counts) }
    }

    fn lock(&self) -> MutexGuard<'_, Counts<K>> {
        self.counts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Its capacity, without the reserve.
    pub fn capacity(&self) -> usize {
        self.capacity
    }

    /// The units in use.
    pub fn held(&self) -> usize {
        let counts = self.lock();
        counts.counted + counts.charged
    }

    /// Charges `units` to a key. Without a key they may take all of the reserve: that is for work which
    /// lets earlier state go on, such as a known producer's next transaction.
    pub fn take(&self, part: usize, key: Option<K>, units: usize) -> Result<(), Full> {
        let mut counts = self.lock();
        if counts.counted + counts.charged + units > self.capacity {
            let reserve = reserve_of(self.capacity);
            let (limit, own_max) = match key {
                Some(_) => (self.capacity, part_of_reserve(self.capacity)),
                None => (self.capacity + reserve, reserve),
            };
            let own = counts.of_reserve.get(&key).map_or(units, |it| it + units);
            if own > own_max || counts.of_reserve_sum + units > reserve {
                let is_counted = counts.counted + units > limit;
                return Err(if is_counted { Full::ByCount } else { Full::ByCharges });
            }
            counts.of_reserve.insert(key, own);
            counts.of_reserve_sum += units;
        }
        counts.parts[part].charged += units;
        counts.charged += units;
        Ok(())
    }

    /// The charges of a part that a count will include if it begins now.
    pub fn charged(&self, part: usize) -> usize {
        self.lock().parts[part].charged
    }

    /// Replaces a part's last count, and the charges that the new one `includes`. Keys get back as much of the
    /// reserve as is free again.
    pub fn recount(&self, part: usize, counted: usize, includes: usize) {
        let counts = &mut *self.lock();
        let before = counts.parts[part];
        let includes = includes.min(before.charged);
        counts.parts[part] = Part { counted, charged: before.charged - includes };
        counts.counted = counts.counted - before.counted + counted;
        counts.charged -= includes;
        let excess = (counts.counted + counts.charged).saturating_sub(self.capacity);
        let taken = counts.of_reserve_sum;
        if excess < taken {
            counts.of_reserve.retain(|_, own| {
                *own = (*own as u128 * excess as u128 / taken as u128) as usize;
                *own > 0
            });
            counts.of_reserve_sum = counts.of_reserve.values().sum();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use engine::env::sim::{Random, Stream};

    #[test]
    fn a_lone_key_gets_the_capacity_and_four_others_the_reserve() {
        let (pool, mut charges) = (Pool::new(320), Vec::new());
        let left = [1, 1, 2, 2, 3, 4, 5, 6].map(|key| {
            let left = pool.share(key).left();
            charges.push(pool.share(key).charge(left));
            left
        });
        assert_eq!(left, [320, 0, 10, 0, 10, 10, 10, 0]);
        drop(charges);
        assert_eq!((pool.held(), pool.share(6).left()), (0, 320));
    }

    #[test]
    fn a_key_far_beyond_the_capacity_leaves_the_reserve_alone() {
        let pool = Pool::new(320);
        let _all = pool.share(1).charge(10_000);
        assert_eq!([1, 2].map(|key| pool.share(key).left()), [0, 10]);
    }

    #[test]
    fn charges_within_what_is_left_stay_below_the_ceiling() {
        let (pool, random) = (Pool::new(3_200), Random::new(0, Stream::Workload, 0));
        let mut charges = Vec::from_iter((0..40).map(|at| pool.share(at % 8).charge(0)));
        for _ in 0..10_000 {
            let Charge(share, units) = &mut charges[random.next() as usize % 40];
            let most = units.count() + share.left();
            share.resize(units, most.min(random.next() as usize % 400));
            assert_eq!(pool.held(), charges.iter().map(|it| it.1.count()).sum::<usize>());
            assert!(pool.held() <= 3_600);
        }
    }

    #[test]
    fn a_count_far_beyond_the_capacity_leaves_the_reserve_alone() {
        let pool = CountedPool::new(320, 1);
        pool.recount(0, 1_000, 0);
        assert_eq!([1, 2, 3, 4, 5].map(|key| fill(&pool, Some(key))), [10, 10, 10, 10, 0]);
        pool.recount(0, 1_040, 40);
        assert_eq!(fill(&pool, Some(5)), 0);
    }

    fn fill(pool: &CountedPool<u8>, key: Option<u8>) -> usize {
        (0..).take_while(|_| pool.take(0, key, 1).is_ok()).count()
    }

    #[test]
    fn a_counted_pool_has_the_same_reserve() {
        let pool = CountedPool::new(320, 2);
        assert_eq!(
            [Some(1), Some(2), Some(2), None, Some(3)].map(|key| fill(&pool, key)),
            [330, 10, 0, 20, 0]
        );
        assert_eq!(pool.take(0, Some(1), 1), Err(Full::ByCharges));
        pool.recount(0, 360, pool.charged(0));
        assert_eq!(pool.take(0, Some(1), 1), Err(Full::ByCount));
        pool.recount(0, 300, 0);
        assert_eq!(fill(&pool, Some(1)), 30);
    }

    #[test]
    fn a_count_keeps_later_charges_and_the_other_parts() {
        let pool = CountedPool::new(320, 2);
        assert_eq!([0, 1].map(|part| pool.take(part, Some(1), 100)), [Ok(()); 2]);
        let includes = pool.charged(0);
        assert_eq!(pool.take(0, Some(1), 7), Ok(()));
        pool.recount(0, 40, includes);
        assert_eq!(pool.held(), 147);
    }

    #[test]
    fn state_that_comes_and_goes_uses_up_no_reserve() {
        let pool = CountedPool::new(320, 1);
        pool.recount(0, 320, 0);
        for _ in 0..100 {
            assert_eq!(pool.take(0, Some(1), 8), Ok(()));
            pool.recount(0, 320, pool.charged(0));
        }
    }
}
