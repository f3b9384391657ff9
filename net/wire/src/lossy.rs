//! Rewrites a request whose strings are not UTF-8. Each invalid sequence becomes U+FFFD, as it does in Kafka.
//!
//! Decoders lend their strings from the frame, and so cannot replace anything. A broker decodes the rewritten
//! frame instead; one with valid strings never gets here.

use super::{
    DecodeError, Field, Message, Reader, RequestHeader, Shape, ShapeField, Sink, Version, Writer,
};

/// The key, the version and the correlation id stand before the client id.
const CLIENT_ID_AT: usize = 8;

macro_rules! shapes {
    ($($module:ident::$request:ident $(<$life:lifetime>)?,)*) => {
        &[$((
            <super::$module::$request $(<$life>)? as Message<'_>>::KEY,
            <super::$module::$request $(<$life>)? as Field<'_>>::SHAPE,
        )),*]
    };
}

/// The requests of clients, by key.
static SHAPES: &[(i16, Shape)] = shapes![
    produce::ProduceRequest<'_>,
    fetch::FetchRequest<'_>,
    list_offsets::ListOffsetsRequest<'_>,
    metadata::MetadataRequest<'_>,
    offset_commit::OffsetCommitRequest<'_>,
    offset_fetch::OffsetFetchRequest<'_>,
    find_coordinator::FindCoordinatorRequest<'_>,
    join_group::JoinGroupRequest<'_>,
    heartbeat::HeartbeatRequest<'_>,
    leave_group::LeaveGroupRequest<'_>,
    sync_group::SyncGroupRequest<'_>,
    describe_groups::DescribeGroupsRequest<'_>,
    list_groups::ListGroupsRequest<'_>,
    sasl::SaslHandshakeRequest<'_>,
    api_versions::ApiVersionsRequest<'_>,
    create_topics::CreateTopicsRequest<'_>,
    delete_topics::DeleteTopicsRequest<'_>,
    delete_records::DeleteRecordsRequest<'_>,
    init_producer_id::InitProducerIdRequest<'_>,
    offset_for_leader_epoch::OffsetForLeaderEpochRequest<'_>,
    add_partitions_to_txn::AddPartitionsToTxnRequest<'_>,
    add_offsets_to_txn::AddOffsetsToTxnRequest<'_>,
    end_txn::EndTxnRequest<'_>,
    write_txn_markers::WriteTxnMarkersRequest<'_>,
    txn_offset_commit::TxnOffsetCommitRequest<'_>,
    describe_acls::DescribeAclsRequest<'_>,
    alter_acls::CreateAclsRequest<'_>,
    alter_acls::DeleteAclsRequest<'_>,
    describe_configs::DescribeConfigsRequest<'_>,
    alter_configs::AlterConfigsRequest<'_>,
    alter_replica_log_dirs::AlterReplicaLogDirsRequest<'_>,
    describe_log_dirs::DescribeLogDirsRequest<'_>,
    sasl::SaslAuthenticateRequest<'_>,
    create_partitions::CreatePartitionsRequest<'_>,
    delegation_tokens::CreateDelegationTokenRequest<'_>,
    delegation_tokens::RenewDelegationTokenRequest<'_>,
    delegation_tokens::ExpireDelegationTokenRequest<'_>,
    delegation_tokens::DescribeDelegationTokenRequest<'_>,
    delete_groups::DeleteGroupsRequest<'_>,
    elect_leaders::ElectLeadersRequest<'_>,
    alter_configs::IncrementalAlterConfigsRequest<'_>,
    alter_partition_reassignments::AlterPartitionReassignmentsRequest<'_>,
    list_partition_reassignments::ListPartitionReassignmentsRequest<'_>,
    offset_delete::OffsetDeleteRequest<'_>,
    client_quotas::DescribeClientQuotasRequest<'_>,
    client_quotas::AlterClientQuotasRequest<'_>,
    scram_credentials::DescribeUserScramCredentialsRequest<'_>,
    scram_credentials::AlterUserScramCredentialsRequest<'_>,
    describe_quorum::DescribeQuorumRequest<'_>,
    update_features::UpdateFeaturesRequest<'_>,
    describe_cluster::DescribeClusterRequest,
    describe_producers::DescribeProducersRequest<'_>,
    unregister_broker::UnregisterBrokerRequest,
    describe_transactions::DescribeTransactionsRequest<'_>,
    list_transactions::ListTransactionsRequest<'_>,
    consumer_group_heartbeat::ConsumerGroupHeartbeatRequest<'_>,
    consumer_group_describe::ConsumerGroupDescribeRequest<'_>,
    list_config_resources::ListConfigResourcesRequest<'_>,
    describe_topic_partitions::DescribeTopicPartitionsRequest<'_>,
    share_group_heartbeat::ShareGroupHeartbeatRequest<'_>,
    share_group_describe::ShareGroupDescribeRequest<'_>,
    share_fetch::ShareFetchRequest<'_>,
    share_fetch::ShareAcknowledgeRequest<'_>,
    share_group_offsets::DescribeShareGroupOffsetsRequest<'_>,
    share_group_offsets::AlterShareGroupOffsetsRequest<'_>,
    share_group_offsets::DeleteShareGroupOffsetsRequest<'_>,
    streams_group_heartbeat::StreamsGroupHeartbeatRequest<'_>,
    streams_group_describe::StreamsGroupDescribeRequest<'_>,
    links::DescribeLinksRequest,
    links::AlterLinkRequest<'_>,
    health::DescribeHealthRequest<'_>,
    health::StartScrubRequest,
    restore::ListStoredTopicsRequest<'_>,
    restore::RestoreTopicRequest<'_>,
    restore::CleanBucketRequest<'_>,
    top::DescribeTopRequest,
    health::ClearFindingsRequest<'_>,
];

/// The frame with a valid client id; `None` if it has one, or is malformed.
pub fn with_valid_client_id(frame: &[u8]) -> Option<Vec<u8>> {
    let mut reader = Reader::new(frame);
    let fixed = reader.take(CLIENT_ID_AT).ok()?;
    let len = usize::try_from(reader.i16().ok()?).ok()?;
    let id = reader.take(len).ok().filter(|id| !id.is_ascii() && str::from_utf8(id).is_err())?;
    // It must not grow: that would leave a copy of a password behind.
    let mut out = Writer::default();
    out.bytes.reserve_exact(frame.len() + 2 * id.len());
    out.put(fixed);
    out.put_string(Some(&String::from_utf8_lossy(id)), false);
    out.put(&frame[reader.position()..]);
    Some(out.bytes)
}

/// The frame with valid strings in its body; `None` if it is malformed. The client id must be valid.
pub fn with_valid_body(frame: &[u8]) -> Option<Vec<u8>> {
    let mut reader = Reader::of_request(frame);
    let RequestHeader { api, version: number, .. } = RequestHeader::decode(&mut reader).ok()?;
    let (_, shape) = SHAPES.iter().find(|(key, _)| *key == api.key && api.accepts(number))?;
    let (version, mut out) =
        (Version { number, flexible: number >= api.flexible_min }, Writer::default());
    out.put(&frame[..reader.position()]);
    copy(shape, version, &mut reader, &mut out).ok()?;
    Some(out.bytes)
}

fn copy(
    shape: &Shape,
    version: Version,
    reader: &mut Reader<'_>,
    out: &mut Writer,
) -> Result<(), DecodeError> {
    let flexible = version.flexible;
    match *shape {
        Shape::Bool => out.put(reader.take(1)?),
        Shape::Int { bytes } => out.put(reader.take(bytes)?),
        Shape::ErrorCode => out.put(reader.take(2)?),
        Shape::Uuid => out.put(reader.take(16)?),
        Shape::String => {
            let text = reader.string_bytes(flexible)?.map(String::from_utf8_lossy);
            out.put_string(text.as_deref(), flexible);
        }
        Shape::Bytes | Shape::Records => {
            let start = reader.position();
            reader.bytes(flexible)?;
            out.put(reader.since(start));
        }
        Shape::Nullable { of: of @ Shape::Struct { .. } } => {
            let marker = reader.take(1)?;
            out.put(marker);
            if marker == [1] {
                copy(of, version, reader, out)?;
            }
        }
        // The length says whether it is null.
        Shape::Nullable { of } => copy(of, version, reader, out)?,
        Shape::Array { of } => {
            let count = reader.count(flexible)?;
            out.put_len(count, flexible);
            (0..count.unwrap_or(0)).try_for_each(|_| copy(of, version, reader, out))?;
        }
        Shape::Struct { fields, .. } => copy_struct(fields, version, reader, out)?,
    }
    Ok(())
}

/// Unknown tagged fields are left out, as the decoders skip them.
fn copy_struct(
    fields: &[ShapeField],
    version: Version,
    reader: &mut Reader<'_>,
    out: &mut Writer,
) -> Result<(), DecodeError> {
    let present = || fields.iter().filter(|field| (field.exists)(version.number));
    for field in present().filter(|field| field.tag.is_none()) {
        copy(field.shape, version, reader, out)?;
    }
    if !version.flexible {
        return Ok(());
    }
    let mut tagged = Vec::new();
    reader.tags(|tag, reader| {
        let Some(field) = present().find(|field| field.tag == Some(tag)) else { return Ok(false) };
        let mut value = Writer::default();
        copy(field.shape, version, reader, &mut value)?;
        tagged.push((tag, value.bytes));
        Ok(true)
    })?;
    out.put_uvarint(tagged.len() as u32);
    for (tag, value) in tagged {
        out.put_uvarint(tag);
        out.put_uvarint(value.len() as u32);
        out.put(&value);
    }
    Ok(())
}
