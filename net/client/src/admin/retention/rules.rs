//! The settings that decide which records a log keeps: where their values come from, and what a change makes of them.

use ::config::units;
use engine::config::{self, EngineLimits, LogConfig, LogOverrides, Setting};
use wire::describe_configs::{
    Entry, SOURCE_DEFAULT, SOURCE_DYNAMIC_BROKER, SOURCE_DYNAMIC_DEFAULT_BROKER,
    SOURCE_STATIC_BROKER, SOURCE_TOPIC,
};

use super::span;
use crate::admin::{Admin, Alter, Each, Error, Resource, Result};

pub(super) const RETENTION_MS: &str = "retention.ms";
const TIERED: &str = "remote.storage.enable";

/// The topic settings that matter. Local retention is absent: it evicts only records that the bucket has.
const NAMES: [&str; 7] = [
    "cleanup.policy",
    "delete.retention.ms",
    "message.timestamp.type",
    "min.compaction.lag.ms",
    TIERED,
    "retention.bytes",
    RETENTION_MS,
];

/// The sources of a value, strongest first.
const SOURCES: [i8; 5] = [
    SOURCE_TOPIC,
    SOURCE_DYNAMIC_BROKER,
    SOURCE_DYNAMIC_DEFAULT_BROKER,
    SOURCE_STATIC_BROKER,
    SOURCE_DEFAULT,
];

/// A shorter retention is probably a number of days, hours or seconds. A month in seconds is 43 minutes in ms.
const PLAUSIBLE_MS_MIN: u64 = 3_600_000;
/// A smaller retention is probably a number of gigabytes or megabytes. No segment is smaller.
const PLAUSIBLE_BYTES_MIN: u64 = 1 << 20;

/// The setting that a name of topics or of brokers stands for, if it matters.
pub(super) fn setting_of(name: &str) -> Option<&'static Setting> {
    let setting = config::setting(name).or_else(|| config::setting_of_broker(name));
    setting.filter(|it| NAMES.contains(&it.name))
}

/// A value that one source gives a setting. It counts unless a stronger source has one too.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Origin {
    name: String,
    value: String,
    source: i8,
}

impl Origin {
    pub(super) fn of_topic(name: &str, value: &str) -> Origin {
        Origin { name: name.into(), value: value.into(), source: SOURCE_TOPIC }
    }

    pub(super) fn is_of_topic(&self) -> bool {
        self.source == SOURCE_TOPIC
    }

    fn all_of(entry: &Entry<'_>) -> Vec<Origin> {
        let origin = |name: &str, value: Option<&str>, source| {
            Some(Origin { name: name.into(), value: value?.into(), source })
        };
        let synonyms = entry.synonyms.iter();
        let mut all = Vec::from_iter(
            synonyms.filter_map(|it| origin(&it.name, it.value.as_deref(), it.source)),
        );
        // Kafka lists no synonyms for a retention.ms that comes from hours or minutes.
        if all.is_empty() {
            all.extend(origin(&entry.name, entry.value.as_deref(), entry.config_source));
        }
        all
    }

    /// The lowest counts: the strongest source, and within it milliseconds before minutes before hours.
    fn rank(&self, setting: &Setting) -> (usize, Option<usize>) {
        let source = SOURCES.iter().position(|it| *it == self.source).unwrap_or(SOURCES.len());
        (source, setting.synonyms.iter().position(|it| it.name == self.name))
    }
}

/// The origins after a change of the settings of `resource`.
pub(super) fn changed(
    origins: &[Origin],
    resource: &Resource,
    changes: &[(&str, Alter<'_>)],
) -> Result<Vec<Origin>> {
    let source = match resource {
        Resource::Topic(_) => SOURCE_TOPIC,
        Resource::Broker(_) => SOURCE_DYNAMIC_BROKER,
        _ => SOURCE_DYNAMIC_DEFAULT_BROKER,
    };
    let mut origins = origins.to_vec();
    for (name, change) in changes.iter().filter(|(name, _)| setting_of(name).is_some()) {
        origins.retain(|it| (&*it.name, it.source) != (*name, source));
        match change {
            Alter::Set(value) => origins.push(Origin { source, ..Origin::of_topic(name, value) }),
            Alter::Delete => {}
            Alter::Append(_) | Alter::Subtract(_) => {
                return Err(Error::Invalid(format!("{name} is not changed as a whole")));
            }
        }
    }
    Ok(origins)
}

/// The settings in force for one log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Rules {
    pub log: LogConfig,
    pub is_tiered: bool,
    /// Whether a source gives `retention.ms`. Kafka hides one in hours from a user who may not describe the brokers.
    pub knows_retention: bool,
}

impl Rules {
    pub(super) fn resolve(origins: &[Origin]) -> Result<Rules> {
        let mut values = LogOverrides::default();
        for setting in NAMES.into_iter().filter_map(config::setting) {
            let gives =
                |it: &&Origin| setting_of(&it.name).is_some_and(|it| it.name == setting.name);
            let strongest = origins.iter().filter(gives).min_by_key(|it| it.rank(setting));
            let Some(Origin { name, value, .. }) = strongest else { continue };
            let applied = if name == setting.name {
                config::parse(name, value).map(|change| values.apply(change))
            } else {
                values.apply_broker(name, value)
            };
            applied.map_err(|error| Error::Invalid(error.to_string()))?;
        }
        Ok(Rules {
            log: config::effective(&values, &LogOverrides::default(), &EngineLimits::default()),
            is_tiered: values.text(TIERED).is_some_and(|it| it == "true"),
            knows_retention: values.text(RETENTION_MS).is_some(),
        })
    }

    /// The age at which records are deleted, in ms.
    pub(super) fn age_max(&self) -> Option<u64> {
        self.log.retention_ms.filter(|_| self.log.deletes)
    }

    /// Its limit of age, if that is lower than `before`.
    pub(super) fn lowered_age(&self, before: &Rules) -> Option<u64> {
        lowered(before, self, Rules::age_max)
    }

    /// Its limit of a partition's bytes, if that is lower than `before`.
    pub(super) fn lowered_size(&self, before: &Rules) -> Option<u64> {
        lowered(before, self, |it| it.log.retention_bytes.filter(|_| it.log.deletes))
    }

    /// The age at which records may be compacted, if that is lower than `before`.
    pub(super) fn lowered_compaction_lag(&self, before: &Rules) -> Option<u64> {
        lowered(before, self, |it| it.log.compacts.then_some(it.log.min_compaction_lag_ms))
    }

    /// Whether it may delete a record that `before` keeps.
    pub(super) fn is_stricter_than(&self, before: &Rules) -> bool {
        let lowered = self.lowered_age(before).or(self.lowered_size(before));
        lowered.or(self.lowered_compaction_lag(before)).is_some()
            || before.is_tiered && !self.is_tiered
            || !self.slips_since(before).is_empty()
    }

    /// A sentence for each limit that has become so low that it takes nearly all future records.
    pub(super) fn slips_since(&self, before: &Rules) -> Vec<String> {
        let mut slips = Vec::new();
        if let Some(ms) = self.lowered_age(before).filter(|ms| *ms < PLAUSIBLE_MS_MIN) {
            slips.push(format!(
                "retention.ms lets each new record expire after {}. A number without a unit is milliseconds; 7d is seven days.",
                span(ms)
            ));
        }
        if let Some(bytes) = self.lowered_size(before).filter(|it| *it < PLAUSIBLE_BYTES_MIN) {
            slips.push(format!(
                "retention.bytes lets each partition keep only {}. A number without a unit is bytes; 10GiB has one.",
                units::bytes(bytes)
            ));
        }
        let tombstone_ms = self.log.delete_retention_ms;
        if self.log.compacts && tombstone_ms < before.log.delete_retention_ms.min(PLAUSIBLE_MS_MIN)
        {
            slips.push(format!(
                "delete.retention.ms removes tombstones after {}, so slower consumers miss deletions.",
                span(tombstone_ms)
            ));
        }
        slips
    }
}

/// A limit after a change, if the change has lowered it. `None` is no limit.
fn lowered(before: &Rules, after: &Rules, limit: impl Fn(&Rules) -> Option<u64>) -> Option<u64> {
    limit(after).filter(|after| limit(before).is_none_or(|before| *after < before))
}

impl Admin {
    /// The origins of the settings that matter, for topics or brokers.
    pub(super) fn origins(
        &mut self,
        resources: &[Resource],
    ) -> Result<Each<Resource, Vec<Origin>>> {
        let synonyms = NAMES.into_iter().filter_map(config::setting).flat_map(|it| it.synonyms);
        let keys = Vec::from_iter(NAMES.into_iter().chain(synonyms.map(|it| it.name)));
        self.describe_configs(resources, Some(&keys), true, |entries| {
            entries.iter().flat_map(|it| Origin::all_of(&it)).collect()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: u64 = 86_400_000;

    fn origins(all: &[(i8, &str, &str)]) -> Vec<Origin> {
        let origin = |&(source, name, value)| Origin { source, ..Origin::of_topic(name, value) };
        all.iter().map(origin).collect()
    }

    #[test]
    fn the_strongest_source_counts_after_a_change() {
        let all = origins(&[
            (SOURCE_DEFAULT, "log.retention.ms", "604800000"),
            (SOURCE_STATIC_BROKER, "log.retention.hours", "72"),
            (SOURCE_STATIC_BROKER, "log.retention.minutes", "2880"),
            (SOURCE_DYNAMIC_DEFAULT_BROKER, "log.retention.ms", "-1"),
        ]);
        let age = |all: &[Origin], resource, name, change| {
            Rules::resolve(&changed(all, &resource, &[(name, change)]).unwrap()).unwrap().age_max()
        };
        let (topic, of_brokers) = (|| Resource::Topic("t".into()), "log.retention.ms");
        assert_eq!(age(&all, Resource::Cluster, of_brokers, Alter::Delete), Some(2 * DAY_MS));
        assert_eq!(age(&all, Resource::Broker(1), of_brokers, Alter::Delete), None);
        assert_eq!(age(&all, Resource::Broker(1), of_brokers, Alter::Set("7")), Some(7));
        let own = [&all[..], &[Origin::of_topic(RETENTION_MS, "9")]].concat();
        assert_eq!(age(&own, Resource::Cluster, of_brokers, Alter::Set("7")), Some(9));
        assert_eq!(age(&own, topic(), RETENTION_MS, Alter::Delete), None);
        assert_eq!(age(&own, topic(), "cleanup.policy", Alter::Set("compact")), None);
    }

    #[test]
    fn only_a_stricter_rule_can_lose_records() {
        let rules = |text: &str| {
            let pairs = text.split(' ').filter_map(|it| it.split_once('='));
            Rules::resolve(&Vec::from_iter(pairs.map(|it| Origin::of_topic(it.0, it.1)))).unwrap()
        };
        for (before, after, is_stricter, slips) in [
            ("", "retention.ms=-1", false, 0),
            ("retention.ms=7", "retention.ms=8", false, 0),
            ("", "retention.ms=3600000", true, 0),
            ("", "retention.ms=604800 retention.bytes=10", true, 2),
            ("cleanup.policy=compact", "cleanup.policy=compact retention.ms=7", false, 0),
            ("cleanup.policy=compact retention.ms=7", "retention.ms=7", true, 1),
            ("cleanup.policy=compact,delete", "cleanup.policy=compact", false, 0),
            ("", "cleanup.policy=compact", true, 0),
            ("", "delete.retention.ms=7 local.retention.ms=7", false, 0),
            ("cleanup.policy=compact", "cleanup.policy=compact delete.retention.ms=7", true, 1),
            ("remote.storage.enable=true", "", true, 0),
        ] {
            let (old, new) = (rules(before), rules(after));
            let found = (new.is_stricter_than(&old), new.slips_since(&old).len());
            assert_eq!(found, (is_stricter, slips), "from {before} to {after}");
        }
    }
}
