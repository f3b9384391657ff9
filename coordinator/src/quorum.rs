//! The metadata quorum: an odd number of controllers that agree on one log.
//!
//! openraft provides consensus. This module supplies its environment (`runtime`), its storage
//! (`log`, `facts`, `snapshots`), messages to and from other nodes as data ([`outbox`],
//! [`Quorum::receive`]), and the interface for the rest of the code. It does not interpret records;
//! a [`Memory`] does.
//!
//! ```text
//! DIR/facts.a, facts.b                 who this is, how it voted
//! DIR/log/…                            entries
//! DIR/snapshot.00000000000000001234    every entry below 1234; the two newest are kept
//! ```
//! Invariants, proved by `tests/simulated/quorum.rs` on the simulator:
//! - OneLeaderPerTerm: a vote is durable before it is sent.
//! - CommittedIsNeverLost: an entry is acknowledged when it is durable, never earlier.
//! - PrefixesAgree: two nodes have applied the same entries, as far as both have come.
//! - A voter is its id and its directory. A voter that has lost its history, or returns with an
//!   older one, cannot rejoin under that identity.
//! - The log determines the voters. The settings say where they listen, and name the initial voters
//!   if no node has a log.
//! - CopiesAreHarmless: a copy of a quorum that runs elsewhere never reaches the original's log.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use engine::env::{Env, Queue};
use engine::ids::{BrokerId, Offset};
use engine::mutants::is_active;
use engine::wait::Watch;
use openraft::async_runtime::WatchReceiver;
use openraft::impls::ProgressResponder;
use openraft::{ServerState, SnapshotPolicy, StepDownPolicy};

use facts::{FactsError, HardState, Owner};
use log::{Entries, LogError};
use memory::{Applier, State, apply_to, photograph};
use network::Lines;
use outbox::Outbox;
use peers::Peers;
use receive::Receiving;
use runtime::{Mutex, MutexGuard, World};
use snapshots::{Snapshots, end_of};
use storage::Storage;
use types::{CommittedLeader, Decided, FOUNDER, Membership, Types, Voter, term_of};

mod addresses;
mod change;
mod facts;
mod greeting;
mod heartbeats;
pub(crate) mod layout;
mod log;
mod members;
mod memory;
mod mutant;
mod network;
pub mod outbox;
mod peers;
pub mod rebuild;
mod receive;
pub(crate) mod runtime;
pub mod since;
mod snapshots;
mod status;
mod storage;
mod succession;
mod twins;
pub mod types;
mod wire;

pub use change::ChangeError;
pub use facts::FactsError as IdentityError;
pub use layout::SealError;
pub use log::LogError as EntriesError;
pub use log::offline;
pub use memory::{LazySnapshot, Memory};
pub use mutant::Mutant;
pub use status::{Progress, Status};
pub use wire::Refusal;

/// Most voters: with more, the cost outweighs the protection.
pub const VOTERS_MAX: usize = 7;

/// Entries of one message to another voter, at most.
const MESSAGE_ENTRIES_MAX: u64 = 256;

type Raft<E, S> = openraft::Raft<Types, Applier<E, S>>;
type Metrics = openraft::type_config::alias::WatchReceiverOf<Types, openraft::RaftMetrics<Types>>;

/// How much of a volume's [reserve](engine::env::Space::reserved_bytes) is free.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Room {
    /// Three quarters or more.
    Enough,
    /// A quarter or more. Committed offsets on the same volume need half.
    Low,
    /// Less.
    Short,
}

/// How a voter is run.
#[derive(Clone, Debug)]
pub struct Options {
    /// Its node id (`node.id`).
    pub me: BrokerId,
    /// The cluster's name, where the operator gave one: another cluster's voters and directories
    /// are refused.
    pub cluster: Option<String>,
    /// The nodes to contact first (`controller.quorum.voters`): ids and addresses. They begin a new
    /// quorum if this node is among them, all are up and none has a log. Otherwise a node without a
    /// log waits until it is added to a quorum.
    pub voters: Vec<(BrokerId, String)>,
    /// Least time that the leader may be silent before the others consider it gone; up to a third
    /// longer (`controller.quorum.election.timeout.ms`). They first honour the leader's lease,
    /// which lasts as long as the longest such timeout.
    pub election_timeout: Duration,
    /// How often the leader sends a heartbeat.
    pub heartbeat: Duration,
    /// Bytes of records after which a snapshot is taken
    /// (`metadata.log.max.record.bytes.between.snapshots`).
    pub snapshot_bytes: u64,
}

impl Options {
    /// A quorum of one.
    pub fn alone(me: BrokerId) -> Options {
        Options {
            me,
            cluster: None,
            voters: vec![(me, String::new())],
            election_timeout: Duration::from_millis(300),
            heartbeat: Duration::from_millis(60),
            snapshot_bytes: 20 << 20,
        }
    }
}

/// Why the quorum cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// An unsuitable number of voters.
    #[error("{count} voters: {why}")]
    Voters {
        /// How many.
        count: usize,
        /// Why that number is unsuitable.
        why: &'static str,
    },
    /// An IO error.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The directory belongs to another node or cluster, or is incomplete.
    #[error(transparent)]
    Identity(#[from] FactsError),
    /// The entries cannot be used.
    #[error(transparent)]
    Entries(#[from] LogError),
    /// Snapshots and log together do not reach from the beginning to the end.
    #[error("entries from {from} on are missing: the log begins at {first}. {}", log::RESTORE)]
    Gap {
        /// Where the newest whole snapshot ends.
        from: u64,
        /// Where the log begins.
        first: u64,
    },
    /// openraft fails to start.
    #[error("the quorum cannot begin: {0}")]
    Raft(String),
}

/// How a start went.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Opened {
    /// The end of the snapshot that it began with; `ZERO` without one.
    pub snapshot: Offset,
    /// Bytes of records in the log on top of it.
    pub replayed_bytes: u64,
    /// Nothing was there before.
    pub created: bool,
}

/// Why something was not decided.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// Another node leads, or there is no leader.
    #[error("this controller does not lead")]
    NotLeader {
        /// The leader, where it is known.
        leader: Option<BrokerId>,
    },
    /// The device is full; later attempts may succeed.
    #[error("no space left on the device")]
    NoSpace,
    /// The quorum has ended on this node.
    #[error("the quorum has ended here: {0}")]
    Ended(String),
}

/// One controller of a quorum. Cloning shares it; it lives on one shard.
pub struct Quorum<E: Env, S: Memory>(Rc<Inner<E, S>>);

impl<E: Env, S: Memory> Clone for Quorum<E, S> {
    fn clone(&self) -> Self {
        Quorum(self.0.clone())
    }
}

struct Inner<E: Env, S: Memory> {
    env: E,
    options: Options,
    world: World,
    raft: Raft<E, S>,
    receiving: Receiving<E, S>,
    log: Entries<E>,
    facts: HardState<E>,
    peers: Peers<E>,
    snapshots: Snapshots<E>,
    memory: Rc<S>,
    state: Rc<State>,
    outbox: Outbox,
    /// The right to propose entries; one task holds it at a time.
    turn: Mutex<()>,
    /// Held for all steps of a change of the voters.
    changing: Mutex<()>,
    /// One above the last term whose lead it has given up.
    resigned: Watch,
    /// Closed when this ends.
    ended: Watch,
    /// The reason, if it stopped unexpectedly.
    why: RefCell<Option<String>>,
    /// Bytes of records that were there when the last snapshot was begun.
    photographed: Cell<u64>,
}

/// The contents of a directory.
struct Found<E: Env> {
    facts: HardState<E>,
    snapshots: Snapshots<E>,
    log: Entries<E>,
    state: Rc<State>,
    opened: Opened,
}

impl<E: Env> Found<E> {
    /// Reads the directory and creates the missing parts.
    async fn look(
        env: &E,
        dir: &Path,
        options: &Options,
        world: &World,
    ) -> Result<Found<E>, OpenError> {
        let me = options.me;
        env.create_dir(dir).await?;
        let owner = Owner { me, cluster: options.cluster.as_deref() };
        let (facts, created) = HardState::open(env, dir, owner).await?;
        let snapshots = Snapshots::new(env, dir);
        snapshots.discard().await?;
        let newest = snapshots.newest().await?;
        let log = Entries::open(env, &dir.join("log"), &facts, world).await?;
        let from = newest.as_ref().map_or(0, |newest| end_of(&newest.meta));
        if log.first() > from {
            return Err(OpenError::Gap { from, first: log.first() });
        }
        let replayed_bytes = log.record_bytes_from(from);
        let opened = Opened { snapshot: Offset::new(from), replayed_bytes, created };
        let state = Rc::new(State::begin(newest));
        Ok(Found { facts, snapshots, log, state, opened })
    }

    /// Starts openraft on these contents.
    async fn take_part<S: Memory>(
        &self,
        env: &E,
        options: &Options,
        world: &World,
        memory: &Rc<S>,
        (peers, outbox): (&Peers<E>, &Outbox),
    ) -> Result<Raft<E, S>, OpenError> {
        let me = options.me;
        let lines = Lines {
            env: env.clone(),
            me,
            peers: peers.clone(),
            outbox: outbox.clone(),
            patience: options.election_timeout,
        };
        let early = (is_active(Mutant::ApplyUncommitted)).then(|| {
            let memory = memory.clone();
            let early: storage::Early = Rc::new(move |entry| {
                let _ = apply_to(&*memory, entry);
            });
            early
        });
        let storage = Storage { log: self.log.clone(), facts: self.facts.clone(), early };
        let applier = Applier::new(memory, &self.snapshots, &self.state);
        let config = Arc::new(config(options));
        let begun = world.within(Raft::new(me, config, lines, storage, applier)).await;
        let raft = begun.map_err(|fatal| OpenError::Raft(fatal.to_string()))?;
        *self.state.found.borrow_mut() = None;
        Ok(raft)
    }
}

/// The right to append the next entry.
pub struct Turn<'a> {
    _guard: MutexGuard<'a, ()>,
}

impl<E: Env, S: Memory> Quorum<E, S> {
    /// Opens the controller in `dir`, which may be new, and joins the quorum. `memory` must be
    /// empty. On return it holds the entries known to be committed; more may follow.
    pub async fn open(
        env: &E,
        dir: &Path,
        options: Options,
        memory: &Rc<S>,
    ) -> Result<(Quorum<E, S>, Opened), OpenError> {
        check_voters(&options)?;
        let world = World::new(env);
        let found = Found::look(env, dir, &options, &world).await?;
        let Found { facts, snapshots, log, state, opened } = &found;
        let peers = Peers::new(env, &options, facts, log, state);
        let outbox = Outbox::new();
        let raft = found.take_part(env, &options, &world, memory, (&peers, &outbox)).await?;
        let receiving = Receiving {
            env: env.clone(),
            outbox: outbox.clone(),
            election_timeout: options.election_timeout,
            raft: raft.clone(),
            peers: peers.clone(),
            log: log.clone(),
            snapshots: snapshots.clone(),
            is_full: Cell::new(false),
            is_lagging: Cell::new(false),
            is_stalled: Cell::new(false),
            incoming: RefCell::default(),
        };
        let quorum = Quorum(Rc::new(Inner {
            env: env.clone(),
            options,
            world,
            raft,
            receiving,
            log: log.clone(),
            facts: facts.clone(),
            peers,
            snapshots: snapshots.clone(),
            memory: memory.clone(),
            state: state.clone(),
            outbox,
            turn: Mutex::new(()),
            changing: Mutex::new(()),
            resigned: Watch::new(0),
            ended: Watch::new(0),
            why: RefCell::default(),
            photographed: Cell::new(log.record_bytes() - opened.replayed_bytes),
        }));
        quorum.begin().await?;
        env.spawn(Queue::Background, quorum.clone().keep_short());
        env.spawn(Queue::Replication, quorum.clone().send_heartbeats());
        env.spawn(Queue::Request, quorum.0.world.within(quorum.clone().greet_all()));
        Ok((quorum, *opened))
    }

    /// Creates a new quorum if this node is configured as the only voter, and makes a sole voter
    /// the leader.
    async fn begin(&self) -> Result<(), OpenError> {
        let inner = &self.0;
        if let [(only, endpoint)] = &inner.options.voters[..]
            && *only == inner.options.me
            && !inner.peers.has_log()
        {
            let directory = Some(inner.facts.directory());
            let me = Voter { directory, endpoint: endpoint.clone() };
            return self.found(BTreeMap::from([(*only, me)]), 0).await;
        }
        if self.is_alone() {
            let elect = inner.world.within(async { inner.raft.trigger().elect(false).await });
            elect.await.map_err(|fatal| OpenError::Raft(fatal.to_string()))?;
        }
        self.compare_settings();
        Ok(())
    }

    /// Says if the settings name other addresses or other voters than the log.
    fn compare_settings(&self) {
        if self.0.peers.is_relocated() {
            tracing::warn!(
                "controller.quorum.voters names other addresses than the log of the quorum: this \
                 cluster has moved, or is a copy, or changes its controller listener. Only the \
                 addresses in the settings are used"
            );
        }
        let named: BTreeSet<BrokerId> = self.0.options.voters.iter().map(|(id, _)| *id).collect();
        let voters: BTreeSet<BrokerId> = self.0.peers.newest().voter_ids().collect();
        if !voters.is_empty() && !named.is_empty() && voters != named {
            let list = |ids: &BTreeSet<BrokerId>| {
                ids.iter().map(BrokerId::to_string).collect::<Vec<_>>().join(", ")
            };
            tracing::warn!(
                "controller.quorum.voters names {}, but the log of the quorum says that {} vote: that \
                 counts. `ringbolt quorum add` and `ringbolt quorum remove` change the voters",
                list(&named),
                list(&voters),
            );
        }
    }

    pub(crate) fn pin_addresses(&self) {
        self.0.peers.pin_addresses();
    }

    /// This node.
    pub fn me(&self) -> BrokerId {
        self.0.options.me
    }

    /// Whether this node is the only voter.
    pub fn is_alone(&self) -> bool {
        let newest = self.0.peers.newest();
        newest.voter_ids().eq([self.me()]) && self.votes_in(&newest)
    }

    /// Whether a membership names this node as a voter, by id and directory.
    fn votes_in(&self, membership: &Membership) -> bool {
        membership.voter_ids().any(|id| id == self.me())
            && membership.get_node(&self.me()).is_some_and(|member| self.0.peers.is_me(member))
    }

    /// The response to another controller's message. Never fails: a refusal is a response too.
    pub async fn receive(&self, message: &[u8]) -> Vec<u8> {
        self.0.world.within(self.0.receiving.receive(message)).await
    }

    /// Messages to the other controllers, for the transport to deliver.
    pub fn outbox(&self) -> Outbox {
        self.0.outbox.clone()
    }

    /// The offset of the next entry that will be applied here.
    pub fn applied(&self) -> Offset {
        Offset::new(self.0.state.applied.value())
    }

    /// The leader, as far as this node knows.
    pub fn leader(&self) -> Option<BrokerId> {
        let leader = self.0.raft.metrics().borrow_watched().current_leader;
        leader.filter(|leader| *leader != FOUNDER)
    }

    /// The term in which this node leads and may decide: it has applied everything, has heard of a
    /// majority lately, and a majority is introduced. `Err` when the quorum has ended here.
    pub fn leading(&self) -> Result<Option<u64>, ProposeError> {
        let term = self.leading_unintroduced()?;
        Ok(term.filter(|_| self.0.peers.is_majority_introduced()))
    }

    fn leading_unintroduced(&self) -> Result<Option<u64>, ProposeError> {
        let inner = &self.0;
        if inner.ended.is_closed() {
            let why = inner.why.borrow().clone();
            return Err(ProposeError::Ended(why.unwrap_or_else(|| "closed".into())));
        }
        let metrics = inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        if let Err(fatal) = &metrics.running_state {
            return Err(ProposeError::Ended(fatal.to_string()));
        }
        let leader = &metrics.vote.leader_id;
        let (term, leads) = (leader.term, leader.voted_for == inner.options.me);
        let last = *inner.state.last.borrow();
        let leads = leads
            && metrics.vote.committed
            && inner.resigned.value() != term + 1
            && metrics.state == ServerState::Leader
            && last.is_some_and(|last| term_of(&last) == term);
        Ok((leads && self.lease_left(&metrics) > Duration::ZERO).then_some(term))
    }

    /// How long a leader may go on without hearing of a majority.
    fn lease_left(&self, metrics: &openraft::RaftMetrics<Types>) -> Duration {
        let membership = metrics.membership_config.membership();
        let lease = longest(self.0.options.election_timeout);
        if membership.voter_ids().count() <= 1 {
            return lease;
        }
        let Some(heard) = metrics.last_quorum_acked else { return Duration::ZERO };
        lease.saturating_sub(self.0.env.now().since(heard.into_inner().0))
    }

    /// Waits until the inputs of [`Quorum::leading`] may have changed.
    pub async fn changed(&self, since: &mut Changes) {
        let (lease, known) = {
            let metrics = since.0.borrow_and_update();
            (self.lease_left(&metrics), metrics.last_quorum_acked.is_some())
        };
        let changed = async {
            // An error: the quorum has ended, which `leading` says.
            let _ = since.0.changed().await;
        };
        let applied = async {
            let _ = self.0.state.applied.reach(self.0.state.applied.value() + 1).await;
        };
        let resigned = async { _ = self.0.resigned.reach(self.0.resigned.value() + 1).await };
        let either = futures_lite::future::or(changed, futures_lite::future::or(applied, resigned));
        let end = self.0.env.now().after(lease);
        match known && lease > Duration::ZERO {
            true => futures_lite::future::or(either, self.0.env.sleep_until(end)).await,
            false => either.await,
        }
    }

    /// To wait for changes from now on.
    pub fn changes(&self) -> Changes {
        let mut metrics = self.0.raft.metrics();
        let _ = metrics.borrow_and_update();
        Changes(metrics)
    }

    /// Waits for the right to append the next entry. While it is held, no other task on this node
    /// proposes one.
    pub async fn turn(&self) -> Turn<'_> {
        Turn { _guard: self.0.turn.lock().await }
    }

    /// The offset that the next entry will get, if this node appends it.
    pub fn next(&self) -> Offset {
        Offset::new(self.0.log.end())
    }

    /// Makes room for records of so many bytes.
    pub async fn reserve(&self, bytes: u64) -> Result<(), ProposeError> {
        self.0.log.reserve(bytes).await.map_err(|error| match error.kind() {
            io::ErrorKind::StorageFull => ProposeError::NoSpace,
            _ => ProposeError::Ended(error.to_string()),
        })
    }

    /// How full this node's volume is. Also [`Room::Short`] if that holds for so many followers that no majority has room.
    pub async fn room(&self) -> Room {
        if self.0.peers.needs_a_full_one() { Room::Short } else { self.0.log.room().await }
    }

    /// Appends one entry, if this node leads in `term`. Returns when the entry is committed and
    /// applied here. After `NotLeader` it may still be committed, unless nothing was appended.
    pub async fn propose(
        &self,
        _turn: &Turn<'_>,
        term: u64,
        decided: Decided,
    ) -> Result<Offset, ProposeError> {
        let inner = &self.0;
        inner.world.within(self.write(term, decided)).await
    }

    async fn write(&self, term: u64, decided: Decided) -> Result<Offset, ProposeError> {
        let raft = &self.0.raft;
        let ended = |fatal: openraft::errors::Fatal<Types>| ProposeError::Ended(fatal.to_string());
        let (responder, written) = ProgressResponder::complete_only();
        let leader = CommittedLeader::new(term);
        raft.write(decided).with_leader(leader).responder(responder).await.map_err(ended)?;
        match written.await {
            Ok(Ok(written)) => Ok(Offset::new(written.log_id.index)),
            Ok(Err(_)) => Err(ProposeError::NotLeader { leader: self.leader() }),
            Err(_) => Err(ProposeError::Ended("it stopped while an entry was on its way".into())),
        }
    }

    /// Takes a snapshot when the log has grown enough, and purges entries that two snapshots cover.
    /// Only a voter stands for election.
    async fn keep_short(self) {
        let inner = &self.0;
        let mut metrics = inner.raft.metrics();
        let mut taken = metrics.borrow_and_update().snapshot;
        let mut is_electable = false;
        loop {
            let (snapshot, ended) = {
                let metrics = metrics.borrow_and_update();
                let membership = metrics.membership_config.membership();
                // Until its removal is committed, a voter may be the only one that can be elected.
                let committed = inner.state.membership();
                let votes = self.votes_in(membership) || self.votes_in(committed.membership());
                // Each call wakes openraft, which sends its metrics again, and so wakes this loop.
                if votes != is_electable {
                    is_electable = votes;
                    inner.raft.runtime_config().elect(votes);
                }
                (metrics.snapshot, metrics.running_state.is_err())
            };
            if ended || inner.ended.is_closed() {
                return;
            }
            if snapshot != taken {
                taken = snapshot;
                match inner.snapshots.covered().await {
                    Ok(Some(end)) if end > 0 => {
                        let purge = async { inner.raft.trigger().purge_log(end - 1).await };
                        let _ = inner.world.within(purge).await;
                    }
                    Ok(_) => {}
                    Err(error) => tracing::warn!(%error, "cannot purge entries behind a snapshot"),
                }
            }
            let bytes = inner.log.record_bytes();
            if bytes - inner.photographed.get() >= inner.options.snapshot_bytes {
                inner.photographed.set(bytes);
                match photograph(
                    (&inner.env, &inner.ended),
                    &*inner.memory,
                    &inner.state,
                    &inner.snapshots,
                )
                .await
                {
                    Ok(()) => {
                        let tell = async { inner.raft.trigger().snapshot().await };
                        let _ = inner.world.within(tell).await;
                    }
                    // The next attempt is as far away as the next snapshot.
                    Err(error) => tracing::warn!(%error, "no snapshot of the metadata was taken"),
                }
            }
            if metrics.changed().await.is_err() {
                return;
            }
        }
    }

    /// Closes cleanly: all appended entries are on the device when this returns.
    pub async fn close(&self) -> io::Result<()> {
        let inner = &self.0;
        inner.ended.close();
        inner.outbox.close();
        let _ = inner.world.within(inner.raft.shutdown()).await;
        inner.snapshots.settle().await;
        let synced = inner.log.settle().await;
        inner.log.close();
        synced
    }
}

/// Changes that were seen so far.
pub struct Changes(Metrics);

/// Whether a new quorum may begin like this.
fn check_voters(options: &Options) -> Result<(), OpenError> {
    let voters = &options.voters;
    let ids: BTreeSet<BrokerId> = voters.iter().map(|(id, _)| *id).collect();
    if voters.is_empty() {
        return Ok(());
    }
    if ids.len() < voters.len() {
        let why = "one id is listed twice";
        return Err(OpenError::Voters { count: voters.len(), why });
    }
    if let Some(why) = wrong_number(ids.len()) {
        return Err(OpenError::Voters { count: ids.len(), why });
    }
    Ok(())
}

/// Why this number of voters is unsuitable, if it is.
fn wrong_number(count: usize) -> Option<&'static str> {
    match count {
        0 => Some("somebody must decide"),
        _ if count > VOTERS_MAX => Some("more than 7 cost more than they protect from"),
        _ if count.is_multiple_of(2) => {
            Some("an even number survives no more failures than one voter less")
        }
        _ => None,
    }
}

/// The longest election timeout that a voter draws. It is also the leader's lease, which must pass
/// before the timeout starts. At twice the shortest timeout, a leader's death would cost up to four
/// times the shortest. A third is 100 ms by default, so two voters rarely become candidates within
/// a round trip of each other.
fn longest(election_timeout: Duration) -> Duration {
    election_timeout + election_timeout / 3
}

fn config(options: &Options) -> openraft::Config {
    let millis = |duration: Duration| duration.as_millis() as u64;
    let election = millis(options.election_timeout);
    let config = openraft::Config {
        cluster_name: "metadata".into(),
        election_timeout_min: election,
        election_timeout_max: millis(longest(options.election_timeout)).max(election + 1),
        heartbeat_interval: millis(options.heartbeat),
        install_snapshot_timeout: election * 20,
        max_payload_entries: MESSAGE_ENTRIES_MAX,
        snapshot_policy: SnapshotPolicy::Never,
        // `keep_short` does it, because an older snapshot is worth nothing without its log.
        max_in_snapshot_log_to_keep: u64::MAX,
        // Openraft knows a voter only by its id. A new node that replays the log would take the vote
        // of the one that it replaces, and lead a second quorum if that was once the only voter.
        // `keep_short` enables elections when the log names this directory.
        enable_elect: false,
        // `send_heartbeats` takes the place of this timer.
        enable_tick: false,
        enable_pre_vote: Some(true),
        // State is in memory: a leader that comes back must learn what is committed.
        enable_leader_restore: Some(false),
        removed_leader_step_down: StepDownPolicy::After(election),
        // Makes a leader step down if it can send but not receive.
        quorum_loss_probe_interval: Some(election * 4),
        ..openraft::Config::default()
    };
    config.validate().expect("derived from one number")
}
