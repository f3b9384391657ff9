//! Consumer groups on this broker: machines on the partitions of `__consumer_offsets`.

use std::sync::Arc;

use coordinator::cluster::names::OFFSETS_TOPIC;
use coordinator::group::consumer::JOIN_EPOCH;
use coordinator::group::consumer::topics::View;
use coordinator::group::request::{CommitOffsets, Reply, Request};
use coordinator::group::{GroupConfig, Groups, share};
use coordinator::journal::{self, PartitionWriter};
use coordinator::runtime::Runtime;
use coordinator::transaction::request::Producer;
use engine::env::Queue;
use engine::ids::TopicPartition;
use replication::partition::Verification;
use wire::ErrorCode;

use super::transactions::Confirm;
use super::{Coordinator, Host, InternalTopic, Location, machine, patterns, records_bytes_max};
use crate::broker::shard::Shard;
use crate::broker::{deadline, errors};
use crate::env::NetEnv;
use crate::hosted::verification;
use crate::limits::Tenant;

impl<E: NetEnv> Shard<E> {
    pub(crate) fn groups(&self) -> &Host<E, Groups> {
        self.state()
    }
}

impl<E: NetEnv> Coordinator<E> for Groups {
    const TOPIC: &'static str = OFFSETS_TOPIC;

    fn host(shard: &Shard<E>) -> &Host<E, Groups> {
        shard.groups()
    }

    fn topic(shard: &Shard<E>) -> &InternalTopic {
        &shard.options().broker.offsets_topic
    }

    fn begin(
        shard: &Shard<E>,
        _: TopicPartition,
        journal: PartitionWriter<E>,
    ) -> Runtime<E, Groups> {
        let mut config = shard.options().broker.groups.clone();
        set_records_bytes_max(&mut config, records_bytes_max(shard, OFFSETS_TOPIC));
        let runtime = Runtime::lead(shard.env(), journal, config);
        // The machine needs the groups' own settings to tell which members have timed out.
        let (shard, loading) = (shard.clone(), runtime.clone());
        shard.env().clone().spawn(Queue::Request, async move {
            loading.loaded().await;
            let _ = loading.request(Request::See(View::new(shard.image()))).await;
            patterns::look_soon(&shard);
        });
        runtime
    }

    fn waits(request: &Request) -> bool {
        matches!(request, Request::Join(_) | Request::Sync(_))
    }

    fn is_vital(request: &Request) -> bool {
        match request {
            Request::ConsumerHeartbeat(it) => it.beat.epoch != JOIN_EPOCH,
            Request::Share(it) => {
                matches!(&it.action, share::Action::Heartbeat(beat) if beat.epoch != JOIN_EPOCH)
            }
            Request::Streams(it) => {
                it.heartbeat.as_ref().is_some_and(|beat| beat.epoch != JOIN_EPOCH)
            }
            Request::CommitOffsets(it) => it.transactional,
            other => matches!(other, Request::Sync(_)),
        }
    }
}

fn set_records_bytes_max(config: &mut GroupConfig, bytes: usize) {
    config.records_bytes_max = bytes;
    config.consumer.records_bytes_max = bytes;
}

impl<E: NetEnv> Host<E, Groups> {
    /// Gives all machines the present image.
    pub(super) fn on_topics(&self, shard: &Shard<E>) {
        let view = View::new(shard.image());
        let bytes = records_bytes_max(shard, OFFSETS_TOPIC);
        for running in self.machines.borrow().values() {
            running.runtime.configure(|config| set_records_bytes_max(config, bytes));
            running.runtime.change_volatile(|volatile| volatile.on_topics(&view));
        }
    }

    /// Removes the committed offsets of deleted topics.
    pub fn forget_topics(&self, shard: &Shard<E>, topics: Vec<Arc<str>>) {
        if topics.is_empty() {
            return;
        }
        for (id, runtime) in self.all() {
            if !runtime.with_state(|state, _| state.may_have_any(&topics)) {
                continue;
            }
            let lease = shard.routes.pin(id);
            let forget = Request::ForgetTopics(topics.clone(), View::new(shard.image()));
            // Not in the background: this must come before a commit for a new topic of that name.
            shard.env().spawn(Queue::Request, async move {
                // A machine that ends meanwhile leaves them to their retention, as in Kafka.
                let _ = runtime.request(forget).await;
                drop(lease);
            });
        }
    }
}

/// Where a group is, as far as this broker knows; `None` while there is no topic.
pub(crate) fn locate<E: NetEnv>(shard: &Shard<E>, group: &str) -> Option<Location> {
    super::locate::<E, Groups>(shard, group)
}

/// Asks the machine of a group, on whichever shard of this broker it is.
pub(crate) async fn ask<E: NetEnv>(
    shard: &Shard<E>,
    tenant: Tenant,
    group: &str,
    request: Request,
) -> Result<Reply, ErrorCode> {
    super::ask::<E, Groups>(shard, tenant, group, request).await
}

/// Asks the machine of one partition, on whichever shard of this broker it is.
pub(crate) async fn ask_partition<E: NetEnv>(
    shard: &Shard<E>,
    tenant: Tenant,
    id: TopicPartition,
    request: Request,
) -> Result<Reply, ErrorCode> {
    super::ask_partition::<E, Groups>(shard, tenant, id, request).await
}

/// The transaction in which offsets are committed.
#[derive(Clone, Debug)]
pub(crate) struct InTransaction {
    /// The transactional id.
    pub transactional_id: String,
    /// The client.
    pub tenant: Tenant,
    /// The producer.
    pub producer: Producer,
    /// The client speaks `transaction.version` 2.
    pub bumps: bool,
}

/// Commits offsets of a group as part of a transaction, on whichever shard the group is.
pub(crate) async fn commit_in_transaction<E: NetEnv>(
    shard: &Shard<E>,
    by: InTransaction,
    commit: CommitOffsets,
) -> Result<Reply, ErrorCode> {
    let location = locate(shard, &commit.group).ok_or(ErrorCode::NotCoordinator)?;
    if location.leader != Some(shard.options().me) {
        return Err(ErrorCode::NotCoordinator);
    }
    let there =
        async move |shard: &Shard<E>| commit_here(shard, location.partition, by, commit).await;
    shard.on_owner(location.partition, there).await
}

/// The same on the shard of the group: the partition of `__consumer_offsets` is part of the
/// transaction like any other that is written to.
pub(crate) async fn commit_here<E: NetEnv>(
    shard: &Shard<E>,
    id: TopicPartition,
    by: InTransaction,
    commit: CommitOffsets,
) -> Result<Reply, ErrorCode> {
    let runtime = machine::<E, Groups>(shard, id).await?;
    let Producer { id: producer, epoch } = by.producer;
    let verification = runtime.verification(producer, epoch, by.bumps);
    let guard = match verification.map_err(|error| errors::of_hosted(&error))? {
        Verification::Ongoing => None,
        Verification::Needed(guard) => {
            shard.partitions().producers.on_verifications(1);
            let ask = Confirm {
                tenant: by.tenant,
                transactional_id: by.transactional_id,
                producer: by.producer,
                partitions: vec![(OFFSETS_TOPIC.to_owned(), id.topic, vec![id.partition.0])],
                adds: by.bumps,
                coordinator_epoch_min: guard.coordinator_epoch_min,
            };
            match verification::confirm_patiently(shard, &ask).await {
                Ok(missing) if missing.is_empty() => Some(guard),
                Ok(_) => return Err(ErrorCode::TransactionAbortable),
                Err(code) => return Err(unconfirmed(code)),
            }
        }
    };
    let writer = journal::InTransaction { producer, epoch, guard };
    let deadline = shard.env().now().after(shard.options().broker.offsets_topic.commit_max);
    let mut request = Request::CommitOffsets(commit);
    super::memory::admit(shard, &runtime, by.tenant, &mut request)?;
    if let Some(partition) = guard.and_then(|_| shard.partitions().opened(id)) {
        let new = engine::batch::Producer { id: producer, epoch, base_sequence: None };
        if !crate::broker::partitions::producers::admit(
            shard.partitions(),
            &partition,
            by.tenant,
            new,
        ) {
            return Err(ErrorCode::CoordinatorLoadInProgress);
        }
    }
    match deadline::in_time(shard, Some(deadline), runtime.request_for(writer, request)).await {
        Some(answer) => {
            answer.map(|answer| answer.reply).map_err(|error| errors::of_hosted(&error))
        }
        None => Err(ErrorCode::CoordinatorNotAvailable),
    }
}

/// The error for a member when the transaction coordinator does not confirm. After
/// COORDINATOR_LOAD_IN_PROGRESS the member retries on this broker, which is its group coordinator.
pub(crate) fn unconfirmed(code: ErrorCode) -> ErrorCode {
    match code {
        ErrorCode::ConcurrentTransactions
        | ErrorCode::CoordinatorNotAvailable
        | ErrorCode::NotCoordinator => ErrorCode::CoordinatorLoadInProgress,
        ErrorCode::ProducerFenced => ErrorCode::InvalidProducerEpoch,
        code => code,
    }
}
