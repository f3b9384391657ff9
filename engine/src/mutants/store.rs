//! The mutants of a store. A test switches one on with [`crate::mutants::with`].

/// One bug of direct writes, of the journal's checkpoint, or of the checks of stored batches.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum StoreMutant {
    /// A direct write has zeros in place of the batches that its first block already held.
    ForgetLastBlock,
    /// Opening takes the length of a closed segment's file for that of its batches.
    KeepPadding,
    /// An entry of the buffered journal begins inside a sector, whose start a power cut may take.
    BufferPartOfSector,
    /// The buffered journal reports batches before the kernel has them.
    AnswerUnbuffered,
    /// The buffered journal forgets truncated batches only in the page cache.
    ForgetUnsynced,
    /// A part of the journal is used again while the header still counts on its frames.
    ReuseUnannounced,
    /// A damaged frame before valid ones is not reported.
    DamageAsTorn,
    /// A flush counts although the device has failed while it ran.
    TrustLateFlush,
    /// A stored leader epoch is not checked.
    TrustEpochs,
    /// A base offset is not checked where compaction may have left gaps.
    TrustOffsets,
    /// A block that cannot be read is not noted for a repair.
    UnreadableIsNoDamage,
    /// Recovery takes the page cache for what the device has.
    TrustPageCache,
    /// Damage is remembered only until the log is closed.
    DamageNotMarked,
    /// A reader no longer checks base offsets once its segment has been replaced.
    TrustReplaced,
    /// Batches count as checked although their pages have come from the device again.
    TrustReloaded,
    /// A log that changes to its segments lets the journal give up its entries without a flush.
    LeaveJournalEarly,
    /// A log that returns to the buffered journal leaves out the batches that are still on their way to the segment.
    BufferSkipsUnwritten,
    /// A new start counts before its marker is durable.
    StartUnsynced,
    /// A log that is emptied keeps the marker of its start.
    KeepStartMarker,
    /// A flush of the volume counts for writes that came after it had begun.
    JoinBegunFlush,
    /// A truncation within a batch gives up its copy of that batch before the kept records are durable again.
    DropCutBatchEarly,
    /// A truncation within a batch returns before the removal of its copy of that batch is durable.
    ReviveCutBatch,
    /// A log whose only checkpoint is torn counts as compacted from then on, so it refuses each exact truncation.
    KeepUnknownHoles,
}

impl StoreMutant {
    /// Those that the crashes of a single log expose. The others need files that were prepared for them.
    pub const OF_CRASHES: &[StoreMutant] = &[
        StoreMutant::ForgetLastBlock,
        StoreMutant::BufferPartOfSector,
        StoreMutant::AnswerUnbuffered,
        StoreMutant::ForgetUnsynced,
        StoreMutant::ReuseUnannounced,
    ];

    /// Those that show only in a log that changes its route.
    pub const OF_ROUTES: &[StoreMutant] =
        &[StoreMutant::LeaveJournalEarly, StoreMutant::BufferSkipsUnwritten];
}
