//! Aborts transactions whose offsets keep other clients' commits from being compacted while a disk fills.
//!
//! [`super::uncompacted`] decides when. The log has no transactional ids, so all transaction coordinators get the
//! producer ids. The producer sees an ordinary timeout. Kafka waits for `transaction.timeout.ms`, up to 15 minutes.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use coordinator::transaction::Transactions;
use coordinator::transaction::config::BLOCKING_MAX;
use coordinator::transaction::request::Request;
use engine::env::Queue;
use engine::ids::{BrokerId, Offset, ProducerId, TopicPartition};
use engine::time::Instant;

use super::ask_partition;
use super::transactions::{TRANSACTIONS_TOPIC, VERSION};
use crate::broker::shard::Shard;
use crate::broker::shares::Tenant;
use crate::env::NetEnv;
use crate::wire::add_partitions_to_txn::AddPartitionsToTxnRequest;

/// How often a shard looks for such transactions. The next look repeats a request that has failed.
pub(super) const LOOK_EVERY: Duration = Duration::from_secs(5);
/// Most producers in one request.
pub(crate) const PRODUCERS_MAX: usize = 10_000;

/// A log's end at each recent look. The timestamps in the log may be from another broker's clock.
#[derive(Default)]
pub(super) struct Ends(VecDeque<(Instant, Offset)>);

impl Ends {
    /// Notes the present end. Returns an offset below which all records are [`BLOCKING_MAX`] old.
    pub fn old(&mut self, now: Instant, end: Offset) -> Option<Offset> {
        self.0.push_back((now, end));
        let count = self.0.partition_point(|(at, _)| now.since(*at) >= BLOCKING_MAX);
        self.0.drain(..count.checked_sub(1)?);
        self.0.front().map(|(_, end)| *end)
    }
}

/// The partitions of `__transaction_state` that have a leader.
fn coordinators<E: NetEnv>(shard: &Shard<E>) -> Vec<(BrokerId, TopicPartition)> {
    let image = shard.image();
    let Some(topic) = image.topic(TRANSACTIONS_TOPIC) else { return Vec::new() };
    let id = |partition| TopicPartition { topic: topic.id, partition };
    topic.partitions().filter_map(|(index, it)| Some((it.leader?, id(index)))).collect()
}

/// Asks all brokers that coordinate transactions, and does not wait. An older release ignores the request.
pub(super) fn abort<E: NetEnv>(shard: &Shard<E>, producers: &BTreeSet<ProducerId>) {
    for to in BTreeSet::from_iter(coordinators(shard).into_iter().map(|(leader, _)| leader)) {
        let all = producers.iter().map(|id| id.0).collect();
        shard.env().spawn(Queue::Background, abort_at(shard.clone(), to, all));
    }
}

async fn abort_at<E: NetEnv>(shard: Shard<E>, to: BrokerId, producers: Vec<i64>) {
    for some in producers.chunks(PRODUCERS_MAX) {
        let request =
            AddPartitionsToTxnRequest { blocking_producers: some.into(), ..Default::default() };
        if to == shard.options().me {
            abort_here(&shard, some.iter().copied()).await;
        } else if let Err(error) =
            shard.0.peers.call(&shard, to, &request, VERSION, LOOK_EVERY).await
        {
            return tracing::debug!(%to, %error, "a transaction coordinator did not answer");
        }
    }
}

/// Asks the transaction coordinators of this broker.
pub(crate) async fn abort_here<E: NetEnv>(shard: &Shard<E>, producers: impl Iterator<Item = i64>) {
    let request = Request::AbortBlocking(producers.map(ProducerId).collect());
    for (_, id) in coordinators(shard).into_iter().filter(|it| it.0 == shard.options().me) {
        let _ = ask_partition::<E, Transactions>(shard, Tenant::BROKER, id, request.clone()).await;
    }
}
