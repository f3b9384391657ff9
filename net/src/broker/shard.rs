//! A shard: a whole broker for the partitions that it owns. It runs on one pinned core, without
//! locks on its logs. It shares the immutable image of the cluster, the mesh and its readers' ready sets with other shards.
//!
//! Any shard takes any connection. A request for a partition of another shard costs one message
//! there and one back, grouped by shard; its own partitions are function calls. `calls` travel over the
//! [`mesh`].
//!
//! * `start` builds a shard, `image` applies the cluster's metadata to it, `width` sizes its limits, and
//!   `queries` asks the other shards. A parked shard finds its images in a `mailbox`, and `catch_up` applies them.
//! * `forwarded` appends for other shards, and `ready_set` tells a consumer or follower which partitions have changed.
//! * [`isr`] and `decide` talk to the controller. `handover` gives up leaderships that no follower reaches.
//! * `background` begins the rounds of maintenance, and `scrubber` those of the scrub. [`strays`] removes leftover files, `audit` finds
//!   lost records and unused copies for the status, and `survey` serves the metrics.
//! * `steady` keeps the time by which data expires.

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::ops::Deref;
use std::rc::Rc;

use coordinator::image::delta::Delta;
use engine::ids::TopicPartition;
use engine::wait::{Semaphore, Watch};
use futures_lite::future::BoxedLocal;
use replication::Partition;

use crate::broker::admission::fetch_session::Sessions;
use crate::broker::context::ShardContext;
use crate::broker::partitions::Partitions;
use crate::broker::shard::mesh::{Answering, Ends, Mesh};
use crate::env::NetEnv;
use crate::transport::budget::Budget;
use crate::transport::inbox::Spare;

pub(crate) mod audit;
pub(crate) mod background;
mod bad_objects;
pub(crate) mod calls;
mod catch_up;
pub(crate) mod decide;
pub(crate) mod forwarded;
pub(crate) mod handover;
mod image;
pub mod isr;
pub(crate) mod key_stores;
mod mailbox;
pub mod mesh;
mod queries;
pub(crate) mod ready_set;
pub(crate) mod scrubber;
mod start;
pub(crate) mod steady;
pub mod strays;
pub(crate) mod survey;
mod width;

/// A shard. Cloning shares it; it never leaves its thread.
pub struct Shard<E: NetEnv>(pub(crate) Rc<Inner<E>>);

impl<E: NetEnv> Clone for Shard<E> {
    fn clone(&self) -> Self {
        Shard(self.0.clone())
    }
}

impl<E: NetEnv> Deref for Shard<E> {
    type Target = ShardContext<E>;

    fn deref(&self) -> &ShardContext<E> {
        &self.0.partitions.cx
    }
}

/// A call on its lane.
pub struct Call<E: NetEnv>(Box<Begin<E>>);
type Begin<E> = dyn FnOnce(Shard<E>, Answering<E, Call<E>, Erased>) -> BoxedLocal<()> + Send;
/// An answer on its lane. [`calls::Reply`] and [`calls::Awaited`] know its type.
type Erased = Box<dyn Any + Send>;

/// The mesh of this process.
pub type ShardMesh<E> = Mesh<E, Call<E>, Erased>;
/// One shard's lane ends.
pub type ShardEnds<E> = Ends<E, Call<E>, Erased>;

/// Partitions that wait to be looked at for an AlterPartition.
#[derive(Default)]
pub(crate) struct IsrChanges {
    /// Those of them that may have something for the controller.
    pub asks: RefCell<BTreeSet<TopicPartition>>,
    /// Rises when there are some.
    pub asking: Watch,
}

pub(crate) struct Inner<E: NetEnv> {
    partitions: Rc<Partitions<E>>,
    mesh: RefCell<Option<ShardMesh<E>>>,
    pub isr: IsrChanges,
    pub sessions: RefCell<Sessions>,
    /// The partitions that its connections watch between two Fetch requests.
    pub kept_slots: Cell<usize>,
    /// Clients' requests on their way to the controller.
    deciding: Semaphore,
    /// The memory that connections hold on this shard.
    pub budget: Budget,
    pub spare: Spare,
    mailboxes: mailbox::Mailboxes,
    on_image: fn(&Shard<E>, &Delta),
}

impl<E: NetEnv> Shard<E> {
    /// The partitions that it owns.
    pub fn partitions(&self) -> &Rc<Partitions<E>> {
        &self.0.partitions
    }

    /// A partition of this shard, if it is open.
    pub fn opened(&self, id: TopicPartition) -> Option<Partition<E>> {
        self.partitions().opened(id)
    }

    /// Runs `work` as a task of its own with the caller's tenant. It goes on if the caller stops waiting.
    pub(crate) async fn detached<T: 'static>(
        &self,
        work: impl AsyncFnOnce(&Shard<E>) -> T + 'static,
    ) -> T {
        let shard = self.clone();
        self.detach(async move { work(&shard).await }).await
    }

    pub(crate) fn mesh(&self) -> ShardMesh<E> {
        self.0.mesh.borrow().clone().expect("set when the shard was made")
    }
}
