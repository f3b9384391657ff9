//! A whole broker on a simulated machine, and clients of it on another one: for tests that speak
//! the protocol and want it decided by a seed.

use std::cell::{Cell, RefCell};
use std::io::IoSlice;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use config::{Inputs, Resolved, resolve};
use coordinator::cluster::ClusterId;
use engine::env::sim::{End, Fault, Node, Sim, SimEnv};
use engine::env::{Env, Open};
use engine::wait::Watch;
use net::broker::options::Options;
use net::broker::storage::log_dirs::{LogDir, LogDirs};
use net::env::sim::SimNet;
use net::env::{NetEnv, Stream};
use net::metrics::Metrics;
use security::Security;
use wire::{FRAME_LEN_BYTES, Message, Request, decode_response, encode_request};

use crate::sim_cluster::machine::start_shards;

/// Its port.
const PORT: u16 = 9092;

/// The broker's machine, the clients' machine, and the simulation that they are in.
pub struct Broker {
    machine: Node,
    clients: Node,
    shards: usize,
    settings: Vec<(&'static str, String)>,
    /// Whether shards may end by themselves.
    may_fail: Rc<Cell<bool>>,
    /// See [`Options::compacting`].
    pub compacting: [Arc<AtomicUsize>; 3],
    /// Those of its present life.
    pub metrics: RefCell<Option<Arc<Metrics>>>,
    sim: Sim,
}

impl Broker {
    /// Starts one on an empty disk.
    pub fn start(seed: u64, shards: usize, settings: &[(&'static str, &str)]) -> Broker {
        let sim = Sim::new(seed);
        let (machine, clients) = (sim.node(), sim.node());
        let settings = settings.iter().map(|(name, value)| (*name, (*value).to_owned())).collect();
        let (may_fail, compacting, metrics) = Default::default();
        let broker =
            Broker { machine, clients, shards, settings, may_fail, compacting, metrics, sim };
        broker.begin();
        broker
    }

    fn address(&self) -> SocketAddr {
        SocketAddr::new(SimNet::address(&self.machine), PORT)
    }

    fn configuration(&self) -> Resolved {
        let own = [("listeners", format!("PLAINTEXT://{}", self.address()))];
        let own = own.into_iter().chain([("log.dirs", "/data".to_owned())]);
        // Most tests choose their partitions by the shards that own them.
        let is_placed = self.settings.iter().any(|(name, _)| *name == "shards.placement");
        let own = own.chain((!is_placed).then(|| ("shards.placement", "fixed".to_owned())));
        let flags = own.chain(self.settings.iter().cloned());
        let flags = flags.map(|(name, value)| ("--test", name, value)).collect();
        resolve(Inputs { flags, ..Inputs::default() }).expect("a good configuration")
    }

    /// One life of the broker's process.
    fn begin(&self) {
        let cluster = ClusterId::random([self.sim.executor().seed(), 1]);
        let mut options = Options::new(self.configuration(), cluster, self.shards);
        options.security = Arc::new(Security::load(&options.broker.security).expect("no files"));
        options.compacting = self.compacting.clone();
        // The simulated disk is memory.
        options.journal.part_bytes = 256 << 10;
        options.journal.batch_bytes_max = 64 << 10;
        if let Some((_, dirs)) = self.settings.iter().find(|(name, _)| *name == "log.dirs") {
            let dirs = dirs.split(',').map(|dir| LogDir::new(dir.as_ref(), false));
            options.dirs = Arc::new(LogDirs::new(dirs.collect()));
        }
        self.metrics.replace(Some(options.metrics.clone()));
        let options = Arc::new(options);
        let net = SimNet::of(self.sim.executor());
        let bindings = net.bind(&self.machine, PORT, self.shards).expect("the port is free");
        let bindings =
            bindings.into_iter().map(|binding| vec![("PLAINTEXT".to_owned(), binding)]).collect();
        let may_fail = self.may_fail.clone();
        let on_end = Rc::new(move |why| assert!(may_fail.get(), "a shard ended: {why:?}"));
        start_shards(&self.machine, &options, bindings, &Rc::default(), &Watch::new(0), on_end);
    }

    /// Ends the broker's process like this, and starts it again.
    pub fn restart(&self, end: End) {
        self.machine.end(end);
        self.begin();
    }

    /// Injects a disk fault. A shard that notices it ends. Unlike in a real process, the other
    /// shards are not stopped.
    pub fn fail_disk(&self, fault: Fault) {
        self.may_fail.set(true);
        self.machine.disk().fail(fault);
    }

    /// From now on its files are in no cache, and a long read takes so much longer.
    pub fn slow_reads(&self, further: Duration) {
        self.machine.disk().drop_page_cache();
        self.machine.disk().set_slow_reads(further);
    }

    /// While the disk hangs, it completes nothing.
    pub fn hang_disk(&self, hangs: bool) {
        self.machine.disk().set_hang(hangs);
    }

    /// Puts a foreign file on the disk.
    pub fn add_ballast(&self, bytes: usize) {
        let file = self.machine.env().open("/ballast".as_ref(), Open::Create).expect("room");
        file.put(&vec![1; bytes], 0).expect("room");
    }

    /// Makes the disk so large that it has this many 1,024ths free.
    pub fn leave_free(&self, parts: u64) {
        let disk = self.machine.disk();
        disk.set_capacity(Some(disk.used() * 1_024 / (1_024 - parts)));
    }

    /// Makes the disk so large that it has this many bytes free.
    pub fn leave_bytes(&self, bytes: u64) {
        self.machine.disk().set_capacity(Some(self.used_bytes() + bytes));
    }

    pub fn used_bytes(&self) -> u64 {
        self.machine.disk().used()
    }

    /// A client on a machine of its own.
    pub fn other_host(&self) -> Client {
        Client { env: self.sim.node().env(), broker: self.address() }
    }

    /// Runs a client until it has done what it came for.
    pub fn client<T>(&self, work: impl AsyncFnOnce(Client) -> T) -> T {
        let client = Client { env: self.clients.env(), broker: self.address() };
        self.clients.run(work(client)).expect("clients are not killed")
    }
}

/// A client of the broker.
#[derive(Clone)]
pub struct Client {
    env: SimEnv,
    broker: SocketAddr,
}

impl Client {
    /// A new connection, which another shard may accept than the one before.
    pub async fn connect(&self) -> Connection {
        // The broker may not listen yet.
        for _ in 0..1_000 {
            match self.env.connect(self.broker).await {
                Ok(stream) => return Connection(Rc::new(stream)),
                Err(_) => self.sleep(Duration::from_millis(10)).await,
            }
        }
        panic!("no broker at {}", self.broker);
    }

    /// The time.
    pub fn now(&self) -> engine::time::Instant {
        self.env.now()
    }

    /// Waits.
    pub async fn sleep(&self, duration: Duration) {
        self.env.sleep_until(self.env.now().after(duration)).await;
    }
}

/// A connection to the broker.
#[derive(Clone)]
pub struct Connection(Rc<<SimEnv as NetEnv>::Stream>);

/// A response, not yet decoded.
pub struct Answer {
    frame: Vec<u8>,
    version: i16,
}

impl Answer {
    /// Decodes the response, which must be exactly this message in the request's version.
    pub fn read<'f, M: Message<'f>>(&'f self) -> M {
        let (correlation_id, response) =
            decode_response(&self.frame, self.version).expect("an answer of this kind");
        assert_eq!(correlation_id, 7);
        response
    }
}

impl Connection {
    /// Asks and waits.
    pub async fn call<'a>(&self, request: &impl Request<'a>, version: i16) -> Answer {
        self.send(request, version).await;
        self.receive(version).await.expect("the connection stays open")
    }

    /// Asks, and does not wait.
    pub async fn send<'a>(&self, request: &impl Request<'a>, version: i16) {
        self.send_bytes(&encode_request(request, version, 7, Some("test")).into_bytes()).await;
    }

    /// Sends a frame, or a part of one.
    pub async fn send_bytes(&self, bytes: &[u8]) {
        self.0.write_all(&[IoSlice::new(bytes)]).await.expect("the connection is open");
    }

    /// The next response; `None` if the broker closes the connection instead.
    pub async fn receive(&self, version: i16) -> Option<Answer> {
        Some(Answer { frame: self.read_frame().await?, version })
    }

    /// Sends a frame and reads one; `None` if the broker closes the connection instead.
    pub async fn exchange(&self, frame: &[u8]) -> Option<Vec<u8>> {
        self.0.write_all(&[IoSlice::new(frame)]).await.ok()?;
        self.read_frame().await
    }

    async fn read_frame(&self) -> Option<Vec<u8>> {
        let len = self.read(FRAME_LEN_BYTES).await?;
        let len = u32::from_be_bytes(len.try_into().expect("four bytes"));
        self.read(len as usize).await
    }

    async fn read(&self, len: usize) -> Option<Vec<u8>> {
        let (mut bytes, mut done) = (vec![0; len], 0);
        while done < len {
            match self.0.read(&mut bytes[done..]).await {
                Ok(0) | Err(_) => return None,
                Ok(count) => done += count,
            }
        }
        Some(bytes)
    }
}
