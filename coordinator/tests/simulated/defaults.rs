//! The partitions, replicas and minimum of topics whose creators name none.

use std::time::Duration;

use coordinator::cluster::ClusterId;
use coordinator::cluster::features::{
    DEFAULT_MIN_INSYNC, DEFAULT_PARTITIONS, DEFAULT_REPLICAS, DEFAULTS_VERSION, FeatureRange,
    OFFSETS_REPLICAS,
};
use coordinator::config::{Config, Explicit};
use coordinator::controller::{
    FeatureUpdate, RefusalKind, Registration, Request, Rules, UpgradeKind,
};
use engine::ids::BrokerId;

use crate::controller::alone::{Alone, more, registration, topic};

/// The registration of a broker that lists these values.
fn broker(id: i32, values: &[(&str, i16)]) -> Registration {
    let mut broker = registration(id);
    for &(name, value) in values {
        broker.features.insert(name.into(), FeatureRange { min: value, max: value });
    }
    broker
}

fn cluster(voters: &[i32], brokers: &[i32], values: &[(&str, i16)]) -> Alone {
    let voters = voters.iter().copied().map(BrokerId).collect();
    let mut c = Alone::new(Config { voters, ..Config::default() }, 1);
    for id in brokers {
        c.join(broker(*id, values));
    }
    c
}

/// The sorted replicas of a new topic with the defaults.
fn replicas(c: &mut Alone, name: &str) -> Result<Vec<i32>, RefusalKind> {
    if let Some(why) = c.create_one(topic(name, -1, -1)) {
        return Err(why);
    }
    let mut ids = Vec::from_iter(c.partition(name, 0).replicas.iter().map(|it| it.0));
    ids.sort_unstable();
    Ok(ids)
}

fn minimum(c: &Alone, name: &str) -> u32 {
    Rules::of(c.cluster.topic(name).unwrap(), &c.cluster, &c.config).min_insync_replicas
}

#[test]
fn replicas_follow_the_size_that_the_cluster_is_meant_to_have() {
    let of = |voters: &[i32], brokers: &[i32]| replicas(&mut cluster(voters, brokers, &[]), "t");
    assert_eq!(of(&[], &[1]), Ok(vec![1]));
    assert_eq!(of(&[1], &[1]), Ok(vec![1]));
    assert_eq!(of(&[1, 2, 3], &[1, 2, 3]), Ok(vec![1, 2, 3]));
    assert_eq!(of(&[9], &[1, 2, 3, 4, 5]).map(|it| it.len()), Ok(3));
    assert_eq!(of(&[1, 2, 3], &[1, 3]), Ok(vec![1, 2, 3]));
    assert_eq!(of(&[1, 2, 3], &[1]), Err(RefusalKind::ReplicationFactorInvalid));
    assert_eq!(of(&[7, 8, 9], &[1, 2]), Err(RefusalKind::ReplicationFactorInvalid));
    for voters in [&[9][..], &[1, 2, 9]] {
        let mut small = cluster(voters, &[1, 2], &[(OFFSETS_REPLICAS, 2)]);
        assert_eq!(replicas(&mut small, "t"), Ok(vec![1, 2]));
    }
}

#[test]
fn a_broker_that_is_down_or_starting_gets_replicas_and_does_not_lead() {
    let mut down = cluster(&[9], &[1, 2, 3], &[]);
    down.pass(Duration::from_secs(5), &[1, 2]);
    for mut c in [down, cluster(&[1, 2, 3], &[1, 2], &[])] {
        assert_eq!(replicas(&mut c, "t"), Ok(vec![1, 2, 3]));
        assert_eq!(c.widen(more("t", 4)), None);
        c.join(registration(3));
        for index in 0..4 {
            let partition = c.partition("t", index);
            assert_eq!((partition.replicas.len(), partition.isr.len()), (3, 2));
            assert!(partition.leader.is_some() && !partition.isr.contains(&BrokerId(3)));
        }
    }
}

#[test]
fn the_values_of_brokers_count_where_the_controller_has_none() {
    let values = [(DEFAULT_PARTITIONS, 4), (DEFAULT_REPLICAS, 2), (DEFAULT_MIN_INSYNC, 2)];
    let mut c = cluster(&[9], &[1, 2, 3], &values);
    let layout = |c: &mut Alone, name| {
        (replicas(c, name).unwrap().len(), c.cluster.topic(name).unwrap().partitions.len())
    };
    assert_eq!((layout(&mut c, "a"), minimum(&c, "a")), ((2, 4), 2));
    // This broker would commit alone, so no replica may be eligible.
    c.join(registration(4));
    assert_eq!((layout(&mut c, "mixed"), minimum(&c, "a")), ((3, 4), 1));
    c.config.explicit =
        Explicit { num_partitions: true, default_replication_factor: true, ..Explicit::default() };
    assert_eq!(layout(&mut c, "b"), (1, 1));
}

#[test]
fn brokers_learn_that_a_dedicated_controller_asks_for_one_copy() {
    let explicit = Explicit { min_insync_replicas: true, ..Explicit::default() };
    let cluster = Some(ClusterId::random([1, 2]));
    let mut c = Alone::new(Config { explicit, cluster, ..Config::default() }, 1);
    c.join(broker(1, &[(DEFAULT_MIN_INSYNC, 1)]));
    assert_eq!(c.cluster.broker_overrides(None), None);
    c.join(registration(2));
    assert_eq!(c.cluster.broker_overrides(None).unwrap()["min.insync.replicas"], "1");
}

#[test]
fn an_upgraded_cluster_changes_when_it_is_finalized() {
    let mut c = cluster(&[9], &[], &[]);
    let mut old = registration(1);
    old.features.remove(DEFAULTS_VERSION);
    c.join(old);
    for id in 1..=3 {
        c.join(broker(id, &[(DEFAULT_MIN_INSYNC, 2)]));
    }
    assert_eq!((replicas(&mut c, "old").unwrap().len(), minimum(&c, "old")), (1, 1));
    let update =
        FeatureUpdate { name: DEFAULTS_VERSION.into(), level: 1, kind: UpgradeKind::Upgrade };
    c.ask(Request::UpdateFeatures { updates: vec![update], validate_only: false });
    assert_eq!((replicas(&mut c, "new").unwrap().len(), minimum(&c, "new")), (3, 2));
    assert_eq!(c.partition("old", 0).replicas.len(), 1);
}
