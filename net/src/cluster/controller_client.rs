//! A broker's client for the controllers. It sends requests to the active controller and fetches
//! committed metadata.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use coordinator::controller::{Reply, Request};
use coordinator::quorum::Mutant;
use coordinator::quorum::since::{MetadataFetch, MetadataUpdate};
use coordinator::runtime::Answer;
use engine::ids::{BrokerId, Offset};
use engine::mutants::is_active;
use engine::time::Instant;
use engine::wait::Watch;
use futures_lite::future;
use security::Connector;
use wire::ErrorCode;
use wire::control::{ControlRequest, ControlResponse};
use wire::describe_quorum::{
    DescribeQuorumRequest, DescribeQuorumResponse, RequestPartition, RequestTopic,
};
use wire::metadata_fetch::{MetadataFetchRequest, MetadataFetchResponse};

use crate::env::NetEnv;
use crate::transport::link::{Link, LinkError};

/// How long a controller may take to accept a connection …
const CONNECT_MAX: Duration = Duration::from_secs(1);
/// … and to decide.
pub(super) const DECIDE_MAX: Duration = Duration::from_secs(5);
/// How long a request tries one controller after another before it fails.
const SEARCH_MAX: Duration = Duration::from_secs(15);
/// How long a controller may be silent, or behind the active one, before others are tried. It is far
/// below a session, and a false alarm costs only a redirect.
const SUSPECT_AFTER: Duration = Duration::from_millis(200);
/// Pause when no controller leads.
const PAUSE: Duration = Duration::from_millis(50);
/// How long a controller waits for new metadata before it reports none.
const NEWS_WAIT: Duration = Duration::from_secs(5);
/// Roughly how many bytes of metadata come at once. Shard 0 applies them without a pause.
const NEWS_BYTES_MAX: i32 = 512 << 10;
/// How long an idle connection is kept. Each closed one blocks a port for a minute, so those of a burst stay.
const IDLE_MAX: Duration = Duration::from_secs(30);

/// The client for the controllers.
pub struct Controllers<E: NetEnv> {
    env: E,
    connector: Arc<Connector>,
    me: BrokerId,
    /// Ids and addresses: first the configured controllers, then those that they name. The list
    /// only grows. A controller that has moved is found at its new address.
    voters: RefCell<Vec<(BrokerId, String)>>,
    /// The ids that a controller has last named as the voters; none before that.
    current: RefCell<BTreeSet<BrokerId>>,
    /// Indexes of those that were not reached since the voters were last asked for. They may have moved.
    unreached: RefCell<BTreeSet<usize>>,
    /// Index of the one that led last, or that is tried next.
    leader: Cell<usize>,
    /// Connections with the index of their voter and the time of their last use, the oldest first.
    idle: RefCell<Vec<(usize, Link<E>, Instant)>>,
    /// The highest committed offset that a reply has named …
    committed: Watch,
    /// … and the index of the controller that named it last, until a fetch turns to that one.
    freshest: Cell<Option<usize>>,
    /// The controllers whose configured address is the only one that counts.
    pub(super) pinned: BTreeSet<BrokerId>,
}

/// Why a request has no known result.
#[derive(Debug, thiserror::Error)]
pub enum Undecided {
    /// No controller leads, or none is reachable. Nothing was done.
    #[error("no active controller was found within {SEARCH_MAX:?}")]
    NoController,
    /// The controller did not respond. The request may have taken effect.
    #[error("the controller did not answer: {0}")]
    Unknown(String),
    /// The request's records do not fit one entry of the metadata log. Nothing was done.
    #[error("the request changes too much at once")]
    TooLarge,
    /// The active controller's volume has no room for it. Nothing was done.
    #[error("the controller's disk is full; see `ringbolt help incidents disk-full`")]
    NoSpace,
}

impl<E: NetEnv> Controllers<E> {
    /// The client of a broker that uses these voters.
    pub fn new(
        env: &E,
        connector: Arc<Connector>,
        me: BrokerId,
        voters: Vec<(BrokerId, String)>,
    ) -> Controllers<E> {
        assert!(!voters.is_empty(), "a cluster has coordinators");
        let (env, voters) = (env.clone(), RefCell::new(voters));
        Controllers {
            env,
            connector,
            me,
            voters,
            current: RefCell::default(),
            unreached: RefCell::default(),
            leader: Cell::new(0),
            idle: RefCell::default(),
            committed: Watch::new(0),
            freshest: Cell::new(None),
            pinned: BTreeSet::new(),
        }
    }

    fn position(&self, id: BrokerId) -> Option<usize> {
        self.voters.borrow().iter().position(|(voter, _)| *voter == id)
    }

    fn address(&self, at: usize) -> String {
        self.voters.borrow()[at].1.clone()
    }

    /// The voters with their addresses, as far as this broker knows.
    pub(super) fn voters(&self) -> Vec<(BrokerId, String)> {
        let (mut voters, current) = (self.voters.borrow().clone(), self.current.borrow());
        voters.retain(|(id, _)| current.is_empty() || current.contains(id));
        voters
    }

    /// The number of the voter after `at`.
    pub(super) fn after(&self, at: usize) -> usize {
        at.wrapping_add(1) % self.voters.borrow().len()
    }

    /// Asks a controller for the voters. The log defines them; the settings may be outdated.
    async fn learn(&self, link: &mut Link<E>) -> Result<(), LinkError> {
        let partitions = [RequestPartition { partition_index: 0 }];
        let topics =
            [RequestTopic { topic_name: "__cluster_metadata", partitions: (&partitions).into() }];
        let request = DescribeQuorumRequest { topics: (&topics).into() };
        let answer = link.call(&request, 2, DECIDE_MAX).await?;
        let response: DescribeQuorumResponse<'_> = answer.decode(2)?;
        self.current.replace(response.nodes.iter().map(|it| BrokerId(it.node_id)).collect());
        for node in response.nodes.iter() {
            let Some(listener) = node.listeners.first() else { continue };
            self.note(BrokerId(node.node_id), listener.address());
        }
        Ok(())
    }

    /// Adds a voter that is not known yet.
    pub(super) fn meet(&self, id: BrokerId, address: String) {
        if self.position(id).is_none() {
            self.note(id, address);
        }
    }

    /// Takes the address of a voter.
    fn note(&self, id: BrokerId, address: String) {
        match self.position(id) {
            Some(at) if self.address(at) == address || self.pinned.contains(&id) => {}
            Some(at) => {
                self.idle.borrow_mut().retain(|(of, ..)| *of != at);
                self.voters.borrow_mut()[at].1 = address;
            }
            None => {
                // A bootstrap server has a negative id until its real one is known.
                let mut voters = self.voters.borrow_mut();
                match voters.iter_mut().find(|(known, at)| known.0 < 0 && *at == address) {
                    Some((known, _)) => *known = id,
                    None => voters.push((id, address)),
                }
            }
        }
    }

    /// Takes a hint about the current leader.
    pub fn hint(&self, leader: Option<BrokerId>) {
        if let Some(at) = leader.and_then(|leader| self.position(leader)) {
            self.leader.set(at);
        }
    }

    /// Sends a request to the active controller, wherever it is.
    pub async fn request(&self, request: &Request) -> Result<Answer<Reply>, Undecided> {
        self.send(&request.encode()).await
    }

    /// The same for an encoded request.
    pub(super) async fn send(&self, bytes: &[u8]) -> Result<Answer<Reply>, Undecided> {
        let until = self.env.now().after(SEARCH_MAX);
        while self.env.now() < until {
            let at = self.leader.get();
            if let Some(answer) = future::or(self.ask(at, bytes), self.suspect(at)).await? {
                if answer.at.value() >= self.committed.value() {
                    self.leader.set(at);
                    self.freshest.set(Some(at));
                    self.committed.raise(answer.at.value());
                }
                return Ok(answer);
            }
        }
        Err(Undecided::NoController)
    }

    /// Steers later requests away from a controller that is slow to respond. It never completes: the
    /// request that waits may have taken effect, and must not be sent twice.
    async fn suspect<T>(&self, at: usize) -> T {
        self.env.sleep_until(self.env.now().after(SUSPECT_AFTER)).await;
        if !is_active(Mutant::WaitForSilent) {
            self.skip(at);
        }
        future::pending().await
    }

    /// Moves on from a controller, unless another request has already done so.
    fn skip(&self, at: usize) {
        if self.leader.get() == at {
            self.leader.set(self.after(at));
        }
    }

    /// Waits until another controller than `source` has been ahead of `from` for a while, and returns
    /// its number. A controller that is cut off from the quorum reports no error, only no news.
    pub(super) async fn fresher_than(&self, source: usize, from: Offset) -> usize {
        let _ = self.committed.reach(from.value() + 1).await;
        loop {
            self.env.sleep_until(self.env.now().after(SUSPECT_AFTER)).await;
            if let Some(other) = self.freshest.take().filter(|&freshest| freshest != source)
                && !is_active(Mutant::FollowLagging)
            {
                return other;
            }
        }
    }

    /// Asks one controller; `None`: it is unreachable, or does not lead.
    async fn ask(&self, at: usize, request: &[u8]) -> Result<Option<Answer<Reply>>, Undecided> {
        let mut link = match self.link(at).await {
            Ok(link) => link,
            Err(error) => {
                tracing::debug!(coordinator = self.address(at), %error, "not reached");
                self.unreached.borrow_mut().insert(at);
                self.try_next(at).await;
                return Ok(None);
            }
        };
        let unknown = |error: LinkError| Undecided::Unknown(error.to_string());
        let answer = match link.call(&ControlRequest { request }, 0, DECIDE_MAX).await {
            Ok(answer) => answer,
            Err(error) => {
                self.skip(at);
                return Err(unknown(error));
            }
        };
        let response: ControlResponse<'_> = answer.decode(0).map_err(unknown)?;
        let (leader, error_code) = (BrokerId(response.leader_id), response.error_code);
        let found = (error_code == ErrorCode::None).then(|| {
            let at = Offset::from_wire(response.at).unwrap_or(Offset::ZERO);
            Reply::decode(&response.answer).map(|reply| Answer { reply, at })
        });
        let is_elsewhere =
            || self.position(leader).is_none_or(|it| self.unreached.borrow_mut().remove(&it));
        if found.is_none() && leader.0 >= 0 && is_elsewhere() {
            // If the controller stops responding, it or another is tried later.
            if self.learn(&mut link).await.is_err() {
                self.try_next(at).await;
                return Ok(None);
            }
        }
        self.give_back(at, link);
        match found {
            Some(Ok(answer)) => Ok(Some(answer)),
            Some(Err(error)) => Err(Undecided::Unknown(error.to_string())),
            None if error_code == ErrorCode::MessageTooLarge => Err(Undecided::TooLarge),
            None if error_code == ErrorCode::KafkaStorageError => Err(Undecided::NoSpace),
            None => {
                let known = self.position(leader);
                match known.filter(|&known| known != at && error_code == ErrorCode::NotController) {
                    Some(known) => self.leader.set(known),
                    None => self.try_next(at).await,
                }
                Ok(None)
            }
        }
    }

    async fn try_next(&self, at: usize) {
        self.skip(at);
        self.env.sleep_until(self.env.now().after(PAUSE)).await;
    }

    async fn link(&self, at: usize) -> Result<Link<E>, LinkError> {
        let idle = {
            let mut idle = self.idle.borrow_mut();
            let found = idle.iter().rposition(|(of, ..)| *of == at);
            found.map(|found| idle.remove(found).1)
        };
        match idle {
            // A connection that died while idle fails on use, which leaves the request's outcome
            // unknown. So it is checked first.
            Some(link) if link.is_quiet().await => Ok(link),
            _ => Link::connect(&self.env, &self.connector, &self.address(at), CONNECT_MAX).await,
        }
    }

    fn give_back(&self, at: usize, link: Link<E>) {
        // Heartbeats come here, so old connections do not stay.
        let (mut idle, now) = (self.idle.borrow_mut(), self.env.now());
        idle.retain(|(.., used)| now.since(*used) <= IDLE_MAX);
        idle.push((at, link, now));
    }

    /// Fetches the metadata committed since `from`, waiting a few seconds for some. Asks voter
    /// number `nth % voters` on a dedicated connection, kept in `link`. On a new connection, and after
    /// a change of the voters, it asks for those.
    pub async fn since(
        &self,
        nth: usize,
        link: &mut Option<Link<E>>,
        from: Offset,
    ) -> Result<MetadataFetch, LinkError> {
        let mut open = match link.take() {
            Some(open) => open,
            None => {
                let address = self.address(nth % self.voters.borrow().len());
                let mut open =
                    Link::connect(&self.env, &self.connector, &address, CONNECT_MAX).await?;
                self.learn(&mut open).await?;
                open
            }
        };
        let request = MetadataFetchRequest {
            broker_id: self.me.0,
            from: from.to_wire(),
            max_wait_ms: NEWS_WAIT.as_millis() as i32,
            max_bytes: NEWS_BYTES_MAX,
        };
        let answer = open.download(&request, 0, NEWS_WAIT + DECIDE_MAX).await?;
        let response: MetadataFetchResponse<'_> = answer.decode(0)?;
        if response.error_code != ErrorCode::None {
            let why = format!("{:?}", response.error_code);
            return Err(LinkError::Io(std::io::Error::other(why)));
        }
        let since = MetadataFetch::decode(&response.since);
        let since = since.map_err(|error| LinkError::Io(std::io::Error::other(error)))?;
        // A change of the voters is an entry without records.
        if matches!(&since.news, MetadataUpdate::Entries(entries) if entries.iter().any(Vec::is_empty))
        {
            self.learn(&mut open).await?;
        }
        *link = Some(open);
        Ok(since)
    }
}
