//! Brokers join the cluster and leave it. Kafka's `ClusterControlManager`.

use std::sync::Arc;

use engine::ids::{BrokerEpoch, BrokerId, Offset};
use engine::mutants::active;

use super::changes::{Changes, Returning};
use super::sweeps::{Cursor, Task};
use super::{
    Controller, Loss, Mutant, Refusal, RefusalKind, Registered, Registration, Volatile, features,
    liveness, rebuild, relocation,
};
use crate::cluster::features::{self as levels, FeatureRange, LOST_RECORDS, METADATA_VERSION};
use crate::cluster::{Broker, Cluster, ClusterId, DirectoryId, Incarnation, Record};
use crate::machine::{Observed, Token};

/// A broker begins an uptime session, fenced; the first one ever also gives the cluster its name.
/// `None`: a later step replies.
pub(super) fn register(
    seen: Observed<'_, Controller>,
    volatile: &mut Volatile,
    (token, from): (Token, &Cursor),
    mut registration: Registration,
    records: &mut Vec<Record>,
) -> Result<Option<Registered>, Refusal> {
    let cluster = seen.replicated;
    let id = registration.id;
    check(seen, volatile, &registration)?;
    if let Some(known) = cluster.broker(id) {
        rebuild::admit(known, &mut registration)?;
    }
    let mut ranges = features::check_ranges(cluster, &registration)?;
    let lost = match cluster.broker(id) {
        Some(known) => loss(seen, known, &registration),
        None => loss_of_unregistered(&registration),
    };
    let known = cluster.broker(id);
    let is_doubted =
        lost == Loss::Recent && known.is_some_and(|it| is_only_doubted(it, &registration));
    let again = known.filter(|known| known.incarnation == registration.incarnation);
    let has_lost = match again {
        Some(again) => again.has_lost_records(),
        None => lost >= Loss::Recent && !is_doubted && known.is_some(),
    };
    if has_lost {
        ranges.insert(LOST_RECORDS.into(), FeatureRange::OFF);
    }
    let unheard = cluster.brokers().filter(|it| !it.fenced && !volatile.has_heartbeat(it));
    let returning =
        Returning { broker: id, lost, is_doubted, unheard: unheard.map(|it| it.id).collect() };
    let mut changes = Changes::new(seen);
    if again.is_none()
        && let rest @ Some(_) = changes.return_with(from, &returning)
    {
        changes.record(records);
        known.into_iter().for_each(|known| liveness::exclude(known, records));
        volatile.sweeps.resume_later(Task::Register(token, Box::new(registration)), rest);
        return Ok(None);
    }
    let epoch = match again {
        Some(again) => again.epoch,
        None => relocation::begin_session(seen, &registration, records),
    };
    let Registration {
        endpoints, rack, cluster: belongs_to, incarnation, directory, clock, ..
    } = registration;
    let cluster_id = cluster.id().cloned().unwrap_or_else(|| {
        let named = seen.config.cluster.clone().or(belongs_to);
        let id = named.unwrap_or_else(|| ClusterId::random(seen.at.random));
        records.push(Record::ClusterFormed { id: id.clone() });
        id
    });
    features::begin(cluster, &ranges, records);
    let mut broker = Broker {
        id,
        epoch,
        incarnation,
        directory,
        endpoints,
        rack,
        features: ranges,
        fenced: true,
        registered: Offset::ZERO,
        stopping: None,
    };
    if let Some(again) = again {
        // The same run registers again: it may have missed the response.
        let Broker { fenced, registered, stopping, .. } = **again;
        broker = Broker { fenced, registered, stopping, ..broker };
        if broker == **again {
            volatile.heard(seen, id, epoch, None, clock);
            return Ok(Some(Registered {
                cluster: cluster_id,
                epoch,
                clock: volatile.clock(seen),
            }));
        }
    }
    records.push(Record::BrokerRegistered(Arc::new(broker)));
    if again.is_none() {
        if is_doubted {
            tracing::info!(broker = %id, "the directory of this broker may lack recent records: \
                its logs are compared with those of the other replicas");
        } else if lost == Loss::Recent {
            tracing::warn!(broker = %id, "the directory of this broker is an older copy, was unregistered or has a \
                damaged journal: it is in sync with nothing, and copies from others what it has missed");
        }
        changes.record(records);
        volatile.sweeps.on_replaced(id);
    }
    volatile.begun(id);
    volatile.heard(seen, id, epoch, None, clock);
    Ok(Some(Registered { cluster: cluster_id, epoch, clock: volatile.clock(seen) }))
}

/// The data that a returning broker has lost, as far as that can be known.
fn loss(seen: Observed<'_, Controller>, known: &Broker, registration: &Registration) -> Loss {
    let Registration { directory, lost, .. } = registration;
    let same = known.directory == *directory && *directory != DirectoryId::UNKNOWN;
    match active() {
        Some(Mutant::LossForgotten) => Loss::Nothing,
        _ if is_other(known.directory, *directory) => Loss::Everything,
        Some(Mutant::OldCopyBelieved) => *lost,
        _ if same && !follows(seen.replicated, known, registration) => (*lost).max(Loss::Recent),
        _ => *lost,
    }
}

/// Whether a directory that does not follow the last registered run may have all records nevertheless: it is a copy
/// from the time of that run, or the metadata has lost the later runs.
fn is_only_doubted(known: &Broker, registration: &Registration) -> bool {
    let copied = known.incarnation.copied();
    let is_copy_of_last_run = registration.previous.as_ref().is_some_and(|it| it.contains(&copied));
    registration.lost < Loss::Recent && (is_copy_of_last_run || rebuild::is_pending(known))
}

/// The data that a broker without a registration has lost. Its runs are forgotten, so its directory may be any backup,
/// unless this very run has been registered before or the broker is the whole cluster.
fn loss_of_unregistered(registration: &Registration) -> Loss {
    let Registration { previous, incarnation, directory, lost, .. } = registration;
    let has_kept_running = previous.as_ref().is_some_and(|runs| runs.contains(incarnation));
    match has_kept_running || *directory == DirectoryId::UNKNOWN {
        true => *lost,
        false => (*lost).max(Loss::Recent),
    }
}

/// Whether the run that registered last used this directory. Releases that do not record their runs
/// there are trusted until every broker runs a release that does.
fn follows(cluster: &Cluster, known: &Broker, registration: &Registration) -> bool {
    let last = known.incarnation;
    match &registration.previous {
        _ if last == Incarnation::UNKNOWN || last == registration.incarnation => true,
        // The broker ran alone then, so there was no other directory to compare with.
        _ if known.directory == DirectoryId::UNKNOWN => true,
        Some(previous) => previous.contains(&last),
        None => cluster.feature(METADATA_VERSION) < levels::RUNS_NOTED,
    }
}

/// Whether two directories are surely not the same one.
fn is_other(one: DirectoryId, other: DirectoryId) -> bool {
    one != other && one != DirectoryId::UNKNOWN && other != DirectoryId::UNKNOWN
}

/// Refuses an invalid registration.
fn check(
    seen: Observed<'_, Controller>,
    volatile: &mut Volatile,
    registration: &Registration,
) -> Result<(), Refusal> {
    let cluster = seen.replicated;
    let Registration { id, endpoints, cluster: belongs_to, directory, .. } = registration;
    if id.0 < 0 || endpoints.is_empty() {
        let message = format!("Broker {id} needs a non-negative id and an endpoint.");
        return Err(Refusal::new(RefusalKind::RequestInvalid, message));
    }
    let ours = cluster.id().or(seen.config.cluster.as_ref());
    if let (Some(ours), Some(theirs)) = (ours, belongs_to)
        && ours != theirs
    {
        let message = format!("Expected cluster ID {ours}, but got cluster ID {theirs}");
        return Err(Refusal::new(RefusalKind::ForeignCluster, message));
    }
    let known = cluster.broker(*id);
    if known.is_none() && cluster.broker_count() >= seen.config.brokers_max {
        let message = format!("The limit of {} brokers is reached.", seen.config.brokers_max);
        return Err(Refusal::new(RefusalKind::LimitReached, message));
    }
    if let Some(known) = known
        && !succeeds(cluster, known, registration)
        && (!known.fenced || volatile.has_session(seen, known))
    {
        if volatile.rivals(seen, *id, registration.incarnation) {
            return Err(Refusal::new(RefusalKind::RegistrationInvalid, rivalry(known, *directory)));
        }
        let message = "Another broker is registered with that broker id.";
        return Err(Refusal::new(RefusalKind::DuplicateBroker, message));
    }
    let of_another = cluster.brokers().find(|known| {
        known.id != *id && known.directory == *directory && known.directory != DirectoryId::UNKNOWN
    });
    if let Some(other) = of_another {
        let message =
            format!("Broker {} is already registered with directory {directory}", other.id);
        return Err(Refusal::new(RefusalKind::RegistrationInvalid, message));
    }
    relocation::check(seen, volatile, registration)
}

/// Whether the broker's last run is surely over: this run is the same one, or holds the lock of its
/// directory. The lock of a copy proves nothing.
fn succeeds(cluster: &Cluster, known: &Broker, registration: &Registration) -> bool {
    known.incarnation == registration.incarnation
        || !is_other(known.directory, registration.directory)
            && (registration.succeeds || registration.previous.is_none())
            && follows(cluster, known, registration)
}

/// The error message for a broker whose id another running broker uses.
fn rivalry(known: &Broker, directory: DirectoryId) -> String {
    let at =
        known.endpoints.first().map_or(String::new(), |at| format!(" at {}:{}", at.host, at.port));
    let id = known.id;
    if known.directory == directory {
        format!(
            "broker {id} runs{at}, and this data directory is a copy of its own. Two processes \
             cannot be one broker: stop one of them, or begin another broker with a node.id and a \
             new directory of its own"
        )
    } else {
        format!("another broker with node.id {id} runs{at}: give this one a node.id of its own")
    }
}

/// Removes a broker from the cluster. `None`: a later step replies.
pub(super) fn unregister(
    seen: Observed<'_, Controller>,
    volatile: &mut Volatile,
    (token, from): (Token, &Cursor),
    broker: BrokerId,
    records: &mut Vec<Record>,
) -> Result<Option<()>, Refusal> {
    let Some(known) = seen.replicated.broker(broker) else {
        let message = format!("Broker ID {broker} is not currently registered");
        return Err(Refusal::new(RefusalKind::UnknownBroker, message));
    };
    let mut changes = Changes::new(seen);
    let rest = changes.forget(from, broker);
    changes.record(records);
    if !volatile.sweeps.resume_later(Task::Unregister(token, broker), rest) {
        liveness::exclude(known, records);
        return Ok(None);
    }
    records.push(Record::BrokerUnregistered { broker, epoch: known.epoch });
    volatile.sweeps.on_replaced(broker);
    volatile.ended(seen, broker);
    Ok(Some(()))
}

/// The broker, if `epoch` is its present session.
pub(super) fn in_session(
    cluster: &Cluster,
    broker: BrokerId,
    epoch: BrokerEpoch,
) -> Result<&Arc<Broker>, Refusal> {
    let Some(known) = cluster.broker(broker) else {
        let message = format!("No broker registration found for broker id {broker}");
        return Err(Refusal::new(RefusalKind::StaleBrokerEpoch, message));
    };
    if known.epoch != epoch {
        let message =
            format!("Expected broker epoch {}, but got broker epoch {epoch}", known.epoch);
        return Err(Refusal::new(RefusalKind::StaleBrokerEpoch, message));
    }
    Ok(known)
}
