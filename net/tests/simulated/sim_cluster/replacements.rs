//! An operator replaces controllers by the runbook while the other faults go on: an empty directory,
//! then the request of `ringbolt quorum add HOST:PORT --remove ID`, repeated until it succeeds. A
//! controller that is also a broker loses its replicas with it.

use std::sync::Arc;
use std::time::Duration;

use engine::env::sim::{End, SimEnv};
use net::transport::link::Link;
use wire::describe_quorum::{
    DescribeQuorumRequest, DescribeQuorumResponse, RequestPartition, RequestTopic,
};
use wire::quorum_change::{NewVoter, QuorumChangeRequest, QuorumChangeResponse};

use super::identities::{NODE, connector};
use super::machine::{CONTROL_PORT, Machine};
use super::oracle::{Invariant, Kept, broken};
use super::world::{HEALTHY_MAX, World};

/// The source of this operator's random numbers.
const STREAM: u64 = 2_002;
/// How long it waits for one response.
const TIMEOUT: Duration = Duration::from_secs(2);

impl World {
    /// Replaces so many controllers, one after the other.
    pub async fn replace_controllers(&self, count: usize) -> Kept {
        if count == 0 {
            return Ok(());
        }
        let random = self.sim.workload(STREAM);
        let voters = Vec::from_iter(self.machines.iter().filter(|machine| machine.role.votes()));
        let any = || voters[random.below(voters.len() as u64) as usize];
        // Each once at first, so that a later newcomer meets a leader that was itself replaced.
        let mut originals = voters.clone();
        for _ in 0..count {
            let machine = match originals.len() as u64 {
                0 => any(),
                left => originals.swap_remove(random.below(left) as usize),
            };
            if machine.role.serves() {
                // Otherwise it may have the only copy of a record.
                self.in_sync().await?;
            }
            self.event(&machine.name(), format_args!("replaced by an empty node"));
            machine.end(End::PowerCut);
            machine.empty();
            self.begin_one(machine);
            self.add_voters(any, &[machine], &[machine.id]).await?;
        }
        Ok(())
    }

    /// Gives the `new` controllers their votes, and takes those of the `removed` ids. `asked` chooses the node for each attempt.
    pub async fn add_voters<'m>(
        &self,
        asked: impl Fn() -> &'m Machine,
        new: &[&Machine],
        removed: &[i32],
    ) -> Kept {
        let names = Vec::from_iter(new.iter().map(|it| it.name())).join(", ");
        let (env, until) = (self.sim.node().env(), self.sim.now().after(HEALTHY_MAX));
        while self.change_voters(&env, asked(), new, removed).await.is_none() {
            if self.sim.now() > until {
                return broken(Invariant::NodesCanBeReplaced, format!("no vote for {names}"));
            }
            self.sim.sleep(Duration::from_millis(50)).await;
        }
        self.event(&names, format_args!("votes again"));
        Ok(())
    }

    /// One attempt, which fails unless `asked` leads.
    async fn change_voters(
        &self,
        env: &SimEnv,
        asked: &Machine,
        new: &[&Machine],
        removed: &[i32],
    ) -> Option<()> {
        let login = if self.intruder.is_some() { connector(NODE) } else { Arc::default() };
        let endpoints = Vec::from_iter(new.iter().map(|it| it.address(CONTROL_PORT).to_string()));
        let mut add = Vec::new();
        for (new, endpoint) in new.iter().zip(&endpoints) {
            let mut link = Link::connect(env, &login, endpoint, TIMEOUT).await.ok()?;
            let partitions = vec![RequestPartition { partition_index: 0 }].into();
            let topics = vec![RequestTopic { topic_name: "__cluster_metadata", partitions }].into();
            let frame = link.call(&DescribeQuorumRequest { topics }, 2, TIMEOUT).await.ok()?;
            let response: DescribeQuorumResponse<'_> = frame.decode(2).ok()?;
            let log = response.topics.first()?.partitions.first()?;
            let mut members = log.current_voters.iter().chain(log.observers.iter());
            let directory = members.find(|it| it.replica_id == new.id)?.replica_directory_id;
            add.push(NewVoter { node_id: new.id, endpoint, directory });
        }
        let request = QuorumChangeRequest { add: add.into(), remove: removed.to_vec().into() };
        let address = asked.address(CONTROL_PORT).to_string();
        let mut link = Link::connect(env, &login, &address, TIMEOUT).await.ok()?;
        let frame = link.call(&request, 0, TIMEOUT).await.ok()?;
        let response: QuorumChangeResponse<'_> = frame.decode(0).ok()?;
        response.error_code.is_none().then_some(())
    }
}
