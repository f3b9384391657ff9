//! A simulated object store. Requests fail, lose their answers, take effect late, and return short or flipped bytes.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::{Rc, Weak};
use std::time::Duration;

use engine::env::Slice;
use engine::env::sim::executor::{Executor, Group};
use engine::env::sim::{Random, Sim};
use engine::wait::Watch;
use tiering::Wait;
use tiering::bucket::{Answer, Bucket, Cause, Fault, Operation};

/// So few keys in a listing that it often has several pages.
const LISTED_MAX: usize = 7;
/// The latest that a request takes effect, and the time after which a client gives up.
pub const LATE_MAX: Duration = Duration::from_secs(2);
/// The longest request while the store is well.
pub const ROUND_TRIP_MAX: Duration = Duration::from_millis(30);

thread_local! {
    /// Threads share a real bucket, and a simulation has one thread.
    static STORE: RefCell<Weak<Store>> = RefCell::default();
}

/// The behaviour of the store.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum State {
    Well,
    /// One request in so many goes wrong.
    Flaky(u64),
    /// Each request takes long.
    Slow,
    /// No request is answered.
    Down,
    Denying,
    /// Only the puts of seals fail.
    RefusingSeals,
    /// Puts are acknowledged, and nothing is stored.
    Forgetful,
    /// This broker has another bucket, in which it finds nothing.
    Hidden(i32),
    /// One request in so many fails, and only after a long time.
    FailingSlowly(u64),
    /// All requests of this [kind](Operation::kind) fail.
    Failing(usize),
}

/// The store of a run.
pub struct Store {
    executor: Executor,
    world: Group,
    random: Random,
    pub state: Cell<State>,
    pub objects: RefCell<BTreeMap<String, Slice>>,
    /// With those that were deleted.
    pub ever: RefCell<BTreeMap<String, Slice>>,
    /// The objects that arrived after their writer had given up.
    pub late: RefCell<BTreeSet<String>>,
    /// The keys that were deleted, until a checker takes them.
    pub deleted: RefCell<Vec<String>>,
    /// The gets of records.
    pub reads: Cell<u64>,
    /// A key that a copy of the cluster has put or deleted.
    pub changed_by_copy: Cell<Option<String>>,
}

/// A broker's way to the store of its thread.
#[derive(Clone, Copy, Debug)]
pub struct SimBucket {
    pub broker: i32,
    /// The broker belongs to a copy of the cluster.
    pub is_copy: bool,
}

impl Bucket for SimBucket {
    fn call(&self, operation: Operation) -> Wait<'static, Result<Answer, Fault>> {
        STORE.with_borrow(Weak::upgrade).expect("the run has a store").call(*self, operation)
    }

    fn pause(&self, time: Duration) -> Wait<'static, ()> {
        let store = STORE.with_borrow(Weak::upgrade).expect("the run has a store");
        let (over, until) = (Watch::new(0), store.executor.now().after(time));
        let waking = over.clone();
        store.executor.call_at(store.world, until, move || waking.raise(1));
        Box::pin(async move { _ = over.reach(1).await })
    }
}

impl Store {
    pub fn new(sim: &Sim, random: Random) -> Rc<Store> {
        let (objects, ever, late, deleted, reads, changed_by_copy) = Default::default();
        let (executor, world, state) =
            (sim.executor().clone(), sim.world(), Cell::new(State::Well));
        let store = Rc::new(Store {
            executor,
            world,
            random,
            state,
            objects,
            ever,
            late,
            deleted,
            reads,
            changed_by_copy,
        });
        STORE.set(Rc::downgrade(&store));
        store
    }

    fn call(
        self: Rc<Self>,
        from: SimBucket,
        operation: Operation,
    ) -> Wait<'static, Result<Answer, Fault>> {
        let is_change = matches!(operation, Operation::Put(..) | Operation::Delete(..));
        if let (true, Operation::Put(key, _) | Operation::Delete(key)) = (from.is_copy, &operation)
        {
            self.changed_by_copy.set(Some(key.clone()));
        }
        let (random, state) = (&self.random, self.state.get());
        let millis = |low, high| Duration::from_millis(random.between(low, high));
        let way_max = ROUND_TRIP_MAX.as_millis() as u64 / 2;
        let way = if state == State::Slow { millis(100, 700) } else { millis(1, way_max) };
        let is_seal = matches!(&operation, Operation::Put(key, _) if key.ends_with(".seal"));
        // When it takes effect, when it is answered, and with which fault.
        let (effect, answer, cause) = match state {
            State::Down => (random.chance(1, 4).then_some(way), LATE_MAX, Some(Cause::Unreachable)),
            State::Denying => (None, way, Some(Cause::Denied)),
            // It has been noted, and must not confuse the other checks.
            _ if from.is_copy && is_change => (None, way, Some(Cause::Denied)),
            State::Forgetful if matches!(operation, Operation::Put(..)) => (None, way, None),
            State::Hidden(broker) if broker == from.broker => {
                (None, way, matches!(operation, Operation::Get(..)).then_some(Cause::Missing))
            }
            State::Failing(kind) if kind == operation.kind() => {
                (None, way, Some(Cause::Unreachable))
            }
            State::FailingSlowly(one_in) if random.chance(1, one_in) => {
                (random.chance(1, 2).then_some(way), LATE_MAX, Some(Cause::Unreachable))
            }
            State::RefusingSeals if is_seal => (None, way, Some(Cause::Refused)),
            State::Flaky(one_in) if random.chance(1, one_in) => match random.below(4) {
                0 => (None, way, Some(Cause::Throttled)),
                1 => (None, way, Some(Cause::Denied)),
                2 => (Some(way), way * 2, Some(Cause::Unreachable)),
                _ => {
                    (Some(millis(100, LATE_MAX.as_millis() as u64)), way, Some(Cause::Unreachable))
                }
            },
            _ => (Some(way), way * 2, None),
        };
        let is_garbled = matches!(state, State::Flaky(one_in) if random.chance(1, one_in));
        let (outcome, is_answered, now) =
            (Rc::new(Cell::new(None)), Watch::new(0), self.executor.now());
        if let Some(after) = effect {
            let (store, outcome) = (Rc::downgrade(&self), outcome.clone());
            self.executor.call_at(self.world, now.after(after), move || {
                // Its writer may also have left, after a second attempt beside this one.
                let is_late = after > answer || Rc::strong_count(&outcome) == 1;
                outcome.set(store.upgrade().map(|it| it.apply(operation, is_late, is_garbled)));
            });
        }
        let waking = is_answered.clone();
        self.executor.call_at(self.world, now.after(answer), move || waking.raise(1));
        Box::pin(async move {
            _ = is_answered.reach(1).await;
            let failed =
                cause.map(|cause| Err(Fault::new(cause, format!("the store is {state:?}"))));
            let done = || effect.map_or(Some(Ok(Answer::default())), |_| outcome.take());
            failed.or_else(done).expect("it has taken effect")
        })
    }

    fn apply(
        &self,
        operation: Operation,
        is_late: bool,
        is_garbled: bool,
    ) -> Result<Answer, Fault> {
        let (mut objects, mut answer) = (self.objects.borrow_mut(), Answer::default());
        match operation {
            Operation::Put(key, bytes) => {
                self.late.borrow_mut().extend(is_late.then(|| key.clone()));
                self.ever.borrow_mut().insert(key.clone(), bytes.clone());
                objects.insert(key, bytes);
            }
            Operation::Get(key, range) => {
                let missing = || Fault::new(Cause::Missing, format!("{key} is missing"));
                let bytes = objects.get(&key).ok_or_else(missing)?;
                let range = range.map_or(0..bytes.len(), |it| it.start as usize..it.end as usize);
                answer.bytes = bytes.get(range).ok_or_else(missing)?.to_vec();
                self.reads.update(|count| count + u64::from(key.ends_with(".log")));
                let at = self.random.below(answer.bytes.len() as u64) as usize;
                match is_garbled {
                    true if self.random.chance(1, 3) => answer.bytes.truncate(at),
                    true => answer.bytes[at] ^= 1 << self.random.below(8),
                    false => {}
                }
            }
            Operation::List(prefix, after) => {
                let from = objects.range(prefix.clone().max(after.clone())..).map(|it| it.0);
                let mut keys =
                    from.filter(|key| **key > after).take_while(|key| key.starts_with(&prefix));
                answer.keys = keys.by_ref().take(LISTED_MAX).cloned().collect();
                answer.has_more = keys.next().is_some();
            }
            Operation::Delete(key) => {
                objects.remove(&key);
                self.deleted.borrow_mut().push(key);
            }
        }
        Ok(answer)
    }
}
