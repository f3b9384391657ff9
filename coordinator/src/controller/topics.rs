//! Creates, grows, deletes and purges topics. Follows Kafka's `ReplicationControlManager` for the
//! rules and `ControllerApis` for duplicates within one request.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use engine::ids::{BrokerId, PartitionIndex, TopicId};

use super::placement::Position;
use super::random::Random;
use super::{
    Controller, CreatedTopic, Defaults, Deletion, MorePartitions, NewTopic, Refusal, RefusalKind,
    Rules, TopicRef, configs, links, placement,
};
use crate::cluster::names::{check_topic_name, is_internal};
use crate::cluster::{Cluster, Overrides, Partition, Record, Topic, unify};
use crate::machine::Observed;

/// The name of Kafka's own metadata log, which no client may create.
const METADATA_TOPIC: &str = "__cluster_metadata";

/// The topics and partitions that one request has added to the cluster so far.
struct Taking<'a> {
    seen: Observed<'a, Controller>,
    topics: usize,
    partitions: usize,
    /// Partitions that were placed, even if their topic was refused afterwards. Placing is the work.
    tried: usize,
    settings: configs::SettingsRoom,
    /// Unified names (see [`unify`]) of topics that this request creates.
    unified: BTreeMap<String, String>,
    /// Whether the topic at hand is an internal one. It is made even if others have filled the cluster.
    is_internal: bool,
}

impl<'a> Taking<'a> {
    fn new(seen: Observed<'a, Controller>) -> Taking<'a> {
        let settings = configs::SettingsRoom::of_topics(seen);
        Taking {
            seen,
            topics: 0,
            partitions: 0,
            tried: 0,
            settings,
            unified: BTreeMap::new(),
            is_internal: false,
        }
    }

    /// Whether `topics` more with `partitions` more fit under the limits. If so, they count as tried.
    fn check(&mut self, topics: usize, partitions: usize) -> Result<(), Refusal> {
        let (cluster, config) = (self.seen.replicated, self.seen.config);
        let limit = |what: &str, max: usize| {
            let message = format!("This would exceed the limit of {max} {what}.");
            Err(Refusal::new(RefusalKind::LimitReached, message))
        };
        if self.tried + partitions > config.request_partitions_max {
            limit("partitions created by one request", config.request_partitions_max)
        } else if !self.is_internal
            && cluster.topic_count() + self.topics + topics > config.topics_max
        {
            limit("topics in the cluster (topics.max)", config.topics_max)
        } else if !self.is_internal
            && cluster.partition_count() + self.partitions + partitions > config.partitions_max
        {
            limit("partitions in the cluster (partitions.max)", config.partitions_max)
        } else {
            self.tried += partitions;
            Ok(())
        }
    }

    fn take(&mut self, topics: usize, placed: &[Partition]) {
        self.topics += topics;
        self.partitions += placed.len();
    }
}

/// Splits what a request names into distinct items, in order of first mention, and says of each
/// whether it was named more than once.
pub(super) fn distinct<T, K: Ord + Clone>(
    items: Vec<T>,
    key: impl Fn(&T) -> &K,
) -> impl Iterator<Item = (T, bool)> {
    let mut mentions: BTreeMap<K, usize> = BTreeMap::new();
    for item in &items {
        *mentions.entry(key(item).clone()).or_default() += 1;
    }
    items.into_iter().filter_map(move |item| {
        // Zero once it has been handed out.
        let count = std::mem::take(mentions.get_mut(key(&item))?);
        (count > 0).then_some((item, count > 1))
    })
}

fn duplicate_name() -> Refusal {
    Refusal::new(RefusalKind::RequestInvalid, "Duplicate topic name.")
}

pub(super) fn create(
    seen: Observed<'_, Controller>,
    position: &mut Position,
    topics: Vec<NewTopic>,
    validate_only: bool,
    records: &mut Vec<Record>,
) -> Vec<(String, Result<CreatedTopic, Refusal>)> {
    let mut random = Random::new(seen.at.random);
    let (mut taking, mut unused) = (Taking::new(seen), *position);
    let position = if validate_only { &mut unused } else { position };
    distinct(topics, |topic| &topic.name)
        .map(|(topic, duplicate)| {
            let name = topic.name.clone();
            if duplicate {
                return (name, Err(duplicate_name()));
            }
            let created = create_one(&mut taking, topic, position, &mut random).map(|topic| {
                if !validate_only {
                    records.push(Record::TopicCreated(topic.clone()));
                }
                CreatedTopic { topic }
            });
            (name, created)
        })
        .collect()
}

fn create_one(
    taking: &mut Taking<'_>,
    new: NewTopic,
    position: &mut Position,
    random: &mut Random,
) -> Result<Arc<Topic>, Refusal> {
    let seen = taking.seen;
    if new.name == METADATA_TOPIC {
        let message = format!("Creation of internal topic {METADATA_TOPIC} is prohibited.");
        return Err(Refusal::new(RefusalKind::RequestInvalid, message));
    }
    check_topic_name(&new.name)
        .map_err(|message| Refusal::new(RefusalKind::TopicNameInvalid, message))?;
    if seen.replicated.topic(&new.name).is_some() {
        let message = format!("Topic '{}' already exists.", new.name);
        return Err(Refusal::new(RefusalKind::TopicExists, message));
    }
    let unified = unify(&new.name);
    if let Some(internal) = unified.as_ref().filter(|it| is_internal(it) && **it != new.name) {
        // The internal topic is made when it is first needed, and could not be made then.
        let message = format!("Topic '{}' collides with internal topic: {internal}", new.name);
        return Err(Refusal::new(RefusalKind::TopicNameInvalid, message));
    }
    // No broker creates Kafka's topic of share groups, so a client must not get the reserve for it.
    taking.is_internal = is_internal(&new.name) && new.name != "__share_group_state";
    let with_existing = seen.replicated.colliding(&new.name).map(|name| &**name);
    let with_new = || unified.as_ref().and_then(|unified| taking.unified.get(unified));
    if let Some(other) = with_existing.or_else(|| with_new().map(String::as_str)) {
        let message = format!("Topic '{}' collides with existing topic: {other}", new.name);
        return Err(Refusal::new(RefusalKind::TopicNameInvalid, message));
    }
    taking.settings.check(new.overrides.iter().filter_map(|(_, value)| value.as_ref()))?;
    let overrides = configs::of_new_topic(seen, &new.overrides)?;
    super::tiers::check_settings(seen.replicated, &new.name, &Overrides::new(), &overrides)?;
    let mut placed = place_new(taking, &new, *position)?;
    if !taking.is_internal {
        taking.settings.take("", &Overrides::new(), &overrides)?;
    }
    taking.take(1, &placed);
    let id = new_topic_id(seen.replicated, position.rotation(), random);
    position.advance(seen.replicated, placed.len());
    if let Some(unified) = unified {
        taking.unified.insert(unified, new.name.clone());
    }
    let topic = Topic { id, name: new.name.into(), partitions: Default::default(), overrides };
    let rules = Rules::of(&topic, seen.replicated, seen.config);
    placement::add_eligible(&mut placed, &rules);
    Ok(Arc::new(Topic { partitions: placed.into(), ..topic }))
}

/// An id that no topic has or had in this cluster's memory.
fn new_topic_id(cluster: &Cluster, rotation: u16, random: &mut Random) -> TopicId {
    loop {
        let id = TopicId::random(random.word(), random.word()).with_rotation(rotation);
        if cluster.topic_by_id(id).is_none() && cluster.deleted_topic(id).is_none() {
            return id;
        }
    }
}

/// The partitions of a new topic.
fn place_new(
    taking: &mut Taking<'_>,
    new: &NewTopic,
    position: Position,
) -> Result<Vec<Partition>, Refusal> {
    let seen = taking.seen;
    if !new.assignments.is_empty() {
        return place_as_asked(taking, new);
    }
    if new.replication_factor < -1 || new.replication_factor == 0 {
        return Err(Refusal::new(
            RefusalKind::ReplicationFactorInvalid,
            "Replication factor must be larger than 0, or -1 to use the default value.",
        ));
    }
    if new.partitions < -1 || new.partitions == 0 {
        return Err(Refusal::new(
            RefusalKind::PartitionsInvalid,
            "Number of partitions was set to an invalid non-positive value.",
        ));
    }
    let defaults = Defaults::of(seen.replicated, seen.config);
    let partitions = if new.partitions == -1 { defaults.partitions() } else { new.partitions };
    let replication_factor = match new.replication_factor {
        -1 => defaults.replicas(),
        asked => asked,
    };
    let partitions = usize::try_from(partitions).expect("defaults are at least 1");
    taking.check(1, partitions)?;
    let placed = place(seen, partitions, replication_factor, position);
    placed.map_err(|mut refusal| {
        let lacks_brokers = replication_factor > seen.replicated.broker_count() as i16;
        if new.replication_factor == -1 && lacks_brokers {
            refusal.message += " Start the other brokers. In a cluster that has no more, name \
                the topic's replicas, or lower default.replication.factor.";
        }
        refusal
    })
}

/// Places partitions on the registered brokers. If those are too few, brokers that are still starting get the other
/// replicas, and copy them when they register.
fn place(
    seen: Observed<'_, Controller>,
    partitions: usize,
    replication_factor: i16,
    position: Position,
) -> Result<Vec<Partition>, Refusal> {
    let registered = seen.replicated.broker_count();
    let lacking = usize::try_from(replication_factor).unwrap_or(0).saturating_sub(registered);
    let starting = Defaults::of(seen.replicated, seen.config).starting_brokers();
    let Some(late) = starting.get(..lacking).filter(|late| !late.is_empty()) else {
        return placement::place(seen.replicated, partitions, replication_factor, position);
    };
    let mut placed = placement::place(seen.replicated, partitions, registered as i16, position)?;
    for partition in &mut placed {
        partition.replicas = [&partition.replicas, late].concat().into();
    }
    Ok(placed)
}

fn place_as_asked(taking: &mut Taking<'_>, new: &NewTopic) -> Result<Vec<Partition>, Refusal> {
    for (what, set) in [
        ("replication factor", new.replication_factor != -1),
        ("numPartitions", new.partitions != -1),
    ] {
        if set {
            let message = format!(
                "A manual partition assignment was specified, but {what} was not set to -1."
            );
            return Err(Refusal::new(RefusalKind::RequestInvalid, message));
        }
    }
    taking.check(1, new.assignments.len())?;
    let mut by_index: BTreeMap<PartitionIndex, Partition> = BTreeMap::new();
    let mut width = None;
    for assignment in &new.assignments {
        let index = assignment.partition;
        if by_index.contains_key(&index) {
            let message =
                format!("Found multiple manual partition assignments for partition {index}");
            return Err(Refusal::new(RefusalKind::AssignmentInvalid, message));
        }
        check_assignment(taking.seen.replicated, &assignment.replicas, width)?;
        width = Some(assignment.replicas.len());
        by_index.insert(index, as_assigned(taking.seen.replicated, index, &assignment.replicas)?);
    }
    if !by_index.keys().copied().eq((0..).map(PartitionIndex).take(by_index.len())) {
        return Err(Refusal::new(
            RefusalKind::AssignmentInvalid,
            "partitions should be a consecutive 0-based integer sequence",
        ));
    }
    Ok(by_index.into_values().collect())
}

/// A new partition with a manual assignment. Its active replicas are in sync.
fn as_assigned(
    cluster: &Cluster,
    index: PartitionIndex,
    replicas: &[BrokerId],
) -> Result<Partition, Refusal> {
    placement::begin(cluster, replicas.into()).ok_or_else(|| {
        let message = format!(
            "All brokers specified in the manual partition assignment for partition {index} are \
             fenced or in controlled shutdown."
        );
        Refusal::new(RefusalKind::AssignmentInvalid, message)
    })
}

/// Refuses replicas that are none, unknown, repeated, or not `width` many.
pub(super) fn check_assignment(
    cluster: &Cluster,
    replicas: &[BrokerId],
    width: Option<usize>,
) -> Result<(), Refusal> {
    let refuse = |message: String| {
        let message = format!("The manual partition assignment includes {message}");
        Err(Refusal::new(RefusalKind::AssignmentInvalid, message))
    };
    if replicas.is_empty() {
        return refuse("an empty replica list.".into());
    }
    let mut seen = BTreeSet::new();
    for broker in replicas {
        if cluster.broker(*broker).is_none() {
            return refuse(format!("broker {broker}, but no such broker is registered."));
        }
        if !seen.insert(broker) {
            return refuse(format!("the broker {broker} more than once."));
        }
    }
    match width {
        Some(width) if width != replicas.len() => refuse(format!(
            "a partition with {} replica(s), but this is not consistent with previous partitions, \
             which have {width} replica(s).",
            replicas.len()
        )),
        _ => Ok(()),
    }
}

/// Only a request `for_link` may widen a mirror topic.
pub(super) fn widen(
    seen: Observed<'_, Controller>,
    topics: Vec<MorePartitions>,
    validate_only: bool,
    for_link: bool,
    records: &mut Vec<Record>,
) -> Vec<(String, Result<(), Refusal>)> {
    let mut taking = Taking::new(seen);
    distinct(topics, |topic| &topic.name)
        .map(|(topic, duplicate)| {
            let name = topic.name.clone();
            if duplicate {
                return (name, Err(duplicate_name()));
            }
            if let Some(refusal) =
                links::refuse_partitions(seen.replicated, &name).filter(|_| !for_link)
            {
                return (name, Err(refusal));
            }
            let widened = widen_one(&mut taking, &topic).map(|record| {
                if !validate_only {
                    records.push(record);
                }
            });
            (name, widened)
        })
        .collect()
}

fn widen_one(taking: &mut Taking<'_>, wanted: &MorePartitions) -> Result<Record, Refusal> {
    let cluster = taking.seen.replicated;
    let topic = cluster.topic(&wanted.name).ok_or_else(unknown_topic)?;
    if is_internal(&topic.name) {
        let message = format!(
            "The number of partitions of {} cannot be changed: it decides where each key goes.",
            topic.name
        );
        return Err(Refusal::new(RefusalKind::PartitionsInvalid, message));
    }
    let present = topic.partitions.len();
    let count = usize::try_from(wanted.count).unwrap_or(0);
    if count <= present {
        let message = if count == present {
            format!("Topic already has {present} partition(s).")
        } else {
            format!(
                "The topic {} currently has {present} partition(s); {} would not be an increase.",
                wanted.name, wanted.count
            )
        };
        return Err(Refusal::new(RefusalKind::PartitionsInvalid, message));
    }
    let additional = count - present;
    if let Some(assignments) = &wanted.assignments
        && assignments.len() != additional
    {
        let message = format!(
            "Attempted to add {additional} additional partition(s), but only {} assignment(s) \
             were specified.",
            assignments.len()
        );
        return Err(Refusal::new(RefusalKind::AssignmentInvalid, message));
    }
    taking.check(0, additional)?;
    let width = topic.replication_factor();
    let mut placed: Vec<Partition> = match &wanted.assignments {
        Some(assignments) => (present..)
            .zip(assignments)
            .map(|(index, replicas)| {
                check_assignment(cluster, replicas, Some(width))?;
                as_assigned(cluster, index_of(index), replicas)
            })
            .collect::<Result<_, Refusal>>()?,
        None => {
            let width = i16::try_from(width).expect("a replication factor is an int16");
            place(taking.seen, additional, width, Position::behind(cluster, topic))?
        }
    };
    taking.take(0, &placed);
    let config = taking.seen.config;
    placement::add_eligible(&mut placed, &Rules::of(topic, cluster, config));
    Ok(Record::PartitionsAdded { topic: topic.id, first: index_of(present), partitions: placed })
}

fn index_of(at: usize) -> PartitionIndex {
    PartitionIndex(i32::try_from(at).expect("a partition count is an int32"))
}

pub(super) fn unknown_topic() -> Refusal {
    Refusal::new(RefusalKind::UnknownTopic, "This server does not host this topic-partition.")
}

pub(super) fn delete(
    seen: Observed<'_, Controller>,
    topics: Vec<TopicRef>,
    records: &mut Vec<Record>,
) -> Vec<Deletion> {
    let find = |topic: &TopicRef| match (&topic.name, topic.id) {
        (None, Some(id)) => seen.replicated.topic_by_id(id),
        (Some(name), None) => seen.replicated.topic(name),
        _ => None,
    };
    let topics: Vec<(TopicRef, bool)> = distinct(topics, |topic| topic).collect();
    let mut mentions: BTreeMap<TopicId, usize> = BTreeMap::new();
    for found in topics.iter().filter_map(|(topic, _)| find(topic)) {
        *mentions.entry(found.id).or_default() += 1;
    }
    let mut deletions = seen.replicated.deleted_topic_count();
    let lacking = (deletions + mentions.len()).saturating_sub(seen.config.deleted_topics_max);
    deletions -= forget_deleted(seen.replicated, lacking, records);
    topics
        .into_iter()
        .map(|(topic, duplicate)| {
            let found = find(&topic);
            let twice = found.is_some_and(|found| mentions[&found.id] > 1);
            let result = check_deletion(seen, &topic, found, duplicate, twice, deletions);
            let deleted = result.as_ref().ok().copied();
            if let Some(deleted) = deleted {
                deletions += 1;
                records.push(Record::TopicDeleted { topic: deleted.id });
                records.extend(super::links::after_deletion(seen.replicated, deleted));
            }
            // A refusal reveals no more than the caller sent.
            Deletion {
                name: deleted.map(|deleted| deleted.name.to_string()).or(topic.name),
                id: deleted.map(|deleted| deleted.id).or(topic.id),
                result: result.map(|_| ()),
            }
        })
        .collect()
}

/// Forgets up to `most` deleted topics that wait only for absent brokers, and returns how many. A dead broker
/// would otherwise end all deletions. If it returns, its log names the directories that it still has.
fn forget_deleted(cluster: &Cluster, most: usize, records: &mut Vec<Record>) -> usize {
    let is_absent = |one: &BrokerId| cluster.broker(*one).is_none_or(|it| it.fenced);
    let waiting = cluster.deleted_topics().filter(|(_, it)| it.holders.iter().all(is_absent));
    let mut count = 0;
    for (topic, deleted) in waiting.take(most) {
        records.extend(deleted.holders.iter().map(|&broker| Record::TopicPurged { topic, broker }));
        count += 1;
    }
    count
}

/// The topic, if it may be deleted. It may not when it is mentioned more than once (`duplicate`:
/// in the same way; `twice`: by name and by identity), or `deletions` are too many already.
fn check_deletion<'a>(
    seen: Observed<'a, Controller>,
    topic: &TopicRef,
    found: Option<&'a Arc<Topic>>,
    duplicate: bool,
    twice: bool,
    deletions: usize,
) -> Result<&'a Arc<Topic>, Refusal> {
    let invalid = |message: &str| Err(Refusal::new(RefusalKind::RequestInvalid, message));
    if !seen.config.delete_topics {
        return Err(Refusal::new(RefusalKind::DeletionDisabled, "Topic deletion is disabled."));
    }
    match (&topic.name, topic.id) {
        (None, None) => return invalid("Neither topic name nor id were specified."),
        (Some(_), Some(_)) => return invalid("You may not specify both topic name and topic id."),
        (Some(_), None) if duplicate => return invalid("Duplicate topic name."),
        (None, Some(_)) if duplicate => return invalid("Duplicate topic id."),
        _ => (),
    }
    let Some(found) = found else {
        return Err(match topic.id {
            Some(_) => Refusal::new(
                RefusalKind::UnknownTopicId,
                "This server does not host this topic ID.",
            ),
            None => unknown_topic(),
        });
    };
    if twice {
        return invalid("The provided topic name maps to an ID that was already supplied.");
    }
    // Kafka deletes it.
    if &*found.name == "__transaction_state" {
        return invalid("Without this topic, open transactions would block their readers forever.");
    }
    let most = seen.config.deleted_topics_max;
    if deletions >= most {
        let message = format!("The files of {most} deleted topics are still being removed.");
        return Err(Refusal::new(RefusalKind::LimitReached, message));
    }
    Ok(found)
}

/// A broker removed the files of these topics.
pub(super) fn purged(
    cluster: &Cluster,
    broker: BrokerId,
    topics: Vec<TopicId>,
    records: &mut Vec<Record>,
) {
    for (topic, _) in distinct(topics, |topic| topic) {
        if cluster.deleted_topic(topic).is_some_and(|deleted| deleted.holders.contains(&broker)) {
            records.push(Record::TopicPurged { topic, broker });
        }
    }
}
