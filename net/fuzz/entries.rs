//! Entry points for the fuzzer and the tests: every decoder behind one function of bytes.
//!
//! The first byte chooses the message, the second its version, the rest is the body; so each input
//! is understood by exactly one decoder. This file belongs to `net/fuzz` and is included by
//! `net/tests/wire/bounds.rs`.

use wire::add_offsets_to_txn::{AddOffsetsToTxnRequest, AddOffsetsToTxnResponse};
use wire::add_partitions_to_txn::{AddPartitionsToTxnRequest, AddPartitionsToTxnResponse};
use wire::alter_acls::{
    CreateAclsRequest, CreateAclsResponse, DeleteAclsRequest, DeleteAclsResponse,
};
use wire::alter_configs::*;
use wire::alter_partition_reassignments::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse,
};
use wire::alter_replica_log_dirs::{AlterReplicaLogDirsRequest, AlterReplicaLogDirsResponse};
use wire::api_versions::*;
use wire::client_quotas::{
    AlterClientQuotasRequest, AlterClientQuotasResponse, DescribeClientQuotasRequest,
    DescribeClientQuotasResponse,
};
use wire::consumer_group_describe::{ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse};
use wire::consumer_group_heartbeat::{
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse,
};
use wire::control::{ControlRequest, ControlResponse};
use wire::create_partitions::{CreatePartitionsRequest, CreatePartitionsResponse};
use wire::create_topics::{CreateTopicsRequest, CreateTopicsResponse};
use wire::delegation_tokens::{
    CreateDelegationTokenRequest, CreateDelegationTokenResponse, DescribeDelegationTokenRequest,
    DescribeDelegationTokenResponse, ExpireDelegationTokenRequest, ExpireDelegationTokenResponse,
    RenewDelegationTokenRequest, RenewDelegationTokenResponse,
};
use wire::delete_groups::{DeleteGroupsRequest, DeleteGroupsResponse};
use wire::delete_records::{DeleteRecordsRequest, DeleteRecordsResponse};
use wire::delete_topics::{DeleteTopicsRequest, DeleteTopicsResponse};
use wire::describe_acls::{DescribeAclsRequest, DescribeAclsResponse};
use wire::describe_cluster::{DescribeClusterRequest, DescribeClusterResponse};
use wire::describe_configs::{DescribeConfigsRequest, DescribeConfigsResponse};
use wire::describe_groups::{DescribeGroupsRequest, DescribeGroupsResponse};
use wire::describe_log_dirs::{DescribeLogDirsRequest, DescribeLogDirsResponse};
use wire::describe_producers::{DescribeProducersRequest, DescribeProducersResponse};
use wire::describe_quorum::{DescribeQuorumRequest, DescribeQuorumResponse};
use wire::describe_topic_partitions::{
    DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse,
};
use wire::describe_transactions::{DescribeTransactionsRequest, DescribeTransactionsResponse};
use wire::elect_leaders::{ElectLeadersRequest, ElectLeadersResponse};
use wire::end_txn::{EndTxnRequest, EndTxnResponse};
use wire::fetch::{FetchRequest, FetchResponse};
use wire::find_coordinator::{FindCoordinatorRequest, FindCoordinatorResponse};
use wire::health::{
    ClearFindingsRequest, ClearFindingsResponse, DescribeHealthRequest, DescribeHealthResponse,
    ReadReplicaRequest, ReadReplicaResponse, StartScrubRequest, StartScrubResponse,
};
use wire::heartbeat::{HeartbeatRequest, HeartbeatResponse};
use wire::init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};
use wire::join_group::{JoinGroupRequest, JoinGroupResponse};
use wire::leave_group::{LeaveGroupRequest, LeaveGroupResponse};
use wire::lifeline::{LifelineRequest, LifelineResponse};
use wire::links::{
    AlterLinkRequest, AlterLinkResponse, DescribeLinksRequest, DescribeLinksResponse,
};
use wire::list_config_resources::{ListConfigResourcesRequest, ListConfigResourcesResponse};
use wire::list_groups::{ListGroupsRequest, ListGroupsResponse};
use wire::list_offsets::{ListOffsetsRequest, ListOffsetsResponse};
use wire::list_partition_reassignments::{
    ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse,
};
use wire::list_transactions::{ListTransactionsRequest, ListTransactionsResponse};
use wire::metadata::{MetadataRequest, MetadataResponse};
use wire::metadata_fetch::{MetadataFetchRequest, MetadataFetchResponse};
use wire::offset_commit::{OffsetCommitRequest, OffsetCommitResponse};
use wire::offset_delete::{OffsetDeleteRequest, OffsetDeleteResponse};
use wire::offset_fetch::{OffsetFetchRequest, OffsetFetchResponse};
use wire::offset_for_leader_epoch::{OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse};
use wire::produce::{ProduceRequest, ProduceResponse};
use wire::quorum::{QuorumRequest, QuorumResponse};
use wire::quorum_change::{QuorumChangeRequest, QuorumChangeResponse};
use wire::restore::{
    CleanBucketRequest, CleanBucketResponse, ListStoredTopicsRequest, ListStoredTopicsResponse,
    RestoreTopicRequest, RestoreTopicResponse,
};
use wire::sasl::{
    SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest, SaslHandshakeResponse,
};
use wire::scram_credentials::{
    AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse,
    DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse,
};
use wire::share_fetch::{
    ShareAcknowledgeRequest, ShareAcknowledgeResponse, ShareFetchRequest, ShareFetchResponse,
};
use wire::share_group_describe::{ShareGroupDescribeRequest, ShareGroupDescribeResponse};
use wire::share_group_heartbeat::{ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse};
use wire::share_group_offsets::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse, DeleteShareGroupOffsetsRequest,
    DeleteShareGroupOffsetsResponse, DescribeShareGroupOffsetsRequest,
    DescribeShareGroupOffsetsResponse,
};
use wire::share_peers::{
    DeadLettersRequest, DeadLettersResponse, ShareInspectRequest, ShareInspectResponse,
    ShareStoreRequest, ShareStoreResponse,
};
use wire::streams_group_describe::{StreamsGroupDescribeRequest, StreamsGroupDescribeResponse};
use wire::streams_group_heartbeat::{StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse};
use wire::sync_group::{SyncGroupRequest, SyncGroupResponse};
use wire::top::{DescribeTopRequest, DescribeTopResponse};
use wire::txn_offset_commit::{TxnOffsetCommitRequest, TxnOffsetCommitResponse};
use wire::unregister_broker::{UnregisterBrokerRequest, UnregisterBrokerResponse};
use wire::update_features::{UpdateFeaturesRequest, UpdateFeaturesResponse};
use wire::write_txn_markers::{WriteTxnMarkersRequest, WriteTxnMarkersResponse};
use wire::{
    DecodeError, Field, Measure, Message, Reader, Request, RequestHeader, Shape, Version, Writer,
    encode_request, encode_response,
};

/// A message that was decoded: how it is encoded, and what it looks like in debug output.
pub type Checked = Result<(Vec<u8>, String), DecodeError>;

/// One message and what can be done with bytes that claim to be it.
pub struct Entry {
    /// Its name.
    pub name: &'static str,
    /// Kafka's number of its API.
    pub key: i16,
    /// First version.
    pub min: i16,
    /// Last version.
    pub max: i16,
    /// First flexible version.
    pub flexible: i16,
    /// Its structure.
    pub shape: Shape,
    /// Decodes a body and walks over all of it, without keeping anything.
    pub walk: fn(&[u8], i16) -> Result<usize, DecodeError>,
    /// Decodes a body; if that works, encodes it, decodes that, and compares.
    pub check: fn(&[u8], i16) -> Checked,
    /// Decodes a body and encodes it as a frame with [`CORRELATION_ID`] and [`CLIENT_ID`].
    pub frame: fn(&[u8], i16) -> Result<Vec<u8>, DecodeError>,
}

/// The correlation id of every frame built here.
pub const CORRELATION_ID: i32 = 0x0102_0304;
/// The client id of every request frame built here.
pub const CLIENT_ID: &str = "me";

impl Entry {
    /// A version of this message.
    pub fn version(&self, number: i16) -> Version {
        assert!((self.min..=self.max).contains(&number));
        Version { number, flexible: number >= self.flexible }
    }
}

fn decode<'a, M: Message<'a>>(
    bytes: &'a [u8],
    number: i16,
) -> Result<(M, Version, usize), DecodeError> {
    let version = M::version(number).expect("callers choose a version of the message");
    let mut reader = Reader::new(bytes);
    let message = M::read(&mut reader, version)?;
    Ok((message, version, reader.position()))
}

fn walk<'a, M: Message<'a>>(bytes: &'a [u8], number: i16) -> Result<usize, DecodeError> {
    let (message, version, used) = decode::<M>(bytes, number)?;
    let mut measure = Measure::default();
    message.write(&mut measure, version);
    // Encoding drops unknown tagged fields and known ones that say the default; nothing is added
    // beyond a longer way to write a varint or two.
    assert!(measure.total <= used, "{} bytes from {used}", measure.total);
    Ok(used)
}

fn write<'a, M: Message<'a>>(message: &M, version: Version) -> Vec<u8> {
    let (mut measure, mut writer) = (Measure::default(), Writer::default());
    message.write(&mut measure, version);
    message.write(&mut writer, version);
    assert_eq!(measure.total, writer.bytes.len(), "measured what was written");
    assert!(writer.cuts.is_empty(), "decoded records are here");
    writer.bytes
}

fn request_frame<'a>(message: &impl Request<'a>, number: i16) -> Vec<u8> {
    encode_request(message, number, CORRELATION_ID, Some(CLIENT_ID)).into_bytes()
}

fn response_frame<'a>(message: &impl Message<'a>, number: i16) -> Vec<u8> {
    encode_response(message, number, CORRELATION_ID).into_bytes()
}

macro_rules! entries {
    ($(#[$meta:meta])* $list:ident, $frame:ident: $($name:ident $(<$life:lifetime>)?),* $(,)?) => {
        $(#[$meta])*
        pub static $list: &[Entry] = &[$(Entry {
            name: stringify!($name),
            key: $name::KEY,
            min: $name::VERSION_MIN,
            max: $name::VERSION_MAX,
            flexible: $name::FLEXIBLE_MIN,
            shape: $name::SHAPE,
            walk: |bytes, number| walk::<$name $(<$life>)?>(bytes, number),
            check: |bytes, number| {
                let (message, version, _) = decode::<$name $(<$life>)?>(bytes, number)?;
                let encoded = write(&message, version);
                let (again, _, used) =
                    decode::<$name $(<$life>)?>(&encoded, number).expect("our own encoding");
                assert_eq!(used, encoded.len());
                let (text, again_text) = (format!("{message:?}"), format!("{again:?}"));
                assert_eq!(text, again_text);
                assert_eq!(encoded, write(&again, version));
                Ok((encoded, text))
            },
            frame: |bytes, number| {
                let (message, _, _) = decode::<$name $(<$life>)?>(bytes, number)?;
                Ok($frame(&message, number))
            },
        }),*];
    };
}

entries! {
    /// All requests.
    REQUESTS, request_frame:
        ProduceRequest<'_>, FetchRequest<'_>, ListOffsetsRequest<'_>, MetadataRequest<'_>,
        OffsetCommitRequest<'_>, OffsetFetchRequest<'_>, FindCoordinatorRequest<'_>,
        JoinGroupRequest<'_>, HeartbeatRequest<'_>, LeaveGroupRequest<'_>, SyncGroupRequest<'_>,
        DescribeGroupsRequest<'_>, ListGroupsRequest<'_>, SaslHandshakeRequest<'_>,
        ApiVersionsRequest<'_>, CreateTopicsRequest<'_>, DeleteTopicsRequest<'_>,
        DeleteRecordsRequest<'_>, InitProducerIdRequest<'_>, OffsetForLeaderEpochRequest<'_>,
        AddPartitionsToTxnRequest<'_>, AddOffsetsToTxnRequest<'_>, EndTxnRequest<'_>,
        WriteTxnMarkersRequest<'_>, TxnOffsetCommitRequest<'_>, DescribeAclsRequest<'_>,
        CreateAclsRequest<'_>, DeleteAclsRequest<'_>, DescribeConfigsRequest<'_>,
        AlterConfigsRequest<'_>, AlterReplicaLogDirsRequest<'_>, DescribeLogDirsRequest<'_>,
        SaslAuthenticateRequest<'_>, CreatePartitionsRequest<'_>, CreateDelegationTokenRequest<'_>,
        RenewDelegationTokenRequest<'_>, ExpireDelegationTokenRequest<'_>,
        DescribeDelegationTokenRequest<'_>, DeleteGroupsRequest<'_>, ElectLeadersRequest<'_>,
        IncrementalAlterConfigsRequest<'_>, AlterPartitionReassignmentsRequest<'_>,
        ListPartitionReassignmentsRequest<'_>, OffsetDeleteRequest<'_>,
        DescribeClientQuotasRequest<'_>, AlterClientQuotasRequest<'_>,
        DescribeUserScramCredentialsRequest<'_>, AlterUserScramCredentialsRequest<'_>,
        DescribeQuorumRequest<'_>, UpdateFeaturesRequest<'_>, DescribeClusterRequest,
        DescribeProducersRequest<'_>, UnregisterBrokerRequest, DescribeTransactionsRequest<'_>,
        ListTransactionsRequest<'_>, ConsumerGroupHeartbeatRequest<'_>,
        ConsumerGroupDescribeRequest<'_>, ListConfigResourcesRequest<'_>,
        DescribeTopicPartitionsRequest<'_>,
        ShareGroupHeartbeatRequest<'_>, ShareGroupDescribeRequest<'_>,
        ShareFetchRequest<'_>, ShareAcknowledgeRequest<'_>,
        StreamsGroupHeartbeatRequest<'_>, StreamsGroupDescribeRequest<'_>,
        DescribeShareGroupOffsetsRequest<'_>, AlterShareGroupOffsetsRequest<'_>,
        DeleteShareGroupOffsetsRequest<'_>, QuorumRequest<'_>, ControlRequest<'_>,
        MetadataFetchRequest, QuorumChangeRequest<'_>,
        ShareStoreRequest<'_>, ShareInspectRequest<'_>, DeadLettersRequest<'_>, ReadReplicaRequest,
        LifelineRequest, DescribeLinksRequest, AlterLinkRequest<'_>, DescribeHealthRequest<'_>, StartScrubRequest,
        ListStoredTopicsRequest<'_>, RestoreTopicRequest<'_>, CleanBucketRequest<'_>,
        DescribeTopRequest, ClearFindingsRequest<'_>,
}

entries! {
    /// All responses, in the order of their requests.
    RESPONSES, response_frame:
        ProduceResponse<'_>, FetchResponse<'_>, ListOffsetsResponse<'_>, MetadataResponse<'_>,
        OffsetCommitResponse<'_>, OffsetFetchResponse<'_>, FindCoordinatorResponse<'_>,
        JoinGroupResponse<'_>, HeartbeatResponse, LeaveGroupResponse<'_>, SyncGroupResponse<'_>,
        DescribeGroupsResponse<'_>, ListGroupsResponse<'_>, SaslHandshakeResponse<'_>,
        ApiVersionsResponse<'_>, CreateTopicsResponse<'_>, DeleteTopicsResponse<'_>,
        DeleteRecordsResponse<'_>, InitProducerIdResponse, OffsetForLeaderEpochResponse<'_>,
        AddPartitionsToTxnResponse<'_>, AddOffsetsToTxnResponse, EndTxnResponse,
        WriteTxnMarkersResponse<'_>, TxnOffsetCommitResponse<'_>, DescribeAclsResponse<'_>,
        CreateAclsResponse<'_>, DeleteAclsResponse<'_>, DescribeConfigsResponse<'_>,
        AlterConfigsResponse<'_>, AlterReplicaLogDirsResponse<'_>, DescribeLogDirsResponse<'_>,
        SaslAuthenticateResponse<'_>, CreatePartitionsResponse<'_>,
        CreateDelegationTokenResponse<'_>, RenewDelegationTokenResponse,
        ExpireDelegationTokenResponse, DescribeDelegationTokenResponse<'_>,
        DeleteGroupsResponse<'_>, ElectLeadersResponse<'_>, IncrementalAlterConfigsResponse<'_>,
        AlterPartitionReassignmentsResponse<'_>, ListPartitionReassignmentsResponse<'_>,
        OffsetDeleteResponse<'_>, DescribeClientQuotasResponse<'_>, AlterClientQuotasResponse<'_>,
        DescribeUserScramCredentialsResponse<'_>, AlterUserScramCredentialsResponse<'_>,
        DescribeQuorumResponse<'_>, UpdateFeaturesResponse<'_>, DescribeClusterResponse<'_>,
        DescribeProducersResponse<'_>, UnregisterBrokerResponse<'_>,
        DescribeTransactionsResponse<'_>, ListTransactionsResponse<'_>,
        ConsumerGroupHeartbeatResponse<'_>, ConsumerGroupDescribeResponse<'_>,
        ListConfigResourcesResponse<'_>, DescribeTopicPartitionsResponse<'_>,
        ShareGroupHeartbeatResponse<'_>, ShareGroupDescribeResponse<'_>,
        ShareFetchResponse<'_>, ShareAcknowledgeResponse<'_>,
        StreamsGroupHeartbeatResponse<'_>, StreamsGroupDescribeResponse<'_>,
        DescribeShareGroupOffsetsResponse<'_>, AlterShareGroupOffsetsResponse<'_>,
        DeleteShareGroupOffsetsResponse<'_>, QuorumResponse<'_>,
        ControlResponse<'_>, MetadataFetchResponse<'_>, QuorumChangeResponse<'_>,
        ShareStoreResponse<'_>, ShareInspectResponse<'_>, DeadLettersResponse, ReadReplicaResponse<'_>,
        LifelineResponse, DescribeLinksResponse<'_>, AlterLinkResponse<'_>, DescribeHealthResponse<'_>,
        StartScrubResponse, ListStoredTopicsResponse<'_>, RestoreTopicResponse<'_>, CleanBucketResponse<'_>,
        DescribeTopResponse<'_>, ClearFindingsResponse<'_>,
}

/// Which message, in which version, the input is about, and its body.
fn chosen<'d>(
    entries: &'static [Entry],
    data: &'d [u8],
) -> Option<(&'static Entry, i16, &'d [u8])> {
    let [message, version, body @ ..] = data else { return None };
    let entry = &entries[*message as usize % entries.len()];
    Some((entry, entry.min + i16::from(*version) % (entry.max - entry.min + 1), body))
}

/// Decodes the body of a message and walks over it; this must not allocate.
pub fn walk_one(entries: &'static [Entry], data: &[u8]) {
    if let Some((entry, version, body)) = chosen(entries, data) {
        let _ = (entry.walk)(body, version);
    }
}

/// Decodes the body of a message and checks that its encoding is the same message.
pub fn check_one(entries: &'static [Entry], data: &[u8]) {
    if let Some((entry, version, body)) = chosen(entries, data) {
        let walked = (entry.walk)(body, version);
        assert_eq!(walked.is_ok(), (entry.check)(body, version).is_ok());
    }
}

/// A whole frame as it comes from a peer's socket, after its length: decodes the header (of a
/// client's request, else of a private one) and walks over the body; this must not
/// allocate. Returns the message, its version and its body, if it is answered in that version.
pub fn walk_frame(data: &[u8]) -> Option<(&'static Entry, i16, &[u8])> {
    let mut reader = Reader::new(data);
    let header = RequestHeader::decode(&mut reader).or_else(|_| {
        reader = Reader::new(data);
        RequestHeader::decode_from_peer(&mut reader)
    });
    let header = header.ok()?;
    let entry = REQUESTS.iter().find(|entry| entry.key == header.api.key);
    let entry = entry.expect("every API of the table has a request");
    if !header.api.accepts(header.version) {
        assert_eq!(header.api.key, wire::apis::API_VERSIONS, "only this may be of any version");
        return None;
    }
    let body = &data[reader.position()..];
    let _ = (entry.walk)(body, header.version);
    Some((entry, header.version, body))
}
