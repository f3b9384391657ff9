//! Transactions in a partition: how they begin and end, and what read-committed consumers see.
//!
//! A batch of a transaction that is not open here needs a [`Guard`]. A marker ends the transaction
//! and voids all of the producer's guards. Each is checked and appended in one synchronous step, so
//! nothing can come in between.

use engine::batch::{self, BatchBuilder, Checked, Producer, check_trusted};
use engine::env::Env;
use engine::ids::{Offset, ProducerEpoch, ProducerId};
use engine::log::{Aborted, AppendError, Chunk, ReadError};
use engine::mutants::is_active;
use engine::producers::transactions::Ending;
use engine::producers::{ProducerError, SequenceCheck};
use engine::wait::Watch;

use super::verifications::{Guard, VERIFICATIONS_MAX, Verification};
use super::{Inner, Partition, Refused, Ticket};
use crate::leader::Acks;
use crate::mutant::Mutant;

/// The records that a consumer wants to see (`isolation.level`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Isolation {
    /// Everything up to the high watermark.
    #[default]
    Uncommitted,
    /// Everything up to the last stable offset. The consumer gets the aborted transactions below it
    /// ([`Partition::aborted`]) and skips them.
    Committed,
}

/// The marker that the coordinator writes to each partition when a transaction ends
/// (WriteTxnMarkers).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Marker {
    /// The transaction's producer.
    pub producer: ProducerId,
    /// The producer epoch of the marker. It fences older epochs.
    pub epoch: ProducerEpoch,
    /// The coordinator epoch.
    pub coordinator_epoch: i32,
    /// Whether its records count.
    pub commit: bool,
    /// `epoch` is newer than that of the transaction's records: so it is with transaction.version
    /// 2, where each transaction has an epoch of its own.
    pub bumped: bool,
}

impl<E: Env> Partition<E> {
    /// The verification that `producer` needs before it appends a transactional batch at its base
    /// sequence (a batch that a coordinator writes on its behalf has none). `bumps`: the producer
    /// gets a new epoch for each transaction (transaction.version 2), so an unknown producer starts
    /// at 0.
    pub fn verification(&self, producer: Producer, bumps: bool) -> Result<Verification, Refused> {
        let partition = &self.0;
        let (id, epoch) = (producer.id, producer.epoch);
        let leadership = partition.replica.borrow().leader().ok_or(Refused::NotLeader)?.epoch();
        let (ongoing, unknown) = partition.log.with_producers(|producers| {
            (producers.is_in_transaction(id, epoch), producers.takes_any_sequence(id))
        });
        if ongoing {
            return Ok(Verification::Ongoing);
        }
        let now = partition.env.now();
        if unknown && let Some(found) = producer.base_sequence {
            if bumps && found != batch::Sequence::ZERO {
                let error = ProducerError::OutOfOrder { id, epoch, found, last: None };
                return Err(Refused::Log(error.into()));
            }
            // Verification may fail for this one and succeed for the next.
            partition.newcomers().note(producer, now);
        }
        let mut guard = partition.verifications.borrow_mut().begin(id, epoch, leadership);
        guard.coordinator_epoch_min = partition.log.with_producers(|all| all.coordinator_epoch(id));
        Ok(Verification::Needed(guard))
    }

    /// How many verifications the partition remembers.
    pub fn verifications(&self) -> usize {
        self.0.verifications.borrow().len()
    }

    /// Forgets them, to free their memory. A batch whose verification is in progress is retried.
    pub fn displace_verifications(&self) {
        self.0.verifications.borrow_mut().displace();
    }

    /// Like [`Partition::append`], for a batch that may begin a transaction. The coordinator has
    /// confirmed the transaction that `guard` was issued for.
    pub fn append_verified(
        &self,
        batch: &Checked<'_>,
        acks: Acks,
        guard: Guard,
    ) -> Result<Ticket, Refused> {
        self.append_guarded(batch, acks, Some(guard))
    }

    /// Whether a batch without a sequence, as coordinators write it in the name of `producer`, would
    /// be taken now as part of a transaction; `guard` as in [`Partition::append_verified`]. In the
    /// same turn only the role and the device can refuse it yet ([`Partition::admits`]).
    pub fn admits_part(&self, producer: Producer, guard: Option<Guard>) -> Result<(), Refused> {
        let producer = Producer { base_sequence: None, ..producer };
        let verdict = self.0.log.with_producers(|all| all.check_from(producer, 0, true));
        let _ = verdict.map_err(AppendError::from)?;
        if !self.0.log.with_producers(|all| all.has_room_for(producer.id, self.0.env.wall())) {
            return Err(AppendError::TooManyProducers.into());
        }
        self.0.ensure_part(producer, guard)
    }

    /// Ends a transaction, including one that the producer may only be starting here. The ticket is
    /// done when the marker is committed. A repeated marker gets the same result and changes
    /// nothing.
    pub fn append_marker(&self, marker: &Marker) -> Result<Ticket, Refused> {
        if let Some(ticket) = self.skip_marker() {
            return Ok(ticket);
        }
        let &Marker { producer, epoch, coordinator_epoch, commit, bumped } = marker;
        let kind = if commit { batch::Marker::Commit } else { batch::Marker::Abort };
        let by = Producer { id: producer, epoch, base_sequence: None };
        let now = self.0.env.wall();
        let bytes = BatchBuilder::marker(kind, by, coordinator_epoch, now).build();
        let bytes = bytes.expect("nothing is compressed");
        let batch = check_trusted(&bytes).expect("it was just built");
        let any = is_active(Mutant::AnyCoordinator);
        let coordinator_epoch = if any { i32::MAX } else { coordinator_epoch };
        let ending = Ending { producer, epoch, coordinator_epoch, bumped };
        let ticket = self.try_append(Acks::All, |log, leadership| {
            Ok(log.append_marker(&batch, &ending, leadership)?)
        });
        // The coordinator does not repeat a marker whose epoch is over. The log may forget the newer
        // epoch, and would then take a batch that has waited with its guard.
        let is_late = matches!(
            ticket,
            Err(Refused::Log(AppendError::Producer(ProducerError::OldEpoch { .. })))
        );
        if (ticket.is_ok() || is_late) && !is_active(Mutant::KeepGuards) {
            // With one epoch per transaction, a verification in the marker's own epoch belongs to
            // the next transaction.
            let ends = ProducerEpoch(if bumped { epoch.0.saturating_sub(1) } else { epoch.0 });
            self.0.verifications.borrow_mut().end(producer, ends);
        }
        ticket
    }

    /// Exclusive end of what read-committed consumers see: the high watermark, or where the first
    /// transaction begins that is undecided there.
    pub fn last_stable_offset(&self) -> Offset {
        self.0.log.last_stable(self.high_watermark())
    }

    /// Exclusive end of what a consumer sees.
    pub fn bound(&self, isolation: Isolation) -> Offset {
        match isolation {
            Isolation::Uncommitted => self.high_watermark(),
            Isolation::Committed => self.last_stable_offset(),
        }
    }

    /// A watch on [`Partition::bound`]; it closes like [`Partition::watch`].
    pub fn watch_for(&self, isolation: Isolation) -> Watch {
        match isolation {
            Isolation::Uncommitted => self.watch(),
            Isolation::Committed => self.0.stable.borrow().clone(),
        }
    }

    /// The aborted transactions of which batches are in `chunk`, which was read with
    /// [`Isolation::Committed`]; by first offset. `None`: the log has changed, and must be read again.
    pub async fn aborted(&self, chunk: &Chunk) -> Result<Option<Vec<Aborted>>, ReadError> {
        self.0.log.aborted(chunk, self.high_watermark()).await
    }
}

impl<E: Env> Inner<E> {
    /// Whether a batch may be appended as far as transactions are concerned.
    pub(super) fn ensure_verified(
        &self,
        batch: &Checked<'_>,
        guard: Option<Guard>,
    ) -> Result<(), Refused> {
        let attributes = batch.attributes();
        if !attributes.is_transactional() || attributes.is_control() {
            return Ok(());
        }
        let producer = batch.producer().ok_or(Refused::Unverified)?;
        let verdict = self.log.with_producers(|producers| producers.check(batch));
        match verdict {
            Ok(SequenceCheck::Duplicate(_)) => Ok(()),
            _ => self.ensure_part(producer, guard),
        }
    }

    /// Whether `producer` may write for a transaction: it is open here, or has just been confirmed.
    fn ensure_part(&self, producer: Producer, guard: Option<Guard>) -> Result<(), Refused> {
        let Producer { id, epoch, .. } = producer;
        let is_open = || self.log.with_producers(|all| all.is_in_transaction(id, epoch));
        match guard {
            // The retry gets a new guard.
            Some(guard) if guard.leadership != self.replica.borrow().epoch() => {
                Err(Refused::NotLeader)
            }
            // An open transaction is not enough: an old client uses one epoch for all of them.
            Some(guard) if self.verifications.borrow().holds(id, epoch, guard) => Ok(()),
            Some(guard) if self.verifications.borrow().is_displaced(guard) => {
                Err(Refused::Log(ProducerError::TooManyOpen { max: VERIFICATIONS_MAX }.into()))
            }
            None if is_open() => Ok(()),
            _ => Err(Refused::Unverified),
        }
    }
}
