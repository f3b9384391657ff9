//! Single cases of share groups in the group machine: members, the one space of names, and offsets.

use std::collections::BTreeSet;
use std::time::Duration;

use coordinator::group::GroupConfig;
use coordinator::group::consumer::topics::Topics;
use coordinator::group::request::{self, CommitOffsets, GroupFault, List, OffsetOf};
use coordinator::group::share::members::{Heartbeat, HeartbeatReply};
use coordinator::group::share::state::{Done, Step};
use coordinator::group::share::window::Snapshot;
use coordinator::group::share::{Action, Fault, Reply, Request};
use engine::ids::{PartitionIndex, TopicPartition};

use crate::groups::alone::Alone;
use crate::groups::topics::Table;

/// The colon broke such a group in Kafka (KAFKA-20183).
const GROUP: &str = "jobs:eu";

/// A machine with one share group.
pub struct Fixture {
    pub g: Alone,
    topics: Table,
}

impl Fixture {
    pub fn new(config: GroupConfig, topics: &[(&str, i32)]) -> Fixture {
        Fixture { g: Alone::new(config), topics: Table::new(topics) }
    }

    pub fn partition(&self, topic: &str, index: i32) -> TopicPartition {
        let topic = self.topics.by_name(topic).unwrap().0;
        TopicPartition { topic, partition: PartitionIndex(index) }
    }

    pub fn ask(&mut self, action: Action) -> Result<Reply, Fault> {
        let request = Request { group: GROUP.into(), view: self.topics.view(), action };
        match self.g.now(request::Request::Share(Box::new(request))) {
            request::Reply::Share(reply) => reply,
            other => panic!("{other:?}"),
        }
    }

    fn beat(&mut self, member: &str, epoch: i32, topics: &[&str]) -> Result<HeartbeatReply, Fault> {
        let beat = Heartbeat {
            member: member.into(),
            epoch,
            rack: None,
            topics: (!topics.is_empty()).then(|| topics.iter().map(|it| it.to_string()).collect()),
            client_id: "client".into(),
            client_host: "/127.0.0.1".into(),
            times: self.g.config.share.of_group(None).times,
        };
        match self.ask(Action::Heartbeat(beat))? {
            Reply::Heartbeat(reply) => Ok(reply),
            other => panic!("{other:?}"),
        }
    }

    pub fn join(&mut self, member: &str, topics: &[&str]) -> Result<HeartbeatReply, Fault> {
        self.beat(member, 0, topics)
    }

    pub fn leave(&mut self, member: &str) {
        self.beat(member, -1, &[]).unwrap();
    }

    /// Keeps the last record of each key.
    pub fn compact(&mut self) {
        let mut seen = BTreeSet::new();
        self.g.log.reverse();
        self.g.log.retain(|(key, _)| seen.insert(key.clone()));
        self.g.log.reverse();
    }

    /// The stored start that a leader finds.
    fn open(&mut self, id: TopicPartition) -> Result<Option<Snapshot>, Fault> {
        let reply = self.ask(Action::Store(vec![(id, Step::Open { leader_epoch: 0 })]));
        let Ok(Reply::Stored(mut all)) = reply else { panic!("{reply:?}") };
        let Done::Opened { snapshot, .. } = all.remove(0)? else { panic!("not opened") };
        Ok(snapshot)
    }

    fn delete(&mut self) -> Option<GroupFault> {
        match self.g.now(request::Request::Delete(vec![GROUP.into()])) {
            request::Reply::Deleted(all) => all[0].1,
            other => panic!("{other:?}"),
        }
    }

    fn states(&mut self) -> Vec<&'static str> {
        let shares = List { types: vec!["Share".into()], ..List::default() };
        match self.g.now(request::Request::List(shares)) {
            request::Reply::Listed(all) => all.iter().map(|one| one.state).collect(),
            other => panic!("{other:?}"),
        }
    }
}

fn fixture() -> Fixture {
    Fixture::new(GroupConfig::default(), &[("t", 1)])
}

#[test]
fn members_share_a_partition_and_survive_a_failover() {
    let mut f = fixture();
    let whole = Some(f.topics.of("t", [0]));
    assert_eq!(f.join("a", &["t"]).unwrap().assignment, whole);
    let waiting = f.join("b", &["t"]).unwrap();
    assert_eq!(waiting.assignment, Some(Default::default()));
    assert_eq!(waiting.interval, Duration::from_secs(1), "it returns for the next target");
    f.g.pass_ms(1_000);
    let second = f.beat("b", waiting.epoch, &[]).unwrap();
    assert_eq!((second.epoch, &second.assignment), (2, &whole));
    assert_eq!(f.beat("b", waiting.epoch, &[]), Ok(second), "the response was lost");
    assert_eq!(f.beat("b", 3, &[]), Err(Fault::FencedMemberEpoch));
    assert_eq!(f.beat("c", 2, &[]), Err(Fault::UnknownMemberId));

    let stored = f.g.replicated.shares.clone();
    f.compact();
    f.g.fail_over();
    assert_eq!(f.beat("b", 2, &[]).map(|it| (it.epoch, it.assignment)), Ok((2, None)));
    assert_eq!(f.g.replicated.shares, stored);
    f.g.pass_ms(44_000);
    assert!(f.beat("b", 2, &[]).is_ok());
    f.g.pass_ms(1_000);
    assert_eq!(f.beat("a", 2, &[]), Err(Fault::UnknownMemberId), "the group's own session");

    // Without a heartbeat the new coordinator does not know that session, and waits for the longest.
    f.g.fail_over();
    f.g.pass_ms(59_000);
    assert_eq!(f.states(), ["Stable"]);
    f.g.pass_ms(1_000);
    assert_eq!(f.states(), ["Empty"]);
}

#[test]
fn bad_heartbeats_and_a_full_group_leave_no_record() {
    let mut f = fixture();
    f.g.config.share.members_max = 1;
    assert_eq!(f.beat("a", 1, &[]), Err(Fault::GroupIdNotFound));
    for (member, epoch, topics) in [("", 0, &["t"][..]), ("a", 0, &[]), ("a", -2, &["t"])] {
        assert!(matches!(f.beat(member, epoch, topics), Err(Fault::InvalidRequest(_))));
    }
    assert!(f.g.log.is_empty());
    f.join("a", &["t"]).unwrap();
    assert_eq!(f.join("b", &["t"]), Err(Fault::GroupMaxSizeReached));
    assert!(f.join("a", &["t"]).is_ok());
}

#[test]
fn a_name_belongs_to_one_type_of_group() {
    let mut f = fixture();
    let commit = |f: &mut Fixture| {
        let topics = vec![("t".into(), vec![OffsetOf::default()])];
        let commit =
            CommitOffsets { group: GROUP.into(), generation: -1, topics, ..Default::default() };
        f.g.now(request::Request::CommitOffsets(commit))
    };
    f.join("a", &["t"]).unwrap();
    assert_eq!(commit(&mut f), request::Reply::OffsetsCommitted(Err(GroupFault::GroupIdNotFound)));
    assert_eq!(f.delete(), Some(GroupFault::NonEmptyGroup));
    f.leave("a");
    assert_eq!((f.delete(), f.delete()), (None, Some(GroupFault::GroupIdNotFound)));
    assert!(matches!(commit(&mut f), request::Reply::OffsetsCommitted(Ok(_))));
    assert_eq!(f.join("a", &["t"]), Err(Fault::OtherType));
}

#[test]
fn an_added_partition_starts_at_its_first_record() {
    let mut f = fixture();
    assert_eq!(f.open(f.partition("t", 0)), Err(Fault::NotAssigned));
    let epoch = f.join("a", &["t"]).unwrap().epoch;
    f.topics.grow("t");
    f.g.pass_ms(1_000);
    assert_eq!(f.beat("a", epoch, &[]).unwrap().assignment, Some(f.topics.of("t", [0, 1])));
    assert_eq!(f.open(f.partition("t", 0)), Ok(None));
    assert_eq!(f.open(f.partition("t", 1)), Ok(Some(Snapshot::at(0))));
}

#[test]
fn offsets_change_only_in_an_empty_group_and_end_with_their_topic() {
    let mut f = fixture();
    let id = f.partition("t", 0);
    let reset = || Action::Reset(vec![(id, Some(7))]);
    assert_eq!(f.ask(reset()), Ok(Reply::Reset));
    let Ok(Reply::Offsets(offsets)) = f.ask(Action::Offsets) else { panic!("no offsets") };
    assert_eq!(offsets.partitions[&id].start, 7, "known before anybody consumes");
    f.join("a", &["t"]).unwrap();
    assert_eq!(f.ask(reset()), Err(Fault::NonEmptyGroup));
    assert_eq!(f.ask(Action::DeleteOffsets(vec![id.topic])), Err(Fault::NonEmptyGroup));
    assert_eq!(f.open(id), Ok(Some(Snapshot::at(7))));

    // A coordinator that has not heard of the topic yet keeps its state.
    f.g.fail_over();
    f.g.now(request::Request::See(Table::default().view()));
    f.g.pass_ms(100);
    assert_eq!(f.g.replicated.shares[GROUP].partitions.len(), 1);
    f.topics.delete("t");
    f.g.now(request::Request::ForgetTopics(vec!["t".into()], f.topics.view()));
    f.g.pass_ms(100);
    assert_eq!(f.ask(Action::Offsets), Ok(Reply::Offsets(Default::default())));
}
