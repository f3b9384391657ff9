//! Keeps a copy of a cluster away from its original. Nothing tells a copy from a cluster that has moved.
//!
//! The metadata of a copy names the original's brokers as alive, and its bucket as its own. So a broker that is new to
//! its place waits until each of those has either shown that it belongs to this controller, or is fenced. If none is
//! left then, the whole cluster is in a new place: its bucket becomes read-only, and its broker epochs leap.

use engine::ids::BrokerEpoch;
use engine::mutants::is_active;

use super::{Controller, HealingMutant, Refusal, RefusalKind, Registration, Volatile, features};
use crate::cluster::features::{GROUP_SETTINGS, HAS_BUCKET, HAS_MOVED};
use crate::cluster::tiers::{READ_ONLY, TierMutant, is_tiered};
use crate::cluster::{Broker, Cluster, DirectoryId, Record, broker_settings};
use crate::machine::Observed;

/// The least that broker epochs leap by. A leader refuses a follower whose epoch is so far ahead of its own metadata.
pub const EPOCH_LEAP_MIN: i64 = 1 << 20;
const EPOCH_LEAP_MAX: u64 = 1 << 40;

/// How a registration relates to the place of the broker's last one.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Place {
    Same,
    Other,
    /// It has none, in a cluster that exists.
    First,
}

fn place(cluster: &Cluster, registration: &Registration) -> Place {
    let Registration { id, incarnation, endpoints, previous, features, .. } = registration;
    let known = cluster.broker(*id);
    let has_kept_running = known.is_some_and(|known| known.incarnation == *incarnation)
        || previous.as_ref().is_some_and(|runs| runs.contains(incarnation));
    // A broker that is the whole cluster is often given any free port.
    let was_in_cluster = |known: &Broker| known.directory != DirectoryId::UNKNOWN;
    let is_in_cluster = registration.directory != DirectoryId::UNKNOWN;
    match known {
        _ if has_kept_running || cluster.id().is_none() => Place::Same,
        _ if features.contains_key(HAS_MOVED) => Place::Other,
        Some(known) if is_in_cluster && was_in_cluster(known) => {
            let stays = known.endpoints.iter().any(|before| {
                endpoints.iter().any(|now| (&now.host, now.port) == (&before.host, before.port))
            });
            if stays { Place::Same } else { Place::Other }
        }
        None if is_in_cluster && previous.is_some() => Place::First,
        _ => Place::Same,
    }
}

fn others_unfenced<'a>(
    cluster: &'a Cluster,
    registration: &'a Registration,
) -> impl Iterator<Item = &'a Broker> {
    cluster.brokers().map(|it| &**it).filter(|it| it.id != registration.id && !it.fenced)
}

/// Refuses, for the moment, a broker that might be told to contact the brokers of another cluster.
pub(super) fn check(
    seen: Observed<'_, Controller>,
    volatile: &Volatile,
    registration: &Registration,
) -> Result<(), Refusal> {
    let waits = place(seen.replicated, registration) != Place::Same
        && seen.config.session_timeout.is_some()
        && !is_active(HealingMutant::JoinsInheritedBrokers);
    let mut others = others_unfenced(seen.replicated, registration);
    let Some(unheard) = others.find(|it| waits && !volatile.has_heartbeat(it)) else {
        return Ok(());
    };
    let message = format!(
        "This broker is new to its address or directory, and waits until broker {} has sent a \
         heartbeat or its session has ended.",
        unheard.id
    );
    Err(Refusal::new(RefusalKind::DuplicateBroker, message))
}

/// The epoch of a new session. If it is the first of a cluster in a new place, this also protects the bucket.
pub(super) fn begin_session(
    seen: Observed<'_, Controller>,
    registration: &Registration,
    records: &mut Vec<Record>,
) -> BrokerEpoch {
    let (cluster, next) = (seen.replicated, seen.replicated.last_broker_epoch().0 + 1);
    let is_elsewhere = others_unfenced(cluster, registration).next().is_none()
        && match place(cluster, registration) {
            Place::Same => false,
            Place::Other => true,
            // The brokers of a new cluster register side by side.
            Place::First => cluster.topics().any(|topic| is_tiered(&topic.overrides)),
        };
    if !is_elsewhere {
        return BrokerEpoch(next);
    }
    if let Some(record) = read_only_bucket(cluster) {
        tracing::warn!(
            "this cluster has moved, or is a copy, so its bucket is now read-only. If no other \
             copy of it will run again: ringbolt config unset --cluster {READ_ONLY}"
        );
        records.push(record);
    }
    BrokerEpoch(next + EPOCH_LEAP_MIN + (seen.at.random[0] % EPOCH_LEAP_MAX).cast_signed())
}

/// The record that makes the bucket read-only, if the cluster has one that is not.
pub(super) fn read_only_bucket(cluster: &Cluster) -> Option<Record> {
    let setting = cluster.broker_overrides(None).and_then(|all| all.get(READ_ONLY));
    let has_bucket = cluster.brokers().any(|it| it.features.contains_key(HAS_BUCKET))
        || cluster.topics().any(|topic| is_tiered(&topic.overrides));
    let is_writable = has_bucket
        && setting.is_none_or(|text| text != "true")
        && features::require_of(cluster, READ_ONLY, GROUP_SETTINGS).is_ok()
        && !is_active(TierMutant::CopyWritesBucket);
    let changes = vec![(READ_ONLY.into(), Some("true".into()))];
    is_writable.then(|| Record::GroupOverridesChanged { group: broker_settings(None), changes })
}
