//! Mutants: each was a bug in Kafka or is an obvious way to get groups wrong. They prove that the
//! simulation detects bugs. Each one, switched on in [`super::GroupConfig::mutant`], must break a
//! named invariant within a thousand seeds. They live here and not in a patch, so that every test
//! run repeats the proof on the current code. A broker has no way to set one.

/// One bug.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mutant {
    /// A static member that comes back is given its new id without writing it down: after a
    /// failover the old id is the member again (KAFKA-10284).
    StaticChangeForgotten,
    /// A rebalance waits for members whose ids were given out but who never came (KAFKA-9752: a
    /// pending member without a session keeps the join phase open).
    PendingForever,
    /// A commit's generation is not checked (KAFKA-9823).
    StaleGenerationCommits,
    /// An assignment is returned before it is committed (KAFKA-17507's order, for groups).
    AssignmentToldEarly,
    /// An acknowledgement of committed offsets does not wait until they are committed.
    CommitToldEarly,
    /// A machine that took over does not watch the sessions of the members it found.
    SessionsNotTakenUp,
    /// The group waits for ever for members that never ask for their assignment.
    SyncWaitsForever,
    /// Expiry looks at the time alone, and not at whether the group consumes the topic.
    ExpiresInUse,
    /// A member that waited for its assignment gets the leader's.
    AssignmentsMixed,
    /// A new generation takes the number of the last one.
    GenerationReused,
    /// A link overwrites the offsets of a group that has members here (Redpanda Connect #3503).
    CopyOverMembers,
}

impl Mutant {
    /// All but [`Mutant::CopyOverMembers`], which needs a link.
    pub const ALL: [Mutant; 10] = [
        Mutant::StaticChangeForgotten,
        Mutant::PendingForever,
        Mutant::StaleGenerationCommits,
        Mutant::AssignmentToldEarly,
        Mutant::CommitToldEarly,
        Mutant::SessionsNotTakenUp,
        Mutant::SyncWaitsForever,
        Mutant::ExpiresInUse,
        Mutant::AssignmentsMixed,
        Mutant::GenerationReused,
    ];
}
