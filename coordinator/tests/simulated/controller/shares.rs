//! No client uses up a limit on metadata.

use coordinator::cluster::features::{METADATA_VERSION, OWNERS};
use coordinator::cluster::usage::{Measure, Owner};
use coordinator::records::Record;

use super::*;

fn restart(c: &mut Alone) {
    let restored = snapshot::decode(&snapshot::encode(&c.cluster, Offset::new(9))).unwrap().0;
    assert!(restored == c.cluster && c.replayed() == c.cluster);
    c.cluster = restored;
}

/// How often `grow` succeeds for a greedy client, for that one after a restart, for another, and for an operator.
/// Each call gets a new name.
fn fill(limit: fn(&mut Config), grow: impl Fn(&mut Alone, &str) -> Option<Why>) -> [usize; 4] {
    let (mut c, mut names) = (Alone::with_brokers(1), (0..999).map(|it| format!("{it:03}")));
    limit(&mut c.config);
    [Some(1), Some(1), Some(2), None].map(|by| {
        restart(&mut c);
        c.by = by.map(Owner);
        let results = names.by_ref().map(|name| grow(&mut c, &name));
        results.take_while(|why| *why != Some(Why::LimitReached)).count()
    })
}

/// One setting of so many bytes.
fn padded(name: &str, bytes: usize) -> Vec<(String, Option<String>)> {
    vec![(name.to_string(), Some(format!("{:0>1$}", 50_000, bytes - name.len())))]
}

fn as_operator(c: &mut Alone, name: &str) {
    let by = c.by.take();
    c.create_one(topic(name, 1, 1));
    c.by = by;
}

const SHARES: [usize; 4] = [12, 0, 3, 1];

#[test]
fn of_topics_partitions_and_replicas() {
    let create = |count| move |c: &mut Alone, name: &str| c.create_one(topic(name, count, 1));
    assert_eq!(fill(|it| it.topics_max = 16, create(1)), SHARES);
    assert_eq!(fill(|it| it.partitions_max = 160, create(10)), SHARES);
    assert_eq!(fill(|_| (), create(7_000)), SHARES);
    let widen = |c: &mut Alone, name: &str| {
        as_operator(c, name);
        c.widen(more(name, 100))
    };
    assert_eq!(fill(|it| it.partitions_max = 1_610, widen), SHARES);
}

#[test]
fn of_settings() {
    let retention = || padded("retention.ms", 100);
    let create = |c: &mut Alone, name: &str| {
        c.create_one(NewTopic { overrides: retention(), ..topic(name, 1, 1) })
    };
    assert_eq!(fill(|it| it.settings_bytes_max = 1_600, create), SHARES);
    let alter = |c: &mut Alone, name: &str| {
        as_operator(c, name);
        c.alter(name, Change::Replace(retention()))
    };
    assert_eq!(fill(|it| it.settings_bytes_max = 1_600, alter), SHARES);
    let group = |c: &mut Alone, name: &str| {
        let change = Change::Replace(padded("consumer.session.timeout.ms", 97));
        c.alter_group(name, change).err().map(|it| it.why)
    };
    assert_eq!(fill(|it| it.settings_bytes_max = 3_200, group), SHARES);
    assert_eq!(fill(|it| it.configured_groups_max = 16, group), SHARES);
    let both = |c: &mut Alone, name: &str| {
        if c.by == Some(Owner(1)) { create(c, name) } else { group(c, name) }
    };
    assert_eq!(fill(|it| it.settings_bytes_max = 1_600, both), SHARES);
}

#[test]
fn one_request_gets_no_more_and_a_deletion_is_refunded() {
    let mut c = Alone::with_brokers(1);
    (c.config.topics_max, c.by) = (16, Some(Owner(1)));
    c.create((0..16).map(|it| topic(&it.to_string(), 1, 1)).collect());
    assert_eq!(c.cluster.topic_count(), 12);
    c.delete(vec![by_name("0")]);
    assert_eq!(["a", "b"].map(|it| c.create_one(topic(it, 1, 1))), [None, Some(Why::LimitReached)]);
    assert_eq!(c.create_one(topic("__consumer_offsets", 1, 1)), None);
}

#[test]
fn the_load_follows_a_reassignment() {
    let mut c = Alone::with_brokers(2);
    c.by = Some(Owner(1));
    c.create(vec![assigned("t", &[(0, &[1])])]);
    let replicas = Some(brokers(&[2]));
    let partitions =
        vec![Reassignment { topic: "t".into(), partition: PartitionIndex(0), replicas }];
    c.ask(Request::AlterReassignments { partitions, keep_factor: false });
    assert_ne!(c.cluster.usage().of(c.by, Measure::Load(BrokerId(2))), 0);
    restart(&mut c);
}

#[test]
fn no_owner_is_written_before_all_nodes_can_read_it() {
    let mut c = Alone::with_brokers(1);
    let older = Record::FeatureChanged { name: METADATA_VERSION.into(), level: OWNERS - 1 };
    c.cluster.apply(Offset::ZERO, &older);
    c.by = Some(Owner(1));
    assert_eq!(c.create_one(topic("t", 1, 1)), None);
    assert_eq!(c.cluster.usage().owners().count(), 0);
}

#[test]
fn of_deleted_topics_that_wait_for_a_live_broker() {
    let mut c = Alone::with_brokers(1);
    c.config.deleted_topics_max = 16;
    let churn = |c: &mut Alone, by| {
        c.by = Some(Owner(by));
        let name = format!("t{by}");
        let once = |_: &usize| {
            (c.create_one(topic(&name, 1, 1)), c.delete(vec![by_name(&name)])).1 == [None]
        };
        (0..99).take_while(once).count()
    };
    assert_eq!([churn(&mut c, 1), churn(&mut c, 2)], [12, 4]);
    let topics = c.cluster.deleted_topics().map(|(topic, _)| topic).collect();
    c.ask(Request::PurgedTopics { broker: BrokerId(1), topics });
    assert_eq!(churn(&mut c, 1), 12);
}
