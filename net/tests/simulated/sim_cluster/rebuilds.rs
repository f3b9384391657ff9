//! The ISR ceases to be trustworthy while clients work, and the logs have to decide. Either the quorum is rebuilt from a
//! controller that has missed restarts, crashes and elections, or crashed brokers start on copies of their directories.
//!
//! Every acknowledged record stays on some intact disk, so the usual promises hold, and no operator elects anything.

use std::path::Path;

use coordinator::metadata::directory;
use coordinator::metadata::rebuild::Survivor;
use coordinator::quorum::Options;
use engine::env::sim::End;
use engine::ids::BrokerId;
use wire::describe_configs::RESOURCE_BROKER;

use super::machine::{Machine, Role};
use super::operator::Operator;
use super::oracle::{Invariant, Kept, broken};
use super::world::World;

/// The source of this operator's random numbers.
const STREAM: u32 = 2_300;

impl World {
    pub async fn lose_trust_in_isr(&self) -> Kept {
        let member = self.member_on(&self.sim.node(), STREAM, "operator-3");
        let operator = Operator { member, random: self.sim.workload(u64::from(STREAM)) };
        let minimum = [None, Some("1"), Some("2")][self.random.below(3) as usize];
        // Otherwise consumers may have read records that only one replica has.
        let bears_lost_disk = minimum == Some("2");
        if let Some(minimum) = minimum {
            operator.set_minimum(minimum).await?;
            self.in_sync().await?;
        }
        for _ in 0..self.random.below(4) {
            self.stumble(self.some(Role::serves)).await;
        }
        match self.random.chance(1, 5) {
            true => self.start_on_copies().await,
            false => self.rebuild_quorum(bears_lost_disk).await?,
        }
        self.in_sync().await?;
        // The faults that follow may empty a disk.
        operator.set_minimum("2").await
    }

    async fn start_on_copies(&self) {
        self.machines.iter().for_each(|machine| self.crash(machine));
        for machine in self.machines.iter().filter(|it| it.role.serves()) {
            if self.random.chance(5, 6) {
                self.event(&machine.name(), format_args!("gets a copy of its directory"));
                machine.become_hot_copy();
            }
        }
        self.begin_in_any_order().await;
    }

    async fn rebuild_quorum(&self, bears_lost_disk: bool) -> Kept {
        let survivor = self.some(Role::votes);
        let others = Vec::from_iter(self.machines.iter().filter(|it| it.id != survivor.id));
        let mut brokers = Vec::from_iter(others.iter().copied().filter(|it| it.role.serves()));
        self.random_order(&mut brokers);
        self.event(&survivor.name(), format_args!("will be the survivor"));
        if survivor.role == Role::Coordinator && self.random.chance(1, 2) {
            self.outdate_lone_replica(survivor, &brokers).await;
        }
        self.crash(survivor);
        for _ in 0..self.random.below(6) {
            self.stumble(brokers[self.random.below(brokers.len() as u64) as usize]).await;
        }
        self.random_order(&mut brokers);
        for broker in &brokers {
            self.crash(broker);
            self.pause(0, 700).await;
        }
        others.iter().for_each(|machine| self.crash(machine));
        let lost = Vec::from_iter(others.iter().copied().filter(|it| it.role.votes()));
        for machine in &lost {
            self.event(&machine.name(), format_args!("loses its metadata"));
            machine.node.disk().orphan(&directory(Path::new(&machine.data())));
        }
        if bears_lost_disk && self.random.chance(1, 3) {
            self.event(&brokers[0].name(), format_args!("its directory is emptied"));
            brokers[0].empty();
        }
        self.rebuild_on(survivor).await?;
        self.begin_in_any_order().await;
        self.add_voters(|| survivor, &lost, &[]).await
    }

    /// Ends the survivor while only the first of the `brokers` is in sync. Then the others take over from that one.
    async fn outdate_lone_replica(&self, survivor: &Machine, brokers: &[&Machine]) {
        let (lone, others) = brokers.split_first().expect("there are three");
        self.begin_one(lone);
        for other in others {
            self.crash(other);
            self.pause(200, 1_200).await;
        }
        self.crash(survivor);
        others.iter().for_each(|other| self.begin_one(other));
        self.pause(1_000, 2_500).await;
        self.crash_with_unreplicated_records(lone).await;
        self.pause(500, 1_500).await;
    }

    /// Does what `ringbolt quorum rebuild` does.
    async fn rebuild_on(&self, machine: &Machine) -> Kept {
        let (env, dir) = (machine.node.env(), directory(Path::new(&machine.data())));
        let voters = machine.options().quorum.expect("it is in a cluster").voters;
        let cluster = Some(machine.numbers.cluster.to_owned());
        let options = Options { cluster, voters, ..Options::alone(BrokerId(machine.id)) };
        let rebuilt = match Survivor::open(&env, &dir, &options).await {
            Ok(survivor) => survivor.rebuild().await.map_err(|error| error.to_string()),
            Err(error) => Err(error.to_string()),
        };
        machine.end(End::Kill);
        self.event(&machine.name(), format_args!("has rebuilt the quorum"));
        rebuilt.or_else(|why| broken(Invariant::NodesCanBeReplaced, why))
    }

    /// Starts a broker that is down, and ends one that runs.
    async fn stumble(&self, broker: &Machine) {
        if !broker.node.is_up() {
            self.begin_one(broker);
        } else if self.random.chance(1, 3) {
            self.stop_cleanly(broker).await;
        } else if self.random.chance(1, 2) {
            self.crash(broker);
        } else {
            self.crash_with_unreplicated_records(broker).await;
        }
        self.pause(50, 1_500).await;
    }

    async fn stop_cleanly(&self, broker: &Machine) {
        self.event(&broker.name(), format_args!("told to stop"));
        broker.stop_and_stay_down();
        // Without a quorum it waits for longer than this operator does.
        for _ in 0..100 {
            if !broker.has_ended() {
                self.pause(10, 20).await;
            }
        }
        broker.end(End::Kill);
    }

    async fn crash_with_unreplicated_records(&self, broker: &Machine) {
        self.event(&broker.name(), format_args!("is cut off from its followers"));
        let others = || self.machines.iter().filter(|it| it.role.serves() && it.id != broker.id);
        others().for_each(|other| self.net.block(&broker.node, &other.node));
        self.pause(100, 1_000).await;
        self.crash(broker);
        others().for_each(|other| self.net.unblock(&broker.node, &other.node));
    }

    /// Ends a process, which then stays down.
    fn crash(&self, machine: &Machine) {
        if machine.node.is_up() {
            let end = if self.random.chance(1, 2) { End::Kill } else { End::PowerCut };
            self.event(&machine.name(), format_args!("ended by {end:?}"));
            machine.end(end);
        }
        machine.stop_and_stay_down();
    }

    /// Starts all nodes, some of them late, and some twice.
    async fn begin_in_any_order(&self) {
        let mut all = Vec::from_iter(&self.machines);
        self.random_order(&mut all);
        for machine in all {
            self.begin_one(machine);
            let is_late = self.random.chance(1, 6);
            self.pause(0, if is_late { 3_000 } else { 500 }).await;
            if self.random.chance(1, 5) {
                self.crash(machine);
                self.begin_one(machine);
            }
        }
    }

    fn random_order(&self, machines: &mut [&Machine]) {
        for at in 1..machines.len() {
            machines.swap(at, self.random.below(at as u64 + 1) as usize);
        }
    }
}

impl Operator {
    async fn set_minimum(&self, minimum: &str) -> Kept {
        let set =
            async || self.set(RESOURCE_BROKER, "", "min.insync.replicas", Some(minimum)).await;
        self.member.insist(set).await
    }
}
