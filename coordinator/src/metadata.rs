//! A node's copy of the cluster's metadata: the controller on the quorum's log, and the newest
//! committed image.
//!
//! ```text
//! request ─► control: decide ─► one entry ─► quorum: committed ─► published: apply ─► image
//!                 └──────────────────────────── reply ◄──────────────────┘
//! ```
//! A node that votes is a member of the quorum ([`Metadata::open`]). The controller is active on
//! the quorum's leader. For the files, see [`crate::quorum`].

use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;

use engine::env::Env;
use engine::ids::{BrokerEpoch, BrokerId, Offset};
use engine::wait::Closed;

use crate::config::Config;
use crate::controller::{DirState, Reply, Report, Request};
use crate::image::Image;
use crate::quorum::outbox::Outbox;
use crate::quorum::since::MetadataFetch;
use crate::quorum::types::Voter;
use crate::quorum::{ChangeError, OpenError, Options, ProposeError, Quorum, Status};
use crate::runtime::{Answer, RequestError};
use control::Control;
use published::Published;

pub use crate::quorum::Opened;

mod control;
mod published;
pub mod rebuild;

/// The cluster's metadata as this node knows it. Cloning shares it; it lives on one shard.
pub struct Metadata<E: Env>(Rc<Inner<E>>);

impl<E: Env> Clone for Metadata<E> {
    fn clone(&self) -> Self {
        Metadata(self.0.clone())
    }
}

struct Inner<E: Env> {
    quorum: Quorum<E, Published>,
    control: Control<E>,
    published: Rc<Published>,
}

/// Why the metadata cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum MetadataError {
    /// The quorum cannot be opened.
    #[error("metadata quorum: {0}")]
    Quorum(#[from] OpenError),
    /// It ended while it was being opened.
    #[error("metadata quorum: {0}")]
    Ended(#[from] ProposeError),
}

impl<E: Env> Metadata<E> {
    /// Opens the metadata of a node that is the whole quorum, or begins an empty one in `dir`;
    /// `me` runs the controller when this returns.
    pub async fn open(
        env: &E,
        dir: &Path,
        me: BrokerId,
        config: Config,
    ) -> Result<(Metadata<E>, Opened), MetadataError> {
        let snapshot_bytes = config.snapshot_bytes;
        let options = Options { snapshot_bytes, ..Options::alone(me) };
        Metadata::join(env, dir, options, config).await
    }

    /// Opens the metadata of one voter of a quorum. If it is the only voter, its controller is
    /// active when this returns. Otherwise no controller becomes active until the other voters are
    /// reachable ([`Metadata::outbox`], [`Metadata::receive`]).
    pub async fn join(
        env: &E,
        dir: &Path,
        options: Options,
        config: Config,
    ) -> Result<(Metadata<E>, Opened), MetadataError> {
        let alone = match &options.voters[..] {
            [(only, _)] if *only == options.me => Some(options.me),
            _ => None,
        };
        let published = Rc::new(Published::new(alone));
        let (quorum, opened) = Quorum::open(env, dir, options, &published).await?;
        let control = Control::begin(env, &quorum, &published, config);
        if quorum.is_alone() {
            let mut changes = quorum.changes();
            while quorum.leading()?.is_none() {
                quorum.changed(&mut changes).await;
            }
        }
        Ok((Metadata(Rc::new(Inner { quorum, control, published })), opened))
    }

    /// Sends a request to the controller. The response's offset identifies the image that shows its
    /// effect.
    pub async fn request(&self, request: Request) -> Result<Answer<Reply>, RequestError> {
        self.0.control.request(request).await
    }

    /// Gives the controller the report of a heartbeat, before that heartbeat's [request](Metadata::request).
    pub fn on_report(&self, report: Report) {
        self.0.control.tell(|volatile| volatile.on_report(report));
    }

    /// The process of a broker's session has ended. An active controller fences it.
    pub fn on_broker_death(&self, broker: BrokerId, epoch: BrokerEpoch) {
        self.0.control.tell(|volatile| volatile.on_death(broker, epoch));
    }

    /// The process of the `leader` has ended. Returns when an election has begun, or the usual timeout has come.
    pub async fn on_leader_death(&self, leader: BrokerId) {
        self.0.quorum.replace(leader).await;
    }

    /// Tells the state of this node's disk, each time that it is examined. With a stalled one it gives up the lead.
    pub fn on_disk(&self, state: DirState) {
        self.0.quorum.on_disk(state == DirState::Lagging, state == DirState::Stalled);
    }

    /// The newest committed image.
    pub fn image(&self) -> Arc<Image> {
        self.0.published.image()
    }

    /// Waits for a committed image that is newer than `seen`; may skip some.
    pub async fn newer_than(&self, seen: Offset) -> Result<Arc<Image>, Closed> {
        self.at_least(seen.plus(1)).await
    }

    /// Waits for a committed image that has reached `offset`.
    pub async fn at_least(&self, offset: Offset) -> Result<Arc<Image>, Closed> {
        self.0.published.reach(offset).await?;
        Ok(self.image())
    }

    /// The node whose controller is active, as far as this one knows.
    pub fn controller(&self) -> Option<BrokerId> {
        self.0.quorum.leader()
    }

    /// The response to another controller's message. Never fails: a refusal is a response too.
    pub async fn receive(&self, message: &[u8]) -> Vec<u8> {
        self.0.quorum.receive(message).await
    }

    /// Messages to the other controllers, for the transport to deliver.
    pub fn outbox(&self) -> Outbox {
        self.0.quorum.outbox()
    }

    /// The committed metadata from `offset` on, for brokers without a vote: see
    /// [`crate::observer::Observer`]. Empty if there is none; [`Metadata::newer_than`] waits.
    pub async fn committed_since(
        &self,
        offset: Offset,
        max_bytes: usize,
    ) -> Result<MetadataFetch, ProposeError> {
        self.0.quorum.committed_since(offset, max_bytes).await
    }

    /// Has [`Metadata::status`] name the configured address of each controller that has one, whatever the log says.
    pub fn pin_addresses(&self) {
        self.0.quorum.pin_addresses();
    }

    /// The quorum as this node sees it.
    pub fn status(&self) -> Status {
        self.0.quorum.status()
    }

    /// Whether this node receives new entries. A node that waits for its vote, has lost it or has a
    /// full or stalled device does not, so its metadata stays unchanged.
    pub fn gets_entries(&self) -> bool {
        self.0.quorum.gets_entries()
    }

    /// Changes the voters in one step; on the leader only. An even number is refused.
    pub async fn change_voters(
        &self,
        add: &[(BrokerId, Voter)],
        remove: &[BrokerId],
    ) -> Result<(), ChangeError> {
        self.0.quorum.change_voters(add, remove).await
    }

    /// Adds one voter, under the same rule.
    pub async fn add_voter(&self, id: BrokerId, voter: Voter) -> Result<(), ChangeError> {
        self.0.quorum.add_voter(id, voter).await
    }

    /// Removes one voter, under the same rule.
    pub async fn remove_voter(&self, id: BrokerId) -> Result<(), ChangeError> {
        self.0.quorum.remove_voter(id).await
    }

    /// Hands the active controller to another voter; on the leader only.
    pub async fn transfer(&self, to: BrokerId) -> Result<(), ChangeError> {
        self.0.quorum.transfer(to).await
    }

    /// Waits until the quorum stops unexpectedly on this node, and returns the reason: the device
    /// failed, or was full during a required write. Only a restart helps.
    pub async fn failure(&self) -> String {
        self.0.published.failure().await
    }

    /// Why the quorum stopped on this node, if the cause is committed data that this release cannot
    /// read. The device is sound in that case.
    pub fn unreadable(&self) -> Option<String> {
        self.0.published.unreadable()
    }

    /// Closes cleanly: fails the waiting requests and syncs the appended entries.
    pub async fn close(&self) -> std::io::Result<()> {
        self.0.control.stop();
        self.0.published.close();
        self.0.quorum.close().await
    }
}

/// The directory of the metadata below a data directory.
pub fn directory(data_dir: &Path) -> PathBuf {
    data_dir.join("metadata")
}
