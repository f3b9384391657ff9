//! Questions that a shard asks the others.

use coordinator::quorum::Status;

use crate::broker::context::Voters;
use crate::broker::partitions::query;
use crate::broker::partitions::query::{Query, QueryResult};
use crate::broker::routes::Use;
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
        let tell = async |shard: &Shard<E>, asks| query::tell_all(shard.partitions(), asks).await;
        let how = if asks.iter().any(Query::is_search) { Use::Scan } else { Use::Write };
        self.scatter_for(how, asks, |ask| ask.partition(), tell).await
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
