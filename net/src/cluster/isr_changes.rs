//! Merges the ISR changes of a broker's shards, so that they take one connection to the controller and few of its entries.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use coordinator::controller::{IsrChange, Reply, Request};
use coordinator::runtime::Answer;
use engine::env::{Env, Queue};
use engine::ids::{BrokerEpoch, BrokerId};
use engine::wait::{Semaphore, Watch};
use futures_lite::future;

use crate::broker::shard::isr::CHANGES_MAX;

/// How long changes wait for the request before them. Its controller may be frozen, and another one active.
const PATIENCE: Duration = Duration::from_millis(500);

/// The changes of one shard.
struct Proposal {
    session: (BrokerId, BrokerEpoch),
    changes: Vec<IsrChange>,
    answer: Rc<(RefCell<Option<Answer<Reply>>>, Watch)>,
}

/// The changes that wait for a request.
#[derive(Default)]
pub(super) struct IsrChanges {
    waiting: RefCell<VecDeque<Proposal>>,
    sending: Semaphore,
}

impl IsrChanges {
    /// Has `send` ask the controller for these changes and for others. Returns the answer about these.
    pub(super) async fn propose<E: Env>(
        self: &Rc<Self>,
        env: &E,
        session: (BrokerId, BrokerEpoch),
        changes: Vec<IsrChange>,
        send: impl AsyncFnOnce(Request) -> Option<Answer<Reply>> + 'static,
    ) -> Option<Answer<Reply>> {
        let answer = Rc::new((RefCell::new(None), Watch::new(0)));
        self.waiting.borrow_mut().push_back(Proposal { session, changes, answer: answer.clone() });
        // Each proposal has a task, and each task takes at least one proposal if there is any.
        let (all, own) = (self.clone(), env.clone());
        env.spawn(Queue::Replication, async move {
            let late = async {
                own.sleep_until(own.now().after(PATIENCE)).await;
                None
            };
            let _turn = future::or(async { Some(all.sending.take().await) }, late).await;
            all.send_next(send).await;
        });
        let _ = answer.1.reach(1).await;
        answer.0.take()
    }

    async fn send_next(&self, send: impl AsyncFnOnce(Request) -> Option<Answer<Reply>>) {
        let Some(first) = self.waiting.borrow_mut().pop_front() else { return };
        let (session @ (broker, epoch), mut partitions) = (first.session, first.changes);
        let mut callers = vec![(partitions.len(), first.answer)];
        while let Some(next) = self.waiting.borrow_mut().pop_front_if(|it| {
            it.session == session && partitions.len() + it.changes.len() <= CHANGES_MAX
        }) {
            callers.push((next.changes.len(), next.answer));
            partitions.extend(next.changes);
        }
        let mut answer = send(Request::AlterPartitions { broker, epoch, partitions }).await;
        for (count, caller) in callers {
            caller.0.replace(answer.as_mut().map(|Answer { reply, at }| {
                // The controller answers in the order of the request.
                let reply = match reply {
                    Reply::AlteredPartitions(Ok(all)) => {
                        Reply::AlteredPartitions(Ok(all.drain(..count.min(all.len())).collect()))
                    }
                    other => other.clone(),
                };
                Answer { reply, at: *at }
            }));
            caller.1.raise(1);
        }
    }
}

#[test]
fn changes_that_wait_share_a_request_and_each_shard_gets_its_answers() {
    use coordinator::cluster::{Partition, PartitionEpoch};
    use engine::ids::{LeaderEpoch, Offset, PartitionIndex, TopicId, TopicPartition};
    let sim = engine::env::sim::Sim::new(1);
    let (env, all, sizes) =
        (sim.node().env(), Rc::<IsrChanges>::default(), Rc::new(RefCell::new(Vec::new())));
    let propose = async |index: i32| {
        let (own, sizes) = (env.clone(), sizes.clone());
        let send = async move |request| {
            let Request::AlterPartitions { partitions, .. } = request else {
                panic!("{request:?}")
            };
            sizes.borrow_mut().push(partitions.len());
            own.sleep_until(own.now().after(PATIENCE / 2)).await;
            let each = partitions.iter().map(|it| (it.partition, Ok(Partition::new([].into()))));
            Some(Answer { reply: Reply::AlteredPartitions(Ok(each.collect())), at: Offset::ZERO })
        };
        env.sleep_until(env.now().after(Duration::from_millis(10) * index.unsigned_abs())).await;
        let partition = TopicPartition { topic: TopicId::ZERO, partition: PartitionIndex(index) };
        let (leader_epoch, partition_epoch) = (LeaderEpoch(0), PartitionEpoch(0));
        let change = IsrChange { partition, leader_epoch, partition_epoch, isr: Vec::new() };
        let answer = all.propose(&env, (BrokerId(1), BrokerEpoch(1)), vec![change], send).await;
        matches!(answer.unwrap().reply, Reply::AlteredPartitions(Ok(it)) if it.len() == 1 && it[0].0 == partition)
    };
    let each = crate::broker::concurrency::together((0..16).map(propose).collect());
    assert_eq!(sim.run_until(each), [true; 16]);
    assert_eq!(*sizes.borrow(), [1, 15]);
}
