//! The controller's requests and replies as bytes, so that a broker can ask the active controller
//! on another node.
//!
//! A message is an rkyv archive of a layout struct (plain numbers and strings) behind a magic, the
//! layout's version, its length and its CRC-32C. It is validated before use. Its decoded size is
//! proportional to its length, whatever it contains. Layouts never change; new versions replace
//! them. A node that does not know a version returns [`SealError::Unknown`] and does nothing.
//!
//! Fields that were added later follow the first layout ([`Later`]). Older nodes ignore those
//! bytes, so brokers and controllers of two releases understand each other in a rolling upgrade.
//!
//! This module checks only that a message is well-formed. The controller validates its content, as
//! for a local request.

use engine::time::Timestamp;
use rkyv::{Archive, Deserialize, Serialize};

use super::{BrokerHeartbeatReply, Heartbeat, Registered, Registration, Reply, Request};
use crate::cluster::Incarnation;
use crate::cluster::usage::Owner;
use crate::quorum::SealError;
use crate::quorum::layout::{after_seal, seal, unseal};
use crate::records::plain::Plain;

mod reply;
mod request;

const REQUEST_MAGIC: &[u8; 4] = b"RBcq";
const REPLY_MAGIC: &[u8; 4] = b"RBcr";
const LATER_MAGIC: &[u8; 4] = b"RBcl";
/// The layout that is written, and the only one so far.
const VERSION: u32 = 1;

/// The version of the later fields that holds only [`Request::by`].
const BY_VERSION: u32 = 2;
/// The one that holds only `are_gone` of [`Request::LostReplicas`].
const GONE_VERSION: u32 = 3;

/// Fields added after the first layout. Written only if one is set.
#[derive(Archive, Serialize, Deserialize, PartialEq, Eq, Default)]
struct Later {
    clock: Option<i64>,
    previous: Option<Vec<[u8; 16]>>,
    succeeds: bool,
}

impl Later {
    fn of_clock(clock: Option<Timestamp>) -> Later {
        Later { clock: clock.map(|clock| clock.0), ..Later::default() }
    }

    fn clock(&self) -> Option<Timestamp> {
        self.clock.map(Timestamp)
    }

    fn append_to(&self, bytes: &mut Vec<u8>) {
        if *self != Later::default() {
            bytes.extend_from_slice(&seal(LATER_MAGIC, VERSION, self));
        }
    }

    fn behind(bytes: &[u8]) -> Result<Later, SealError> {
        later_fields(bytes, |rest| unseal(LATER_MAGIC, VERSION, rest))
            .map(Option::unwrap_or_default)
    }
}

/// Appends the later fields although none is set, so that more can follow them.
pub(super) fn append_no_later_fields(bytes: &mut Vec<u8>) {
    bytes.extend_from_slice(&seal(LATER_MAGIC, VERSION, &Later::default()));
}

/// Decodes the fields that follow the sealed `bytes`. An unknown version is ignored.
fn later_fields<T>(
    bytes: &[u8],
    decode: impl Fn(&[u8]) -> Result<T, SealError>,
) -> Result<Option<T>, SealError> {
    match Some(after_seal(bytes)).filter(|rest| !rest.is_empty()).map(decode) {
        Some(Err(SealError::Unknown(_))) => Ok(None),
        later => later.transpose(),
    }
}

impl Request {
    /// The request as bytes, for a controller on another node.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = seal(REQUEST_MAGIC, VERSION, &self.plain());
        let later = match self {
            Request::RegisterBroker(Registration { previous, succeeds, clock, .. }) => Later {
                previous: previous
                    .as_ref()
                    .map(|runs| runs.iter().map(|run| run.bytes()).collect()),
                succeeds: *succeeds,
                ..Later::of_clock(*clock)
            },
            Request::Heartbeat(Heartbeat { clock, .. }) => Later::of_clock(*clock),
            _ => Later::default(),
        };
        match (self.by(), self) {
            (Some(Owner(by)), _) => bytes.extend_from_slice(&seal(LATER_MAGIC, BY_VERSION, &by)),
            (None, Request::LostReplicas { are_gone: true, .. }) => {
                bytes.extend_from_slice(&seal(LATER_MAGIC, GONE_VERSION, &true));
            }
            (None, _) => later.append_to(&mut bytes),
        }
        bytes
    }

    /// Decodes the output of [`Request::encode`]. Fails for anything else, for an unknown version
    /// and for damaged bytes.
    pub fn decode(bytes: &[u8]) -> Result<Request, SealError> {
        let request = Request::of(unseal(REQUEST_MAGIC, VERSION, bytes)?);
        let mut request = request.map_err(SealError::Corrupt)?;
        let later = Later::behind(bytes)?;
        match &mut request {
            Request::RegisterBroker(registration) => {
                let run = |bytes| Incarnation(u128::from_be_bytes(bytes));
                registration.clock = later.clock();
                registration.succeeds = later.succeeds;
                registration.previous =
                    later.previous.map(|runs| runs.into_iter().map(run).collect());
            }
            Request::Heartbeat(heartbeat) => heartbeat.clock = later.clock(),
            Request::CreateTopics { by, .. }
            | Request::CreatePartitions { by, .. }
            | Request::AlterConfigs { by, .. }
            | Request::AlterGroupConfigs { by, .. } => {
                *by = later_fields(bytes, |rest| unseal(LATER_MAGIC, BY_VERSION, rest))?.map(Owner)
            }
            Request::LostReplicas { are_gone, .. } => {
                *are_gone = later_fields(bytes, |rest| unseal(LATER_MAGIC, GONE_VERSION, rest))?
                    == Some(true);
            }
            _ => {}
        }
        Ok(request)
    }
}

impl Reply {
    /// The reply as bytes, for a broker on another node.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = seal(REPLY_MAGIC, VERSION, &self.plain());
        let clock = match self {
            Reply::Registered(Ok(Registered { clock, .. })) => *clock,
            Reply::Heartbeat(Ok(BrokerHeartbeatReply { clock, .. })) => *clock,
            _ => None,
        };
        Later::of_clock(clock).append_to(&mut bytes);
        bytes
    }

    /// Decodes the output of [`Reply::encode`]; fails as [`Request::decode`] does.
    pub fn decode(bytes: &[u8]) -> Result<Reply, SealError> {
        let reply = Reply::of(unseal(REPLY_MAGIC, VERSION, bytes)?);
        let mut reply = reply.map_err(SealError::Corrupt)?;
        let later = Later::behind(bytes)?;
        match &mut reply {
            Reply::Registered(Ok(registered)) => registered.clock = later.clock(),
            Reply::Heartbeat(Ok(beat_reply)) => beat_reply.clock = later.clock(),
            _ => {}
        }
        Ok(reply)
    }
}
