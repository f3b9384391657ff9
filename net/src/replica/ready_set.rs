//! Watches thousands of partitions for one waiting task, which revisits only those that changed.
//! Each partition has its own waker that identifies it, so the cost of an event does not depend on
//! their number. One future over all partitions would start over with each event.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, Wake, Waker};

use engine::ids::TopicPartition;
use engine::wait::{self, Watch};

/// A set of partitions, each with its awaited event.
#[derive(Default)]
pub struct ReadySet {
    watched: BTreeMap<TopicPartition, Pin<Box<dyn Future<Output = ()>>>>,
    rung: Arc<Rung>,
}

/// Wakers may cross threads, but these never leave their shard, so the lock is never contended.
#[derive(Default)]
struct Rung(Mutex<Heard>);

#[derive(Default)]
struct Heard {
    ids: Vec<TopicPartition>,
    /// Wakes the task that waits for the next event.
    waiter: Option<Waker>,
}

/// The waker of one partition.
struct Bell {
    id: TopicPartition,
    rung: Arc<Rung>,
}

impl Rung {
    fn with<T>(&self, act: impl FnOnce(&mut Heard) -> T) -> T {
        act(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    fn ring(&self, id: TopicPartition) {
        let waiter = self.with(|heard| {
            heard.ids.push(id);
            heard.waiter.take()
        });
        waiter.into_iter().for_each(Waker::wake);
    }
}

impl Wake for Bell {
    fn wake(self: Arc<Self>) {
        self.rung.ring(self.id);
    }
}

impl ReadySet {
    /// Watches a partition until one of `watches` has reached its value or is closed; `None`: it is
    /// ready already. Replaces the partition's earlier watches.
    pub fn post<const N: usize>(&mut self, id: TopicPartition, watches: Option<[(Watch, u64); N]>) {
        let Some(watches) = watches else {
            self.watched.remove(&id);
            return self.rung.ring(id);
        };
        let mut watching = Box::pin(async move { wait::any(&watches).await });
        let bell = Waker::from(Arc::new(Bell { id, rung: self.rung.clone() }));
        match watching.as_mut().poll(&mut Context::from_waker(&bell)) {
            Poll::Pending => drop(self.watched.insert(id, watching)),
            Poll::Ready(()) => {
                self.watched.remove(&id);
                self.rung.ring(id);
            }
        }
    }

    /// The partitions that became ready since the last call. They are no longer watched.
    pub fn take(&mut self) -> Vec<TopicPartition> {
        let ids = self.rung.with(|heard| std::mem::take(&mut heard.ids));
        ids.iter().for_each(|id| drop(self.watched.remove(id)));
        ids
    }

    /// Waits until a partition is ready.
    pub fn heard(&self) -> impl Future<Output = ()> + use<> {
        let rung = self.rung.clone();
        poll_fn(move |cx| {
            rung.with(|heard| match heard.ids.is_empty() {
                true => {
                    heard.waiter = Some(cx.waker().clone());
                    Poll::Pending
                }
                false => Poll::Ready(()),
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use engine::ids::{PartitionIndex, TopicId};

    use super::*;

    fn id(number: i32) -> TopicPartition {
        TopicPartition { topic: TopicId::random(1, 2), partition: PartitionIndex(number) }
    }

    fn is_heard(ready_set: &ReadySet) -> bool {
        let mut heard = std::pin::pin!(ready_set.heard());
        heard.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_ready()
    }

    #[test]
    fn only_those_with_news_are_named() {
        let (grows, rises): (Vec<_>, Vec<_>) =
            (0..9).map(|_| (Watch::new(5), Watch::new(3))).unzip();
        let watches = |at: usize| Some([(grows[at].clone(), 6), (rises[at].clone(), 4)]);
        let mut ready_set = ReadySet::default();
        (0..8).for_each(|at| ready_set.post(id(at as i32), watches(at)));
        assert!(!is_heard(&ready_set) && ready_set.take().is_empty());
        grows[2].raise(7);
        rises[4].raise(4);
        rises[6].close();
        assert!(is_heard(&ready_set));
        assert_eq!(ready_set.take(), [2, 4, 6].map(id));
        // Once only, until they are watched again.
        grows[2].raise(9);
        assert!(!is_heard(&ready_set) && ready_set.take().is_empty());
        ready_set.post(id(2), watches(2));
        assert_eq!(ready_set.take(), [id(2)], "it has grown since");
        ready_set.post::<2>(id(8), None);
        assert_eq!(ready_set.take(), [id(8)]);
    }

    #[test]
    fn one_that_waits_is_woken() {
        struct Counts(std::sync::atomic::AtomicUsize);
        impl Wake for Counts {
            fn wake(self: Arc<Self>) {
                self.0.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
            }
        }
        let counts = Arc::new(Counts(0.into()));
        let waker = Waker::from(counts.clone());
        let (grows, mut ready_set) = (Watch::new(0), ReadySet::default());
        ready_set.post(id(0), Some([(grows.clone(), 1), (Watch::new(0), 1)]));
        let mut heard = std::pin::pin!(ready_set.heard());
        let mut cx = Context::from_waker(&waker);
        assert!(heard.as_mut().poll(&mut cx).is_pending());
        grows.raise(1);
        assert_eq!(counts.0.load(std::sync::atomic::Ordering::Relaxed), 1);
        assert!(heard.as_mut().poll(&mut cx).is_ready());
    }
}
