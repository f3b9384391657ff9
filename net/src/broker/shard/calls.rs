//! Calls between shards. A call is a closure that runs on the other shard, and its answer has the type
//! that the closure returns. The [`mesh`] carries both, and knows nothing of them.
//!
//! | the other shard | call | when the caller drops its [`Awaited`] |
//! |---|---|---|
//! | answers at once | [`Shard::call_now`] | nothing is left to stop |
//! | works | [`Shard::call`], [`Shard::scatter`] | the work goes on to its end |
//! | may stop at any wait | [`Shard::park`] | the wait ends |

use std::marker::PhantomData;
use std::pin::pin;
use std::task::Context;

use engine::env::Queue;
use engine::histogram::raise;
use engine::ids::TopicPartition;
use futures_lite::future;

use crate::broker::routes::Use;
use crate::broker::shard::mesh::Answering;
use crate::broker::shard::{Call, Erased, Shard, mesh};
use crate::env::NetEnv;
use crate::limits::Tenant;

/// The right to answer one call.
pub struct Reply<E: NetEnv, T>(Answering<E, Call<E>, Erased>, PhantomData<T>);

impl<E: NetEnv, T: Send + 'static> Reply<E, T> {
    /// Sends the answer.
    pub fn send(self, answer: T) {
        self.0.answer(Box::new(answer));
    }
}

/// An answer on its way. It never comes if the other shard has ended.
pub struct Awaited<E: NetEnv, T>(mesh::Awaited<E, Call<E>, Erased>, PhantomData<T>);

impl<E: NetEnv, T: 'static> Awaited<E, T> {
    /// Whether the answer has come.
    pub fn is_answered(&self) -> bool {
        self.0.is_answered()
    }

    /// The same; otherwise the task is woken when it comes.
    pub fn poll_answered(&mut self, cx: &mut Context<'_>) -> bool {
        self.0.poll_answered(cx)
    }

    /// Waits for the answer.
    pub async fn answer(mut self) -> T {
        *self.0.answer().await.downcast().expect("it was made together with its reply")
    }
}

impl<E: NetEnv> Shard<E> {
    /// The numbers of the other shards.
    pub fn others(&self) -> impl Iterator<Item = usize> {
        (0..self.count).filter(|&other| other != self.index)
    }

    /// Runs `begin` on another shard. Later calls from this shard wait there until it has returned.
    pub fn call_in_order<T: Send + 'static>(
        &self,
        to: usize,
        begin: impl AsyncFnOnce(Shard<E>, Reply<E, T>) + Send + 'static,
    ) -> Awaited<E, T> {
        let call = Call(Box::new(|shard, answering| {
            Box::pin(async { begin(shard, Reply(answering, PhantomData)).await })
        }));
        raise(&self.metrics().shard_calls, 1);
        Awaited(self.mesh().call(self.env(), to, call), PhantomData)
    }

    /// Runs `work` on another shard, in the order of the calls.
    pub fn call_now<T: Send + 'static>(
        &self,
        to: usize,
        work: impl FnOnce(&Shard<E>) -> T + Send + 'static,
    ) -> Awaited<E, T> {
        self.call_in_order(to, async |shard, reply| reply.send(work(&shard)))
    }

    /// Runs `work` on another shard, with no message back.
    pub(crate) fn notify(&self, to: usize, work: impl FnOnce() + Send + 'static) {
        raise(&self.metrics().shard_calls, 1);
        self.mesh().notify(self.env(), to, Call(Box::new(|_, _| Box::pin(async { work() }))));
    }

    /// Runs `work` on each other shard. The caller may drop the answers.
    pub fn call_others<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Shard<E>) -> T + Clone + Send + 'static,
    ) -> Vec<Awaited<E, T>> {
        self.others().map(|to| self.call_now(to, work.clone())).collect()
    }

    /// Runs `work` on another shard, as a task of its own. That task has the caller's tenant.
    pub fn call<T: Send + 'static>(
        &self,
        to: usize,
        work: impl AsyncFnOnce(&Shard<E>) -> T + Send + 'static,
    ) -> Awaited<E, T> {
        let (tenant, meter) = (Tenant::of_task(self.env()), self.meter.get());
        self.call_in_order(to, async move |shard, reply| {
            shard.env().clone().spawn(Queue::Request, async move {
                tenant.adopt_task(shard.env());
                reply.send(shard.metered(meter, pin!(work(&shard))).await);
            });
        })
    }

    /// Runs `wait` on another shard, for as long as the caller keeps the `Awaited`.
    pub fn park<T: Send + 'static>(
        &self,
        to: usize,
        wait: impl AsyncFnOnce(&Shard<E>) -> T + Send + 'static,
    ) -> Awaited<E, T> {
        let (tenant, meter) = (Tenant::of_task(self.env()), self.meter.get());
        self.call_in_order(to, async move |shard, reply| {
            let forgotten = reply.0.forgotten();
            shard.env().clone().spawn(Queue::Request, async move {
                tenant.adopt_task(shard.env());
                let answered = async { reply.send(shard.metered(meter, pin!(wait(&shard))).await) };
                future::or(answered, async { _ = forgotten.reach(1).await }).await;
            });
        })
    }

    /// Runs `work` on the shard that owns a partition, which stays there meanwhile.
    pub(crate) async fn on_owner<T: Send + 'static>(
        &self,
        id: TopicPartition,
        work: impl AsyncFnOnce(&Shard<E>) -> T + Send + 'static,
    ) -> T {
        let lease = self.routes.lease(Use::Write, [id]).await;
        let work = async move |shard: &Shard<E>| {
            let _lease = lease;
            work(shard).await
        };
        if self.owns(id) {
            work(self).await
        } else {
            self.call(self.owner(id), work).answer().await
        }
    }

    /// Gives each item to the shard that owns its partition, with one call for each shard. `work` gives
    /// one answer for each item. The answers come in the order of the items.
    pub async fn scatter<I: Send + 'static, T: Send + 'static>(
        &self,
        items: Vec<I>,
        partition: impl Fn(&I) -> TopicPartition,
        work: impl AsyncFnOnce(&Shard<E>, Vec<I>) -> Vec<T> + Copy + Send + 'static,
    ) -> Vec<T> {
        self.scatter_for(Use::Write, items, partition, work).await
    }

    /// The same for one kind of work.
    pub(crate) async fn scatter_for<I: Send + 'static, T: Send + 'static>(
        &self,
        how: Use,
        items: Vec<I>,
        partition: impl Fn(&I) -> TopicPartition,
        work: impl AsyncFnOnce(&Shard<E>, Vec<I>) -> Vec<T> + Copy + Send + 'static,
    ) -> Vec<T> {
        let lease = self.routes.lease(how, items.iter().map(&partition)).await;
        let owners: Vec<usize> = items.iter().map(|item| self.owner(partition(item))).collect();
        if owners.iter().all(|&owner| owner == self.index) {
            return work(self, items).await;
        }
        let mut lens = vec![0; self.count];
        owners.iter().for_each(|&owner| lens[owner] += 1);
        let mut shares: Vec<Vec<I>> = lens.into_iter().map(Vec::with_capacity).collect();
        for (&owner, item) in owners.iter().zip(items) {
            shares[owner].push(item);
        }
        let own = std::mem::take(&mut shares[self.index]);
        let call = |(to, share)| {
            let lease = lease.clone();
            let work = async move |shard: &Shard<E>| {
                let _lease = lease;
                work(shard, share).await
            };
            (to, self.call(to, work))
        };
        let shares = shares.into_iter().enumerate().filter(|(_, share)| !share.is_empty());
        let calls: Vec<_> = shares.map(call).collect();
        let mut answers = Vec::from_iter((0..self.count).map(|_| Vec::new().into_iter()));
        answers[self.index] = work(self, own).await.into_iter();
        for (owner, call) in calls {
            answers[owner] = call.answer().await.into_iter();
        }
        let next = |&owner: &usize| answers[owner].next();
        owners.iter().map(next).map(|answer| answer.expect("each item has one")).collect()
    }
}
