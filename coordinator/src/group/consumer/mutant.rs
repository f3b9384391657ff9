//! Mutants: each was a bug in Kafka or is an obvious way to get KIP-848 wrong. They prove that the
//! simulation detects bugs. Each one, switched on in [`super::ConsumerConfig::mutant`], must break
//! a named invariant within a thousand seeds. They live here and not in a patch, so that every test
//! run repeats the proof on the current code. A broker has no way to set one.

/// One bug.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mutant {
    /// A partition is given to its next owner while the last one has not let go of it.
    UnreleasedGivenEarly,
    /// Partitions count as revoked at once, without the member's confirmation.
    RevocationNotAwaited,
    /// A member that comes with an old epoch is believed.
    FencingForgotten,
    /// A member that misses its deadline to revoke partitions stays in the group.
    RevokesForever,
    /// A machine that took over does not watch the sessions of the members it found.
    SessionsNotTakenUp,
    /// A member that arrives at its target keeps its old epoch.
    EpochNotBumped,
    /// The target assignment still includes a member that has left.
    LeaversAssigned,
    /// A returning static member gets its partitions back, but no record is written (KAFKA-10284).
    StaticChangeForgotten,
    /// A classic group forgets its members' partitions when it becomes a consumer group.
    UpgradeForgetsOwners,
    /// A downgraded group counts as assigned, although departed members took partitions with them
    /// (as in Kafka after a failover).
    DowngradeTakenForAssigned,
    /// Members that wait for a classic group's response keep waiting when it becomes a consumer
    /// group, and their sessions are no longer watched.
    WaitersForgotten,
    /// A machine that took over gives members the broker's session before it knows their group's
    /// own.
    OwnTimesForgotten,
    /// The target's size is checked against a batch only when the target is computed, not when the
    /// member that makes it too large joins.
    LateTargetUnchecked,
    /// A member is no longer watched after another member's attempt to replace it is refused.
    RefusedPlaceForgotten,
}

impl Mutant {
    /// Those on the way between protocols, which `tests/simulated/groups.rs` sees.
    pub const MIGRATION: [Mutant; 3] =
        [Mutant::UpgradeForgetsOwners, Mutant::DowngradeTakenForAssigned, Mutant::WaitersForgotten];

    /// Those that no random run comes across; `tests/simulated/consumer_cases.rs` sees them, case by case.
    pub const CASES: [Mutant; 3] =
        [Mutant::OwnTimesForgotten, Mutant::LateTargetUnchecked, Mutant::RefusedPlaceForgotten];

    /// Those inside of a consumer group, which `tests/simulated/groups.rs` sees.
    pub const ALL: [Mutant; 8] = [
        Mutant::UnreleasedGivenEarly,
        Mutant::RevocationNotAwaited,
        Mutant::FencingForgotten,
        Mutant::RevokesForever,
        Mutant::SessionsNotTakenUp,
        Mutant::EpochNotBumped,
        Mutant::LeaversAssigned,
        Mutant::StaticChangeForgotten,
    ];
}
