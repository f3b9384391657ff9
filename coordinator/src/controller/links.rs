//! Links and their mirror topics: settings, new mirrors, changes of state, and the epochs that go with them.
//!
//! A mirror's partitions lead in a later [generation](LeaderEpoch::generation) of epochs than their source. So a
//! consumer that brings an epoch of the source never takes this cluster's metadata for stale, and a log can tell its own
//! batches from copied ones. A promotion begins a new leader epoch in the same entry, which fences the copier.

use std::sync::Arc;

use engine::ids::{LeaderEpoch, TopicId, TopicPartition};

use super::changes::Changes;
use super::placement::Position;
use super::topics::{self, distinct};
use super::{AlteredMirrors, Controller, MorePartitions, NewTopic, Refusal, RefusalKind};
use crate::cluster::features::LINK_VERSION;
use crate::cluster::links::{Link, LinkRecord, Mirror, MirrorState, Note};
use crate::cluster::names::{check_topic_name, is_internal};
use crate::cluster::{Cluster, Endpoint, Partition, Record, Topic};
use crate::link::Pattern;
use crate::machine::Observed;

/// Most links. Each has a thread on one broker, and connections on all.
const LINKS_MAX: usize = 64;
/// Most bytes of a link's properties: room for a bundle of certificates.
pub const CLIENT_BYTES_MAX: usize = 512 << 10;
/// Most bytes of a mirror's reason. The rest is cut off.
const REASON_BYTES_MAX: usize = 1 << 10;
/// Shortest time between two looks at the source, in ms.
const SYNC_MS_MIN: i32 = 100;

/// A change of one link.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LinkChange {
    /// Makes the link.
    Create(Arc<Link>),
    /// Replaces its settings. Empty properties stand for the present ones.
    Update(Arc<Link>),
    /// Removes it, if all its topics are writable.
    Delete,
    /// Creates these mirrors, or adds their missing partitions.
    Mirror(Vec<SourceTopic>),
    /// Changes the states of mirrors.
    Move(Vec<Transition>),
    /// Raises [`Mirror::synced_ms`] of these topics.
    Synced(Vec<(String, i64)>),
    /// Moves partitions to a later generation than that of these epochs.
    Raise(Vec<(TopicPartition, LeaderEpoch)>),
}

/// A topic of the source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SourceTopic {
    /// Its name.
    pub name: String,
    /// Its id there.
    pub id: TopicId,
    /// The number of its partitions.
    pub partitions: i32,
    /// The settings of a new mirror.
    pub overrides: Vec<(String, String)>,
}

/// A change of a mirror's state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transition {
    /// The topic.
    pub topic: String,
    /// The new state.
    pub to: MirrorState,
    /// The reason for it.
    pub reason: String,
    /// The [`Mirror::version`] that the sender has seen, if the change depends on it.
    pub version: Option<i32>,
    /// Sets [`Mirror::accepts_gaps`].
    pub accepts_gaps: bool,
}

impl Transition {
    /// An unconditional change without a reason.
    pub fn new(topic: &str, to: MirrorState) -> Transition {
        Transition {
            topic: topic.into(),
            to,
            reason: String::new(),
            version: None,
            accepts_gaps: false,
        }
    }
}

impl LinkChange {
    /// Refuses every change until all nodes can read it. Brokers check this before they send one.
    pub fn check_enabled(cluster: &Cluster) -> Result<(), Refusal> {
        if cluster.feature(LINK_VERSION) >= 1 {
            return Ok(());
        }
        let message = format!(
            "Links need {LINK_VERSION} 1. When all nodes run this release: ringbolt cluster upgrade \
             --feature {LINK_VERSION}"
        );
        Err(Refusal::new(RefusalKind::FeatureUnsupported, message))
    }
}

fn invalid(message: impl Into<String>) -> Refusal {
    Refusal::new(RefusalKind::RequestInvalid, message)
}

/// Why a client may not add partitions to this topic, if it is a mirror.
pub(super) fn refuse_partitions(cluster: &Cluster, topic: &str) -> Option<Refusal> {
    let link = &cluster.links().read_only(cluster.topic(topic)?.id)?.link;
    let message = format!("{topic} is a mirror of the link {link}: add partitions at its source.");
    Some(Refusal::new(RefusalKind::PartitionsInvalid, message))
}

pub(super) fn alter(
    seen: Observed<'_, Controller>,
    position: &mut Position,
    name: String,
    change: LinkChange,
    records: &mut Vec<Record>,
) -> Result<AlteredMirrors, Refusal> {
    LinkChange::check_enabled(seen.replicated)?;
    let known = seen.replicated.links().link(&name);
    let link = || known.ok_or_else(|| invalid(format!("There is no link {name}.")));
    let record = match change {
        LinkChange::Create(new) => {
            check_new(seen.replicated, &name, &new)?;
            LinkRecord::Link { name, link: new }
        }
        LinkChange::Update(new) => {
            let link = updated(link()?, Arc::unwrap_or_clone(new))?;
            LinkRecord::Link { name, link: Arc::new(link) }
        }
        LinkChange::Delete => {
            link()?;
            check_unused(seen.replicated, &name)?;
            LinkRecord::Deleted(name)
        }
        LinkChange::Mirror(topics) => {
            return Ok(mirror(seen, position, (&name, link()?), topics, records));
        }
        LinkChange::Move(transitions) => {
            let link = link()?;
            let each = distinct(transitions, |it| &it.topic).map(|(transition, _)| {
                (
                    transition.topic.clone(),
                    transit(seen.replicated, (&name, link), transition, records),
                )
            });
            return Ok(each.collect());
        }
        LinkChange::Synced(topics) => {
            let each = distinct(topics, |it| &it.0).map(|((topic, at_ms), _)| {
                let raised = find(seen.replicated, &name, &topic).map(|(topic, mirror)| {
                    let synced_ms = mirror.synced_ms.max(at_ms);
                    records.push(record_of(topic.id, Mirror { synced_ms, ..mirror.clone() }));
                });
                (topic, raised)
            });
            return Ok(each.collect());
        }
        LinkChange::Raise(partitions) => return raise(seen, partitions, records).map(|()| vec![]),
    };
    records.push(Record::LinkChanged(record));
    Ok(Vec::new())
}

fn record_of(topic: TopicId, mirror: Mirror) -> Record {
    Record::LinkChanged(LinkRecord::Mirror { topic, mirror: Arc::new(mirror) })
}

/// The record that follows a topic's deletion, if its link must not bring it back.
pub(super) fn after_deletion(cluster: &Cluster, topic: &Topic) -> Option<Record> {
    let mirror = cluster.links().mirror(topic.id).filter(|it| it.state.is_writable())?;
    let reason = Note::Deleted(&topic.name).to_string();
    Some(record_of(topic.id, Mirror { reason, ..Mirror::clone(mirror) }))
}

fn check_new(cluster: &Cluster, name: &str, link: &Link) -> Result<(), Refusal> {
    if check_topic_name(name).is_err() {
        return Err(invalid("A link's name has up to 249 letters, digits, '.', '_' and '-'."));
    }
    if cluster.links().link(name).is_some() {
        return Err(invalid(format!("The link {name} exists already.")));
    }
    if cluster.links().iter().count() >= LINKS_MAX {
        return Err(Refusal::new(
            RefusalKind::LimitReached,
            format!("There are {LINKS_MAX} links already."),
        ));
    }
    // A copy of this cluster, such as a backup that runs elsewhere, has its id but other addresses.
    let mut endpoints = cluster.brokers().filter(|it| !it.fenced).flat_map(|it| &it.endpoints);
    let is_named = |it: &Endpoint| {
        let own = [format!("{}:{}", it.host, it.port), format!("[{}]:{}", it.host, it.port)];
        link.bootstrap.split(',').any(|address| own.iter().any(|own| own == address.trim()))
    };
    if cluster.id().is_some_and(|own| own.as_str() == link.source) && endpoints.any(is_named) {
        return Err(invalid(format!("The source is this cluster itself, {}.", link.source)));
    }
    check_settings(link)
}

fn check_settings(link: &Link) -> Result<(), Refusal> {
    for pattern in [&link.topics, &link.excluded_topics, &link.groups] {
        Pattern::new(pattern).map_err(|why| Refusal::new(RefusalKind::ConfigInvalid, why))?;
    }
    let why = if link.source.is_empty() || link.bootstrap.is_empty() {
        "A link needs the source's cluster id and bootstrap.servers.".into()
    } else if link.client.0.len() > CLIENT_BYTES_MAX {
        format!("A link's properties have at most {CLIENT_BYTES_MAX} bytes.")
    } else if link.throttle < 0 {
        "A link's throttle is not negative.".into()
    } else if link.sync_ms < SYNC_MS_MIN {
        format!("A link's sync interval is at least {SYNC_MS_MIN} ms.")
    } else if link.replication_factor < 1 && link.replication_factor != -1 {
        "A link's replication factor is at least 1, or -1 for the default.".into()
    } else {
        return Ok(());
    };
    Err(Refusal::new(RefusalKind::ConfigInvalid, why))
}

fn updated(before: &Link, mut after: Link) -> Result<Link, Refusal> {
    if after.source != before.source {
        let (old, new) = (&before.source, &after.source);
        return Err(invalid(format!("The link's source is the cluster {old}, not {new}.")));
    }
    if after.client.0.is_empty() {
        if after.bootstrap != before.bootstrap {
            // The stored login must not go to an address that its owner has not named.
            return Err(invalid("Other bootstrap.servers need the client's properties anew."));
        }
        after.client = before.client.clone();
    }
    check_settings(&after).map(|()| after)
}

fn check_unused(cluster: &Cluster, link: &str) -> Result<(), Refusal> {
    let mut left = cluster.links().mirrors_of(link).filter(|(_, it)| !it.state.is_writable());
    match left.next().and_then(|(id, _)| cluster.topic_by_id(id)) {
        None => Ok(()),
        Some(topic) => Err(invalid(format!(
            "{} and {} more topics are still mirrors. Promote them, fail them over or delete them.",
            topic.name,
            left.count()
        ))),
    }
}

fn find<'a>(
    cluster: &'a Cluster,
    link: &str,
    name: &str,
) -> Result<(&'a Topic, &'a Mirror), Refusal> {
    let found = cluster.topic(name).and_then(|it| Some((&**it, &**cluster.links().mirror(it.id)?)));
    found
        .filter(|(_, mirror)| mirror.link == link)
        .ok_or_else(|| invalid(format!("It is no mirror of the link {link}.")))
}

fn in_first_generation(partition: &Partition) -> Partition {
    let leader_epoch = LeaderEpoch(0).next_generation().expect("there are 127 more");
    Partition { leader_epoch, ..partition.clone() }
}

fn mirror(
    seen: Observed<'_, Controller>,
    position: &mut Position,
    (name, link): (&str, &Link),
    topics: Vec<SourceTopic>,
    records: &mut Vec<Record>,
) -> AlteredMirrors {
    let topics = Vec::from_iter(distinct(topics, |it| &it.name).map(|(topic, _)| topic));
    let (mut results, mut new, mut wider) = (Vec::new(), Vec::new(), Vec::new());
    let deleted = seen.replicated.links().deleted_of(name);
    for source in &topics {
        let refusal = match find(seen.replicated, name, &source.name) {
            _ if is_internal(&source.name) => invalid("Internal topics are not copied."),
            Ok((_, mirror)) if mirror.state.is_writable() => invalid("It is promoted."),
            Ok((_, mirror)) if mirror.source != source.id => {
                invalid("The source has re-created it.")
            }
            Ok(_) => {
                let (name, count) = (source.name.clone(), source.partitions);
                wider.push(MorePartitions { name, count, assignments: None });
                continue;
            }
            Err(_) if deleted.contains(&(&*source.name, source.id)) => {
                invalid("It was deleted after its promotion.")
            }
            Err(_) => {
                let overrides = source.overrides.iter().cloned();
                new.push(NewTopic {
                    name: source.name.clone(),
                    partitions: source.partitions.max(0),
                    replication_factor: link.replication_factor,
                    assignments: Vec::new(),
                    overrides: overrides.map(|(key, value)| (key, Some(value))).collect(),
                });
                continue;
            }
        };
        results.push((source.name.clone(), Err(refusal)));
    }
    let mut plain = Vec::new();
    let created = topics::create(seen, position, new, false, &mut plain);
    results.extend(created.into_iter().map(|(name, created)| (name, created.map(drop))));
    results.extend(topics::widen(seen, wider, false, true, &mut plain));
    for record in plain {
        match record {
            Record::TopicCreated(topic) => {
                let source =
                    topics.iter().find(|it| *it.name == *topic.name).expect("it was asked for");
                let partitions = Vec::from_iter(topic.partitions.iter().map(in_first_generation));
                let topic = Topic { partitions: partitions.into(), ..Arc::unwrap_or_clone(topic) };
                let mirror = Mirror {
                    link: name.into(),
                    source: source.id,
                    state: MirrorState::Mirroring,
                    reason: String::new(),
                    version: 0,
                    accepts_gaps: false,
                    synced_ms: seen.at.wall.0,
                };
                let id = topic.id;
                records.extend([Record::TopicCreated(Arc::new(topic)), record_of(id, mirror)]);
            }
            Record::PartitionsAdded { topic, first, partitions } => {
                let partitions = partitions.iter().map(in_first_generation).collect();
                records.push(Record::PartitionsAdded { topic, first, partitions });
            }
            other => records.push(other),
        }
    }
    results
}

fn transit(
    cluster: &Cluster,
    (name, link): (&str, &Link),
    transition: Transition,
    records: &mut Vec<Record>,
) -> Result<(), Refusal> {
    use MirrorState::{Failed, FailedOver, Mirroring, Paused, Promoted, Promoting};
    let Transition { topic, to, mut reason, version, accepts_gaps } = transition;
    let (topic, mirror) = find(cluster, name, &topic)?;
    if version.is_some_and(|version| version != mirror.version) {
        return Err(Refusal::new(
            RefusalKind::InvalidUpdateVersion,
            "Its state has changed meanwhile.",
        ));
    }
    let accepts_gaps = accepts_gaps || mirror.accepts_gaps;
    let ends_first_copy = mirror.is_in_first_copy() && version.is_some();
    if (to, accepts_gaps) == (mirror.state, mirror.accepts_gaps) && !ends_first_copy {
        return Ok(());
    }
    let is_allowed = match to {
        Mirroring | FailedOver => !mirror.state.is_writable(),
        Paused | Failed => mirror.state.is_copying(),
        Promoting if link.paused => return Err(invalid("The link is paused.")),
        Promoting => mirror.state == Mirroring,
        // Only the sender that has watched this very promotion knows that the source is drained.
        Promoted => mirror.state == Promoting && version.is_some(),
    };
    if !is_allowed {
        return Err(invalid(format!("It is {}.", mirror.state.word())));
    }
    reason.truncate(reason.floor_char_boundary(REASON_BYTES_MAX));
    let version = mirror.version.wrapping_add(1);
    let after = Mirror { state: to, reason, version, accepts_gaps, ..mirror.clone() };
    records.push(record_of(topic.id, after));
    if to.is_writable() {
        let next = |it: &Partition| in_epoch(it, LeaderEpoch(it.leader_epoch.0 + 1));
        let partitions = topic.partitions().map(|(index, it)| (index, next(it))).collect();
        records.push(Record::PartitionsChanged { topic: topic.id, partitions });
    }
    Ok(())
}

/// The next version of a partition, with the same leader and replicas.
fn in_epoch(partition: &Partition, leader_epoch: LeaderEpoch) -> Partition {
    let mut after = Partition { leader_epoch, ..partition.clone() };
    after.epoch.0 += 1;
    after
}

fn raise(
    seen: Observed<'_, Controller>,
    partitions: Vec<(TopicPartition, LeaderEpoch)>,
    records: &mut Vec<Record>,
) -> Result<(), Refusal> {
    let mut changes = Changes::new(seen);
    for (id, above) in partitions {
        let exhausted =
            || Refusal::new(RefusalKind::LimitReached, "The source's leader epoch is too high.");
        let epoch = above.next_generation().ok_or_else(exhausted)?;
        if seen.replicated.links().read_only(id.topic).is_some()
            && let Some(before) = changes.partition(id).filter(|it| it.leader_epoch < epoch)
        {
            changes.put(id, in_epoch(before, epoch));
        }
    }
    changes.record(records);
    Ok(())
}
