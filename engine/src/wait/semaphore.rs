//! A semaphore that is fair between keys.
//!
//! Waiters are served round robin by key, and in order within a key. A key that is alone gets all permits.
//! A few more are in reserve for keys that hold none, so one key's long jobs do not stop the others.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Poll, Waker};

use crate::env::Env;

/// The semaphore. Cloning shares it; it lives on one shard.
#[derive_where::derive_where(Clone)]
pub struct FairSemaphore<K>(Rc<RefCell<State<K>>>);

struct State<K> {
    permits: usize,
    reserve: usize,
    held: usize,
    /// The keys that hold or await a permit.
    keys: BTreeMap<K, OfKey>,
    /// The keys that wait, in the order in which they are served.
    rotation: BTreeMap<u64, K>,
    /// The last number given to a waiter or to an entry of the rotation.
    sequence: u64,
}

#[derive(Default)]
struct OfKey {
    held: usize,
    waiters: BTreeMap<u64, Waker>,
    /// Its entry in the rotation, while it has waiters.
    position: u64,
}

/// A permit. It is released when it is dropped.
pub struct Permit<K: Ord + Copy> {
    of: FairSemaphore<K>,
    key: K,
    /// Its number among the waiters, until it is granted.
    waiter: u64,
}

impl<K: Ord + Copy> FairSemaphore<K> {
    /// A semaphore with so many `permits`, at least 1, and `reserve` more for keys that hold none.
    pub fn new(permits: usize, reserve: usize) -> FairSemaphore<K> {
        assert!(permits > 0, "a waiter must get its permit in the end");
        let (keys, rotation) = Default::default();
        let state = State { permits, reserve, held: 0, keys, rotation, sequence: 0 };
        FairSemaphore(Rc::new(RefCell::new(state)))
    }

    /// Whether no permit is held or awaited.
    pub fn is_idle(&self) -> bool {
        self.0.borrow().keys.is_empty()
    }

    /// Waits for a permit. A caller that stops waiting loses its position.
    pub async fn acquire(&self, key: K) -> Permit<K> {
        let permit = Permit { of: self.clone(), key, waiter: self.0.borrow_mut().enter(key) };
        poll_fn(|context| {
            let mut state = self.0.borrow_mut();
            match state.of_key(key).waiters.get_mut(&permit.waiter) {
                Some(waker) => waker.clone_from(context.waker()),
                None => return Poll::Ready(()),
            }
            Poll::Pending
        })
        .await;
        permit
    }
}

impl<K: Ord + Copy> State<K> {
    fn of_key(&mut self, key: K) -> &mut OfKey {
        self.keys.entry(key).or_default()
    }

    /// Whether a key that holds `own` permits may take one more.
    fn has_permit(&self, own: usize) -> bool {
        self.held < self.permits + if own == 0 { self.reserve } else { 0 }
    }

    /// Takes a permit or joins the waiters, and returns the caller's number. No waiter is overtaken: one that
    /// could have had this permit would have got it at the last release.
    fn enter(&mut self, key: K) -> u64 {
        self.sequence += 1;
        let number = self.sequence;
        let own = self.of_key(key).held;
        if self.has_permit(own) {
            self.of_key(key).held += 1;
            self.held += 1;
            return number;
        }
        let of_key = self.of_key(key);
        of_key.waiters.insert(number, Waker::noop().clone());
        if of_key.waiters.len() == 1 {
            of_key.position = number;
            self.rotation.insert(number, key);
        }
        number
    }

    /// Releases a permit or withdraws its waiter. Returns the wakers of the waiters that get permits: a key that
    /// has released its last one may take from the reserve as well.
    fn leave(&mut self, key: K, waiter: u64) -> [Option<Waker>; 2] {
        let of_key = self.keys.get_mut(&key).expect("a key outlives its permits");
        if of_key.waiters.remove(&waiter).is_none() {
            of_key.held -= 1;
            self.held -= 1;
        } else if of_key.waiters.is_empty() {
            self.rotation.remove(&of_key.position);
        }
        if of_key.held == 0 && of_key.waiters.is_empty() {
            self.keys.remove(&key);
        }
        [self.grant(), self.grant()]
    }

    /// Gives a permit to the next key that may have one, which moves to the end of the rotation.
    fn grant(&mut self) -> Option<Waker> {
        if !self.has_permit(0) {
            return None;
        }
        // Only keys that hold a permit are skipped, so the search is short.
        let is_next = |(_, key): &(&u64, &K)| self.has_permit(self.keys[*key].held);
        let (&position, &key) = self.rotation.iter().find(is_next)?;
        self.rotation.remove(&position);
        self.held += 1;
        self.sequence += 1;
        let position = self.sequence;
        let of_key = self.of_key(key);
        of_key.held += 1;
        let (_, waker) = of_key.waiters.pop_first().expect("a key in the rotation waits");
        if !of_key.waiters.is_empty() {
            of_key.position = position;
            self.rotation.insert(position, key);
        }
        Some(waker)
    }
}

impl<K: Ord + Copy + 'static> Permit<K> {
    /// Spends the permit on work for a blocking thread, like [`super::SemaphorePermit::spawn_blocking`].
    pub async fn spawn_blocking<E: Env, T: Send + 'static>(
        self,
        env: &E,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        super::spawn_blocking_holding(env, self, work).await
    }
}

impl<K: Ord + Copy> Drop for Permit<K> {
    fn drop(&mut self) {
        let next = self.of.0.borrow_mut().leave(self.key, self.waiter);
        next.into_iter().flatten().for_each(Waker::wake);
    }
}

#[cfg(test)]
mod tests {
    use std::pin::Pin;

    use futures_lite::future::{block_on, poll_once};

    use super::*;
    use crate::env::sim::{Random, Stream};

    type Waiting<'s> = (u64, Pin<Box<dyn Future<Output = Permit<u64>> + 's>>);

    /// Polls the waiters, and moves those that have their permits to `held`.
    fn collect(waiting: &mut Vec<Waiting<'_>>, held: &mut Vec<Permit<u64>>) {
        waiting.retain_mut(|(_, one)| block_on(poll_once(one)).map(|it| held.push(it)).is_none());
    }

    fn ask<'s>(semaphore: &'s FairSemaphore<u64>, keys: &[u64]) -> Vec<Waiting<'s>> {
        keys.iter().map(|&key| (key, Box::pin(semaphore.acquire(key)) as _)).collect()
    }

    #[test]
    fn keys_are_served_round_robin() {
        let (semaphore, mut held) = (FairSemaphore::new(1, 0), Vec::new());
        let mut waiting = ask(&semaphore, &[1, 1, 1, 1, 2, 2, 3]);
        let order = std::iter::from_fn(|| {
            collect(&mut waiting, &mut held);
            held.pop().map(|permit| permit.key)
        });
        assert_eq!(Vec::from_iter(order), [1, 1, 2, 3, 1, 2, 1]);
        assert!(semaphore.is_idle());
    }

    #[test]
    fn a_lone_key_gets_all_permits_and_others_one_of_the_reserve() {
        let (semaphore, mut held) = (FairSemaphore::new(3, 2), Vec::new());
        let mut waiting = ask(&semaphore, &[1, 1, 1, 1, 2, 2, 3, 4]);
        collect(&mut waiting, &mut held);
        assert_eq!(Vec::from_iter(held.iter().map(|it| it.key)), [1, 1, 1, 2, 3]);
    }

    #[test]
    fn no_permit_is_lost_or_left_unused() {
        let (random, semaphore) = (Random::new(0, Stream::Workload, 0), FairSemaphore::new(3, 2));
        let (mut waiting, mut held) = (Vec::new(), Vec::new());
        let index = |len: usize| random.next() as usize % len;
        for _ in 0..10_000 {
            // A waiter may leave after a release has granted its permit, and before its next poll.
            for _ in 0..2 {
                match index(5) {
                    0 if !waiting.is_empty() => drop(waiting.remove(index(waiting.len()))),
                    1 | 2 if !held.is_empty() => drop(held.remove(index(held.len()))),
                    _ => waiting.extend(ask(&semaphore, &[index(7) as u64])),
                }
            }
            collect(&mut waiting, &mut held);
            let holds = |key| held.iter().any(|it: &Permit<u64>| it.key == key);
            assert!(held.len() <= 5 && held.len() == semaphore.0.borrow().held);
            assert!(waiting.iter().all(|(key, _)| held.len() >= if holds(*key) { 3 } else { 5 }));
        }
        drop((waiting, held));
        assert!(semaphore.is_idle() && semaphore.0.borrow().rotation.is_empty());
    }
}
