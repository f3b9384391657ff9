//! Makes the metadata of a rebuilt quorum safe to go on with, although its newest records may be lost.
//!
//! Brokers and clients may have seen those records. So all epochs and the producer ids leap beyond any that were given
//! out. The ISRs may be out of date too, so every broker starts anew, and no replica leads before its log is compared.

use std::sync::Arc;

use engine::ids::{BrokerEpoch, BrokerId, ProducerId};

use super::{EPOCH_LEAP_MIN, Refusal, RefusalKind, Registration, relocation};
use crate::cluster::features::{FeatureRange, STARTED_UNCLEAN};
use crate::cluster::{Broker, Cluster, PARTITION_EPOCH_LEAP, Partition, Record};

/// More producer ids than a lost log can have given out. A broker takes 1,000 at a time.
const PRODUCER_ID_LEAP: i64 = 1_000_000_000_000;
/// Stands among the features of a broker that has not registered since the rebuild.
const BEFORE_REBUILD: &str = "ringbolt.before.rebuild";

/// The records that a rebuild applies.
pub(crate) fn records(cluster: &Cluster) -> Vec<Record> {
    let mut records = Vec::new();
    let mut epoch = BrokerEpoch(cluster.last_broker_epoch().0 + EPOCH_LEAP_MIN);
    for known in cluster.brokers() {
        epoch.0 += 1;
        let mut broker = Broker { epoch, fenced: true, stopping: None, ..Broker::clone(known) };
        broker.features.insert(BEFORE_REBUILD.into(), FeatureRange::OFF);
        records.push(Record::BrokerRegistered(Arc::new(broker)));
    }
    for topic in cluster.topics() {
        let partitions = topic.partitions().map(|(index, it)| (index, offline(it))).collect();
        records.push(Record::PartitionsChanged { topic: topic.id, partitions });
    }
    let next = ProducerId(cluster.next_producer_id().0.saturating_add(PRODUCER_ID_LEAP));
    records.push(Record::ProducerIdsAllocated { broker: BrokerId(-1), epoch, next });
    // Its clean-up would take the objects of lost uploads for orphans.
    records.extend(relocation::read_only_bucket(cluster));
    records
}

/// The partition without a leader. The replicas that were in sync or eligible stay listed until they report a loss.
fn offline(before: &Partition) -> Partition {
    let isr = &before.isr[..before.isr.len().min(1)];
    let is_eligible = |one: &BrokerId| {
        (before.isr.contains(one) || before.elr.contains(one)) && !isr.contains(one)
    };
    let mut after = Partition {
        isr: isr.into(),
        elr: before.replicas.iter().copied().filter(is_eligible).collect(),
        leader: None,
        last_leader: before.leader.or(before.last_leader),
        ..before.clone()
    };
    after.leader_epoch.0 = after.leader_epoch.0.saturating_add(PARTITION_EPOCH_LEAP);
    after.epoch = after.epoch.unsure();
    after
}

/// Whether the broker has not registered since a rebuild. It may have had any number of runs that the metadata lacks.
pub(super) fn is_pending(known: &Broker) -> bool {
    known.features.contains_key(BEFORE_REBUILD)
}

/// Has the first run of a broker after a rebuild count as one after a crash. Refuses a run from before
/// it, whose image may hold lost records.
pub(super) fn admit(known: &Broker, registration: &mut Registration) -> Result<(), Refusal> {
    let is_same_run = known.incarnation == registration.incarnation;
    let is_first = is_pending(known);
    let has_run_before = is_same_run
        || registration.previous.as_ref().is_some_and(|it| it.contains(&registration.incarnation));
    if is_first && has_run_before {
        let message = "the quorum was rebuilt while this broker ran: start it again";
        return Err(Refusal::new(RefusalKind::RegistrationInvalid, message));
    }
    if is_first || is_same_run && known.features.contains_key(STARTED_UNCLEAN) {
        registration.features.insert(STARTED_UNCLEAN.into(), FeatureRange::OFF);
    }
    Ok(())
}
