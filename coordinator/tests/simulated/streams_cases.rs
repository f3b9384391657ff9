//! Single cases of streams groups: topologies, the one space of names, static members, and the assignor.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use coordinator::group::GroupConfig;
use coordinator::group::request::{self, GroupFault, List};
use coordinator::group::streams::assignor::{Candidate, assign};
use coordinator::group::streams::config::Settings;
use coordinator::group::streams::describe::Described;
use coordinator::group::streams::heartbeat::{Heartbeat, HeartbeatReply};
use coordinator::group::streams::topology::{InternalTopic, Status, Subtopology, Topology};
use coordinator::group::streams::{Fault, Reply, Request, Task, Tasks};

use crate::groups::alone::{Alone, consumer};
use crate::groups::topics::Table;
use crate::kit::{self, Draw};

/// A machine with the streams group "g".
pub struct Fixture {
    pub g: Alone,
    pub topics: Table,
    pub settings: Settings,
    pub topology: Topology,
}

fn internal(name: &str, partitions: i32) -> InternalTopic {
    let mut topic = InternalTopic::default();
    (topic.name, topic.partitions) = (name.into(), partitions);
    topic.configs.push(("cleanup.policy".into(), "compact".into()));
    topic
}

/// "t" is repartitioned into "r", whose reader has a store with the changelog "c".
fn counting() -> Topology {
    let (mut first, mut second, mut topology) =
        (Subtopology::default(), Subtopology::default(), Topology::default());
    (first.sources, first.repartition_sinks) = (vec!["t".into()], vec!["r".into()]);
    (second.repartition_sources, second.changelogs) =
        (vec![internal("r", 0)], vec![internal("c", 0)]);
    topology.subtopologies = [("0".into(), first), ("1".into(), second)].into();
    topology
}

fn second(topology: &mut Topology) -> &mut Subtopology {
    topology.subtopologies.get_mut("1").unwrap()
}

impl Fixture {
    pub fn new(config: GroupConfig, topics: &[(&str, i32)]) -> Fixture {
        let mut settings = config.streams.of_group(None);
        (settings.initial_delay, settings.assignment_interval) = Default::default();
        Fixture {
            g: Alone::new(config),
            topics: Table::new(topics),
            settings,
            topology: counting(),
        }
    }

    fn ready() -> Fixture {
        Fixture::new(GroupConfig::default(), &[("t", 2), ("r", 2), ("c", 2)])
    }

    /// The heartbeat of a member whose process is the first letter of its id.
    pub fn heartbeat(&self, member: &str, epoch: i32) -> Heartbeat {
        let mut beat = Heartbeat::default();
        (beat.member, beat.epoch, beat.settings) = (member.into(), epoch, self.settings);
        if epoch == 0 {
            (beat.topology, beat.owned) =
                (Some(Arc::new(self.topology.clone())), Some(Tasks::default()));
            (beat.process, beat.rebalance_ms) = (Some(member[..1].into()), Some(120_000));
        }
        beat
    }

    fn ask(&mut self, heartbeat: Option<Heartbeat>) -> Result<Reply, Fault> {
        let request = Request::new("g", self.topics.view(), heartbeat);
        match self.g.now(request::Request::Streams(Box::new(request))) {
            request::Reply::Streams(reply) => reply,
            other => panic!("{other:?}"),
        }
    }

    pub fn send(&mut self, beat: Heartbeat) -> Result<HeartbeatReply, Fault> {
        let Reply::Heartbeat(reply) = self.ask(Some(beat))? else { panic!("another kind") };
        Ok(*reply)
    }

    fn beat(&mut self, member: &str, epoch: i32) -> Result<HeartbeatReply, Fault> {
        self.send(self.heartbeat(member, epoch))
    }

    /// Its description, with which the list must agree (KAFKA-19661).
    pub fn describe(&mut self) -> Result<Described, Fault> {
        let Reply::Described(group) = self.ask(None)? else { panic!("another kind") };
        assert_eq!(self.listed(), Some(("streams", group.state)));
        Ok(*group)
    }

    fn listed(&mut self) -> Option<(&'static str, &'static str)> {
        let request::Reply::Listed(all) = self.g.now(request::Request::List(List::default()))
        else {
            panic!()
        };
        all.first().map(|it| (it.group_type, it.state))
    }

    /// Drops all but the last record of each key, and then the tombstones.
    pub fn compact(&mut self) {
        let mut seen = BTreeSet::new();
        let last = self
            .g
            .log
            .iter()
            .rev()
            .filter(|(key, value)| seen.insert(key.clone()) && value.is_some());
        self.g.log = Vec::from_iter(last.cloned()).into_iter().rev().collect();
    }
}

fn statuses(reply: &HeartbeatReply) -> Vec<Status> {
    reply.notices.iter().map(|it| it.0).collect()
}

#[test]
fn a_group_is_not_ready_until_its_topics_are() {
    let mut f = Fixture::new(GroupConfig::default(), &[]);
    let joined = f.beat("a", 0).unwrap();
    assert_eq!(
        (statuses(&joined), joined.tasks),
        (vec![Status::MissingSourceTopics], Some(Tasks::default()))
    );
    f.topics.set("t", 3);
    let told = f.beat("a", joined.epoch).unwrap();
    assert_eq!(statuses(&told), [Status::MissingInternalTopics]);
    assert_eq!(told.missing, [internal("c", 3), internal("r", 3)]);
    f.topics.set("r", 3);
    f.topics.set("c", 2);
    let told = f.beat("a", told.epoch).unwrap();
    assert_eq!(
        (statuses(&told), f.describe().unwrap().state),
        (vec![Status::IncorrectlyPartitionedTopics], "NotReady")
    );
    f.topics.grow("c");
    let told = f.beat("a", told.epoch).unwrap();
    assert_eq!((told.notices, told.tasks.unwrap().active.len()), (vec![], 6));
    assert_eq!(f.describe().unwrap().state, "Stable");
}

#[test]
fn repartition_topics_follow_the_topics_that_they_are_joined_with() {
    let (mut topology, topics) = (counting(), Table::new(&[("t", 3), ("u", 5)]));
    second(&mut topology).sources.push("u".into());
    assert_eq!(topology.plan(&topics).missing, [internal("c", 5), internal("r", 3)]);
    second(&mut topology).copartitions.push((vec![0], vec![0]));
    assert_eq!(topology.plan(&topics).missing, [internal("c", 5), internal("r", 5)]);
    second(&mut topology).repartition_sources[0].partitions = 4;
    let (status, why) = topology.plan(&topics).obstacle.unwrap();
    assert!(
        status == Status::IncorrectlyPartitionedTopics && why.contains("u has 5, r has 4"),
        "{why}"
    );
}

#[test]
fn a_bad_topology_is_refused_and_stores_nothing() {
    let spoilers: [fn(&mut Subtopology); 6] = [
        |it| it.changelogs[0].partitions = 2,
        |it| it.repartition_sources[0].name = "unwritten".into(),
        |it| it.repartition_sources.clear(),
        |it| it.copartitions.push((vec![], vec![-1])),
        |it| it.sources.push("__consumer_offsets".into()),
        |it| it.sources.push("no name".into()),
    ];
    for spoil in spoilers {
        let mut f = Fixture::ready();
        spoil(second(&mut f.topology));
        assert!(matches!(f.beat("a", 0), Err(Fault::InvalidTopology(_))), "{:?}", f.topology);
        assert!(f.g.log.is_empty());
    }
}

#[test]
fn only_an_empty_group_takes_another_topology() {
    let mut f = Fixture::ready();
    f.beat("a", 0).unwrap();
    second(&mut f.topology).changelogs.clear();
    assert!(matches!(f.beat("b", 0), Err(Fault::InvalidRequest(_))));
    f.topology.epoch = -1;
    let stale = f.beat("b", 0).unwrap();
    assert_eq!(
        (statuses(&stale), stale.tasks),
        (vec![Status::StaleTopology], Some(Tasks::default()))
    );
    ["a", "b"].iter().for_each(|member| _ = f.beat(member, -1).unwrap());
    f.topology.epoch = 0;
    f.beat("b", 0).unwrap();
    assert_eq!(*f.describe().unwrap().topology, f.topology);
}

/// KAFKA-20254.
#[test]
fn an_empty_group_changes_its_type_and_keeps_its_offsets() {
    let mut f = Fixture::ready();
    assert_eq!(f.g.commit("", -1, 7), None);
    let (member, _) = f.g.enter(consumer());
    assert_eq!(f.beat("a", 0), Err(Fault::OtherType));
    f.g.leave(vec![request::Leaver { member, ..Default::default() }]);
    f.g.pass(GroupConfig::default().initial_rebalance_delay);
    let epoch = f.beat("a", 0).unwrap().epoch;
    let refused = f.g.join(consumer());
    assert_eq!(f.g.joined(refused).unwrap().generation, Err(GroupFault::InconsistentGroupProtocol));
    assert_eq!(
        (f.g.delete("g"), f.g.commit("", -1, 1)),
        (Some(GroupFault::NonEmptyGroup), Some(GroupFault::UnknownMemberId))
    );
    assert_eq!(f.g.describe("g").fault, Some(GroupFault::OtherType));
    f.compact();
    f.g.fail_over();
    assert_eq!(
        (f.listed(), f.g.fetch("t", 0), f.g.commit("a", epoch, 8)),
        (Some(("streams", "Stable")), Some(7), None)
    );
    f.beat("a", -1).unwrap();
    f.g.enter(consumer());
    f.compact();
    f.g.fail_over();
    assert_eq!((f.listed(), f.g.fetch("t", 0)), (Some(("classic", "Empty")), Some(8)));
}

/// KAFKA-19372.
#[test]
fn offsets_expire_only_when_the_group_is_empty_and_then_the_group_ends() {
    let retention = std::time::Duration::from_secs(10);
    let config = GroupConfig {
        offsets_retention: retention,
        offsets_retention_check: retention,
        ..Default::default()
    };
    let mut f = Fixture::new(config, &[("t", 1), ("r", 1), ("c", 1)]);
    let epoch = f.beat("a", 0).unwrap().epoch;
    assert_eq!(f.g.commit("a", epoch, 7), None);
    f.g.pass(3 * retention);
    assert_eq!(f.g.fetch("t", 0), Some(7));
    f.g.pass(f.settings.session);
    f.compact();
    assert_eq!((f.listed(), f.g.log.len()), (None, 0));
}

#[test]
fn a_deleted_group_leaves_nothing() {
    let mut f = Fixture::ready();
    let epoch = f.beat("a", 0).unwrap().epoch;
    f.g.commit("a", epoch, 7);
    f.beat("a", -1).unwrap();
    assert_eq!((f.describe().unwrap().state, f.g.delete("g")), ("Empty", None));
    f.compact();
    assert_eq!((f.describe(), f.listed(), f.g.log.len()), (Err(Fault::GroupIdNotFound), None, 0));
}

#[test]
fn a_static_member_returns_to_its_tasks() {
    let mut f = Fixture::ready();
    let beat = |f: &mut Fixture, member, epoch| {
        let mut beat = f.heartbeat(member, epoch);
        beat.instance = Some("one".into());
        f.send(beat)
    };
    let first = beat(&mut f, "a1", 0).unwrap();
    assert_eq!(beat(&mut f, "a2", 0), Err(Fault::UnreleasedInstanceId));
    beat(&mut f, "a1", -2).unwrap();
    let second = beat(&mut f, "a2", 0).unwrap();
    assert_eq!((second.epoch, second.tasks), (first.epoch, first.tasks));
    assert_eq!(beat(&mut f, "a1", first.epoch), Err(Fault::FencedInstanceId));
    assert_eq!(f.describe().unwrap().members.len(), 1);
}

#[test]
fn endpoints_and_a_shutdown_reach_all_members() {
    let mut f = Fixture::ready();
    let mut beat = f.heartbeat("a", 0);
    beat.endpoint = Some(("here".into(), 65_000));
    f.send(beat).unwrap();
    let joined = f.beat("b", 0).unwrap();
    let told = &joined.endpoints.unwrap()[0];
    assert_eq!(
        (told.address.1, &told.active[..]),
        (65_000, &[("t".into(), vec![0, 1]), ("r".into(), vec![0, 1])][..])
    );
    let mut again = f.heartbeat("b", joined.epoch);
    again.endpoints_epoch = joined.endpoints_epoch;
    assert_eq!(f.send(again.clone()).unwrap().endpoints, None);
    let mut leave = f.heartbeat("a", -1);
    leave.shuts_down = true;
    f.send(leave).unwrap();
    let told = f.send(again).unwrap();
    assert_eq!(
        (statuses(&told), told.endpoints),
        (vec![Status::ShutdownApplication], Some(vec![]))
    );
}

#[test]
fn the_first_assignment_waits_for_more_members() {
    let mut f = Fixture::ready();
    f.settings.initial_delay = std::time::Duration::from_secs(3);
    let [a, b] = ["a", "b"].map(|member| f.beat(member, 0).unwrap());
    assert_eq!(
        (statuses(&a), a.interval),
        (vec![Status::AssignmentDelayed], f.settings.initial_delay)
    );
    f.g.pass(a.interval);
    for (member, epoch) in [("a", a.epoch), ("b", b.epoch)] {
        assert_eq!(f.beat(member, epoch).unwrap().tasks.unwrap().active.len(), 2);
    }
}

#[test]
fn a_member_that_does_not_revoke_is_fenced() {
    let mut f = Fixture::ready();
    let epoch = f.beat("a", 0).unwrap().epoch;
    f.beat("b", 0).unwrap();
    for _ in 0..4 {
        assert_eq!(f.beat("a", epoch).unwrap().epoch, epoch);
        f.g.pass_ms(30_001);
    }
    assert_eq!(f.beat("a", epoch), Err(Fault::UnknownMemberId));
}

#[test]
fn the_assignor_balances_keeps_and_spreads() {
    kit::each_seed(300, |seed| {
        let random = kit::random(seed);
        let (count, standbys) = (1 + random.index(20), random.index(3));
        let plan = counting().plan(&Table::new(&["t", "r", "c"].map(|name| (name, count as i32))));
        let mut members: Vec<(&str, Tasks)> = Vec::new();
        for _ in 0..12 {
            if members.len() > 1 && random.one_in(3) {
                members.remove(random.index(members.len()));
            } else {
                members.push((random.pick(&["p", "q", "r", "s"]), Tasks::default()));
            }
            let again = |members: &[(&'static str, Tasks)]| {
                let all =
                    members.iter().map(|(process, tasks)| Candidate::new(process, tasks.clone()));
                assign(&plan, standbys, &Vec::from_iter(all))
            };
            let assigned = again(&members);
            members.iter_mut().zip(assigned).for_each(|(member, tasks)| member.1 = tasks);
            let mut holders = BTreeMap::<&Task, Vec<&str>>::new();
            for (process, tasks) in &members {
                tasks
                    .active
                    .iter()
                    .chain(&tasks.standby)
                    .for_each(|it| holders.entry(it).or_default().push(process));
                let stateful = tasks.active.iter().filter(|it| &*it.subtopology == "1").count();
                assert!(
                    tasks.active.len() <= (2 * count).div_ceil(members.len())
                        && stateful <= count.div_ceil(members.len())
                );
            }
            let processes = BTreeSet::from_iter(members.iter().map(|it| it.0)).len();
            assert_eq!(holders.len(), 2 * count);
            for (task, holders) in holders {
                let copies =
                    if &*task.subtopology == "1" { processes.min(1 + standbys) } else { 1 };
                assert_eq!((holders.len(), BTreeSet::from_iter(&holders).len()), (copies, copies));
            }
            assert!(
                again(&members).iter().zip(&members).all(|(new, old)| new.active == old.1.active),
                "nothing moves"
            );
        }
    });
}

#[test]
fn each_process_gets_its_share_of_each_subtopology() {
    let mut topology = counting();
    let changelogs = vec![internal("d", 0)];
    topology.subtopologies.values_mut().next().unwrap().changelogs = changelogs;
    let plan = topology.plan(&Table::new(&["t", "r", "c", "d"].map(|name| (name, 8))));
    let shares = |members: &[(&str, Tasks)]| {
        let all = members.iter().map(|(process, tasks)| Candidate::new(process, tasks.clone()));
        let assigned = assign(&plan, 0, &Vec::from_iter(all));
        let first =
            |tasks: &Tasks| tasks.active.iter().filter(|it| &*it.subtopology == "0").count();
        (Vec::from_iter(assigned.iter().map(|it| (first(it), it.active.len()))), assigned)
    };
    let new = |process| (process, Tasks::default());
    assert_eq!(shares(&["a", "b"].map(new)).0, [(4, 8); 2]);
    assert_eq!(shares(&["a", "a", "b", "b"].map(new)).0, [(2, 4); 4]);
    let [one, two] = shares(&["a", "a"].map(new)).1.try_into().unwrap();
    assert_eq!(shares(&[("a", one), ("a", two), new("b"), new("b")]).0, [(2, 4); 4]);
}

#[test]
fn a_member_has_time_to_wait_for_its_source_topic() {
    let mut f = Fixture::new(GroupConfig::default(), &[]);
    f.settings.initial_delay = std::time::Duration::from_secs(3);
    let joined = f.beat("a", 0).unwrap();
    assert!(statuses(&joined).contains(&Status::MissingSourceTopics));
    assert_eq!(joined.interval, f.settings.session / 3);
    f.topics.set("t", 3);
    assert!(f.beat("a", joined.epoch).unwrap().interval <= f.settings.heartbeat_interval);
}

#[test]
fn a_standby_takes_over() {
    let plan = counting().plan(&Table::new(&["t", "r", "c"].map(|name| (name, 3))));
    let first =
        assign(&plan, 1, &["p", "q", "r"].map(|process| Candidate::new(process, Tasks::default())));
    let orphan = first[2].active.iter().find(|it| &*it.subtopology == "1").unwrap();
    let next = assign(
        &plan,
        1,
        &[Candidate::new("p", first[0].clone()), Candidate::new("q", first[1].clone())],
    );
    let heir = next.iter().position(|it| it.active.contains(orphan)).unwrap();
    assert!(first[heir].standby.contains(orphan));
}
