//! The table of limits. Warnings, metrics, `ringbolt cluster status` and `docs/limits.md` read it.

/// A limit that counts when it acts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Limit {
    /// The connections of a broker.
    Connections,
    /// Those of one address.
    ConnectionsPerIp,
    /// The memory of a shard's requests and responses.
    RequestMemory,
    /// The time for which a transfer may stand still while it holds something scarce.
    Stall,
    /// The idempotent producers of a broker.
    Producers,
    /// Those of one partition.
    PartitionProducers,
    /// The memory of groups and transactions.
    CoordinatorState,
    /// The records that one request of a group writes.
    GroupRecords,
    /// The members of a share group.
    ShareMembers,
    /// The share sessions of a broker.
    ShareSessions,
    /// The size of a decompressed batch.
    DecompressedBatch,
    /// The topics of the cluster.
    Topics,
    /// Its partitions.
    Partitions,
    /// The bytes that leaders have above their high watermarks.
    Uncommitted,
    /// The bytes that one tenant adds to the audit trail.
    AuditRate,
}

/// One row. Its texts are Markdown.
#[derive(Debug)]
pub struct Row {
    /// The limit.
    pub limit: Limit,
    /// Its name in metrics and findings.
    pub name: &'static str,
    /// The thing that it bounds.
    pub subject: &'static str,
    /// The setting that raises it.
    pub setting: Option<&'static str>,
    /// Its default, and the reason for that.
    pub default: &'static str,
    /// Its effect on a client, with the error code.
    pub effect: &'static str,
}

/// All rows, in the order of [`Limit`].
pub static LIMITS: [Row; 15] = [
    Row {
        limit: Limit::Connections,
        name: "connections",
        subject: "connections of a broker",
        setting: Some("max.connections"),
        default: "1/8 of the memory at 32 KiB each, 100 KiB with TLS; never over the file descriptors that logs leave: about 3/4 with few replicas, and 15/32 at least",
        effect: "new connections wait",
    },
    Row {
        limit: Limit::ConnectionsPerIp,
        name: "connections-per-ip",
        subject: "connections of one address",
        setting: Some("max.connections.per.ip"),
        default: "none, as in Kafka",
        effect: "new connections are closed",
    },
    Row {
        limit: Limit::RequestMemory,
        name: "request-memory",
        subject: "memory of requests and responses, per shard",
        setting: Some("shard.queued.bytes.max"),
        default: "1/16 of the memory per shard; 8 MiB to 1 GiB",
        effect: "large requests arrive one at a time, and Fetch responses shrink",
    },
    Row {
        limit: Limit::Stall,
        name: "stall",
        subject: "time without progress in a request or response that holds scarce memory or a deleted segment",
        setting: Some("connections.max.stall.ms"),
        default: "30 s, after which clients give a request up",
        effect: "the connection is closed",
    },
    Row {
        limit: Limit::Producers,
        name: "producers",
        subject: "idempotent producers of a broker, counted once for each replica that they wrote to",
        setting: Some("shard.producers.max"),
        default: "1/16 of the memory: about 200,000 per GiB",
        effect: "new producers get `POLICY_VIOLATION` until others expire",
    },
    Row {
        limit: Limit::PartitionProducers,
        name: "partition-producers",
        subject: "idempotent producers of one partition",
        setting: Some("partition.producers.max"),
        default: "1,000,000, because each checkpoint writes them all",
        effect: "new producers get `POLICY_VIOLATION` until others expire",
    },
    Row {
        limit: Limit::CoordinatorState,
        name: "coordinator-state",
        subject: "memory of groups, offsets and transactional ids, per broker",
        setting: Some("coordinator.state.bytes.max"),
        default: "1/16 of the memory: about 200,000 transactional ids or 350,000 offsets per GiB",
        effect: "new state gets `POLICY_VIOLATION`, and members keep what they have",
    },
    Row {
        limit: Limit::GroupRecords,
        name: "group-records",
        subject: "records of one rebalance",
        setting: Some("max.message.bytes of __consumer_offsets"),
        default: "1 MiB, as in Kafka; 11 MiB at most",
        effect: "members get `UNKNOWN_SERVER_ERROR`",
    },
    Row {
        limit: Limit::ShareMembers,
        name: "share-members",
        subject: "members of a share group",
        setting: Some("group.share.max.size"),
        default: "200, as in Kafka",
        effect: "new members get `GROUP_MAX_SIZE_REACHED`",
    },
    Row {
        limit: Limit::ShareSessions,
        name: "share-sessions",
        subject: "members of share groups that fetch from one broker",
        setting: Some("group.share.max.share.sessions"),
        default: "2,000, as in Kafka",
        effect: "new sessions get `SHARE_SESSION_LIMIT_REACHED`",
    },
    Row {
        limit: Limit::DecompressedBatch,
        name: "decompressed-batch",
        subject: "size of a decompressed batch",
        setting: Some("batch.decompressed.bytes.max"),
        default: "1/16 of the memory per shard, because recompression holds it whole; 8 to 256 MiB",
        effect: "the batch gets `MESSAGE_TOO_LARGE`",
    },
    Row {
        limit: Limit::Topics,
        name: "topics",
        subject: "topics of the cluster",
        setting: Some("topics.max"),
        default: "100,000, because every node holds all metadata",
        effect: "creation gets `POLICY_VIOLATION`",
    },
    Row {
        limit: Limit::Partitions,
        name: "partitions",
        subject: "partitions of the cluster",
        setting: Some("partitions.max"),
        default: "1,000,000, for the same reason",
        effect: "creation gets `POLICY_VIOLATION`",
    },
    Row {
        limit: Limit::Uncommitted,
        name: "uncommitted",
        subject: "records that followers have not confirmed",
        setting: None,
        default: "1/4 of the free disk space, because retention cannot delete them",
        effect: "producers wait for followers, and get `NOT_ENOUGH_REPLICAS` after 5 s",
    },
    Row {
        limit: Limit::AuditRate,
        name: "audit-rate",
        subject: "audited changes of one tenant",
        setting: Some("audit.log.bytes.per.second"),
        default: "about 300 lines a second after a burst of 30,000, so that no flood hides a change",
        effect: "changes get `THROTTLING_QUOTA_EXCEEDED`",
    },
];

impl Limit {
    /// Its row.
    pub fn row(self) -> &'static Row {
        &LIMITS[self as usize]
    }
}

impl Row {
    /// The effect and the remedy, as plain text.
    pub fn advice(&self) -> String {
        let effect = self.effect.replace('`', "");
        match self.setting {
            Some(setting) if self.limit == Limit::Connections => {
                format!("{effect}; raise {setting} or the limit of open files")
            }
            Some(setting) => format!("{effect}; raise {setting}"),
            None => format!("{effect}; free disk space, or repair the slow follower"),
        }
    }
}

#[test]
fn each_row_is_in_its_place_and_names_a_setting_that_exists() {
    for (at, row) in LIMITS.iter().enumerate() {
        assert_eq!(row.limit as usize, at, "{}", row.name);
        let Some(name) = row.setting.and_then(|it| it.split(' ').next()) else { continue };
        let is_known =
            config::settings::find(name).is_some() || engine::config::setting(name).is_some();
        assert!(is_known, "{name}");
    }
}
