//! Voters lose their disks and are replaced: in any order, with and without snapshots, and while
//! faults interrupt the change.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use coordinator::quorum::ChangeError;
use engine::env::sim::End;
use engine::env::{Env, Queue};

use super::cluster::Cluster;
use super::upkeep::newcomer;
use crate::kit::{self, Draw};

const LIMIT: Duration = Duration::from_secs(20);

/// A running quorum. On even seeds it takes no snapshot, so a new node replays every membership.
fn running(seed: u64, voters: usize) -> Cluster {
    let mut cluster = Cluster::new(seed, voters);
    if seed.is_multiple_of(2) {
        cluster.options.snapshot_bytes = 1 << 20;
    }
    cluster.heal();
    cluster.settle();
    cluster
}

impl Cluster {
    fn await_leader(&self) -> usize {
        self.within(LIMIT, "somebody leads", || self.leader().is_some());
        self.leader().unwrap()
    }

    fn lose_disk(&self, at: usize) {
        kit::note(format!("node {at}: disk lost"));
        self.places[at].node.end(End::Kill);
        self.forget(at);
        self.start(at);
    }

    /// Asks the leader to replace a voter. The result appears when the leader answers.
    fn request_replacement(&self, at: usize) -> Rc<RefCell<Option<Result<(), ChangeError>>>> {
        self.within(LIMIT, "the new node opens", || self.voter(at).is_some());
        let (id, voter) = newcomer(self, at);
        let (env, leader, _) = self.places[self.await_leader()].running.borrow().clone().unwrap();
        let result = Rc::new(RefCell::new(None));
        let answer = result.clone();
        env.spawn(Queue::Request, async move {
            answer.replace(Some(leader.change_voters(&[(id, voter)], &[id]).await));
        });
        result
    }

    /// Replaces a voter. Only a change of the leader is a reason to ask again.
    fn replace(&self, at: usize) {
        for _ in 0..10 {
            let result = self.request_replacement(at);
            self.within(LIMIT, "a voter is replaced", || result.borrow().is_some());
            match result.take().unwrap() {
                Err(ChangeError::Propose(_)) => self.sim.run_for(Duration::from_millis(200)),
                result => return result.expect("Liveness: a voter is replaced"),
            }
        }
        panic!("Liveness: no leader completes the replacement");
    }

    fn make_leader(&self, to: usize) {
        self.within(LIMIT, "the new voter leads", || {
            let at = self.await_leader();
            let (leader, id) = (self.voter(at).unwrap(), self.places[to].id);
            let _ = self.ask(at, async move { leader.transfer(id).await });
            at == to
        });
    }

    fn voter_count(&self) -> usize {
        self.voter(self.await_leader()).unwrap().status().voters.len()
    }
}

fn again_and_again(seed: u64, voters: usize) {
    let cluster = running(seed, voters);
    let random = cluster.sim.workload(0);
    for _ in 0..4 {
        let at = random.index(voters);
        cluster.lose_disk(at);
        for _ in 0..random.below(3) {
            cluster.request_replacement(at);
            cluster.sim.run_for(Duration::from_millis(random.below(150)));
            let victim = random.index(voters);
            let fault = random.below(3);
            kit::note(format!("node {victim}: interruption {fault}"));
            match fault {
                0 => cluster.places[victim].node.end(End::PowerCut),
                1 => cluster.places.iter().for_each(|place| place.node.end(End::Kill)),
                _ => cluster.cut_off(victim),
            }
            cluster.sim.run_for(Duration::from_millis(random.below(700)));
            cluster.heal();
        }
        cluster.replace(at);
        cluster.settle();
        assert_eq!(cluster.voter_count(), voters);
        if random.one_in(2) {
            cluster.make_leader(at);
        }
    }
}

/// One of five is down while another is replaced, at a new address. Later the quorum needs both.
pub fn missed(seed: u64) {
    let cluster = running(seed, 5);
    let (absent, new) = (0, 1);
    cluster.places[absent].node.end(End::Kill);
    cluster.net.moved.borrow_mut().push(cluster.places[new].id);
    cluster.lose_disk(new);
    cluster.replace(new);
    cluster.make_leader(new);
    cluster.start(absent);
    cluster.settle();
    cluster.places[3..].iter().for_each(|place| place.node.end(End::Kill));
    cluster.active.set(3);
    cluster.settle();
}

/// A quorum grows from one to three, and its first node is replaced. The new node loses contact
/// while its part of the log names its id as the only voter.
pub fn founder(seed: u64) {
    let mut cluster = running(seed * 2, 1);
    cluster.within(LIMIT, "more entries than one message holds", || {
        cluster.truth.borrow().acknowledged.len() > 300
    });
    cluster.places[0].node.end(End::Kill);
    cluster.add_place(2);
    cluster.add_place(3);
    cluster.name_all();
    cluster.active.set(3);
    cluster.heal();
    cluster.within(LIMIT, "all open", || (1..3).all(|at| cluster.voter(at).is_some()));
    let both = [newcomer(&cluster, 1), newcomer(&cluster, 2)];
    let leader = cluster.voter(cluster.await_leader()).unwrap();
    cluster.ask(0, async move { leader.change_voters(&both, &[]).await.unwrap() });
    cluster.settle();

    cluster.lose_disk(0);
    let result = cluster.request_replacement(0);
    let voters_seen = || cluster.voter(0).unwrap().status().voters.len();
    while voters_seen() == 0 && result.borrow().is_none() {
        cluster.sim.run_for(Duration::from_micros(50));
    }
    cluster.cut_off(0);
    for _ in 0..2 {
        cluster.sim.run_for(Duration::from_secs(1));
        assert_eq!(voters_seen(), 1);
        let new = cluster.voter(0).unwrap();
        assert_eq!(new.leading(), Ok(None), "OneLeaderPerTerm: it leads a quorum of its own");
        assert!(!new.gets_entries(), "its broker must fetch the metadata from others");
        cluster.places[0].node.end(End::Kill);
        cluster.start(0);
    }
    cluster.heal();
    cluster.replace(0);
    cluster.settle();
}

#[test]
fn any_voter_is_replaced_again_and_again() {
    kit::each_seed(12, |seed| again_and_again(seed, if seed % 3 == 2 { 5 } else { 3 }));
}

#[test]
fn a_voter_that_missed_a_replacement_follows_the_new_node() {
    kit::each_seed(4, missed);
}

#[test]
fn a_new_node_does_not_take_the_vote_of_its_predecessor() {
    kit::each_seed(2, founder);
}

#[test]
fn a_change_that_cannot_succeed_costs_no_vote() {
    let cluster = running(1, 3);
    let at = cluster.await_leader();
    let (new, other) = ((at + 1) % 3, (at + 2) % 3);
    cluster.cut_off(new);
    cluster.lose_disk(new);
    let result = cluster.request_replacement(new);
    cluster.within(LIMIT, "an answer", || result.borrow().is_some());
    let error = result.take().unwrap().unwrap_err().to_string();
    assert!(error.contains("cannot reach node"), "{error}");

    let leader = cluster.voter(at).unwrap();
    let alive = [at, other].map(|at| cluster.places[at].id);
    let error =
        cluster.ask(at, async move { leader.change_voters(&[], &alive).await.unwrap_err() });
    assert!(error.to_string().contains("no majority would be left"), "{error}");
    assert_eq!(cluster.voter_count(), 3);
}

#[test]
fn the_learner_of_an_interrupted_change_is_removed_or_replaced() {
    for is_undone in [true, false] {
        let cluster = running(2, 3);
        cluster.lose_disk(0);
        let result = cluster.request_replacement(0);
        while cluster.voter_count() == 3 && result.borrow().is_none() {
            cluster.sim.run_for(Duration::from_micros(50));
        }
        cluster.lose_disk(0);
        cluster.sim.run_for(Duration::from_millis(500));
        cluster.places.iter().for_each(|place| place.node.end(End::Kill));
        cluster.heal();
        let at = cluster.await_leader();
        let (leader, id) = (cluster.voter(at).unwrap(), cluster.places[0].id);
        assert_eq!(leader.status().learners.len(), 1);
        if is_undone {
            cluster.ask(at, async move {
                leader.remove_voter(id).await.unwrap();
                assert_eq!(leader.status().learners, []);
            });
        }
        cluster.replace(0);
        cluster.settle();
        assert_eq!(cluster.voter_count(), 3);
    }
}
