//! Open files. Writes, flushes and cold reads go through the shard's ring, or without
//! one to the threads of their [`Device`]. The shard itself only copies cached bytes. While the device syncs,
//! long reads of old records run on those threads, at the pace of its [scheduler](crate::iosched).

use std::cell::{Cell, RefCell};
use std::fs::File;
use std::io;
use std::ops::{Deref, Range};
use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock, Mutex, PoisonError, Weak};
use std::time::Duration;

use futures_lite::future::or;
use nix::libc;

use super::device::Device;
use super::direct::DirectRead;
use super::paced::Pacer;
use super::{RealEnv, paced, space_of, syscalls};
use crate::env::descriptor::Descriptor;
use crate::env::memory::Pages;
use crate::env::read_buffer::ReadBuffer;
use crate::env::{
    self, BLOCK_ALIGN, BegunRead, Caching, Env, Gone, LONG_READ_BYTES, Open, Piece, Region, Slice,
    Space, begin_read,
};
use crate::histogram::Histogram;
use crate::time::Instant;
use crate::wait::SemaphorePermit;

/// The kernel runs a ring's writes one at a time for each of 64 hashes of the inode, so a write can
/// be stuck behind one to another, stalled device. After this time it is taken back and given to a thread.
const QUEUED_MAX: Duration = Duration::from_millis(50);
/// The file's writes then avoid the ring for this long.
const DETOUR: Duration = Duration::from_secs(5);

/// A direct write sleeps in its submitter while the device's queue is full, so a worker submits it. That costs a
/// fifth of a request's CPU time. A shard with one device therefore submits a synced write itself if the previous
/// one began within this time and has completed: the queue has just had room.
const INLINE_WITHIN: Duration = Duration::from_millis(20);
/// After such a write it also submits one other of up to so many bytes, if no further one is in flight.
const INLINE_BYTES_MAX: usize = 512 << 10;

/// Write-backs that a shard starts on a device at a time. Further bytes wait for the next step.
const WRITE_BACKS_MAX: usize = 2;

/// Ranges that a shard reads ahead on a device at a time. Further ones are left to their readers.
const PREFETCHES_MAX: usize = 2;

/// The read-ahead of a reader with long reads. They do not need it while they bypass the page cache.
const LONG_PREFETCH_BYTES: u64 = 4 * LONG_READ_BYTES as u64;

/// Closed files of a shard whose descriptors responses still hold. At so many, reads are copied instead.
const PINNED_MAX: usize = 128;

/// The counters of all files of this process.
pub static DEVICES: LazyLock<Devices> = LazyLock::new(Devices::default);

/// The work that has reached a device.
#[derive(Debug, Default)]
pub struct Devices {
    /// The times of flushes. No thread holds the lock during a system call.
    pub flushes: Mutex<Histogram>,
    /// Reads that missed the page cache.
    pub misses: AtomicU64,
    /// The bytes that those reads waited for.
    pub missed_bytes: AtomicU64,
    /// Reads, writes and flushes that failed, also for lack of space.
    pub errors: AtomicU64,
}

fn counted(error: impl Into<io::Error>) -> io::Error {
    DEVICES.errors.fetch_add(1, Ordering::Relaxed);
    error.into()
}

/// Whether the ring has given an operation back, as it does when the kernel cannot start a worker.
pub(super) fn has_not_run(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::ECANCELED | libc::EINTR | libc::EAGAIN))
}

fn count_miss(bytes: usize) {
    DEVICES.misses.fetch_add(u64::from(bytes > 0), Ordering::Relaxed);
    DEVICES.missed_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
}

thread_local! {
    static PINNED: RefCell<Vec<Weak<Descriptor>>> = RefCell::default();
}

/// Forgets the descriptors that have been closed, and counts the others.
fn count_open(pinned: &mut Vec<Weak<Descriptor>>) -> usize {
    pinned.retain(|file| file.strong_count() > 0);
    pinned.len()
}

/// An open file. One descriptor.
pub struct RealFile {
    env: RealEnv,
    device: Rc<Device>,
    file: Arc<Descriptor>,
    /// Start and end of the newest bytes that are not on their way to the device yet.
    waiting: Cell<(u64, u64)>,
    /// See [`DETOUR`].
    detour_until: Cell<Option<Instant>>,
    is_direct: Cell<bool>,
    /// See [`INLINE_WITHIN`].
    inline_until: Cell<Instant>,
}

impl RealFile {
    pub(super) fn new(env: &RealEnv, device: Rc<Device>, file: File, how: Open) -> RealFile {
        let is_direct = Cell::new(how == Open::Direct && syscalls::bypass_cache(&file));
        let file = Arc::new(Descriptor::new(file, device.threads.clone()));
        RealFile {
            env: env.clone(),
            device,
            file,
            waiting: Cell::default(),
            detour_until: Cell::default(),
            is_direct,
            inline_until: Cell::new(Instant::ZERO),
        }
    }

    /// Present while long reads have to give way to syncs.
    fn pacer(&self) -> Option<Pacer> {
        let scheduler = self.device.pacer(self.env.now())?;
        Some(Pacer { scheduler, origin: self.env.0.startup.origin })
    }

    /// Whether the page cache has all of a range.
    fn is_cached(&self, range: &Range<u64>) -> bool {
        match self.device.is_local() {
            true => syscalls::is_cached_locally(&self.file, range),
            false => syscalls::is_cached(&self.file, range),
        }
    }

    /// Runs a call that may wait for the device on one of its threads.
    async fn spawn_blocking<T: Send + 'static>(
        &self,
        call: impl FnOnce(&File) -> T + Send + 'static,
    ) -> T {
        let file = self.file.clone();
        self.device.threads.run(move || call(&file)).await
    }

    /// One write, which may be short. Gives the parts back.
    async fn write_once<B: Deref<Target = [u8]> + Send + 'static>(
        &self,
        mut parts: Vec<B>,
        skip: usize,
        pos: u64,
        flags: libc::c_int,
        mut permit: Option<SemaphorePermit>,
    ) -> io::Result<(usize, Vec<B>)> {
        let env = &self.env;
        let now = env.now();
        let is_detoured = self.detour_until.get().is_some_and(|until| now < until);
        if let Some(ring) = env.ring().filter(|_| !is_detoured) {
            let has_neighbours = env.0.volumes.borrow().len() > 1;
            let is_synced = flags == libc::RWF_DSYNC;
            let has_had_room = match is_synced {
                true => now < self.inline_until.replace(now.after(INLINE_WITHIN)),
                false => {
                    let len: usize = parts.iter().map(|part| part.len()).sum();
                    self.is_direct.get() && len <= INLINE_BYTES_MAX && self.device.take_room(now)
                }
            };
            let may_sleep = self.is_direct.get() && (has_neighbours || !has_had_room);
            let target = (self.file.clone(), permit.take());
            let mut op = ring.write(target, parts, skip, pos, flags, may_sleep);
            let overdue = async {
                if !has_neighbours {
                    std::future::pending::<()>().await;
                }
                env.sleep_until(env.now().after(QUEUED_MAX)).await;
                None
            };
            let written;
            (written, (parts, (_, permit), _)) =
                match or(async { Some((&mut op).await) }, overdue).await {
                    Some(done) => done,
                    None => {
                        op.cancel();
                        op.await
                    }
                };
            if is_synced && has_had_room {
                self.device.room_until.set(now.after(INLINE_WITHIN));
            }
            if !written.as_ref().is_err_and(has_not_run) {
                return Ok((written?, parts));
            }
            self.detour_until.set(Some(env.now().after(DETOUR)));
        }
        let write =
            move |file: &File| Ok((syscalls::write(file, &parts, skip, pos, flags)?, parts));
        let written = self.spawn_blocking(write).await;
        drop(permit);
        written
    }

    fn on_written(&self, range: Range<u64>) {
        let (from, to) = self.waiting.get();
        self.waiting.set((if to == range.start { from } else { range.start }, range.end));
    }

    async fn read_buffered(
        &self,
        pos: u64,
        len: usize,
        on_miss: impl Fn(u64),
    ) -> io::Result<Slice> {
        let mut bytes = Vec::with_capacity(len);
        syscalls::read_cached(&self.file, &mut bytes, len, pos).map_err(counted)?;
        if bytes.len() < len {
            let cached_end = pos + bytes.len() as u64;
            on_miss(cached_end);
            // Boxed: every read would carry its memory otherwise.
            let read = Box::pin(self.read_cold(bytes, pos, len)).await;
            on_miss(cached_end);
            bytes = read.map_err(counted)?;
        }
        Ok(bytes.into())
    }

    /// Fills `bytes` up to `len`, or to the end of the file, from the device.
    async fn read_cold(&self, mut bytes: Vec<u8>, pos: u64, len: usize) -> io::Result<Vec<u8>> {
        let cached = bytes.len();
        while bytes.len() < len {
            let have = bytes.len();
            let at = pos + have as u64;
            let permit = self.device.reads.take(self.env.now()).await;
            let mut read = Err(io::Error::from_raw_os_error(libc::ECANCELED));
            let mut permit = Some(permit);
            if let Some(ring) = self.env.ring() {
                (read, bytes) =
                    ring.read((self.file.clone(), permit.take()), bytes, len - have, at).await;
            }
            bytes = match read {
                Ok(()) => bytes,
                Err(error) if has_not_run(&error) => {
                    self.spawn_blocking(move |file| {
                        syscalls::read(file, &mut bytes, len - have, at, 0).map(|()| bytes)
                    })
                    .await?
                }
                Err(error) => return Err(error),
            };
            drop(permit);
            if bytes.len() == have {
                break;
            }
        }
        count_miss(bytes.len() - cached);
        Ok(bytes)
    }

    /// Reads past the page cache, unless that has the range or the file system refuses.
    async fn read_direct(&self, range: Range<u64>) -> io::Result<Option<Slice>> {
        if range.is_empty() || self.is_cached(&range) {
            return Ok(None);
        }
        let permit = self.device.reads.take(self.env.now()).await;
        let len = (range.end - range.start) as usize;
        let buffer = ReadBuffer::new(paced::blocks(range.start, len))?;
        let Some(read) = DirectRead::new(&self.env, &self.device, &self.file, range, buffer) else {
            return Ok(None);
        };
        count_miss(len);
        read.run(Some(permit)).await.map(Some).map_err(counted)
    }

    /// Reads and copies on a thread, so that the shard stays free for writes.
    async fn read_paced(
        &self,
        pacer: Pacer,
        pos: u64,
        len: usize,
        on_miss: impl Fn(),
    ) -> io::Result<Slice> {
        let _permit = self.device.reads.take(self.env.now()).await;
        let is_miss = !self.is_cached(&(pos..pos + len as u64));
        if is_miss {
            on_miss();
        }
        let read =
            self.spawn_blocking(move |file| paced::read((file, &pacer), (pos, len), is_miss)).await;
        if is_miss {
            on_miss();
            count_miss(len);
        }
        read.map_err(counted)
    }

    async fn flush(&self, permit: Option<SemaphorePermit>) -> io::Result<()> {
        let begun = self.env.now();
        self.waiting.update(|(_, end)| (end, end));
        let flushed = match self.env.ring() {
            Some(ring) => match ring.sync((self.file.clone(), permit)).await {
                Err(error) if has_not_run(&error) => self.spawn_blocking(File::sync_data).await,
                flushed => flushed,
            },
            None => self.spawn_blocking(File::sync_data).await,
        };
        if let Err(error) = flushed {
            return Err(self.on_lost_write(error).await);
        }
        let took = self.env.now().since(begun);
        DEVICES.flushes.lock().unwrap_or_else(PoisonError::into_inner).note(took);
        Ok(())
    }

    async fn on_lost_write(&self, error: io::Error) -> io::Error {
        self.spawn_blocking(syscalls::evict).await;
        counted(error)
    }
}

impl Drop for RealFile {
    fn drop(&mut self) {
        self.device.reopened.forget(&self.file);
        if Arc::strong_count(&self.file) > 1 {
            // It fails only while the thread ends.
            let _ = PINNED.try_with(|pinned| {
                count_open(&mut pinned.borrow_mut());
                pinned.borrow_mut().push(Arc::downgrade(&self.file));
            });
        }
    }
}

impl env::File for RealFile {
    async fn close_removed(self) {
        let (device, file, now) = (self.device.clone(), self.file.clone(), self.env.now());
        drop(self);
        device.run(now, move || Arc::into_inner(file).map(Descriptor::close)).await;
    }

    async fn write_some(&self, parts: Vec<Slice>, pos: u64) -> io::Result<(usize, Vec<Slice>)> {
        let permit = self.device.writes.take(self.env.now()).await;
        let _counted = self.is_direct.get().then(|| self.device.writing.clone());
        let (written, parts) =
            self.write_once(parts, 0, pos, 0, Some(permit)).await.map_err(counted)?;
        self.on_written(pos..pos + written as u64);
        Ok((written, parts))
    }

    async fn write_synced<B>(&self, bytes: B, pos: u64) -> io::Result<B>
    where
        B: Deref<Target = [u8]> + Send + 'static,
    {
        let (mut parts, mut done) = (vec![bytes], 0);
        // A short write goes on, so that its reason comes out.
        while done < parts[0].len() {
            match self.write_once(parts, done, pos + done as u64, libc::RWF_DSYNC, None).await {
                Ok((0, _)) => return Err(io::ErrorKind::WriteZero.into()),
                Ok((written, back)) => (done, parts) = (done + written, back),
                Err(error) => return Err(self.on_lost_write(error).await),
            }
        }
        Ok(parts.remove(0))
    }

    async fn allocate(&self, pos: u64, len: u64) -> io::Result<()> {
        self.spawn_blocking(move |file| syscalls::allocate(file, pos, len)).await
    }

    fn cached(&self, range: Range<u64>, gone: &Gone) -> Option<Piece> {
        (PINNED.with_borrow_mut(count_open) < PINNED_MAX && self.is_cached(&range))
            .then(|| Piece::File(Region { file: self.file.clone(), gone: gone.clone(), range }))
    }

    fn bypass_cache(&self) -> bool {
        self.is_direct.set(syscalls::bypass_cache(&self.file));
        self.is_direct.get()
    }

    async fn read_uncached(&self, pos: u64, len: usize) -> io::Result<Slice> {
        let skip = pos as usize % BLOCK_ALIGN;
        let (mut pages, is_direct) = (Pages::new(skip + len)?, self.is_direct.get());
        let pacer = self.pacer();
        let read = move |file: &File| {
            let _turn = pacer.as_ref().map(|it| it.wait_for_turn(len as u64));
            if !is_direct {
                syscalls::evict_range(file, pos - skip as u64, pages.len());
            }
            syscalls::read_blocks(file, &mut pages, pos - skip as u64).map(|read| (pages, read))
        };
        let _permit = self.device.reads.take(self.env.now()).await;
        let (pages, read) = self.spawn_blocking(read).await.map_err(counted)?;
        Ok(Slice::from(pages).part(skip.min(read)..read.min(skip + len)))
    }

    async fn evict(&self) {
        self.spawn_blocking(syscalls::evict).await;
    }

    async fn await_stale_writes(&self) {
        self.spawn_blocking(syscalls::await_direct_writes).await;
    }

    fn disable_read_ahead(&self) {
        syscalls::disable_read_ahead(&self.file);
    }

    fn prefetch(&self, range: Range<u64>) {
        if range.is_empty() || Arc::strong_count(&self.device.prefetches) > PREFETCHES_MAX {
            return;
        }
        let (file, counted) = (self.file.clone(), self.device.prefetches.clone());
        let pacer = self.pacer();
        let is_long = range.end - range.start >= LONG_PREFETCH_BYTES;
        match self.env.ring().filter(|_| pacer.is_none()) {
            _ if is_long && pacer.as_ref().is_some_and(|it| it.reads_directly()) => {}
            Some(ring) => ring.prefetch(file, range, counted),
            None => self.device.threads.spawn(move || {
                match pacer {
                    Some(pacer) => paced::load(&file, &pacer, range),
                    None => syscalls::prefetch(&file, range),
                }
                drop(counted);
            }),
        }
    }

    fn try_lock(&self) -> bool {
        // A file system without locks protects nothing, and must not refuse a start.
        !matches!(self.file.try_lock(), Err(std::fs::TryLockError::WouldBlock))
    }

    fn begin_write_back(&self, step_bytes: u64) {
        let (from, end) = self.waiting.get();
        // Whole steps only: the next write goes into the last page, and must not find it locked.
        let to = end - end % step_bytes;
        if to <= from || Arc::strong_count(&self.device.write_backs) > WRITE_BACKS_MAX {
            return;
        }
        self.waiting.set((to, end));
        let file = self.file.clone();
        let counted = self.device.write_backs.clone();
        match self.env.ring() {
            Some(ring) => ring.begin_write_back(file, from..to, counted),
            None => self.device.threads.spawn(move || {
                syscalls::begin_write_back(&file, from..to);
                drop(counted);
            }),
        }
    }

    fn space(&self) -> io::Result<Space> {
        self.device
            .space()
            .unwrap_or_else(|| Ok(space_of(&nix::sys::statvfs::fstatvfs(&**self.file)?)))
    }

    async fn read_at(&self, pos: u64, len: usize) -> io::Result<Slice> {
        self.read_buffered(pos, len, |_| {}).await
    }

    async fn read_behind_writes(
        &self,
        pos: u64,
        len: usize,
        caching: Caching,
        on_miss: impl Fn(u64),
    ) -> io::Result<Slice> {
        if let Some(pacer) = (len >= LONG_READ_BYTES).then(|| self.pacer()).flatten() {
            return Box::pin(self.read_paced(pacer, pos, len, || on_miss(pos))).await;
        }
        if caching == Caching::Bypass
            && let Some(read) = Box::pin(self.read_direct(pos..pos + len as u64)).await?
        {
            return Ok(read);
        }
        self.read_buffered(pos, len, on_miss).await
    }

    fn prefers_direct_reads(&self) -> bool {
        let scheduler = self.device.scheduler.borrow();
        self.device.is_local()
            && scheduler.as_ref().is_some_and(|it| it.prefers_direct_reads(self.env.now()))
    }

    fn begin_direct_read(&self, range: Range<u64>, caching: Caching) -> Option<BegunRead> {
        let (pos, len, pacer) = (range.start, (range.end - range.start) as usize, self.pacer());
        let bypasses = match &pacer {
            Some(pacer) => pacer.reads_directly(),
            None => caching == Caching::Bypass,
        };
        if !bypasses || self.is_cached(&range) {
            return None;
        }
        // It takes no permit, which it would hold until its reader comes. The pool bounds these reads.
        let (pages, file) = (ReadBuffer::pooled(paced::blocks(pos, len))?, self.file.clone());
        let Some(pacer) = pacer else {
            let read = DirectRead::new(&self.env, &self.device, &file, range, pages)?;
            count_miss(len);
            return Some(begin_read(&self.env, read.run(None)));
        };
        let read = self.device.threads.start(move || {
            let direct = paced::reopen_direct(&file).ok_or(io::ErrorKind::Unsupported)?;
            count_miss(len);
            paced::read_direct(&direct, &pacer, pages, pos, len)
        });
        Some(Box::pin(read))
    }

    async fn sync(&self) -> io::Result<()> {
        self.flush(Some(self.device.flushes.take(self.env.now()).await)).await
    }

    async fn sync_first(&self) -> io::Result<()> {
        self.flush(None).await
    }

    async fn size(&self) -> io::Result<u64> {
        if self.device.is_local() {
            return Ok(self.file.metadata()?.len());
        }
        let file = self.file.clone();
        self.device.run(self.env.now(), move || Ok(file.metadata()?.len())).await
    }

    async fn resize(&self, len: u64) -> io::Result<()> {
        let file = self.file.clone();
        self.device.run(self.env.now(), move || file.set_len(len)).await
    }
}

#[test]
fn responses_keep_only_so_many_closed_files_open() {
    use env::File;
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("file");
    std::fs::write(&path, [1]).expect("it is written");
    let body = async |env: RealEnv| {
        let open = || {
            let file = std::fs::File::open(&path).expect("it opens");
            RealFile::new(&env, env.device_of(&path), file, Open::Read)
        };
        let some = || {
            Vec::from_iter(
                (0..2 * PINNED_MAX).filter_map(|_| open().cached(0..1, &Gone::default())),
            )
        };
        assert_eq!(some().len(), PINNED_MAX);
        assert_eq!(some().len(), PINNED_MAX, "responses that were sent hold nothing");
    };
    super::run(super::Runtime::Epoll, body).expect("it runs");
}
