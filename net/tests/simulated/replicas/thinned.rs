//! Replicas of a log that is compacted and also deleted from, at any offset, while brokers come and go,
//! replicas are taken away and added again, and the disks of followers have setbacks.

use std::collections::BTreeMap;
use std::rc::Rc;

use engine::batch::{Batch, Producer, Sequence, check_trusted};
use engine::config::LogConfig;
use engine::env::sim::SimEnv;
use engine::ids::{ProducerEpoch, ProducerId};
use engine::log::Cleaner;
use replication::Marker;

use super::*;

/// The offset of each key's newest record, unless that is a tombstone.
type Table = BTreeMap<u8, u64>;

struct Walk<'w> {
    world: &'w World,
    id: TopicPartition,
    table: Table,
    away: Option<BrokerId>,
}

impl Walk<'_> {
    async fn begin(world: &World) -> Walk<'_> {
        let ids = world.create(1).await;
        set_of_topic(world, "cleanup.policy", "compact,delete");
        set_of_topic(world, "delete.retention.ms", "0");
        set_of_topic(world, "min.cleanable.dirty.ratio", "0");
        world.sleep(100).await;
        Walk { world, id: ids[0], table: Table::new(), away: None }
    }

    fn below(&self, bound: u64) -> u64 {
        self.world.env.random() % bound
    }

    fn replicas(&self) -> impl Iterator<Item = Partition<SimEnv>> {
        BROKERS.into_iter().filter_map(|broker| self.world.partition(broker, self.id))
    }

    async fn leader(&self) -> (BrokerId, Partition<SimEnv>) {
        let leader = || {
            let broker = self.world.leader(self.id)?;
            Some((broker, self.world.partition(broker, self.id).filter(Partition::is_leader)?))
        };
        self.world.until("there is a leader", || leader().is_some()).await;
        leader().expect("just seen")
    }

    async fn produce(&mut self) {
        for replica in self.replicas() {
            let config = *replica.log().config();
            replica.configure(Rc::new(LogConfig { segment_bytes: 300, ..config }));
        }
        let (leader, partition) = self.leader().await;
        let (mut builder, base) = (BatchBuilder::new(1_000), partition.log().end());
        let end = base.plus(1 + self.below(6));
        for offset in base.value()..end.value() {
            let (key, value) = (self.below(12) as u8, (self.below(4) > 0).then_some(&b"v"[..]));
            let timestamp = self.world.env.wall();
            builder.push(&NewRecord { timestamp, key: Some(&[key]), value, headers: &[] }).unwrap();
            self.table.remove(&key);
            self.table.extend(value.map(|_| (key, offset)));
        }
        let mut link = self.world.connect(leader, CLIENTS).await;
        self.world.offer_batch(&mut link, self.id, 1, &builder.build().unwrap()).await;
        let (world, is_committed) = (self.world, || partition.high_watermark() == end);
        let heal = async {
            // Setbacks may keep the only follower from ever finishing a long step.
            world.sleep(20_000).await;
            self.heal();
            future::pending().await
        };
        future::or(world.until("it is committed", is_committed), heal).await;
    }

    async fn step(&mut self) {
        let (world, (leader, partition)) = (self.world, self.leader().await);
        let (any, log) = (BROKERS[self.below(3) as usize], partition.log());
        match self.below(14) {
            0..5 => self.produce().await,
            5..8 => {
                let Some(replica) = world.partition(any, self.id) else { return };
                let _ = replica.compact(&mut Cleaner::new(200 << self.below(3))).await;
            }
            8 => {
                let to = log.start().plus(self.below(log.end().since(log.start()) + 1));
                let _ = log.delete_before(to, partition.high_watermark()).await;
            }
            9 if self.away.is_none() => {
                self.heal();
                let epoch = world.decider.image().broker(leader).expect("registered").epoch;
                let partitions = vec![(self.id, partition.epoch())];
                world.decide(Request::BumpLeaderEpoch { broker: leader, epoch, partitions });
                world.sleep(100).await;
            }
            10 => self.away.take().into_iter().for_each(|away| world.begin(away)),
            11 if self.away.is_none() && any != leader => {
                world.end(any, [End::Kill, End::PowerCut][self.below(2) as usize]);
                self.away = Some(any);
                world.machine(any).disk().heal();
            }
            12 if any != leader && world.partition(any, self.id).is_some() => {
                self.heal();
                world.machine(any).disk().set_back(4 << self.below(4));
            }
            13 if any != leader && self.away.is_none_or(|away| away == any) => {
                let stay = BROKERS.into_iter().filter(|it| *it != any);
                let stay = Vec::from_iter(stay);
                if stay.iter().all(|it| world.isr(self.id).contains(it)) {
                    reassign(world, self.id, stay);
                    world.sleep(100).await;
                    for _ in 0..self.below(8) {
                        self.produce().await;
                        for replica in self.replicas() {
                            let _ = replica.compact(&mut Cleaner::new(1_000)).await;
                        }
                    }
                    reassign(world, self.id, BROKERS.to_vec());
                }
            }
            _ => {}
        }
        world.sleep(self.below(40)).await;
    }

    fn heal(&self) {
        self.world.machines.iter().for_each(|it| it.disk().heal());
    }

    async fn check(mut self) {
        self.heal();
        let (world, id) = (self.world, self.id);
        self.away.take().into_iter().for_each(|away| world.begin(away));
        world.sleep(1_000).await;
        self.produce().await;
        let (_, leader) = self.leader().await;
        let (start, end) = (leader.log().start(), leader.log().end());
        let follows = |it: &Partition<_>| it.log().start() >= start && it.high_watermark() == end;
        let all_follow =
            || self.replicas().filter(follows).count() == 3 && world.isr(id).len() == 3;
        world.until("all replicas are in sync", all_follow).await;
        for (broker, replica) in BROKERS.into_iter().zip(self.replicas()) {
            let (bytes, mut table) = (world.bytes(broker, id).await, Table::new());
            let mut rest = &bytes[..];
            while let Ok(batch) = Batch::first(rest) {
                for record in batch.records(&mut Vec::new(), 1_000).unwrap().map(Result::unwrap) {
                    let key = record.key.expect("all have one")[0];
                    table.remove(&key);
                    table.extend(record.value.map(|_| (key, record.offset.value())));
                }
                rest = &rest[batch.bytes().len()..];
            }
            let kept = |mut table: Table| {
                table.retain(|_, offset| *offset >= replica.log().start().value());
                table
            };
            assert_eq!(world.disk_failure(broker).await, None);
            assert_eq!(kept(table), kept(self.table.clone()), "broker {broker}");
        }
    }
}

#[test]
fn every_replica_comes_back_and_has_the_newest_record_of_each_key() {
    each_seed(SEEDS, |seed| {
        let world = World::new(seed, |_| ());
        world.sim.run_until(async {
            let mut walk = Walk::begin(&world).await;
            for _ in 0..20 + walk.below(150) {
                walk.step().await;
            }
            walk.check().await;
        });
    });
}

const PRODUCER: ProducerId = ProducerId(7);

impl Walk<'_> {
    /// Writes a batch of [`PRODUCER`], and commits it.
    async fn write(&mut self, builder: BatchBuilder, epoch: i16, sequence: i32) {
        let (epoch, base_sequence) = (ProducerEpoch(epoch), Sequence::from_wire(sequence));
        let mut builder = builder.producer(Producer { id: PRODUCER, epoch, base_sequence });
        builder.push(&NewRecord { key: Some(b"p"), ..NewRecord::default() }).unwrap();
        let (batch, (_, leader)) = (builder.build().unwrap(), self.leader().await);
        leader.log().append(&check_trusted(&batch).unwrap(), leader.epoch()).expect("it follows");
        self.produce().await;
    }

    /// Opens a transaction on all replicas, and deletes all records.
    async fn delete_open_transaction(&mut self) {
        self.write(BatchBuilder::new(1_000).transactional(), 0, 0).await;
        self.leader().await.1.delete_before(None).await.expect("a healthy device");
        self.world.sleep(1_000).await;
        assert_eq!(self.with_open_transaction(), 3);
    }

    fn with_open_transaction(&self) -> usize {
        self.replicas()
            .filter(|it| it.log().with_producers(|all| all.has_transaction(PRODUCER)))
            .count()
    }

    async fn reassign(&self, replicas: &[BrokerId]) {
        reassign(self.world, self.id, replicas.to_vec());
        self.world.sleep(5_000).await;
    }
}

/// That leader refuses the marker for its old epoch, and the coordinator then takes it for written.
#[test]
fn a_transaction_ends_when_a_leader_that_never_saw_it_takes_a_newer_epoch() {
    let world = World::new(1, |_| ());
    world.sim.run_until(async {
        let mut walk = Walk::begin(&world).await;
        walk.delete_open_transaction().await;
        for replicas in [&BROKERS[..2], &BROKERS, &[BROKERS[2], BROKERS[1]]] {
            walk.reassign(replicas).await;
        }
        assert_eq!((walk.leader().await.0, walk.with_open_transaction()), (BROKERS[2], 1));
        walk.write(BatchBuilder::new(1_000), 1, 0).await;
        assert_eq!(walk.with_open_transaction(), 0);
    });
}

#[test]
fn a_replica_that_is_added_again_forgets_a_transaction_whose_marker_is_gone() {
    for is_empty in [true, false] {
        let world = World::new(1, |_| ());
        world.sim.run_until(async {
            let mut walk = Walk::begin(&world).await;
            walk.delete_open_transaction().await;
            if !is_empty {
                walk.produce().await;
            }
            world.end(BROKERS[2], End::Kill);
            walk.reassign(&BROKERS[..2]).await;
            let (producer, epoch) = (PRODUCER, ProducerEpoch(0));
            let marker =
                Marker { producer, epoch, coordinator_epoch: 0, commit: true, bumped: false };
            let _ = walk.leader().await.1.append_marker(&marker).expect("it is open");
            walk.write(BatchBuilder::new(1_000), 0, 1).await;
            for _ in 0..30 {
                walk.produce().await;
                for replica in walk.replicas() {
                    let _ = replica.compact(&mut Cleaner::new(1_000)).await;
                }
                world.sleep(60_000).await;
            }
            reassign(&world, walk.id, BROKERS.to_vec());
            world.begin(BROKERS[2]);
            world.until("it is in sync", || world.isr(walk.id).len() == 3).await;
            assert_eq!(walk.with_open_transaction(), 0);
        });
    }
}

#[test]
fn a_new_replica_takes_only_recent_producers_for_active() {
    for (millis, busy) in [(50_000, 1), (60_000, 0)] {
        let world = World::new(1, |_| ());
        world.sim.run_until(async {
            let mut walk = Walk::begin(&world).await;
            walk.reassign(&BROKERS[..2]).await;
            walk.write(BatchBuilder::new(1_000), 0, 0).await;
            for pause in [millis, 0] {
                walk.leader().await.1.maintain().await.expect("a healthy device");
                world.sleep(pause).await;
            }
            walk.reassign(&BROKERS).await;
            let new = world.partition(BROKERS[2], walk.id).expect("open");
            let found =
                new.log().with_producers(|all| all.busy_without(ProducerId(0), world.env.wall()));
            assert_eq!(found, Some(busy));
        });
    }
}
