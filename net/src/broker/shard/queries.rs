//! Questions that a shard asks the others.

use coordinator::quorum::Status;

use crate::broker::context::Voters;
use crate::broker::query::{self, Query, QueryResult};
use crate::broker::shard::Shard;
use crate::env::NetEnv;

impl<E: NetEnv> Shard<E> {
    /// The quorum as this node sees it. `None`: it has no vote.
    pub async fn quorum_status(&self) -> Option<Status> {
        let look = |shard: &Shard<E>| {
            shard.metadata.quorum_status.borrow().as_ref().map(|status| status())
        };
        if self.index == 0 { look(self) } else { self.call_now(0, look).answer().await }
    }

    /// The voters, as far as this node knows.
    pub(crate) async fn voters(&self) -> Voters {
        let look = |shard: &Shard<E>| shard.metadata.voters.borrow().as_ref().map(|it| it());
        let voters =
            if self.index == 0 { look(self) } else { self.call_now(0, look).answer().await };
        voters.unwrap_or_default()
    }

    /// Queries partitions of any shard, one message per shard. Results are in query order.
    pub async fn ask(&self, asks: Vec<Query>) -> Vec<QueryResult> {
        let tell = async |shard: &Shard<E>, asks: Vec<Query>| {
            query::await_syncs(shard.partitions(), &asks).await;
            if asks.iter().any(|ask| query::may_ask_bucket(shard.partitions(), ask)) {
                return query::tell_side_by_side(shard.partitions(), asks).await;
            }
            let mut told = Vec::with_capacity(asks.len());
            for ask in asks {
                told.push(query::tell(shard.partitions(), ask).await);
                shard.env().turn().await;
            }
            told
        };
        self.scatter(asks, |ask| ask.partition(), tell).await
    }

    /// The first failure that any shard has noticed on the device of a log directory. Each
    /// shard finds out from its own writes.
    pub async fn disk_failure(&self, at: usize) -> Option<String> {
        let look = move |shard: &Shard<E>| shard.stores.shared(at).disk.failed();
        let mut failure = look(self);
        for call in self.call_others(look) {
            failure = failure.or(call.answer().await);
        }
        failure
    }
}
