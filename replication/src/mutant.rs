//! Mutants: each is a bug that Kafka really had, or the obvious way to get this wrong. They prove
//! that the simulation detects bugs: each one, once switched on,
//! must break a named invariant within a thousand
//! seeds (`tests/simulated`). They live here and not in a patch so that the proof runs with every
//! test run, on the code as it is. A broker has no way to set one.

/// A bug in the copies that acks=all needs by default, for [`engine::mutants::with`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CopiesMutant {
    /// A leader whose followers have all left the ISR acknowledges the batches that were waiting for them.
    LoneLeaderAcknowledges,
}

/// One bug.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mutant {
    /// A new follower cuts its log at its own high watermark and trusts the rest (before KIP-101).
    TruncateByWatermark,
    /// The leader compares where an epoch ended, and not which epoch it was (before KIP-279).
    CompareOffsetsOnly,
    /// A follower whose leader stayed the same while the epoch rose goes on as it was
    /// (KAFKA-7164).
    SkipMissedEpoch,
    /// A follower takes over the high watermark of a response that tells it to truncate, before it
    /// has (KAFKA-14704).
    WatermarkBeforeTruncation,
    /// A replica joins the ISR at the high watermark, though the leader's leader epoch began later
    /// (KAFKA-7128).
    JoinBeforeEpochStart,
    /// Replicas proposed for the ISR do not count until the leader learns that they were added.
    IgnoreMaximalIsr,
    /// The high watermark rises though fewer than `min.insync.replicas` are in sync (KAFKA-15583).
    AdvanceUnderMinIsr,
    /// A new leader does not know where its own leader epoch began until it has written
    /// (KAFKA-7415).
    ForgetEpochStart,
    /// A replica applies the response to a request that it sent in another role (KAFKA-13207).
    ObeyZombies,
    /// A follower promises what is only in its memory.
    PromiseEarly,
    /// Consumers read up to the log end.
    ReadToEnd,
    /// A replica's promise still counts after the replica was removed and added again (the "removed
    /// and added in one batch" trap of the TLA+ model).
    KeepOldPromise,
    /// A read is bounded by a later high watermark than the one used to check transactions
    /// (KAFKA-9807).
    WatermarkTwice,
    /// A transaction that was confirmed before it ended may begin again (KAFKA-14402, KAFKA-14884).
    KeepGuards,
    /// A coordinator that another one has replaced still ends transactions.
    AnyCoordinator,
    /// A batch sent after a refused one is rejected as out of order once the cause has passed.
    /// librdkafka then writes other batches twice.
    RefusalsForgotten,
    /// DeleteRecords is answered when the leader alone has deleted.
    DeletesAlone,
    /// A mirror leaves out batches that compaction has thinned.
    MirrorSkipsThinned,
    /// A mirror copies batches of its own generation of epochs.
    MirrorEpochNotRaised,
    /// The source's last epoch ends where the mirror's leader was elected, although it has copied more.
    MirrorEpochEndsAtElection,
    /// A mirror does not compare its last epoch with a new leader of the source.
    MirrorUnchecked,
    /// A mirror drops its records when the source has deleted the next ones (Redpanda #30785).
    MirrorJumpsGap,
    /// A follower stays at the source's start, although the leader has failed over before it got there.
    MirrorKeepsLateStart,
    /// A mirror's start follows only when there are new records (Redpanda #30996).
    MirrorTrimWaitsForRecords,
    /// A compacted mirror goes on after a lag of more than `delete.retention.ms`.
    MirrorIgnoresLag,
    /// A response of the source is appended after the promotion.
    MirrorCopiesLate,
    /// A mirror's leader takes the batches of producers.
    MirrorTakesWrites,
    /// The source's open transactions stay open after a failover.
    TransactionsInherited,
    /// A new producer is taken for the source's producer of the same id (Redpanda #31659).
    ProducersInherited,
}

impl Mutant {
    /// The mutants that the pure simulation finds.
    pub const ALL: [Mutant; 12] = [
        Mutant::TruncateByWatermark,
        Mutant::CompareOffsetsOnly,
        Mutant::SkipMissedEpoch,
        Mutant::WatermarkBeforeTruncation,
        Mutant::JoinBeforeEpochStart,
        Mutant::IgnoreMaximalIsr,
        Mutant::AdvanceUnderMinIsr,
        Mutant::ForgetEpochStart,
        Mutant::ObeyZombies,
        Mutant::PromiseEarly,
        Mutant::ReadToEnd,
        Mutant::KeepOldPromise,
    ];

    /// Those that are about transactions: seen on real logs (`tests/simulated/cluster.rs`).
    pub const OF_TRANSACTIONS: [Mutant; 3] =
        [Mutant::WatermarkTwice, Mutant::KeepGuards, Mutant::AnyCoordinator];

    /// Those that are about mirrors: seen in the coordinator's `tests/simulated/links.rs`.
    pub const OF_MIRRORS: [Mutant; 12] = [
        Mutant::MirrorSkipsThinned,
        Mutant::MirrorEpochNotRaised,
        Mutant::MirrorEpochEndsAtElection,
        Mutant::MirrorUnchecked,
        Mutant::MirrorJumpsGap,
        Mutant::MirrorKeepsLateStart,
        Mutant::MirrorTrimWaitsForRecords,
        Mutant::MirrorIgnoresLag,
        Mutant::MirrorCopiesLate,
        Mutant::MirrorTakesWrites,
        Mutant::TransactionsInherited,
        Mutant::ProducersInherited,
    ];
}

/// One bug in what a follower keeps of the records that it cuts off. A test switches one on with [`engine::mutants::with`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CutMutant {
    /// After an unclean election, a follower keeps only the records that it knows to be committed.
    KeepsOnlyKnownCommits,
}
