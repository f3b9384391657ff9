//! The records that partitions have in a bucket: one entry for each, which names its manifest.
//!
//! An entry is the truth about a tier. An object counts only once an entry leads to it, and a replica evicts only
//! what its entry covers.

use std::sync::Arc;

use engine::ids::{LeaderEpoch, Offset, ProducerId, TopicId, TopicPartition};

use super::Overrides;
use super::map::SharedMap;

/// The topic setting that switches tiered storage on.
pub const REMOTE_STORAGE: &str = "remote.storage.enable";

/// Whether a topic with these overrides has a second tier.
pub fn is_tiered(overrides: &Overrides) -> bool {
    is_on(overrides, REMOTE_STORAGE)
}

pub(crate) fn is_on(overrides: &Overrides, name: &str) -> bool {
    overrides.get(name).is_some_and(|value| value.trim().eq_ignore_ascii_case("true"))
}

/// One bug of tiered storage. A test switches it on with [`engine::mutants::with`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TierMutant {
    /// Records are uploaded up to the high watermark, whether their transaction has ended or not.
    UploadsUndecided,
    /// The controller takes a commit of any leader epoch, on any version.
    CommitsUnfenced,
    /// A leader begins its upload at its own next segment.
    UploadsWholeSegments,
    /// An entry covers an object whose upload has failed.
    CommitsFailedUploads,
    /// Retention counts a record in both tiers.
    CountsTwice,
    /// DeleteRecords moves only the local start.
    DeletesLocally,
    /// Uploads leave out the list of aborted transactions.
    ForgetsAborts,
    /// Downloads are not verified.
    TrustsDownloads,
    /// A read returns all that the cache has.
    IgnoresFetchSize,
    /// A replica that begins at the tier's end knows no producer.
    RestartsWithoutProducers,
    /// A new leader takes the entry for sealed.
    InheritsSeal,
    /// The next leader tells its offsets before it has begun at the tier's end.
    AnswersBeforeItLeads,
    /// An upload counts as stored when the server has acknowledged it.
    TrustsAcknowledgements,
    /// A replica evicts what another has uploaded, without a look at its own bucket.
    EvictsUnseen,
    /// A copy of a cluster goes on writing to the bucket of the original.
    CopyWritesBucket,
    /// A leader that was put back from a backup goes on without a look at the bucket's seals.
    IgnoresNewerSeals,
    /// A clean-up deletes the objects that a restored topic still reads.
    CleansNeededObjects,
    /// A clean-up deletes the topics of a cluster that still runs.
    CleansRunningCluster,
    /// A request of any kind that succeeds ends the faults of all kinds.
    AnySuccessEndsFaults,
}

/// The setting that keeps brokers from changing their bucket.
pub const READ_ONLY: &str = "remote.log.storage.read.only";

/// The tier of one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tier {
    /// Rises with each commit, also beyond the versions of an earlier tier of this partition.
    pub version: Offset,
    /// The log start. It rises without a new version, and may pass `end`.
    pub start: Offset,
    /// The offset from which the next upload goes on.
    pub end: Offset,
    /// The offset from which batches were uploaded without a gap.
    pub since: Offset,
    /// The key of the manifest; empty without objects.
    pub manifest: String,
    /// The key of the producers at `end`; empty if there are none.
    pub producers: String,
    /// The bytes of the manifest's batches.
    pub bytes: i64,
    /// The number of its objects.
    pub objects: i64,
    /// The end of the oldest object, its bytes, and the time by which retention judges it.
    pub oldest: (Offset, i64, i64),
    /// The largest timestamp of any record, in ms; -1 if there is none.
    pub newest_ms: i64,
    /// The newest leader epochs, each with its first offset.
    pub epochs: Vec<(LeaderEpoch, Offset)>,
    /// The producers whose transaction is open at `end` and was committed later.
    pub committed: Vec<ProducerId>,
}

impl Tier {
    /// The offset below which all records are uploaded or deleted.
    pub fn frontier(&self) -> Offset {
        self.start.max(self.end)
    }

    /// Whether it has records that clients may read.
    pub fn has_records(&self) -> bool {
        self.objects > 0 && self.start < self.end
    }
}

/// One change of [`Tiers`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TierRecord {
    /// A partition's entry is new, or has changed.
    Set {
        /// The partition.
        id: TopicPartition,
        /// All of the entry.
        tier: Arc<Tier>,
    },
    /// The objects of a topic that were written before a metadata offset are to be deleted; with `None` they are gone.
    Purge {
        /// The topic.
        topic: TopicId,
        /// That offset.
        below: Option<Offset>,
    },
}

/// All tiers of a cluster.
#[derive(Clone, Debug, Default)]
pub struct Tiers {
    entries: SharedMap<TopicPartition, Arc<Tier>>,
    purges: SharedMap<TopicId, Offset>,
}

impl Tiers {
    /// A partition's entry. It has none before its first upload.
    pub fn get(&self, id: TopicPartition) -> Option<&Arc<Tier>> {
        self.entries.get(&id)
    }

    /// The entries of a topic.
    pub fn of(&self, topic: TopicId) -> impl Iterator<Item = (TopicPartition, &Arc<Tier>)> {
        let from = self.entries.iter_after(move |id| id.topic < topic);
        from.take_while(move |(id, _)| id.topic == topic).map(|(id, tier)| (*id, tier))
    }

    /// The topics that were deleted or gave up their tier, each with the metadata offset of that. Their objects are
    /// still to be deleted.
    pub fn purges(&self) -> impl Iterator<Item = (TopicId, Offset)> {
        self.purges.iter().map(|(topic, below)| (*topic, *below))
    }

    /// The partitions whose entry differs in `after`.
    pub fn changed(&self, after: &Tiers) -> Vec<TopicPartition> {
        let mut changed = Vec::new();
        self.entries.differences(&after.entries, Arc::ptr_eq, |id, _, _| changed.push(*id));
        changed
    }

    /// The records that rebuild it.
    pub(crate) fn records(&self) -> impl Iterator<Item = TierRecord> {
        let entries =
            self.entries.iter().map(|(id, it)| TierRecord::Set { id: *id, tier: it.clone() });
        entries.chain(
            self.purges().map(|(topic, below)| TierRecord::Purge { topic, below: Some(below) }),
        )
    }

    pub(super) fn apply(&mut self, record: &TierRecord) {
        match record {
            TierRecord::Set { id, tier } => _ = self.entries.insert(*id, tier.clone()),
            TierRecord::Purge { topic, below: Some(below) } => {
                _ = self.purges.insert(*topic, *below)
            }
            TierRecord::Purge { topic, below: None } => _ = self.purges.remove(topic),
        }
    }

    /// The record at this metadata offset ends a topic's tier.
    pub(super) fn end(&mut self, topic: TopicId, at: Offset) {
        for id in Vec::from_iter(self.of(topic).map(|(id, _)| id)) {
            self.entries.remove(&id);
        }
        self.purges.insert(topic, at.plus(1));
    }
}
