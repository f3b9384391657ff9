//! Looks over a shard's partitions for a scrape of the metrics, and for the status.

use std::collections::BTreeMap;
use std::time::Duration;

use engine::ids::{Offset, ProducerId, TopicPartition};
use engine::time::Timestamp;
use replication::Acks;
use replication::partition::Refused;

use crate::broker::shard::Shard;
use crate::env::NetEnv;
use crate::metrics::survey::{Survey, Traffic};

/// Partitions that are looked at between two offers to yield.
const STEP: usize = 256;
/// The time that a coordinator gets to abort a transaction after its timeout, as in Kafka.
const ABORT_MAX: Duration = Duration::from_secs(300);

/// A transaction that is open in one partition.
pub(crate) struct OpenTransaction {
    pub id: TopicPartition,
    pub producer: ProducerId,
    pub first: Offset,
    /// When its producer last wrote there.
    pub last_active: Timestamp,
}

/// The open transactions of the partitions that the shard leads. Those of a mirror belong to another cluster.
pub(crate) fn open_transactions<E: NetEnv>(shard: &Shard<E>) -> Vec<OpenTransaction> {
    let (image, mut all) = (shard.image(), Vec::new());
    shard.partitions().for_each(|id, partition| {
        if partition.is_leader() && image.cluster().links().read_only(id.topic).is_none() {
            partition.log().with_producers(|producers| {
                all.extend(producers.open_transactions().map(|it| OpenTransaction {
                    id,
                    producer: it.producer,
                    first: it.first,
                    last_active: it.last_active,
                }));
            });
        }
    });
    all
}

/// Whether a transaction has been idle for longer than any coordinator would let it.
pub(crate) fn is_late<E: NetEnv>(shard: &Shard<E>, open: &OpenTransaction) -> bool {
    let allowed = shard.options().broker.transactions.machine.timeout_max + ABORT_MAX;
    u128::from(shard.env().wall().millis_since(open.last_active)) > allowed.as_millis()
}

/// The shard's figures now.
pub(crate) async fn take<E: NetEnv>(shard: &Shard<E>) -> Survey {
    let partitions = shard.partitions().all();
    let late = open_transactions(shard).iter().filter(|it| is_late(shard, it)).count();
    let mut survey = Survey {
        late_transactions: late as u64,
        shard: shard.index,
        replicas: partitions.len() as u64,
        offline: shard.partitions().offline() as u64,
        quorum: shard.metadata.quorum_status.borrow().as_ref().map(|status| status()),
        ..Survey::default()
    };
    let mut topics: BTreeMap<_, (u64, Traffic)> = shard
        .partitions()
        .traffic
        .borrow()
        .iter()
        .map(|(id, traffic)| (*id, (0, *traffic)))
        .collect();
    for step in partitions.chunks(STEP) {
        for (id, partition) in step {
            topics.entry(id.topic).or_default().0 += partition.log().size();
            let is_short = matches!(partition.admits(Acks::All), Err(Refused::Replicas(_)));
            survey.under_min_isr += u64::from(is_short);
            partition.for_each_lag(|follower, lag| {
                *survey.follower_lag.entry(follower).or_default() += lag
            });
        }
        shard.env().maybe_yield().await;
    }
    survey.topics = topics.into_iter().map(|(id, (bytes, traffic))| (id, bytes, traffic)).collect();
    survey
}
