//! The memory that waits for one device on one shard: the journal's frames, the buffers of
//! batches that their segments do not have yet, and bulk in the page cache whose flush is due.
//! Writers wait while it is above its limit.

use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};
use std::sync::Arc;

use crate::env::Slice;
use crate::wait::Watch;

/// The count, in bytes.
#[derive(Default)]
pub(crate) struct Backlog {
    bytes: Cell<usize>,
    /// Rises when the bytes decrease.
    pub drained: Watch,
    /// Rises when all logs should write what they have deferred.
    pub pressure: Watch,
    /// The batches of one request come in a row, and share the charge for its buffer.
    latest: RefCell<Weak<Charge>>,
}

/// A buffer that counts until this is dropped.
pub(crate) struct Charge {
    backlog: Rc<Backlog>,
    buffer: Arc<Vec<u8>>,
}

/// About the memory that keeping a buffer takes besides its bytes.
const OVERHEAD_BYTES: usize = 256;

impl Backlog {
    pub fn bytes(&self) -> usize {
        self.bytes.get()
    }

    pub fn add(&self, bytes: usize) {
        self.bytes.update(|before| before + bytes);
    }

    pub fn remove(&self, bytes: usize) {
        self.bytes.update(|before| before - bytes);
        self.drained.raise(self.drained.value() + 1);
    }

    /// Counts the whole buffer that `slice` keeps alive.
    pub fn charge(self: &Rc<Self>, slice: &Slice) -> Rc<Charge> {
        let latest = self.latest.borrow().upgrade();
        latest.filter(|it| Arc::ptr_eq(&it.buffer, slice.buffer())).unwrap_or_else(|| {
            let charge = Rc::new(Charge { backlog: self.clone(), buffer: slice.buffer().clone() });
            self.add(charge.bytes());
            self.latest.replace(Rc::downgrade(&charge));
            charge
        })
    }
}

impl Charge {
    fn bytes(&self) -> usize {
        self.buffer.capacity() + OVERHEAD_BYTES
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.backlog.remove(self.bytes());
    }
}

#[test]
fn a_buffer_counts_once_and_until_its_last_batch_is_dropped() {
    let (backlog, request) = (Rc::<Backlog>::default(), Slice::from(vec![0; 10_000]));
    let first = backlog.charge(&request.part(0..10));
    let second = backlog.charge(&request.part(10..20));
    drop(first);
    assert_eq!(backlog.bytes(), 10_000 + OVERHEAD_BYTES);
    drop(second);
    assert_eq!(backlog.bytes(), 0);
}
