//! Calls between the shards of a process: one message there, one back. The caller groups its work
//! by shard. Each ordered pair has two bounded FIFO lanes, one for calls and one for answers, so a
//! slow call never holds back an answer.
//!
//! When the caller stops waiting, the other shard forgets the call too. A call that only waits
//! there ends at once ([`Answering::forgotten`]).
//!
//! A full lane never blocks a task that holds a resource. Messages that do not fit stay in the
//! sender's outbox, which a pump empties. Admission bounds the outbox: meanwhile a connection starts a
//! request only if it has no other ([`Mesh::is_congested`]), and each makes one call per shard.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Poll, Waker};

use engine::env::Queue;
use engine::wait::Watch;

use crate::env::{LaneReceive, LaneSend, NetEnv, Refused};

/// The queue of the tasks that serve the lanes. They work for all clients, so they must not wait in line
/// like one connection.
const LANES: Queue = Queue::Storage;

/// Crosses a lane: a call or an answer, with the number under which the answer is awaited.
pub struct Numbered<T> {
    number: u64,
    /// `None`: the caller no longer waits for the answer.
    value: Option<T>,
}

/// The ends of all lanes of one shard. Index: the other shard; `None` at its own.
pub struct Ends<E: NetEnv, C: Send + 'static, A: Send + 'static> {
    /// Calls to and from the others.
    pub calls: crate::env::LaneEnds<E, Numbered<C>>,
    /// Answers to and from the others.
    pub answers: crate::env::LaneEnds<E, Numbered<A>>,
}

/// One shard's view of the mesh. Cloning shares it.
pub struct Mesh<E: NetEnv, C: Send + 'static, A: Send + 'static>(Rc<Inner<E, C, A>>);

impl<E: NetEnv, C: Send + 'static, A: Send + 'static> Clone for Mesh<E, C, A> {
    fn clone(&self) -> Self {
        Mesh(self.0.clone())
    }
}

struct Inner<E: NetEnv, C: Send + 'static, A: Send + 'static> {
    calls: Vec<Option<Outbox<E, C>>>,
    answers: Vec<Option<Outbox<E, A>>>,
    waiting: RefCell<BTreeMap<u64, Rc<OpenCall<A>>>>,
    next: Cell<u64>,
    /// How many outboxes of calls are being pumped.
    congested: Rc<Cell<usize>>,
    /// Calls of others that can be forgotten, by the shard that made them and their number.
    forgettable: RefCell<BTreeMap<(usize, u64), Watch>>,
}

struct Outbox<E: NetEnv, T: Send + 'static> {
    lane: E::LaneTx<Numbered<T>>,
    waiting: RefCell<VecDeque<Numbered<T>>>,
    pumping: Cell<bool>,
    /// Counts this outbox while it is being pumped.
    pumped: Rc<Cell<usize>>,
}

struct OpenCall<A> {
    answer: RefCell<Option<A>>,
    waker: RefCell<Option<Waker>>,
}

/// An answer on its way.
pub struct Awaited<E: NetEnv, C: Send + 'static, A: Send + 'static> {
    mesh: Mesh<E, C, A>,
    to: usize,
    number: u64,
    slot: Rc<OpenCall<A>>,
}

impl<E: NetEnv, C: Send + 'static, A: Send + 'static> Mesh<E, C, A> {
    /// Takes over the ends of one shard. `serve` gets each sender's calls in the order sent, so its
    /// work up to the first wait happens in that order. The sender's next call is served when the
    /// returned future is ready.
    pub fn start<F>(
        env: &E,
        ends: Ends<E, C, A>,
        serve: impl Fn(usize, C, Answering<E, C, A>) -> F + Clone + 'static,
    ) -> Mesh<E, C, A>
    where
        F: Future<Output = ()> + 'static,
    {
        let Ends { calls, answers } = ends;
        let (congested, answering) = (Rc::default(), Rc::default());
        let mesh = Mesh(Rc::new(Inner {
            calls: calls.to.into_iter().map(|lane| Some(Outbox::new(lane?, &congested))).collect(),
            answers: answers
                .to
                .into_iter()
                .map(|lane| Some(Outbox::new(lane?, &answering)))
                .collect(),
            congested,
            waiting: RefCell::new(BTreeMap::new()),
            next: Cell::new(0),
            forgettable: RefCell::default(),
        }));
        for (from, lane) in calls.from.into_iter().enumerate() {
            let Some(lane) = lane else { continue };
            let (mesh, serve, env2) = (mesh.clone(), serve.clone(), env.clone());
            env.spawn(LANES, async move {
                while let Some(Numbered { number, value }) = lane.recv().await {
                    let Some(value) = value else {
                        let call = mesh.0.forgettable.borrow_mut().remove(&(from, number));
                        if let Some(call) = call {
                            call.raise(1);
                        }
                        continue;
                    };
                    let answering =
                        Answering { env: env2.clone(), mesh: mesh.clone(), to: from, number };
                    serve(from, value, answering).await;
                    env2.maybe_yield().await;
                }
            });
        }
        for lane in answers.from.into_iter().flatten() {
            let mesh = mesh.clone();
            env.spawn(LANES, async move {
                while let Some(Numbered { number, value }) = lane.recv().await {
                    mesh.on_answer(number, value.expect("answers are never empty"));
                }
            });
        }
        mesh
    }

    /// Sends a call to another shard, now; the answer can be awaited later.
    pub fn call(&self, env: &E, to: usize, call: C) -> Awaited<E, C, A> {
        let number = self.0.next.get();
        self.0.next.set(number + 1);
        let slot = Rc::new(OpenCall { answer: RefCell::new(None), waker: RefCell::new(None) });
        self.0.waiting.borrow_mut().insert(number, slot.clone());
        let numbered = Numbered { number, value: Some(call) };
        let mesh = self.clone();
        Outbox::send(env, &self.0.calls, to, numbered, move || mesh.0.clone(), |i| &i.calls);
        Awaited { mesh: self.clone(), to, number, slot }
    }

    /// Sends a call that the other shard does not answer.
    pub(crate) fn notify(&self, env: &E, to: usize, call: C) {
        let number = self.0.next.replace(self.0.next.get() + 1);
        let numbered = Numbered { number, value: Some(call) };
        Outbox::send(env, &self.0.calls, to, numbered, || self.0.clone(), |i| &i.calls);
    }

    /// Calls of others that are served and can be forgotten.
    pub fn forgettable(&self) -> usize {
        self.0.forgettable.borrow().len()
    }

    /// Whether calls wait because the lane to another shard is full.
    pub fn is_congested(&self) -> bool {
        self.0.congested.get() > 0
    }

    /// Calls whose answers are still awaited.
    pub fn outstanding(&self) -> usize {
        self.0.waiting.borrow().len()
    }

    fn on_answer(&self, number: u64, answer: A) {
        // No caller waits if the connection has closed meanwhile.
        let Some(slot) = self.0.waiting.borrow_mut().remove(&number) else { return };
        *slot.answer.borrow_mut() = Some(answer);
        if let Some(waker) = slot.waker.take() {
            waker.wake();
        }
    }
}

impl<E: NetEnv, T: Send + 'static> Outbox<E, T> {
    fn new(lane: E::LaneTx<Numbered<T>>, pumped: &Rc<Cell<usize>>) -> Outbox<E, T> {
        Outbox {
            lane,
            waiting: RefCell::default(),
            pumping: Cell::new(false),
            pumped: pumped.clone(),
        }
    }

    /// Signals that the caller no longer waits. If the lane is full, the signal goes ahead of the next call:
    /// a destructor cannot start a task.
    fn forget(&self, number: u64) {
        let numbered = Numbered { number, value: None };
        if self.pumping.get() {
            self.waiting.borrow_mut().push_back(numbered);
        } else if let Err(Refused::Full(numbered)) = self.lane.try_send(numbered) {
            self.waiting.borrow_mut().push_back(numbered);
        }
    }

    /// Puts `value` into the lane, or behind the messages that wait for room. Never waits.
    fn send<I: 'static>(
        env: &E,
        outboxes: &[Option<Outbox<E, T>>],
        to: usize,
        value: Numbered<T>,
        keep: impl FnOnce() -> Rc<I>,
        find: impl Fn(&I) -> &Vec<Option<Outbox<E, T>>> + 'static,
    ) {
        let outbox = outboxes[to].as_ref().expect("a shard does not call itself");
        let value = if outbox.pumping.get() || !outbox.waiting.borrow().is_empty() {
            value
        } else {
            match outbox.lane.try_send(value) {
                Ok(()) => return,
                // The other shard has ended: the process is stopping.
                Err(Refused::Closed(_)) => return,
                Err(Refused::Full(value)) => value,
            }
        };
        outbox.waiting.borrow_mut().push_back(value);
        if outbox.pumping.replace(true) {
            return;
        }
        outbox.pumped.update(|count| count + 1);
        let inner = keep();
        env.spawn(LANES, async move {
            let outbox = find(&inner)[to].as_ref().expect("seen before");
            loop {
                let Some(value) = outbox.waiting.borrow_mut().pop_front() else { break };
                if outbox.lane.send(value).await.is_err() {
                    break;
                }
            }
            outbox.pumping.set(false);
            outbox.pumped.update(|count| count - 1);
        });
    }
}

/// The right to answer one call.
pub struct Answering<E: NetEnv, C: Send + 'static, A: Send + 'static> {
    env: E,
    mesh: Mesh<E, C, A>,
    to: usize,
    number: u64,
}

impl<E: NetEnv, C: Send + 'static, A: Send + 'static> Answering<E, C, A> {
    /// Raised to 1 when the caller stops waiting. Must be called before the same sender's next call
    /// is served.
    pub fn forgotten(&self) -> Watch {
        let mut forgettable = self.mesh.0.forgettable.borrow_mut();
        forgettable.entry((self.to, self.number)).or_default().clone()
    }

    /// Sends the answer.
    pub fn answer(self, answer: A) {
        self.mesh.0.forgettable.borrow_mut().remove(&(self.to, self.number));
        let numbered = Numbered { number: self.number, value: Some(answer) };
        let mesh = self.mesh.clone();
        let answers = &self.mesh.0.answers;
        Outbox::send(&self.env, answers, self.to, numbered, move || mesh.0.clone(), |i| &i.answers);
    }
}

impl<E: NetEnv, C: Send + 'static, A: Send + 'static> Awaited<E, C, A> {
    /// Whether the answer has come and was not taken.
    pub fn is_answered(&self) -> bool {
        self.slot.answer.borrow().is_some()
    }

    /// The same; otherwise the task is woken when it comes.
    pub fn poll_answered(&mut self, cx: &mut std::task::Context<'_>) -> bool {
        let answered = self.is_answered();
        if !answered {
            *self.slot.waker.borrow_mut() = Some(cx.waker().clone());
        }
        answered
    }

    /// Waits for the answer.
    pub async fn answer(&mut self) -> A {
        poll_fn(|cx| {
            if let Some(answer) = self.slot.answer.take() {
                return Poll::Ready(answer);
            }
            *self.slot.waker.borrow_mut() = Some(cx.waker().clone());
            Poll::Pending
        })
        .await
    }
}

impl<E: NetEnv, C: Send + 'static, A: Send + 'static> Drop for Awaited<E, C, A> {
    fn drop(&mut self) {
        if self.mesh.0.waiting.borrow_mut().remove(&self.number).is_some() {
            let outbox = self.mesh.0.calls[self.to].as_ref().expect("it was called");
            outbox.forget(self.number);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use engine::env::Env;
    use engine::env::sim::{Sim, SimEnv};

    use super::*;
    use crate::env::mesh;

    /// Two shards. A call is answered when its number is even; others wait until they are forgotten,
    /// and count then.
    fn pair(env: &SimEnv, forgotten: &Rc<Cell<u32>>) -> Vec<Mesh<SimEnv, u32, u32>> {
        let (calls, answers) = (mesh::<SimEnv, _>(2, 1), mesh::<SimEnv, _>(2, 1));
        let ends = calls.into_iter().zip(answers).map(|(calls, answers)| Ends { calls, answers });
        let start = |ends| {
            let (serving, forgotten) = (env.clone(), forgotten.clone());
            Mesh::start(env, ends, move |_, call: u32, answering| {
                let (watch, forgotten) = (answering.forgotten(), forgotten.clone());
                serving.spawn(Queue::Request, async move {
                    if call.is_multiple_of(2) {
                        return answering.answer(call);
                    }
                    if watch.reach(1).await.is_ok() {
                        forgotten.set(forgotten.get() + 1);
                    }
                });
                std::future::ready(())
            })
        };
        ends.map(start).collect()
    }

    #[test]
    fn a_call_that_nobody_waits_for_is_forgotten_on_both_sides() {
        for seed in 0..50 {
            let sim = Sim::new(seed);
            let (env, forgotten) = (sim.node().env(), Rc::new(Cell::new(0)));
            let shards = pair(&env, &forgotten);
            sim.run_until(async {
                // More than the lanes hold.
                let calls: Vec<_> = (0..20).map(|n| shards[0].call(&env, 1, n)).collect();
                assert!(shards[0].is_congested() && !shards[1].is_congested());
                env.sleep_until(env.now().after(Duration::from_secs(1))).await;
                assert!(!shards[0].is_congested());
                assert_eq!((shards[0].outstanding(), shards[1].forgettable()), (10, 10));
                for (number, mut call) in calls.into_iter().enumerate() {
                    if number.is_multiple_of(2) {
                        assert_eq!(call.answer().await, number as u32);
                    }
                    drop(call);
                    // The lane has room for one that is forgotten at a time.
                    env.sleep_until(env.now().after(Duration::from_secs(1))).await;
                }
                assert_eq!((shards[0].outstanding(), shards[1].forgettable()), (0, 0), "{seed}");
                assert_eq!(forgotten.get(), 10);
                let calls: Vec<_> = (0..10).map(|_| shards[0].call(&env, 1, 1)).collect();
                env.sleep_until(env.now().after(Duration::from_secs(1))).await;
                drop(calls);
                shards[0].call(&env, 1, 0).answer().await;
                assert_eq!(shards[1].forgettable(), 0, "a full lane loses no signal");
            });
        }
    }
}
