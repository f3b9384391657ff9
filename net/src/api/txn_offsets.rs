//! TxnOffsetCommit: group offsets that take effect when a transaction commits.

use std::borrow::Cow;

use coordinator::group::consumer::topics::View;
use coordinator::group::request::{CommitOffsets, OffsetOf, Reply};
use engine::ids::LeaderEpoch;
use wire::txn_offset_commit::{
    TxnOffsetCommitRequest, TxnOffsetCommitResponse, TxnOffsetCommitResponsePartition,
    TxnOffsetCommitResponseTopic,
};
use wire::{DecodeError, DecodeErrorKind, Encoded, ErrorCode, Reader};

use super::context::RequestContext;
use super::group_offsets::{Named, check_partition, codes};
use super::groups::ENTRIES_MAX;
use super::producer_owners::check_taken_over;
use super::transactions::{authorize_offsets, producer};
use crate::broker::errors::of_group;
use crate::broker::shard::Shard;
use crate::env::NetEnv;
use crate::hosted::groups::{InTransaction, commit_in_transaction, unconfirmed};

/// First version whose clients know that a coordinator may be loading (KAFKA-7296).
const LOADING_VERSION_MIN: i16 = 2;
/// First version that knows TRANSACTION_ABORTABLE.
const ABORTABLE_VERSION_MIN: i16 = 4;
/// First version whose clients leave it to the group's coordinator to add the group to the
/// transaction (`transaction.version` 2).
const ADDING_VERSION_MIN: i16 = 5;
/// First version in which topics are named by id, and members of the consumer protocol are known.
const BY_ID: i16 = 6;

/// Answers TxnOffsetCommit (Kafka's `KafkaApis.handleTxnOffsetCommitRequest`).
pub(crate) async fn commit<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    mut body: Reader<'_>,
) -> Result<Encoded, DecodeError> {
    let request = TxnOffsetCommitRequest::decode(&mut body, context.version)?;
    let count: usize = request.topics.iter().map(|topic| topic.partitions.len() + 1).sum();
    if count > ENTRIES_MAX {
        return Err(body.error(DecodeErrorKind::CountTooLarge));
    }
    let image = shard.image();
    let by_id = context.version >= BY_ID;
    let allowed = authorize_offsets(context, request.transactional_id, request.group_id);
    let named = request.topics.iter().map(|of| Named { name: of.name, id: of.topic_id });
    let known: Vec<_> =
        named.map(|topic| allowed.and_then(|()| topic.readable(context, &image, by_id))).collect();
    let topics = request.topics.iter().zip(&known).filter_map(|(topic, known)| {
        let there = topic.partitions.iter();
        let there = there.filter(|one| check_partition(known, one.partition_index).is_ok());
        let each = there.map(|one| OffsetOf {
            partition: one.partition_index,
            offset: one.committed_offset,
            leader_epoch: (one.committed_leader_epoch >= 0)
                .then_some(LeaderEpoch(one.committed_leader_epoch)),
            metadata: one.committed_metadata.map(str::to_owned),
        });
        let each: Vec<_> = each.collect();
        (!each.is_empty())
            .then(|| (known.as_ref().expect("it has partitions").name.to_string(), each))
    });
    let commit = CommitOffsets {
        group: request.group_id.to_owned(),
        member: request.member_id.to_owned(),
        instance: request.group_instance_id.map(str::to_owned),
        generation: request.generation_id_or_member_epoch,
        // Members of the consumer protocol send their epoch in every version.
        is_old: false,
        retention: None,
        topics: topics.collect(),
        view: View::new(image),
        transactional: true,
    };
    let by = InTransaction {
        tenant: context.tenant(),
        transactional_id: request.transactional_id.to_owned(),
        producer: producer(request.producer_id, request.producer_epoch),
        bumps: context.version >= ADDING_VERSION_MIN,
    };
    let owned = match known.iter().flatten().next() {
        Some(topic) if context.is_foreign(by.producer.id) => {
            check_taken_over(shard, context, (request.transactional_id, by.producer), topic).await
        }
        _ => Ok(()),
    };
    let answered = match owned {
        _ if commit.topics.is_empty() => Ok(Vec::new()),
        _ if commit.group.is_empty() => Err(ErrorCode::InvalidGroupId),
        Err(code) => Err(unconfirmed(code)),
        Ok(()) => match commit_in_transaction(shard, by, commit).await {
            Ok(Reply::OffsetsCommitted(outcomes)) => outcomes.map_err(of_group),
            Ok(_) => unreachable!("a reply is of its request's kind"),
            Err(code) => Err(code),
        },
    };
    let version = context.version;
    let answered = answered.map_err(|code| code_for(code, version));
    let mut answered = answered.map(|all| codes(all).map(|code| code_for(code, version)));
    let topics = request.topics.iter().zip(&known).map(|(topic, known)| {
        let partitions = topic.partitions.iter().map(|one| {
            let error_code = match (check_partition(known, one.partition_index), &mut answered) {
                (Err(code), _) => code,
                (_, Err(code)) => *code,
                (_, Ok(codes)) => codes.next().expect("one for each"),
            };
            TxnOffsetCommitResponsePartition { partition_index: one.partition_index, error_code }
        });
        TxnOffsetCommitResponseTopic {
            name: Cow::Borrowed(topic.name),
            topic_id: topic.topic_id,
            partitions: partitions.collect(),
        }
    });
    Ok(context.encode(&TxnOffsetCommitResponse { topics: topics.collect(), ..Default::default() }))
}

/// Maps an error to a code that clients of this version know (Kafka's
/// `KafkaApis.handleTxnOffsetCommitRequest` and
/// `OffsetMetadataManager.validateTransactionalOffsetCommit`).
fn code_for(code: ErrorCode, version: i16) -> ErrorCode {
    match code {
        ErrorCode::GroupIdNotFound | ErrorCode::StaleMemberEpoch if version < BY_ID => {
            ErrorCode::IllegalGeneration
        }
        ErrorCode::TransactionAbortable if version < ABORTABLE_VERSION_MIN => {
            ErrorCode::InvalidTxnState
        }
        ErrorCode::CoordinatorLoadInProgress if version < LOADING_VERSION_MIN => {
            ErrorCode::CoordinatorNotAvailable
        }
        code => code,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_are_told_in_words_that_they_know() {
        let told = |code| [1, 3, 5, 6].map(|version| code_for(code, version));
        let (stale, old) = (ErrorCode::StaleMemberEpoch, ErrorCode::IllegalGeneration);
        assert_eq!(told(stale), [old, old, old, stale]);
        let (abortable, state) = (ErrorCode::TransactionAbortable, ErrorCode::InvalidTxnState);
        assert_eq!(told(abortable), [state, state, abortable, abortable]);
        let (loading, nobody) =
            (ErrorCode::CoordinatorLoadInProgress, ErrorCode::CoordinatorNotAvailable);
        assert_eq!(told(loading), [nobody, loading, loading, loading]);
    }
}
