//! Files in the page cache: plain system calls on the shard's own thread, which copy memory and no
//! more. What may wait for a device goes to one of the shard's blocking threads: a ring would do the
//! same with buffered files (ext4 hands each operation to a worker thread of the kernel).

use std::cell::Cell;
use std::fs::{File, OpenOptions};
use std::io;
use std::marker::PhantomData;
use std::ops::Deref;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use nix::errno::Errno;
use nix::libc;

use super::calls::Apart;
use super::{Open, Paged};
use crate::wait::Turns;

/// So many bytes that were put one behind the other begin their way to the device. What a sync finds
/// all at once, it writes in one go, and every other write waits behind that: 16 MiB kept the journal
/// waiting for 35 ms.
const WRITE_BACK_BYTES: u64 = 256 << 10;

/// Files that a shard flushes at the same time. The journal, for which producers wait, shares the blocking
/// threads with them.
const FLUSHES_MAX: usize = 2;

#[derive(Default)]
struct Flushes {
    lanes: [Turns; FLUSHES_MAX],
    /// The lane of the next flush.
    next: Cell<usize>,
}

thread_local! {
    static FLUSHES: Rc<Flushes> = Rc::default();
    /// Whether this shard begins to write something back. One such call at a time: where the device is
    /// slow it waits, and the journal needs the other blocking threads.
    static WRITES_BACK: Arc<AtomicBool> = Arc::default();
}

/// An open file in the page cache. One descriptor.
pub struct PagedFile<A> {
    file: Arc<File>,
    /// Start and end of the newest bytes that are not on their way to the device yet.
    waiting: Cell<(u64, u64)>,
    apart: PhantomData<A>,
}

/// The bytes that a read returned; a clone is a pointer.
#[derive(Clone)]
pub struct PagedRead(Rc<Vec<u8>>);

impl Deref for PagedRead {
    type Target = [u8];
    fn deref(&self) -> &[u8] {
        &self.0
    }
}

impl<A: Apart> PagedFile<A> {
    pub(super) fn open(path: &Path, how: Open) -> io::Result<PagedFile<A>> {
        let mut options = OpenOptions::new();
        options.read(true).write(how != Open::Read).create_new(how == Open::Create);
        let file = Arc::new(options.open(path)?);
        Ok(PagedFile { file, waiting: Cell::default(), apart: PhantomData })
    }

    /// Does what may wait for the device on a blocking thread.
    async fn apart<T: Send + 'static>(&self, call: impl FnOnce(&File) -> T + Send + 'static) -> T {
        let file = self.file.clone();
        A::apart(move || call(&file)).await
    }
}

impl<A: Apart> Paged for PagedFile<A> {
    type Read = PagedRead;

    fn put(&self, bytes: &[u8], pos: u64) -> io::Result<()> {
        self.file.write_all_at(bytes, pos)?;
        let (from, to) = match self.waiting.get() {
            (from, to) if to == pos => (from, to + bytes.len() as u64),
            _ => (pos, pos + bytes.len() as u64),
        };
        self.waiting.set((from, to));
        Ok(())
    }

    fn begin_write_back(&self) {
        let (from, to) = self.waiting.get();
        if to - from >= WRITE_BACK_BYTES {
            let busy = WRITES_BACK.with(Arc::clone);
            if !busy.swap(true, Ordering::AcqRel) {
                self.waiting.set((to, to));
                let file = self.file.clone();
                A::begin(move || {
                    write_back(&file, from, to - from);
                    busy.store(false, Ordering::Release);
                });
            }
        }
    }

    async fn read_at(&self, pos: u64, len: usize) -> io::Result<PagedRead> {
        let mut bytes = Vec::with_capacity(len);
        if read_cached(&self.file, pos, &mut bytes, len)? < len {
            // The rest is on the device, or behind the end.
            let rest = move |file: &File| {
                let have = bytes.len();
                bytes.resize(len, 0);
                let read = read_full(file, &mut bytes[have..], pos + have as u64)?;
                bytes.truncate(have + read);
                io::Result::Ok(bytes)
            };
            bytes = self.apart(rest).await?;
        }
        Ok(PagedRead(Rc::new(bytes)))
    }

    async fn sync(&self) -> io::Result<()> {
        let flushes = FLUSHES.with(Rc::clone);
        let lane = flushes.next.get();
        flushes.next.set((lane + 1) % FLUSHES_MAX);
        let _turn = flushes.lanes[lane].take().await;
        self.apart(File::sync_data).await
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn truncate(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }
}

/// Begins to write what the page cache has of a range. An error is found by the next sync.
#[allow(unsafe_code)]
fn write_back(file: &File, from: u64, len: u64) {
    let range = (libc::off64_t::try_from(from), libc::off64_t::try_from(len));
    let (Ok(from), Ok(len)) = range else { return };
    // SAFETY: no memory is involved.
    unsafe { libc::sync_file_range(file.as_raw_fd(), from, len, libc::SYNC_FILE_RANGE_WRITE) };
}

/// Reads up to `len` bytes that need no device into `bytes`, which has room for them; says how many.
#[allow(unsafe_code)]
fn read_cached(file: &File, pos: u64, bytes: &mut Vec<u8>, len: usize) -> io::Result<usize> {
    if len == 0 {
        return Ok(0);
    }
    let room = &mut bytes.spare_capacity_mut()[..len];
    let part = libc::iovec { iov_base: room.as_mut_ptr().cast(), iov_len: len };
    let pos = libc::off_t::try_from(pos).map_err(|_| io::Error::from(Errno::EINVAL))?;
    // SAFETY: the one part is memory that `bytes` owns and nobody else sees, `len` bytes of it; the
    // kernel only writes there.
    let read = unsafe { libc::preadv2(file.as_raw_fd(), &part, 1, pos, libc::RWF_NOWAIT) };
    match Errno::result(read) {
        Ok(read) => {
            let read = usize::try_from(read).unwrap_or(0);
            // SAFETY: the kernel has filled so many bytes from the present end on.
            unsafe { bytes.set_len(bytes.len() + read) };
            Ok(read)
        }
        // Nothing of it is cached.
        Err(Errno::EAGAIN | Errno::EINTR) => Ok(0),
        // A file system that cannot tell is memory itself, or none that a log should be on.
        Err(Errno::EOPNOTSUPP) => {
            bytes.resize(len, 0);
            let read = read_full(file, bytes, pos as u64)?;
            bytes.truncate(read);
            Ok(read)
        }
        Err(error) => Err(error.into()),
    }
}

/// Reads until `into` is full or the file ends.
fn read_full(file: &File, into: &mut [u8], pos: u64) -> io::Result<usize> {
    let mut done = 0;
    while done < into.len() {
        match file.read_at(&mut into[done..], pos + done as u64) {
            Ok(0) => break,
            Ok(read) => done += read,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(done)
}
