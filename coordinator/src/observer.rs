//! The metadata of a broker without a vote, which receives committed entries and builds images from
//! them. Pure: the caller fetches the entries from a controller
//! ([`crate::metadata::Metadata::committed_since`]).

use std::sync::Arc;

use engine::ids::Offset;

use crate::cluster::{Cluster, Record};
use crate::controller::Controller;
use crate::image::Image;
use crate::machine::{Machine, Stored};
use crate::quorum::rebuild::rebuilds_at;
use crate::quorum::since::{MetadataFetch, MetadataUpdate};
use crate::records::{DecodeError, snapshot};

/// The cluster as of an offset of the metadata log.
#[derive(Clone, Debug, Default)]
pub struct Observer {
    cluster: Cluster,
    offset: Offset,
}

/// Why a response was rejected. No part of it was applied.
#[derive(Debug, thiserror::Error)]
pub enum ObserveError {
    /// Its end offset does not match its entries: it answers another request.
    #[error("{entries} entries from {offset} on do not end at {end}")]
    Other {
        /// Where this observer is.
        offset: Offset,
        /// How many came.
        entries: usize,
        /// Where the answer says that they end.
        end: Offset,
    },
    /// A record cannot be decoded.
    #[error("entry {at}: {error}")]
    Record {
        /// Its offset.
        at: Offset,
        /// The cause.
        error: DecodeError,
    },
    /// A snapshot cannot be decoded.
    #[error(transparent)]
    Snapshot(#[from] snapshot::SnapshotError),
    /// It does not continue the records that the observer has applied.
    #[error("the quorum was rebuilt while this broker ran: start it again")]
    Rebuilt,
}

impl Observer {
    /// The offset to fetch next. The observer has applied everything below it.
    pub fn offset(&self) -> Offset {
        self.offset
    }

    /// Applies the metadata committed since [`Observer::offset`]. Returns the new image, or `None`
    /// if there was nothing new.
    pub fn on_since(&mut self, since: &MetadataFetch) -> Result<Option<Arc<Image>>, ObserveError> {
        match &since.news {
            MetadataUpdate::Entries(entries) => self.on_entries(entries, since.end)?,
            MetadataUpdate::Snapshot(body) => self.on_snapshot(body, since.end)?,
        }
        .then(|| Image::new(self.cluster.clone(), self.offset, since.leader))
        .map_or(Ok(None), |image| Ok(Some(Arc::new(image))))
    }

    /// Applies the entries from its offset up to `end`. Returns whether there were any.
    pub fn on_entries(
        &mut self,
        entries: &[Vec<Vec<u8>>],
        end: Offset,
    ) -> Result<bool, ObserveError> {
        let offset = self.offset;
        if offset.value() + entries.len() as u64 != end.value() {
            return Err(ObserveError::Other { offset, entries: entries.len(), end });
        }
        let mut cluster = self.cluster.clone();
        for (at, records) in (offset.value()..).map(Offset::new).zip(entries) {
            for value in records {
                let record = Record::load(None, Some(value));
                let record = record.map_err(|error| ObserveError::Record { at, error })?;
                Controller::apply(&mut cluster, at, &record);
            }
        }
        self.cluster = cluster;
        self.offset = end;
        Ok(end > offset)
    }

    /// Loads a snapshot, unless the observer is already that far.
    pub fn on_snapshot(&mut self, body: &[u8], end: Offset) -> Result<bool, ObserveError> {
        let (cluster, at) = snapshot::decode(body)?;
        if at != end {
            let offset = self.offset;
            return Err(ObserveError::Other { offset, entries: 0, end });
        }
        if end <= self.offset {
            return Ok(false);
        }
        // A broker would take each replica that the lost records gave it for one that has moved away.
        if self.offset > Offset::ZERO && rebuilds_at(end) > rebuilds_at(self.offset) {
            return Err(ObserveError::Rebuilt);
        }
        self.cluster = cluster;
        self.offset = end;
        Ok(true)
    }
}
