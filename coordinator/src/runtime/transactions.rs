//! Transactions that write to a machine's log: offsets that a producer commits together with its
//! records. What such a request brings about counts once the transaction's coordinator says so,
//! with a marker in the same log.

use engine::env::Env;
use engine::ids::{Offset, ProducerEpoch, ProducerId};
use replication::{Marker, Verification};

use super::driver::{Log, PendingCommit};
use super::{Answer, RequestError, Runtime};
use crate::journal::{Entry, InTransaction};
use crate::machine::Machine;

impl<E: Env, M: Machine> Runtime<E, M> {
    /// What has to be done before [`Runtime::request_for`] a producer. `bumps`: the client speaks
    /// `transaction.version` 2.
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

    /// Like [`Runtime::request`], in the name of a producer: what comes of it counts once its
    /// transaction is committed. The answer waits until it is in the log for good.
    pub async fn request_for(
        &self,
        part: InTransaction,
        request: M::Request,
    ) -> Result<Answer<M::Reply>, RequestError> {
        self.ask(request, Some(part)).await
    }

    /// The transaction of a producer is committed or aborted (WriteTxnMarkers). Returns when that is
    /// in the log for good; from then on the machine's answers show it. May come again.
    pub async fn end_transaction(&self, marker: &Marker) -> Result<(), RequestError> {
        let inner = &self.0;
        inner.ready()?;
        if inner.journal.end_transaction(marker)? {
            M::apply_end(&mut inner.hard.borrow_mut(), marker.producer, marker.commit);
            inner.applied.set(inner.applied.get().plus(1));
            assert!(!inner.is_stale(), "the machine alone writes its log");
        }
        inner.writer().pending().wait().await.map(drop)
    }
}

/// Makes true what stands in a log below `bound`.
pub(super) fn apply<M: Machine>(hard: &mut M::Hard, bound: Offset, entry: Entry<M::Record>) {
    match entry {
        Entry::Record { at, .. } | Entry::End { at, .. } if at >= bound => {}
        Entry::Record { at, of: None, record } => M::apply(hard, at, &record),
        Entry::Record { at, of: Some(producer), record } => {
            M::apply_pending(hard, at, producer, &record);
        }
        Entry::End { producer, commit, .. } => M::apply_end(hard, producer, commit),
    }
}
