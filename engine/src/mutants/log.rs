//! The mutants of a log; [`crate::mutants::log`] says what they are for.

/// One bug that storage engines have really had.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mutant {
    /// Nothing is ever flushed, and success is reported.
    SkipSync,
    /// The journal reports batches before the device has them.
    AnswerEarly,
    /// A failed flush counts as a successful one.
    IgnoreFailedSync,
    /// Directories are never synced, so that new segments may vanish.
    ForgetDirSync,
    /// The journal keeps truncated batches, and restores them after a crash.
    ForgetNothing,
    /// A part of the journal is overwritten before the segments have its batches.
    ReuseUnsettled,
    /// Each run of the journal has the same session, so that frames of an earlier run are replayed again.
    ReplayTwice,
    /// The last frame of the journal is replayed though it is torn.
    ReplayTorn,
    /// The journal of the first log directory is replayed in place of each other one's.
    ReplayOtherDevice,
    /// A log whose files were removed begins empty, so its replica may lead with nothing.
    TakeGoneForNew,
    /// A checkpoint covers data that is not synced yet.
    CheckpointEarly,
    /// Segments are removed before the new start of the log is durable.
    RemoveEarly,
    /// Any unreadable batch ends the log: damage in the middle is cut like a torn tail.
    CutDamage,
    /// The bytes after a cut stay in the file.
    KeepCutBytes,
    /// A saved index is taken as it is, and its entries are not compared with the segment.
    TrustIndex,
    /// Producers are not read back when a log is opened: retries are appended twice.
    ForgetProducers,
    /// A truncated segment is cut, but that is not synced.
    CutUnsynced,
    /// Truncation removes the oldest segments first.
    CutForwards,
    /// The checkpoint still covers truncated batches.
    CheckpointBeyondCut,
    /// The leader epochs of truncated batches stay.
    KeepCutEpochs,
    /// The producer state keeps truncated batches.
    KeepCutProducers,
    /// Opening assumes that an interrupted truncation is durable.
    ForgetCut,
    /// A compacted segment takes its place before it is synced.
    SwapUnsynced,
    /// A compacted segment takes its place before the other segments that it merges are removed.
    SwapForwards,
    /// The later parts of a split segment count before its first part does.
    SplitUnannounced,
    /// Tombstones are removed before their horizon.
    RemoveMarksEarly,
    /// Compaction goes beyond the range that its full map covers.
    CleanUnknown,
    /// The active segment is compacted.
    CleanActive,
    /// No checkpoint says that there are holes now.
    ForgetHoles,
    /// An error for want of a descriptor counts as a failed device.
    BlameDevice,
    /// A checkpoint does not say which transactions are open.
    ForgetOpen,
    /// A producer is forgotten when it is idle, though its transaction is open.
    ExpireOpen,
    /// A transaction stays ended when its marker is truncated.
    KeepCutMarkers,
    /// A transaction whose marker comes after the batches read counts as committed.
    ForgetAborted,
    /// Compaction removes a marker before the records of its transaction.
    RemoveMarkersEarly,
    /// Records of aborted transactions replace others.
    CleanForAborted,
    /// A round whose room for markers is full takes the undecided transactions for committed.
    ForgetLateAborts,
    /// A batch counts as written when its write is submitted.
    AnswerUnwritten,
    /// A flush does not wait for the writes that it is to cover.
    FlushUnwritten,
    /// A journaled batch counts as synced before the bulk ahead of it is flushed.
    JournalOvertakesBulk,
    /// A log with missing, short or stale segments opens as if it were complete.
    IgnoreLostFiles,
    /// Recovery leaves a journal in place, so that the next recovery replays it again.
    ReviveJournal,
}

impl Mutant {
    /// All mutants that a single log can expose: [`Mutant::ReplayOtherDevice`] needs a broker,
    /// [`Mutant::ReviveJournal`] a journal without a shard, and
    /// [`Mutant::TakeGoneForNew`] and [`Mutant::IgnoreLostFiles`] a cluster.
    pub const ALL: [Mutant; 38] = [
        Mutant::SkipSync,
        Mutant::AnswerEarly,
        Mutant::IgnoreFailedSync,
        Mutant::ForgetDirSync,
        Mutant::ForgetNothing,
        Mutant::ReuseUnsettled,
        Mutant::ReplayTwice,
        Mutant::ReplayTorn,
        Mutant::CheckpointEarly,
        Mutant::RemoveEarly,
        Mutant::CutDamage,
        Mutant::KeepCutBytes,
        Mutant::TrustIndex,
        Mutant::ForgetProducers,
        Mutant::CutUnsynced,
        Mutant::CutForwards,
        Mutant::CheckpointBeyondCut,
        Mutant::KeepCutEpochs,
        Mutant::KeepCutProducers,
        Mutant::ForgetCut,
        Mutant::SwapUnsynced,
        Mutant::SwapForwards,
        Mutant::SplitUnannounced,
        Mutant::RemoveMarksEarly,
        Mutant::CleanUnknown,
        Mutant::CleanActive,
        Mutant::ForgetHoles,
        Mutant::BlameDevice,
        Mutant::ForgetOpen,
        Mutant::ExpireOpen,
        Mutant::KeepCutMarkers,
        Mutant::ForgetAborted,
        Mutant::RemoveMarkersEarly,
        Mutant::CleanForAborted,
        Mutant::ForgetLateAborts,
        Mutant::AnswerUnwritten,
        Mutant::FlushUnwritten,
        Mutant::JournalOvertakesBulk,
    ];
}
