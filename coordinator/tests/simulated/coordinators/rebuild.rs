//! Two of three controllers are lost, with entries that the third lacks. The third begins a new quorum.

use std::path::Path;
use std::time::Duration;

use coordinator::cluster::features::STARTED_UNCLEAN;
use coordinator::controller::{
    HealingMutant, Heartbeat, LogEnd, LogReport, Registration, Reply, Report, Request,
};
use coordinator::metadata::rebuild::Survivor;
use coordinator::observer::{ObserveError, Observer};
use coordinator::quorum::Mutant;
use engine::env::sim::End;
use engine::env::{Env, Queue};
use engine::ids::{BrokerEpoch, BrokerId, LeaderEpoch, Offset, PartitionIndex, TopicPartition};
use futures_lite::future::poll_once;

use super::{DIR, Three, create, options};
use crate::controller::alone::{registration, topic};
use crate::kit;

const BROKER: BrokerId = BrokerId(1);

/// Registers a run of the broker, and has it unfenced.
fn join(three: &Three, from: usize, run: &Registration) -> BrokerEpoch {
    let (leader, reply) = three.ask_controller(from, || Request::RegisterBroker(run.clone()));
    let Reply::Registered(Ok(registered)) = reply else { panic!("{reply:?}") };
    let (epoch, reached) = (registered.epoch, three.metadata(leader).image().offset());
    let beat = Heartbeat { broker: run.id, epoch, reached, want_shutdown: false, clock: None };
    three.ask_controller(leader, || Request::Heartbeat(beat));
    epoch
}

/// Rebuilds the quorum on node 2, unless it is the only voter. Its power fails after `cut`.
fn rebuild(three: &Three, cut: Duration) {
    let env = three.nodes[2].env();
    env.clone().spawn(Queue::Request, async move {
        let survivor = Survivor::open(&env, Path::new(DIR), &options(2)).await.unwrap();
        if survivor.voters() != [BrokerId(2)] {
            survivor.rebuild().await.unwrap();
        }
    });
    three.sim.run_for(cut);
    three.nodes[2].end(End::PowerCut);
}

/// Returns whether the lost controllers have ended, after they came back with their old directories.
fn lost_voters_end(seed: u64) -> bool {
    let three = Three::start(seed);
    let random = three.sim.workload(0);
    join(&three, 0, &registration(1));
    let kept = 1 + random.below(30);
    for round in 0..kept {
        three.ask_controller(0, || create(&format!("kept-{round}")));
    }
    three.sim.run_for(Duration::from_secs(1));
    three.end(2);
    let old_run = registration(1);
    let epoch = join(&three, 0, &old_run);
    three.ask_controller(0, || Request::AllocateProducerIds { broker: BROKER, epoch });
    let (leader, _) = three.ask_controller(0, || create("lost"));
    let (before, mut observer) = (three.metadata(leader).image(), Observer::default());
    three.observe(&mut observer, leader, before.offset());
    three.end(0);
    three.end(1);

    rebuild(&three, Duration::from_micros(random.below(20_000)));
    rebuild(&three, Duration::from_secs(10));
    three.begin(2);
    // The broker's run has registered before, though only with the lost controllers.
    let previous = old_run.previous.clone().map(|runs| [runs, vec![old_run.incarnation]].concat());
    let again =
        || Request::RegisterBroker(Registration { previous: previous.clone(), ..old_run.clone() });
    let (_, refused) = three.ask_controller(2, again);
    assert!(
        matches!(&refused, Reply::Registered(Err(it)) if it.message.contains("rebuilt")),
        "{refused:?}"
    );
    let (metadata, from) = (three.metadata(2), observer.offset());
    let since =
        three.nodes[2].run(async move { metadata.committed_since(from, 1 << 20).await.unwrap() });
    assert!(matches!(observer.on_since(&since.unwrap()), Err(ObserveError::Rebuilt)));

    assert!(join(&three, 2, &registration(1)) > epoch);
    three.ask_controller(2, || create("new"));
    let after = three.metadata(2).image();
    assert!(after.broker(BROKER).unwrap().features.contains_key(STARTED_UNCLEAN));
    assert!(after.topic("lost").is_none() && after.topic("new").is_some());
    assert!(after.cluster().next_producer_id() > before.cluster().next_producer_id());
    for round in 0..kept {
        let name = format!("kept-{round}");
        let [then, now] = [&before, &after]
            .map(|it| it.topic(&name).unwrap().partition(PartitionIndex(0)).unwrap());
        assert!(
            now.leader == Some(BROKER)
                && now.leader_epoch > then.leader_epoch
                && now.epoch > then.epoch
        );
    }

    three.begin(0);
    three.begin(1);
    three.sim.run_for(Duration::from_secs(5));
    assert_eq!(three.metadata(2).image().cluster(), after.cluster());
    [0, 1].into_iter().all(|at| {
        let metadata = three.metadata(at);
        let failure =
            three.nodes[at].run(async move { poll_once(metadata.failure()).await }).unwrap();
        failure.is_some_and(|why| why.contains("has rebuilt the quorum without it"))
    })
}

#[test]
fn nothing_of_the_old_quorum_mixes_with_the_new_one() {
    kit::each_seed(40, |seed| assert!(lost_voters_end(seed)));
}

#[test]
fn a_survivor_that_forgets_the_lost_voters_is_caught() {
    assert!(!engine::mutants::with(Some(Mutant::ForgetLostVoters), || lost_voters_end(0)));
}

/// The leader of a partition with three replicas after a rebuild, each time that one of `ends` has reported a log with
/// that end, and has waited long for the others.
fn leaders_after_rebuild(seed: u64, min_isr: &str, ends: &[u64]) -> Vec<Option<i32>> {
    let three = Three::start(seed);
    for id in 1..=3 {
        join(&three, 0, &registration(id));
    }
    let mut new = topic("hits", 1, 3);
    new.overrides = vec![("min.insync.replicas".into(), Some(min_isr.into()))];
    let topics = vec![new];
    three.ask_controller(0, || Request::CreateTopics {
        topics: topics.clone(),
        validate_only: false,
        by: None,
    });
    three.sim.run_for(Duration::from_secs(1));
    (0..3).for_each(|at| three.end(at));
    rebuild(&three, Duration::from_secs(10));
    three.begin(2);
    let report_and_look = |(broker, end): (i32, &u64)| {
        // After its second start, nothing about the broker tells of the rebuild.
        join(&three, 2, &registration(broker));
        let (broker, epoch) = (BrokerId(broker), join(&three, 2, &registration(broker)));
        let (metadata, partition) = (three.metadata(2), PartitionIndex(0));
        let image = metadata.image();
        let id = TopicPartition { topic: image.topic("hits").unwrap().id, partition };
        let log = LogEnd::new(Offset::ZERO..Offset::new(*end), &[(LeaderEpoch(0), Offset::ZERO)]);
        let leader_epoch = image.partition(id.topic, partition).unwrap().leader_epoch;
        let (mut log, mut report) =
            (LogReport::new(leader_epoch, Some(log), false), Report::new(broker, epoch));
        log.is_overdue = true;
        report.logs.insert(id, log);
        three.nodes[2].run(async move { metadata.on_report(report) }).unwrap();
        let reached = image.offset();
        let beat = Heartbeat { broker, epoch, reached, want_shutdown: false, clock: None };
        three.ask_controller(2, || Request::Heartbeat(beat));
        three.metadata(2).image().partition(id.topic, partition).unwrap().leader.map(|it| it.0)
    };
    (1..).zip(ends).map(report_and_look).collect()
}

#[test]
fn a_partition_waits_for_a_log_of_each_possible_isr() {
    kit::each_seed(5, |seed| {
        assert_eq!(leaders_after_rebuild(seed, "2", &[100, 200]), [None, Some(2)]);
        assert_eq!(leaders_after_rebuild(seed, "1", &[100, 200, 300]), [None, None, Some(3)]);
    });
    let alone = || leaders_after_rebuild(0, "2", &[100]);
    assert_eq!(engine::mutants::with(Some(HealingMutant::StaleIsrBelieved), alone), [Some(1)]);
}
