//! A partition with one replica on the simulated machine. Checks its tickets, high watermark and
//! reads while the disk fills up or fails, or the configuration changes.

#![allow(clippy::type_complexity)] // a tuple that one test keeps for itself

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use engine::Store;
use engine::batch::{BatchBuilder, NewRecord, Producer, Sequence, batches, check_trusted};
use engine::config::LogConfig;
use engine::env::sim::{End, Fault, Node, OpKind, Random, Sim, SimEnv, seeds};
use engine::env::{Env, Queue};
use engine::ids::{
    BrokerEpoch, BrokerId, LeaderEpoch, Offset, PartitionIndex, ProducerEpoch, ProducerId, TopicId,
    TopicPartition,
};
use engine::log::{AppendError, Cleaner, Log, Shared};
use engine::producers::{ProducerError, RETRY_MS};
use engine::time::{Agreed, Clock, Timestamp};
use replication::messages::{FetchPart, Position, ReplicaFetch};
use replication::partition::{Lost, Refused};
use replication::role::{Assignment, Change, PartitionEpoch};
use replication::{Acks, Guard, Isolation, Marker, Partition, Ticket, Verification};

const ME: BrokerId = BrokerId(1);
const DIR: &str = "/data/t/0";

fn each_seed(run: impl Fn(u64) + Sync) {
    seeds::all(seeds::chosen(300), |seed| {
        run(seed);
        Ok(())
    });
}

/// The outcome of each batch, by the number that it contains.
#[derive(Default)]
struct Fates {
    /// Where it was put, and how its ticket ended.
    by_number: BTreeMap<u64, (Acks, Offset, Option<Result<(), Lost>>)>,
}

#[derive(Clone)]
struct World {
    env: SimEnv,
    random: Rc<Random>,
    shared: Shared<SimEnv>,
    config: LogConfig,
    partition: Partition<SimEnv>,
    fates: Rc<RefCell<Fates>>,
    next: Rc<Cell<u64>>,
}

async fn store(env: &SimEnv) -> Shared<SimEnv> {
    Store::open(env, "/data").await.unwrap().shared().clone()
}

async fn open(env: &SimEnv, config: LogConfig, shared: &Shared<SimEnv>) -> Partition<SimEnv> {
    let topic = TopicId::from_bytes([1; 16]);
    let identity = TopicPartition { topic, partition: PartitionIndex(0) };
    let (log, _) = Log::open(env, Path::new(DIR), identity, Rc::new(config), shared).await.unwrap();
    Partition::lead(env, log, ME, LeaderEpoch(3), &[ME])
}

impl World {
    async fn new(env: SimEnv, random: Random) -> World {
        let config = LogConfig {
            segment_bytes: 20_000,
            flush_messages: [1, 1, 5, 1_000][random.below(4) as usize],
            flush_ms: random.chance(1, 2).then_some(20),
            ..LogConfig::default()
        };
        let shared = store(&env).await;
        let partition = open(&env, config, &shared).await;
        World {
            env,
            random: Rc::new(random),
            shared,
            config,
            partition,
            fates: Rc::default(),
            next: Rc::default(),
        }
    }

    /// Appends a batch with a number of its own inside; a task of its own waits for its ticket.
    fn append(&self) -> Result<(), Refused> {
        let acks = [Acks::None, Acks::Leader, Acks::All, Acks::All];
        self.append_with(acks[self.random.below(4) as usize])
    }

    fn append_with(&self, acks: Acks) -> Result<(), Refused> {
        let number = self.next.replace(self.next.get() + 1);
        let mut value = vec![1; self.random.below(3_000) as usize + 8];
        value[..8].copy_from_slice(&number.to_be_bytes());
        let mut builder = BatchBuilder::new(u32::MAX);
        for _ in 0..self.random.between(1, 3) {
            let record = NewRecord { value: Some(&value), ..NewRecord::default() };
            builder.push(&record).expect("no maximum");
        }
        let bytes = builder.build().expect("uncompressed");
        let checked = check_trusted(&bytes).expect("well made");
        let ticket = self.partition.append(&checked, acks)?;
        let base = ticket.appended.base;
        self.fates.borrow_mut().by_number.insert(number, (acks, base, None));
        let world = self.clone();
        self.env.spawn(Queue::Request, async move { world.wait(number, acks, ticket).await });
        Ok(())
    }

    async fn wait(&self, number: u64, acks: Acks, ticket: Ticket) {
        let done = ticket.done().await;
        let (log, end) = (self.partition.log(), ticket.appended.end);
        if done.is_ok() {
            assert!(ticket.is_done(), "done means done");
            match acks {
                Acks::None => {}
                Acks::Leader => assert!(log.written().value() >= end.value(), "{number}"),
                Acks::All => assert!(self.partition.high_watermark() >= end, "{number}"),
            }
        }
        let mut fates = self.fates.borrow_mut();
        fates.by_number.get_mut(&number).expect("entered at its append").2 = Some(done);
    }

    async fn pause(&self, micros: u64) {
        self.env.sleep_until(self.env.now().after(Duration::from_micros(micros))).await;
    }

    /// Everything that consumers can read, as numbers by base offset.
    async fn read_committed(&self, partition: &Partition<SimEnv>) -> BTreeMap<u64, u64> {
        let watermark = partition.high_watermark();
        let (mut at, mut found) = (partition.log().start(), BTreeMap::new());
        while at < watermark {
            let chunk = partition.read(at, 10_000, true, Isolation::Uncommitted).await.unwrap();
            for batch in chunk.slices.iter().flat_map(|slice| batches(slice)) {
                let batch = batch.unwrap();
                assert!(batch.next_offset() <= partition.high_watermark(), "above the watermark");
                let mut scratch = Vec::new();
                // Compaction may leave a batch without records.
                let Some(first) = batch.records(&mut scratch, 1 << 20).unwrap().next() else {
                    continue;
                };
                let number = first.unwrap().value.unwrap()[..8].try_into().unwrap();
                found.insert(batch.base_offset().value(), u64::from_be_bytes(number));
            }
            assert!(chunk.next > at, "stuck at {at} of {watermark}");
            at = chunk.next;
        }
        found
    }

    /// A batch whose ticket succeeded is at the ticket's offset. One whose ticket failed is absent.
    async fn compare(&self, partition: &Partition<SimEnv>) {
        let found = self.read_committed(partition).await;
        let numbers: Vec<u64> = found.values().copied().collect();
        for (number, (acks, base, fate)) in &self.fates.borrow().by_number {
            match (acks, fate) {
                (Acks::All, Some(Ok(()))) => {
                    assert_eq!(found.get(&base.value()), Some(number), "acknowledged and gone");
                }
                (Acks::Leader | Acks::All, Some(Err(Lost::GivenUp))) => {
                    assert!(!numbers.contains(number), "{number} was given up, and is there");
                }
                _ => {}
            }
        }
        let mut once = numbers.clone();
        once.sort_unstable();
        once.dedup();
        assert_eq!(once.len(), numbers.len(), "a batch is there twice");
    }

    fn unanswered(&self) -> usize {
        self.fates.borrow().by_number.values().filter(|fate| fate.2.is_none()).count()
    }
}

fn in_world<Fut: Future<Output = ()>>(seed: u64, run: impl FnOnce(World, Node) -> Fut) {
    let sim = Sim::new(seed);
    let node = sim.node();
    let env = node.env();
    let random = sim.workload(0);
    node.run(async {
        let world = World::new(env, random).await;
        run(world, node.clone()).await;
    })
    .expect("nobody ends the node");
}

#[test]
fn tickets_of_a_disk_that_fills_up_tell_the_truth() {
    each_seed(|seed| {
        in_world(seed, async |world, node| {
            let disk = node.disk();
            let mut watermark = Offset::ZERO;
            for _ in 0..6 {
                match world.random.below(3) {
                    0 => disk.set_capacity(Some(disk.used() + world.random.below(60_000))),
                    1 => disk.fail(Fault::enospc(OpKind::Put).skip(2).times(1)),
                    _ => disk.fail(Fault::enospc(OpKind::Put).times(3)),
                }
                for _ in 0..15 {
                    match world.append() {
                        Ok(()) | Err(Refused::Log(AppendError::NoSpace)) => {}
                        Err(other) => panic!("{other}"),
                    }
                    let micros = [0, 0, 300, 600_000][world.random.below(4) as usize];
                    world.pause(micros).await;
                    assert!(world.partition.high_watermark() >= watermark, "it never falls");
                    watermark = world.partition.high_watermark();
                    assert!(!world.partition.watch().is_closed());
                }
                disk.set_capacity(None);
                disk.heal();
                world.pause(2_000_000).await;
                world.partition.log().flush().await.unwrap();
            }
            world.pause(100_000).await;
            assert_eq!(world.unanswered(), 0);
            assert!(world.shared.disk.failed().is_none());
            assert_eq!(world.partition.high_watermark(), world.partition.log().end());
            world.compare(&world.partition).await;
        });
    });
}

#[test]
fn a_change_of_the_durability_class_leaves_nobody_waiting() {
    each_seed(|seed| {
        in_world(seed, async |mut world, _| {
            for _ in 0..40 {
                world.append().unwrap();
                if world.random.chance(1, 3) {
                    world.config.flush_messages = [1, 2, 1_000][world.random.below(3) as usize];
                    world.config.flush_ms = None;
                    world.partition.configure(Rc::new(world.config));
                    world.append().unwrap();
                }
                world.pause([0, 0, 200, 3_000][world.random.below(4) as usize]).await;
            }
            world.pause(100_000).await;
            assert_eq!(world.unanswered(), 0, "flush.messages {}", world.config.flush_messages);
            world.compare(&world.partition).await;
        });
    });
}

#[test]
fn after_a_device_error_nobody_is_told_that_all_is_well() {
    each_seed(|seed| {
        let sim = Sim::new(seed);
        let node = sim.node();
        let (env, random) = (node.env(), sim.workload(0));
        let world = node.run(async {
            let world = World::new(env, random).await;
            let kind = [OpKind::Put, OpKind::Write, OpKind::Sync][world.random.below(3) as usize];
            node.disk().fail(Fault::eio(kind).under("/data").skip(world.random.below(12)).times(1));
            let watch = world.partition.watch();
            for _ in 0..60 {
                match world.append() {
                    Ok(()) => {}
                    Err(Refused::Log(AppendError::DiskFailed)) => break,
                    Err(other) => panic!("{other}"),
                }
                world.pause(world.random.below(2_000)).await;
            }
            world.pause(1_000_000).await;
            if world.shared.disk.failed().is_some() {
                let pending = world.partition.high_watermark() < world.partition.log().end();
                assert!(watch.is_closed() || !pending, "a task waiting for a batch wakes");
                assert_eq!(world.unanswered(), 0);
            }
            world
        });
        let world = world.expect("nobody ends the node");
        // A failed sync has lost what it was to sync; the machine shows that when it starts anew.
        node.end(End::PowerCut);
        node.disk().heal();
        let env = node.env();
        let checked = node.run(async {
            let shared = store(&env).await;
            let partition = open(&env, world.config, &shared).await;
            let found = world.read_committed(&partition).await;
            if world.config.flush_messages > 1 {
                // Here written records count as committed, and they do not survive a power cut.
                return;
            }
            for (number, (acks, base, fate)) in &world.fates.borrow().by_number {
                if (*acks, fate) == (Acks::All, &Some(Ok(()))) {
                    assert_eq!(found.get(&base.value()), Some(number), "acknowledged and gone");
                }
            }
        });
        checked.expect("nobody ends the node");
    });
}

#[test]
fn its_end_answers_everybody() {
    each_seed(|seed| {
        in_world(seed, async |world, _| {
            for _ in 0..world.random.below(20) {
                world.append().unwrap();
                world.pause([0, 300][world.random.below(2) as usize]).await;
            }
            let watch = world.partition.watch();
            let retires = world.random.chance(1, 2);
            if retires {
                world.partition.retire();
            }
            world.partition.close().await.unwrap();
            assert!(world.append().is_err());
            world.pause(100_000).await;
            assert!(watch.is_closed());
            assert_eq!(world.unanswered(), 0);
            let partition = open(&world.env, world.config, &world.shared).await;
            if retires {
                let fates = world.fates.borrow();
                let good = fates.by_number.values().filter(|f| f.0 == Acks::All);
                let good = good.filter(|fate| fate.2 == Some(Ok(()))).map(|fate| fate.1);
                assert!(good.max().is_none_or(|last| last < partition.high_watermark()));
            } else {
                assert_eq!(partition.high_watermark(), world.partition.log().end());
                world.compare(&partition).await;
            }
        });
    });
}

#[test]
fn an_idle_partition_costs_no_task_and_answers_like_a_log() {
    in_world(7, async |world, node| {
        let before = world.env.executor().tasks();
        for _ in 0..20 {
            world.append().unwrap();
        }
        world.partition.log().flush().await.unwrap();
        // The store's cache has given its memory back by then.
        world.pause(61_000_000).await;
        assert_eq!(world.env.executor().tasks(), before, "nothing runs for it");
        let end = world.partition.high_watermark();
        assert_eq!(end, world.partition.log().end());
        assert_eq!(world.partition.last_stable_offset(), end);
        let of_epoch = world.partition.end_of_epoch(LeaderEpoch(3)).unwrap();
        assert_eq!((of_epoch.epoch, of_epoch.end), (LeaderEpoch(3), end));
        assert_eq!(
            world.partition.find_time(Timestamp(i64::MAX), Isolation::Uncommitted).await.unwrap(),
            None
        );
        let start = world.partition.delete_before(Some(Offset::new(4))).await.unwrap();
        assert_eq!(start, Offset::new(4));
        world.partition.delete_before(Some(end.plus(1))).await.expect_err("above the watermark");
        assert_eq!(world.partition.delete_before(None).await.unwrap(), end);
        world.partition.retain().await.unwrap();
        world.partition.maintain().await.unwrap();
        let files = node.disk().files();
        let logs: Vec<_> = files.iter().filter(|path| path.ends_with(".log")).collect();
        assert_eq!(logs.len(), 1, "{logs:?}");
    });
}

#[test]
fn the_end_of_a_leadership_is_told_to_one_that_waits_for_it() {
    each_seed(|seed| {
        in_world(seed, async |world, _| {
            let replicas = vec![ME, BrokerId(2)];
            let leadership = |leader, epoch| Assignment {
                leader: Some(leader),
                leader_epoch: LeaderEpoch(epoch),
                partition_epoch: PartitionEpoch(epoch),
                replicas: replicas.clone(),
                isr: replicas.clone(),
            };
            let partition = &world.partition;
            assert_eq!(partition.assign(leadership(ME, 5)).await, Change::Leads);
            let start = partition.high_watermark();
            world.append_with(Acks::All).unwrap();
            let watch = partition.watch();
            world.pause(world.random.below(3_000)).await;
            assert_eq!(partition.high_watermark(), start, "the other one has promised nothing");
            assert_eq!(partition.assign(leadership(ME, 4)).await, Change::Ignored);
            let change = partition.assign(leadership(BrokerId(2), 6)).await;
            assert_eq!(change, Change::Follows { cut: None });
            assert!(watch.is_closed() && !partition.watch().is_closed());
            assert!(matches!(world.append_with(Acks::All), Err(Refused::NotLeader)));
            let news = partition.follow_news().expect("it follows");
            assert_eq!((news.leader, news.place), (BrokerId(2), true));
            assert!(!partition.follow_news().unwrap().place, "a position is named once");
            // Leading again does not bring the old ticket back.
            assert_eq!(partition.assign(leadership(ME, 7)).await, Change::Leads);
            let mut alone = leadership(ME, 7);
            (alone.isr, alone.partition_epoch) = (vec![ME], PartitionEpoch(8));
            assert_eq!(partition.assign(alone).await, Change::Version);
            world.pause(100_000).await;
            assert_eq!(partition.high_watermark(), partition.log().end());
            let fates = world.fates.borrow();
            let fate = fates.by_number.values().next_back().unwrap();
            assert_eq!(fate.2, Some(Err(Lost::NotLeader)), "nobody knows, for the producer");
        });
    });
}

/// A producer whose coordinator writes in its name, and that keeps its epoch.
const OLD_CLIENT: Producer =
    Producer { id: ProducerId(7), epoch: ProducerEpoch(0), base_sequence: None };

/// A producer has several batches in flight when the partition briefly refuses the first. No later
/// batch overtakes it, and a follower rejects none as out of order.
#[test]
fn no_batch_passes_a_refused_one() {
    in_world(1, async |world, node| {
        let partition = &world.partition;
        let append = |sequence| {
            let base_sequence = Sequence::from_wire(sequence);
            let producer = Producer { base_sequence, ..OLD_CLIENT };
            partition.admits_from(Some(producer), Acks::Leader)?;
            let mut builder = BatchBuilder::new(10_000).producer(producer);
            // Each batch needs another block of the volume.
            builder.push(&NewRecord { value: Some(&[0; 4 << 10]), ..Default::default() }).unwrap();
            let bytes = builder.build().unwrap();
            let ticket = partition.append(&check_trusted(&bytes).unwrap(), Acks::Leader)?;
            Ok(ticket.appended.base.value())
        };
        let led_by = async |leader, epoch| {
            let all = vec![ME, BrokerId(2)];
            let leadership = Assignment {
                leader: Some(leader),
                leader_epoch: LeaderEpoch(epoch),
                partition_epoch: PartitionEpoch(epoch),
                replicas: all.clone(),
                isr: all,
            };
            partition.assign(leadership).await
        };

        // The device is full: also for a producer that the log does not know yet.
        let full = Err(Refused::Log(AppendError::NoSpace));
        for first in [0, 1] {
            node.disk().set_capacity(Some(1));
            world.pause(100_000).await;
            assert_eq!(append(first), full);
            node.disk().set_capacity(None);
            world.pause(2_000_000).await;
            assert!(append(first + 1).is_err(), "there is room, but not before the other");
            assert_eq!(append(first), Ok(first as u64));
        }

        // Another broker leads, until this one does.
        assert_eq!(led_by(BrokerId(2), 5).await, Change::Follows { cut: None });
        assert_eq!(append(2), Err(Refused::NotLeader));
        for base_sequence in [0, 9].map(Sequence::from_wire) {
            let new = Producer { id: ProducerId(8), base_sequence, ..OLD_CLIENT };
            assert_eq!(partition.admits_from(Some(new), Acks::All), Err(Refused::NotLeader));
        }
        assert_eq!(led_by(ME, 6).await, Change::Leads);
        assert!(append(3).is_err());
        assert_eq!((append(2), append(3)), (Ok(2), Ok(3)));
        let gap = append(7);
        assert!(matches!(gap, Err(Refused::Log(AppendError::Producer(_)))), "{gap:?}");
    });
}

fn guard(partition: &Partition<SimEnv>) -> Guard {
    match partition.verification(OLD_CLIENT, false).unwrap() {
        Verification::Needed(guard) => guard,
        Verification::Ongoing => panic!("no transaction is open"),
    }
}

#[test]
fn what_was_confirmed_for_one_transaction_is_no_part_of_the_next() {
    in_world(1, async |world, _| {
        let partition = &world.partition;
        let write = |guard| {
            let mut builder = BatchBuilder::new(999).producer(OLD_CLIENT).transactional();
            builder.push(&NewRecord::default()).unwrap();
            let bytes = builder.build().unwrap();
            let written =
                partition.append_verified(&check_trusted(&bytes).unwrap(), Acks::All, guard);
            let admitted = partition.admits_part(OLD_CLIENT, Some(guard));
            assert_eq!(written.as_ref().err(), admitted.as_ref().err());
            written.map(|ticket| ticket.appended.base)
        };
        let end = |coordinator_epoch| {
            let Producer { id: producer, epoch, .. } = OLD_CLIENT;
            let marker = Marker { producer, epoch, coordinator_epoch, commit: true, bumped: false };
            partition.append_marker(&marker).map(|_| partition.log().end())
        };
        let late = guard(partition);
        end(0).unwrap();
        let next = guard(partition);
        assert_eq!(write(late), Err(Refused::Unverified));
        write(next).unwrap();
        write(next).expect("two were confirmed at once");
        assert_eq!(write(late), Err(Refused::Unverified), "though a transaction is open");

        // Its marker comes again: from the same coordinator, and from the one after it.
        let ended = end(0).unwrap();
        assert_eq!(end(0), Ok(ended));
        assert_eq!(end(3), Ok(ended.plus(1)), "it is written, so that the old one is fenced");
        assert_eq!(end(3), Ok(ended.plus(1)));
        assert!(end(2).is_err());
        assert_eq!(guard(partition).coordinator_epoch_min, 3);
        partition.close().await.unwrap();
        let partition = open(&world.env, world.config, &world.shared).await;
        let known = partition.log().with_producers(|all| all.active().next().unwrap());
        assert_eq!(known.coordinator_epoch, Some(3));
    });
}

#[test]
fn a_marker_that_is_refused_for_its_epoch_voids_its_guards() {
    in_world(1, async |world, _| {
        let (partition, Producer { id: producer, epoch, .. }) = (&world.partition, OLD_CLIENT);
        let _ = guard(partition);
        let newer = Producer { epoch: ProducerEpoch(epoch.0 + 5), ..OLD_CLIENT };
        let base_sequence = Sequence::from_wire(0);
        let mut builder = BatchBuilder::new(999).producer(Producer { base_sequence, ..newer });
        builder.push(&NewRecord::default()).unwrap();
        let bytes = builder.build().unwrap();
        let _ = partition.append(&check_trusted(&bytes).unwrap(), Acks::All).unwrap();
        let marker = Marker { producer, epoch, coordinator_epoch: 0, commit: false, bumped: false };
        assert!(partition.append_marker(&marker).is_err());
        assert_eq!(partition.verifications(), 0);
    });
}

#[test]
fn verifications_that_were_never_confirmed_keep_no_producer_out() {
    in_world(1, async |world, _| {
        let partition = &world.partition;
        let slow = guard(partition);
        for id in (100..20_100).map(ProducerId) {
            let _ = partition.verification(Producer { id, ..OLD_CLIENT }, false).unwrap();
        }
        let again = Refused::Log(ProducerError::TooManyOpen { max: 10_000 }.into());
        assert_eq!(partition.admits_part(OLD_CLIENT, Some(slow)), Err(again));
        assert_eq!(partition.admits_part(OLD_CLIENT, Some(guard(partition))), Ok(()));
    });
}

/// The world's partition, opened again with other settings.
async fn reopened(world: &World, config: LogConfig) -> Partition<SimEnv> {
    world.partition.close().await.unwrap();
    open(&world.env, config, &world.shared).await
}

#[test]
fn a_full_table_of_producers_takes_markers_at_once_and_newcomers_after_an_expiry() {
    in_world(1, async |world, _| {
        let config =
            LogConfig { producers_max: 2, producer_expiration_ms: RETRY_MS, ..world.config };
        let partition = reopened(&world, config).await;
        let append = |id| {
            let producer =
                Producer { id: ProducerId(id), base_sequence: Some(Sequence::ZERO), ..OLD_CLIENT };
            let mut builder = BatchBuilder::new(1_000).producer(producer);
            builder.push(&NewRecord::default()).unwrap();
            let bytes = builder.build().unwrap();
            let ticket = partition.append(&check_trusted(&bytes).unwrap(), Acks::Leader);
            ticket.map(|ticket| ticket.appended.base.value())
        };
        let full = Refused::Log(AppendError::TooManyProducers);
        assert_eq!([1, 2, 3].map(append), [Ok(0), Ok(1), Err(full.clone())]);
        let admitted = partition.admits_part(OLD_CLIENT, Some(guard(&partition)));
        assert_eq!(admitted, Err(full), "a machine hears of it before it decides");

        let Producer { id: producer, epoch, .. } = OLD_CLIENT;
        let marker = Marker { producer, epoch, coordinator_epoch: 0, commit: false, bumped: false };
        partition.append_marker(&marker).unwrap().done().await.unwrap();
        assert_eq!([1, 2].map(append), [Ok(0), Ok(1)], "retries are still recognised");
        world.pause(RETRY_MS * 1_000).await;
        assert_eq!(append(3), Ok(3));
    });
}

#[test]
fn a_producer_that_was_evicted_goes_on_with_its_next_sequence() {
    in_world(1, async |world, _| {
        let config =
            LogConfig { producers_max: 2, producer_expiration_ms: RETRY_MS, ..world.config };
        let partition = reopened(&world, config).await;
        let producer = |id, sequence| Producer {
            id: ProducerId(id),
            base_sequence: Sequence::from_wire(sequence),
            ..OLD_CLIENT
        };
        let is_taken = |id, sequence| {
            let mut builder = BatchBuilder::new(1_000).producer(producer(id, sequence));
            builder.push(&NewRecord::default()).unwrap();
            let bytes = builder.build().unwrap();
            partition.append(&check_trusted(&bytes).unwrap(), Acks::Leader).is_ok()
        };
        partition.greet(Some(producer(9, 0))).unwrap();
        assert!(is_taken(1, 0) && is_taken(2, 0));
        world.pause(RETRY_MS * 1_000).await;
        // This one's first batch is refused again. A new producer evicts one, and a shortage of memory the other.
        partition.greet(Some(producer(9, 0))).unwrap();
        assert!(is_taken(3, 0) && partition.log().evict_idle_producers() == 1);
        assert!(!is_taken(9, 1), "it must not overtake its first batch");
        for id in [1, 2] {
            assert!(is_taken(id, 1), "producer {id}");
            world.pause(RETRY_MS * 1_000).await;
        }
    });
}

/// A partition with five committed records of one key, each in a segment of its own.
async fn five_segments(world: &World, config: LogConfig) -> Partition<SimEnv> {
    let partition = reopened(world, LogConfig { segment_bytes: 1_500, ..config }).await;
    for _ in 0..5 {
        let mut builder = BatchBuilder::new(2_000);
        let timestamp = world.env.wall();
        let record =
            NewRecord { timestamp, key: Some(b"k"), value: Some(&[0; 1_000]), headers: &[] };
        builder.push(&record).unwrap();
        let bytes = builder.build().unwrap();
        let ticket = partition.append(&check_trusted(&bytes).unwrap(), Acks::All).unwrap();
        ticket.done().await.unwrap();
    }
    world.pause(1_000_000).await;
    partition
}

#[test]
fn retention_deletes_nothing_by_a_clock_that_is_wrong_or_unsure() {
    const DAY_MS: i64 = 86_400_000;
    in_world(1, async |world, node| {
        let config = LogConfig { retention_ms: Some(DAY_MS as u64), ..LogConfig::default() };
        let partition = five_segments(&world, config).await;
        let (env, log) = (&world.env, partition.log());
        let agreed = || Clock::Agreed(Agreed { at: env.now(), wall: env.wall() });
        let today = agreed();
        node.set_wall_skew(10 * DAY_MS);
        for (clock, deletes) in [(Clock::Unsure, false), (today, false), (agreed(), true)] {
            env.set_clock(clock);
            log.retain(log.end()).await.unwrap();
            assert_eq!(log.start() > Offset::ZERO, deletes, "{clock:?}");
        }
    });
}

#[test]
fn a_read_right_after_compaction_serves_no_removed_record() {
    in_world(1, async |world, _| {
        let config = LogConfig { compacts: true, ..LogConfig::default() };
        let partition = five_segments(&world, config).await;
        let served = async || Vec::from_iter(world.read_committed(&partition).await.into_keys());
        assert_eq!(served().await, [0, 1, 2, 3, 4]);
        let log = partition.log();
        log.compact(&mut Cleaner::new(1_000), log.end()).await.unwrap().expect("it is dirty");
        assert_eq!(served().await, [3, 4], "the newest of the closed segments, and the open one");
    });
}

#[test]
fn a_tombstone_stays_while_a_replica_is_away_or_has_not_compacted() {
    in_world(1, async |world, _| {
        let (partition, other, leader_epoch) = (&world.partition, BrokerId(2), LeaderEpoch(3));
        let (delete_retention_ms, min_dirty_ppm, segment_bytes) = (0, 0, 100);
        let config =
            LogConfig { delete_retention_ms, min_dirty_ppm, segment_bytes, ..LogConfig::default() };
        partition.configure(Rc::new(LogConfig { compacts: true, ..config }));
        let append = async |key: &[u8], value| {
            let mut builder = BatchBuilder::new(u32::MAX);
            builder.push(&NewRecord { key: Some(key), value, ..NewRecord::default() }).unwrap();
            let bytes = builder.build().unwrap();
            let _ = partition.append(&check_trusted(&bytes).unwrap(), Acks::All).unwrap();
            world.pause(1_000_000).await;
        };
        append(b"deleted", None).await;
        let cases = [
            (1, vec![ME], Offset::MAX, 1),
            (2, vec![ME, other], Offset::ZERO, 1),
            (3, vec![ME, other], Offset::MAX, 0),
        ];
        for (version, isr, cleaned, left) in cases {
            let (partition_epoch, replicas) = (PartitionEpoch(version), vec![ME, other]);
            let known =
                Assignment { leader: Some(ME), leader_epoch, partition_epoch, replicas, isr };
            let _ = partition.assign(known).await;
            for _ in 0..3 {
                append(b"other", Some(b"value")).await;
                let (id, end) = (partition.log().identity(), partition.log().end());
                let part = FetchPart {
                    id,
                    leader_epoch,
                    partition_epoch,
                    position: Some(Position { offset: end, last_epoch: Some(leader_epoch) }),
                    durable_end: end,
                    log_start: Offset::ZERO,
                    cleaned,
                    free_bytes: None,
                };
                let fetch = ReplicaFetch { replica: other, broker_epoch: BrokerEpoch(1), part };
                let _ = partition.on_replica_fetch(&fetch).expect("it follows");
                partition.compact(&mut Cleaner::new(1_000)).await.unwrap().expect("it is dirty");
            }
            let limit = engine::log::Limit { bytes_max: 1, bound: Offset::MAX, at_least_one: true };
            let first = partition.log().read(Offset::ZERO, limit).await.unwrap();
            let count = engine::batch::Batch::first(&first.slices[0]).unwrap().record_count();
            assert_eq!(count, left, "version {version}");
        }
    });
}

#[test]
fn a_lower_minimum_waits_for_the_role_that_came_with_it() {
    for next in [ME, BrokerId(2)] {
        in_world(1, async |world, _| {
            let partition = &world.partition;
            let config = |min_insync_replicas| LogConfig {
                min_insync_replicas,
                ..*partition.log().config()
            };
            let led_by = |leader, version| Assignment {
                leader: Some(leader),
                leader_epoch: LeaderEpoch(if leader == ME { 50 } else { 51 }),
                partition_epoch: PartitionEpoch(version),
                replicas: vec![ME, BrokerId(2)],
                isr: vec![leader],
            };
            partition.configure(config(2).into());
            let _ = partition.assign(led_by(ME, 50)).await;
            partition.configure_for(config(1).into(), PartitionEpoch(51));
            assert!(partition.admits(Acks::All).is_err());
            let _ = partition.assign(led_by(next, 51)).await;
            assert_eq!(partition.admits(Acks::All).is_ok(), next == ME);
        });
    }
}

/// A ticket once kept a list of all later epochs, and dropping it overflowed the stack.
#[test]
fn a_ticket_outlasts_any_number_of_epochs_but_no_other_leader() {
    in_world(1, async |world, _| {
        let (partition, other) = (&world.partition, BrokerId(2));
        let assign = async |epoch, isr: &[BrokerId]| {
            let (leader_epoch, partition_epoch) = (LeaderEpoch(epoch), PartitionEpoch(epoch));
            let (leader, replicas, isr) = (Some(isr[0]), vec![ME, other], isr.to_vec());
            let _ = partition
                .assign(Assignment { leader, leader_epoch, partition_epoch, replicas, isr })
                .await;
        };
        let mut builder = BatchBuilder::new(999);
        builder.push(&NewRecord::default()).unwrap();
        let bytes = builder.build().unwrap();
        let append = || partition.append(&check_trusted(&bytes).unwrap(), Acks::All).unwrap();
        assign(4, &[ME, other]).await;
        let deposed = append();
        assign(5, &[ME, other]).await;
        assign(6, &[other, ME]).await;
        assign(7, &[ME, other]).await;
        let kept = append();
        for epoch in 8..200_000 {
            assign(epoch, &[ME, other]).await;
        }
        assign(200_000, &[ME]).await;
        assert_eq!((kept.done().await, deposed.done().await), (Ok(()), Err(Lost::NotLeader)));
    });
}
