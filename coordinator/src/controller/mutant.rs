//! Mutants, which prove that the controller simulation detects bugs. Each one, switched on in
//! [`crate::config::Config::mutant`], must make it fail within a thousand seeds. They live here and
//! not in a patch, so that every test run repeats the proof on the current code. None is checked
//! per data record, and a broker has no way to set one.

/// One bug that controllers have really had, or nearly.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mutant {
    /// A leader may take a fenced replica into its ISR (KAFKA-13916).
    FencedJoins,
    /// The last known leader is elected though it is fenced (KAFKA-19522).
    FencedLastLeader,
    /// The controller ignores a broker's data loss in a crash (KAFKA-18106, KAFKA-18635).
    LossForgotten,
    /// A replica that leaves an ISR smaller than its minimum is forgotten (KIP-966).
    EligibleDropped,
    /// Members of a new ISR may have fetched in an earlier session (KIP-903).
    StaleBrokerEpoch,
    /// A leader may change a version of the partition that is not the newest (KAFKA-12686).
    StalePartitionEpoch,
    /// A returning leader keeps its leader epoch.
    EpochKept,
    /// Removing a replica begins no new leader epoch. A leader that sees the replica removed and
    /// added again at once believes that the replica still has its data.
    RemovalUnseen,
    /// A broker is unfenced before it has applied its own registration.
    UnfencedEarly,
    /// A replica that is alone in the ISR leaves it when it is fenced, though it lost nothing.
    LastOneLeaves,
    /// A reassignment ends when the new replicas are in sync, whether or not the others are.
    ReassignmentEndsEarly,
    /// Eligible replicas stay eligible when a topic's minimum is lowered, although they then fall
    /// behind.
    EligibleOutlivesMinimum,
    /// A new controller treats the sessions of brokers that it has not heard from as expired.
    SessionsNotRenewed,
    /// An older copy of a broker's directory is taken for the one that it had.
    OldCopyBelieved,
    /// A broker may remove its damaged copy although no other replica has everything.
    LastCopyGivenUp,
    /// Records are written that the finalized `metadata.version` does not allow.
    FormatsUngated,
    /// The clock that is furthest ahead determines the time.
    FurthestClockCounts,
    /// A lower minimum makes a partition without a leader forget its eligible replicas.
    EligibleDroppedOffline,
    /// A cancellation or a new target deletes a copy while no replica is known to serve.
    CopyDeletedOffline,
    /// A reassignment stays open although an election has fulfilled it.
    ElectionEndsNothing,
    /// A partition that is created below its minimum ISR has no eligible replicas.
    AbsentIneligible,
}

impl Mutant {
    /// All of them.
    pub const ALL: [Mutant; 21] = [
        Mutant::FencedJoins,
        Mutant::FencedLastLeader,
        Mutant::LossForgotten,
        Mutant::EligibleDropped,
        Mutant::StaleBrokerEpoch,
        Mutant::StalePartitionEpoch,
        Mutant::EpochKept,
        Mutant::RemovalUnseen,
        Mutant::UnfencedEarly,
        Mutant::LastOneLeaves,
        Mutant::ReassignmentEndsEarly,
        Mutant::EligibleOutlivesMinimum,
        Mutant::SessionsNotRenewed,
        Mutant::OldCopyBelieved,
        Mutant::LastCopyGivenUp,
        Mutant::FormatsUngated,
        Mutant::FurthestClockCounts,
        Mutant::EligibleDroppedOffline,
        Mutant::CopyDeletedOffline,
        Mutant::ElectionEndsNothing,
        Mutant::AbsentIneligible,
    ];
}

/// One bug in the ways in which a cluster heals itself. A test switches one on with [`engine::mutants::with`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HealingMutant {
    /// A stalled or full directory keeps its partitions.
    StalledLeaderStays,
    /// Partitions move to replicas that are just as stalled.
    SharedStallMoves,
    /// A leader that is cut off from the cluster goes on serving.
    CutOffLeaderServes,
    /// A leader that no follower reaches shrinks the ISR to itself.
    UnreachedLeaderShrinks,
    /// A dead process is waited for as if it were silent.
    DeathGoesUnnoticed,
    /// The first replica that returns from a crash is elected.
    LogsNotCompared,
    /// A replica with a damaged range is given up, and rebuilt from the leader.
    RebuildsWhole,
    /// A broker that is fenced or registers in several steps stays active until the last one.
    LeavingBrokerRejoins,
    /// A copy is given up without a proof, and a closed connection means that the other replica lacks the range.
    RebuildsUnproven,
    /// The brokers of a copied cluster contact those that its metadata names, before they are heard or fenced.
    JoinsInheritedBrokers,
    /// Each connection waits for a lookup of its own.
    NamesNotKept,
    /// A lifeline that a firewall has reset counts as a sign of death.
    ResetIsDeath,
    /// A broker that has lost all its lifelines goes on acknowledging records that only it has.
    NeverInDoubt,
    /// A leader takes replicas that refuse or close its connections for dead, and so goes on serving.
    RefusalIsDeath,
    /// The writes that wait at a leader when it resigns are left to time out.
    ResignedLeaderHolds,
    /// After a rebuild of the quorum, the replicas in the survivor's ISR count as complete.
    StaleIsrBelieved,
    /// Where no replica is known to be complete, the longest log leads, whatever its leader epoch.
    LongestLogLeads,
}
