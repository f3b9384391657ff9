//! Direct I/O files without a ring: each operation is a call on a blocking thread.

use std::cell::RefCell;
use std::fs::{File as Plain, OpenOptions};
use std::io;
use std::ops::{Deref, Range};
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;

use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, FcntlArg, OFlag, fallocate, fcntl};
use nix::libc;

use super::Tokio;
use crate::env::calls::{self, Apart};
use crate::env::{BLOCK_ALIGN, Block, File, Open, Persist, align_down, align_up};

/// Blocks that a thread keeps for use again: the journal fills one while it writes another.
const SPARE_BLOCKS_MAX: usize = 2;
/// Largest of them, in bytes.
const SPARE_BYTES_MAX: usize = 2 << 20;

thread_local! {
    /// Memory of dropped blocks. New memory would have to be zeroed for each write.
    static SPARE: RefCell<Vec<Vec<u8>>> = const { RefCell::new(Vec::new()) };
}

/// Memory that begins at a multiple of [`BLOCK_ALIGN`].
pub struct EpollBlock {
    memory: Arc<Vec<u8>>,
    range: Range<usize>,
}

impl EpollBlock {
    /// Memory of `len` bytes, rounded up to [`BLOCK_ALIGN`].
    pub(super) fn new(len: usize) -> EpollBlock {
        let len = align_up(len);
        let spare =
            SPARE.with_borrow_mut(Vec::pop).filter(|spare| spare.len() >= len + BLOCK_ALIGN);
        let memory = spare.unwrap_or_else(|| vec![0; len + BLOCK_ALIGN]);
        let start = memory.as_ptr().align_offset(BLOCK_ALIGN);
        EpollBlock { memory: Arc::new(memory), range: start..start + len }
    }
}

impl Drop for EpollBlock {
    fn drop(&mut self) {
        let Some(memory) = Arc::get_mut(&mut self.memory) else { return };
        // A thread that ends keeps nothing.
        let _ = SPARE.try_with(|spare| {
            let mut spare = spare.borrow_mut();
            if spare.len() < SPARE_BLOCKS_MAX && memory.len() <= SPARE_BYTES_MAX {
                spare.push(std::mem::take(memory));
            }
        });
    }
}

impl Deref for EpollBlock {
    type Target = [u8];
    fn deref(&self) -> &[u8] {
        &self.memory[self.range.clone()]
    }
}

impl Block for EpollBlock {
    fn bytes_mut(&mut self) -> &mut [u8] {
        let memory = Arc::get_mut(&mut self.memory);
        &mut memory.expect("only a write shares it, and that needs the block frozen")
            [self.range.clone()]
    }
    fn trim(&mut self, len: usize) {
        self.range.end = self.range.start + len.min(self.range.len());
    }
}

/// An open file. One descriptor.
pub struct EpollFile(Arc<Plain>);

impl EpollFile {
    pub(super) async fn open(path: &Path, how: Open) -> io::Result<EpollFile> {
        let open = move |path| {
            let mut options = OpenOptions::new();
            options.read(true).write(how != Open::Read).create_new(how == Open::Create);
            let file = options.open(path)?;
            // If the file system refuses direct I/O, the page cache gives the same semantics.
            let flags = OFlag::from_bits_retain(fcntl(&file, FcntlArg::F_GETFL)?);
            let _ = fcntl(&file, FcntlArg::F_SETFL(flags | OFlag::O_DIRECT));
            io::Result::Ok(file)
        };
        Ok(EpollFile(Arc::new(calls::on_path::<Tokio, _>(path, open).await?)))
    }

    async fn apart<T: Send + 'static>(&self, call: impl FnOnce(&Plain) -> T + Send + 'static) -> T {
        let file = self.0.clone();
        Tokio::apart(move || call(&file)).await
    }
}

impl File for EpollFile {
    type Block = EpollBlock;
    type Read = Rc<[u8]>;

    async fn write_at(&self, block: Rc<EpollBlock>, pos: u64, persist: Persist) -> io::Result<()> {
        assert!(
            block.len().is_multiple_of(BLOCK_ALIGN) && pos.is_multiple_of(BLOCK_ALIGN as u64),
            "whole blocks only: {} bytes at {pos}",
            block.len()
        );
        let (memory, range) = (block.memory.clone(), block.range.clone());
        self.apart(move |file| write_all(file, &memory[range], pos, persist)).await
    }

    async fn read_at(&self, pos: u64, len: usize) -> io::Result<Rc<[u8]>> {
        Ok(self.apart(move |file| read(file, pos, len)).await?.into())
    }

    async fn sync(&self) -> io::Result<()> {
        self.apart(Plain::sync_data).await
    }

    async fn len(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    async fn truncate(&self, len: u64) -> io::Result<()> {
        self.apart(move |file| file.set_len(len)).await
    }

    async fn allocate(&self, pos: u64, len: u64) -> io::Result<()> {
        self.apart(move |file| allocate(file, pos, len)).await
    }
}

/// Writes whole blocks. A short write (a device that fills up) is continued from the last whole one,
/// so that the reason comes out as an error.
fn write_all(file: &Plain, bytes: &[u8], pos: u64, persist: Persist) -> io::Result<()> {
    let mut done = 0;
    while done < bytes.len() {
        match write(file, &bytes[done..], pos + done as u64, persist) {
            Ok(written) if written < BLOCK_ALIGN => return Err(io::ErrorKind::WriteZero.into()),
            Ok(written) => done += written - written % BLOCK_ALIGN,
            Err(Errno::EINTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

/// One write, also flushed if requested (`RWF_DSYNC`).
#[allow(unsafe_code)]
fn write(file: &Plain, bytes: &[u8], pos: u64, persist: Persist) -> Result<usize, Errno> {
    let part = libc::iovec { iov_base: bytes.as_ptr().cast_mut().cast(), iov_len: bytes.len() };
    let pos = libc::off_t::try_from(pos).map_err(|_| Errno::EFBIG)?;
    let flags = if persist == Persist::Synced { libc::RWF_DSYNC } else { 0 };
    // SAFETY: the one part is `bytes`, which the kernel only reads, and which outlives the call.
    let written = unsafe { libc::pwritev2(file.as_raw_fd(), &part, 1, pos, flags) };
    Errno::result(written).map(|written| usize::try_from(written).unwrap_or(0))
}

/// Reads into aligned memory, from the block in which `pos` lies.
fn read(file: &Plain, pos: u64, len: usize) -> io::Result<Vec<u8>> {
    let from = align_down(pos);
    let skip = (pos - from) as usize;
    let mut block = EpollBlock::new(skip + len);
    let (into, mut done) = (block.bytes_mut(), 0);
    while done < skip + len {
        match file.read_at(&mut into[done..], from + done as u64) {
            Ok(0) => break,
            Ok(read) => done += read,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
        if !done.is_multiple_of(BLOCK_ALIGN) {
            // The end of the file.
            break;
        }
    }
    let end = done.min(skip + len);
    Ok(into[skip.min(end)..end].to_vec())
}

fn allocate(file: &Plain, pos: u64, len: u64) -> io::Result<()> {
    let offset = |number| libc::off_t::try_from(number).map_err(|_| io::Error::from(Errno::EFBIG));
    loop {
        match fallocate(file, FallocateFlags::empty(), offset(pos)?, offset(len)?) {
            Err(Errno::EINTR) => {}
            // No reservations on this file system: the length at least.
            Err(Errno::EOPNOTSUPP) if file.metadata()?.len() < pos + len => {
                return file.set_len(pos + len);
            }
            Err(Errno::EOPNOTSUPP) => return Ok(()),
            done => return Ok(done?),
        }
    }
}
