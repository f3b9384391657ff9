//! The response to a Fetch, from its view and the reads of its last round.

use std::borrow::Cow;

use engine::env::Piece;
use engine::log::ReadError;
use engine::time::Instant;
use replication::Isolation;
use smallvec::SmallVec;
use wire::fetch::{
    AbortedTransaction, EpochEndOffset, FetchResponse, ResponsePartition, ResponseTopic,
};
use wire::{ErrorCode, Outgoing, Records, RequestHeader, encode_response};

use super::view::{Seen, Slot, View};
use crate::api::leaders::Leaders;
use crate::broker::admission::fetch_session::{Plan, Reported, TopicKey};
use crate::broker::errors;
use crate::broker::partitions::read::{Fault, Found, SlotRead};
use crate::broker::shard::Shard;
use crate::env::NetEnv;

/// First version whose response names the current leader (KIP-951).
const LEADERS_VERSION_MIN: i16 = 16;
/// Clients that send an older version do not know KAFKA_STORAGE_ERROR, and give up at it.
const STORAGE_ERROR_VERSION_MIN: i16 = 6;

/// Encodes the response, and counts its batches as sent.
pub(super) fn encode<E: NetEnv>(
    shard: &Shard<E>,
    (header, listener): (&RequestHeader<'_>, &str),
    plan: Plan,
    view: &View<E>,
    mut reads: Vec<SlotRead>,
    now: Instant,
) -> Outgoing {
    let image = shard.metadata.image.borrow();
    let (mut sessions, mut leaders) =
        (shard.0.sessions.borrow_mut(), Leaders::new(&image, listener).told_by(shard.options().me));
    let count = |read: &SlotRead| read.part.read.as_ref().map_or(0, |found| found.pieces.len());
    let mut pieces = Vec::with_capacity(reads.iter().map(count).sum());
    let mut partitions = SmallVec::<ResponsePartition<'_>, 2>::with_capacity(view.listed().len());
    // Consecutive partitions of one topic: its number in the view, and where they end.
    let mut runs = SmallVec::<(u32, usize), 2>::new();
    let (mut reads, mut key) = (reads.iter_mut().peekable(), None);
    for (at, slot) in view.listed() {
        let mut nothing = Found::default();
        let read = match reads.next_if(|read| read.slot == at) {
            Some(read) => read.part.read.as_mut().map_err(|fault| code_of(fault)),
            None => slot.error().map_or(Ok(&mut nothing), Err),
        };
        let found = read.as_ref().ok();
        let has_news =
            found.is_none_or(|it| it.bytes > 0 || it.diverging.is_some() || it.preferred.is_some());
        let consumed = found.filter(|it| it.bytes > 0 && !view.terms.is_console);
        if let Some((found, id)) = consumed.zip(view.id_of(slot)) {
            shard.partitions().count_fetched(id, found.bytes, now);
        }
        let mut partition = response_of(slot, read, view.terms.isolation, &mut pieces);
        let mut is_silent = plan.is_incremental() && !has_news;
        if plan.session != 0 {
            key.take_if(|(topic, _)| *topic != slot.topic);
            let (_, key) =
                key.get_or_insert_with(|| (slot.topic, (view.key_of(slot.topic).clone(), 0)));
            key.1 = slot.index;
            let (high_watermark, log_start) =
                (partition.high_watermark, partition.log_start_offset);
            is_silent &=
                !sessions.is_news(plan.session, key, Reported { high_watermark, log_start });
        }
        if is_silent {
            continue;
        }
        if partition.error_code != ErrorCode::None && header.version >= LEADERS_VERSION_MIN {
            partition.current_leader = leaders.of(partition.error_code, view.id_of(slot));
        }
        if partition.error_code == ErrorCode::KafkaStorageError
            && header.version < STORAGE_ERROR_VERSION_MIN
        {
            partition.error_code = ErrorCode::NotLeaderOrFollower;
        }
        partitions.push(partition);
        match runs.last_mut().filter(|(topic, _)| *topic == slot.topic) {
            Some((_, end)) => *end += 1,
            None => runs.push((slot.topic, partitions.len())),
        }
    }
    assert!(reads.next().is_none(), "each read is of a listed slot");
    let mut start = 0;
    let topics = SmallVec::<_, 1>::from_iter(runs.into_iter().map(|(topic, end)| {
        let partitions = partitions[std::mem::replace(&mut start, end)..end].into();
        match view.key_of(topic) {
            TopicKey::Name(name) => {
                ResponseTopic { topic: Cow::Borrowed(name), partitions, ..Default::default() }
            }
            TopicKey::Id(id) => ResponseTopic { topic_id: *id, partitions, ..Default::default() },
        }
    }));
    let response = FetchResponse {
        session_id: plan.session,
        topics: topics[..].into(),
        node_endpoints: leaders.endpoints().into(),
        ..Default::default()
    };
    encode_response(&response, header.version, header.correlation_id).with_pieces(pieces)
}

fn code_of(fault: &Fault) -> ErrorCode {
    if let Fault::Read(error) = fault
        && !matches!(error, ReadError::OutOfRange { .. })
    {
        tracing::error!(%error, "a partition could not be read");
    }
    errors::of_fetch(fault)
}

/// One partition's part. Its batches move to `pieces`.
fn response_of(
    slot: &Slot,
    read: Result<&mut Found, ErrorCode>,
    isolation: Isolation,
    pieces: &mut Vec<Piece>,
) -> ResponsePartition<'static> {
    let mut response = ResponsePartition {
        partition_index: slot.index,
        high_watermark: -1,
        aborted_transactions: (isolation == Isolation::Committed).then(Default::default),
        records: Some(Records::Here(&[])),
        ..Default::default()
    };
    let found = match read {
        Ok(found) => found,
        Err(error_code) => return ResponsePartition { error_code, ..response },
    };
    let Seen { high_watermark, last_stable, log_start, .. } = slot.seen;
    // An unsettled high watermark would tell the client that the partition ends here. An error would make KafkaJS drop the
    // whole response. So both offsets stay -1, which clients take for unknown.
    if !found.is_unsettled {
        response.high_watermark = high_watermark.to_wire();
        response.last_stable_offset = last_stable.to_wire();
    }
    response.log_start_offset = log_start.to_wire();
    response.preferred_read_replica = found.preferred.map_or(-1, |id| id.0);
    if let Some((epoch, end)) = found.diverging {
        response.diverging_epoch = EpochEndOffset { epoch: epoch.0, end_offset: end.to_wire() };
    }
    if !found.aborted.is_empty() {
        let aborted = found.aborted.iter().map(|one| AbortedTransaction {
            producer_id: one.producer.0,
            first_offset: one.first.to_wire(),
        });
        response.aborted_transactions = Some(aborted.collect());
    }
    if found.bytes > 0 {
        response.records = Some(Records::Elsewhere { slot: pieces.len() as u32, len: found.bytes });
        pieces.extend(found.pieces.drain(..));
    }
    response
}
