//! Transactions that write to a machine's log: offsets that a producer commits together with its
//! records. Such a request takes effect when the transaction coordinator writes a commit marker to
//! the same log.

use engine::env::Env;
use engine::ids::{Offset, ProducerEpoch, ProducerId};
use replication::{Marker, Verification};

use super::driver::{Log, PendingCommit};
use super::{Answer, RequestError, Runtime};
use crate::journal::{Entry, InTransaction};
use crate::machine::Machine;

impl<E: Env, M: Machine> Runtime<E, M> {
    /// The verification that a producer needs before [`Runtime::request_for`]. `bumps`: the client
    /// speaks `transaction.version` 2.
    pub fn verification(
        &self,
        producer: ProducerId,
        epoch: ProducerEpoch,
        bumps: bool,
    ) -> Result<Verification, RequestError> {
        if self.is_loading() {
            return Err(RequestError::Loading);
        }
        Ok(self.0.journal.verification(producer, epoch, bumps)?)
    }

    /// Like [`Runtime::request`], on behalf of a producer: the records take effect when its
    /// transaction commits. The response waits until they are committed to the log.
    pub async fn request_for(
        &self,
        part: InTransaction,
        request: M::Request,
    ) -> Result<Answer<M::Reply>, RequestError> {
        self.ask(request, Some(part)).await
    }

    /// Commits or aborts a producer's transaction (WriteTxnMarkers). Returns when the marker is
    /// committed to the log; later responses reflect it. May be repeated.
    pub async fn end_transaction(&self, marker: &Marker) -> Result<(), RequestError> {
        let inner = &self.0;
        inner.ready()?;
        if inner.journal.end_transaction(marker)? {
            M::apply_end(&mut inner.replicated.borrow_mut(), marker.producer, marker.commit);
            inner.applied.set(inner.applied.get().plus(1));
            assert!(!inner.is_stale(), "the machine alone writes its log");
        }
        inner.writer().pending().wait().await.map(drop)
    }
}

/// Applies a log entry if it is below `bound`.
pub(super) fn apply<M: Machine>(
    replicated: &mut M::Replicated,
    bound: Offset,
    entry: Entry<M::Record>,
) {
    match entry {
        Entry::Record { at, .. } | Entry::End { at, .. } if at >= bound => {}
        Entry::Record { at, of: None, record } => M::apply(replicated, at, &record),
        Entry::Record { at, of: Some(producer), record } => {
            M::apply_pending(replicated, at, producer, &record);
        }
        Entry::End { producer, commit, .. } => M::apply_end(replicated, producer, commit),
    }
}
