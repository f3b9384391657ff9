//! The topics of a link: which ones it takes, and the settings of their mirrors.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use client::admin::{Alter, Config, Error, Resource, Result, Topic};
use config::admin::SCHEMAS_TOPIC;
use coordinator::cluster::Overrides;
use coordinator::cluster::links::{Link, MirrorState};
use coordinator::cluster::names::is_internal;
use coordinator::controller::{SourceTopic, Transition};
use coordinator::link::Pattern;
use engine::ids::TopicId;

use super::groups::Scope;
use super::{Known, Session};

/// Settings that a mirror takes even where they are only the source's defaults. This cluster's defaults might delete
/// records that the source keeps, or refuse those that its producers write.
const PINNED: [&str; 11] = [
    "cleanup.policy",
    "compression.type",
    "delete.retention.ms",
    "max.compaction.lag.ms",
    "max.message.bytes",
    TIMESTAMP_BOUNDS[0],
    TIMESTAMP_BOUNDS[1],
    "message.timestamp.type",
    "min.compaction.lag.ms",
    "retention.bytes",
    "retention.ms",
];
const TIMESTAMP_BOUNDS: [&str; 2] =
    ["message.timestamp.after.max.ms", "message.timestamp.before.max.ms"];
/// The one setting for both bounds before Kafka 3.6. Until 4.0 it holds where they are unlimited.
const TIMESTAMP_DIFFERENCE: &str = "message.timestamp.difference.max.ms";

/// Kafka's own topics that Metadata does not call internal.
const UNMARKED_INTERNAL: [&str; 2] = ["__cluster_metadata", "__remote_log_metadata"];

/// The longest wait until this broker's image has the mirrors that were just created.
const IMAGE_WAIT_MAX: Duration = Duration::from_secs(5);

/// The stored progress of a compacted mirror is at most this part of `delete.retention.ms` behind.
const SYNCED_PART: i64 = 8;

/// Whether a setting is about replicas and disks, and stays each cluster's own.
pub(crate) fn is_local(name: &str) -> bool {
    ["flush.", "remote.", "local.retention.", "min.insync.", "unclean."]
        .iter()
        .any(|it| name.starts_with(it))
        || name.ends_with(".throttled.replicas")
}

/// The settings that a mirror takes from its source's, and those that it cannot take.
pub(crate) fn settings(source: &[Config]) -> (Overrides, Overrides) {
    let wanted = source.iter().filter(|it| it.source == "topic" || PINNED.contains(&&*it.name));
    let wanted = wanted.filter(|it| !is_local(&it.name));
    let values = wanted.filter_map(|it| Some((it.name.clone(), it.value.clone()?)));
    let mut values = Overrides::from_iter(values);
    values.remove(TIMESTAMP_DIFFERENCE);
    let difference = source.iter().find(|it| it.name == TIMESTAMP_DIFFERENCE);
    if let Some(difference) = difference.and_then(|it| it.value.as_ref()) {
        for bound in TIMESTAMP_BOUNDS {
            if values.get(bound).is_none_or(|it| it.parse() == Ok(i64::MAX)) {
                values.insert(bound.into(), difference.clone());
            }
        }
    }
    values.into_iter().partition(|(name, value)| engine::config::parse(name, value).is_ok())
}

/// The warning for a source that gives its topics no ids.
pub(crate) fn warning_without_ids(topics: &[Topic]) -> Option<&'static str> {
    topics.iter().any(|it| id_of(it) == TopicId::ZERO).then_some(
        "it has no topic ids (Kafka before 2.8), so a topic that is deleted and created anew there may be \
         joined to its old mirror: delete that mirror first",
    )
}

/// The test for the topics that a link takes.
pub(crate) fn filter(link: &Link) -> Result<impl Fn(&Topic) -> bool + use<>> {
    let pattern = |text| Pattern::new(text).map_err(Error::Invalid);
    let (included, excluded) = (pattern(&link.topics)?, pattern(&link.excluded_topics)?);
    Ok(move |topic: &Topic| {
        let is_kafkas = is_internal(&topic.name) || UNMARKED_INTERNAL.contains(&&*topic.name);
        !topic.internal
            && !is_kafkas
            && included.matches(&topic.name)
            && !excluded.matches(&topic.name)
    })
}

fn id_of(topic: &Topic) -> TopicId {
    TopicId::parse(&topic.id).unwrap_or(TopicId::ZERO)
}

/// Whether this is the topic that the mirror began with. A source gets ids when it is upgraded to Kafka 2.8.
pub(super) fn is_same(topic: &Topic, (_, mirror): &Known) -> bool {
    mirror.source == TopicId::ZERO || mirror.source == id_of(topic)
}

impl Session<'_> {
    /// The source's topics, by name.
    pub(super) fn look(&mut self) -> Result<BTreeMap<String, Topic>> {
        let (found, wanted) = (self.source.cluster()?.id, &self.link.source);
        if found != *wanted {
            return Err(Error::Invalid(format!(
                "the source's address leads to the cluster {found}, not {wanted}"
            )));
        }
        Ok(self.source.topics()?.into_iter().map(|topic| (topic.name.clone(), topic)).collect())
    }

    /// The mirrors that would copy, but whose topics the source does not list, each with that finding.
    pub(super) fn gone(
        &self,
        found: &BTreeMap<String, Topic>,
    ) -> impl Iterator<Item = (String, String)> {
        let why = "the source no longer has it: delete the mirror, or keep it with `ringbolt link failover`";
        let gone =
            |(name, it): &(String, Known)| it.1.state.is_copying() && !found.contains_key(name);
        self.mirrors().into_iter().filter(gone).map(move |(name, _)| (name, why.into()))
    }

    /// All topics of the link that the source has, whatever their state.
    pub(super) fn scope(
        &self,
        found: &BTreeMap<String, Topic>,
        blocked: &BTreeMap<String, String>,
    ) -> Scope {
        let mut scope = Scope::from_iter(
            blocked.keys().map(|name| (name.clone(), Some("it is blocked".into()))),
        );
        for (name, known) in self.mirrors() {
            let obstacle = match (found.get(&name), known.1.state) {
                (Some(topic), state) if state.is_copying() && is_same(topic, &known) => None,
                (_, state) if state.is_copying() => Some("the source no longer has it".into()),
                (_, state) => Some(format!("it is {}", state.word())),
            };
            scope.insert(name, obstacle);
        }
        scope
    }

    /// Creates and widens the mirrors of these topics, and copies their settings. Returns the reason for each that it could not.
    pub(super) fn copy_topics<'t>(
        &mut self,
        found: impl Iterator<Item = &'t Topic>,
    ) -> Result<BTreeMap<String, String>> {
        let (mirrors, matches) = (self.mirrors(), filter(&self.link)?);
        let (mut blocked, mut followed, mut recreated) = (BTreeMap::new(), Vec::new(), Vec::new());
        // Not older than the mirrors: a topic that has left those is among the deleted ones here.
        let image = self.node.metrics.image();
        let deleted = image.cluster().links().deleted_of(self.name);
        let was_deleted = |it: &Topic| {
            [id_of(it), TopicId::ZERO].iter().any(|id| deleted.contains(&(it.name.as_str(), *id)))
        };
        for topic in found {
            match mirrors.get(&topic.name) {
                Some((_, mirror)) if !mirror.state.is_copying() => {}
                Some(known) if is_same(topic, known) => followed.push(topic),
                Some((_, mirror)) => recreated.push(Transition {
                    reason: net::mirror::RECREATED.into(),
                    version: Some(mirror.version),
                    ..Transition::new(&topic.name, MirrorState::Failed)
                }),
                None if !matches(topic) || was_deleted(topic) => {}
                None if topic.name == SCHEMAS_TOPIC && image.topic(SCHEMAS_TOPIC).is_some() => {
                    let why = "this cluster has schemas of its own, whose ids mean other schemas than those in the \
                               mirrors; decode those through the source's registry, and exclude this topic";
                    blocked.insert(topic.name.clone(), why.into());
                }
                None if image.topic(&topic.name).is_some() => {
                    let why =
                        "a topic of this name exists here: delete it, or exclude it from the link";
                    blocked.insert(topic.name.clone(), why.into());
                }
                None => followed.push(topic),
            }
        }
        self.local.move_mirrors(self.name, &recreated)?;
        let resources = Vec::from_iter(followed.iter().map(|it| Resource::Topic(it.name.clone())));
        let keys = engine::config::SETTINGS.iter().map(|setting| setting.name);
        let keys = Vec::from_iter(keys.chain([TIMESTAMP_DIFFERENCE]));
        let (mut configs, mut missing) =
            (self.source.configs_of(&resources, Some(&keys))?, Vec::new());
        for (topic, resource) in followed.into_iter().zip(&resources) {
            let wanted =
                configs.remove(resource).unwrap_or(Ok(Vec::new())).map(|it| settings(&it).0);
            let local = mirrors.get(&topic.name).map(|(local, _)| local);
            let copied = wanted.and_then(|wanted| {
                local.map_or(Ok(()), |local| {
                    self.copy_settings(resource, &local.overrides, &wanted)
                })?;
                if local.is_none_or(|local| local.partitions.len() < topic.partitions.len()) {
                    missing.push(SourceTopic {
                        name: topic.name.clone(),
                        id: id_of(topic),
                        partitions: topic.partitions.len() as i32,
                        overrides: wanted.into_iter().collect(),
                    });
                }
                Ok(())
            });
            blocked.extend(
                copied.err().map(|error| (topic.name.clone(), format!("its settings: {error}"))),
            );
        }
        for (name, added) in self.local.add_mirrors(self.name, &missing)? {
            blocked.extend(added.err().map(|error| (name, error.to_string())));
        }
        missing.retain(|topic| !blocked.contains_key(&topic.name));
        self.await_image(&missing)?;
        Ok(blocked)
    }

    /// Waits until this broker knows these mirrors: a status that is sent from here must list them.
    fn await_image(&self, topics: &[SourceTopic]) -> Result<()> {
        let (since, mut seen) = (Instant::now(), 0);
        loop {
            let image = self.node.metrics.image();
            let is_known = |it: &SourceTopic| {
                image
                    .topic(&it.name)
                    .is_some_and(|own| own.partitions.len() as i32 >= it.partitions)
            };
            match IMAGE_WAIT_MAX.checked_sub(since.elapsed()) {
                _ if topics.iter().all(is_known) => return Ok(()),
                Some(left) => seen = self.node.metrics.links.wait_for_image(seen, left),
                None => {
                    return Err(Error::Invalid("new mirrors have not reached this broker".into()));
                }
            }
        }
    }

    fn copy_settings(
        &mut self,
        topic: &Resource,
        local: &Overrides,
        wanted: &Overrides,
    ) -> Result<()> {
        let set = wanted.iter().filter(|(name, value)| local.get(*name) != Some(value));
        let gone = local.keys().filter(|name| !is_local(name) && !wanted.contains_key(*name));
        let mut changes =
            Vec::from_iter(set.map(|(name, value)| (name.as_str(), Alter::Set(value))));
        changes.extend(gone.map(|name| (name.as_str(), Alter::Delete)));
        if changes.is_empty() { Ok(()) } else { self.local.alter_configs(topic, &changes) }
    }

    /// Stores how far the compacted mirrors are complete, so that a new leader can tell whether it has missed tombstones.
    pub(super) fn store_synced(&mut self) -> Result<()> {
        let step = |(topic, mirror): &Known| {
            topic.overrides.get("cleanup.policy").filter(|policy| policy.contains("compact"))?;
            let retention: i64 = topic.overrides.get("delete.retention.ms")?.trim().parse().ok()?;
            let next = mirror.synced_ms.saturating_add(retention / SYNCED_PART);
            (mirror.state.is_copying() && next < config::units::now()).then_some(next)
        };
        let due =
            self.mirrors().into_iter().filter_map(|(name, known)| Some((name, step(&known)?)));
        let due = BTreeMap::from_iter(due);
        if due.is_empty() {
            return Ok(());
        }
        let status = self.local.link(self.name)?;
        let synced = status.mirrors.iter().filter(|it| it.is_complete()).filter_map(|mirror| {
            let at_ms = mirror.partitions.iter().map(|it| it.synced_ms).min()?;
            (at_ms > *due.get(&mirror.topic)?).then(|| (mirror.topic.clone(), at_ms))
        });
        self.local.store_synced(self.name, &Vec::from_iter(synced))
    }
}

#[test]
fn a_mirror_takes_the_settings_that_decide_about_its_records() {
    let config = |(name, value, source): (&str, &str, &'static str)| Config {
        name: name.into(),
        value: Some(value.into()),
        source,
        read_only: false,
        sensitive: false,
        documentation: None,
    };
    let (taken, refused) = settings(
        &[
            ("retention.ms", "-1", "static"),
            ("segment.ms", "60000", "topic"),
            ("segment.bytes", "1073741824", "default"),
            ("min.insync.replicas", "2", "topic"),
            ("confluent.tier.enable", "true", "topic"),
        ]
        .map(config),
    );
    assert_eq!(Vec::from_iter(taken.keys()), ["retention.ms", "segment.ms"]);
    assert_eq!(Vec::from_iter(refused.keys()), ["confluent.tier.enable"]);
    let old = [(TIMESTAMP_DIFFERENCE, "5", "topic"), (TIMESTAMP_BOUNDS[0], "7", "default")];
    let (taken, refused) = settings(&old.map(config));
    assert_eq!(
        (Vec::from_iter(taken.into_values()), refused.len()),
        (vec!["7".into(), "5".into()], 0)
    );
}
