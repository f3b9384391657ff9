//! Brokers come and go in bounded steps, and anything may happen between two of them.

use coordinator::cluster::{DirectoryId, Incarnation, Partition, Record};
use coordinator::config::Config;
use coordinator::controller::{
    Controller, HealingMutant, Heartbeat, IsrChange, Loss, Registration, Reply, Request, Volatile,
};
use coordinator::machine::{Machine, Token};
use engine::ids::{BrokerId, Offset, TopicPartition};

use crate::controller::alone::{Alone, registration, topic};
use crate::kit::{self, Draw};

const BROKERS: i32 = 4;

fn partitions(c: &Alone) -> impl Iterator<Item = (TopicPartition, &Partition)> {
    c.cluster.topics().flat_map(|it| {
        it.partitions().map(|(partition, one)| (TopicPartition { topic: it.id, partition }, one))
    })
}

fn is_due(c: &Alone) -> bool {
    Controller::deadline(&c.volatile).is_some_and(|due| due <= c.now)
}

/// One decision, which must be short. Returns its replies.
fn turn(c: &mut Alone, request: Option<(Token, Request)>) -> Vec<(Token, Reply)> {
    let out = c.turn(request);
    let changed = out.records.iter().map(|record| match record {
        Record::PartitionsChanged { partitions, .. } => partitions.len(),
        _ => 0,
    });
    assert!(changed.sum::<usize>() <= c.config.elections_max, "EntriesAreBounded");
    out.replies
}

/// The same with a check of all partitions. The token of a request about a broker is that broker's id.
fn checked_turn(c: &mut Alone, request: Option<(Token, Request)>) {
    for (to, reply) in turn(c, request) {
        let broker = BrokerId(to.0 as i32);
        let holds = |it: &Partition| it.isr.contains(&broker) || it.elr.contains(&broker);
        let is_emptied = matches!(reply, Reply::Registered(Ok(_)));
        assert!(
            !is_emptied || !partitions(c).any(|it| holds(it.1)),
            "EmptiedHoldsNothing: {broker}"
        );
    }
    let unfenced = |id: &BrokerId| c.cluster.broker(*id).is_some_and(|it| !it.fenced);
    for (_, it) in partitions(c) {
        let is_sound =
            it.leader.iter().all(unfenced) && (it.isr.len() == 1 || it.isr.iter().all(unfenced));
        assert!(is_sound, "FencedIsOutside: {it:?}");
    }
}

/// A leader asks for a broker in its ISR.
fn rejoin(c: &Alone, broker: BrokerId, nth: usize) -> Option<Request> {
    let lacking = Vec::from_iter(partitions(c).filter(|(_, it)| {
        it.leader.is_some() && it.replicas.contains(&broker) && !it.isr.contains(&broker)
    }));
    let (partition, it) = *lacking.get(nth % lacking.len().max(1))?;
    let session = |id: &BrokerId| Some((*id, c.cluster.broker(*id)?.epoch));
    let isr = it.isr.iter().chain([&broker]).map(session).collect::<Option<_>>()?;
    let change =
        IsrChange { partition, leader_epoch: it.leader_epoch, partition_epoch: it.epoch, isr };
    let (broker, epoch) = session(&it.leader?)?;
    Some(Request::AlterPartitions { broker, epoch, partitions: vec![change] })
}

fn run(seed: u64) {
    let (mut c, random) = (Alone::with_brokers(BROKERS), kit::random(seed));
    assert_eq!([c.create_one(topic("a", 9, 3)), c.create_one(topic("b", 8, 1))], [None, None]);
    c.config.elections_max = 1 + random.index(4);
    for number in 0..200 {
        let broker = BrokerId(1 + random.index(BROKERS as usize) as i32);
        let epoch = c.cluster.broker(broker).map(|it| it.epoch);
        let request = match random.index(40) {
            0 => {
                c.volatile = Volatile::default();
                Some(Request::PurgedTopics { broker, topics: Vec::new() })
            }
            1 => Some(Request::UnregisterBroker { broker }),
            2..4 => {
                let (incarnation, directory) =
                    (Incarnation(1_000 + number), DirectoryId(1_000 + number));
                let emptied = Registration {
                    incarnation,
                    directory,
                    lost: Loss::Everything,
                    ..registration(broker.0)
                };
                Some(Request::RegisterBroker(emptied))
            }
            4..6 => {
                epoch.into_iter().for_each(|epoch| c.volatile.on_death(broker, epoch));
                None
            }
            6..12 => epoch.map(|epoch| {
                let (reached, want_shutdown) = (Offset::new(c.log.len() as u64), random.one_in(6));
                Request::Heartbeat(Heartbeat { broker, epoch, reached, want_shutdown, clock: None })
            }),
            12..26 => rejoin(&c, broker, random.index(100)),
            _ => None,
        };
        if request.is_some() || is_due(&c) {
            checked_turn(&mut c, request.map(|it| (Token(broker.0 as u64), it)));
        }
    }
    while is_due(&c) {
        checked_turn(&mut c, None);
    }
    let is_active = |id: &BrokerId| c.cluster.broker(*id).is_some_and(|it| it.is_active());
    for (_, it) in partitions(&c) {
        assert!(it.leader.is_some() || !it.isr.iter().any(is_active), "AllAreLed: {it:?}");
    }
    assert_eq!(c.replayed(), c.cluster);
}

#[test]
fn whatever_happens_between_two_steps_the_invariants_hold() {
    kit::each_seed(300, run);
}

#[test]
fn mutants_are_caught() {
    kit::catch(HealingMutant::LeavingBrokerRejoins, run);
}

#[test]
fn a_broker_with_120_000_replicas_leaves_and_returns_in_short_entries() {
    let mut c = Alone::with_brokers(3);
    for number in 0..12 {
        assert_eq!(c.create_one(topic(&format!("t{number}"), 10_000, 3)), None);
    }
    let (broker, mut steps) = (BrokerId(1), 0);
    c.volatile.on_death(broker, c.cluster.broker(broker).unwrap().epoch);
    while is_due(&c) {
        turn(&mut c, None);
        steps += 1;
    }
    assert_eq!(steps, 120_000 / Config::default().elections_max);
    assert!(
        partitions(&c).all(|(_, it)| it.isr.len() == 2 && it.leader.is_some_and(|it| it != broker))
    );
    c.join(Registration { incarnation: Incarnation(77), ..registration(1) });
}

#[test]
fn small_topics_take_turns_on_brokers_and_shards() {
    let mut c = Alone::with_brokers(3);
    let mut places = std::collections::BTreeSet::new();
    for name in (0..48).map(|number| format!("t{number}")) {
        assert_eq!(c.create_one(topic(&name, 1, 3)), None);
        let shard = c.cluster.topic(&name).unwrap().id.rotation().unwrap() % 16;
        places.insert((c.partition(&name, 0).leader, shard));
    }
    assert_eq!(places.len(), 48);
}
