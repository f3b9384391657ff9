//! A whole request in memory. Crosses lanes: `Arc`-backed, so that a produce for another shard
//! moves a pointer.

use std::ops::{Deref, Range};
use std::sync::Arc;

use engine::env::Slice;
use security::zeroize::Zeroize;

use crate::transport::budget::{Held, LongRequest};

/// The bytes of one request, without its 4-byte length. Cloning shares them; they count as held
/// until the last clone is dropped.
#[derive(Clone)]
pub struct Frame {
    bytes: Slice,
    _held: Option<Arc<Held>>,
}

impl Frame {
    /// Overwrites a frame that held a secret, unless a clone of it exists.
    pub fn wipe(self) {
        if let Some(mut bytes) = self.bytes.into_buffer() {
            bytes.zeroize();
        }
    }

    /// The whole buffer that it lies in, unless a clone of it exists.
    pub(super) fn into_buffer(self) -> Option<Vec<u8>> {
        self.bytes.into_buffer()
    }

    /// Takes over a buffer whose request begins at `from`. `held` counts its memory, if given.
    pub fn new(bytes: Vec<u8>, from: usize, held: Option<Held>) -> Frame {
        assert!(from <= bytes.len());
        let request = from..bytes.len();
        Frame { bytes: Slice::from(bytes).part(request), _held: held.map(Arc::new) }
    }

    /// Keeps a permit for as long as this new frame's bytes count.
    pub(crate) fn keep(&mut self, permit: LongRequest) {
        if let Some(held) = self._held.as_mut().and_then(Arc::get_mut) {
            held.permit = Some(Box::new(permit));
        }
    }

    /// Other bytes of about the same length, which take over the count of its memory.
    pub(crate) fn replaced_by(&self, bytes: Vec<u8>) -> Frame {
        Frame { bytes: Slice::from(bytes), _held: self._held.clone() }
    }

    /// Its bytes as a shared buffer.
    pub fn buffer(&self) -> &Slice {
        &self.bytes
    }

    /// The position of `part`, which must be a slice of this frame.
    pub fn range_of(&self, part: &[u8]) -> Range<usize> {
        let start = part.as_ptr() as usize - self.as_ptr() as usize;
        assert!(start + part.len() <= self.len(), "the slice is of this frame");
        start..start + part.len()
    }
}

impl Deref for Frame {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        &self.bytes
    }
}
