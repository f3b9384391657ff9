//! Thirty brokers in three racks lose one of the racks: it loses its power or its switch, and comes back later.

use std::collections::BTreeMap;

use engine::env::sim::End;
use engine::ids::BrokerId;

use super::client::ClusterClient;
use super::machine::{Machine, Role};
use super::oracle::{Invariant, Kept, broken};
use super::producer::Producing;
use super::world::{HEALTHY_MAX, World};

const BROKERS: i32 = 30;
/// Each broker leads four partitions of this topic.
const WIDE: (&str, i32) = ("wide", 4 * BROKERS);
const PROBE: u32 = 2_300;

pub fn rack_of(node: i32) -> i32 {
    node % 3
}

/// Each rack has one controller, on a broker or apart.
pub fn roles(is_combined: bool) -> Vec<(i32, Role)> {
    let apart = (101..=103).filter(|_| !is_combined).map(|id| (id, Role::Coordinator));
    let role = |id| if is_combined && id <= 3 { Role::Both } else { Role::Broker };
    apart.chain((1..=BROKERS).map(|id| (id, role(id)))).collect()
}

impl World {
    pub async fn await_all_brokers(&self) {
        while self.image().brokers().filter(|it| it.is_active()).count() < BROKERS as usize {
            self.pause(50, 50).await;
        }
    }

    /// How many partitions of the wide topic each broker leads; under `None` those without a leader.
    fn leaderships(&self) -> BTreeMap<Option<BrokerId>, usize> {
        let mut all = BTreeMap::new();
        for (_, it) in self.image().topic(WIDE.0).expect("it was created").partitions() {
            *all.entry(it.leader).or_default() += 1;
        }
        all
    }

    pub async fn lose_rack(&self, admin: &ClusterClient) -> Kept {
        let member = self.member_on(&self.sim.node(), PROBE, "plain-probe");
        let probe = &mut Producing::new(member, PROBE);
        self.create(admin, WIDE.0, WIDE.1).await?;
        self.in_sync().await?;
        self.writes_resume(probe).await?;
        let rack = self.random.below(3) as i32;
        let (lost, kept): (Vec<&Machine>, Vec<&Machine>) =
            self.machines.iter().partition(|it| rack_of(it.id) == rack);
        if self.random.chance(1, 2) {
            self.event("world", format_args!("rack {rack} loses its power"));
            lost.iter().for_each(|it| it.end(End::PowerCut));
        } else {
            self.event("world", format_args!("rack {rack} is cut off from the others"));
            let [lost, kept] =
                [&lost, &kept].map(|all| Vec::from_iter(all.iter().map(|it| &it.node)));
            self.net.partition(&lost, &kept);
        }
        self.writes_resume(probe).await?;
        // Each of the others leads six then, or one more or less where the rounds have ended.
        let is_even = |(leader, count): (&Option<BrokerId>, &usize)| {
            leader.is_some_and(|it| rack_of(it.0) != rack) && count.abs_diff(6) <= 1
        };
        let until = self.sim.now().after(HEALTHY_MAX);
        while !self.leaderships().iter().all(is_even) {
            if self.sim.now() > until {
                let how =
                    format!("the other racks have not taken over evenly: {:?}", self.leaderships());
                return broken(Invariant::WritesResume, how);
            }
            self.pause(50, 50).await;
        }
        self.heal();
        self.begin();
        self.in_sync().await
    }
}
