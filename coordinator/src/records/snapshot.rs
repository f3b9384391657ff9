//! A whole cluster as bytes, so that the metadata log need not be kept for ever.
//!
//! A snapshot holds what the log said below an offset; a start reads the newest snapshot and the
//! log from that offset on. Layout, in bytes, numbers little endian:
//!
//! ```text
//! 0   8  magic "ringmeta"
//! 8   4  version of the layout
//! 12  4  CRC-32C of everything after it
//! 16  8  offset: every record below it is in here
//! 24  8  length of the archive
//! 32  …  the archive (rkyv, checked on read); after it, padding that nobody reads
//! ```

use std::collections::BTreeMap;

use engine::crc::crc32c;
use engine::ids::{BrokerEpoch, BrokerId, Offset, ProducerId, TopicId};
use rkyv::{Archive, Deserialize, Serialize};

use super::layout::{self, BrokerV1, OwnerChangedV1, TopicV1};
use super::layout_access::AccessChangeV1;
use super::layout_links::LinkRecordV1;
use super::layout_tiers::TierRecordV1;
use super::layout_v2::{BrokerV2, TopicV2};
use crate::cluster::features::{GROUP_SETTINGS, METADATA_VERSION};
use crate::cluster::{Broker, Cluster, ClusterId, DeletedTopic, Overrides, Parts, Topic};
use crate::records::plain::Plain;

const MAGIC: &[u8; 8] = b"ringmeta";
/// The newest layout; all up to it are read. A layout is written only when every node can read it.
const VERSION: u32 = 7;
const HEADER_BYTES: usize = 32;

#[derive(Archive, Serialize, Deserialize)]
struct SnapshotV1 {
    cluster: Option<String>,
    brokers: Vec<BrokerV1>,
    topics: Vec<TopicV1>,
    deleted: Vec<DeletedV1>,
    last_broker_epoch: i64,
    next_producer_id: i64,
}

#[derive(Archive, Serialize, Deserialize)]
struct SnapshotV2 {
    cluster: Option<String>,
    brokers: Vec<BrokerV2>,
    features: Vec<(String, i16)>,
    topics: Vec<TopicV2>,
    deleted: Vec<DeletedV1>,
    last_broker_epoch: i64,
    next_producer_id: i64,
}

#[derive(Archive, Serialize, Deserialize)]
struct SnapshotV3 {
    rest: SnapshotV2,
    /// Groups with settings of their own.
    groups: Vec<(String, Vec<(String, String)>)>,
}

#[derive(Archive, Serialize, Deserialize)]
struct SnapshotV4 {
    rest: SnapshotV3,
    access: Vec<AccessChangeV1>,
}

/// Only older releases write this version. The owners are ignored.
#[derive(Archive, Serialize, Deserialize)]
struct SnapshotV5 {
    rest: SnapshotV4,
    owners: Vec<OwnerChangedV1>,
}

#[derive(Archive, Serialize, Deserialize)]
struct SnapshotV6 {
    rest: SnapshotV4,
    links: Vec<LinkRecordV1>,
}

#[derive(Archive, Serialize, Deserialize)]
struct SnapshotV7 {
    rest: SnapshotV6,
    tiers: Vec<TierRecordV1>,
}

#[derive(Archive, Serialize, Deserialize)]
struct DeletedV1 {
    id: [u8; 16],
    name: String,
    holders: Vec<i32>,
}

/// Why bytes are not a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SnapshotError {
    /// They do not begin like one, or are too short.
    #[error("not a metadata snapshot")]
    Foreign,
    /// A newer release wrote it.
    #[error("metadata snapshot version {0} is not known to this release")]
    Unknown(u32),
    /// Torn or rotten.
    #[error("metadata snapshot is corrupt: {0}")]
    Corrupt(String),
}

/// The cluster as of everything below `offset`, as bytes.
pub fn encode(cluster: &Cluster, offset: Offset) -> Vec<u8> {
    let rest = SnapshotV2 {
        cluster: cluster.id().map(ClusterId::to_string),
        brokers: cluster.brokers().map(|broker| BrokerV2::from(&**broker)).collect(),
        features: cluster.features().map(|(name, level)| (name.to_string(), level)).collect(),
        topics: cluster.topics().map(|topic| TopicV2::from(&**topic)).collect(),
        deleted: cluster
            .deleted_topics()
            .map(|(id, deleted)| DeletedV1 {
                id: *id.bytes(),
                name: deleted.name.to_string(),
                holders: deleted.holders.iter().map(|broker| broker.0).collect(),
            })
            .collect(),
        last_broker_epoch: cluster.last_broker_epoch().0,
        next_producer_id: cluster.next_producer_id().0,
    };
    let plain = |overrides: &Overrides| overrides.clone().into_iter().collect();
    let groups = cluster.configured();
    let groups = groups.map(|(name, overrides)| (name.to_string(), plain(overrides))).collect();
    let groups: Vec<_> = groups;
    // An earlier release wrote settings of groups before the cluster had switched them on.
    let known = cluster.feature(METADATA_VERSION) >= GROUP_SETTINGS || !groups.is_empty();
    // There are none of these before the cluster has switched them on.
    let access: Vec<_> = cluster.access().changes().map(|change| change.plain()).collect();
    let links = Vec::from_iter(cluster.links().records().map(|record| record.plain()));
    let tiers = Vec::from_iter(cluster.tiers().records().map(|record| record.plain()));
    let (version, archive) = match known {
        _ if !tiers.is_empty() => {
            let rest = SnapshotV4 { rest: SnapshotV3 { rest, groups }, access };
            (VERSION, layout::write(&SnapshotV7 { rest: SnapshotV6 { rest, links }, tiers }))
        }
        _ if !links.is_empty() => {
            let rest = SnapshotV4 { rest: SnapshotV3 { rest, groups }, access };
            (6, layout::write(&SnapshotV6 { rest, links }))
        }
        _ if !access.is_empty() => {
            (4, layout::write(&SnapshotV4 { rest: SnapshotV3 { rest, groups }, access }))
        }
        true => (3, layout::write(&SnapshotV3 { rest, groups })),
        false => (2, layout::write(&rest)),
    };
    let mut bytes = Vec::with_capacity(HEADER_BYTES + archive.len());
    bytes.extend_from_slice(MAGIC);
    bytes.extend_from_slice(&version.to_le_bytes());
    bytes.extend_from_slice(&[0; 4]);
    bytes.extend_from_slice(&offset.value().to_le_bytes());
    bytes.extend_from_slice(&(archive.len() as u64).to_le_bytes());
    bytes.extend_from_slice(&archive);
    let crc = crc32c(&bytes[16..]);
    bytes[12..16].copy_from_slice(&crc.to_le_bytes());
    bytes
}

/// The cluster that `bytes` hold, and the offset below which it knows every record.
pub fn decode(bytes: &[u8]) -> Result<(Cluster, Offset), SnapshotError> {
    let corrupt = |reason: &str| SnapshotError::Corrupt(reason.to_string());
    if bytes.len() < HEADER_BYTES || &bytes[..8] != MAGIC {
        return Err(SnapshotError::Foreign);
    }
    let word = |at: usize| u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"));
    let long = |at: usize| u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"));
    let version = word(8);
    if !(1..=VERSION).contains(&version) {
        return Err(SnapshotError::Unknown(version));
    }
    let end = usize::try_from(long(24)).ok().and_then(|len| len.checked_add(HEADER_BYTES));
    let Some(checked) = end.and_then(|end| bytes.get(16..end)) else {
        return Err(corrupt("it is cut short"));
    };
    if crc32c(checked) != word(12) {
        return Err(corrupt("its checksum does not match"));
    }
    let offset = i64::try_from(long(16)).ok().and_then(Offset::from_wire);
    let offset = offset.ok_or_else(|| corrupt("its offset is invalid"))?;
    let archive = &checked[HEADER_BYTES - 16..];
    let parts = match version {
        1 => layout::read::<SnapshotV1>(archive).map(Parts::from),
        2 => layout::read::<SnapshotV2>(archive).map(Parts::from),
        3 => layout::read::<SnapshotV3>(archive).map(Parts::from),
        4 => layout::read(archive).and_then(with_access),
        5 => layout::read(archive).and_then(|SnapshotV5 { rest, .. }| with_access(rest)),
        6 => layout::read(archive).and_then(with_links),
        _ => layout::read(archive).and_then(|SnapshotV7 { rest, tiers }| {
            Ok(Parts { tiers: Plain::of(tiers)?, ..with_links(rest)? })
        }),
    };
    Ok((Cluster::restore(parts.map_err(SnapshotError::Corrupt)?, offset), offset))
}

fn with_links(all: SnapshotV6) -> Result<Parts, String> {
    Ok(Parts { links: Plain::of(all.links)?, ..with_access(all.rest)? })
}

fn with_access(all: SnapshotV4) -> Result<Parts, String> {
    Ok(Parts { access: Plain::of(all.access)?, ..all.rest.into() })
}

fn deleted(topics: Vec<DeletedV1>) -> Vec<(TopicId, DeletedTopic)> {
    let one = |topic: DeletedV1| {
        let holders = topic.holders.into_iter().map(BrokerId).collect();
        (TopicId::from_bytes(topic.id), DeletedTopic { name: topic.name.into(), holders })
    };
    topics.into_iter().map(one).collect()
}

impl From<SnapshotV1> for Parts {
    fn from(snapshot: SnapshotV1) -> Parts {
        Parts {
            id: snapshot.cluster.as_deref().map(ClusterId::new),
            brokers: snapshot.brokers.into_iter().map(Broker::from).collect(),
            features: BTreeMap::new(),
            topics: snapshot.topics.into_iter().map(Topic::from).collect(),
            deleted: deleted(snapshot.deleted),
            groups: Vec::new(),
            access: Vec::new(),
            links: Vec::new(),
            tiers: Vec::new(),
            last_broker_epoch: BrokerEpoch(snapshot.last_broker_epoch),
            next_producer_id: ProducerId(snapshot.next_producer_id),
        }
    }
}

impl From<SnapshotV2> for Parts {
    fn from(snapshot: SnapshotV2) -> Parts {
        Parts {
            id: snapshot.cluster.as_deref().map(ClusterId::new),
            brokers: snapshot.brokers.into_iter().map(Broker::from).collect(),
            features: snapshot.features.into_iter().collect(),
            topics: snapshot.topics.into_iter().map(Topic::from).collect(),
            deleted: deleted(snapshot.deleted),
            groups: Vec::new(),
            access: Vec::new(),
            links: Vec::new(),
            tiers: Vec::new(),
            last_broker_epoch: BrokerEpoch(snapshot.last_broker_epoch),
            next_producer_id: ProducerId(snapshot.next_producer_id),
        }
    }
}

impl From<SnapshotV3> for Parts {
    fn from(snapshot: SnapshotV3) -> Parts {
        let whole = |(name, overrides): (String, Vec<_>)| (name, Overrides::from_iter(overrides));
        Parts { groups: snapshot.groups.into_iter().map(whole).collect(), ..snapshot.rest.into() }
    }
}
