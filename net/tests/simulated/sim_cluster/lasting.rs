//! Faults that last until the cluster has got around them. Each begins in a whole cluster.

use std::time::Duration;

use engine::env::sim::End;
use engine::ids::PartitionIndex;
use futures_lite::future;

use super::machine::{Machine, Role};
use super::oracle::{Invariant, Kept, Place, broken};
use super::producer::Producing;
use super::world::{TOPICS, World, places};

/// The number and the random stream of the client that looks whether writes succeed.
const PROBE: u32 = 2_200;
/// Within so long writes succeed again. Two handovers and the successor's smaller ISR each take up to 1.5 times `lag_max`.
const RESUMED_MAX: Duration = Duration::from_secs(30);
/// Within so long a killed broker is fenced: less than the shortest session.
const NOTICED_MAX: Duration = Duration::from_millis(200);

impl World {
    pub async fn inject_lasting_faults(&self) -> Kept {
        let member = self.member_on(&self.sim.node(), PROBE, "plain-probe");
        let probe = &mut Producing::new(member, PROBE);
        for round in 0..1 + u32::from(self.random.chance(1, 4)) {
            self.in_sync().await?;
            self.writes_resume(probe).await?;
            match self.random.below(12) {
                // Leaderships return some time after a fault.
                0 | 1 if round == 0 => self.stall_all().await?,
                0..3 => self.stall(probe, self.some(Role::serves), round).await?,
                3 => self.stall(probe, self.active_controller(), round).await?,
                4 => self.fill(probe).await?,
                5 => self.cut_off(probe).await?,
                6 => self.cut_one_way(probe).await?,
                7 => self.kill(probe).await?,
                8 | 9 => self.rot_replicas().await?,
                _ => self.rot_journal(probe).await?,
            }
            self.heal();
        }
        Ok(())
    }

    fn active_controller(&self) -> &Machine {
        let active = self.image().controller();
        let found = self.machines.iter().find(|it| Some(it.id) == active.map(|id| id.0));
        found.unwrap_or_else(|| self.some(Role::votes))
    }

    /// The leader of a partition, or -1.
    fn leader_of(&self, place: Place) -> i32 {
        let image = self.image();
        let topic = image.topic(TOPICS[place.topic].name).expect("it was created");
        let known = image.partition(topic.id, PartitionIndex(place.partition)).expect("it has it");
        known.leader.map_or(-1, |it| it.0)
    }

    /// A partition and the machine of its leader.
    pub fn some_leader(&self) -> (Place, &Machine) {
        let place = Place { topic: 1, partition: self.random.below(2) as i32 };
        let leader = self.machines.iter().find(|it| it.id == self.leader_of(place));
        (place, leader.unwrap_or_else(|| self.some(Role::serves)))
    }

    async fn within(
        &self,
        time: Duration,
        late: impl Fn() -> Kept,
        work: impl Future<Output = Kept>,
    ) -> Kept {
        let late = async {
            self.sim.sleep(time).await;
            late()
        };
        future::or(work, late).await
    }

    /// Each partition for plain producers acknowledges a write with acks=all, and so do the idempotent ones.
    pub async fn writes_resume(&self, probe: &mut Producing) -> Kept {
        let writes = async {
            for place in places().filter(|place| place.topic == 1) {
                loop {
                    let leader = probe.member.leader(place).map_or(-1, |it| it.1);
                    let Err(stop) = probe.once_at(leader, place, -1).await else { break };
                    if !probe.member.again(&stop).await {
                        return self.oracle.verdict();
                    }
                }
            }
            let before = Vec::from_iter(places().map(|it| (it, self.oracle.synced_end(it))));
            while before.iter().any(|&(it, end)| it.topic == 0 && self.oracle.synced_end(it) == end)
            {
                self.pause(20, 20).await;
            }
            Ok(())
        };
        let late = || broken(Invariant::WritesResume, "a partition takes no writes with acks=all");
        self.within(RESUMED_MAX, late, writes).await
    }

    async fn stall(&self, probe: &mut Producing, machine: &Machine, round: u32) -> Kept {
        self.event(&machine.name(), format_args!("its disk stalls"));
        machine.node.disk().set_hang(true);
        let late = || broken(Invariant::WritesResume, "no topic can be created");
        let name = format!("extra-stalled-{round}");
        let admin = self.member_on(&self.sim.node(), PROBE + 1 + round, "admin");
        self.within(RESUMED_MAX, late, self.create(&admin, &name, 1)).await?;
        self.writes_resume(probe).await?;
        // The stall outlasts the session.
        self.pause(0, 1_500).await;
        self.writes_resume(probe).await
    }

    async fn stall_all(&self) -> Kept {
        let leaders = || Vec::from_iter(places().map(|place| self.leader_of(place)));
        let (before, brokers) = (leaders(), || self.machines.iter().filter(|it| it.role.serves()));
        self.event("world", format_args!("the disks of all brokers stall"));
        brokers().for_each(|it| it.node.disk().set_hang(true));
        self.pause(1_000, 2_000).await;
        match leaders() == before {
            true => Ok(()),
            false => broken(
                Invariant::SharedStallMovesNothing,
                format!("{before:?}, then {:?}", leaders()),
            ),
        }
    }

    async fn fill(&self, probe: &mut Producing) -> Kept {
        let (_, machine) = self.some_leader();
        self.event(&machine.name(), format_args!("its disk is full"));
        machine.node.disk().set_capacity(Some(machine.node.disk().used() + 8_192));
        self.pause(500, 1_000).await;
        self.writes_resume(probe).await
    }

    /// Clients still reach the leader.
    async fn cut_off(&self, probe: &mut Producing) -> Kept {
        let (place, machine) = self.some_leader();
        self.event(&machine.name(), format_args!("cut off from all other nodes"));
        let others = self.machines.iter().filter(|it| it.id != machine.id);
        self.net.partition(&[&machine.node], &Vec::from_iter(others.map(|it| &it.node)));
        self.sim.sleep(4 * machine.numbers.session + Duration::from_secs(1)).await;
        match probe.once_at(machine.id, place, 1).await {
            Ok(()) => {
                return broken(Invariant::CutOffLeaderResigns, format!("{place:?} takes acks=1"));
            }
            Err(stop) => _ = probe.member.client.ended(&stop),
        }
        self.writes_resume(probe).await
    }

    /// A leader does not hear the other brokers, or they do not hear it. Controllers of their own still do.
    async fn cut_one_way(&self, probe: &mut Producing) -> Kept {
        let ((_, machine), outwards) = (self.some_leader(), self.random.chance(1, 2));
        self.event(&machine.name(), format_args!("cut from the brokers, outwards {outwards}"));
        for other in self.machines.iter().filter(|it| it.id != machine.id && it.role.serves()) {
            let (from, to) = if outwards { (machine, other) } else { (other, machine) };
            self.net.block(&from.node, &to.node);
        }
        self.pause(100, 500).await;
        self.writes_resume(probe).await
    }

    async fn kill(&self, probe: &mut Producing) -> Kept {
        let (place, machine) = self.some_leader();
        self.event(&machine.name(), format_args!("killed, and stays down"));
        machine.end(End::Kill);
        self.sim.sleep(NOTICED_MAX).await;
        if [machine.id, -1].contains(&self.leader_of(place)) {
            return broken(Invariant::DeathIsNoticed, format!("{place:?} has no successor"));
        }
        self.writes_resume(probe).await
    }
}
