//! Metadata: describes the cluster from the metadata image, and auto-creates requested topics.
//!
//! An auto-created topic is described in the same response: once the controller has replied, every
//! shard knows the topic. (Kafka first returns `UNKNOWN_TOPIC_OR_PARTITION`. Every client then
//! retries and gets the result that this broker returns at once.)

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use coordinator::cluster::acl::{Operation, Resource};
use coordinator::cluster::names::check_topic_name;
use coordinator::cluster::{Partition, Topic};
use coordinator::controller::{NewTopic, Reply, Request};
use coordinator::image::Image;
use engine::ids::{PartitionIndex, TopicId, TopicPartition};
use engine::wait::Watch;
use wire::metadata::{Broker, MetadataRequest, MetadataResponse, ResponsePartition, ResponseTopic};
use wire::{DecodeError, Encoded, ErrorCode, Reader};

use super::admin;
use super::context::RequestContext;
use crate::broker::admission::queues::{Work, unless_left};
use crate::broker::shard::Shard;
use crate::broker::shard::decide::ask_controller;
use crate::broker::{deadline, errors};
use crate::env::NetEnv;

/// How long the handler waits for topics to be created before it reports them as missing.
const CREATION_WAIT_MS: i32 = 5_000;
/// Responses with more partitions than this wait for [`Shard::describing`].
const PARTITIONS_BESIDE_MAX: usize = 200;

/// The topics that a client asks about, without duplicates.
enum Wanted<'a> {
    All,
    Names(Vec<&'a str>),
    Ids(Vec<TopicId>),
}

impl Wanted<'_> {
    /// How many partitions the response has. An unknown topic counts as one.
    fn partitions(&self, image: &Image) -> usize {
        let count = |topic: Option<&Arc<Topic>>| topic.map_or(1, |topic| topic.partitions.len());
        match self {
            Wanted::All => image.cluster().partition_count(),
            Wanted::Names(names) => names.iter().map(|name| count(image.topic(name))).sum(),
            Wanted::Ids(ids) => ids.iter().map(|id| count(image.topic_by_id(*id))).sum(),
        }
    }
}

/// Why topics could not be created, by name.
type Refused<'a> = BTreeMap<&'a str, ErrorCode>;

/// Answers Metadata. `None`: the client has `left` its queue.
pub(crate) async fn metadata<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    mut body: Reader<'_>,
    left: &Watch,
) -> Result<Option<Encoded>, DecodeError> {
    let request = MetadataRequest::decode(&mut body, context.version)?;
    let Some(wanted) = wanted(&request, context.version) else {
        return Ok(Some(context.encode(&refused(&request))));
    };
    let mut failures = Refused::new();
    if let Wanted::Names(names) = &wanted
        && request.allow_auto_topic_creation
        && shard.options().broker.auto_create_topics
    {
        failures = create_missing(shard, context, names).await;
    }
    let is_long = wanted.partitions(&shard.image()) > PARTITIONS_BESIDE_MAX;
    let turn = match is_long {
        true => unless_left(left, shard.describing(context.tenant())).await,
        false => None,
    };
    if is_long && turn.is_none() {
        return Ok(None);
    }
    let image = shard.image();
    let describe = Describe {
        image: &image,
        context,
        resigned: &|id, known| shard.after_resignation(id, known),
        with_operations: request.include_topic_authorized_operations,
    };
    let mut topics = Vec::new();
    match wanted {
        Wanted::All => {
            for topic in image.topics() {
                if context.may(Operation::Describe, Resource::Topic(&topic.name)) {
                    topics.push(describe.topic(topic));
                }
                shard.env().maybe_yield().await;
            }
        }
        Wanted::Names(names) => {
            for name in names {
                topics.push(describe.name(name, &failures));
                shard.env().maybe_yield().await;
            }
        }
        Wanted::Ids(ids) => {
            for id in ids {
                topics.push(describe.id(id));
                shard.env().maybe_yield().await;
            }
        }
    }
    let mut brokers = Vec::from_iter(describe.brokers());
    if shard.metadata.resignations.borrow().is_some() && brokers.len() > 1 {
        // Clients do not ask a broker that is not listed, and other brokers know more.
        let me = shard.options().me.0;
        let leads = topics.iter().any(|it| it.partitions.iter().any(|it| it.leader_id == me));
        brokers.retain(|it| leads || it.node_id != me);
    }
    let response = MetadataResponse {
        brokers: brokers.into(),
        cluster_id: image.cluster_id().map(|id| Cow::Borrowed(id.as_str())),
        controller_id: admin::controller_id(&image, &context.listener.name),
        topics: topics.into(),
        cluster_authorized_operations: context
            .operations_if(request.include_cluster_authorized_operations, Resource::Cluster),
        ..Default::default()
    };
    Ok(Some(context.encode(&response)))
}

/// The requested topics; `None` if the request is invalid for its version.
fn wanted<'a>(request: &MetadataRequest<'a>, version: i16) -> Option<Wanted<'a>> {
    let Some(topics) = &request.topics else { return Some(Wanted::All) };
    if version == 0 && topics.is_empty() {
        return Some(Wanted::All);
    }
    let (mut names, mut ids) = (Vec::new(), Vec::new());
    let (mut names_seen, mut ids_seen) = (BTreeSet::new(), BTreeSet::new());
    for topic in topics.iter() {
        match (topic.name, topic.topic_id) {
            (Some(name), TopicId::ZERO) if names_seen.insert(name) => names.push(name),
            (_, id) if id != TopicId::ZERO && version >= 12 => {
                if ids_seen.insert(id) {
                    ids.push(id);
                }
            }
            (Some(_), TopicId::ZERO) => {}
            // Ids before they are allowed, or a topic without a name or an id.
            _ => return None,
        }
    }
    // As in Kafka, names are ignored if the request has any id.
    Some(if ids.is_empty() { Wanted::Names(names) } else { Wanted::Ids(ids) })
}

fn refused<'a>(request: &MetadataRequest<'a>) -> MetadataResponse<'a> {
    let error_code = ErrorCode::InvalidRequest;
    let topics = request.topics.iter().flatten().map(|topic| ResponseTopic {
        error_code,
        // Null is not allowed before version 12.
        name: Some(Cow::Borrowed(topic.name.unwrap_or_default())),
        topic_id: topic.topic_id,
        ..Default::default()
    });
    MetadataResponse { topics: topics.collect(), error_code, ..Default::default() }
}

/// Creates the missing topics that may be auto-created.
async fn create_missing<'a, E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    names: &[&'a str],
) -> Refused<'a> {
    // Internal topics are created by the coordinators that write them.
    let creatable = |name: &str| !admin::is_internal(name) && check_topic_name(name).is_ok();
    let partitions = shard.options().topic_defaults(&shard.image()).partitions();
    let (mut missing, mut failures) = (Vec::new(), Refused::new());
    for &name in names {
        if missing.len() == deadline::DECISION_ENTRIES_MAX {
            // The others stay unknown, and the client asks again.
            break;
        }
        if shard.image().topic(name).is_some()
            || !context.may(Operation::Describe, Resource::Topic(name))
        {
            continue;
        }
        if let Err(code) = context.authorize_topic_or_cluster(Operation::Create, name) {
            failures.insert(name, code);
        } else if creatable(name)
            && admin::charge_partitions(shard, context, partitions, true).is_ok()
        {
            // A topic beyond the quota stays unknown, and the client asks again.
            missing.push(name);
        }
        shard.env().maybe_yield().await;
    }
    if missing.is_empty() {
        return failures;
    }
    let (entered, until) = (
        shard.queues.enter(context.tenant(), Work::Decide),
        deadline::after(shard, CREATION_WAIT_MS),
    );
    let Some(_place) = deadline::in_time(shard, Some(until), entered).await else {
        return failures;
    };
    let (partitions, replication_factor) = shard.options().auto_created_layout();
    let topics = missing.iter().map(|name| NewTopic {
        name: (*name).to_owned(),
        partitions,
        replication_factor,
        assignments: Vec::new(),
        overrides: Vec::new(),
    });
    let request = Request::CreateTopics {
        topics: topics.collect(),
        validate_only: false,
        by: context.owner(),
    };
    let created = match ask_controller(shard, request, CREATION_WAIT_MS).await {
        Ok(Reply::CreatedTopics(created)) => created,
        Ok(_) => unreachable!("a reply is of its request's kind"),
        Err(_) => return failures,
    };
    // Each name has one result, because the names are distinct.
    let each = missing.into_iter().zip(created);
    let refused: Vec<_> = each.filter_map(|(name, (_, made))| Some((name, made.err()?))).collect();
    if let Some((topic, refusal)) = refused.first() {
        tracing::info!(count = refused.len(), topic, %refusal, "topics were not created");
    }
    failures.extend(refused.iter().map(|(name, one)| (*name, errors::of_auto_creation(one.why))));
    failures
}

/// Describes the topics of one response.
struct Describe<'i, 'c> {
    image: &'i Image,
    context: RequestContext<'c>,
    /// A partition that this broker no longer serves although the image says so.
    resigned: &'c dyn Fn(TopicPartition, &Partition) -> Option<Partition>,
    with_operations: bool,
}

impl<'i> Describe<'i, '_> {
    /// Brokers that clients of this listener can reach.
    fn brokers(&self) -> impl Iterator<Item = Broker<'i>> {
        let alive = self.image.brokers().filter(|broker| !broker.fenced);
        alive.filter_map(|broker| {
            let endpoint = admin::endpoint(broker, &self.context.listener.name)?;
            Some(Broker {
                node_id: broker.id.0,
                host: Cow::Borrowed(&endpoint.host),
                port: i32::from(endpoint.port),
                rack: broker.rack.as_deref().map(Cow::Borrowed),
            })
        })
    }

    fn operations(&self, name: &str) -> i32 {
        self.context.operations_if(self.with_operations, Resource::Topic(name))
    }

    fn topic(&self, topic: &'i Topic) -> ResponseTopic<'i> {
        let partitions = topic.partitions();
        ResponseTopic {
            name: Some(Cow::Borrowed(&topic.name)),
            topic_id: topic.id,
            is_internal: admin::is_internal(&topic.name),
            partitions: partitions
                .map(|(index, found)| self.partition(topic.id, index, found))
                .collect(),
            topic_authorized_operations: self.operations(&topic.name),
            ..Default::default()
        }
    }

    fn name<'a>(&self, name: &'a str, failures: &Refused<'_>) -> ResponseTopic<'a>
    where
        'i: 'a,
    {
        let denied = self.context.authorize(Operation::Describe, Resource::Topic(name)).err();
        let failure = denied.or(failures.get(name).copied());
        if let Some(error_code @ ErrorCode::TopicAuthorizationFailed) = failure {
            return ResponseTopic { error_code, name: Some(name.into()), ..Default::default() };
        }
        match self.image.topic(name) {
            Some(topic) => self.topic(topic),
            None => ResponseTopic {
                error_code: failure.unwrap_or_else(|| errors::of_absence(name)),
                name: Some(Cow::Borrowed(name)),
                is_internal: admin::is_internal(name),
                topic_authorized_operations: self.operations(name),
                ..Default::default()
            },
        }
    }

    fn id(&self, topic_id: TopicId) -> ResponseTopic<'i> {
        let nameless = |error_code| ResponseTopic { error_code, topic_id, ..Default::default() };
        let Some(topic) = self.image.topic_by_id(topic_id) else {
            return nameless(ErrorCode::UnknownTopicId);
        };
        let allowed = self.context.authorize(Operation::Describe, Resource::Topic(&topic.name));
        allowed.map_or_else(nameless, |()| self.topic(topic))
    }

    fn partition(
        &self,
        topic: TopicId,
        index: PartitionIndex,
        found: &Partition,
    ) -> ResponsePartition<'i> {
        let resigned = (self.resigned)(TopicPartition { topic, partition: index }, found);
        let found = resigned.as_ref().unwrap_or(found);
        let placed = Placed::of(self.image, self.context, found);
        let Placed { leader_id, error_code, replicas, isr, offline } = match self.context.version {
            0 => placed.without_offline(),
            _ => placed,
        };
        ResponsePartition {
            error_code,
            partition_index: index.0,
            leader_id,
            leader_epoch: found.leader_epoch.0,
            replica_nodes: replicas.into(),
            isr_nodes: isr.into(),
            offline_replicas: offline.into(),
        }
    }
}

/// Where a partition is, as clients of one listener see it.
pub(super) struct Placed {
    /// -1 if there is no leader that the client can reach.
    pub leader_id: i32,
    /// Why the partition cannot be used, if so.
    pub error_code: ErrorCode,
    /// All replicas.
    pub replicas: Vec<i32>,
    /// The in-sync replicas.
    pub isr: Vec<i32>,
    /// The replicas that are dead or that the client cannot reach.
    pub offline: Vec<i32>,
}

impl Placed {
    /// Kafka's `KRaftMetadataCache.getPartitionMetadata`.
    pub(super) fn of(image: &Image, context: RequestContext<'_>, partition: &Partition) -> Placed {
        let reached = |id| {
            let broker = image.broker(id);
            broker.is_some_and(|broker| admin::is_reached(broker, &context.listener.name))
        };
        let alive = |id| image.broker(id).is_some_and(|broker| !broker.fenced);
        let (leader_id, error_code) = match partition.leader {
            Some(leader) if reached(leader) => (leader.0, ErrorCode::None),
            Some(leader) if alive(leader) && context.version >= 6 => {
                (-1, ErrorCode::ListenerNotFound)
            }
            _ => (-1, ErrorCode::LeaderNotAvailable),
        };
        let away = partition.replicas.iter().copied().filter(|id| !reached(*id));
        Placed {
            leader_id,
            error_code,
            replicas: partition.replicas.iter().map(|id| id.0).collect(),
            isr: partition.isr.iter().map(|id| id.0).collect(),
            offline: away.map(|id| id.0).collect(),
        }
    }

    /// Omits offline brokers and reports that, for version 0 of Metadata, which has no field for
    /// them. Only that version does so: a tool that takes the list as complete reassigns the others
    /// away.
    fn without_offline(mut self) -> Placed {
        let all = self.replicas.len();
        self.replicas.retain(|id| !self.offline.contains(id));
        self.isr.retain(|id| !self.offline.contains(id));
        if self.error_code == ErrorCode::None && self.replicas.len() < all {
            self.error_code = ErrorCode::ReplicaNotAvailable;
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use coordinator::cluster::Record;
    use coordinator::cluster::{
        self, Cluster, DirectoryId, Endpoint, Incarnation, Replicas, nobody,
    };
    use engine::ids::{BrokerEpoch, BrokerId, Offset};

    use super::*;

    /// Brokers 1 and 2 are there, 3 is fenced, 4 listens elsewhere; 5 is not known.
    fn image() -> Image {
        let mut cluster = Cluster::default();
        for (id, listener, fenced) in
            [(1, "here", false), (2, "here", false), (3, "here", true), (4, "there", false)]
        {
            let endpoint = Endpoint { listener: listener.into(), host: "h".into(), port: 1 };
            let broker = cluster::Broker {
                id: BrokerId(id),
                epoch: BrokerEpoch(i64::from(id)),
                incarnation: Incarnation::UNKNOWN,
                directory: DirectoryId::UNKNOWN,
                endpoints: vec![endpoint],
                rack: None,
                features: BTreeMap::new(),
                fenced,
                registered: Offset::ZERO,
                stopping: None,
            };
            cluster.apply(Offset::ZERO, &Record::BrokerRegistered(Arc::new(broker)));
        }
        Image::new(cluster, Offset::new(1), Some(BrokerId(3)))
    }

    fn replicas(ids: &[i32]) -> Replicas {
        ids.iter().copied().map(BrokerId).collect()
    }

    /// The leader, error and offline replicas that a client of version 9 gets.
    fn placed(leader: Option<i32>, ids: &[i32]) -> (i32, ErrorCode, Vec<i32>) {
        let leader = leader.map(BrokerId);
        let partition = Partition { leader, ..Partition::new(replicas(ids)) };
        let context = RequestContext::of_test(9);
        let placed = Placed::of(&image(), context, &partition);
        assert_eq!((&placed.replicas[..], &placed.isr[..]), (ids, ids));
        (placed.leader_id, placed.error_code, placed.offline)
    }

    #[test]
    fn replicas_that_are_fenced_or_gone_are_offline() {
        assert_eq!(placed(Some(1), &[1, 2]), (1, ErrorCode::None, vec![]));
        assert_eq!(placed(Some(1), &[1, 3, 5, 4]), (1, ErrorCode::None, vec![3, 5, 4]));
        let nobody = ErrorCode::LeaderNotAvailable;
        assert_eq!(placed(None, &[1, 2]), (-1, nobody, vec![]));
        assert_eq!(placed(None, &[3]), (-1, nobody, vec![3]));
        assert_eq!(placed(Some(5), &[5, 1]), (-1, nobody, vec![5]));
        assert_eq!(placed(Some(4), &[4]), (-1, ErrorCode::ListenerNotFound, vec![4]));
    }

    #[test]
    fn the_first_version_leaves_out_who_is_away() {
        let context = RequestContext::of_test(0);
        let partition = Partition { isr: replicas(&[1]), ..Partition::new(replicas(&[1, 3])) };
        let placed = Placed::of(&image(), context, &partition).without_offline();
        assert_eq!((placed.leader_id, placed.error_code), (1, ErrorCode::ReplicaNotAvailable));
        assert_eq!((placed.replicas, placed.isr), (vec![1], vec![1]));
        let alone = Partition { isr: nobody(), ..Partition::new(replicas(&[1])) };
        let placed = Placed::of(&image(), context, &alone).without_offline();
        assert_eq!(placed.error_code, ErrorCode::None);
    }

    #[test]
    fn clients_are_told_of_brokers_that_are_alive() {
        let image = image();
        let context = RequestContext::of_test(9);
        let describe =
            Describe { image: &image, context, resigned: &|_, _| None, with_operations: false };
        let told: Vec<i32> = describe.brokers().map(|broker| broker.node_id).collect();
        assert_eq!(told, [1, 2]);
        // The broker with the active controller is fenced, and any other takes its requests.
        assert_eq!(admin::controller_id(&image, "here"), 1);
        assert_eq!(admin::controller_id(&image, "there"), 4);
        assert_eq!(admin::controller_id(&image, "nowhere"), -1);
    }
}
