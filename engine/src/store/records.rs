//! A store's log by records, for programs that do not build batches themselves.

use std::io;

use derive_where::derive_where;

use super::StoreError;
use crate::batch::{self, BatchBuilder, Checked, NewRecord, STORED_BYTES_MAX};
use crate::config::EngineLimits;
use crate::env::Env;
use crate::env::real::RealEnv;
use crate::ids::{LeaderEpoch, Offset};
use crate::log::{Appended, Limit, Log, ReadError, ReaderId};
use crate::time::Timestamp;

/// The bytes of batches that one read takes, unless its first batch is larger.
const READ_BYTES: usize = 1 << 20;

/// A log of a [`Store`](super::Store). Cloning shares it.
#[derive_where(Clone)]
pub struct StoreLog<E: Env = RealEnv>(Log<E>);

/// A record that was read.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct OwnedRecord {
    /// Its place in the log.
    pub offset: Offset,
    /// Its time.
    pub timestamp: Timestamp,
    /// Its key, if it has one.
    pub key: Option<Vec<u8>>,
    /// Its value; `None` for a tombstone.
    pub value: Option<Vec<u8>>,
}

fn refused(error: impl std::error::Error + Send + Sync + 'static) -> StoreError {
    StoreError::Batch(Box::new(error))
}

impl<E: Env> StoreLog<E> {
    pub(super) fn new(log: Log<E>) -> StoreLog<E> {
        StoreLog(log)
    }

    /// The log itself: batches without a copy, retention, compaction, truncation.
    pub fn log(&self) -> &Log<E> {
        &self.0
    }

    /// Appends one record for each value, as one batch with the present time. See [`StoreLog::append_batch`].
    pub async fn append(
        &self,
        values: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<Appended, StoreError> {
        let (config, timestamp) = (self.0.config(), self.0.0.env.wall());
        let mut builder = BatchBuilder::new(config.message_bytes_max);
        for value in values {
            let record =
                NewRecord { timestamp, key: None, value: Some(value.as_ref()), headers: &[] };
            builder.push(&record).map_err(refused)?;
        }
        let bytes = builder.build().map_err(refused)?;
        let rules = config.rules(&EngineLimits::default(), timestamp);
        self.append_batch(&batch::check(&bytes, &rules).map_err(refused)?).await
    }

    /// Appends a batch, and first waits while the device is behind. The batch can be read at once, and is
    /// durable after [`StoreLog::sync`].
    pub async fn append_batch(&self, batch: &Checked<'_>) -> Result<Appended, StoreError> {
        // A caller that only appends must let the writes run.
        self.0.0.env.maybe_yield().await;
        self.room().await;
        self.append_now(batch)
    }

    /// Waits while the device is behind, or other logs hold all descriptors.
    pub async fn room(&self) {
        if let Some(journal) = self.0.congested_journal() {
            journal.room().await;
        }
        self.0.claim_file().await;
    }

    /// Appends a batch without waiting for [`StoreLog::room`].
    pub fn append_now(&self, batch: &Checked<'_>) -> Result<Appended, StoreError> {
        let epoch = self.0.with_epochs(|all| all.latest()).map_or(LeaderEpoch(0), |it| it.epoch);
        self.0.append(batch, epoch).map_err(|error| self.failure().unwrap_or(error.into()))
    }

    /// Waits until all appended records survive a power cut.
    pub async fn sync(&self) -> Result<(), StoreError> {
        let closed = || StoreError::NotOpen { dir: self.0.dir().to_owned() };
        self.0.flush().await.map_err(|_| self.failure().unwrap_or_else(closed))
    }

    /// The records from offset `from` on, up to about a mebibyte. Empty only at the end of the log.
    pub async fn read(&self, mut from: Offset) -> Result<Vec<OwnedRecord>, StoreError> {
        let (mut records, mut scratch) = (Vec::new(), Vec::new());
        loop {
            let limit = Limit { bytes_max: READ_BYTES, bound: self.0.end(), at_least_one: true };
            self.0.expect_reader(ReaderId::default(), from);
            let chunk = self.0.read(from, limit).await?;
            for batch in chunk.slices.iter().flat_map(|slice| batch::batches(slice)) {
                let batch = batch.expect("a log returns whole batches");
                let all = batch.records(&mut scratch, STORED_BYTES_MAX).map_err(ReadError::from)?;
                for record in all.filter(|_| !batch.attributes().is_control()) {
                    let record = record.map_err(ReadError::from)?;
                    records.extend((record.offset >= from).then(|| OwnedRecord {
                        offset: record.offset,
                        timestamp: record.timestamp,
                        key: record.key.map(<[u8]>::to_vec),
                        value: record.value.map(<[u8]>::to_vec),
                    }));
                }
            }
            // Markers and compacted batches hold no record.
            if !records.is_empty() || chunk.next <= from {
                return Ok(records);
            }
            from = chunk.next;
        }
    }

    /// The failure of its device, if there was one.
    fn failure(&self) -> Option<StoreError> {
        let why = self.0.0.shared.disk.failed()?;
        Some(StoreError::io("the device has failed under", self.0.dir())(io::Error::other(why)))
    }
}
