//! The state of a log's first records without the records, so that another log can go on behind them.
//!
//! An owner that stores old batches elsewhere passes each to a [`Prefix`], and keeps its bytes with them. A log that
//! [restarts from it](super::Log::restart_from) recognizes retries and open transactions as if it had those batches.

use rkyv::util::AlignedVec;
use rkyv::{Archive, Deserialize, Serialize, rancor};

use crate::batch::Batch;
use crate::epochs::Epochs;
use crate::ids::{LeaderEpoch, Offset};
use crate::producers::{ProducerLimits, Producers, ProducersSnapshot};
use crate::time::Timestamp;

/// The producers and the last leader epoch of the records below an offset.
#[derive(Clone, Debug)]
pub struct Prefix {
    pub(super) producers: Producers,
    epoch: Option<LeaderEpoch>,
}

/// It never changes. The owner adds a version and a checksum.
#[derive(Archive, Serialize, Deserialize)]
struct Layout {
    producers: ProducersSnapshot,
    epoch: Option<i32>,
}

impl Prefix {
    /// A prefix without producers.
    pub fn new(limits: ProducerLimits, end: Offset, epoch: Option<LeaderEpoch>) -> Prefix {
        Prefix { producers: Producers::new(limits, end), epoch }
    }

    /// The offset behind its last batch.
    pub fn end(&self) -> Offset {
        self.producers.end()
    }

    /// Its producers.
    pub fn producers(&self) -> &Producers {
        &self.producers
    }

    /// Grows by the next batch, which is committed. The wall clock says `now`.
    pub fn push(&mut self, batch: &Batch<'_>, now: Timestamp) {
        assert!(batch.next_offset() > self.end(), "a prefix takes each batch once");
        self.producers.update(batch, now);
        self.producers.on_committed(batch.next_offset());
        self.epoch = Some(batch.leader_epoch()).filter(|epoch| epoch.0 >= 0).or(self.epoch);
    }

    /// Forgets the producers that have been idle for too long.
    pub fn expire(&mut self, now: Timestamp) {
        self.producers.expire(now, usize::MAX);
    }

    /// Its stored form.
    pub fn encode(&self) -> Vec<u8> {
        let (producers, epoch) = (self.producers.snapshot(), self.epoch.map(|it| it.0));
        let archive = rkyv::to_bytes::<rancor::Error>(&Layout { producers, epoch });
        archive.expect("an archive in memory fits 2 GiB").into_vec()
    }

    /// Reads the output of [`Prefix::encode`].
    pub fn decode(bytes: &[u8], limits: ProducerLimits) -> Result<Prefix, String> {
        let mut aligned = AlignedVec::<16>::with_capacity(bytes.len());
        aligned.extend_from_slice(bytes);
        let layout = rkyv::from_bytes::<Layout, rancor::Error>(&aligned);
        let Layout { producers, epoch } = layout.map_err(|error| error.to_string())?;
        let restored = Producers::restore(&producers, limits).map_err(|error| error.to_string())?;
        let epochs = Vec::from_iter(epoch.map(|epoch| (epoch, producers.end)));
        Ok(Prefix { producers: restored.after(&epochs), epoch: epoch.map(LeaderEpoch) })
    }

    /// The epochs of a log that has deleted all of these records.
    pub(super) fn epochs(&self) -> Epochs {
        let last = Vec::from_iter(self.epoch.map(|epoch| (epoch.0, self.end().value())));
        Epochs::restore(&last).expect("one epoch is not too many")
    }
}
