//! Operator actions on controllers: adding more, restoring a copy of a directory, and starting
//! while some do not exist yet.

use std::time::Duration;

use coordinator::quorum::types::Voter;
use coordinator::quorum::{ChangeError, Refusal};
use engine::env::sim::End;

use super::cluster::Cluster;
use crate::kit;

/// The node of a place as a new voter.
pub fn newcomer(cluster: &Cluster, at: usize) -> (engine::ids::BrokerId, Voter) {
    let status = cluster.voter(at).expect("it runs").status();
    let endpoint = cluster.net.endpoint(status.me);
    (status.me, Voter { directory: Some(status.directory), endpoint })
}

/// One controller has committed many entries. Then every file names three, and the two empty ones
/// start first.
pub fn grown(seed: u64) {
    let mut cluster = Cluster::new(seed, 1);
    let random = cluster.sim.workload(0);
    cluster.heal();
    cluster.settle();
    cluster.places[0].node.end(End::Kill);
    cluster.add_place(2);
    cluster.add_place(3);
    cluster.name_all();
    cluster.start(1);
    cluster.start(2);
    cluster.sim.run_for(Duration::from_millis(random.below(800)));
    cluster.start(0);
    cluster.sim.run_for(Duration::from_secs(2));
    cluster.refusals();
    assert_eq!(cluster.leader(), Some(0), "CommittedIsNeverLost: only one has a log");
    let leader = cluster.voter(0).unwrap();
    assert_eq!(leader.status().voters.len(), 1, "the log says who votes");
    let both = [newcomer(&cluster, 1), newcomer(&cluster, 2)];
    cluster.ask(0, async move { leader.change_voters(&both, &[]).await.unwrap() });
    cluster.active.set(3);
    cluster.settle();
}

/// A stopped controller's directory is copied, and restored after more entries are committed. The
/// controller then starts with one that was cut off meanwhile. Together they are a majority that
/// lacks acknowledged entries.
pub fn restored(seed: u64) {
    let mut cluster = Cluster::new(seed, 3);
    if seed.is_multiple_of(2) {
        cluster.options.snapshot_bytes = 1 << 20;
    }
    cluster.heal();
    cluster.settle();
    let (old, full, behind) = (0, 1, 2);
    cluster.places[old].node.end(End::Kill);
    let copy = cluster.copy(old);
    cluster.start(old);
    cluster.settle();
    cluster.cut_off(behind);
    let before = cluster.truth.borrow().acknowledged.len();
    cluster.within(Duration::from_secs(5), "the other two decide", || {
        cluster.truth.borrow().acknowledged.len() > before + 20
    });
    cluster.places.iter().for_each(|place| place.node.end(End::Kill));
    cluster.put_back(old, copy);
    cluster.net.cut.borrow_mut().clear();
    for _ in 0..2 {
        cluster.start(old);
        cluster.start(behind);
        cluster.sim.run_for(Duration::from_secs(2));
        assert_eq!(cluster.leader(), None, "CommittedIsNeverLost: a copy is believed");
        cluster.places[old].node.end(End::Kill);
    }
    cluster.start(old);
    cluster.start(full);
    cluster.within(Duration::from_secs(5), "those with a past lead", || cluster.leader().is_some());
    assert_ne!(cluster.leader(), Some(old));
    // Once emptied and added again, the node is a voter.
    cluster.places[old].node.end(End::Kill);
    cluster.forget(old);
    cluster.start(old);
    cluster.sim.run_for(Duration::from_millis(500));
    let (id, voter) = newcomer(&cluster, old);
    let at = cluster.leader().unwrap();
    let leader = cluster.voter(at).unwrap();
    cluster.ask(at, async move { leader.change_voters(&[(id, voter)], &[id]).await.unwrap() });
    cluster.settle();
}

/// Tries to add a controller that has committed entries in a quorum of its own.
pub fn claimed(seed: u64) {
    let mut cluster = Cluster::new(seed, 1);
    cluster.add_place(2);
    cluster.add_place(3);
    cluster.heal();
    cluster.settle();
    cluster.apart.set(Some(1));
    cluster.start(1);
    cluster.start(2);
    cluster.sim.run_for(Duration::from_secs(1));
    let other = cluster.voter(1).unwrap();
    assert!(matches!(other.leading(), Ok(Some(_))), "it has a quorum of its own");
    let both = [newcomer(&cluster, 1), newcomer(&cluster, 2)];
    let (id, leader) = (both[0].0, cluster.voter(0).unwrap());
    let added = cluster.ask(0, async move { leader.change_voters(&both, &[]).await });
    assert_eq!(
        added,
        Err(ChangeError::Unwilling(id, Refusal::OtherQuorum)),
        "CommittedIsNeverLost"
    );
    assert!(matches!(other.leading(), Ok(Some(_))), "it goes on");
    cluster.settle();
}

#[test]
fn empty_coordinators_found_nothing_beside_a_log() {
    kit::each_seed(10, grown);
}

#[test]
fn a_coordinator_with_a_log_is_not_added_to_another_quorum() {
    kit::each_seed(3, claimed);
}

#[test]
fn a_copy_of_a_directory_is_not_believed() {
    kit::each_seed(10, restored);
}
