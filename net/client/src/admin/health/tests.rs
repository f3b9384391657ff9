//! Each finding, on both sides of its limit.

use super::*;
use crate::admin::{Broker, Replica, Voter};

/// The findings of two sound brokers with one topic, after a change.
fn kinds(change: impl FnOnce(&mut Snapshot, &mut LogDir)) -> String {
    let partition = |partition| Partition {
        partition,
        leader: Some(1),
        replicas: vec![1, 2],
        isr: vec![1, 2],
        offline: vec![],
    };
    let (mut snapshot, mut dir) = <(Snapshot, LogDir)>::default();
    snapshot.cluster.brokers.extend([1, 2].map(|id| Broker { id, ..Broker::default() }));
    snapshot.topics.push(Topic {
        name: "t".into(),
        partitions: [0, 1].map(partition).into(),
        ..Topic::default()
    });
    change(&mut snapshot, &mut dir);
    snapshot.dirs.insert(1, Ok(vec![dir]));
    Vec::from_iter(health(&snapshot).iter().map(|it| it.kind)).join(" ")
}

#[test]
fn a_disk_fills_up_and_fails() {
    let free = |mib: u64| {
        kinds(|_, dir| (dir.total_bytes, dir.usable_bytes) = (Some(3200 << 20), Some(mib << 20)))
    };
    assert_eq!(
        [480, 479, 109, 108].map(free),
        ["", "dir-nearly-full", "dir-nearly-full", "dir-full"]
    );
    assert_eq!(kinds(|_, dir| dir.offline = true), "dir-offline");
}

#[test]
fn skew_counts_when_it_is_large() {
    let replica = |index, mib: u64| Replica {
        id: TopicPartition::new("t", index),
        bytes: mib << 20,
        future: false,
    };
    let sized = |(a, b)| kinds(|_, dir| dir.replicas = vec![replica(0, a), replica(1, b)]);
    assert_eq!([(16, 0), (17, 0), (10, 40), (10, 41)].map(sized), ["", "skew", "", "skew"]);
}

#[test]
fn a_replica_that_is_being_added_may_lag() {
    let lagging = |(min_isr, adding)| {
        kinds(|snapshot, _| {
            snapshot.topics[0].partitions[0].isr.pop();
            snapshot.min_isr.insert("t".into(), min_isr);
            snapshot.reassignments.push(Reassignment {
                id: TopicPartition::new("t", 0),
                adding,
                ..Default::default()
            });
        })
    };
    assert_eq!(
        [(1, vec![]), (2, vec![]), (1, vec![2])].map(lagging),
        ["under-replicated", "under-min-isr", ""]
    );
}

#[test]
fn a_leader_needs_a_majority() {
    let silent = |ms: [i64; 3]| {
        kinds(|snapshot, _| {
            let voters = ms.map(|ms| Voter { silent_ms: Some(ms), ..Voter::default() }).into();
            snapshot.quorum = Some(Quorum { leader: Some(0), epoch: 1, voters });
        })
    };
    assert_eq!(
        [[0, 0, 5000], [0, 0, 5001], [0, 5001, 5001]].map(silent),
        ["", "voter-silent", "no-controller"]
    );
}

#[test]
fn voters_are_odd_and_as_many_as_configured() {
    let voting = |(count, named)| {
        kinds(|snapshot, _| {
            let voters = vec![Voter { silent_ms: Some(0), ..Voter::default() }; count];
            snapshot.quorum = Some(Quorum { leader: Some(0), epoch: 1, voters });
            snapshot.redundancy.insert("controller.quorum.voters".into(), named);
        })
    };
    assert_eq!(
        [(3, 3), (3, 1), (0, 3), (1, 3), (2, 3), (2, 1)].map(voting),
        ["", "", "", "voters-missing", "voters-missing", "voters-even"]
    );
}

#[test]
fn an_internal_topic_has_its_factor_if_there_are_enough_brokers() {
    let with = |(brokers, factor)| {
        kinds(|snapshot, _| {
            snapshot.topics[0].name = "__transaction_state".into();
            snapshot.cluster.brokers.resize(brokers, Broker::default());
            snapshot.redundancy.insert("transaction.state.log.replication.factor".into(), factor);
        })
    };
    assert_eq!([(2, 3), (3, 2), (3, 3)].map(with), ["", "", "too-few-replicas"]);
}

#[test]
fn what_was_not_checked_fails_the_check() {
    use wire::ErrorCode::{ClusterAuthorizationFailed, UnsupportedVersion};
    type Told = Each<i32, Healing>;
    let fails = |change: fn(&mut Snapshot, &mut Told)| {
        let voters = vec![Voter { id: 1, lag: Some(0), silent_ms: Some(0) }];
        let mut snapshot = Snapshot {
            quorum: Some(Quorum { leader: Some(1), epoch: 1, voters }),
            dirs: [(1, Ok(vec![LogDir::default()]))].into(),
            redundancy: [("controller.quorum.voters".into(), 1)].into(),
            ..Snapshot::default()
        };
        snapshot.cluster.brokers.push(Broker { id: 1, ..Broker::default() });
        let mut told = [(1, Ok(Healing { clock_ahead_ms: Some(0), ..Healing::default() }))].into();
        change(&mut snapshot, &mut told);
        let found = health_with(&snapshot, &told);
        assert!(found.iter().all(|it| it.kind == "unchecked"), "{found:?}");
        fails_check(&found)
    };
    assert!(!fails(|_, _| {}));
    assert!(!fails(|_, told| _ = told.insert(1, Err(UnsupportedVersion.into()))));
    assert!(fails(|_, told| _ = told.insert(1, Err(Error::Unreached("silent".into())))));
    assert!(fails(|it, _| _ = it.dirs.insert(1, Err(ClusterAuthorizationFailed.into()))));
    assert!(fails(|it, _| it.redundancy.clear()));
    assert!(fails(|it, _| it.quorum = None));
    assert!(fails(|it, _| it.quorum.as_mut().unwrap().voters[0].id = 101));
    assert!(fails(|it, _| {
        let hidden = Replica { id: TopicPartition::new("t", 0), bytes: 0, future: false };
        it.dirs.insert(1, Ok(vec![LogDir { replicas: vec![hidden], ..LogDir::default() }]));
    }));
}
