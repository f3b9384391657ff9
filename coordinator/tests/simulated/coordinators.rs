//! Three real controllers on the simulator, and a broker that only observes. Checks which node
//! answers, the hints to the active controller, and that all nodes see the same cluster.

use std::cell::RefCell;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use coordinator::config::Config;
use coordinator::controller::{Heartbeat, Reply, Request};
use coordinator::metadata::Metadata;
use coordinator::observer::{ObserveError, Observer};
use coordinator::quorum::Options;
use coordinator::quorum::since::{MetadataFetch, MetadataUpdate};
use coordinator::runtime::RequestError;
use engine::env::sim::{End, Node, Sim, SimEnv};
use engine::env::{Env, Queue};
use engine::ids::{BrokerId, Offset};
use futures_lite::future::{poll_once, zip};

use crate::controller::alone::{registration, topic};
use crate::kit;

mod rebuild;

const DIR: &str = "/data/metadata";

fn options(at: usize) -> Options {
    Options {
        cluster: Some("three".into()),
        voters: (0..3).map(|id| (BrokerId(id), format!("host-{id}"))).collect(),
        snapshot_bytes: 2_000,
        ..Options::alone(BrokerId(at as i32))
    }
}

type Running = Rc<RefCell<Option<Metadata<SimEnv>>>>;

struct Three {
    sim: Sim,
    nodes: Vec<Node>,
    running: Vec<Running>,
}

impl Three {
    fn start(seed: u64) -> Three {
        let sim = Sim::new(seed);
        let nodes: Vec<Node> = (0..3).map(|_| sim.node()).collect();
        let running = (0..3).map(|_| Running::default()).collect();
        let three = Three { sim, nodes, running };
        (0..3).for_each(|at| three.begin(at));
        three
    }

    fn begin(&self, at: usize) {
        let env = self.nodes[at].env();
        let (mine, all) = (self.running[at].clone(), self.running.clone());
        *mine.borrow_mut() = None;
        env.clone().spawn(Queue::Request, async move {
            let (options, dir) = (options(at), Path::new(DIR));
            // This test's broker reports to the controller only once.
            let config = Config { session_timeout: None, ..Config::default() };
            let opened = Metadata::join(&env, dir, options, config).await;
            let (metadata, _) = opened.unwrap();
            *mine.borrow_mut() = Some(metadata.clone());
            while let Some(message) = metadata.outbox().next().await {
                let there = all[message.to.0 as usize].borrow().clone();
                env.spawn(Queue::Request, async move {
                    // A request to a node that is down gets no response.
                    let Some(there) = there else { return };
                    let answer = there.receive(&message.message).await;
                    message.reply.send(answer);
                });
            }
        });
    }

    fn end(&self, at: usize) {
        *self.running[at].borrow_mut() = None;
        self.nodes[at].end(End::PowerCut);
    }

    fn metadata(&self, at: usize) -> Metadata<SimEnv> {
        self.running[at].borrow().clone().expect("it runs")
    }

    /// Asks `at` until it answers anything but that it is too early to say.
    fn ask(&self, at: usize, request: impl Fn() -> Request) -> Result<Reply, RequestError> {
        for _ in 0..1000 {
            let running = self.running[at].borrow().clone();
            if let Some(metadata) = running {
                let request = request();
                let asked = async move { metadata.request(request).await };
                match self.nodes[at].run(asked).expect("nobody ends it") {
                    Err(RequestError::NotController { leader: None }) => {}
                    other => return other.map(|answer| answer.reply),
                }
            }
            self.sim.run_for(Duration::from_millis(10));
        }
        panic!("nobody leads");
    }

    /// Sends a request to the active controller, following the hints.
    fn ask_controller(&self, from: usize, request: impl Fn() -> Request) -> (usize, Reply) {
        let mut at = from;
        for _ in 0..100 {
            match self.ask(at, &request) {
                Ok(reply) => return (at, reply),
                Err(RequestError::NotController { leader: Some(leader) })
                    if self.nodes[leader.0 as usize].is_up() =>
                {
                    at = leader.0 as usize;
                }
                Err(RequestError::NotController { .. }) => {
                    self.sim.run_for(Duration::from_millis(50));
                }
                Err(other) => panic!("{other}"),
            }
        }
        panic!("nobody decides");
    }

    /// Lets an observer ask `at` until it has reached `offset`; whether a snapshot came.
    fn observe(&self, observer: &mut Observer, at: usize, offset: Offset) -> bool {
        let mut snapshot = false;
        for _ in 0..10_000 {
            if observer.offset() >= offset {
                return snapshot;
            }
            let (metadata, from) = (self.metadata(at), observer.offset());
            let since = async move { metadata.committed_since(from, 500).await.unwrap() };
            let since = self.nodes[at].run(since).unwrap();
            let since = MetadataFetch::decode(&since.encode()).unwrap();
            snapshot |= matches!(since.news, MetadataUpdate::Snapshot(_));
            if let Some(image) = observer.on_since(&since).unwrap() {
                assert_eq!(image.offset(), observer.offset());
            }
            self.sim.run_for(Duration::from_millis(1));
        }
        panic!("{at} never shows what is below {offset}");
    }
}

fn create(name: &str) -> Request {
    Request::CreateTopics { topics: vec![topic(name, 3, 1)], validate_only: false, by: None }
}

#[test]
fn one_decides_and_all_see_it() {
    kit::each_seed(10, |seed| {
        let three = Three::start(seed);
        let (leader, registered) = three.ask_controller(0, || register(1));
        let Reply::Registered(Ok(registered)) = registered else { panic!("{registered:?}") };
        let reached = three.metadata(leader).image().offset();
        let heartbeat = Heartbeat {
            broker: BrokerId(1),
            epoch: registered.epoch,
            reached,
            want_shutdown: false,
            clock: None,
        };
        three.ask_controller(leader, || Request::Heartbeat(heartbeat));
        for at in (0..3).filter(|at| *at != leader) {
            let elsewhere = three.ask(at, || create("never"));
            let hint = Some(BrokerId(leader as i32));
            assert_eq!(elsewhere, Err(RequestError::NotController { leader: hint }));
        }
        for round in 0..60 {
            three.ask_controller(leader, || create(&format!("a-{round}")));
        }
        // The active one dies; another takes over with everything, and the observer goes on.
        let mut observer = Observer::default();
        three.observe(&mut observer, leader, three.metadata(leader).image().offset());
        three.end(leader);
        let next = (leader + 1) % 3;
        let (next, _) = three.ask_controller(next, || create("b"));
        let image = three.metadata(next).image();
        assert!((0..60).all(|round| image.topic(&format!("a-{round}")).is_some()));
        assert!(image.topic("b").is_some() && image.topic("never").is_none());
        assert_eq!(image.controller(), Some(BrokerId(next as i32)));
        three.observe(&mut observer, next, image.offset());
        // The dead one comes back and sees the same.
        three.begin(leader);
        three.sim.run_for(Duration::from_secs(2));
        let end = three.metadata(next).image().offset();
        let shown = three.metadata(leader).image();
        assert_eq!(shown.offset(), end);
        assert_eq!(shown.cluster(), three.metadata(next).image().cluster());
        // A late observer gets a snapshot.
        let mut late = Observer::default();
        assert!(three.observe(&mut late, next, end), "the log is kept short");
        three.observe(&mut observer, leader, end);
        for at in 0..3 {
            let (metadata, from) = (three.metadata(at), Offset::ZERO);
            let since = async move { metadata.committed_since(from, 1 << 20).await.unwrap() };
            let since = three.nodes[at].run(since).unwrap();
            let mut fresh = Observer::default();
            let image = fresh.on_since(&since).unwrap();
            assert!(image.is_some());
        }
    });
}

fn register(broker: i32) -> Request {
    Request::RegisterBroker(registration(broker))
}

#[test]
fn queued_requests_share_one_entry_and_a_cancelled_one_is_not_decided() {
    let three = Three::start(0);
    let (leader, _) = three.ask_controller(0, || register(1));
    let metadata = three.metadata(leader);
    let case = async {
        assert!(poll_once(metadata.request(register(4))).await.is_none());
        let (a, b) = zip(metadata.request(register(2)), metadata.request(register(3))).await;
        let (at, image) = (a.unwrap().at, metadata.image());
        assert!(at == b.unwrap().at && at <= image.offset());
        assert_eq!(image.cluster().brokers().count(), 3);
    };
    three.nodes[leader].run(case).unwrap();
}

#[test]
fn held_and_queued_requests_fail_when_the_controller_stops_or_loses_its_majority() {
    for stops in [false, true] {
        let three = Three::start(0);
        let (leader, _) = three.ask_controller(0, || register(1));
        (0..3).filter(|at| *at != leader).for_each(|at| three.end(at));
        let (metadata, env) = (three.metadata(leader), three.nodes[leader].env());
        let later = async {
            env.sleep_until(env.now().after(Duration::from_millis(20))).await;
            let stop = async { stops && metadata.close().await.is_ok() };
            zip(metadata.request(register(3)), stop).await.0
        };
        let both = three.nodes[leader].run(zip(metadata.request(register(2)), later)).unwrap();
        let error = match stops {
            true => RequestError::Ended("stopped".into()),
            false => RequestError::NotController { leader: None },
        };
        assert_eq!(both, (Err(error.clone()), Err(error)));
        assert_eq!(metadata.image().cluster().brokers().count(), 1);
    }
}

#[test]
fn an_answer_to_another_question_is_not_taken_in() {
    let mut observer = Observer::default();
    let since = |end: u64, count: usize| MetadataFetch {
        leader: None,
        end: Offset::new(end),
        news: MetadataUpdate::Entries(vec![Vec::new(); count]),
    };
    assert!(observer.on_since(&since(3, 3)).unwrap().is_some());
    assert!(observer.on_since(&since(3, 0)).unwrap().is_none(), "nothing new");
    let other = observer.on_since(&since(3, 3));
    assert!(matches!(other, Err(ObserveError::Other { .. })), "{other:?}");
    let broken =
        MetadataFetch { news: MetadataUpdate::Entries(vec![vec![vec![255, 0, 1]]]), ..since(4, 1) };
    assert!(matches!(observer.on_since(&broken), Err(ObserveError::Record { .. })));
    assert_eq!(observer.offset(), Offset::new(3));
    let bytes = since(9, 2).encode();
    for cut in 0..bytes.len() {
        assert!(MetadataFetch::decode(&bytes[..cut]).is_err());
    }
}

#[test]
fn a_heartbeat_that_waited_for_a_slow_entry_counts() {
    let (sim, broker) = (Sim::new(1), BrokerId(1));
    let node = sim.node();
    let env = node.env();
    let sleep =
        async |millis| env.sleep_until(env.now().after(Duration::from_millis(millis))).await;
    let case = async {
        let options = Options::alone(BrokerId(0));
        let joined = Metadata::join(&env, Path::new("/data/metadata"), options, Config::default());
        let (metadata, _) = joined.await.unwrap();
        sleep(1_000).await;
        let reply = metadata.request(register(1)).await.unwrap().reply;
        let Reply::Registered(Ok(registered)) = reply else { panic!("{reply:?}") };
        let heartbeat = async |after| {
            sleep(after).await;
            let (epoch, reached) = (registered.epoch, metadata.image().offset());
            let it = Heartbeat { broker, epoch, reached, want_shutdown: false, clock: None };
            metadata.request(Request::Heartbeat(it)).await.unwrap().at
        };
        heartbeat(0).await;
        node.disk().set_hang(true);
        let heal = async {
            sleep(1_600).await;
            node.disk().set_hang(false);
        };
        let (created, (heard, ())) =
            zip(metadata.request(create("t")), zip(heartbeat(300), heal)).await;
        assert_eq!(created.unwrap().at, heard, "no entry has fenced the broker");
    };
    node.run(case).unwrap();
}
