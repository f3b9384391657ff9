//! The topics of a link: which ones it takes, and the settings of their mirrors.

use std::collections::{BTreeMap, BTreeSet};

use coordinator::cluster::Overrides;
use coordinator::cluster::links::{Link, MirrorState};
use coordinator::controller::{SourceTopic, Transition, is_internal};
use coordinator::link::Pattern;
use engine::ids::TopicId;

use super::{Known, Session};
use crate::admin::{Alter, Config, Error, Resource, Result, Topic};

/// Settings that a mirror takes even where they are only the source's defaults. This cluster's defaults might delete
/// records that the source keeps, or refuse those that its producers write.
const PINNED: [&str; 7] = [
    "cleanup.policy",
    "delete.retention.ms",
    "max.message.bytes",
    "message.timestamp.type",
    "min.compaction.lag.ms",
    "retention.bytes",
    "retention.ms",
];

/// The stored progress of a compacted mirror is at most this part of `delete.retention.ms` behind.
const SYNCED_PART: i64 = 8;

/// Whether a setting is about replicas and disks, and stays each cluster's own.
pub fn is_local(name: &str) -> bool {
    ["flush.", "remote.", "local.retention.", "min.insync.", "unclean."]
        .iter()
        .any(|it| name.starts_with(it))
        || name.ends_with(".throttled.replicas")
}

/// The settings that a mirror takes from its source's, and those that it cannot take.
pub fn settings(source: &[Config]) -> (Overrides, Overrides) {
    let wanted = source.iter().filter(|it| it.source == "topic" || PINNED.contains(&&*it.name));
    let wanted = wanted.filter(|it| !is_local(&it.name));
    let values = wanted.filter_map(|it| Some((it.name.clone(), it.value.clone()?)));
    values.partition(|(name, value)| engine::config::parse(name, value).is_ok())
}

/// The test for the topics that a link takes.
pub fn filter(link: &Link) -> Result<impl Fn(&Topic) -> bool + use<>> {
    let pattern = |text| Pattern::new(text).map_err(Error::Invalid);
    let (included, excluded) = (pattern(&link.topics)?, pattern(&link.excluded_topics)?);
    Ok(move |topic: &Topic| {
        let is_ordinary = !topic.internal && !is_internal(&topic.name);
        is_ordinary && included.matches(&topic.name) && !excluded.matches(&topic.name)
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

    /// The mirrors that copy from one of these topics.
    pub(super) fn copying(&self, found: &BTreeMap<String, Topic>) -> BTreeSet<String> {
        let is_copying = |name: &str, known: &Known| {
            known.1.state.is_copying() && found.get(name).is_some_and(|it| is_same(it, known))
        };
        self.mirrors()
            .into_iter()
            .filter(|(name, it)| is_copying(name, it))
            .map(|(name, _)| name)
            .collect()
    }

    /// Creates and widens the mirrors of these topics, and copies their settings. Returns the reason for each that it could not.
    pub(super) fn copy_topics<'t>(
        &mut self,
        found: impl Iterator<Item = &'t Topic>,
    ) -> Result<BTreeMap<String, String>> {
        let (mirrors, matches) = (self.mirrors(), filter(&self.link)?);
        let (mut blocked, mut followed, mut recreated) = (BTreeMap::new(), Vec::new(), Vec::new());
        for topic in found {
            match mirrors.get(&topic.name) {
                Some((_, mirror)) if !mirror.state.is_copying() => {}
                Some(known) if is_same(topic, known) => followed.push(topic),
                Some((_, mirror)) => recreated.push(Transition {
                    reason: net::mirror::RECREATED.into(),
                    version: Some(mirror.version),
                    ..Transition::new(&topic.name, MirrorState::Failed)
                }),
                None if !matches(topic) => {}
                None if self.node.metrics.image().topic(&topic.name).is_some() => {
                    let why =
                        "a topic of this name exists here: delete it, or exclude it from the link";
                    blocked.insert(topic.name.clone(), why.into());
                }
                None => followed.push(topic),
            }
        }
        self.local.move_mirrors(self.name, &recreated)?;
        let resources = Vec::from_iter(followed.iter().map(|it| Resource::Topic(it.name.clone())));
        let keys = Vec::from_iter(engine::config::SETTINGS.iter().map(|setting| setting.name));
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
        Ok(blocked)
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
            (mirror.state.is_copying() && next < crate::units::now()).then_some(next)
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
}
