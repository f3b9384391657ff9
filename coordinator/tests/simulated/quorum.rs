//! Whole quorums on the simulator: elections, decisions, crashes at every write, partitions also in
//! one direction, restarts. Invariants: OneLeaderPerTerm · VotesAreKept · PrefixesAgree · EveryEntryComes ·
//! CommittedIsNeverLost · SnapshotsAreWhole · OpensAfterACrash · Liveness; and what the library
//! asserts about itself.

mod checker;
mod cluster;
mod replacements;
mod upkeep;

use std::time::Duration;

use cluster::Cluster;
use coordinator::quorum::types::{Decided, Voter};
use coordinator::quorum::{ChangeError, Mutant, Refusal, Status};
use engine::env::Env;
use engine::env::sim::{End, Fault, OpKind, seeds};

use crate::kit;

/// One run: some seconds in which bad things happen, then all is well.
fn run(seed: u64, voters: usize) -> (u64, usize, usize) {
    let cluster = Cluster::new(seed, voters);
    let random = cluster.sim.workload(0);
    cluster.heal();
    let misfortunes = 4 + random.below(10);
    for _ in 0..misfortunes {
        cluster.sim.run_for(Duration::from_millis(random.below(300)));
        cluster.misfortune(&random);
        cluster.refusals();
    }
    cluster.heal();
    cluster.settle();
    let truth = cluster.truth.borrow();
    (cluster.sim.trace_hash(), truth.acknowledged.len(), truth.terms())
}

#[test]
fn one_alone_decides_at_once() {
    let cluster = Cluster::new(1, 1);
    cluster.heal();
    // Before an election timeout. A simulated flush may take 36 ms.
    cluster
        .within(Duration::from_millis(100), "a quorum of one leads", || cluster.leader().is_some());
    cluster.settle();
}

#[test]
fn three_agree() {
    let cluster = Cluster::new(1, 3);
    cluster.heal();
    cluster.within(Duration::from_secs(2), "somebody leads", || cluster.leader().is_some());
    cluster.settle();
}

/// A follower's clock stands still while it hears the leader.
#[test]
fn an_election_follows_the_lease_and_one_timeout() {
    let mut took = Vec::from_iter((0..21).map(|seed| {
        let cluster = Cluster::new(seed, 3);
        cluster.heal();
        cluster.settle();
        cluster.sim.run_for(Duration::from_secs(1));
        cluster.within(Duration::from_secs(5), "somebody leads", || cluster.leader().is_some());
        let (at, begun) = (cluster.leader().unwrap(), cluster.sim.now());
        cluster.cut_off(at);
        let is_replaced = || cluster.leader().is_some_and(|leader| leader != at);
        cluster.within(Duration::from_secs(5), "another leads", is_replaced);
        cluster.sim.now().since(begun)
    }));
    took.sort();
    // The lease is 200 ms, and the timeout at most as long. A vote and an entry take their flushes.
    assert!(took[took.len() / 2] <= Duration::from_millis(500), "{took:?}");
}

/// One run with repeated short power cuts, on one node or on all at once. It exposes state that was
/// acknowledged but not stored.
fn storm(seed: u64, voters: usize) {
    let mut cluster = Cluster::new(seed, voters);
    // So that the log lets go of entries several times between two cuts.
    cluster.options.snapshot_bytes = 60;
    let random = cluster.sim.workload(0);
    cluster.heal();
    for _ in 0..8 {
        cluster.sim.run_for(Duration::from_millis(200 + random.below(1300)));
        let one = random.below(2 * voters as u64) as usize;
        for (at, place) in cluster.places.iter().enumerate() {
            if one >= voters || one == at {
                kit::note(format!("node {at}: power cut"));
                place.node.end(End::PowerCut);
            }
        }
        cluster.heal();
        cluster.refusals();
    }
    cluster.settle();
}

/// One run in which the leader is cut off repeatedly. It keeps appending entries that no other node
/// receives, until the others' snapshot replaces them.
fn apart(seed: u64, voters: usize) {
    let mut cluster = Cluster::new(seed, voters);
    cluster.options.snapshot_bytes = 60;
    let random = cluster.sim.workload(0);
    cluster.heal();
    for _ in 0..6 {
        cluster.sim.run_for(Duration::from_millis(100 + random.below(500)));
        let Some(leader) = cluster.leader() else { continue };
        kit::note(format!("node {leader}: cut off"));
        cluster.cut_off(leader);
        cluster.sim.run_for(Duration::from_millis(300 + random.below(1200)));
        cluster.heal();
        cluster.refusals();
    }
    cluster.settle();
}

/// One run in which all lose their power as soon as one leads. Later writes would hide an unsynced vote.
fn just_elected(seed: u64) {
    let cluster = Cluster::new(seed, 3);
    let (limit, term) = (Duration::from_secs(20), |at| Some(cluster.voter(at)?.status().term));
    for _ in 0..4 {
        cluster.heal();
        cluster.within(limit, "somebody leads", || cluster.leader().is_some());
        let at = cluster.leader().expect("one leads");
        let before = term(at);
        cluster.places.iter().for_each(|place| place.node.end(End::PowerCut));
        cluster.start(at);
        cluster.within(limit, "it opens", || term(at).is_some_and(|term| term > 0));
        assert!(term(at) >= before, "VotesAreKept: {:?} after {before:?}", term(at));
    }
}

#[test]
fn a_leader_remembers_its_election() {
    kit::each_seed(10, just_elected);
}

fn runs(count: u64, voters: usize) {
    let runs = kit::each_seed(count, |seed| run(seed, voters));
    if !seeds::are_default() {
        return;
    }
    let acknowledged: u64 = runs.iter().map(|run| run.1 as u64).sum();
    let terms: u64 = runs.iter().map(|run| run.2 as u64).sum();
    assert!(acknowledged > count * 20 && terms > count, "{acknowledged} in {terms} terms");
}

#[test]
fn whatever_happens_to_three() {
    runs(30, 3);
}

#[test]
fn whatever_happens_to_five() {
    runs(10, 5);
}

#[test]
fn whatever_the_power_does() {
    kit::each_seed(2, |seed| {
        storm(seed, 3);
        storm(seed, 5);
    });
}

#[test]
fn whoever_is_cut_off() {
    kit::each_seed(2, |seed| {
        apart(seed, 3);
        apart(seed, 5);
    });
}

#[test]
fn a_voter_without_room_for_a_snapshot_says_so_and_goes_on_later() {
    kit::each_seed(4, |seed| {
        let cluster = Cluster::new(seed, 3);
        cluster.heal();
        cluster.settle();
        let at = (cluster.leader().expect("one leads") + 1) % 3;
        let node = &cluster.places[at].node;
        node.end(End::Kill);
        cluster.sim.run_for(Duration::from_secs(3));
        node.disk().set_capacity(Some(node.disk().used()));
        cluster.start(at);
        cluster.sim.run_for(Duration::from_secs(3));
        let voter = cluster.voter(at).expect("OpensAfterACrash");
        assert_eq!((voter.leading(), voter.gets_entries()), (Ok(None), false));
        node.disk().set_capacity(None);
        cluster.settle();
        assert!(voter.gets_entries());
    });
}

#[test]
fn a_voter_whose_device_fails_under_a_snapshot_ends() {
    kit::each_seed(4, |seed| {
        let cluster = Cluster::new(seed, 3);
        cluster.heal();
        cluster.settle();
        let at = (cluster.leader().expect("one leads") + 1) % 3;
        let node = &cluster.places[at].node;
        node.end(End::Kill);
        cluster.sim.run_for(Duration::from_secs(3));
        node.disk().set_capacity(Some(node.disk().used()));
        cluster.start(at);
        cluster.sim.run_for(Duration::from_secs(3));
        let voter = cluster.voter(at).expect("OpensAfterACrash");
        node.disk().fail(Fault::eio(OpKind::Put));
        node.disk().set_capacity(None);
        cluster.sim.run_for(Duration::from_secs(3));
        assert!(voter.leading().is_err(), "it must not go on with old metadata");
    });
}

#[test]
fn a_leader_knows_when_no_majority_has_room() {
    let cluster = Cluster::new(1, 3);
    cluster.heal();
    cluster.settle();
    let at = cluster.leader().expect("one leads");
    let is_short = |full: usize| {
        for other in 1..3 {
            let disk = cluster.places[(at + other) % 3].node.disk();
            disk.set_capacity((other <= full).then(|| disk.used()));
        }
        cluster.sim.run_for(Duration::from_millis(300));
        let leader = cluster.voter(at).expect("it runs");
        cluster.ask(at, async move { leader.room().await == coordinator::quorum::Room::Short })
    };
    assert_eq!([0, 1, 2, 0].map(is_short), [false, false, true, false]);
}

#[test]
fn an_entry_that_takes_seconds_to_send_is_committed() {
    let cluster = Cluster::new(1, 3);
    cluster.heal();
    cluster.settle();
    let at = cluster.leader().expect("one leads");
    let (leader, env) = (cluster.voter(at).expect("it runs"), cluster.places[at].node.env());
    let is_committed = cluster.ask(at, async move {
        let (turn, term) = (leader.turn().await, leader.leading().unwrap().expect("it leads"));
        let records = vec![u64::MAX.to_be_bytes().to_vec(), vec![0; 4 << 20]].into();
        let proposed = leader.propose(&turn, term, Decided { wall: env.wall(), records });
        let late = async {
            env.sleep_until(env.now().after(Duration::from_secs(4))).await;
            false
        };
        futures_lite::future::or(async { proposed.await.is_ok() }, late).await
    });
    assert!(is_committed);
}

#[test]
fn the_same_seed_is_the_same_run() {
    for seed in [3, 17, 1234] {
        assert_eq!(run(seed, 3), run(seed, 3));
    }
}

/// Proves that the runs above detect bugs.
#[test]
fn mutants_are_caught() {
    for mutant in Mutant::ALL {
        kit::catch(mutant, |seed| match mutant {
            Mutant::VoteUnsynced => just_elected(seed),
            Mutant::FoundUnasked => upkeep::grown(seed),
            Mutant::ObeyStrangers => upkeep::claimed(seed),
            Mutant::BelieveCopies => upkeep::restored(seed),
            Mutant::RefuseReplacements => replacements::missed(seed),
            Mutant::CampaignAsPredecessor => replacements::founder(seed),
            _ => {
                storm(seed, 3);
                apart(seed, 3);
                run(seed, 3);
            }
        });
    }
}

#[test]
fn an_emptied_voter_is_not_let_in_again_under_its_name() {
    let cluster = Cluster::new(5, 3);
    cluster.heal();
    cluster.settle();
    let before = cluster.truth.borrow().acknowledged.len();
    let empty = 2;
    cluster.places[empty].node.end(End::PowerCut);
    cluster.forget(empty);
    cluster.start(empty);
    cluster.sim.run_for(Duration::from_secs(3));
    assert!(cluster.truth.borrow().acknowledged.len() > before + 100, "the others go on");
    let emptied = cluster.voter(empty).unwrap();
    assert_eq!(emptied.applied().value(), 0, "it is told nothing");
    let leader = cluster.voter(cluster.leader().unwrap()).unwrap();
    let id = cluster.places[empty].id;
    let trouble = leader.status().voters.into_iter().find(|voter| voter.id == id).unwrap().trouble;
    let directory = emptied.status().directory;
    assert_eq!(trouble, Some(Refusal::OtherDirectory(directory)));
    // The node is ignored, even when the leader is gone and its vote is needed.
    let gone = cluster.leader().unwrap();
    cluster.places[gone].node.end(End::Kill);
    cluster.sim.run_for(Duration::from_secs(3));
    assert_eq!(cluster.leader(), None);
    cluster.start(gone);
    cluster.within(Duration::from_secs(5), "the two with a past", || cluster.leader().is_some());
    // Once removed and added with its new directory, the node is a voter again.
    let at = cluster.leader().unwrap();
    let leader = cluster.voter(at).unwrap();
    let voter = Voter { directory: Some(directory), endpoint: format!("host-{}", id.0) };
    cluster.ask(at, async move {
        let even = leader.remove_voter(id).await;
        assert!(matches!(even, Err(ChangeError::Voters { count: 2, .. })), "{even:?}");
        leader.change_voters(&[(id, voter)], &[id]).await.unwrap();
        assert_eq!(leader.status().voters.len(), 3);
    });
    cluster.settle();
}

#[test]
fn voters_come_and_go_in_odd_numbers() {
    let mut cluster = Cluster::new(6, 3);
    cluster.add_place(4);
    cluster.add_place(5);
    cluster.heal();
    cluster.settle();
    cluster.active.set(5);
    cluster.heal();
    cluster.sim.run_for(Duration::from_millis(300));
    let new = |at: usize| {
        let voter: Status = cluster.voter(at).unwrap().status();
        let endpoint = format!("host-{}", voter.me.0);
        (voter.me, Voter { directory: Some(voter.directory), endpoint })
    };
    let (four, five) = (new(3), new(4));
    let at = cluster.leader().unwrap();
    let leader = cluster.voter(at).unwrap();
    let (one, both) = (four.clone(), [four.clone(), five.clone()]);
    cluster.ask(at, async move {
        let even = leader.add_voter(one.0, one.1).await;
        assert!(matches!(even, Err(ChangeError::Voters { count: 4, .. })), "{even:?}");
        let unknown = Voter { directory: None, endpoint: String::new() };
        let unknown = leader.change_voters(&[(both[0].0, unknown), both[1].clone()], &[]).await;
        assert_eq!(unknown, Err(ChangeError::NoDirectory(both[0].0)));
        leader.change_voters(&both, &[]).await.unwrap();
        assert_eq!(leader.status().voters.len(), 5);
    });
    cluster.settle();
    // The leader itself goes, with another; those who stay go on.
    let at = cluster.leader().unwrap();
    let leader = cluster.voter(at).unwrap();
    let me = leader.status().me;
    let other = cluster.places.iter().map(|place| place.id).find(|id| *id != me).unwrap();
    cluster.ask(at, async move { leader.change_voters(&[], &[me, other]).await.unwrap() });
    let leads = |cluster: &Cluster| cluster.leader().map(|at| cluster.places[at].id);
    cluster.within(Duration::from_secs(5), "one of the rest leads", || {
        leads(&cluster).is_some_and(|id| id != me && id != other)
    });
    let before = cluster.truth.borrow().acknowledged.len();
    cluster.within(Duration::from_secs(5), "the rest decides", || {
        cluster.truth.borrow().acknowledged.len() > before + 10
    });
}

#[test]
fn the_lead_is_handed_over() {
    kit::each_seed(10, |seed| {
        let cluster = Cluster::new(seed, 3);
        cluster.heal();
        cluster.settle();
        let at = cluster.leader().unwrap();
        let to = (at + 1) % 3;
        let (leader, id) = (cluster.voter(at).unwrap(), cluster.places[to].id);
        cluster.ask(at, async move { leader.transfer(id).await.unwrap() });
        cluster.within(Duration::from_secs(1), "the other leads", || cluster.leader() == Some(to));
        cluster.settle();
    });
}

#[test]
fn one_that_cannot_be_a_voter_is_told_why() {
    let refusal = |change: &dyn Fn(&mut coordinator::quorum::Options)| {
        let mut cluster = Cluster::new(1, 3);
        change(&mut cluster.options);
        cluster.start(0);
        cluster.sim.run_for(Duration::from_millis(500));
        cluster.places[0].refused.take().map(|error| error.to_string())
    };
    assert_eq!(refusal(&|_| ()), None);
    for voters in [2, 4, 6, 8] {
        let cluster = Cluster::new(1, voters);
        cluster.start(0);
        cluster.sim.run_for(Duration::from_millis(500));
        let error = cluster.places[0].refused.take().unwrap().to_string();
        assert!(error.starts_with(&format!("{voters} voters: ")), "{error}");
    }
    // A directory of another cluster, and of another node.
    for (id, name, why) in [(1, "other", "belongs to cluster"), (2, "simulated", "belongs to node")]
    {
        let mut cluster = Cluster::new(1, 1);
        cluster.heal();
        cluster.settle();
        cluster.places[0].node.end(End::Kill);
        cluster.options.cluster = Some(name.into());
        cluster.rename(0, id);
        cluster.start(0);
        cluster.sim.run_for(Duration::from_millis(500));
        let error = cluster.places[0].refused.take().expect(why).to_string();
        assert!(error.contains(why), "{error}");
    }
}
