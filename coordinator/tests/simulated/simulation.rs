//! Thousands of random requests against the controller, under these invariants:
//! ReplayIsState · SnapshotIsState · NamesAreUnique · PartitionsAreWhole · LimitsHold · UsageIsExact ·
//! IdsAreNeverReused · EpochsNeverRegress · DeltasLeadToTheImage · CorruptRecordsAreRefused.

mod checker;

use std::collections::{BTreeMap, BTreeSet};

use checker::{History, Shard};
use coordinator::cluster::usage::Owner;
use coordinator::cluster::{Cluster, Incarnation, Record};
use coordinator::config::Config;
use coordinator::controller::{Change, ConfigChange, Edit, Heartbeat, NewTopic, Request};
use coordinator::image::Image;
use coordinator::image::delta::Delta;
use coordinator::records::snapshot;
use engine::env::sim::Random;
use engine::ids::{BrokerId, LeaderEpoch, Offset, TopicId};

use crate::controller::alone::*;
use crate::kit::{self, Draw};

const NAMES: [&str; 10] = ["a", "b", "a.b", "a_b", "b.a", "c-1", "d", "", "bad name", "e"];

fn random_topic(random: &Random) -> NewTopic {
    let mut new =
        topic(random.pick(&NAMES), random.below(8) as i32 - 2, random.below(5) as i16 - 1);
    if random.below(4) == 0 {
        let value = (random.below(3) != 0).then(|| random.below(100).to_string());
        new.overrides.push(("retention.ms".into(), value));
    }
    new
}

fn random_change(random: &Random) -> ConfigChange {
    let name = random.pick(&["retention.ms", "cleanup.policy", "preallocate"]);
    let value = random.pick(&["1", "delete", "true", "false"]).to_string();
    let edit = match random.below(4) {
        0 => Edit::Set(Some(value.clone())),
        1 => Edit::Delete,
        2 => Edit::Append(Some(value.clone())),
        _ => Edit::Subtract(Some(value.clone())),
    };
    let change = match random.below(4) {
        0 => Change::Replace(vec![(name.to_string(), Some(value))]),
        _ => Change::Edit(vec![(name.to_string(), edit)]),
    };
    ConfigChange { name: random.pick(&NAMES).to_string(), change }
}

fn random_group_change(random: &Random) -> ConfigChange {
    let name = random.pick(&["consumer.session.timeout.ms", "consumer.heartbeat.interval.ms"]);
    let value = Some(random.pick(&["4000", "9000", "50000"]).to_string());
    let change = match random.below(3) {
        0 => Change::Replace(vec![(name.to_string(), value)]),
        1 => Change::Edit(vec![(name.to_string(), Edit::Set(value))]),
        _ => Change::Edit(vec![(name.to_string(), Edit::Delete)]),
    };
    ConfigChange { name: random.pick(&NAMES).to_string(), change }
}

fn random_request(random: &Random, cluster: &Cluster) -> Request {
    let validate_only = random.below(8) == 0;
    let by = random.pick(&[None, Some(Owner(1)), Some(Owner(2))]);
    let many = 1 + random.below(3);
    match random.below(15) {
        14 => {
            let groups = (0..many).map(|_| random_group_change(random)).collect();
            Request::AlterGroupConfigs { groups, validate_only, by }
        }
        12 | 13 => {
            let broker = BrokerId(random.below(5) as i32);
            let epoch = cluster.broker(broker).map(|b| b.epoch).unwrap_or_default();
            let reached = Offset::MAX;
            let (want_shutdown, clock) = (false, None);
            Request::Heartbeat(Heartbeat { broker, epoch, reached, want_shutdown, clock })
        }
        0 => {
            let mut new = registration(random.below(5) as i32);
            new.incarnation = Incarnation::random([random.next(), random.next()]);
            new.rack = (random.below(2) == 0).then(|| random.below(2).to_string());
            Request::RegisterBroker(new)
        }
        1..=4 => {
            let topics = (0..many).map(|_| random_topic(random)).collect();
            Request::CreateTopics { topics, validate_only, by }
        }
        5 | 6 => {
            let topics = (0..many).map(|_| random_deletion(random, cluster)).collect();
            Request::DeleteTopics { topics }
        }
        7 => {
            let wider = |random: &Random| more(random.pick(&NAMES), random.below(9) as i32);
            let topics = (0..many).map(|_| wider(random)).collect();
            Request::CreatePartitions { topics, validate_only, by }
        }
        8 | 9 => {
            let topics = (0..many).map(|_| random_change(random)).collect();
            Request::AlterConfigs { topics, validate_only, by }
        }
        10 => {
            let broker = BrokerId(random.below(5) as i32);
            let epoch = cluster.broker(broker).map(|b| b.epoch).unwrap_or_default();
            Request::AllocateProducerIds { broker, epoch }
        }
        _ => Request::PurgedTopics {
            broker: BrokerId(random.below(5) as i32),
            topics: cluster.deleted_topics().map(|(id, _)| id).take(2).collect(),
        },
    }
}

fn random_deletion(random: &Random, cluster: &Cluster) -> coordinator::controller::TopicRef {
    match cluster.topic(random.pick(&NAMES)) {
        Some(topic) if random.below(2) == 0 => by_id(topic.id),
        _ => by_name(random.pick(&NAMES)),
    }
}

fn run(seed: u64, requests: usize) {
    let config = Config {
        topics_max: 6,
        partitions_max: 24,
        request_partitions_max: 10,
        deleted_topics_max: 4,
        num_partitions: 2,
        ..Config::default()
    };
    let mut alone = Alone::new(config, seed);
    let random = kit::random(!seed);
    let mut history = History::default();
    let mut image = Image::empty();
    let mut seen = image.clone();
    let mut shard = Shard::default();
    for _ in 0..requests {
        let request = random_request(&random, &alone.cluster);
        let (_, records) = alone.ask_for_records(request);
        history.check(&alone.cluster, &alone.config);
        for record in &records {
            image.apply(image.offset(), record);
        }
        assert_eq!(*image.cluster(), alone.cluster);
        assert!(Delta::between(&image, &image.clone()).is_empty());
        // A busy shard looks only now and then.
        if random.below(3) == 0 {
            shard.follow(&Delta::between(&seen, &image));
            shard.check(&image);
            seen = image.clone();
        }
    }
    let replayed = alone.replayed();
    assert_eq!(replayed, alone.cluster);
    let bytes = snapshot::encode(&alone.cluster, image.offset());
    let (restored, offset) = snapshot::decode(&bytes).unwrap();
    assert_eq!((&restored, offset), (&alone.cluster, image.offset()));
    history.check(&restored, &alone.config);
    for name in NAMES {
        assert_eq!(restored.topic(name), alone.cluster.topic(name));
        assert_eq!(restored.colliding(name), alone.cluster.colliding(name));
    }
}

#[test]
fn random_requests_keep_every_invariant() {
    kit::each_seed(400, |seed| {
        run(seed, 60);
    });
    run(1_000_001, 5_000);
}

#[test]
fn the_same_seed_writes_the_same_log() {
    let log = |seed| {
        let mut alone = Alone::new(Config::default(), seed);
        let random = kit::random(seed);
        for _ in 0..200 {
            let request = random_request(&random, &alone.cluster);
            alone.ask(request);
        }
        alone.log
    };
    assert_eq!(log(5), log(5));
    assert_ne!(log(5), log(6));
}

#[test]
fn a_snapshot_and_the_rest_of_the_log_are_the_whole_log() {
    let mut alone = Alone::new(Config::default(), 3);
    let random = kit::random(3);
    let mut snapshots = Vec::new();
    for step in 0..300 {
        let request = random_request(&random, &alone.cluster);
        alone.ask(request);
        if step % 30 == 0 {
            let end = Offset::new(alone.log.len() as u64);
            snapshots.push(snapshot::encode(&alone.cluster, end));
        }
    }
    for bytes in snapshots {
        let (mut cluster, offset) = snapshot::decode(&bytes).unwrap();
        for (at, value) in (offset.value()..).zip(&alone.log[offset.value() as usize..]) {
            cluster.apply(Offset::new(at), &Record::decode(value).unwrap());
        }
        assert_eq!(cluster, alone.cluster);
    }
}

#[test]
fn corrupt_records_and_snapshots_are_refused_never_believed_or_fatal() {
    let mut alone = Alone::new(Config::default(), 4);
    let random = kit::random(4);
    for _ in 0..100 {
        let request = random_request(&random, &alone.cluster);
        alone.ask(request);
    }
    for value in &alone.log {
        // The log's own checksum finds every cut and flip; here none may panic or run away.
        for cut in 0..value.len() {
            let _ = Record::decode(&value[..cut]);
        }
        for _ in 0..64 {
            let mut rotten = value.clone();
            let at = random.below(rotten.len() as u64) as usize;
            rotten[at] ^= 1 << random.below(8);
            let _ = Record::decode(&rotten);
        }
    }
    let bytes = snapshot::encode(&alone.cluster, Offset::new(9));
    for cut in 0..bytes.len() {
        assert!(snapshot::decode(&bytes[..cut]).is_err());
    }
    for bit in 0..bytes.len() * 8 {
        let mut rotten = bytes.clone();
        rotten[bit / 8] ^= 1 << (bit % 8);
        assert!(snapshot::decode(&rotten).is_err(), "bit {bit}");
    }
    let mut padded = bytes.clone();
    padded.resize(bytes.len().next_multiple_of(4096), 0);
    assert!(snapshot::decode(&padded).is_ok(), "padding does no harm");
}
