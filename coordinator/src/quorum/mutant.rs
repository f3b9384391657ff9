//! Mutants, which prove that the simulation detects bugs. Each one, switched on in
//! [`super::Options::mutant`], must make it fail within a few hundred seeds. They live here and not
//! in a patch, so that every test run repeats the proof on the current code. A controller has no
//! way to set one.

/// One bug that quorums have really had.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mutant {
    /// A vote is reported as saved before the device has it for good.
    VoteUnsynced,
    /// A node forgets how it voted when it starts.
    VoteForgotten,
    /// Entries are acknowledged before they are synced.
    AcknowledgeEarly,
    /// Entries that a new leader truncated reappear after a restart.
    KeepTruncated,
    /// A snapshot is overwritten in place, and not synced before the log is purged.
    SnapshotInPlace,
    /// Entries are applied when they are appended, not when they are committed.
    ApplyUncommitted,
    /// Observers are shown entries that a snapshot from the leader has replaced, while the log
    /// still has them.
    ShowReplaced,
    /// Empty controllers begin a quorum as soon as a majority of the configured voters is up,
    /// whatever the others hold.
    FoundUnasked,
    /// A node obeys the leader of another quorum as if it were its own.
    ObeyStrangers,
    /// Nodes do not remember their peers' runs, so they trust a copy of a directory.
    BelieveCopies,
    /// A node whose log is behind refuses a replaced voter, which it knows by its former directory.
    RefuseReplacements,
    /// A new node that replays the log stands for election as the former voter with its id.
    CampaignAsPredecessor,
    /// A broker sends all heartbeats to a silent controller until one has timed out.
    WaitForSilent,
    /// A broker keeps fetching metadata from a controller that has fallen behind.
    FollowLagging,
    /// A copy of a controller dials the addresses in its log, although its settings name only others.
    DialInheritedAddresses,
    /// A new run of a member is believed without a call to the member's address.
    BelieveTwins,
    /// A rebuilt quorum lets the controllers that it has given up go on.
    ForgetLostVoters,
    /// A controller keeps the lead although its disk is stalled.
    StalledControllerLeads,
}

impl Mutant {
    /// Those that one quorum shows. The others need whole brokers, or a copy of the quorum.
    pub const ALL: [Mutant; 12] = [
        Mutant::FoundUnasked,
        Mutant::ObeyStrangers,
        Mutant::BelieveCopies,
        Mutant::RefuseReplacements,
        Mutant::CampaignAsPredecessor,
        Mutant::VoteUnsynced,
        Mutant::VoteForgotten,
        Mutant::AcknowledgeEarly,
        Mutant::KeepTruncated,
        Mutant::SnapshotInPlace,
        Mutant::ApplyUncommitted,
        Mutant::ShowReplaced,
    ];
}
