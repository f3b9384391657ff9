//! The metadata of a node on the simulated device: power cuts and kills at every step, a full
//! device, a failing one, damaged snapshots. Invariants: AckedIsNeverLost · RequestsAreWhole ·
//! ImageIsPrefixOfMetadataLog · ProducerIdsAreNeverReused · NothingUncommittedIsShown.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use coordinator::config::Config;
use coordinator::controller::{
    Change, ConfigChange, CreatedTopic, Heartbeat, NewTopic, Refusal, Reply, Request,
};
use coordinator::image::Image;
use coordinator::metadata::{Metadata, Opened};
use coordinator::runtime::RequestError;
use engine::config::{SETTINGS, Setting};
use engine::env::Env;
use engine::env::sim::{Cut, End, Fault, Node, OpKind, Side, Sim, SimEnv, seeds};
use engine::ids::{BrokerEpoch, BrokerId, Offset, TopicId};
use futures_lite::future::zip;

use crate::controller::alone::{by_name, registration, topic};
use crate::kit;

const DIR: &str = "/data/metadata";

fn config() -> Config {
    // Small, so that snapshots happen in the middle of everything. There are no heartbeats here: a
    // broker is alive until it says otherwise.
    Config {
        snapshot_bytes: 1500,
        session_timeout: None,
        leader_rebalance: None,
        ..Config::default()
    }
}

async fn open(env: &SimEnv) -> (Metadata<SimEnv>, Opened) {
    Metadata::open(env, Path::new(DIR), BrokerId(1), config()).await.unwrap()
}

/// The acknowledged requests, and those without a response.
#[derive(Default)]
struct Told {
    /// Topics by name, as acknowledged; `None`: deletion acknowledged.
    topics: BTreeMap<String, Option<TopicId>>,
    /// Names of each request whose fate is unknown.
    open_creations: Vec<[String; 2]>,
    open_deletions: BTreeSet<String>,
    epochs: BTreeSet<BrokerEpoch>,
    producer_ids: BTreeSet<i64>,
    acknowledged: u64,
}

impl Told {
    fn created(&mut self, names: &[String; 2], made: Vec<(String, Result<CreatedTopic, Refusal>)>) {
        self.open_creations.retain(|open| open != names);
        self.acknowledged += 1;
        for (name, made) in made {
            self.topics.insert(name, Some(made.unwrap().topic.id));
        }
    }
}

type Shown = Rc<RefCell<Told>>;

async fn register(metadata: &Metadata<SimEnv>, told: &Shown) -> Result<BrokerEpoch, RequestError> {
    let answer = metadata.request(Request::RegisterBroker(registration(1))).await?;
    let Reply::Registered(Ok(registered)) = answer.reply else { panic!("{:?}", answer.reply) };
    assert!(told.borrow_mut().epochs.insert(registered.epoch), "a session twice");
    assert!(metadata.at_least(answer.at).await.unwrap().broker(BrokerId(1)).is_some());
    let reached = metadata.image().offset();
    let (broker, epoch, want_shutdown) = (BrokerId(1), registered.epoch, false);
    let heartbeat = Heartbeat { broker, epoch, reached, want_shutdown, clock: None };
    let Reply::Heartbeat(beat_reply) = metadata.request(Request::Heartbeat(heartbeat)).await?.reply
    else {
        panic!()
    };
    assert!(!beat_reply.unwrap().fenced);
    Ok(registered.epoch)
}

/// Creates two topics in one request.
async fn create(
    metadata: &Metadata<SimEnv>,
    told: &Shown,
    names: [String; 2],
) -> Result<(), RequestError> {
    told.borrow_mut().open_creations.push(names.clone());
    let topics = names.iter().map(|name| topic(name, 3, 1)).collect();
    let answer =
        metadata.request(Request::CreateTopics { topics, validate_only: false, by: None }).await?;
    let Reply::CreatedTopics(made) = answer.reply else { panic!() };
    told.borrow_mut().created(&names, made);
    let image = metadata.at_least(answer.at).await.unwrap();
    assert!(names.iter().all(|name| image.topic(name).is_some()), "told before it is shown");
    Ok(())
}

async fn delete(
    metadata: &Metadata<SimEnv>,
    told: &Shown,
    name: String,
) -> Result<(), RequestError> {
    told.borrow_mut().open_deletions.insert(name.clone());
    let topics = vec![by_name(&name)];
    metadata.request(Request::DeleteTopics { topics }).await?;
    let mut told = told.borrow_mut();
    told.open_deletions.remove(&name);
    told.acknowledged += 1;
    told.topics.insert(name, None);
    Ok(())
}

async fn take_ids(
    metadata: &Metadata<SimEnv>,
    told: &Shown,
    epoch: BrokerEpoch,
) -> Result<(), RequestError> {
    let request = Request::AllocateProducerIds { broker: BrokerId(1), epoch };
    let Reply::AllocatedProducerIds(block) = metadata.request(request).await?.reply else {
        panic!()
    };
    let block = block.unwrap();
    for id in block.first.0..block.first.0 + block.count {
        assert!(told.borrow_mut().producer_ids.insert(id), "producer id {id} twice");
    }
    Ok(())
}

/// Something of everything, some of it at the same time.
async fn work(
    metadata: &Metadata<SimEnv>,
    told: &Shown,
    life: u64,
    rounds: u64,
) -> Result<(), RequestError> {
    let epoch = register(metadata, told).await?;
    for round in 0..rounds {
        let name = |part: &str| format!("{part}-{life}-{round}");
        let (one, two) = zip(
            create(metadata, told, [name("a"), name("b")]),
            create(metadata, told, [name("c"), name("d")]),
        )
        .await;
        one.and(two)?;
        let (one, two) = zip(
            take_ids(metadata, told, epoch),
            zip(delete(metadata, told, name("b")), create(metadata, told, [name("e"), name("f")])),
        )
        .await;
        one.and(two.0).and(two.1)?;
    }
    Ok(())
}

/// Checks the state after a crash against earlier responses. Afterwards every outcome is known.
fn check(image: &Image, told: &Shown) {
    let told = &mut *told.borrow_mut();
    for names in std::mem::take(&mut told.open_creations) {
        let ids = names.clone().map(|name| image.topic(&name).map(|topic| topic.id));
        assert_eq!(ids[0].is_some(), ids[1].is_some(), "{names:?}: half of a request");
        for (name, id) in names.into_iter().zip(ids) {
            told.topics.insert(name, id);
        }
    }
    for name in std::mem::take(&mut told.open_deletions) {
        if image.topic(&name).is_none() {
            told.topics.insert(name, None);
        }
    }
    let shown: BTreeMap<_, _> =
        image.topics().map(|topic| (topic.name.to_string(), Some(topic.id))).collect();
    let expected: BTreeMap<_, _> =
        told.topics.iter().filter(|(_, id)| id.is_some()).map(|(n, id)| (n.clone(), *id)).collect();
    assert_eq!(shown, expected);
    assert!(image.topics().all(|topic| topic.partitions.len() == 3), "half a topic");
    assert!(told.epochs.is_empty() || image.cluster_id().is_some());
}

/// One life of the node: opens, checks, works on; `None` when the node ended before it was done.
fn live(node: &Node, told: &Shown, life: u64, rounds: u64) -> Option<Opened> {
    let env = node.env();
    let told = told.clone();
    let opened = Rc::new(Cell::new(None));
    let result = opened.clone();
    node.run(async move {
        let (metadata, opened) = open(&env).await;
        check(&metadata.image(), &told);
        work(&metadata, &told, life, rounds).await.expect("nothing fails but the power");
        check(&metadata.image(), &told);
        // Let a snapshot that was begun be finished now and then.
        if env.random().is_multiple_of(2) {
            metadata.close().await.unwrap();
        }
        result.set(Some(opened));
    })?;
    opened.get()
}

#[test]
fn what_was_acknowledged_survives_a_cut_at_every_step() {
    let counts = kit::each_seed(3, |seed| {
        let mut acknowledged = 0;
        let sim = Sim::new(seed);
        let node = sim.node();
        live(&node, &Shown::default(), 0, 6).expect("nobody ends it");
        assert!(node.disk().files().iter().any(|name| name.contains("snapshot.")));
        for step in 0..node.disk().steps() {
            for side in [Side::Before, Side::After] {
                for end in [End::PowerCut, End::Kill] {
                    acknowledged += cut_and_look(seed, Cut { step, side, end });
                }
            }
        }
        acknowledged
    });
    let acknowledged = counts.into_iter().reduce(|a, b| a + b).unwrap();
    assert!(
        acknowledged > 1000 || !seeds::are_default(),
        "cuts fall between acknowledgements: {acknowledged}"
    );
}

/// One run with a cut, and two lives after it; returns what was acknowledged before the cut.
fn cut_and_look(seed: u64, cut: Cut) -> u64 {
    let sim = Sim::new(seed);
    let node = sim.node();
    let told = Shown::default();
    node.env();
    node.disk().cut_at(cut);
    let done = live(&node, &told, 0, 6).is_some();
    let acknowledged = if done { 0 } else { told.borrow().acknowledged };
    node.end(End::PowerCut);
    live(&node, &told, 1, 1).expect("nobody ends it");
    node.end(End::PowerCut);
    live(&node, &told, 2, 0).expect("nobody ends it");
    acknowledged
}

#[test]
fn many_lives_each_cut_at_random() {
    kit::each_seed(150, |seed| {
        let sim = Sim::new(seed);
        let random = sim.workload(0);
        let node = sim.node();
        let told = Shown::default();
        for life in 0..12 {
            node.env();
            let step = node.disk().steps() + random.below(60);
            let side = if random.chance(1, 2) { Side::Before } else { Side::After };
            let end = if random.chance(1, 2) { End::Kill } else { End::PowerCut };
            kit::note(format!("{end:?} {side:?} step {step}"));
            node.disk().cut_at(Cut { step, side, end });
            live(&node, &told, life, 2);
            node.end(end);
        }
    });
}

/// A whole frame of the log in ASCII. It claims that all entries were synced.
fn forged_frame(truncations: u64) -> String {
    let with_chain = |chain: u64| {
        let words =
            [40 | chain << 32, 1, 1 << 62, truncations, 1, 1, 0, 0, 0].map(u64::to_le_bytes);
        let crc = crc32c::crc32c(words.as_flattened()).to_le_bytes();
        String::from_utf8([b"RBqe", &crc, words.as_flattened()].concat()).ok()
    };
    (0..1 << 16).find_map(with_chain).expect("one in sixteen")
}

#[test]
fn frames_in_a_name_do_not_make_a_torn_entry_pass_for_damage() {
    // The odd length puts them at every alignment.
    let name = (forged_frame(0) + &forged_frame(1 << 62) + "x").repeat(100);
    kit::each_seed(200, |seed| {
        let sim = Sim::new(seed);
        let (node, told, name) = (sim.node(), Shown::default(), name.clone());
        let (env, disk) = (node.env(), node.disk());
        node.run(async move {
            let (metadata, _) = open(&env).await;
            register(&metadata, &Shown::default()).await.unwrap();
            let side = if seed % 2 == 0 { Side::Before } else { Side::After };
            disk.cut_at(Cut { step: disk.steps() + seed / 2 % 4, side, end: End::PowerCut });
            let setting = ("consumer.session.timeout.ms".into(), Some("50000".into()));
            let groups = vec![ConfigChange { name, change: Change::Replace(vec![setting]) }];
            let request = Request::AlterGroupConfigs { groups, validate_only: false, by: None };
            let reply = metadata.request(request).await.unwrap().reply;
            assert!(matches!(reply, Reply::AlteredConfigs(all) if all[0].1.is_ok()));
        });
        node.end(End::PowerCut);
        live(&node, &told, 1, 0).expect("nobody ends it");
    });
}

#[test]
fn a_damaged_entry_before_later_ones_is_no_torn_end() {
    let sim = Sim::new(1);
    let node = sim.node();
    live(&node, &Shown::default(), 0, 0).unwrap();
    node.end(End::Kill);
    let (env, disk) = (node.env(), node.disk());
    let log = disk.files().into_iter().find(|name| name.ends_with(".entries")).unwrap();
    assert!(disk.rot(&PathBuf::from(log), 8 * 50));
    let opened =
        node.run(
            async move { Metadata::open(&env, Path::new(DIR), BrokerId(1), config()).await.err() },
        );
    assert!(opened.flatten().expect("it is refused").to_string().contains("had been durable"));
}

#[test]
fn snapshots_keep_the_log_and_the_start_short() {
    // On a few seeds one slow write of a snapshot outlasts the last life.
    let sim = Sim::new(4);
    let node = sim.node();
    let told = Shown::default();
    for life in 0..6 {
        live(&node, &told, life, 12).unwrap();
        node.end(End::Kill);
    }
    let opened = live(&node, &told, 6, 0).unwrap();
    assert!(opened.snapshot > Offset::ZERO && !opened.created);
    assert!(opened.replayed_bytes < 12_000, "{opened:?}");
    let files = node.disk().files();
    let snapshots = files.iter().filter(|name| name.contains("snapshot.")).count();
    assert!(snapshots <= 2, "{files:?}");
}

#[test]
fn a_damaged_snapshot_is_passed_over() {
    kit::each_seed(20, |seed| {
        let sim = Sim::new(seed);
        let node = sim.node();
        let told = Shown::default();
        live(&node, &told, 0, 12).unwrap();
        let env = node.env();
        // Whatever the newest snapshot made unnecessary is gone by now.
        node.run(env.sleep_until(env.now().after(std::time::Duration::from_secs(1))));
        node.end(End::Kill);
        let newest = node.disk().files().into_iter().rfind(|n| n.contains("snapshot.0")).unwrap();
        node.env();
        assert!(node.disk().rot(&PathBuf::from(&newest), 8 * 100));
        let opened = live(&node, &told, 1, 0).expect("the older one and the log are enough");
        assert!(!newest.contains(&format!("{:020}", opened.snapshot.value())));
    });
}

#[test]
fn a_full_device_refuses_and_nothing_refused_is_remembered() {
    let refusals = kit::each_seed(60, |seed| {
        let sim = Sim::new(seed);
        let node = sim.node();
        let env = node.env();
        let told = Shown::default();
        let (inner, disk) = (told.clone(), node.disk());
        let refusals = node
            .run(async move {
                let (metadata, _) = open(&env).await;
                register(&metadata, &inner).await.unwrap();
                create(&metadata, &inner, ["a".into(), "b".into()]).await.unwrap();
                disk.set_capacity(Some(disk.used()));
                let mut refusals = 0;
                // Preallocated space still accepts some writes.
                for round in 0..5000 {
                    let names = [format!("x{round}"), format!("y{round}")];
                    match create(&metadata, &inner, names).await {
                        Ok(()) => continue,
                        Err(RequestError::Lost | RequestError::Refused(_)) => refusals += 1,
                        Err(other) => panic!("{other}"),
                    }
                    inner.borrow_mut().open_creations.clear();
                    if refusals == 3 {
                        break;
                    }
                }
                disk.set_capacity(None);
                env.sleep_until(env.now().after(std::time::Duration::from_secs(2))).await;
                // Refused requests may be asked again, under the same names.
                create(&metadata, &inner, ["v".into(), "w".into()]).await.unwrap();
                check(&metadata.image(), &inner);
                metadata.close().await.unwrap();
                refusals
            })
            .unwrap();
        node.end(End::PowerCut);
        live(&node, &told, 1, 0).unwrap();
        refusals
    });
    assert!(refusals.iter().any(|count| *count > 0), "the device was never full");
}

#[test]
fn a_request_that_is_too_large_does_not_keep_a_dead_broker_alive() {
    let sim = Sim::new(1);
    let node = sim.node();
    let env = node.env();
    let config = Config { settings_bytes_max: usize::MAX, ..Config::default() };
    let refused = node.run(async {
        let (metadata, _) =
            Metadata::open(&env, Path::new(DIR), BrokerId(1), config).await.unwrap();
        register(&metadata, &Shown::default()).await.unwrap();
        let padded = |it: &Setting| (it.name.to_owned(), Some(format!("{:32}", it.default)));
        let overrides: Vec<_> = SETTINGS.iter().map(padded).collect();
        let new =
            |n| NewTopic { overrides: overrides.clone(), ..topic(&format!("{n:0>249}"), 1, 1) };
        let topics = (0..10_000).map(new).collect();
        // A session lasts 1.5 s.
        env.sleep_until(env.now().after(Duration::from_secs(1))).await;
        let refused = metadata
            .request(Request::CreateTopics { topics, validate_only: false, by: None })
            .await;
        metadata.request(Request::DeleteTopics { topics: Vec::new() }).await.unwrap();
        env.sleep_until(env.now().after(Duration::from_secs(1))).await;
        assert!(metadata.image().broker(BrokerId(1)).unwrap().fenced);
        refused.map(drop)
    });
    assert!(matches!(refused, Some(Err(RequestError::Refused(_)))), "{refused:?}");
}

#[test]
fn a_controller_starts_and_deletes_without_room_for_its_next_segment() {
    let sim = Sim::new(1);
    let (node, told) = (sim.node(), Shown::default());
    let open = async |env: SimEnv| {
        let config = Config { snapshot_bytes: u64::MAX, ..config() };
        Metadata::open(&env, Path::new(DIR), BrokerId(1), config).await.unwrap().0
    };
    let name = |n: usize| format!("{n:0>249}");
    let env = node.env();
    node.run(async {
        let metadata = open(env).await;
        register(&metadata, &told).await.unwrap();
        let value = Some("1:1,".repeat(255) + "1:1");
        let overrides = vec![("leader.replication.throttled.replicas".into(), value)];
        let new = |n| NewTopic { overrides: overrides.clone(), ..topic(&name(n), 1, 1) };
        for first in [0, 1_650] {
            let topics = (first..first + 1_650).map(new).collect();
            metadata
                .request(Request::CreateTopics { topics, validate_only: false, by: None })
                .await
                .unwrap();
        }
    });
    assert!(node.disk().used() > 4 << 20, "the segment is complete");
    node.disk().set_capacity(Some(node.disk().used() + (64 << 10)));
    for life in 0..2 {
        node.end(End::PowerCut);
        let env = node.env();
        node.run(async {
            let metadata = open(env).await;
            delete(&metadata, &told, name(life)).await.unwrap();
            assert_eq!(metadata.image().topics().count(), 3_299 - life);
        });
    }
}

#[test]
fn a_lack_of_descriptors_costs_only_time() {
    kit::each_seed(20, |seed| {
        let sim = Sim::new(seed);
        let node = sim.node();
        let (env, told) = (node.env(), Shown::default());
        let (inner, disk) = (told.clone(), node.disk());
        node.run(async move {
            let (metadata, _) = open(&env).await;
            register(&metadata, &inner).await.unwrap();
            // Enough for some snapshots, which open files.
            for round in 0..30 {
                disk.set_open_files_max(0);
                let relief = async {
                    env.sleep_until(env.now().after(std::time::Duration::from_millis(300))).await;
                    disk.set_open_files_max(usize::MAX);
                };
                let names = [format!("x{round}"), format!("y{round}")];
                zip(create(&metadata, &inner, names), relief).await.0.unwrap();
            }
            check(&metadata.image(), &inner);
            metadata.close().await.unwrap();
        })
        .unwrap();
    });
}

#[test]
fn a_failing_device_ends_it_and_nothing_false_is_told() {
    kit::each_seed(60, |seed| {
        let sim = Sim::new(seed);
        let node = sim.node();
        let env = node.env();
        let told = Shown::default();
        let (inner, disk) = (told.clone(), node.disk());
        node.run(async move {
            let (metadata, _) = open(&env).await;
            register(&metadata, &inner).await.unwrap();
            create(&metadata, &inner, ["a".into(), "b".into()]).await.unwrap();
            disk.fail(Fault::eio(OpKind::Write).under("/data/metadata/log"));
            let before = metadata.image().offset();
            let failed = create(&metadata, &inner, ["c".into(), "d".into()]).await;
            assert!(
                matches!(failed, Err(RequestError::Ended(_) | RequestError::Lost)),
                "{failed:?}"
            );
            assert_eq!(metadata.image().offset(), before, "shown, but not committed");
            let again = create(&metadata, &inner, ["e".into(), "f".into()]).await;
            assert!(again.is_err());
        })
        .unwrap();
        node.disk().heal();
        node.end(End::PowerCut);
        live(&node, &told, 1, 1).unwrap();
    });
}

#[test]
fn a_brokers_request_overtakes_those_of_clients() {
    let sim = Sim::new(1);
    let node = sim.node();
    let env = node.env();
    let offsets = node.run(async {
        let (metadata, _) =
            Metadata::open(&env, Path::new(DIR), BrokerId(1), Config::default()).await.unwrap();
        let epoch = register(&metadata, &Shown::default()).await.unwrap();
        // Each of these fills an entry.
        let create = |prefix| {
            let topics = (0..4_000).map(|n| topic(&format!("{prefix}{n:0>248}"), 1, 1)).collect();
            metadata.request(Request::CreateTopics { topics, validate_only: false, by: None })
        };
        let own = async {
            metadata.newer_than(metadata.image().offset()).await.unwrap();
            metadata.request(Request::AllocateProducerIds { broker: BrokerId(1), epoch }).await
        };
        let clients = zip(zip(create('a'), create('b')), zip(create('c'), create('d')));
        let (((a, b), (c, d)), own) = zip(clients, own).await;
        (own.unwrap().at, [a, b, c, d].map(|it| it.unwrap().at))
    });
    let (own, clients) = offsets.unwrap();
    assert!(clients.iter().any(|at| own < *at), "{own} {clients:?}");
}
