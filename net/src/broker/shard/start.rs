//! Builds a shard from its layers, and connects it to the others.

use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};
use std::sync::Arc;

use coordinator::image::delta::Delta;
use engine::ids::TopicPartition;
use engine::wait::Semaphore;
use replication::Partition;

use crate::broker::admission::fetch_session::Sessions;
use crate::broker::context::ShardContext;
use crate::broker::options::Options;
use crate::broker::partitions::Partitions;
use crate::broker::shard::mailbox::Mailboxes;
use crate::broker::shard::mesh::Mesh;
use crate::broker::shard::{Call, Inner, IsrChanges, Shard, ShardEnds};
use crate::env::NetEnv;
use crate::transport::budget::Budget;
use crate::transport::inbox::Spare;

/// Most requests of one shard's clients that wait for the controller. Each needs a connection there, and the
/// controller must keep some for heartbeats.
const DECIDING_MAX: u64 = 8;

impl<E: NetEnv> Shard<E> {
    /// A shard of `count`, without an image of the cluster yet. It calls `on_image` with each change of the image,
    /// and `on_role` when an open partition has been given its role.
    pub fn new(
        env: &E,
        (index, count): (usize, usize),
        options: Arc<Options>,
        ends: ShardEnds<E>,
        on_image: fn(&Shard<E>, &Delta),
        on_role: fn(&Shard<E>, TopicPartition, &Partition<E>),
    ) -> Shard<E> {
        let sessions =
            Sessions::new(options.fetch_sessions_max).within(options.sizing.fetch_sessions_bytes());
        let budget = Budget::new(options.broker.shard_queued_bytes_max);
        let cx = Rc::new(ShardContext::new(env, index, count, options));
        let shard = Shard(Rc::new_cyclic(|shard: &Weak<Inner<E>>| {
            let shard = shard.clone();
            let on_role = move |id, partition: &Partition<E>| {
                if let Some(shard) = shard.upgrade() {
                    on_role(&Shard(shard), id, partition);
                }
            };
            Inner {
                partitions: Rc::new(Partitions::new(cx, Box::new(on_role))),
                mesh: RefCell::new(None),
                isr: IsrChanges::default(),
                sessions: sessions.into(),
                kept_slots: Cell::new(0),
                deciding: Semaphore::new(DECIDING_MAX),
                budget,
                spare: Spare::default(),
                mailboxes: Mailboxes::default(),
                on_image,
            }
        }));
        let serving = shard.clone();
        let serve = move |_, Call(begin), answering| {
            serving.catch_up();
            begin(serving.clone(), answering)
        };
        shard.0.mesh.replace(Some(Mesh::start(env, ends, serve)));
        if index != 0 {
            shard.control_through_first();
        }
        shard
    }

    /// Sends this shard's requests for the controller to shard 0, which has the way there.
    fn control_through_first(&self) {
        let shard = Rc::downgrade(&self.0);
        self.set_control(Box::new(move |request| {
            let shard = shard.upgrade().map(Shard);
            let ask = async move |first: &Shard<E>| first.control(request).await;
            Box::pin(async move { shard?.call(0, ask).answer().await })
        }));
    }
}
