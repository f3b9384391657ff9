//! Producers that write in transactions, and a coordinator that ends them: it never fails itself, but
//! its requests are late, come twice, and come from one that was replaced. Consumers read what is
//! committed, from leaders and followers, and are to see whole transactions only.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use engine::batch::{BatchBuilder, NewRecord, Producer, Sequence, check_trusted};
use engine::ids::{ProducerEpoch, ProducerId};
use engine::log::AppendError;
use futures_lite::future;
use replication::partition::Refused;
use replication::{Acks, Marker, Ticket, Verification};

use super::Shared;

/// How often a request is tried again.
const ATTEMPTS: usize = 400;

/// The coordinator's decisions, and the acknowledgements that producers received.
#[derive(Default)]
pub struct Truth {
    /// The transaction that each producer is in.
    ongoing: RefCell<BTreeMap<i64, u64>>,
    /// By transaction: whether it was committed.
    pub decided: RefCell<BTreeMap<u64, bool>>,
    /// Transaction and number of each acknowledged batch.
    pub acked: RefCell<BTreeSet<(u64, u64)>>,
}

/// Whether a batch is committed in time. A broker that has ended never says so.
async fn is_committed(shared: &Rc<Shared>, ticket: &Ticket) -> bool {
    let in_time = async {
        shared.pause(100_000).await;
        false
    };
    future::or(async { ticket.done().await.is_ok() }, in_time).await
}

/// One producer, with its coordinator.
struct Writer {
    shared: Rc<Shared>,
    truth: Rc<Truth>,
    id: i64,
    epoch: i16,
    sequence: i32,
    coordinator_epoch: i32,
    /// Each transaction has an epoch of its own (transaction.version 2).
    bumps: bool,
}

/// A batch on its way.
#[derive(Clone)]
struct Request {
    transaction: u64,
    number: u64,
    producer: Producer,
    bumps: bool,
}

impl Request {
    fn bytes(&self) -> Vec<u8> {
        let mut value = self.transaction.to_be_bytes().to_vec();
        value.extend_from_slice(&self.number.to_be_bytes());
        let mut builder = BatchBuilder::new(999).producer(self.producer).transactional();
        builder.push(&NewRecord { value: Some(&value), ..NewRecord::default() }).expect("small");
        builder.build().expect("uncompressed")
    }

    /// One attempt, as a broker carries it out. `late`: the network takes its time.
    async fn send(&self, shared: &Rc<Shared>, truth: &Truth, late: u64) -> Option<Ticket> {
        let (bytes, partition) = (self.bytes(), shared.leader()?);
        let checked = check_trusted(&bytes).expect("well made");
        let appended = match partition.verification(self.producer, self.bumps).ok()? {
            Verification::Ongoing => {
                shared.pause(late).await;
                partition.append(&checked, Acks::All)
            }
            Verification::Needed(guard) => {
                shared.pause(shared.random.between(50, 1_000)).await;
                let ongoing = truth.ongoing.borrow().get(&self.producer.id.0).copied();
                if ongoing != Some(self.transaction) {
                    return None;
                }
                shared.pause(shared.random.between(50, 1_000) + late).await;
                partition.append_verified(&checked, Acks::All, guard)
            }
        };
        appended.ok()
    }
}

impl Writer {
    async fn write(mut self, transactions: u64) {
        for n in 0..transactions {
            self.shared.pause(self.shared.random.between(100, 3_000)).await;
            let transaction = self.id as u64 * 1_000 + n;
            self.truth.ongoing.borrow_mut().insert(self.id, transaction);
            let random = self.shared.clone();
            let mut whole = true;
            for number in 0..random.random.below(4) {
                whole &= self.deliver(transaction, number).await;
            }
            // The client gives up on a batch that is still on its way.
            let late = random.random.chance(1, 3);
            if late {
                let (shared, truth) = (self.shared.clone(), self.truth.clone());
                let request = self.request(transaction, 9);
                self.shared.sim.spawn(async move {
                    let late = shared.random.below(8_000);
                    drop(request.send(&shared, &truth, late).await);
                });
                self.shared.pause(self.shared.random.below(4_000)).await;
            }
            let commit = whole && !late && self.shared.random.chance(3, 4);
            self.end(transaction, commit).await;
            if self.bumps || late || !whole {
                (self.epoch, self.sequence) = (self.epoch + 1, 0);
            }
        }
    }

    fn request(&self, transaction: u64, number: u64) -> Request {
        let base_sequence = Sequence::from_wire(self.sequence);
        let (id, epoch) = (ProducerId(self.id), ProducerEpoch(self.epoch));
        let producer = Producer { id, epoch, base_sequence };
        Request { transaction, number, producer, bumps: self.bumps }
    }

    /// Sends a batch until it is acknowledged.
    async fn deliver(&mut self, transaction: u64, number: u64) -> bool {
        let request = self.request(transaction, number);
        for _ in 0..ATTEMPTS {
            if let Some(ticket) = request.send(&self.shared, &self.truth, 0).await
                && is_committed(&self.shared, &ticket).await
            {
                self.sequence += 1;
                self.truth.acked.borrow_mut().insert((transaction, number));
                return true;
            }
            self.shared.pause(self.shared.random.between(100, 3_000)).await;
        }
        false
    }

    /// Decides, and writes the marker until it is committed.
    async fn end(&mut self, transaction: u64, commit: bool) {
        self.truth.ongoing.borrow_mut().remove(&self.id);
        self.truth.decided.borrow_mut().insert(transaction, commit);
        let marker = |epoch, coordinator_epoch, bumped| Marker {
            producer: ProducerId(self.id),
            epoch: ProducerEpoch(epoch),
            coordinator_epoch,
            commit,
            bumped,
        };
        let epoch = if self.bumps { self.epoch + 1 } else { self.epoch };
        let mut own = marker(epoch, self.coordinator_epoch, self.bumps);
        let replaced = self.shared.random.chance(1, 4);
        if replaced || self.bumps && self.shared.random.chance(1, 3) {
            // The marker arrives again, or arrives late from a replaced coordinator.
            let (shared, again) = (self.shared.clone(), own);
            self.shared.sim.spawn(async move {
                shared.pause(shared.random.below(20_000)).await;
                let leader = shared.leader();
                drop(leader.and_then(|leader| leader.append_marker(&again).ok()));
            });
        }
        self.coordinator_epoch += i32::from(replaced);
        own.coordinator_epoch = self.coordinator_epoch;
        let mut last = String::new();
        for _ in 0..10 * ATTEMPTS {
            self.shared.pause(self.shared.random.between(50, 2_000)).await;
            let Some(partition) = self.shared.leader() else { continue };
            last = match partition.append_marker(&own) {
                Ok(ticket) if is_committed(&self.shared, &ticket).await => return,
                Ok(_) => "it is not committed".to_owned(),
                Err(refused @ Refused::Log(AppendError::Producer(_))) => {
                    panic!("NoHangingTransaction: {own:?} of {transaction}: {refused}")
                }
                Err(refused) => refused.to_string(),
            };
        }
        panic!("Liveness: {own:?} is not written: {last}");
    }
}

/// Some transactions of several producers, one after the other; returns when all have ended.
pub async fn produce(shared: &Rc<Shared>, truth: &Rc<Truth>, transactions: u64) {
    let ended = engine::wait::Watch::new(0);
    for id in 1..=3 {
        let writer = Writer {
            shared: shared.clone(),
            truth: truth.clone(),
            id,
            epoch: 0,
            sequence: 0,
            coordinator_epoch: 0,
            bumps: shared.random.chance(1, 2),
        };
        let ended = ended.clone();
        shared.sim.spawn(async move {
            writer.write(transactions).await;
            ended.raise(ended.value() + 1);
        });
    }
    ended.reach(3).await.expect("never closed");
}
