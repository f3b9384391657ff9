//! Changes the overrides of topics and groups, as a whole or one by one. Kafka's
//! `ConfigurationControlManager` and the checks of `ConfigAdminManager`. The table in
//! `engine::config` defines the settings and values that a topic may have;
//! [`crate::group::consumer::times`] does so for groups. Here values stay text, as they were given.

use std::collections::BTreeSet;

use engine::config::{ConfigError, Kind, setting, setting_of_broker};

use super::changes::Changes;
use super::durability::{self, flush_messages};
use super::topics::{distinct, unknown_topic};
use super::{
    Change, ConfigChange, Controller, Defaults, Edit, Refusal, RefusalKind, Rules, features,
};
use crate::cluster::features::{GROUP_SETTINGS, NEWER_SETTINGS, SHARE_VERSION, STREAMS_VERSION};
use crate::cluster::names::check_topic_name;
use crate::cluster::usage::Measure;
use crate::cluster::{
    DRAINED_ORDERS, NO_GROUP, Overrides, Record, Topic, broker_settings, change_overrides,
    settings_bytes,
};
use crate::group::{NAME_BYTES_MAX, share, streams};
use crate::machine::Observed;

const MINIMUM: &str = "min.insync.replicas";

/// Bytes that one partition may take in a list of throttled replicas.
const LISTED_BYTES_MAX: usize = 64;

/// Most bytes of long values that one request brings, or finds in the topics that it changes. Checking
/// them takes some 100 ms.
const CHECKED_BYTES_MAX: usize = 2 << 20;
/// A longer value is long. The number of settings in a request bounds the time for the others.
const SHORT_BYTES_MAX: usize = 32;

/// The bytes that one request may still add to the settings of topics and groups.
pub(super) struct SettingsRoom {
    left: usize,
    max: usize,
    /// The bytes of long values so far.
    checked: usize,
}

impl SettingsRoom {
    pub(super) fn of_topics(seen: Observed<'_, Controller>) -> SettingsRoom {
        let max = seen.config.settings_bytes_max;
        SettingsRoom { left: max.saturating_sub(seen.replicated.settings_bytes()), max, checked: 0 }
    }

    fn of_groups(seen: Observed<'_, Controller>) -> SettingsRoom {
        let (all, max) = (SettingsRoom::of_topics(seen), seen.config.group_bytes_max());
        let left = max.saturating_sub(seen.replicated.usage().of(Measure::GroupBytes));
        if left < all.left { SettingsRoom { left, max, ..all } } else { all }
    }

    /// Takes the time for checking these values.
    pub(super) fn check<'v>(
        &mut self,
        values: impl Iterator<Item = &'v String>,
    ) -> Result<(), Refusal> {
        let long: usize = values.map(String::len).filter(|len| *len > SHORT_BYTES_MAX).sum();
        if self.checked + long > CHECKED_BYTES_MAX {
            let message =
                format!("One request may change {CHECKED_BYTES_MAX} bytes of long settings.");
            return Err(Refusal::new(RefusalKind::LimitReached, message));
        }
        self.checked += long;
        Ok(())
    }

    /// Takes the growth from `before` to `after`, for the [`settings_bytes`] under `key`.
    pub(super) fn take(
        &mut self,
        key: &str,
        before: &Overrides,
        after: &Overrides,
    ) -> Result<(), Refusal> {
        let growth = settings_bytes(key, after).saturating_sub(settings_bytes(key, before));
        self.left = self.left.checked_sub(growth).ok_or_else(|| {
            let message =
                format!("The settings of all topics and groups would exceed {} bytes.", self.max);
            Refusal::new(RefusalKind::LimitReached, message)
        })?;
        Ok(())
    }
}

/// The overrides of a new topic. Refused if one has no value or is invalid.
pub(super) fn of_new_topic(
    seen: Observed<'_, Controller>,
    wanted: &[(String, Option<String>)],
) -> Result<Overrides, Refusal> {
    let nulls: Vec<&str> =
        wanted.iter().filter(|(_, value)| value.is_none()).map(|(name, _)| name.as_str()).collect();
    if !nulls.is_empty() {
        return Err(Refusal::new(
            RefusalKind::ConfigInvalid,
            format!("Null value not supported for topic configs: {}", nulls.join(",")),
        ));
    }
    let overrides =
        wanted.iter().filter_map(|(name, value)| Some((name.clone(), value.clone()?))).collect();
    check(seen, &overrides, 0)?;
    check_lags(&overrides)?;
    Ok(overrides)
}

pub(super) fn alter(
    seen: Observed<'_, Controller>,
    changes: Vec<ConfigChange>,
    validate_only: bool,
    records: &mut Vec<Record>,
) -> Vec<(String, Result<(), Refusal>)> {
    let mut bytes = SettingsRoom::of_topics(seen);
    each(changes, |change| {
        let stored =
            seen.replicated.topic(&change.name).into_iter().flat_map(|it| it.overrides.values());
        bytes.check(stored.chain(change.change.values()))?;
        let record = alter_topic(seen, change, &mut bytes)?;
        if !validate_only && let Some(record) = record {
            follow(seen, &record, records);
        }
        Ok(())
    })
}

pub(super) fn alter_groups(
    seen: Observed<'_, Controller>,
    changes: Vec<ConfigChange>,
    validate_only: bool,
    records: &mut Vec<Record>,
) -> Vec<(String, Result<(), Refusal>)> {
    let (most, there) =
        (seen.config.configured_groups_max, seen.replicated.configured_group_count());
    let (mut room, mut bytes) = (most.saturating_sub(there), SettingsRoom::of_groups(seen));
    each(changes, |change| {
        let stored =
            seen.replicated.group_overrides(&change.name).into_iter().flat_map(|it| it.values());
        // Its record has the name, and no failover passes a long entry on its way to the quorum.
        bytes.check(stored.chain(change.change.values()).chain([&change.name]))?;
        let record = alter_group(seen, change, &mut room, &mut bytes)?;
        if !validate_only && let Some(record) = record {
            follow_brokers(seen, &record, records);
            records.push(record);
        }
        Ok(())
    })
}

/// Makes this controller's `min.insync.replicas` a setting of the cluster, if that has none, as Kafka does (KIP-966).
/// A broker with a lower one in its file would commit records that the eligible replicas lack.
pub(super) fn publish_minimum(seen: Observed<'_, Controller>, records: &mut Vec<Record>) {
    if seen.replicated.broker_overrides(None).is_none_or(|all| !all.contains_key(MINIMUM))
        && let Some(minimum) = own_minimum(seen)
    {
        tracing::info!(
            "{MINIMUM}={minimum} now holds for the cluster, whatever the nodes' files say"
        );
        let changes = vec![(MINIMUM.into(), Some(minimum))];
        records.push(Record::GroupOverridesChanged { group: broker_settings(None), changes });
    }
}

/// The `min.insync.replicas` of this controller's file, if brokers have to know it.
fn own_minimum(seen: Observed<'_, Controller>) -> Option<String> {
    let minimum = Defaults::of(seen.replicated, seen.config).min_insync_to_publish()?;
    let is_shared = seen.config.cluster.is_some();
    (is_shared && features::require(seen, MINIMUM, GROUP_SETTINGS).is_ok())
        .then(|| minimum.to_string())
}

/// Alters each, unless it is mentioned more than once.
fn each(
    changes: Vec<ConfigChange>,
    mut alter: impl FnMut(ConfigChange) -> Result<(), Refusal>,
) -> Vec<(String, Result<(), Refusal>)> {
    distinct(changes, |change| &change.name)
        .map(|(change, duplicate)| {
            let name = change.name.clone();
            if duplicate {
                let message = "Each resource must appear at most once.";
                return (name, Err(Refusal::new(RefusalKind::RequestInvalid, message)));
            }
            (name, alter(change))
        })
        .collect()
}

/// Records changed overrides and their effect on the topic's partitions. With a lower minimum,
/// eligible replicas may miss records committed from now on. With unclean elections allowed, any
/// live replica may lead.
fn follow(seen: Observed<'_, Controller>, change: &Record, records: &mut Vec<Record>) {
    records.push(change.clone());
    let Record::TopicOverridesChanged { topic, changes } = change else { return };
    let Some(before) = seen.replicated.topic_by_id(*topic) else { return };
    let mut after = Topic::clone(before);
    after.change_overrides(changes);
    let rules = Rules::of(&after, seen.replicated, seen.config);
    if rules != Rules::of(before, seen.replicated, seen.config) {
        let mut partitions = Changes::new(seen);
        partitions.rule(before, &rules);
        partitions.record(records);
    }
}

/// Applies changed cluster-wide settings to the partitions of topics that do not override them, as
/// in [`follow`].
fn follow_brokers(seen: Observed<'_, Controller>, change: &Record, records: &mut Vec<Record>) {
    let Record::GroupOverridesChanged { group, changes } = change else { return };
    if *group != broker_settings(None) {
        return;
    }
    let before = seen.replicated.broker_overrides(None);
    let mut after = before.cloned().unwrap_or_default();
    change_overrides(&mut after, changes);
    let mut partitions = Changes::new(seen);
    for topic in seen.replicated.topics() {
        let rules = Rules::under(topic, Some(&after), seen.replicated, seen.config);
        if rules != Rules::under(topic, before, seen.replicated, seen.config) {
            partitions.rule(topic, &rules);
        }
    }
    partitions.record(records);
}

/// The record for the change; none if nothing changes.
fn alter_topic(
    seen: Observed<'_, Controller>,
    change: ConfigChange,
    bytes: &mut SettingsRoom,
) -> Result<Option<Record>, Refusal> {
    if change.name.is_empty() {
        let message = "Default topic resources are not allowed.";
        return Err(Refusal::new(RefusalKind::RequestInvalid, message));
    }
    check_topic_name(&change.name)
        .map_err(|message| Refusal::new(RefusalKind::TopicNameInvalid, message))?;
    let topic = seen.replicated.topic(&change.name);
    let before = topic.map(|topic| topic.overrides.clone()).unwrap_or_default();
    let partitions = topic.map_or(0, |topic| topic.partitions.len());
    let after = changed(seen, &before, change.change, partitions)?;
    check(seen, &after, partitions)?;
    // An older release accepted such a topic. Its other settings, throttles among them, may still change.
    if check_lags(&before).is_ok() {
        check_lags(&after)?;
    }
    let only_compacts =
        |all: &Overrides| all.get("cleanup.policy").is_some_and(|it| it.trim() == "compact");
    if crate::cluster::names::is_internal(&change.name)
        && only_compacts(&before)
        && !only_compacts(&after)
    {
        let message = "An internal topic needs cleanup.policy=compact, or it loses offsets and transactions, or fills the disk.";
        return Err(Refusal::new(RefusalKind::ConfigInvalid, message));
    }
    let topic = topic.ok_or_else(unknown_topic)?;
    super::tiers::check_settings(seen.replicated, &topic.name, &before, &after)?;
    durability::check_change(
        seen,
        topic,
        flush_messages(&after, seen.replicated.broker_overrides(None)),
    )?;
    let topic = topic.id;
    bytes.take("", &before, &after)?;
    let changes = difference(&before, &after);
    Ok(changes.map(|changes| Record::TopicOverridesChanged { topic, changes }))
}

/// The record for the change; none if nothing changes. The group need not exist: its settings apply
/// once it is created. `room`: how many more groups may have settings.
///
/// A name that no group may have stands for a broker's settings. The broker that received the
/// request has validated those.
fn alter_group(
    seen: Observed<'_, Controller>,
    change: ConfigChange,
    room: &mut usize,
    bytes: &mut SettingsRoom,
) -> Result<Option<Record>, Refusal> {
    let group = change.name;
    if group.is_empty() {
        let message = "Default group resources are not allowed.";
        return Err(Refusal::new(RefusalKind::RequestInvalid, message));
    }
    if group.len() > NAME_BYTES_MAX {
        let message = format!("A group's name is longer than {NAME_BYTES_MAX} bytes.");
        return Err(Refusal::new(RefusalKind::RequestInvalid, message));
    }
    let before = seen.replicated.group_overrides(&group).cloned().unwrap_or_default();
    let mut after = changed(seen, &before, change.change, 0)?;
    // No broker may go by its own file, not even until the next heartbeat.
    if let Some(minimum) = own_minimum(seen).filter(|_| group == broker_settings(None)) {
        after.entry(MINIMUM.into()).or_insert(minimum);
    }
    check_length(seen, after.iter(), 0)?;
    let is_group = !group.starts_with(NO_GROUP);
    if is_group {
        check_group(seen, &before, &after)?;
    }
    for (name, value) in &after {
        if let Some(setting) = setting_of_broker(name) {
            check_known_to_all(seen, setting.name, value)?;
        }
    }
    if is_group && before.is_empty() && !after.is_empty() {
        *room = room.checked_sub(1).ok_or_else(|| {
            let most = seen.config.configured_groups_max;
            let message = format!("{most} groups have settings of their own already.");
            Refusal::new(RefusalKind::LimitReached, message)
        })?;
    }
    let Some(changes) = difference(&before, &after) else { return Ok(None) };
    features::require(seen, "Settings of groups and brokers", GROUP_SETTINGS)?;
    if group == broker_settings(None) {
        super::tiers::check_defaults(seen.replicated, &before, &after)?;
        for topic in seen.replicated.topics() {
            durability::check_change(seen, topic, flush_messages(&topic.overrides, Some(&after)))?;
        }
    }
    // An operator can always drain or throttle a broker that has registered.
    let mut brokers = seen.replicated.brokers().map(|broker| Some(broker.id)).chain([None]);
    if is_group || !brokers.any(|id| broker_settings(id) == group) {
        bytes.take(&group, &before, &after)?;
    }
    Ok(Some(Record::GroupOverridesChanged { group, changes }))
}

/// Validates a group's new settings. It may have those of each type of group.
fn check_group(
    seen: Observed<'_, Controller>,
    before: &Overrides,
    after: &Overrides,
) -> Result<(), Refusal> {
    let (of_shares, of_consumers): (Overrides, Overrides) =
        after.clone().into_iter().partition(|(name, _)| share::config::find(name).is_some());
    let (of_streams, of_consumers): (Overrides, Overrides) =
        of_consumers.into_iter().partition(|(name, _)| streams::config::find(name).is_some());
    let checked = seen.config.group_times.check_own(&of_consumers);
    let checked = checked.and_then(|_| seen.config.streams_groups.check_own(&of_streams));
    let checked = checked.and_then(|_| seen.config.share_groups.check_own(&of_shares));
    checked.map_err(|error| Refusal::new(RefusalKind::ConfigInvalid, error.to_string()))?;
    // An older controller would refuse every later change of this group.
    let types =
        [(of_shares, "share", SHARE_VERSION, 2), (of_streams, "streams", STREAMS_VERSION, 1)];
    for (settings, kind, feature, level) in types {
        let new = settings.keys().find(|name| !before.contains_key(*name));
        if let Some(name) = new.filter(|_| seen.replicated.feature(feature) == 0) {
            let message = format!(
                "{name} needs {kind} groups. When all nodes run this release: kafka-features \
                 upgrade --feature {feature}={level}"
            );
            return Err(Refusal::new(RefusalKind::ConfigInvalid, message));
        }
    }
    Ok(())
}

/// The overrides after `change`.
fn changed(
    seen: Observed<'_, Controller>,
    before: &Overrides,
    change: Change,
    partitions: usize,
) -> Result<Overrides, Refusal> {
    match change {
        Change::Replace(wanted) => {
            check_mentions(wanted.iter().map(|(name, value)| (name, value.is_some())))?;
            Ok(wanted.into_iter().filter_map(|(name, value)| Some((name, value?))).collect())
        }
        Change::Edit(edits) => {
            check_mentions(edits.iter().map(|(name, edit)| (name, edit.has_value())))?;
            // Check this first, before searching a long list for each of its items.
            let given = edits.iter().filter_map(|(name, edit)| Some((name, edit.value()?)));
            check_length(seen, given, partitions)?;
            edited(before, edits)
        }
    }
}

/// Refuses names that are mentioned twice and values that are missing.
fn check_mentions<'a>(
    mentions: impl Iterator<Item = (&'a String, bool)> + Clone,
) -> Result<(), Refusal> {
    let mut names = BTreeSet::new();
    if !mentions.clone().all(|(name, _)| names.insert(name)) {
        let message = "Error due to duplicate config keys";
        return Err(Refusal::new(RefusalKind::RequestInvalid, message));
    }
    let nulls: Vec<&str> =
        mentions.filter(|(_, has_value)| !has_value).map(|(name, _)| name.as_str()).collect();
    if nulls.is_empty() {
        return Ok(());
    }
    let message = format!("Null value not supported for : {}", nulls.join(", "));
    Err(Refusal::new(RefusalKind::RequestInvalid, message))
}

impl Change {
    /// The values that it brings.
    fn values(&self) -> impl Iterator<Item = &String> {
        let (wanted, edits) = match self {
            Change::Replace(wanted) => (&wanted[..], &[][..]),
            Change::Edit(edits) => (&[][..], &edits[..]),
        };
        let wanted = wanted.iter().filter_map(|(_, value)| value.as_ref());
        wanted.chain(edits.iter().filter_map(|(_, edit)| edit.value()))
    }
}

impl Edit {
    fn value(&self) -> Option<&String> {
        match self {
            Edit::Delete => None,
            Edit::Set(value) | Edit::Append(value) | Edit::Subtract(value) => value.as_ref(),
        }
    }

    fn has_value(&self) -> bool {
        matches!(self, Edit::Delete) || self.value().is_some()
    }
}

/// The overrides after `edits`, each of which has its value.
fn edited(before: &Overrides, edits: Vec<(String, Edit)>) -> Result<Overrides, Refusal> {
    let mut after = before.clone();
    for (name, edit) in edits {
        match edit {
            Edit::Set(value) => {
                after.insert(name, value.unwrap_or_default());
            }
            Edit::Delete => {
                after.remove(&name);
            }
            Edit::Append(value) => {
                let mut list = list_of(&after, &name, "APPEND")?;
                let mut present: BTreeSet<String> = list.iter().cloned().collect();
                let items = value.iter().flat_map(|list| items_of(list)).map(str::to_owned);
                list.extend(items.filter(|item| present.insert(item.clone())));
                after.insert(name, list.join(","));
            }
            Edit::Subtract(value) => {
                let mut list = list_of(&after, &name, "SUBTRACT")?;
                let items: BTreeSet<&str> = value.iter().flat_map(|list| items_of(list)).collect();
                list.retain(|present| !items.contains(&**present));
                after.insert(name, list.join(","));
            }
        }
    }
    Ok(after)
}

/// The items of a list setting: its override, or else its default.
fn list_of(overrides: &Overrides, name: &str, edit: &str) -> Result<Vec<String>, Refusal> {
    let Some(setting) = setting(name).filter(|setting| setting.kind == Kind::List) else {
        let message = format!("Can't {edit} to key {name} because its type is not LIST.");
        return Err(Refusal::new(RefusalKind::ConfigInvalid, message));
    };
    let list = overrides.get(name).map_or(setting.default, String::as_str);
    Ok(items_of(list).map(str::to_string).collect())
}

fn items_of(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|item| !item.is_empty())
}

/// Refuses a topic whose records must wait for compaction beyond its deadline.
fn check_lags(overrides: &Overrides) -> Result<(), Refusal> {
    let lag = |name| overrides.get(name).and_then(|text: &String| text.trim().parse::<i64>().ok());
    match (lag("min.compaction.lag.ms"), lag("max.compaction.lag.ms")) {
        (Some(min), Some(max)) if min > max => Err(Refusal::new(
            RefusalKind::ConfigInvalid,
            format!("min.compaction.lag.ms ({min}) exceeds max.compaction.lag.ms ({max})."),
        )),
        _ => Ok(()),
    }
}

/// Refuses overrides that a topic cannot have.
fn check(
    seen: Observed<'_, Controller>,
    overrides: &Overrides,
    partitions: usize,
) -> Result<(), Refusal> {
    check_length(seen, overrides.iter(), partitions)?;
    for (name, value) in overrides {
        let refused =
            |error: ConfigError| Refusal::new(RefusalKind::ConfigInvalid, error.to_string());
        engine::config::parse(name, value).map_err(refused)?;
        check_known_to_all(seen, name, value)?;
    }
    Ok(())
}

/// Refuses a topic setting that some node of the cluster may not understand.
fn check_known_to_all(
    seen: Observed<'_, Controller>,
    name: &str,
    value: &str,
) -> Result<(), Refusal> {
    let is_newer = match name {
        "cleanup.policy" => value.trim().is_empty(),
        "errors.deadletterqueue.group.enable" | "max.decompressed.message.bytes" => true,
        "remote.copy.lag.bytes" | "remote.copy.lag.ms" => true,
        _ => false,
    };
    match is_newer {
        true => {
            features::require(seen, &format!("Settings such as {name}={value}"), NEWER_SETTINGS)
        }
        false => Ok(()),
    }
}

/// `partitions`: those of the topic, each of which a list of throttled replicas may name.
fn check_length<'a>(
    seen: Observed<'_, Controller>,
    given: impl Iterator<Item = (&'a String, &'a String)>,
    partitions: usize,
) -> Result<(), Refusal> {
    for (name, value) in given {
        let listed = if name.ends_with(".throttled.replicas") { partitions } else { 0 };
        let most = match name == DRAINED_ORDERS {
            true => usize::MAX,
            false => seen.config.override_bytes_max + listed * LISTED_BYTES_MAX,
        };
        let most = most.min(i16::MAX as usize);
        if name.len().max(value.len()) > most {
            let message = format!("A config name or value is longer than {most} bytes.");
            return Err(Refusal::new(RefusalKind::ConfigInvalid, message));
        }
    }
    Ok(())
}

/// The changes from `before` to `after`, if any.
fn difference(before: &Overrides, after: &Overrides) -> Option<Vec<(String, Option<String>)>> {
    let gone = before.keys().filter(|name| !after.contains_key(*name)).map(|n| (n.clone(), None));
    let set = after
        .iter()
        .filter(|(name, value)| before.get(*name) != Some(value))
        .map(|(name, value)| (name.clone(), Some(value.clone())));
    let changes: Vec<_> = gone.chain(set).collect();
    (!changes.is_empty()).then_some(changes)
}
