//! Three brokers with real logs on simulated disks, wired up as net does it. A run has streams over
//! connections that break, a controller, producers, killed processes and power cuts. Acknowledged
//! records stay, and all logs converge.

mod broker;
mod checker;
mod link;
mod transactions;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use engine::batch::{BatchBuilder, NewRecord, batches, check_trusted};
use engine::env::sim::{End, Random, Sim, SimEnv, drawn, seeds};
use engine::ids::{BrokerId, Offset, PartitionIndex, TopicId, TopicPartition};
use futures_lite::future::zip;
use replication::mutant::Mutant;
use replication::{Acks, Isolation, Partition};

use crate::controller::Controller;
use broker::{Broker, Life};
use checker::until_in_sync;

pub const PART: TopicPartition =
    TopicPartition { topic: TopicId::from_bytes([3; 16]), partition: PartitionIndex(0) };

/// The state that all tasks of a run share.
pub struct Shared {
    pub sim: Sim,
    pub random: Random,
    pub controller: RefCell<Controller>,
    pub lives: RefCell<BTreeMap<BrokerId, Rc<Life>>>,
    /// The numbers of acknowledged batches, by offset.
    acked: RefCell<BTreeMap<u64, u64>>,
    refused: RefCell<u64>,
    /// Distinct keys, of which only the newest records stay; 0: nothing is compacted.
    pub keys: u64,
    /// Bytes that compaction removed.
    pub shrunk: Cell<u64>,
}

impl Shared {
    pub async fn pause(&self, micros: u64) {
        self.sim.sleep(Duration::from_micros(micros)).await;
    }

    fn replicas(&self) -> Vec<Partition<SimEnv>> {
        self.lives.borrow().values().filter_map(|life| life.partition()).collect()
    }

    fn leader(&self) -> Option<Partition<SimEnv>> {
        self.replicas()
            .into_iter()
            .filter(|partition| partition.is_leader())
            .max_by_key(|p| p.epoch())
    }
}

/// Appends numbered batches to the current leader, and records the acknowledgements.
async fn produce(shared: Rc<Shared>, batches: u64) {
    for number in 0..batches {
        shared.pause(shared.random.between(100, 3_000)).await;
        let Some(partition) = shared.leader() else { continue };
        let mut value = vec![7; shared.random.below(2_000) as usize + 8];
        value[..8].copy_from_slice(&number.to_be_bytes());
        let mut builder = BatchBuilder::new(u32::MAX);
        for _ in 0..shared.random.between(1, 3) {
            let key = number.checked_rem(shared.keys).map(u64::to_be_bytes);
            let key = key.as_ref().map(|key| &key[..]);
            let record = NewRecord { key, value: Some(&value), ..NewRecord::default() };
            builder.push(&record).expect("no maximum");
        }
        let bytes = builder.build().expect("uncompressed");
        let checked = check_trusted(&bytes).expect("well made");
        match partition.append(&checked, Acks::All) {
            Ok(ticket) => {
                let shared = shared.clone();
                let base = ticket.appended.base.value();
                shared.clone().sim.spawn(async move {
                    if ticket.done().await.is_ok() {
                        shared.acked.borrow_mut().insert(base, number);
                    }
                });
            }
            Err(_) => *shared.refused.borrow_mut() += 1,
        }
    }
}

fn in_cluster<T>(seed: u64, keys: u64, run: impl AsyncFnOnce(Rc<Shared>, Vec<Broker>) -> T) -> T {
    let sim = Sim::new(seed);
    let random = sim.workload(0);
    let mut controller = Controller::new(seed);
    let ids: Vec<_> = (1..=3).map(BrokerId).collect();
    for &id in &ids {
        controller.register(id, false);
        controller.unfence(id);
    }
    controller.create(PART, ids.clone(), 2);
    let shared = Rc::new(Shared {
        sim,
        random,
        controller: controller.into(),
        lives: RefCell::default(),
        acked: RefCell::default(),
        refused: RefCell::default(),
        keys,
        shrunk: Cell::default(),
    });
    let brokers: Vec<_> = ids.into_iter().map(|id| Broker::new(id, &shared)).collect();
    shared.sim.run_until(async {
        start(&brokers).await;
        run(shared.clone(), brokers).await
    })
}

/// Starts the brokers that are down.
async fn start(brokers: &[Broker]) {
    for broker in brokers.iter().filter(|broker| !broker.is_up()) {
        broker.start().await;
    }
}

/// Injects some faults. All brokers run again afterwards.
async fn inject_faults(shared: &Shared, brokers: &mut [Broker]) {
    let random = &shared.random;
    for _ in 0..random.below(13) {
        shared.pause(random.between(1_000, 60_000)).await;
        random.shuffle(brokers);
        let (id, end) = (brokers[0].id(), [End::Kill, End::PowerCut][random.below(2) as usize]);
        match random.below(9) {
            0 | 1 => brokers[0].end(end),
            2 | 3 => {
                // The others go on, and compact, without this broker.
                brokers[0].end(end);
                shared.pause(random.between(1_000, 150_000)).await;
                start(&brokers[..1]).await;
            }
            4 => {
                drawn::note("an election".to_owned());
                let current = shared.controller.borrow().parts[&PART].current.leader;
                shared.controller.borrow_mut().elect(PART, current);
            }
            5 => {
                drawn::note(format!("the connections of broker {id} break"));
                brokers[0].break_links();
            }
            6 => {
                drawn::note(format!("broker {id} is fenced"));
                shared.controller.borrow_mut().fence(id);
                shared.pause(random.between(0, 20_000)).await;
                if brokers[0].is_up() {
                    shared.controller.borrow_mut().unfence(id);
                }
            }
            7 => {
                brokers.iter_mut().for_each(|broker| broker.end(End::PowerCut));
                shared.pause(random.between(1, 50_000)).await;
                start(brokers).await;
            }
            _ => start(&brokers[..1]).await,
        }
    }
    start(brokers).await;
}

/// Produces under faults. Returns the acknowledged batches and the bytes that compaction removed.
fn replicate(seed: u64, keys: u64) -> (usize, u64) {
    in_cluster(seed, keys, async |shared, mut brokers| {
        zip(produce(shared.clone(), 250), inject_faults(&shared, &mut brokers)).await;
        until_in_sync(&shared).await;
        shared.pause(1_000_000).await;
        until_in_sync(&shared).await;
        checker::logs_agree(&shared).await;
        (shared.acked.borrow().len(), shared.shrunk.get())
    })
}

/// Runs transactions under faults. Returns the number of committed batches.
fn transact(seed: u64) -> usize {
    in_cluster(seed, 0, async |shared, mut brokers| {
        let truth = Rc::new(transactions::Truth::default());
        for _ in 0..3 {
            shared.sim.spawn(checker::consume(shared.clone(), truth.clone()));
        }
        zip(transactions::produce(&shared, &truth, 12), inject_faults(&shared, &mut brokers)).await;
        // Delayed requests arrive in this time.
        shared.pause(100_000).await;
        until_in_sync(&shared).await;
        checker::transactions_are_whole(&shared, &truth).await
    })
}

#[test]
fn what_was_acknowledged_stays_whatever_ends_and_breaks() {
    let runs = seeds::all(seeds::chosen(40), |seed| Ok(replicate(seed, 0)));
    assert!(runs.iter().any(|&(acked, _)| acked > 0));
}

#[test]
fn compacted_logs_agree_on_what_is_newest() {
    // 5,342 once made a hole where the log allowed none.
    let runs = seeds::all(seeds::chosen(40).chain([5_342]), |seed| Ok(replicate(seed, 12)));
    assert!(runs.iter().any(|&(_, shrunk)| shrunk > 0));
}

#[test]
fn consumers_see_whole_transactions_whatever_ends_and_breaks() {
    let runs = seeds::all(seeds::chosen(100), |seed| Ok(transact(seed)));
    assert!(runs.iter().any(|&committed| committed > 0));
}

#[test]
fn mutants_are_caught() {
    for mutant in Mutant::OF_TRANSACTIONS {
        seeds::catch(mutant, |seed| Ok(transact(seed)));
    }
}

#[test]
fn three_brokers_agree_while_nothing_happens_to_them() {
    in_cluster(1, 0, async |shared, _brokers| {
        until_in_sync(&shared).await;
        produce(shared.clone(), 200).await;
        until_in_sync(&shared).await;
        checker::logs_agree(&shared).await;
        assert_eq!(shared.acked.borrow().len(), 200, "all of them are acknowledged");
        assert_eq!(*shared.refused.borrow(), 0);
    });
}

/// A read for consumers shows nothing above the high watermark, also on followers (B45).
#[test]
fn nobody_reads_above_the_high_watermark() {
    in_cluster(5, 0, async |shared, _brokers| {
        shared.sim.spawn(produce(shared.clone(), 150));
        for _ in 0..2_000 {
            shared.pause(shared.random.below(300)).await;
            for partition in shared.replicas() {
                let high_watermark = partition.high_watermark();
                let from = Offset::new(shared.random.below(high_watermark.value() + 1));
                let chunk =
                    partition.read(from, 100_000, true, Isolation::Uncommitted).await.unwrap();
                for batch in chunk.slices.iter().flat_map(|slice| batches(slice)) {
                    assert!(batch.unwrap().next_offset() <= partition.high_watermark());
                }
            }
        }
        until_in_sync(&shared).await;
    });
}
