//! Mutants of share groups: each breaks one invariant, and the simulation must notice. A broker cannot set one.

/// One bug.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mutant {
    /// Any member may acknowledge a record that another member holds.
    AnyoneAcknowledges,
    /// An acceptance is confirmed before it is stored.
    ConfirmedUnsaved,
    /// A save that arrives late replaces a newer one.
    LateSaveWins,
    /// A hole before a batch takes that batch with it.
    HoleSwallowsBatch,
    /// Records of aborted transactions are lent to a `read_committed` group.
    AbortedAreLent,
    /// A window may save after its offsets were reset or another leader has opened the partition.
    StateEpochIgnored,
    /// A deposed leader may open the partition again.
    LeaderEpochIgnored,
    /// The records of a member that disconnects return without counting as delivered (KAFKA-19972).
    DisconnectionIsFree,
    /// A dead letter is written before the archiving is stored.
    LetterBeforeSave,
    /// Records that wait for their dead letter count as finished after a reload (KAFKA-20672).
    LettersForgotten,
    /// Only acquired records count towards the window's limit (KAFKA-19555).
    LimitCountsLocks,
}

impl Mutant {
    /// All of them.
    pub const ALL: [Mutant; 11] = [
        Mutant::AnyoneAcknowledges,
        Mutant::ConfirmedUnsaved,
        Mutant::LateSaveWins,
        Mutant::HoleSwallowsBatch,
        Mutant::AbortedAreLent,
        Mutant::StateEpochIgnored,
        Mutant::LeaderEpochIgnored,
        Mutant::DisconnectionIsFree,
        Mutant::LetterBeforeSave,
        Mutant::LettersForgotten,
        Mutant::LimitCountsLocks,
    ];
}
