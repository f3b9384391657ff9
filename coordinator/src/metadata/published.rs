//! This node's committed metadata: the result of the quorum's entries, and the newest image.

use std::cell::{Cell, RefCell};
use std::sync::Arc;

use engine::ids::{BrokerId, Offset};
use engine::wait::{Closed, Watch};

use crate::cluster::{Cluster, Record};
use crate::controller::Controller;
use crate::image::Image;
use crate::machine::{Machine, Stored};
use crate::quorum::{LazySnapshot, Memory};
use crate::records::snapshot;

/// Every entry that is committed, applied; nothing else.
pub(super) struct Published {
    cluster: RefCell<Cluster>,
    /// Exclusive end of what was applied.
    end: Cell<Offset>,
    controller: Cell<Option<BrokerId>>,
    newest: RefCell<Arc<Image>>,
    /// The newest image's offset; closed when there will be none any more.
    offset: Watch,
    /// Why the quorum stopped unexpectedly on this node.
    failure: RefCell<Option<String>>,
    /// Describes committed data that this release cannot read.
    unreadable: RefCell<Option<String>>,
    /// Raised to 1 by that.
    failed: Watch,
}

impl Published {
    pub(super) fn new(controller: Option<BrokerId>) -> Published {
        Published {
            cluster: RefCell::default(),
            end: Cell::new(Offset::ZERO),
            controller: Cell::new(controller),
            newest: RefCell::new(Arc::new(Image::empty())),
            offset: Watch::new(0),
            failure: RefCell::default(),
            unreadable: RefCell::default(),
            failed: Watch::new(0),
        }
    }

    /// The committed state and its exclusive end offset.
    pub(super) fn committed(&self) -> (Cluster, Offset) {
        (self.cluster.borrow().clone(), self.end.get())
    }

    pub(super) fn image(&self) -> Arc<Image> {
        self.newest.borrow().clone()
    }

    pub(super) async fn reach(&self, offset: Offset) -> Result<(), Closed> {
        self.offset.reach(offset.value()).await
    }

    pub(super) fn close(&self) {
        self.offset.close();
    }

    /// Records that the quorum stopped unexpectedly on this node.
    pub(super) fn fail(&self, why: String) {
        self.failure.borrow_mut().get_or_insert(why);
        self.failed.raise(1);
    }

    pub(super) async fn failure(&self) -> String {
        // This watch is never closed.
        let _ = self.failed.reach(1).await;
        self.failure.borrow().clone().unwrap_or_default()
    }

    /// Describes the committed data that this release cannot read, if that stopped the quorum here.
    pub(super) fn unreadable(&self) -> Option<String> {
        self.unreadable.borrow().clone()
    }

    fn cannot_read(&self, error: impl std::fmt::Display) -> String {
        *self.unreadable.borrow_mut() = Some(error.to_string());
        error.to_string()
    }

    /// From now on images name this node's controller as the active one.
    pub(super) fn set_controller(&self, controller: Option<BrokerId>) {
        if self.controller.replace(controller) != controller {
            let mut image = Image::clone(&self.image());
            image.set_controller(controller);
            *self.newest.borrow_mut() = Arc::new(image);
        }
    }

    fn publish(&self, end: Offset) {
        self.end.set(end);
        let image = Image::new(self.cluster.borrow().clone(), end, self.controller.get());
        *self.newest.borrow_mut() = Arc::new(image);
        self.offset.raise(end.value());
    }
}

impl Memory for Published {
    fn apply(&self, at: Offset, records: &[Vec<u8>]) -> Result<(), String> {
        assert_eq!(at, self.end.get(), "entries come in order");
        // All or none: decode every record before applying the first.
        let load = |value: &Vec<u8>| Record::load(None, Some(value));
        let records: Result<Vec<Record>, _> = records.iter().map(load).collect();
        let records = records.map_err(|error| self.cannot_read(error))?;
        let mut cluster = self.cluster.borrow_mut();
        for record in &records {
            Controller::apply(&mut cluster, at, record);
        }
        drop(cluster);
        self.publish(at.plus(1));
        Ok(())
    }

    fn snapshot(&self) -> LazySnapshot {
        let (cluster, end) = self.committed();
        Box::new(move || snapshot::encode(&cluster, end))
    }

    fn sendable_snapshot(&self) -> Option<Box<dyn FnOnce() -> Vec<u8> + Send>> {
        let (cluster, end) = self.committed();
        Some(Box::new(move || snapshot::encode(&cluster, end)))
    }

    fn restore(&self, bytes: &[u8], end: Offset) -> Result<(), String> {
        let (cluster, at) = snapshot::decode(bytes).map_err(|error| self.cannot_read(error))?;
        if at != end {
            return Err(format!("a snapshot of everything below {at} says it is of {end}"));
        }
        *self.cluster.borrow_mut() = cluster;
        self.publish(end);
        Ok(())
    }
}
