//! Bugs on purpose: each has been in Kafka or Redpanda, or is the obvious way to get transactions
//! wrong. The simulation (`tests/simulated/transactions.rs`) proves that it sees each of them within a
//! thousand seeds. A broker has no way to set one.

/// One bug.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mutant {
    /// The end of a transaction does not bump the epoch, so that a delayed EndTxn ends the next one
    /// (KAFKA-17754).
    KeepsEpoch,
    /// A partition is verified without checking the transaction, so a late batch begins a
    /// transaction that never ends (KAFKA-14402, KAFKA-14884).
    VerifiesBlindly,
    /// Partitions are added while the markers of the transaction before are on their way
    /// (KAFKA-18575, KAFKA-18227).
    AddsWhileCompleting,
    /// Written markers complete whatever transaction the id has by then (KAFKA-10080, KAFKA-9777).
    CompletesAnother,
    /// An aborted transaction's epoch is bumped by the fence and again by the abort, beyond the
    /// largest epoch (KAFKA-19367).
    BumpsTwice,
    /// Added partitions are acknowledged while they are only in memory (Redpanda #6018).
    BeginsInMemory,
    /// A commit is acknowledged before it is committed to the log.
    EndToldEarly,
    /// A machine that takes over does not write the markers that were decided before.
    MarkersForgotten,
    /// A machine that takes over does not watch the timeouts of transactions that it finds open.
    TimeoutsForgotten,
    /// A new producer does not fence the one before it.
    FencesNobody,
}

impl Mutant {
    /// All of them.
    pub const ALL: [Mutant; 10] = [
        Mutant::KeepsEpoch,
        Mutant::VerifiesBlindly,
        Mutant::AddsWhileCompleting,
        Mutant::CompletesAnother,
        Mutant::BumpsTwice,
        Mutant::BeginsInMemory,
        Mutant::EndToldEarly,
        Mutant::MarkersForgotten,
        Mutant::TimeoutsForgotten,
        Mutant::FencesNobody,
    ];
}
