//! Bugs on purpose. The crash test proves that it can see: each of these, switched on in
//! [`super::Bounds::mutant`], must make it fail within a thousand seeds (`scripts/mutants`). They
//! live here and not in a patch so that the proof runs with every test run, on the code as it is.
//! None is looked at per batch; a broker has no way to set one.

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
    /// The journal is not told what is taken back, and brings it back after a crash.
    ForgetNothing,
    /// A part of the journal is written over before the segments have what is in it.
    ReuseUnsettled,
    /// Each run of the journal has the same session, so that frames of an earlier run are replayed again.
    ReplayTwice,
    /// The last frame of the journal is replayed though it is torn.
    ReplayTorn,
    /// The journal of the first log directory is replayed in place of each other one's.
    ReplayOtherDevice,
    /// A checkpoint speaks of data that is not synced yet.
    CheckpointEarly,
    /// Segments are removed before the new start of the log is durable.
    RemoveEarly,
    /// Whatever cannot be read ends the log: damage in the middle is cut like a torn tail.
    CutDamage,
    /// What lies behind a cut stays in the file.
    KeepCutBytes,
    /// What is left of a refused write stays in the file.
    KeepRefused,
    /// A saved index is taken as it is, and its entries are not compared with the segment.
    TrustIndex,
    /// Producers are not read back when a log is opened: retries are appended twice.
    ForgetProducers,
    /// A truncated segment is cut, but that is not synced.
    CutUnsynced,
    /// Truncation removes the oldest segments first.
    CutForwards,
    /// The checkpoint still speaks of what was truncated.
    CheckpointBeyondCut,
    /// The leader epochs of what was truncated stay.
    KeepCutEpochs,
    /// The producers remember what was truncated.
    KeepCutProducers,
    /// Opening relies on a truncation that it finds under way being durable.
    ForgetCut,
    /// A compacted segment takes its place before it is synced.
    SwapUnsynced,
    /// It takes its place before the other segments that are in it are removed.
    SwapForwards,
    /// Deletion marks go before their horizon.
    RemoveMarksEarly,
    /// Compaction goes beyond what its full map knows.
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
    /// A transaction whose marker stands behind what was read counts as committed.
    ForgetAborted,
    /// Compaction removes a marker before the records of its transaction.
    RemoveMarkersEarly,
    /// Records of aborted transactions replace others.
    CleanForAborted,
}

impl Mutant {
    /// All that one log can show: [`Mutant::ReplayOtherDevice`] needs a broker.
    pub const ALL: [Mutant; 34] = [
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
        Mutant::KeepRefused,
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
    ];
}
