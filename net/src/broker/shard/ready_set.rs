//! Tells one reader, a consumer or a follower, which of its partitions have changed, on any shard.
//!
//! It works like one-shot epoll. The owner of a partition arms its watches while it reads it
//! ([`Watches::arm`]). Each partition has its own waker, so an event costs the same however many are watched.
//! The waker puts the partition on a list that the shards share. The reader therefore knows of each change
//! that was acknowledged to anybody, without asking another shard, and starts a wait without waking one.
//!
//! A waiting reader leaves its next read with the list. The first other shard with an event runs it:
//!
//! ```text
//! reader's shard   wait(read) ·············· sleeps ··············► has the batches
//! owner's shard                commit ─► waker ─► relay runs `read` ─┘ one message
//! ```

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::rc::Rc;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Wake, Waker};
use std::time::Duration;

use engine::wait::Subscription;
use futures_lite::future::{self, BoxedLocal};

use crate::broker::partitions::read;
use crate::broker::partitions::read::{Events, Ready, SlotRead};
use crate::broker::shard::Shard;
use crate::broker::shard::calls::Awaited;
use crate::env::NetEnv;
use crate::id_map::IdMap;

/// How often a reader reads all its partitions anyway. Retention and compaction raise no watch.
pub(crate) const RESCAN_EVERY: Duration = Duration::from_secs(5);

/// The class of an event. As an argument: the lowest class that counts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Urgency {
    Lazy,
    Urgent,
}

/// The reader's end. Dropping it disarms the watches on all shards.
pub(crate) struct ReadySet<E: NetEnv> {
    armed: Disarm<E>,
    /// The [`relay`] on each other shard.
    relays: RefCell<BTreeMap<usize, Awaited<E, ()>>>,
    /// Wakes the reader when its shard stops.
    _stopping: Subscription,
}

/// The owners' end.
pub(crate) struct Watcher<E: NetEnv> {
    /// The reader's shard.
    home: usize,
    /// The number of the set there.
    number: u64,
    /// Locked for a few list operations at a time, and only for this reader.
    state: Mutex<State<E>>,
}

struct State<E: NetEnv> {
    /// With their shards, in the order of their events.
    urgent: Vec<(usize, Ready)>,
    lazy: BTreeSet<Ready>,
    reader: Reader<E>,
    /// Of the reader and the relays, by shard. Each shard touches only its own.
    wakers: BTreeMap<usize, Waker>,
}

/// The waits of one set on one shard.
type SetWaits = Rc<RefCell<IdMap<Waits>>>;
type Erased = Box<dyn Any + Send>;
type Read<E> = Box<dyn FnOnce(Shard<E>, Vec<Ready>) -> BoxedLocal<Erased> + Send>;

enum Reader<E: NetEnv> {
    Awake,
    /// Without a read if no other shard watches.
    Parked(Urgency, Option<Read<E>>),
    /// This shard has had the first event, and its relay is woken.
    Claimed(usize, Read<E>),
    /// The relay runs the read.
    Reading,
    Served(Erased),
    Gone,
}

/// The armed watches on one shard, by the home and the number of their set.
#[derive(Default)]
struct Armed {
    sets: RefCell<BTreeMap<(usize, u64), SetWaits>>,
    next_number: Cell<u64>,
}

/// The waits for one partition, each class with its [`PartitionWaker`].
struct Waits {
    urgent: ([Subscription; 2], Waker),
    lazy: Option<(Subscription, Waker)>,
}

/// The watches of one set on one shard, for a series of reads.
pub(crate) struct Watches<'w, E: NetEnv> {
    watcher: &'w Arc<Watcher<E>>,
    owner: usize,
    waits: SetWaits,
}

/// Removes a set's watches from one shard when it is dropped.
struct Disarm<E: NetEnv> {
    shard: Shard<E>,
    watcher: Arc<Watcher<E>>,
}

struct PartitionWaker<E: NetEnv> {
    watcher: Arc<Watcher<E>>,
    owner: usize,
    ready: Ready,
    urgency: Urgency,
}

impl<E: NetEnv> ReadySet<E> {
    /// An empty set for a reader on `shard`.
    pub(crate) fn new(shard: &Shard<E>) -> ReadySet<E> {
        let next = &shard.state::<Armed>().next_number;
        let number = next.replace(next.get() + 1);
        let state = Mutex::new(State {
            urgent: Vec::new(),
            lazy: BTreeSet::new(),
            reader: Reader::Awake,
            wakers: BTreeMap::new(),
        });
        let watcher = Arc::new(Watcher { home: shard.index, number, state });
        let mut _stopping = Subscription::default();
        let _ = _stopping.renew(shard.phase.stopping.clone(), 1, &Waker::from(watcher.clone()));
        let armed = Disarm { shard: shard.clone(), watcher };
        ReadySet { armed, relays: RefCell::default(), _stopping }
    }

    /// The end for a read on the shard `owner`.
    pub(crate) fn watcher_on(&self, owner: usize) -> &Arc<Watcher<E>> {
        let Disarm { shard, watcher } = &self.armed;
        if owner != watcher.home {
            self.relays.borrow_mut().entry(owner).or_insert_with(|| {
                let watcher = watcher.clone();
                shard.park(owner, async move |shard| relay(shard, watcher).await)
            });
        }
        watcher
    }

    /// Gives `take` the partitions that have had an event since the last call. One may be named twice.
    pub(crate) fn take(&self, least: Urgency, mut take: impl FnMut(Ready)) {
        let mut state = self.armed.watcher.lock();
        state.urgent.drain(..).for_each(|(_, ready)| take(ready));
        if least == Urgency::Lazy {
            std::iter::from_fn(|| state.lazy.pop_first()).for_each(take);
        }
    }

    /// Waits for an event, or for `over`. If the event is on another shard, that shard takes its urgent
    /// partitions off the list and runs the read that `relayed` makes. A read that has begun is always awaited.
    pub(crate) async fn wait<T: Send + 'static, R>(
        &self,
        least: Urgency,
        over: impl Future<Output = ()>,
        relayed: impl FnOnce() -> R,
    ) -> Option<T>
    where
        R: AsyncFnOnce(&Shard<E>, &Arc<Watcher<E>>, Vec<Ready>) -> T + Send + 'static,
    {
        let Disarm { shard, watcher } = &self.armed;
        let read = (!self.relays.borrow().is_empty()).then(|| -> Read<E> {
            let (watcher, read) = (watcher.clone(), relayed());
            Box::new(move |shard, ready| {
                Box::pin(async move { Box::new(read(&shard, &watcher, ready).await) as Erased })
            })
        });
        if !watcher.lock().park(least, read) {
            return None;
        }
        let woken = |state: &mut State<E>| {
            let has_event = matches!(state.reader, Reader::Awake | Reader::Served(_));
            (has_event || shard.phase.stopping.value() > 0).then_some(())
        };
        future::or(watcher.until(watcher.home, woken), over).await;
        let served = watcher.until(watcher.home, State::unpark).await?;
        Some(*served.downcast().expect("it is the result of this read"))
    }
}

impl<E: NetEnv> Drop for ReadySet<E> {
    fn drop(&mut self) {
        self.armed.watcher.lock().reader = Reader::Gone;
    }
}

impl<E: NetEnv> Drop for Disarm<E> {
    fn drop(&mut self) {
        let Disarm { shard, watcher } = self;
        shard.state::<Armed>().sets.borrow_mut().remove(&(watcher.home, watcher.number));
        // Dropped after the lock is released.
        let _waker = watcher.lock().wakers.remove(&shard.index);
    }
}

/// Runs the reads that this shard claims, for as long as the set lives.
async fn relay<E: NetEnv>(shard: &Shard<E>, watcher: Arc<Watcher<E>>) {
    let _disarm = Disarm { shard: shard.clone(), watcher: watcher.clone() };
    let owner = shard.index;
    loop {
        let (read, ids) = watcher.until(owner, |state| state.begin_read(owner)).await;
        let result = read(shard.clone(), ids).await;
        if let reader @ Reader::Reading = &mut watcher.lock().reader {
            *reader = Reader::Served(result);
        }
        let watcher = watcher.clone();
        shard.notify(watcher.home, move || watcher.wake_on(watcher.home));
    }
}

impl<E: NetEnv> Watcher<E> {
    /// [Reads](read::read_cached) partitions of `shard`, and watches each for its next change.
    pub(crate) async fn read_cached(
        self: &Arc<Self>,
        shard: &Shard<E>,
        reads: &mut [SlotRead],
        bytes_max: usize,
    ) {
        let watches = self.on(shard);
        read::read_cached(shard.partitions(), reads, bytes_max, |ready, events| {
            watches.arm(ready, events)
        })
        .await;
    }

    /// Its watches on `shard`. Those of a set that has ended last only as long as the result.
    pub(crate) fn on<'w>(self: &'w Arc<Self>, shard: &Shard<E>) -> Watches<'w, E> {
        let mut sets = shard.state::<Armed>().sets.borrow_mut();
        let waits = match self.lock().reader {
            Reader::Gone => Rc::default(),
            _ => sets.entry((self.home, self.number)).or_default().clone(),
        };
        Watches { watcher: self, owner: shard.index, waits }
    }

    fn lock(&self) -> MutexGuard<'_, State<E>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits, on the shard `here`, until `check` gives a value.
    async fn until<T>(&self, here: usize, check: impl Fn(&mut State<E>) -> Option<T>) -> T {
        poll_fn(|cx| {
            let mut state = self.lock();
            if let Some(value) = check(&mut state) {
                return Poll::Ready(value);
            }
            state.wakers.insert(here, cx.waker().clone());
            Poll::Pending
        })
        .await
    }

    fn wake_on(&self, here: usize) {
        let waker = self.lock().wakers.remove(&here);
        waker.into_iter().for_each(Waker::wake);
    }
}

impl<E: NetEnv> Wake for Watcher<E> {
    fn wake(self: Arc<Self>) {
        self.wake_on(self.home);
    }
}

impl<E: NetEnv> Watches<'_, E> {
    /// Watches a partition, in place of its earlier watches.
    pub(crate) fn arm(&self, ready: Ready, Events { urgent, lazy }: Events) {
        let (watcher, owner) = (self.watcher, self.owner);
        let waker = |urgency| {
            Waker::from(Arc::new(PartitionWaker {
                watcher: watcher.clone(),
                owner,
                ready,
                urgency,
            }))
        };
        let mut all = self.waits.borrow_mut();
        let Waits { urgent: (subscriptions, wake), lazy: lazy_wait } =
            all.entry(ready.id).or_insert_with(|| Waits {
                urgent: (Default::default(), waker(Urgency::Urgent)),
                lazy: None,
            });
        if lazy_wait.is_some() {
            watcher.lock().lazy.remove(&ready);
        }
        let mut pairs = subscriptions.iter_mut().zip(urgent);
        if !pairs.all(|(it, (watch, value))| it.renew(watch, value, wake)) {
            subscriptions.iter_mut().for_each(Subscription::cancel);
            wake.wake_by_ref();
        }
        let Some((watch, value)) = lazy else { return *lazy_wait = None };
        let (subscription, wake) =
            lazy_wait.get_or_insert_with(|| (Subscription::default(), waker(Urgency::Lazy)));
        if !subscription.renew(watch, value, wake) {
            wake.wake_by_ref();
        }
    }
}

impl<E: NetEnv> Wake for PartitionWaker<E> {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        let waker = {
            let mut state = self.watcher.lock();
            state.on_event(self).then(|| state.wakers.remove(&self.owner)).flatten()
        };
        waker.into_iter().for_each(Waker::wake);
    }
}

impl<E: NetEnv> State<E> {
    /// Parks the reader, unless it has an event to take.
    fn park(&mut self, least: Urgency, read: Option<Read<E>>) -> bool {
        assert!(matches!(self.reader, Reader::Awake), "each wait runs to its end");
        let parks = self.urgent.is_empty() && (least == Urgency::Urgent || self.lazy.is_empty());
        if parks {
            self.reader = Reader::Parked(least, read);
        }
        parks
    }

    /// Records an event. Returns whether it ends the reader's wait.
    fn on_event(&mut self, event: &PartitionWaker<E>) -> bool {
        match event.urgency {
            Urgency::Urgent => self.urgent.push((event.owner, event.ready)),
            Urgency::Lazy => _ = self.lazy.insert(event.ready),
        }
        match std::mem::replace(&mut self.reader, Reader::Awake) {
            Reader::Parked(least, read) if event.urgency >= least => {
                if let Some(read) = read.filter(|_| event.owner != event.watcher.home) {
                    self.reader = Reader::Claimed(event.owner, read);
                }
                true
            }
            other => {
                self.reader = other;
                false
            }
        }
    }

    /// The read that `owner` has claimed, with its urgent partitions.
    fn begin_read(&mut self, owner: usize) -> Option<(Read<E>, Vec<Ready>)> {
        match std::mem::replace(&mut self.reader, Reader::Reading) {
            Reader::Claimed(by, read) if by == owner => {
                let own = self.urgent.extract_if(.., |(shard, _)| *shard == owner);
                Some((read, own.map(|(_, id)| id).collect()))
            }
            other => {
                self.reader = other;
                None
            }
        }
    }

    /// Ends the wait, with the result of a relay's read if there is one. `None`: that read still runs.
    fn unpark(&mut self) -> Option<Option<Erased>> {
        if matches!(self.reader, Reader::Reading) {
            return None;
        }
        match std::mem::replace(&mut self.reader, Reader::Awake) {
            Reader::Served(result) => Some(Some(result)),
            _ => Some(None),
        }
    }
}
