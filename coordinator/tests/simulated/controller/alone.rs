//! A controller and its log in memory, and short ways to write requests.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use coordinator::cluster::features::FEATURES;
use coordinator::cluster::usage::Owner;
use coordinator::cluster::{Cluster, DirectoryId, Endpoint, Incarnation, Partition, Record, Topic};
use coordinator::config::Config;
use coordinator::controller::{
    BrokerHeartbeatReply, Change, ConfigChange, Controller, Edit, Heartbeat, Loss, MorePartitions,
    NewTopic, Refusal, RefusalKind, Registered, Registration, Reply, Request, TopicRef, Volatile,
};
use coordinator::machine::{Machine, Moment, Observed, Outcome, Token};
use engine::env::sim::Random;
use engine::ids::{BrokerId, Offset, PartitionIndex, TopicId};
use engine::time::{Instant, Timestamp};

use crate::kit;

/// A controller whose log is a `Vec` of encoded records.
pub struct Alone {
    pub config: Config,
    pub cluster: Cluster,
    pub volatile: Volatile,
    pub now: Instant,
    pub log: Vec<Vec<u8>>,
    pub random: Random,
    /// The client of the next requests.
    pub by: Option<Owner>,
}

impl Alone {
    /// A controller without brokers.
    pub fn new(config: Config, seed: u64) -> Alone {
        Alone {
            config,
            cluster: Cluster::default(),
            volatile: Volatile::default(),
            now: Instant::ZERO,
            log: Vec::new(),
            random: kit::random(seed),
            by: None,
        }
    }

    /// A controller with brokers `1..=brokers`.
    pub fn with_brokers(brokers: i32) -> Alone {
        let mut alone = Alone::new(Config::default(), 7);
        for id in 1..=brokers {
            alone.join(registration(id));
        }
        alone
    }

    /// A broker registers and is unfenced.
    pub fn join(&mut self, registration: Registration) -> Registered {
        let id = registration.id;
        let registered = self.register(registration).unwrap();
        assert!(!self.beat(id.0).fenced);
        registered
    }

    pub fn register(&mut self, registration: Registration) -> Result<Registered, Refusal> {
        match self.ask(Request::RegisterBroker(registration)) {
            Reply::Registered(registered) => registered,
            other => panic!("{other:?}"),
        }
    }

    /// A heartbeat of a broker that is up to date, in its present session.
    pub fn beat(&mut self, id: i32) -> BrokerHeartbeatReply {
        self.heartbeat(id, self.log.len() as u64, false)
    }

    pub fn heartbeat(
        &mut self,
        id: i32,
        reached: u64,
        want_shutdown: bool,
    ) -> BrokerHeartbeatReply {
        let epoch = self.cluster.broker(BrokerId(id)).unwrap().epoch;
        let (broker, reached) = (BrokerId(id), Offset::new(reached));
        let heartbeat = Heartbeat { broker, epoch, reached, want_shutdown, clock: None };
        match self.ask(Request::Heartbeat(heartbeat)) {
            Reply::Heartbeat(beat_reply) => beat_reply.unwrap(),
            other => panic!("{other:?}"),
        }
    }

    /// Time passes; every broker of `alive` keeps beating, and what is due happens.
    pub fn pass(&mut self, time: Duration, alive: &[i32]) {
        let end = self.now.after(time);
        while self.now < end {
            self.now = self.now.after(Duration::from_millis(100));
            while Controller::deadline(&self.volatile).is_some_and(|due| due <= self.now) {
                self.expire();
            }
            for id in alive {
                self.beat(*id);
            }
        }
    }

    pub fn expire(&mut self) {
        let seen = Observed {
            replicated: &self.cluster,
            config: &self.config,
            at: moment(&self.random, self.now),
        };
        let mut out = Outcome::<Controller>::default();
        Controller::expire(seen, &mut self.volatile, &mut out);
        assert!(out.replies.is_empty());
        self.remember(&out.records);
    }

    /// One decision: on a request with its token, or on what is due.
    pub fn turn(&mut self, request: Option<(Token, Request)>) -> Outcome<Controller> {
        let (mut out, at) = (Outcome::default(), moment(&self.random, self.now));
        let seen = Observed { replicated: &self.cluster, config: &self.config, at };
        match request {
            Some((from, request)) => {
                Controller::decide(seen, &mut self.volatile, from, request, &mut out)
            }
            None => Controller::expire(seen, &mut self.volatile, &mut out),
        }
        self.remember(&out.records);
        out
    }

    fn remember(&mut self, records: &[Record]) {
        for record in records {
            let value = record.encode();
            assert_eq!(Record::decode(&value).as_ref(), Ok(record));
            Controller::apply(&mut self.cluster, Offset::new(self.log.len() as u64), record);
            self.log.push(value);
        }
    }

    pub fn partition(&self, topic: &str, index: i32) -> &Partition {
        self.cluster.topic(topic).unwrap().partition(PartitionIndex(index)).unwrap()
    }

    /// Decides, logs and applies one request. Returns the reply and the records.
    pub fn ask_for_records(&mut self, request: Request) -> (Reply, Vec<Record>) {
        let mut out = Outcome::<Controller>::default();
        let at = moment(&self.random, self.now);
        let seen = Observed { replicated: &self.cluster, config: &self.config, at };
        Controller::decide(seen, &mut self.volatile, Token(9), request, &mut out);
        self.remember(&out.records);
        let mut replies = out.replies;
        while replies.is_empty() {
            replies = self.turn(None).replies;
        }
        assert_eq!(replies.len(), 1, "one request, one reply");
        let (to, reply) = replies.pop().unwrap();
        assert_eq!(to, Token(9));
        (reply, out.records)
    }

    pub fn ask(&mut self, request: Request) -> Reply {
        self.ask_for_records(request).0
    }

    pub fn create(&mut self, topics: Vec<NewTopic>) -> Vec<(String, Result<Arc<Topic>, Refusal>)> {
        match self.ask(Request::CreateTopics { topics, validate_only: false, by: self.by }) {
            Reply::CreatedTopics(made) => {
                made.into_iter().map(|(name, made)| (name, made.map(|made| made.topic))).collect()
            }
            other => panic!("{other:?}"),
        }
    }

    /// Why a topic was not created, or `None` if it was.
    pub fn create_one(&mut self, topic: NewTopic) -> Option<RefusalKind> {
        let mut made = self.create(vec![topic]);
        assert_eq!(made.len(), 1);
        made.pop().unwrap().1.err().map(|refusal| refusal.why)
    }

    pub fn delete(&mut self, topics: Vec<TopicRef>) -> Vec<Option<RefusalKind>> {
        match self.ask(Request::DeleteTopics { topics }) {
            Reply::DeletedTopics(all) => {
                all.into_iter().map(|one| one.result.err().map(|refusal| refusal.why)).collect()
            }
            other => panic!("{other:?}"),
        }
    }

    pub fn widen(&mut self, topic: MorePartitions) -> Option<RefusalKind> {
        match self.ask(Request::CreatePartitions {
            topics: vec![topic],
            validate_only: false,
            by: self.by,
        }) {
            Reply::CreatedPartitions(mut all) => all.pop().unwrap().1.err().map(|r| r.why),
            other => panic!("{other:?}"),
        }
    }

    pub fn alter(&mut self, topic: &str, change: Change) -> Option<RefusalKind> {
        let topics = vec![ConfigChange { name: topic.into(), change }];
        match self.ask(Request::AlterConfigs { topics, validate_only: false, by: self.by }) {
            Reply::AlteredConfigs(mut all) => all.pop().unwrap().1.err().map(|r| r.why),
            other => panic!("{other:?}"),
        }
    }

    pub fn alter_group(&mut self, group: &str, change: Change) -> Result<(), Refusal> {
        let groups = vec![ConfigChange { name: group.into(), change }];
        match self.ask(Request::AlterGroupConfigs { groups, validate_only: false, by: self.by }) {
            Reply::AlteredConfigs(mut all) => all.pop().unwrap().1,
            other => panic!("{other:?}"),
        }
    }

    /// The state that replaying the log gives.
    pub fn replayed(&self) -> Cluster {
        let mut cluster = Cluster::default();
        for (at, value) in (0..).zip(&self.log) {
            Controller::apply(&mut cluster, Offset::new(at), &Record::decode(value).unwrap());
        }
        cluster
    }
}

/// A broker's registration in a run of its process that was never seen before.
pub fn registration(id: i32) -> Registration {
    let endpoint = Endpoint { listener: "PLAINTEXT".into(), host: format!("b{id}"), port: 9092 };
    static RUNS: AtomicU64 = AtomicU64::new(1);
    let run = RUNS.fetch_add(1, Ordering::Relaxed);
    Registration {
        id: BrokerId(id),
        endpoints: vec![endpoint],
        rack: None,
        cluster: None,
        incarnation: Incarnation(run.into()),
        directory: directory(id),
        features: FEATURES.iter().map(|one| (one.name.to_string(), one.range)).collect(),
        lost: Loss::Nothing,
        previous: Some((1..run).map(|run| Incarnation(run.into())).collect()),
        succeeds: true,
        clock: None,
    }
}

/// The directory of a broker that has always had the same one.
pub fn directory(id: i32) -> DirectoryId {
    DirectoryId(1_000 + u128::from(id.unsigned_abs()))
}

fn moment(random: &Random, now: Instant) -> Moment {
    Moment {
        now,
        wall: Timestamp(0),
        ages_by: Timestamp(0),
        random: [random.next(), random.next()],
    }
}

pub fn topic(name: &str, partitions: i32, replication_factor: i16) -> NewTopic {
    NewTopic {
        name: name.into(),
        partitions,
        replication_factor,
        assignments: vec![],
        overrides: vec![],
    }
}

pub fn by_name(name: &str) -> TopicRef {
    TopicRef { name: Some(name.into()), id: None }
}

pub fn by_id(id: TopicId) -> TopicRef {
    TopicRef { name: None, id: Some(id) }
}

pub fn more(name: &str, count: i32) -> MorePartitions {
    MorePartitions { name: name.into(), count, assignments: None }
}

pub fn set(name: &str, value: &str) -> (String, Edit) {
    (name.into(), Edit::Set(Some(value.into())))
}
