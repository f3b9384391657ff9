"""The requests of the ACL matrix, and the topics, groups and transactions that they name.

Grants are on names that begin with "my-"; only wildcards reach "other-". Most requests mix both, existing and missing.
Each probe leaves the broker as it found it. Some report the effect that the super user sees, too."""

import functools
import struct
import time

import waiting

TOPICS = ["my-here", "my-missing", "other-here", "other-missing"]
GROUPS = [*TOPICS, "my-live"]
MINE = ["my-here", "my-missing", "my-new", "my-doomed", "my-live"]
WAIT = dict(TimeoutMs=30_000)
NO_PRODUCER = dict(ProducerId=987_654, ProducerEpoch=0)
OWNER = dict(PrincipalType="User", PrincipalName="my-here")
ANY_ACL = dict(ResourceTypeFilter=1, ResourceNameFilter=None, PatternTypeFilter=1, PrincipalFilter=None, HostFilter=None,
               Operation=1, PermissionType=1)


def until(attempt, is_done=bool, pause=0.02):
    return waiting.until(attempt, is_done=is_done, pause=pause)


def has_error(value):
    if isinstance(value, dict):
        return any(one if name.endswith("ErrorCode") else has_error(one) for name, one in value.items())
    return isinstance(value, list) and any(map(has_error, value))


@functools.cache
def batch(transactional=False):
    """A batch of one empty record."""
    producer, now = (NO_PRODUCER["ProducerId"], 0, 0) if transactional else (-1, -1, -1), int(time.time() * 1000)
    body = struct.pack(">hiqqqhii", 16 * transactional, 0, now, now, *producer, 1) + b"\x0c\0\0\0\x01\0\0"
    crc = 0xFFFFFFFF
    for byte in body:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ 0x82F63B78 * (crc & 1)
    return struct.pack(">qiibI", 0, len(body) + 9, -1, 2, crc ^ 0xFFFFFFFF) + body


def new_topics(*names):
    return [dict(Name=name, NumPartitions=1, ReplicationFactor=1) for name in names]


def member(group, **subscription):
    return dict(GroupId=group, MemberId="m", RebalanceTimeoutMs=600_000, TopicPartitions=[], **subscription)


class Fixture:
    """The broker's contents, as the super user keeps them."""

    def __init__(self, admin, is_kafka):
        self.admin, self.is_kafka = admin, is_kafka
        self.ids = {name: name.encode().ljust(16) for name in TOPICS}
        here = ["my-here", "other-here"]
        for name in [*here, "my-doomed"]:
            self.create(name)
        self.must("Produce", 3, Acks=-1, TopicData=self.topics(here, PartitionData=[dict(Records=batch())]), **WAIT)
        for kind in (0, 1):
            self.must("FindCoordinator", 3, Key="any", KeyType=kind)
        for name in here:
            self.commit(name)
            producer = self.must("InitProducerId", 4, TransactionalId=name, TransactionTimeoutMs=900_000)
            add = dict(producer, TransactionalId=name, Topics=self.topics(here, Partitions=[0]))
            self.must("AddPartitionsToTxn", 4, Transactions=[add])
        self.commit("my-doomed")
        self.must("InitProducerId", 4, TransactionalId="my-live", TransactionTimeoutMs=900_000)
        until(lambda: self.assigned(self.must("ConsumerGroupHeartbeat", 1, **member("my-live", SubscribedTopicNames=here[:1]))))
        self.token = self.must("CreateDelegationToken", 3, OwnerPrincipalType="User", OwnerPrincipalName="my-here", MaxLifetimeMs=-1)
        self.scram = [dict(Name="scram", Mechanism=1, Iterations=4096, Salt=b"s" * 16, SaltedPassword=b"p" * 32)]
        self.must("AlterUserScramCredentials", 0, Upsertions=self.scram)
        self.quotas = [dict(Entity=[dict(EntityType="user", EntityName="slow")], Ops=[dict(Key="producer_byte_rate", Value=1e6)])]
        self.must("AlterClientQuotas", 1, Entries=self.quotas)
        until(lambda: self.must("DescribeClientQuotas", 1)["Entries"])
        self.log_dir = self.must("DescribeLogDirs", 4, Topics=None)["Results"][0]["LogDir"]

    def must(self, api, version, **body):
        return until(lambda: self.admin.call(api, version, **body), lambda response: not has_error(response))

    def topics(self, names=TOPICS, **fields):
        return [dict(Name=name, Topic=name, TopicId=self.ids[name], **fields) for name in names]

    def name_of(self, topic_id):
        return next((name for name, known in self.ids.items() if known == topic_id), "?")

    def assigned(self, response):
        return sorted(self.name_of(one["TopicId"]) for one in (response["Assignment"] or {}).get("TopicPartitions", []))

    def described(self, name):
        return self.admin.call("Metadata", 12, Topics=[dict(Name=name)], AllowAutoTopicCreation=False)["Topics"][0]

    def create(self, name):
        """Creates a topic, and says whether it was missing."""
        (topic,) = self.admin.call("CreateTopics", 7, Topics=new_topics(name))["Topics"]
        if not topic["ErrorCode"]:
            self.ids[name] = topic["TopicId"]
            until(lambda: self.described(name)["TopicId"] == topic["TopicId"])
        return not topic["ErrorCode"]

    def delete(self, name):
        """Deletes a topic, and says whether it was there."""
        if not has_error(self.admin.call("CreateTopics", 4, Topics=new_topics(name), validateOnly=True)):
            return False
        until(lambda: not self.described(name)["ErrorCode"])
        self.must("DeleteTopics", 5, TopicNames=[name], **WAIT)
        return bool(until(lambda: self.described(name)["ErrorCode"]))

    def commit(self, group):
        topics = self.topics(["my-here", "other-here"], Partitions=[dict(CommittedOffset=1)])
        self.must("OffsetCommit", 8, GroupId=group, Topics=topics)

    def reset_offsets(self):
        """Restores the offsets of the group my-doomed, and returns those that it had."""
        topics = self.must("OffsetFetch", 7, GroupId="my-doomed", Topics=None)["Topics"]
        found = {topic["Name"]: one["CommittedOffset"] for topic in topics for one in topic["Partitions"]}
        found = [found.get(name) for name in ("my-here", "other-here")]
        if found != [1, 1]:
            self.commit("my-doomed")
        return found

    def end(self):
        topics = self.topics(["my-here"], Partitions=[dict(Timestamp=-1)])
        return self.must("ListOffsets", 1, ReplicaId=-1, Topics=topics)["Topics"][0]["Partitions"][0]["Offset"]


def records(ask, on):
    for case, transactional, name in [("", False, None), ("with an unused id", False, "my-live"),
                                      ("transactional", True, "my-live"), ("transactional without id", True, None)]:
        topics, end = on.topics(PartitionData=[dict(Records=batch(transactional))]), on.end()
        ask("Produce", [3, 13], case, effect=lambda: on.end() - end, Acks=-1, TransactionalId=name, TopicData=topics, **WAIT)
    topics = on.topics(Partitions=[dict(PartitionMaxBytes=100, Timestamp=-2)])
    ask("Fetch", [4, 12, 18], Topics=topics)
    ask("Fetch", [12], "as a replica", ReplicaId=7, Topics=topics[:1])
    ask("ListOffsets", [1, 11], ReplicaId=-1, Topics=topics, **WAIT)
    ask("OffsetForLeaderEpoch", [4], Topics=topics)
    ask("DeleteRecords", [2], Topics=topics, **WAIT)
    ask("DescribeProducers", [0], Topics=on.topics(PartitionIndexes=[0]))


def topics(ask, on):
    names, ids = [dict(Name=name) for name in TOPICS], [dict(Name=None, TopicId=on.ids[name]) for name in TOPICS]
    flags = dict(AllowAutoTopicCreation=False, IncludeClusterAuthorizedOperations=True, IncludeTopicAuthorizedOperations=True)
    ask("Metadata", [0], "all", Topics=[])
    ask("Metadata", [13], "all", Topics=None, **flags)
    ask("Metadata", [10, 13], Topics=[*names, dict(Name="my-in valid"), dict(Name="__consumer_offsets")], **flags)
    ask("Metadata", [13], "by id", Topics=ids, **flags)
    ask("DescribeTopicPartitions", [0], Topics=names)
    ask("DescribeTopicPartitions", [0], "first page of all", ResponsePartitionLimit=1)
    # Kafka answers UNKNOWN_TOPIC_OR_PARTITION while it creates the topic.
    ask("Metadata", [9], "creates", effect=lambda: on.delete("my-new"), Topics=[dict(Name="my-new")],
        is_final=lambda response: response["Topics"][0]["ErrorCode"] not in (3, 5))
    ask("CreateTopics", [2], "validates", Topics=new_topics(*TOPICS), validateOnly=True)
    ask("CreateTopics", [7], effect=lambda: on.delete("my-new"), Topics=new_topics("my-new", "my-here", "other-here"))
    ask("CreatePartitions", [3], Topics=on.topics(Count=2, Assignments=None), ValidateOnly=True, **WAIT)
    doomed, restore = ["my-doomed", "my-missing", "other-missing"], lambda: on.create("my-doomed")
    ask("DeleteTopics", [1, 6], effect=restore, TopicNames=doomed, Topics=[dict(Name=name) for name in doomed], **WAIT)
    ask("DeleteTopics", [6], "by id", effect=restore, Topics=[dict(TopicId=on.ids[name]) for name in doomed], **WAIT)


def configs(ask, on):
    resources = [
        dict(ResourceType=kind, ResourceName=name, ConfigurationKeys=[key], Configs=[dict(Name=key, Value="900000")])
        for kind, names, key in [(2, TOPICS, "retention.ms"), (32, TOPICS[::2], "consumer.session.timeout.ms"), (4, ["1"], "message.max.bytes")]
        for name in names
    ]
    ask("DescribeConfigs", [4], Resources=resources)
    ask("AlterConfigs", [2], Resources=resources, ValidateOnly=True)
    ask("IncrementalAlterConfigs", [1], Resources=resources, ValidateOnly=True)
    ask("ListConfigResources", [0, 1], ResourceTypes=[2])


def groups(ask, on):
    for kind, case in enumerate(["group", "transaction"]):
        ask("FindCoordinator", [1, 6], case, KeyType=kind, Key="my-here", CoordinatorKeys=TOPICS)
    stranger = dict(GroupId="my-here", MemberId="m", ProtocolType="consumer", ProtocolName="range")
    ask("JoinGroup", [0, 9], SessionTimeoutMs=30_000, RebalanceTimeoutMs=30_000, Protocols=[dict(Name="range")], **stranger)
    ask("SyncGroup", [5], **stranger)
    ask("Heartbeat", [4], **stranger)
    ask("LeaveGroup", [0, 5], Members=[stranger], **stranger)
    ask("DescribeGroups", [5, 6], Groups=GROUPS, IncludeAuthorizedOperations=True)
    ask("ConsumerGroupDescribe", [1], GroupIds=GROUPS, IncludeAuthorizedOperations=True)
    ask("ListGroups", [5])
    for case, versions, wanted in [("", [1, 2, 7, 9, 10], on.topics(PartitionIndexes=[0])), ("all", [7, 10], None)]:
        ask("OffsetFetch", versions, case, GroupId="my-here", Topics=wanted, Groups=[dict(GroupId=name, Topics=wanted) for name in TOPICS[::2]])
    offsets = dict(effect=on.reset_offsets, GroupId="my-doomed", Topics=on.topics(Partitions=[dict(CommittedOffset=2)]))
    ask("OffsetCommit", [2, 10], **offsets)
    ask("OffsetDelete", [0], **offsets)
    ask("DeleteGroups", [2], effect=on.reset_offsets, GroupsNames=["my-doomed", "my-live", "my-missing", "other-missing"])
    for case, subscription in [("", dict(SubscribedTopicNames=TOPICS[:2])), ("mixed", dict(SubscribedTopicNames=TOPICS)),
                               ("regular expression", dict(SubscribedTopicRegex=".*-here"))]:
        # Kafka resolves and assigns in the background, so a later heartbeat has the result.
        tries = iter(range(20 * on.is_kafka, -1, -1))
        response = ask("ConsumerGroupHeartbeat", [1], case, is_final=lambda response: response["ErrorCode"] or not next(tries),
                       **member("my-new", **subscription))
        if not response["ErrorCode"]:
            on.must("ConsumerGroupHeartbeat", 1, GroupId="my-new", MemberId="m", MemberEpoch=-1)
            on.must("DeleteGroups", 2, GroupsNames=["my-new"])


def share_groups(ask, on):
    """No group is a share group, so a request that passes all checks ends with another error."""
    stranger, starts = dict(GroupId="my-here", MemberId="m"), [dict(TopicName=name, Partitions=[{}]) for name in TOPICS]
    for case, names in [("", TOPICS[:2]), ("mixed", TOPICS)]:
        ask("ShareGroupHeartbeat", [1], case, SubscribedTopicNames=names, **stranger)
    ask("ShareGroupDescribe", [1], GroupIds=TOPICS)
    ask("ShareAcknowledge", [2], ShareSessionEpoch=-1, GroupId="my-here", MemberId="nobody")
    ask("ShareFetch", [2], Topics=on.topics(TOPICS[::2], Partitions=[dict(PartitionIndex=7)]), MaxRecords=1, **stranger)
    ask("DescribeShareGroupOffsets", [1], Groups=[dict(GroupId=name, Topics=None) for name in TOPICS[1::2]])
    ask("AlterShareGroupOffsets", [0], GroupId="my-here", Topics=starts)
    ask("DeleteShareGroupOffsets", [0], GroupId="my-here", Topics=starts[:1])


def streams_groups(ask, on):
    """The group "my-live" is of another type, so a request that passes all checks ends with another error."""
    for case, names in [("", TOPICS[:2]), ("mixed", TOPICS)]:
        ask("StreamsGroupHeartbeat", [1], case, GroupId="my-live", MemberId="m", RebalanceTimeoutMs=60_000, ActiveTasks=[], StandbyTasks=[],
            WarmupTasks=[], Topology=dict(Subtopologies=[dict(SubtopologyId="0", SourceTopics=names)]))
    ask("StreamsGroupDescribe", [1], GroupIds=TOPICS)


def transactions(ask, on):
    ask("InitProducerId", [5], "idempotent", TransactionalId=None)
    ask("InitProducerId", [5], TransactionalId="my-live", TransactionTimeoutMs=60_000)
    # A request that passes all checks ends with INVALID_PRODUCER_ID_MAPPING.
    by = dict(TransactionalId="my-live", **NO_PRODUCER)
    for case, names in [("", TOPICS[:1]), ("mixed", TOPICS), ("internal", ["__consumer_offsets"])]:
        add = dict(by, Topics=[dict(Name=name, Partitions=[0]) for name in names])
        ask("AddPartitionsToTxn", [3, 5], case, Transactions=[add], **{"V3AndBelow" + name: value for name, value in add.items()})
    ask("AddOffsetsToTxn", [4], GroupId="my-here", **by)
    ask("TxnOffsetCommit", [0, 6], GroupId="my-here", Topics=on.topics(Partitions=[{}]), **by)
    ask("EndTxn", [0, 5], **by)
    ask("WriteTxnMarkers", [1], Markers=[dict(by, Topics=on.topics(["my-missing"], PartitionIndexes=[0]))])
    ask("DescribeTransactions", [0], TransactionalIds=TOPICS)
    ask("ListTransactions", [2])


def cluster(ask, on):
    partitions = on.topics(Partitions=[0])
    ask("ApiVersions", [0])
    ask("DescribeCluster", [2], IncludeClusterAuthorizedOperations=True)
    ask("DescribeQuorum", [2], Topics=[dict(TopicName="__cluster_metadata", Partitions=[{}])])
    ask("DescribeLogDirs", [1, 5], Topics=partitions)
    ask("AlterReplicaLogDirs", [2], Dirs=[dict(Path=on.log_dir, Topics=partitions[::2])])
    ask("ElectLeaders", [0, 2], TopicPartitions=partitions)
    ask("AlterPartitionReassignments", [1], Topics=on.topics(Partitions=[{}]))
    ask("ListPartitionReassignments", [0])
    ask("UpdateFeatures", [1, 2], FeatureUpdates=[dict(Feature="group.version", MaxVersionLevel=1)], ValidateOnly=True)
    ask("UnregisterBroker", [0], BrokerId=99)


def security(ask, on):
    spare = dict(ANY_ACL, ResourceNameFilter="spare")
    acl = dict(ResourceType=2, ResourceName="spare", Principal="User:spare", Host="*", Operation=3, PermissionType=3)
    ask("DescribeAcls", [3], **dict(ANY_ACL, ResourceTypeFilter=4))
    ask("CreateAcls", [3], Creations=[acl])
    ask("DeleteAcls", [3], Filters=[spare])
    ask("DescribeClientQuotas", [1])
    ask("AlterClientQuotas", [1], Entries=on.quotas)
    ask("DescribeUserScramCredentials", [0], Users=[dict(Name="scram"), dict(Name="missing")])
    ask("AlterUserScramCredentials", [0], Upsertions=on.scram)
    ask("DescribeDelegationToken", [3], Owners=[OWNER])
    ask("RenewDelegationToken", [2], Hmac=on.token["Hmac"], RenewPeriodMs=3_600_000)
    ask("ExpireDelegationToken", [2], Hmac=on.token["Hmac"], ExpiryTimePeriodMs=3_600_000)
    ask("CreateDelegationToken", [3], "for another", OwnerPrincipalType="User", OwnerPrincipalName="my-new", MaxLifetimeMs=-1)
    if ask.user == "none":  # once, because a token costs the broker two key derivations
        ask("CreateDelegationToken", [1], MaxLifetimeMs=-1)


def login(ask, on):
    """A second login, as the super user with the wrong password."""
    ask("SaslHandshake", [1], Mechanism="PLAIN")
    ask("SaslAuthenticate", [2], AuthBytes=b"\0super\0wrong")


PROBES = [records, topics, configs, groups, share_groups, streams_groups, transactions, cluster, security, login]
