//! Transactions that write to a machine's log: offsets that a producer commits together with its
//! records. Such a request takes effect when the transaction coordinator writes a commit marker to
//! the same log.

use engine::env::Env;
use engine::ids::{Offset, ProducerEpoch, ProducerId};
use replication::partition::Commit;
use replication::{Marker, Verification};

use super::{Answer, Inner, RequestError, Runtime, Seeing};
use crate::journal::{Entry, InTransaction, ProposeError};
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
        inner.ready().await?;
        let (end, commit) = inner.end_transaction(marker)?;
        inner.reach(&commit, end).await
    }
}

impl<E: Env, M: Machine> Inner<E, M> {
    /// Appends and applies a marker, in one turn.
    fn end_transaction(&self, marker: &Marker) -> Result<(Offset, Commit), ProposeError> {
        let state = &mut *self.state.borrow_mut();
        if self.journal.end_transaction(marker)? {
            M::apply_end(&mut state.hard, marker.producer, marker.commit);
            state.end = state.end.plus(1);
            assert_eq!(self.journal.end(), state.end, "the machine alone writes its log");
            let (hard, end, commit) = (&state.hard, state.end, self.journal.commit());
            (self.observer)(Seeing { hard, end, commit, replayed: false });
        }
        Ok((state.end, self.journal.commit()))
    }
}

/// Applies a log entry if it is below `bound`.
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
