//! State machines that are stored in an internal topic: consumer groups and transactions.
//!
//! A key (a group id, a transactional id) hashes to a partition of the topic. The partition's
//! leader runs the machine on the owning shard, for the length of its leader epoch. [`Host`] starts
//! and drops the machines of one kind on one shard; [`ask`] finds the machine of a key. This module
//! is generic: `groups` and `transactions` supply the specifics through [`Coordinator`].

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::Arc;

use config::IMAGE_DEFAULT;
use config::internal::InternalTopic;
use coordinator::cluster::Topic;
use coordinator::controller::{self, NewTopic, RefusalKind, USUAL_REPLICAS};
use coordinator::group::config::RECORDS_BYTES_MAX;
use coordinator::group::partition_of;
use coordinator::image::delta::Delta;
use coordinator::journal::PartitionWriter;
use coordinator::limits::REQUEST_RECORDS_BYTES_MAX;
use coordinator::machine::{Footprint, Machine};
use coordinator::runtime::{Runtime, Suspended};
use coordinator::transaction::Transactions;
use engine::env::Queue;
use engine::ids::{BrokerId, PartitionIndex, TopicPartition};
use replication::Partition;
use wire::ErrorCode;

use crate::broker::routes::Use;
use crate::broker::shard::Shard;
use crate::broker::shard::decide::ask_controller;
use crate::broker::{deadline, errors};
use crate::env::NetEnv;
use crate::limits::Tenant;

pub(crate) mod groups;
pub(crate) mod markers;
mod memory;
pub(crate) mod patterns;
pub(crate) mod transactions;
pub(crate) mod transfer;
pub(crate) mod verification;

/// How long a client that looks for a coordinator waits for the topic's creation, in milliseconds.
const CREATION_WAIT_MS: i32 = 5_000;

/// How long compaction keeps the tombstones of an internal topic, in milliseconds. Kafka keeps them for a day.
/// A client that joins and leaves under new names writes 3.7 MB of them a second. A machine loads in far less
/// than this time, and compaction waits for replicas in any case.
const TOMBSTONES_KEPT_MS: i64 = 600_000;

/// A kind of machine that lives on the partitions of an internal topic.
pub trait Coordinator<E: NetEnv>: Footprint<Request: Send, Reply: Send> {
    /// Name of the topic.
    const TOPIC: &'static str;
    /// Settings that it has beyond those of every internal topic.
    const OVERRIDES: &'static [(&'static str, &'static str)] = &[];

    /// The machines of this kind on a shard.
    fn host(shard: &Shard<E>) -> &Host<E, Self>;
    /// Settings of the topic.
    fn topic(shard: &Shard<E>) -> &InternalTopic;
    /// Starts a machine on the log that stores its state.
    fn begin(shard: &Shard<E>, id: TopicPartition, journal: PartitionWriter<E>)
    -> Runtime<E, Self>;
    /// Whether a request may wait for other clients, for as long as its own client stays.
    fn waits(_request: &Self::Request) -> bool {
        false
    }
    /// Whether the machine's shard must have the image with which another shard has checked the request.
    fn needs_image(_request: &Self::Request) -> bool {
        false
    }
    /// The lowest leader epoch in which a machine may answer the request.
    fn epoch_min(_request: &Self::Request) -> i32 {
        0
    }
    /// Whether a refusal would cost a member its session, or stop a producer that is known. Such a request may
    /// take all of the reserve of `coordinator.state.bytes.max`.
    fn is_vital(_request: &Self::Request) -> bool {
        false
    }
}

/// Starts or ends the machine of a partition that has been given its role, if it has one.
pub fn on_role<E: NetEnv>(shard: &Shard<E>, id: TopicPartition, partition: &Partition<E>) {
    shard.groups().look(shard, id, partition);
    shard.transactions().look(shard, id, partition);
}

/// Notifies the machines of a new image, and of its created and deleted topics.
pub fn on_image<E: NetEnv>(shard: &Shard<E>, delta: &Delta) {
    shard.groups().on_topics(shard);
    shard.transactions().on_settings(shard);
    // A change of ACLs may show or hide topics, too.
    if !delta.created.is_empty() || shard.options().broker.security.authorizer {
        patterns::look_soon(shard);
    }
    let names = delta.deleted.iter().map(|topic| topic.name.clone());
    shard.groups().forget_topics(shard, names.collect());
}

/// Most bytes of records that one request may write to an internal topic: its `max.message.bytes`, as in Kafka.
fn records_bytes_max<E: NetEnv>(shard: &Shard<E>, topic: &str) -> usize {
    /// That setting also counts a batch's offset and length.
    const LOG_OVERHEAD_BYTES: usize = 12;
    let setting =
        shard.image().topic(topic).map_or(0, |it| shard.log_config(it).message_bytes_max as usize);
    setting.saturating_sub(LOG_OVERHEAD_BYTES).clamp(RECORDS_BYTES_MAX, REQUEST_RECORDS_BYTES_MAX)
}

/// Ends all machines of a shard that stops.
pub fn stop<E: NetEnv>(shard: &Shard<E>) {
    shard.groups().stop();
    shard.state::<Host<E, Transactions>>().stop();
}

/// Where the machine of a key is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Location {
    /// The partition that stores the machine's state.
    pub partition: TopicPartition,
    /// The broker that leads the partition, if one does.
    pub leader: Option<BrokerId>,
}

/// Where the machine of `key` is.
pub fn locate_in(topic: &Topic, key: &str) -> Location {
    let partition = PartitionIndex(partition_of(key, topic.partitions.len() as i32));
    let leader = topic.partition(partition).and_then(|known| known.leader);
    Location { partition: TopicPartition { topic: topic.id, partition }, leader }
}

/// Where the machine of `key` is, as far as this broker knows; `None` while there is no topic.
pub fn locate<E: NetEnv, M: Coordinator<E>>(shard: &Shard<E>, key: &str) -> Option<Location> {
    let location = locate_in(shard.image().topic(M::TOPIC)?, key);
    Some(Location {
        leader: location.leader.filter(|_| !shard.has_resigned(location.partition)),
        ..location
    })
}

/// The machines of one kind on one shard.
pub struct Host<E: NetEnv, M: Machine> {
    /// By partition.
    machines: RefCell<BTreeMap<TopicPartition, Running<E, M>>>,
    /// Whether the reason for the missing topic has been logged.
    told: Cell<bool>,
}

struct Running<E: NetEnv, M: Machine> {
    journal: PartitionWriter<E>,
    runtime: Runtime<E, M>,
}

impl<E: NetEnv, M: Machine> Default for Host<E, M> {
    fn default() -> Host<E, M> {
        Host { machines: RefCell::default(), told: Cell::new(false) }
    }
}

impl<E: NetEnv, M: Coordinator<E>> Host<E, M> {
    /// Called when a partition has its role. For a partition of the internal topic, loads the
    /// machine when this broker's leader epoch begins, and drops it when the epoch ends.
    pub fn look(&self, shard: &Shard<E>, id: TopicPartition, partition: &Partition<E>) {
        self.start(shard, id, partition, None);
    }

    /// The same, but a machine that has come from another shard goes on with its `state`.
    fn start(
        &self,
        shard: &Shard<E>,
        id: TopicPartition,
        partition: &Partition<E>,
        state: Option<Suspended<M>>,
    ) {
        let image = shard.image();
        if image.topic_by_id(id.topic).is_none_or(|topic| &*topic.name != M::TOPIC) {
            return;
        }
        self.machines.borrow_mut().retain(|_, running| running.journal.is_led());
        // The state of a partition that is leaving may be packed already.
        if shard.phase.stopping.value() > 0 || !partition.is_leader() || partition.is_leaving() {
            return;
        }
        if self.machines.borrow().contains_key(&id) {
            return;
        }
        let journal =
            PartitionWriter::new(partition.clone()).with_loads(shard.options().loads.clone());
        let runtime =
            <M as Coordinator<E>>::begin(shard, id, journal.clone().resumed(state.is_some()));
        self.machines.borrow_mut().insert(id, Running { journal, runtime: runtime.clone() });
        state.into_iter().for_each(|state| runtime.resume(state));
        let (its, partition) = (shard.clone(), partition.clone());
        shard.env().spawn(Queue::Background, async move {
            if !runtime.ends_damaged().await {
                return;
            }
            if !runtime.is_repairable() {
                // No consumer reads this log, so nothing else would make another replica lead.
                its.partitions().renew_soon(id);
            } else if its.partitions().repaired(&partition).await {
                let host = M::host(&its);
                host.machines
                    .borrow_mut()
                    .retain(|of, it| *of != id || !it.runtime.is_same(&runtime));
                host.look(&its, id, &partition);
            }
        });
    }
}

impl<E: NetEnv, M: Machine> Host<E, M> {
    /// Stops all machines. Waiting clients get an error that makes them find the coordinator again.
    pub fn stop(&self) {
        for (_, running) in std::mem::take(&mut *self.machines.borrow_mut()) {
            running.runtime.stop();
        }
    }

    /// The machines that run.
    pub fn all(&self) -> Vec<(TopicPartition, Runtime<E, M>)> {
        let machines = self.machines.borrow();
        machines.iter().map(|(id, running)| (*id, running.runtime.clone())).collect()
    }

    fn machine(&self, id: TopicPartition) -> Option<Runtime<E, M>> {
        self.machines.borrow().get(&id).map(|running| running.runtime.clone())
    }
}

/// The internal topic, created if it is missing. `None`: it cannot be created now, because too few
/// brokers have registered or there is no controller.
pub async fn topic<E: NetEnv, M: Coordinator<E>>(shard: &Shard<E>) -> Option<Arc<Topic>> {
    if let Some(topic) = shard.image().topic(M::TOPIC) {
        return Some(topic.clone());
    }
    let settings = M::topic(shard);
    // In a cluster, clients wait until there are enough brokers for the replication factor (as in
    // Kafka). Otherwise the current number of brokers would fix it for good.
    let alone = shard.options().quorum.is_none();
    let (replicas, min_in_sync) = if alone {
        (1, settings.min_in_sync.map(|_| 1))
    } else {
        replication_in_cluster(shard, M::TOPIC, settings)
    };
    let overrides = [
        ("cleanup.policy", Some("compact".to_owned())),
        ("compression.type", Some("producer".to_owned())),
        ("delete.retention.ms", Some(TOMBSTONES_KEPT_MS.to_string())),
        ("segment.bytes", Some(settings.segment_bytes.to_string())),
        ("min.insync.replicas", min_in_sync.map(|min| min.to_string())),
    ];
    let own = M::OVERRIDES.iter().map(|&(name, value)| (name, Some(value.to_owned())));
    let overrides = overrides.into_iter().chain(own).filter(|(_, value)| value.is_some());
    let new = NewTopic {
        name: M::TOPIC.to_owned(),
        partitions: settings.partitions,
        replication_factor: replicas,
        assignments: Vec::new(),
        overrides: overrides.map(|(name, value)| (name.to_owned(), value)).collect(),
    };
    let request =
        controller::Request::CreateTopics { topics: vec![new], validate_only: false, by: None };
    match ask_controller(shard, request, CREATION_WAIT_MS).await {
        Ok(controller::Reply::CreatedTopics(created)) => {
            for refusal in created.into_iter().filter_map(|(_, created)| created.err()) {
                // Log once: clients retry many times a second. Losing a race with another client is
                // normal.
                if refusal.why != RefusalKind::TopicExists && !M::host(shard).told.replace(true) {
                    let hint = "clients wait for it; see its replication factor in the settings";
                    tracing::warn!(topic = M::TOPIC, %refusal, hint, "a topic cannot be created yet");
                }
            }
        }
        Ok(_) => unreachable!("a reply is of its request's kind"),
        Err(error) => tracing::warn!(topic = M::TOPIC, %error, "cannot create internal topic"),
    }
    shard.image().topic(M::TOPIC).cloned()
}

/// The replicas and the `min.insync.replicas` of an internal topic. One replica that is only the default of Bitnami's
/// image gives way to three where there are three brokers.
fn replication_in_cluster<E: NetEnv>(
    shard: &Shard<E>,
    topic: &str,
    settings: &InternalTopic,
) -> (i16, Option<i16>) {
    let (options, image) = (shard.options(), shard.image());
    let defaults = options.topic_defaults(&image);
    let has_room = defaults.are_finalized() && defaults.replicas_that_fit() == USUAL_REPLICAS;
    let gives_way = |name| {
        has_room && options.settings.iter().any(|it| it.name == name && it.source == IMAGE_DEFAULT)
    };
    let factor = match topic {
        coordinator::cluster::names::OFFSETS_TOPIC => "offsets.topic.replication.factor",
        _ => "transaction.state.log.replication.factor",
    };
    let replicas = if gives_way(factor) { USUAL_REPLICAS } else { settings.replicas };
    let raises_minimum = gives_way("transaction.state.log.min.isr");
    (replicas, settings.min_in_sync.map(|min| if raises_minimum { 2 } else { min }))
}

/// Asks the machine of `key`, on whichever shard of this broker it is.
pub async fn ask<E: NetEnv, M: Coordinator<E>>(
    shard: &Shard<E>,
    tenant: Tenant,
    key: &str,
    request: M::Request,
) -> Result<M::Reply, ErrorCode> {
    let location = locate::<E, M>(shard, key).ok_or(ErrorCode::NotCoordinator)?;
    if location.leader != Some(shard.options().me) {
        return Err(ErrorCode::NotCoordinator);
    }
    ask_partition::<E, M>(shard, tenant, location.partition, request).await
}

/// Asks the machine of one partition, on whichever shard of this broker it is.
pub async fn ask_partition<E: NetEnv, M: Coordinator<E>>(
    shard: &Shard<E>,
    tenant: Tenant,
    id: TopicPartition,
    request: M::Request,
) -> Result<M::Reply, ErrorCode> {
    let lease = shard.routes.lease(Use::Write, [id]).await;
    let owner = shard.owner(id);
    if owner == shard.index {
        let reply = serve::<E, M>(shard, tenant, id, request).await;
        drop(lease);
        // A machine may answer without waiting, and one request may have 100,000 questions.
        shard.env().maybe_yield().await;
        return reply;
    }
    let waits = M::waits(&request);
    let checked_at = M::needs_image(&request).then(|| shard.metadata.image_offset.value());
    let there = async move |shard: &Shard<E>| {
        let (image_offset, _lease) = (&shard.metadata.image_offset, lease);
        if let Some(offset) = checked_at.filter(|offset| *offset > image_offset.value()) {
            let until = Some(shard.env().now().after(M::topic(shard).commit_max));
            let reached = deadline::in_time(shard, until, image_offset.reach(offset)).await;
            reached.and_then(Result::ok).ok_or(ErrorCode::CoordinatorLoadInProgress)?;
        }
        serve::<E, M>(shard, tenant, id, request).await
    };
    // The pipeline drops such a request when its client hangs up. No budget would count the copy that went on.
    let call = if waits { shard.park(owner, there) } else { shard.call(owner, there) };
    call.answer().await
}

/// The machine of one partition of this shard.
pub(crate) async fn machine<E: NetEnv, M: Coordinator<E>>(
    shard: &Shard<E>,
    id: TopicPartition,
) -> Result<Runtime<E, M>, ErrorCode> {
    let host = M::host(shard);
    if let Some(machine) = host.machine(id) {
        return Ok(machine);
    }
    // Its log is not open yet, or its role not taken.
    let opened = shard.partitions().get(id).await;
    let partition = opened.map_err(|_| ErrorCode::NotCoordinator)?;
    host.look(shard, id, &partition);
    host.machine(id).ok_or(ErrorCode::NotCoordinator)
}

/// Asks the machine of one partition of this shard.
pub(crate) async fn serve<E: NetEnv, M: Coordinator<E>>(
    shard: &Shard<E>,
    tenant: Tenant,
    id: TopicPartition,
    mut request: M::Request,
) -> Result<M::Reply, ErrorCode> {
    let machine = machine::<E, M>(shard, id).await?;
    if machine.epoch().0 < M::epoch_min(&request) {
        return Err(ErrorCode::NotCoordinator);
    }
    memory::admit(shard, &machine, tenant, &mut request)?;
    shard.partitions().work.on_step(id, 0);
    let commit_max = M::topic(shard).commit_max;
    let deadline = (!M::waits(&request)).then(|| shard.env().now().after(commit_max));
    match deadline::in_time(shard, deadline, machine.request(request)).await {
        Some(answer) => {
            answer.map(|answer| answer.reply).map_err(|error| errors::of_hosted(&error))
        }
        None => Err(ErrorCode::CoordinatorNotAvailable),
    }
}
