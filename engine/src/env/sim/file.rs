//! Open files of the simulator.

use std::cell::{Cell, RefCell};
use std::future::Future;
use std::io;
use std::ops::{Deref, Range};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use nix::errno::Errno;

use super::disk::{Done, FileId, Op, SECTOR};
use super::executor::Group;
use super::node::{Node, nothing};
use super::{SimEnv, paced};
use crate::env::{
    BLOCK_ALIGN, BegunRead, Caching, Env, File, Gone, Open, Piece, Slice, Space, begin_read,
    noting_miss,
};

/// An open file on a [`super::SimDisk`]. Belongs to one life of its node: after a kill its
/// operations never complete.
pub struct SimFile {
    env: SimEnv,
    node: Node,
    life: Group,
    id: FileId,
    how: Open,
    is_direct: Cell<bool>,
}

impl SimFile {
    pub(super) fn new(env: SimEnv, id: FileId, how: Open) -> SimFile {
        let (node, life) = (env.0.node.clone(), env.0.life);
        SimFile { env, node, life, id, how, is_direct: Cell::new(how == Open::Direct) }
    }

    fn start(&self, op: Op) -> Doing {
        Doing::new(self.node.clone(), self.life, op)
    }

    fn at_once(&self, op: Op) -> io::Result<Done> {
        self.node.at_once(self.life, op)
    }

    /// Reads past the page cache, without giving way to syncs.
    async fn read_direct(&self, range: Range<u64>) -> io::Result<Slice> {
        let (pos, len) = (range.start, (range.end - range.start) as usize);
        match self.start(Op::Read { file: self.id, pos, len }).await? {
            Done::Bytes(bytes) => paced::as_direct(&bytes),
            other => unreachable!("a read ended as {other:?}"),
        }
    }

    fn assert_aligned(&self, bytes: &[u8], pos: u64) {
        let places = [pos as usize, bytes.len(), bytes.as_ptr().addr()];
        let is_aligned = places.iter().all(|place| place.is_multiple_of(BLOCK_ALIGN));
        assert!(is_aligned || !self.is_direct.get(), "{} bytes at {pos}", bytes.len());
    }

    /// Passes a change on, if the file is open for writing.
    fn change(&self, op: Op) -> io::Result<Op> {
        if self.how == Open::Read { Err(Errno::EBADF.into()) } else { Ok(op) }
    }
}

/// Changes that take no time, with which tests prepare their files.
impl SimFile {
    /// Writes `bytes` at `pos` into the page cache.
    pub fn put(&self, bytes: &[u8], pos: u64) -> io::Result<()> {
        let put = Op::Put { file: self.id, bytes: bytes.to_vec(), pos, unit: 1 };
        nothing(self.at_once(self.change(put)?))
    }

    /// Cuts or extends the file to exactly `len` bytes.
    pub fn truncate(&self, len: u64) -> io::Result<()> {
        nothing(self.at_once(self.change(Op::Truncate { file: self.id, len })?))
    }
}

impl Drop for SimFile {
    fn drop(&mut self) {
        self.node.close(self.life, self.id);
    }
}

impl File for SimFile {
    /// Completes late, out of order with other operations, and sometimes short. Like Linux, it never
    /// stops inside a sector.
    async fn write_some(&self, parts: Vec<Slice>, pos: u64) -> io::Result<(usize, Vec<Slice>)> {
        let mut bytes = parts.iter().map(|part| &**part).collect::<Vec<_>>().concat();
        parts.iter().for_each(|part| self.assert_aligned(part, pos));
        let unit = if self.is_direct.get() { BLOCK_ALIGN as u64 } else { SECTOR };
        if self.node.draw(8) == 0 {
            let end = (pos + 1 + self.node.draw(bytes.len().max(1) as u64)).next_multiple_of(unit);
            bytes.truncate((end - pos) as usize);
        }
        let len = bytes.len();
        let write = match self.is_direct.get() {
            true => Op::PutDirect { file: self.id, bytes, pos },
            false => Op::Put { file: self.id, bytes, pos, unit },
        };
        self.start(self.change(write)?).await?;
        Ok((len, parts))
    }

    async fn size(&self) -> io::Result<u64> {
        self.start(Op::Len { file: self.id }).await.map(length)
    }

    async fn resize(&self, len: u64) -> io::Result<()> {
        nothing(self.start(self.change(Op::Truncate { file: self.id, len })?).await)
    }

    async fn write_synced<B>(&self, bytes: B, pos: u64) -> io::Result<B>
    where
        B: Deref<Target = [u8]> + Send + 'static,
    {
        self.assert_aligned(&bytes, pos);
        let write = self.change(Op::Write { file: self.id, bytes: bytes.to_vec(), pos })?;
        self.start(write).await.map(|_| bytes)
    }

    async fn allocate(&self, pos: u64, len: u64) -> io::Result<()> {
        nothing(self.start(self.change(Op::Allocate { file: self.id, pos, len })?).await)
    }

    fn bypass_cache(&self) -> bool {
        self.is_direct.set(true);
        true
    }

    fn cached(&self, range: Range<u64>, _: &Gone) -> Option<Piece> {
        let (pos, len) = (range.start, (range.end - range.start) as usize);
        let is_cached = self.node.is_cached(self.id, &range);
        match is_cached.then(|| self.at_once(Op::Read { file: self.id, pos, len }))? {
            Ok(Done::Bytes(bytes)) if bytes.len() == len => Some(Piece::Memory(bytes.into())),
            _ => None,
        }
    }

    fn read_at(&self, pos: u64, len: usize) -> impl Future<Output = io::Result<Slice>> {
        assert!(!self.is_direct.get(), "a direct file is not read");
        // The bytes may or may not still be cached.
        let range = pos..pos + len as u64;
        let cached = self.node.is_cached(self.id, &range);
        async move {
            let read = Op::Read { file: self.id, pos, len };
            let read = if cached { self.at_once(read)? } else { self.start(read).await? };
            self.node.page_in(self.id, &range);
            match read {
                Done::Bytes(bytes) => Ok(bytes.into()),
                other => unreachable!("a read ended as {other:?}"),
            }
        }
    }

    async fn read_behind_writes(
        &self,
        pos: u64,
        len: usize,
        caching: Caching,
        on_miss: impl Fn(u64),
    ) -> io::Result<Slice> {
        let range = pos..pos + len as u64;
        if caching == Caching::Bypass && !self.node.is_cached(self.id, &range) {
            return Box::pin(self.read_direct(range)).await;
        }
        let pacer = paced::pacer(&self.env, len).filter(|_| !self.node.is_cached(self.id, &range));
        let Some(scheduler) = pacer else {
            return noting_miss(self.read_at(pos, len), || on_miss(pos)).await;
        };
        let read = async {
            let bytes = paced::read(&self.env, &scheduler, self.id, range.clone()).await?;
            if scheduler.reads_directly(self.env.now()) {
                return paced::as_direct(&bytes);
            }
            self.node.page_in(self.id, &range);
            Ok(bytes.into())
        };
        noting_miss(Box::pin(read), || on_miss(pos)).await
    }

    fn prefers_direct_reads(&self) -> bool {
        let scheduler = self.env.0.scheduler.borrow();
        scheduler.as_ref().is_some_and(|it| it.prefers_direct_reads(self.env.now()))
            && self.node.draw(2) == 0
    }

    fn begin_direct_read(&self, range: Range<u64>, caching: Caching) -> Option<BegunRead> {
        let scheduler = paced::pacer(&self.env, (range.end - range.start) as usize);
        if scheduler.is_none() && caching == Caching::Keep {
            return None;
        }
        // It may outlive this handle.
        let own = SimFile::new(self.env.clone(), self.node.reopen(self.life, self.id)?, Open::Read);
        Some(begin_read(&self.env, async move {
            let Some(scheduler) = scheduler else { return own.read_direct(range).await };
            paced::as_direct(&paced::read(&own.env, &scheduler, own.id, range).await?)
        }))
    }

    async fn read_uncached(&self, pos: u64, len: usize) -> io::Result<Slice> {
        self.node.evict(self.life, self.id);
        match self.start(Op::Read { file: self.id, pos, len }).await? {
            Done::Bytes(bytes) => Ok(bytes.into()),
            other => unreachable!("a read ended as {other:?}"),
        }
    }

    fn prefetch(&self, range: Range<u64>) {
        self.node.page_in(self.id, &range);
    }

    async fn evict(&self) {
        self.node.evict(self.life, self.id);
    }

    fn sync(&self) -> impl Future<Output = io::Result<()>> {
        // The sync covers the changes made before this call.
        let upto = self.node.next_change(self.life, self.id);
        let sync = self.start(Op::Sync { file: self.id, upto });
        async move { nothing(sync.await) }
    }

    fn space(&self) -> io::Result<Space> {
        Ok(self.node.disk().space())
    }
}

fn length(done: Done) -> u64 {
    let Done::Len(len) = done else { unreachable!("a length ended as {done:?}") };
    len
}

/// Holds an operation's result for its future, if that still waits.
#[derive(Default)]
pub(super) struct Slot {
    done: RefCell<Option<io::Result<Done>>>,
    waker: Cell<Option<Waker>>,
}

impl Slot {
    pub(super) fn fill(&self, done: io::Result<Done>) {
        *self.done.borrow_mut() = Some(done);
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }
}

/// An operation of the disk as a future: handed in at its first poll, on its way even if dropped.
pub(super) struct Doing {
    node: Node,
    life: Group,
    op: Option<Op>,
    slot: Rc<Slot>,
}

impl Doing {
    pub(super) fn new(node: Node, life: Group, op: Op) -> Doing {
        Doing { node, life, op: Some(op), slot: Rc::default() }
    }
}

impl Drop for Doing {
    fn drop(&mut self) {
        if let Some(Ok(Done::Opened(file))) = self.slot.done.take() {
            self.node.close(self.life, file);
        }
    }
}

impl Future for Doing {
    type Output = io::Result<Done>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<Done>> {
        if let Some(op) = self.op.take() {
            self.node.hand_in(self.life, op, self.slot.clone());
        }
        match self.slot.done.borrow_mut().take() {
            Some(done) => Poll::Ready(done),
            None => {
                self.slot.waker.set(Some(cx.waker().clone()));
                Poll::Pending
            }
        }
    }
}
