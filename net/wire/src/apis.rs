//! The table of supported APIs. ApiVersions returns it, request headers are checked against it, and
//! `docs/apis.md` lists it. Every API in the table works. Clients have no others but the [`EXTENSIONS`].
//!
//! Ranges are Kafka 4.4's. Clients depend on them in ways that are easy to break: librdkafka up to
//! 2.11.0 enables features by testing for exact *single* versions (Produce 3, Fetch 4, ListOffsets
//! 1, FindCoordinator 0 …), kafka-python guesses the broker's release from them, and kafkajs fails
//! if a key it needs is missing. So neither a minimum nor a maximum is ours to move.

/// One API.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Api {
    /// Kafka's number for the API.
    pub key: i16,
    /// Kafka's name for the API.
    pub name: &'static str,
    /// First version that ApiVersions advertises.
    pub advertised_min: i16,
    /// First version that is accepted. Differs for Produce only: librdkafka up to 2.11.0 turns
    /// compression off unless version 0 is advertised (KAFKA-18659), although it never sends it.
    pub version_min: i16,
    /// Last version that is advertised and accepted.
    pub version_max: i16,
    /// First version with compact lengths and tagged fields (KIP-482).
    pub flexible_min: i16,
    /// A one-sentence description of the API on this broker.
    pub about: &'static str,
    /// How the pipeline treats the handler.
    pub handling: Handling,
}

/// How the pipeline treats the handler of an API.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Handling {
    /// The handler needs nothing special.
    Plain,
    /// The handler may gather much more than the request holds. It waits for a permit, and the
    /// pipeline reserves memory first.
    Gathers,
    /// The handler asks the controller. It waits for a permit.
    Decides,
    /// The response depends on other clients. The pipeline drops the handler when its client hangs up.
    Waits,
}

impl Api {
    /// Whether requests of this version are understood.
    pub const fn accepts(&self, version: i16) -> bool {
        self.version_min <= version && version <= self.version_max
    }

    /// Which request header precedes requests of this version; any version may be asked for.
    pub const fn request_header_version(&self, version: i16) -> i16 {
        if version >= self.flexible_min { 2 } else { 1 }
    }
}

/// Key of ApiVersions, the API that must be answered in whatever version it is asked.
pub const API_VERSIONS: i16 = 18;

/// The API with this key, if it is served here.
pub fn lookup(key: i16) -> Option<&'static Api> {
    position(key).map(|at| &APIS[at])
}

/// Its position in [`APIS`].
#[inline]
pub fn position(key: i16) -> Option<usize> {
    static POSITIONS: [u8; 128] = {
        let (mut positions, mut at) = ([u8::MAX; 128], 0);
        while at < APIS.len() {
            positions[APIS[at].key as usize] = at as u8;
            at += 1;
        }
        positions
    };
    POSITIONS.get(usize::try_from(key).ok()?).filter(|at| **at != u8::MAX).map(|&at| at.into())
}

/// The extension with this key.
pub fn lookup_extension(key: i16) -> Option<&'static Api> {
    EXTENSIONS.iter().find(|api| api.key == key)
}

/// First key of the private APIs, far above Kafka's.
pub const PRIVATE_KEY_MIN: i16 = 10_000;

/// The private API with this key. Only for requests on a peer listener, never on a client listener.
pub fn lookup_private(key: i16) -> Option<&'static Api> {
    PRIVATE.binary_search_by_key(&key, |api| api.key).ok().map(|i| &PRIVATE[i])
}

macro_rules! apis {
    ($(#[$meta:meta])* $table:ident:
        $($key:literal $name:ident $min:literal..=$max:literal flexible $flexible:literal
        $(advertise $advertised:literal)? $(, $handling:ident)?: $about:literal)*) => {
        $(#[$meta])*
        pub static $table: &[Api] = &[$(Api {
            key: $key,
            name: stringify!($name),
            advertised_min: [$($advertised,)? $min][0],
            version_min: $min,
            version_max: $max,
            flexible_min: $flexible,
            handling: [$(Handling::$handling,)? Handling::Plain][0],
            about: $about,
        }),*];
    };
}

apis! {
    /// All supported APIs, by key.
    APIS:
    0 Produce 3..=13 flexible 9 advertise 0:
        "Appends record batches, one set per partition, and responds once the acks are satisfied."
    1 Fetch 4..=18 flexible 12:
        "Reads record batches; waits for new ones; keeps incremental sessions (KIP-227)."
    2 ListOffsets 1..=11 flexible 6, Gathers:
        "Finds offsets: earliest, latest, by timestamp, of the largest timestamp."
    3 Metadata 0..=13 flexible 9:
        "Returns brokers, topics, partitions and their leaders; may create a topic."
    8 OffsetCommit 2..=10 flexible 8:
        "Commits the offsets of a consumer group."
    9 OffsetFetch 1..=10 flexible 6, Gathers:
        "Returns the committed offsets of consumer groups."
    10 FindCoordinator 0..=6 flexible 3:
        "Finds the broker that coordinates a group or a transactional id."
    11 JoinGroup 0..=9 flexible 6, Waits:
        "Adds a consumer to a group and to its next generation."
    12 Heartbeat 0..=4 flexible 4:
        "Keeps a group member alive and notifies it of rebalances."
    13 LeaveGroup 0..=5 flexible 4:
        "Lets members leave a group."
    14 SyncGroup 0..=5 flexible 4, Waits:
        "Delivers the leader's assignments to the members of a group."
    15 DescribeGroups 0..=6 flexible 5, Gathers:
        "Describes groups with their members and assignments."
    16 ListGroups 0..=5 flexible 3, Gathers:
        "Lists the groups that this broker coordinates."
    17 SaslHandshake 0..=1 flexible 32_767:
        "Chooses the SASL mechanism of a connection."
    18 ApiVersions 0..=5 flexible 3:
        "Lists supported APIs and versions; checks that the client reached the intended broker."
    19 CreateTopics 2..=7 flexible 5, Decides:
        "Creates topics."
    20 DeleteTopics 1..=6 flexible 4, Decides:
        "Deletes topics, by name or id."
    21 DeleteRecords 0..=2 flexible 2:
        "Deletes the records of partitions below an offset."
    22 InitProducerId 0..=5 flexible 2:
        "Hands out the identity of an idempotent or transactional producer."
    23 OffsetForLeaderEpoch 2..=4 flexible 4, Gathers:
        "Returns the end offset of a leader epoch, so that a reader can detect a truncated log."
    24 AddPartitionsToTxn 0..=5 flexible 3:
        "Adds partitions to a transaction."
    25 AddOffsetsToTxn 0..=4 flexible 3:
        "Adds the offsets of a group to a transaction."
    26 EndTxn 0..=5 flexible 3:
        "Commits or aborts a transaction."
    27 WriteTxnMarkers 1..=2 flexible 1:
        "Writes commit or abort markers to partitions."
    28 TxnOffsetCommit 0..=6 flexible 3:
        "Commits the offsets of a group as part of a transaction."
    29 DescribeAcls 1..=3 flexible 2, Gathers:
        "Lists the ACLs that a filter selects."
    30 CreateAcls 1..=3 flexible 2, Decides:
        "Creates ACLs."
    31 DeleteAcls 1..=3 flexible 2, Decides:
        "Deletes the ACLs that filters select."
    32 DescribeConfigs 1..=4 flexible 4, Gathers:
        "Returns the configuration of topics, groups and brokers, with source and documentation."
    33 AlterConfigs 0..=2 flexible 2, Decides:
        "Replaces the whole configuration of topics, groups and brokers."
    34 AlterReplicaLogDirs 1..=2 flexible 2:
        "Moves replicas to other log directories of this broker."
    35 DescribeLogDirs 1..=5 flexible 2, Gathers:
        "Lists log directories and the size of each partition in them."
    36 SaslAuthenticate 0..=2 flexible 2:
        "Authenticates a client, and again before its session expires (KIP-368)."
    37 CreatePartitions 0..=3 flexible 2, Decides:
        "Adds partitions to topics."
    38 CreateDelegationToken 1..=3 flexible 2, Decides:
        "Creates a token with which a client logs in as its owner (KIP-48)."
    39 RenewDelegationToken 1..=2 flexible 2, Decides:
        "Extends the life of a delegation token."
    40 ExpireDelegationToken 1..=2 flexible 2, Decides:
        "Shortens or ends the life of a delegation token."
    41 DescribeDelegationToken 1..=3 flexible 2, Gathers:
        "Lists the delegation tokens that the client may see."
    42 DeleteGroups 0..=3 flexible 2:
        "Deletes groups without members, and their committed offsets."
    43 ElectLeaders 0..=2 flexible 2, Decides:
        "Runs preferred or unclean leader elections."
    44 IncrementalAlterConfigs 0..=1 flexible 1, Decides:
        "Changes single entries of the configuration of topics, groups and brokers."
    45 AlterPartitionReassignments 0..=1 flexible 0, Decides:
        "Moves partitions to other replicas, or stops such a move."
    46 ListPartitionReassignments 0..=0 flexible 0, Gathers:
        "Lists the reassignments in progress."
    47 OffsetDelete 0..=0 flexible 32_767:
        "Deletes a group's offsets for partitions that it does not consume."
    48 DescribeClientQuotas 0..=1 flexible 1, Gathers:
        "Lists the quotas of users, client ids and addresses."
    49 AlterClientQuotas 0..=1 flexible 1, Decides:
        "Sets and removes quotas."
    50 DescribeUserScramCredentials 0..=0 flexible 0, Gathers:
        "Lists SCRAM users and their mechanisms."
    51 AlterUserScramCredentials 0..=0 flexible 0, Decides:
        "Sets and deletes SCRAM credentials."
    55 DescribeQuorum 0..=2 flexible 0, Gathers:
        "Describes the members of the metadata quorum and their progress."
    57 UpdateFeatures 0..=2 flexible 0, Decides:
        "Raises or lowers the cluster's feature levels."
    60 DescribeCluster 0..=2 flexible 0:
        "Returns the cluster's id, controller and brokers."
    61 DescribeProducers 0..=0 flexible 0, Gathers:
        "Lists the producers that are known to partitions."
    64 UnregisterBroker 0..=0 flexible 0, Decides:
        "Removes a permanently stopped broker from the cluster."
    65 DescribeTransactions 0..=0 flexible 0, Gathers:
        "Returns the state of transactions."
    66 ListTransactions 0..=2 flexible 0, Gathers:
        "Lists the transactions that this broker coordinates."
    68 ConsumerGroupHeartbeat 0..=1 flexible 0:
        "Keeps a consumer group member alive, takes its subscription and returns its assignment."
    69 ConsumerGroupDescribe 0..=1 flexible 0, Gathers:
        "Describes consumer groups, their members, and current and target assignments."
    74 ListConfigResources 0..=1 flexible 0, Gathers:
        "Lists the resources that have a configuration."
    75 DescribeTopicPartitions 0..=0 flexible 0:
        "Describes topics and their partitions, page by page."
    76 ShareGroupHeartbeat 1..=1 flexible 0:
        "Keeps a share group member alive, takes its subscription and returns its assignment."
    77 ShareGroupDescribe 1..=1 flexible 0, Gathers:
        "Describes share groups, their members and assignments."
    78 ShareFetch 1..=2 flexible 0, Waits:
        "Acquires records for a share group member, waits for new ones, and acknowledges earlier ones."
    79 ShareAcknowledge 1..=2 flexible 0:
        "Accepts, releases or rejects acquired records, or renews their locks."
    88 StreamsGroupHeartbeat 0..=1 flexible 0:
        "Keeps a streams group member alive, takes its topology, creates its internal topics and returns its tasks."
    89 StreamsGroupDescribe 0..=1 flexible 0, Gathers:
        "Describes streams groups, their topologies, members and tasks."
    90 DescribeShareGroupOffsets 0..=1 flexible 0, Gathers:
        "Returns the start offsets and the lag of share groups."
    91 AlterShareGroupOffsets 0..=0 flexible 0:
        "Sets the start offsets of a share group without members."
    92 DeleteShareGroupOffsets 0..=0 flexible 0:
        "Deletes the state that a share group without members has for topics."
}

apis! {
    /// The APIs that nodes of a cluster use beyond Kafka's protocol, by key. They exist only on
    /// peer listeners and never appear in an ApiVersions response. Clients must not reach them
    /// (CVE-2018-1288 shows the risk).
    PRIVATE:
    10_000 Quorum 0..=0 flexible 0:
        "Carries a message of the metadata quorum between controllers."
    10_001 Control 0..=0 flexible 0:
        "Asks the active controller to decide something."
    10_002 MetadataFetch 0..=0 flexible 0:
        "Fetches committed metadata for a broker without a vote."
    10_003 QuorumChange 0..=0 flexible 0:
        "Changes the voters of the metadata quorum."
    10_004 ShareStore 0..=0 flexible 0:
        "Opens and saves the windows of a share group at its coordinator."
    10_005 ShareInspect 0..=0 flexible 0:
        "Returns the present state of a share group's windows on a leader."
    10_006 DeadLetters 0..=0 flexible 0:
        "Appends a share group's dead letters to a topic that accepts them."
    10_007 ReadReplica 0..=0 flexible 0:
        "Returns batches of any replica, for the repair of a damaged range in another."
    10_008 Lifeline 0..=0 flexible 0:
        "Marks a connection to a controller as one that ends only with the caller's process."
}

apis! {
    /// The APIs of Ringbolt's own tools, by key. They are authorized like Kafka's, and are not advertised: a client
    /// knows from a feature that the broker has them.
    EXTENSIONS:
    10_100 DescribeLinks 0..=0 flexible 0, Gathers:
        "Describes the links to other clusters, and this broker's mirror partitions."
    10_101 AlterLink 0..=0 flexible 0, Decides:
        "Changes a link or its mirror topics."
    10_102 DescribeHealth 0..=0 flexible 0, Gathers:
        "Describes this broker's stalled disks, damaged replicas and scrubs."
    10_103 StartScrub 0..=0 flexible 0:
        "Begins a scrub of this broker's log directories."
    10_104 ListStoredTopics 0..=0 flexible 0, Waits:
        "Lists the topics that can be restored from this broker's bucket."
    10_105 RestoreTopic 0..=0 flexible 0, Waits:
        "Creates a topic from its records in the bucket."
    10_106 CleanBucket 0..=0 flexible 0, Waits:
        "Deletes the objects in the bucket that no living topic needs."
    10_107 DescribeTop 0..=0 flexible 0, Gathers:
        "Describes this broker's busiest clients and partitions, and its slowest requests."
    10_110 ClearFindings 0..=0 flexible 0, Gathers:
        "Accepts losses of records on this broker, and discards its unused copies."
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_is_sorted_and_finds_its_own() {
        assert!(APIS.windows(2).all(|pair| pair[0].key < pair[1].key));
        for api in APIS {
            assert_eq!(lookup(api.key), Some(api));
            assert!(api.advertised_min <= api.version_min && api.version_min <= api.version_max);
        }
        assert!(PRIVATE.windows(2).all(|pair| pair[0].key < pair[1].key));
        for api in PRIVATE {
            assert!(api.key >= PRIVATE_KEY_MIN);
            assert_eq!((lookup(api.key), lookup_private(api.key)), (None, Some(api)));
        }
        assert_eq!(lookup_private(3), None);
        assert_eq!(lookup(4), None);
        assert_eq!(lookup(-1), None);
        assert_eq!(lookup(i16::MAX), None);
    }

    /// Key, advertised minimum, maximum and first flexible version in Kafka 4.4 (`*Request.json`),
    /// of every API that is served, written down a second time.
    const KAFKA: &[(i16, i16, i16, i16)] = &[
        (0, 0, 13, 9),
        (1, 4, 18, 12),
        (2, 1, 11, 6),
        (3, 0, 13, 9),
        (8, 2, 10, 8),
        (9, 1, 10, 6),
        (10, 0, 6, 3),
        (11, 0, 9, 6),
        (12, 0, 4, 4),
        (13, 0, 5, 4),
        (14, 0, 5, 4),
        (15, 0, 6, 5),
        (16, 0, 5, 3),
        (17, 0, 1, 32_767),
        (18, 0, 5, 3),
        (19, 2, 7, 5),
        (20, 1, 6, 4),
        (21, 0, 2, 2),
        (22, 0, 5, 2),
        (23, 2, 4, 4),
        (24, 0, 5, 3),
        (25, 0, 4, 3),
        (26, 0, 5, 3),
        (27, 1, 2, 1),
        (28, 0, 6, 3),
        (29, 1, 3, 2),
        (30, 1, 3, 2),
        (31, 1, 3, 2),
        (32, 1, 4, 4),
        (33, 0, 2, 2),
        (34, 1, 2, 2),
        (35, 1, 5, 2),
        (36, 0, 2, 2),
        (37, 0, 3, 2),
        (38, 1, 3, 2),
        (39, 1, 2, 2),
        (40, 1, 2, 2),
        (41, 1, 3, 2),
        (42, 0, 3, 2),
        (43, 0, 2, 2),
        (44, 0, 1, 1),
        (45, 0, 1, 0),
        (46, 0, 0, 0),
        (47, 0, 0, 32_767),
        (48, 0, 1, 1),
        (49, 0, 1, 1),
        (50, 0, 0, 0),
        (51, 0, 0, 0),
        (55, 0, 2, 0),
        (57, 0, 2, 0),
        (60, 0, 2, 0),
        (61, 0, 0, 0),
        (64, 0, 0, 0),
        (65, 0, 0, 0),
        (66, 0, 2, 0),
        (68, 0, 1, 0),
        (69, 0, 1, 0),
        (74, 0, 1, 0),
        (75, 0, 0, 0),
        (76, 1, 1, 0),
        (77, 1, 1, 0),
        (78, 1, 2, 0),
        (79, 1, 2, 0),
        (88, 0, 1, 0),
        (89, 0, 1, 0),
        (90, 0, 1, 0),
        (91, 0, 0, 0),
        (92, 0, 0, 0),
    ];

    #[test]
    fn ranges_are_those_of_kafka() {
        let of = |api: &Api| (api.key, api.advertised_min, api.version_max, api.flexible_min);
        for &wanted in KAFKA {
            assert_eq!(lookup(wanted.0).map(of), Some(wanted));
        }
    }

    #[test]
    fn single_versions_that_clients_test_for_are_advertised() {
        // librdkafka up to 2.11.0, `rdkafka_feature.c`.
        for (key, version) in [(0, 3), (1, 4), (0, 7), (1, 10), (10, 0), (2, 1), (22, 0), (18, 0)] {
            let api = lookup(key).expect("served");
            assert!((api.advertised_min..=api.version_max).contains(&version), "{}", api.name);
        }
        let produce = lookup(0).expect("served");
        assert_eq!(produce.advertised_min, 0, "KAFKA-18659");
        assert!(!produce.accepts(2));
    }
}
