//! Finalized features. Kafka's `FeatureControlManager` and `QuorumFeatures`.

use std::collections::{BTreeMap, BTreeSet};

use engine::mutants::active;

use super::{Controller, FeatureUpdate, Mutant, Refusal, RefusalKind, Registration, UpgradeKind};
use crate::cluster::features::{
    DEFAULTS_VERSION, FEATURES, FeatureRange, LINK_VERSION, METADATA_VERSION, NO_WAY_BACK,
    SHARE_VERSION, TIER_VERSION, feature_named,
};
use crate::cluster::{Cluster, Record};
use crate::machine::Observed;

/// A cluster that has no features yet (a new one, or one of an older release) gets those of this
/// release, as far as its first broker can do them.
pub(super) fn begin(
    cluster: &Cluster,
    ranges: &BTreeMap<String, FeatureRange>,
    records: &mut Vec<Record>,
) {
    if cluster.feature(METADATA_VERSION) != 0 {
        return;
    }
    // A cluster that has topics keeps its defaults until an operator finalizes it.
    let keeps = |name| name == DEFAULTS_VERSION && cluster.topic_count() > 0;
    for (name, level) in initial(ranges).filter(|(name, level)| *level != 0 && !keeps(*name)) {
        records.push(Record::FeatureChanged { name: name.to_string(), level });
    }
}

/// The initial levels of a cluster whose first broker supports `ranges`.
fn initial(ranges: &BTreeMap<String, FeatureRange>) -> impl Iterator<Item = (&'static str, i16)> {
    let most = |name| ranges.get(name).map_or(0, |range| range.max);
    FEATURES.iter().map(move |one| (one.name, one.initial.min(most(one.name))))
}

/// Refuses an operation whose records the cluster has not enabled: older nodes cannot read them.
pub(super) fn require(
    seen: Observed<'_, Controller>,
    what: &str,
    level: i16,
) -> Result<(), Refusal> {
    match active() {
        Some(Mutant::FormatsUngated) => Ok(()),
        _ => require_of(seen.replicated, what, level),
    }
}

pub(super) fn require_of(cluster: &Cluster, what: &str, level: i16) -> Result<(), Refusal> {
    let present = cluster.feature(METADATA_VERSION);
    if present >= level {
        return Ok(());
    }
    let message = format!(
        "{what} need metadata.version {level}, and the cluster's is {present}. When all nodes run \
         this release: kafka-features upgrade --feature metadata.version={level}"
    );
    Err(Refusal::new(RefusalKind::FeatureUnsupported, message))
}

/// The ranges that the broker supports, provided that they cover the finalized levels.
pub(super) fn check_ranges(
    cluster: &Cluster,
    registration: &Registration,
) -> Result<BTreeMap<String, FeatureRange>, Refusal> {
    let ranges = registration.features.clone();
    let new = cluster.feature(METADATA_VERSION) == 0;
    let begun: Vec<_> = initial(&ranges).filter(|_| new).collect();
    for (name, level) in cluster.features().chain(begun) {
        let range = ranges.get(name).copied().unwrap_or(FeatureRange::OFF);
        if !range.contains(level) {
            let FeatureRange { min, max } = range;
            let message = format!(
                "Unable to register because the broker does not support finalized version {level} \
                 of {name}. The broker wants a version between {min} and {max}, inclusive."
            );
            return Err(Refusal::new(RefusalKind::FeatureUnsupported, message));
        }
    }
    Ok(ranges)
}

/// Changes levels, all or none; the error names the feature that is to blame.
pub(super) fn update(
    seen: Observed<'_, Controller>,
    mut updates: Vec<FeatureUpdate>,
    validate_only: bool,
    records: &mut Vec<Record>,
) -> Result<(), (String, Refusal)> {
    // Kafka's tool asks for it with each release. It means that the voters are in the log (KIP-853),
    // as they always are here.
    updates.retain(|update| (&*update.name, update.level) != ("kraft.version", 1));
    // The share groups of releases 4.2 and 4.3 are part of a higher level.
    updates.retain(|update| {
        let is_included = update.level == 1 && seen.replicated.feature(SHARE_VERSION) > 1;
        !(update.name == SHARE_VERSION && update.kind == UpgradeKind::Upgrade && is_included)
    });
    let mut names = BTreeSet::new();
    for update in &updates {
        let blame = |refusal| (update.name.clone(), refusal);
        if !names.insert(&update.name) {
            let message = "Each feature must appear at most once.";
            return Err(blame(Refusal::new(RefusalKind::RequestInvalid, message)));
        }
        check(seen.replicated, update).map_err(blame)?;
    }
    if !validate_only {
        let changed = updates
            .into_iter()
            .filter(|update| seen.replicated.feature(&update.name) != update.level);
        records.extend(
            changed.map(|FeatureUpdate { name, level, .. }| Record::FeatureChanged { name, level }),
        );
    }
    Ok(())
}

fn check(cluster: &Cluster, update: &FeatureUpdate) -> Result<(), Refusal> {
    let FeatureUpdate { name, level, kind } = update;
    let refuse = |reason: String| {
        let message = format!("Invalid update version {level} for feature {name}. {reason}");
        Err(Refusal::new(RefusalKind::FeatureUpdateInvalid, message))
    };
    if *level < 0 {
        return refuse("A feature version cannot be less than 0.".into());
    }
    let local = feature_named(name).map_or(FeatureRange::OFF, |feature| feature.range);
    if let Some(reason) = unsupported("Local controller", local, *level) {
        return refuse(reason);
    }
    for broker in cluster.brokers() {
        let range = broker.features.get(name).copied();
        // A registration written by an older release does not list the broker's features.
        let known = !broker.features.is_empty();
        let range = range.unwrap_or(if known { FeatureRange::OFF } else { local });
        if let Some(reason) = unsupported(&format!("Broker {}", broker.id), range, *level) {
            return refuse(reason);
        }
    }
    let present = cluster.feature(name);
    if *level < present && *kind == UpgradeKind::Upgrade {
        return refuse(
            "Can't downgrade the version of this feature without setting the upgrade type to \
             either safe or unsafe downgrade."
                .into(),
        );
    }
    if *level > present && *kind != UpgradeKind::Upgrade {
        return refuse("Can't downgrade to a newer version.".into());
    }
    if name == LINK_VERSION && *level < present {
        return refuse("The metadata log may hold links, which older releases cannot read.".into());
    }
    if name == TIER_VERSION && *level < present {
        return refuse("The metadata log may hold tiers, which older releases cannot read.".into());
    }
    if name == METADATA_VERSION
        && *kind == UpgradeKind::SafeDowngrade
        && NO_WAY_BACK.iter().any(|needed| (*level + 1..=present).contains(needed))
    {
        return refuse(
            "Refusing to perform the requested downgrade because it might delete metadata \
             information."
                .into(),
        );
    }
    if *level < present && name == METADATA_VERSION && *kind == UpgradeKind::UnsafeDowngrade {
        let message = format!(
            "Invalid metadata.version {level}. Unsafe metadata downgrade is not supported in this \
             version."
        );
        return Err(Refusal::new(RefusalKind::FeatureUpdateInvalid, message));
    }
    Ok(())
}

/// Why `what`, which supports `range`, does not support `level`.
fn unsupported(what: &str, range: FeatureRange, level: i16) -> Option<String> {
    if range.contains(level) {
        None
    } else if range.max == 0 {
        Some(format!("{what} does not support this feature."))
    } else {
        Some(format!("{what} only supports versions {range}"))
    }
}
