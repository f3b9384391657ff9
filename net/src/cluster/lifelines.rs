//! Each node holds one idle connection to every other voter, its lifeline. When the process dies, the kernel closes it
//! in good order, which is the voter's first sign of that death ([`super::deaths`]). A firewall cannot give that sign:
//! it answers only packets, and with a reset.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use coordinator::metadata::Metadata;
use engine::env::Queue;
use engine::ids::BrokerId;
use engine::time::Instant;
use engine::wait::Watch;
use futures_lite::future;
use security::Connector;
use wire::lifeline::LifelineRequest;

use crate::broker::context::Voters;
use crate::broker::options::Options;
use crate::env::NetEnv;
use crate::transport::link::{Link, LinkError};

/// How long a voter may take to accept a connection, with its TLS and its login.
const CONNECT_MAX: Duration = Duration::from_secs(5);
/// The pause after the first failed attempt. Each further one is twice as long, up to a third of a session.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// Voters that run have a lifeline again within this time.
const LOST_AFTER: Duration = PAUSE_MAX.saturating_add(Duration::from_millis(200));

/// The lifelines of this node.
pub(crate) struct Lifelines<E: NetEnv> {
    env: E,
    connector: Arc<Connector>,
    me: BrokerId,
    session: Duration,
    /// The addresses of the other voters.
    wanted: RefCell<BTreeSet<String>>,
    /// Those that have a task.
    held: RefCell<BTreeSet<String>>,
    is_voter: Cell<bool>,
    up: Cell<usize>,
    /// Since when at least one is up.
    up_since: Cell<Option<Instant>>,
    /// Counts the ends of lifelines that were up.
    pub(super) losses: Watch,
}

/// The voters, as a controller knows them.
pub(crate) fn voters_of<E: NetEnv>(own: &Metadata<E>) -> Voters {
    own.status().voters.into_iter().map(|it| (it.id, it.endpoint)).collect()
}

impl<E: NetEnv> Lifelines<E> {
    /// Holds a lifeline to each of the other `voters`, until `stopping`.
    pub(crate) fn begin(
        env: &E,
        options: &Options,
        voters: impl Fn() -> Voters + 'static,
        stopping: Watch,
    ) -> Rc<Lifelines<E>> {
        let lifelines = Rc::new(Lifelines {
            env: env.clone(),
            connector: options.security.to_controllers(),
            me: options.me,
            session: options.broker.topics.session_timeout.unwrap_or(CONNECT_MAX),
            wanted: RefCell::default(),
            held: RefCell::default(),
            is_voter: Cell::new(false),
            up: Cell::new(0),
            up_since: Cell::new(None),
            losses: Watch::new(0),
        });
        env.spawn(Queue::Replication, lifelines.clone().follow(voters, stopping));
        lifelines
    }

    /// Since when at least one lifeline has been up.
    pub(super) fn up_since(&self) -> Option<Instant> {
        self.up_since.get()
    }

    /// Waits until this node has been cut off from a majority of the voters for some time.
    pub(super) async fn majority_lost(&self) {
        let mut reached_at = self.env.now();
        while self.env.now().since(reached_at) < LOST_AFTER {
            self.env.sleep_until(self.env.now().after(LOST_AFTER / 8)).await;
            let (own, others) = (usize::from(self.is_voter.get()), self.wanted.borrow().len());
            if others == 0 || 2 * (self.up.get() + own) > others + own {
                reached_at = self.env.now();
            }
        }
    }

    async fn follow(self: Rc<Self>, voters: impl Fn() -> Voters, stopping: Watch) {
        while stopping.value() == 0 {
            let voters = voters();
            self.is_voter.set(voters.iter().any(|it| it.0 == self.me));
            let others = voters.into_iter().filter(|it| it.0 != self.me && !it.1.is_empty());
            self.wanted.replace(others.map(|it| it.1).collect());
            let new = Vec::from_iter(self.wanted.borrow().difference(&self.held.borrow()).cloned());
            for address in new {
                self.held.borrow_mut().insert(address.clone());
                let (this, stopping) = (self.clone(), stopping.clone());
                self.env.spawn(Queue::Replication, async move {
                    future::or(async { _ = stopping.reach(1).await }, this.hold(&address)).await;
                    this.held.borrow_mut().remove(&address);
                });
            }
            let due = self.env.sleep_until(self.env.now().after(self.pause_max()));
            future::or(async { _ = stopping.reach(1).await }, due).await;
        }
    }

    fn pause_max(&self) -> Duration {
        PAUSE_MAX.min(self.session / 3)
    }

    /// Keeps one lifeline up while its address is wanted.
    async fn hold(&self, address: &str) {
        let mut pause = PAUSE_MIN;
        while self.wanted.borrow().contains(address) {
            if let Ok(link) = self.open(address).await {
                let since = self.env.now();
                self.up.update(|up| up + 1);
                self.up_since.update(|before| before.or(Some(since)));
                let ended = self.keep(address, link).await;
                self.up.update(|up| up - 1);
                self.up_since.update(|since| since.filter(|_| self.up.get() > 0));
                if let Err(error) = ended {
                    tracing::debug!(address, %error, "a lifeline was lost");
                    self.losses.raise(self.losses.value() + 1);
                }
                if self.env.now().since(since) > pause {
                    pause = PAUSE_MIN;
                    continue;
                }
            }
            self.env.sleep_until(self.env.now().after(pause)).await;
            pause = self.pause_max().min(2 * pause);
        }
    }

    async fn open(&self, address: &str) -> Result<Link<E>, LinkError> {
        let within = CONNECT_MAX.min(self.session);
        let mut link = Link::connect(&self.env, &self.connector, address, within).await?;
        self.ping(&mut link).await?;
        Ok(link)
    }

    /// Returns when the lifeline is lost or no longer wanted. The pings reveal a voter's reboot, and keep the entries
    /// of address translators.
    async fn keep(&self, address: &str, mut link: Link<E>) -> Result<(), LinkError> {
        while self.wanted.borrow().contains(address) {
            let due = async {
                self.env.sleep_until(self.env.now().after(self.session / 3)).await;
                Ok(())
            };
            future::or(async { Err(link.ended().await) }, due).await?;
            // The voter has the new one before the old one closes.
            match if link.is_stale() { self.open(address).await.ok() } else { None } {
                Some(new) => link = new,
                None => self.ping(&mut link).await?,
            }
        }
        Ok(())
    }

    /// It waits a whole session, because a voter takes the end of the connection for a sign of death.
    async fn ping(&self, link: &mut Link<E>) -> Result<(), LinkError> {
        link.call(&LifelineRequest { node_id: self.me.0 }, 0, self.session).await.map(drop)
    }
}
