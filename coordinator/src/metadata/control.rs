//! The quorum as the log under the controller's [`Driver`].
//!
//! While this node leads, the driver decides one entry at a time. It decides the waiting requests
//! in order, against the committed state plus the decisions just made. It appends all their records
//! as *one* entry, and responds when that is committed and applied. Requests that arrive meanwhile
//! wait for the next entry; that is the group commit. So no speculative state outlives an entry,
//! and losing leadership only means failing the waiting requests.
//!
//! The brokers' own requests go first, and those of clients pause after a long decision. So no queue of
//! clients' requests makes a broker miss its session.
//!
//! Timers run on the node that leads, and nowhere else.

use std::cell::{Cell, OnceCell, RefCell};
use std::ops::Deref;
use std::rc::Rc;
use std::time::Duration;

use engine::env::{Env, Queue};
use engine::ids::Offset;
use engine::time::{Instant, Timestamp};
use engine::wait::Watch;
use futures_lite::future;

use super::published::Published;
use crate::cluster::features::METADATA_VERSION;
use crate::cluster::{Cluster, Record};
use crate::config::Config;
use crate::controller::{AccessEdit, Controller, LinkChange, Reply, Request, Volatile};
use crate::journal;
use crate::limits::BATCH_BYTES_MAX;
use crate::machine::Machine;
use crate::quorum::types::{Decided, count_of};
use crate::quorum::{Changes, ProposeError, Quorum, Room, Turn};
use crate::runtime::driver::{Driver, Log, PendingCommit};
use crate::runtime::{Answer, RequestError};

/// Bytes of records after which an entry takes no more requests.
const ENTRY_BYTES: usize = 1 << 20;
/// Most changes that pass on a nearly full volume, and the longest of them, in bytes.
const REPAIRS_MAX: usize = 50;
const REPAIR_BYTES_MAX: usize = 512;
/// Beyond so many of these, only those of operators pass.
const CLIENTS_REPAIRS_MAX: usize = 40;
/// The same for the time of deciding: refused requests cost time and make no records.
const ENTRY_TIME: Duration = Duration::from_millis(5);
/// After clients' requests have taken longer than that, they pause for as long again, but at most for this time.
const PAUSE_MAX: Duration = Duration::from_millis(300);

/// Whether an operator has sent a change. Any user may create and renew delegation tokens.
fn is_of_operator(request: &Request) -> bool {
    let is_token =
        |edit: &_| matches!(edit, AccessEdit::CreateToken(_) | AccessEdit::ExpireToken { .. });
    match request {
        Request::AlterAccess { edits, .. } if edits.iter().any(is_token) => false,
        _ => request.by().is_none(),
    }
}

/// Runs the controller while this node leads. Cloning shares it.
pub(super) struct Control<E: Env>(Rc<Inner<E>>);

impl<E: Env> Clone for Control<E> {
    fn clone(&self) -> Self {
        Control(self.0.clone())
    }
}

struct Inner<E: Env> {
    env: E,
    quorum: Quorum<E, Published>,
    published: Rc<Published>,
    driver: Driver<E, Controller, EntryCommit>,
    /// The commit of the newest entry. A stop fails it without waiting for the quorum.
    in_flight: RefCell<EntryCommit>,
    /// How many changes have passed since the volume is nearly full.
    repairs: Cell<usize>,
    /// The end of the pause for clients' requests.
    clients_from: Cell<Instant>,
}

/// The next entry of the quorum's log, while the controller fills it.
struct Entry {
    at: Offset,
    /// The committed state with `records` applied.
    cluster: Cluster,
    records: Vec<Vec<u8>>,
    bytes: usize,
    commit: EntryCommit,
}

impl Log<Controller, EntryCommit> for Entry {
    fn replicated(&self) -> impl Deref<Target = Cluster> {
        &self.cluster
    }

    /// Refuses records that exceed the limit of one request, or that older nodes cannot read.
    fn append(&mut self, records: &[Record], _: Timestamp) -> Result<(), journal::ProposeError> {
        let values: Vec<Vec<u8>> = records.iter().map(|record| record.encode()).collect();
        let bytes: usize = values.iter().map(Vec::len).sum();
        if bytes > BATCH_BYTES_MAX as usize {
            return Err(journal::ProposeError::TooLarge { max: BATCH_BYTES_MAX });
        }
        let level = self.cluster.feature(METADATA_VERSION);
        let needed = values.iter().filter_map(|value| Record::version_needed(value)).max();
        if let Some(needed) = needed.filter(|needed| level != 0 && *needed > level) {
            return Err(journal::ProposeError::Ahead { needed, level });
        }
        for record in records {
            Controller::apply(&mut self.cluster, self.at, record);
        }
        self.records.extend(values);
        self.bytes += bytes;
        Ok(())
    }

    fn committed(&self) -> Offset {
        self.at
    }

    fn pending(&self) -> EntryCommit {
        self.commit.clone()
    }
}

/// The result of one entry, shared by all requests that were decided for it.
#[derive(Clone, Default)]
struct EntryCommit {
    result: Rc<OnceCell<Result<Offset, RequestError>>>,
    done: Watch,
}

impl EntryCommit {
    /// The first result counts.
    fn complete(&self, result: Result<Offset, RequestError>) {
        let _ = self.result.set(result);
        self.done.raise(1);
    }
}

impl PendingCommit for EntryCommit {
    async fn wait(&self) -> Result<Offset, RequestError> {
        let _ = self.done.reach(1).await;
        self.result.get().expect("it is complete").clone()
    }
}

impl<E: Env> Control<E> {
    /// Starts the driver.
    pub(super) fn begin(
        env: &E,
        quorum: &Quorum<E, Published>,
        published: &Rc<Published>,
        config: Config,
    ) -> Control<E> {
        let control = Control(Rc::new(Inner {
            env: env.clone(),
            quorum: quorum.clone(),
            published: published.clone(),
            driver: Driver::new(env, config, |never| match never {}),
            in_flight: RefCell::default(),
            repairs: Cell::new(0),
            clients_from: Cell::new(Instant::ZERO),
        }));
        // It decides on heartbeats, so it must not wait behind the clients of a broker in this process.
        env.spawn(Queue::Replication, control.clone().run());
        control
    }

    /// Sends a request to the controller and waits until its response may be released.
    pub(super) async fn request(&self, request: Request) -> Result<Answer<Reply>, RequestError> {
        let inner = &self.0;
        inner.driver.check_running()?;
        if inner.quorum.leading().map_err(told)?.is_none() {
            return Err(RequestError::NotController { leader: inner.elsewhere() });
        }
        if !self.has_space_for(&request).await {
            return Err(told(ProposeError::NoSpace));
        }
        inner.driver.check_running()?;
        inner.driver.enqueue(request)?.reply().await
    }

    /// The last of a volume is for registrations, failovers and deletions: without them nobody could make
    /// room. A few short changes pass as well, such as a retention or a quota. Clients are stopped
    /// earlier than operators, while there is still room for committed offsets.
    async fn has_space_for(&self, request: &Request) -> bool {
        let may_repair = match request {
            // Revoking a token is a deletion.
            Request::AlterAccess { edits, .. }
                if matches!(edits[..], [AccessEdit::ExpireToken { after_ms: ..0, .. }]) =>
            {
                return true;
            }
            Request::AlterConfigs { .. } | Request::AlterAccess { .. } => true,
            Request::CreateTopics { .. }
            | Request::AlterLink {
                change: LinkChange::Create(_) | LinkChange::Mirror(_), ..
            }
            | Request::CreatePartitions { .. }
            | Request::AlterGroupConfigs { .. }
            | Request::ElectLeaders { .. }
            | Request::AlterReassignments { .. } => false,
            _ => return true,
        };
        let Inner { quorum, repairs, .. } = &*self.0;
        let is_operator = is_of_operator(request);
        match quorum.room().await {
            Room::Enough => {
                repairs.set(0);
                return true;
            }
            Room::Low if is_operator => return true,
            Room::Low | Room::Short => {}
        }
        let repairs_max = if is_operator { REPAIRS_MAX } else { CLIENTS_REPAIRS_MAX };
        let passes =
            may_repair && repairs.get() < repairs_max && request.encode().len() <= REPAIR_BYTES_MAX;
        repairs.update(|count| count + usize::from(passes));
        passes
    }

    /// Gives the controller news that is no request, if it is active.
    pub(super) fn tell(&self, news: impl FnOnce(&mut Volatile)) {
        if self.0.quorum.leading().is_ok_and(|term| term.is_some()) {
            self.0.driver.change_volatile(news);
            self.0.driver.wake();
        }
    }

    /// Stops the driver and fails the waiting requests.
    pub(super) fn stop(&self) {
        let stopped = RequestError::Ended("stopped".into());
        self.0.in_flight.borrow().complete(Err(stopped.clone()));
        self.0.driver.end(stopped);
    }

    async fn run(self) {
        let inner = &self.0;
        let mut changes = inner.quorum.changes();
        while !inner.driver.has_ended() {
            let turn = inner.quorum.turn().await;
            let _ = inner.quorum.introduce().await;
            drop(turn);
            inner.published.set_controller(inner.quorum.leader());
            match inner.quorum.leading() {
                Err(error) => {
                    if !inner.driver.has_ended() {
                        tracing::error!(%error, "the controller has ended");
                        inner.published.fail(error.to_string());
                    }
                    inner.driver.end(told(error));
                }
                Ok(None) => {
                    let leader = inner.elsewhere();
                    inner.driver.fail_all(&RequestError::NotController { leader });
                    future::or(inner.quorum.changed(&mut changes), inner.driver.ended()).await;
                }
                Ok(Some(term)) => {
                    let shown = count_of(term);
                    tracing::info!(term = shown, "this node's controller is active");
                    inner.lead(term, &mut changes).await;
                    tracing::info!(term = shown, "this node's controller is not active any more");
                }
            }
        }
    }
}

impl<E: Env> Inner<E> {
    /// The leader, if it is another node.
    fn elsewhere(&self) -> Option<engine::ids::BrokerId> {
        let status = self.quorum.leader();
        status.filter(|leader| *leader != self.quorum.me())
    }

    /// Decides for as long as this node leads in `term`.
    async fn lead(&self, term: u64, changes: &mut Changes) {
        self.driver.reset();
        // Introducing a voter failed; the next change in the quorum may allow it.
        let mut tried = false;
        while !self.driver.has_ended() && self.leads(term) {
            let pause = Some(self.clients_from.get()).filter(|end| *end > self.env.now());
            let idle = !self.driver.has_queued(|it| pause.is_none() || it.is_of_broker())
                && !self.is_due()
                && (tried || !self.quorum.has_to_introduce());
            if idle {
                let until = self.driver.deadline().into_iter().chain(pause).min();
                let work = async { _ = self.driver.sleep(until).await };
                future::or(work, self.quorum.changed(changes)).await;
                tried = false;
                continue;
            }
            let turn = self.quorum.turn().await;
            tried = self.quorum.introduce().await != Ok(true);
            if !self.leads(term) {
                return;
            }
            let at = self.quorum.next();
            if self.published.committed().1 != at {
                // Another task's entry (a change of the voters) is in flight.
                drop(turn);
                self.quorum.changed(changes).await;
                continue;
            }
            let records = self.decide(at);
            let result = self.replicate(&turn, term, at, records, changes).await;
            self.in_flight.borrow().complete(result.clone().map_err(told));
            match result {
                Ok(_) => {}
                // The volatile state may refer to the refused records.
                Err(ProposeError::NoSpace) => self.driver.reset(),
                Err(_) => return,
            }
            drop(turn);
            self.env.maybe_yield().await;
        }
    }

    fn leads(&self, term: u64) -> bool {
        self.quorum.leading() == Ok(Some(term))
    }

    fn is_due(&self) -> bool {
        self.driver.deadline().is_some_and(|due| due <= self.env.now())
    }

    /// Decides heartbeats, timers, then other requests. Returns the records of the entry at `at`.
    fn decide(&self, at: Offset) -> Vec<Vec<u8>> {
        let (cluster, commit) = (self.published.committed().0, EntryCommit::default());
        self.in_flight.replace(commit.clone());
        let mut entry = Entry { at, cluster, records: Vec::new(), bytes: 0, commit };
        // These may have waited for the last entry, and their brokers were not silent.
        self.decide_some(&mut entry, |request| matches!(request, Request::Heartbeat(_)));
        if self.is_due()
            && entry.bytes < ENTRY_BYTES
            && let Err(error) = self.driver.expire(&mut entry)
        {
            // A reset would renew the sessions of all brokers.
            tracing::error!(%error, "the records of the controller's timers were refused");
        }
        self.decide_some(&mut entry, Request::is_of_broker);
        let begun = self.env.now();
        if begun >= self.clients_from.get() {
            self.decide_some(&mut entry, |request| !request.is_of_broker());
            let took = self.env.now().since(begun);
            if took > ENTRY_TIME {
                self.clients_from.set(self.env.now().after(took.min(PAUSE_MAX)));
            }
        }
        entry.records
    }

    fn decide_some(&self, entry: &mut Entry, is_wanted: fn(&Request) -> bool) {
        let until = self.env.now().after(ENTRY_TIME);
        while entry.bytes < ENTRY_BYTES
            && self.driver.decide_next(entry, is_wanted)
            && self.env.now() < until
        {}
    }

    /// Commits `records`, if there are any, as the entry at `at`. Returns the end of the log.
    async fn replicate(
        &self,
        turn: &Turn<'_>,
        term: u64,
        at: Offset,
        records: Vec<Vec<u8>>,
        changes: &mut Changes,
    ) -> Result<Offset, ProposeError> {
        if records.is_empty() {
            return Ok(at);
        }
        let commit = async {
            self.quorum
                .reserve(records.iter().map(|record| record.len() as u64 + 16).sum())
                .await?;
            let decided = Decided { wall: self.env.wall(), records: records.into() };
            self.quorum.propose(turn, term, decided).await
        };
        // On a stalled disk even the reservation does not end.
        let deposed = async {
            while self.leads(term) {
                self.quorum.changed(changes).await;
            }
            Err(ProposeError::NotLeader { leader: self.elsewhere() })
        };
        let committed = future::or(commit, deposed).await?;
        assert_eq!(committed, at, "only the holder of the turn appends");
        Ok(at.plus(1))
    }
}

/// The error that the controller's caller gets.
fn told(error: ProposeError) -> RequestError {
    match error {
        ProposeError::NotLeader { leader } => RequestError::NotController { leader },
        ProposeError::NoSpace => RequestError::Refused(journal::ProposeError::NoSpace),
        ProposeError::Ended(why) => RequestError::Ended(why),
    }
}
