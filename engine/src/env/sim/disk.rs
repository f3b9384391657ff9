//! The simulated disk: a pure core that is told when operations begin, when they complete, and when
//! the process or the power ends. It knows no clock and no tasks; [`super::node`] drives it.
//!
//! The disk guarantees only the minimum that a device and a journaling file system guarantee:
//!
//! | state of a change | process killed | power cut |
//! |---|---|---|
//! | in flight | wholly, by sector (512 bytes), or not | the same, then as below |
//! | a direct write in flight | any of its sectors | the same, then as below |
//! | completed | stays | each sector, each length, each name: kept or lost |
//! | completed, then synced | stays | stays |
//! | written with [`crate::env::File::write_synced`] | stays | stays; what was written before it does not gain |
//!
//! Blocking operations on the page cache take no time: such an operation has completed when it is
//! handed in, or the process has ended in it.
//!
//! Names need [`crate::env::Env::sync_dir`] of their directory. Every completion that changes
//! something is a numbered *step*; a test can end the node exactly before or after any of them.

mod content;
mod faults;
mod queue;
mod tree;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use nix::errno::Errno;

use self::content::Content;
pub(super) use self::content::SECTOR;
use self::queue::DeviceQueue;
use self::tree::Tree;
use super::random::Random;
use crate::env::{Entry, Open};
use crate::time::{Instant, Timestamp};

pub(super) use self::faults::Faults;
pub use self::faults::{Fault, OpKind};
pub use self::queue::Speed;
pub(super) use self::tree::FileId;

/// How a node ends.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum End {
    /// The process is killed (`kill -9`): what had completed stays.
    Kill,
    /// The power is cut: what had completed but was not synced is kept or lost, piece by piece.
    PowerCut,
}

/// On which side of a step a node ends.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Side {
    /// The operation is still in flight.
    Before,
    /// The operation has taken effect, but its caller has no result yet.
    After,
}

/// A planned end of a node, see [`super::SimDisk::cut_at`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Cut {
    /// Which step, counted from 0 over the disk's whole life.
    pub step: u64,
    /// On which side of it.
    pub side: Side,
    /// How the node ends there.
    pub end: End,
}

/// An operation, as it is on its way to the device.
pub(super) enum Op {
    Write { file: FileId, bytes: Vec<u8>, pos: u64 },
    Read { file: FileId, pos: u64, len: usize },
    // If it lands in part, it ends at a multiple of `unit`.
    Put { file: FileId, bytes: Vec<u8>, pos: u64, unit: u64 },
    // Past the page cache, and not synced. If it lands in part, any of its sectors may.
    PutDirect { file: FileId, bytes: Vec<u8>, pos: u64 },
    Sync { file: FileId, upto: u64 },
    Len { file: FileId },
    Truncate { file: FileId, len: u64 },
    Allocate { file: FileId, pos: u64, len: u64 },
    Open { path: PathBuf, how: Open },
    CreateDir { path: PathBuf },
    List { path: PathBuf },
    Rename { from: PathBuf, to: PathBuf },
    Remove { path: PathBuf },
    RemoveDir { path: PathBuf },
    SyncDir { path: PathBuf, upto: u64 },
    SyncVolume { path: PathBuf, upto: BTreeMap<FileId, u64>, names: u64 },
}

impl Op {
    pub(super) fn kind(&self) -> OpKind {
        match self {
            Op::Write { .. } => OpKind::Write,
            Op::Read { .. } => OpKind::Read,
            Op::Put { .. } | Op::PutDirect { .. } => OpKind::Put,
            Op::Sync { .. } => OpKind::Sync,
            Op::Len { .. } => OpKind::Len,
            Op::Truncate { .. } => OpKind::Truncate,
            Op::Allocate { .. } => OpKind::Allocate,
            Op::Open { how: Open::Create, .. } => OpKind::Create,
            Op::Open { .. } => OpKind::Open,
            Op::CreateDir { .. } => OpKind::CreateDir,
            Op::List { .. } => OpKind::List,
            Op::Rename { .. } => OpKind::Rename,
            Op::Remove { .. } => OpKind::Remove,
            Op::RemoveDir { .. } => OpKind::RemoveDir,
            Op::SyncDir { .. } => OpKind::SyncDir,
            Op::SyncVolume { .. } => OpKind::SyncVolume,
        }
    }

    /// The open file that it is about.
    fn file(&self) -> Option<FileId> {
        match self {
            Op::Write { file, .. }
            | Op::Read { file, .. }
            | Op::Put { file, .. }
            | Op::PutDirect { file, .. }
            | Op::Sync { file, .. }
            | Op::Len { file }
            | Op::Truncate { file, .. }
            | Op::Allocate { file, .. } => Some(*file),
            _ => None,
        }
    }
}

/// The result of an operation.
#[derive(Debug)]
pub(super) enum Done {
    Nothing,
    Bytes(Vec<u8>),
    Len(u64),
    Opened(FileId),
    Entries(Vec<Entry>),
}

/// The outcome when an operation is due.
pub(super) enum Arrival {
    /// The device hangs; the operation is tried again later.
    Hangs,
    /// The node ends now, and the operation is still in flight.
    EndsBefore(End),
    /// The operation completed; the node may end before the caller gets the result.
    Completed(io::Result<Done>, Option<End>),
}

/// Longest file, in bytes. Its blocks are counted one by one.
const FILE_BYTES_MAX: u64 = 64 << 30;

/// The bytes of a block that cannot be read.
const BAD_BYTES: u64 = 4 << 10;

const KEPT: &str = "what is open or in flight keeps its inode";

#[derive(Clone)]
struct Inode {
    /// As it was last opened or renamed; for the rules of faults.
    path: String,
    content: Content,
    open: usize,
    /// When it was last written to.
    modified: Timestamp,
    /// The positions of the blocks that cannot be read until they are written as a whole.
    bad_blocks: Vec<u64>,
}

/// All that was on a disk at one moment.
pub struct DiskCopy {
    tree: Tree,
    inodes: BTreeMap<FileId, Inode>,
}

/// See the top of the file.
pub(super) struct Disk {
    random: Random,
    tree: Tree,
    inodes: BTreeMap<FileId, Inode>,
    /// Some inode may have no name (any more).
    unnamed: bool,
    /// Some inode is kept only because it was in use.
    lingering: bool,
    in_flight: BTreeMap<u64, Op>,
    next_op: u64,
    /// The node's wall clock at the last operation.
    wall: Timestamp,
    pub(super) faults: Faults,
    pub(super) queue: DeviceQueue,
    pub(super) steps: u64,
    pub(super) cut: Option<Cut>,
}

impl Disk {
    pub(super) fn new(random: Random) -> Disk {
        Disk {
            random,
            tree: Tree::new(),
            inodes: BTreeMap::new(),
            unnamed: false,
            lingering: false,
            in_flight: BTreeMap::new(),
            next_op: 0,
            wall: Timestamp(0),
            faults: Faults::default(),
            queue: DeviceQueue::default(),
            steps: 0,
            cut: None,
        }
    }

    /// Takes an operation; says its number and how long it will take, in nanoseconds.
    pub(super) fn start(&mut self, op: Op, now: Instant) -> (u64, u64) {
        let number = self.next_op;
        self.next_op += 1;
        let (low, high) = op.kind().micros();
        let usual = self.random.between(low * 1_000, high * 1_000);
        // One in 64 is far slower, so that whole batches of others overtake it.
        let tail = if self.random.chance(1, 64) { self.random.between(2, 40) } else { 1 };
        let straggles = self.faults.stragglers.is_some_and(|one_in| self.random.chance(1, one_in));
        let tail = if straggles { self.random.between(50, 5_000) } else { tail };
        let slow = if self.faults.spares_op(&op) { 1 } else { self.faults.slow };
        let is_long_read = matches!(op, Op::Read { len, .. } if len > 2 * crate::env::BLOCK_ALIGN);
        let further = self.faults.long_read * u32::from(is_long_read);
        let queued = (self.queue.time_of(&op, now) + further).as_nanos() as u64;
        self.in_flight.insert(number, op);
        (number, usual * tail * u64::from(slow) + queued)
    }

    /// Carries out an operation of the page cache.
    pub(super) fn at_once(&mut self, op: Op, wall: Timestamp) -> Arrival {
        let number = self.next_op;
        self.next_op += 1;
        self.in_flight.insert(number, op);
        self.complete(number, wall)
    }

    /// The operation's time has come.
    pub(super) fn arrive(&mut self, number: u64, wall: Timestamp) -> Arrival {
        if self.faults.hang && !self.faults.spares_op(&self.in_flight[&number]) {
            return Arrival::Hangs;
        }
        self.complete(number, wall)
    }

    fn complete(&mut self, number: u64, wall: Timestamp) -> Arrival {
        self.wall = wall;
        let kind = self.in_flight[&number].kind();
        let cut = self.cut.filter(|cut| kind.is_step() && cut.step == self.steps);
        if let Some(Cut { side: Side::Before, end, .. }) = cut {
            return Arrival::EndsBefore(end);
        }
        let op = self.in_flight.remove(&number).expect("looked up above");
        if kind.is_step() {
            self.steps += 1;
        }
        let path = self.path_of(&op);
        if let Op::Write { file, .. }
        | Op::Put { file, .. }
        | Op::PutDirect { file, .. }
        | Op::Truncate { file, .. } = op
        {
            self.inodes.get_mut(&file).expect(KEPT).modified = wall;
        }
        let done = match self.faults.error(kind, &path, &self.random) {
            Some(error) => {
                self.fail(op);
                Err(error)
            }
            None => self.perform(op),
        };
        Arrival::Completed(done, cut.map(|cut| cut.end))
    }

    /// Ends the node. Operations in flight may or may not land; see the top of the file.
    pub(super) fn end(&mut self, end: End) {
        self.cut = None;
        let mut in_flight: Vec<Op> = std::mem::take(&mut self.in_flight).into_values().collect();
        self.random.shuffle(&mut in_flight);
        for op in in_flight {
            match self.random.below(3) {
                0 => {}
                1 => self.fail_if_write(op),
                // No caller is left to see an error.
                _ => drop(self.perform(op)),
            }
        }
        for inode in self.inodes.values_mut() {
            inode.open = 0;
        }
        if end == End::PowerCut {
            // All, nothing, and three mixtures.
            let keep = self.random.below(5);
            self.tree.power_cut(keep, &self.random);
            self.unnamed = true;
            self.forget_unreached();
            for inode in self.inodes.values_mut() {
                inode.content.power_cut(keep, &self.random);
            }
        }
        self.forget_unreached();
    }

    pub(super) fn copy(&self) -> DiskCopy {
        DiskCopy { tree: self.tree.clone(), inodes: self.inodes.clone() }
    }

    pub(super) fn restore(&mut self, copy: &DiskCopy) {
        (self.tree, self.inodes) = (copy.tree.clone(), copy.inodes.clone());
    }

    /// An open file has got one more handle.
    pub(super) fn reopen(&mut self, file: FileId) -> FileId {
        self.inodes.get_mut(&file).expect(KEPT).open += 1;
        file
    }

    /// A handle was dropped.
    pub(super) fn close(&mut self, file: FileId) {
        if let Some(inode) = self.inodes.get_mut(&file) {
            inode.open -= 1;
            if inode.open == 0 && self.lingering {
                self.forget_unreached();
            }
        }
    }

    pub(super) fn evict(&mut self, file: FileId) {
        self.inodes_mut(file).evict();
    }

    pub(super) fn drop_page_cache(&mut self) {
        self.inodes.values_mut().for_each(|inode| inode.content.page_out());
    }

    pub(super) fn is_evicted(&self, file: FileId, range: &Range<u64>) -> bool {
        self.inodes.get(&file).is_some_and(|it| it.content.is_evicted(range))
    }

    pub(super) fn page_in(&mut self, file: FileId, range: &Range<u64>) {
        if let Some(inode) = self.inodes.get_mut(&file) {
            inode.content.page_in(range);
        }
    }

    /// The point up to which a sync of the file that is called now must cover its changes.
    pub(super) fn next_change(&self, file: FileId) -> u64 {
        self.inodes.get(&file).map_or(0, |inode| inode.content.next_change())
    }

    /// The same for directories.
    pub(super) fn next_name_change(&self) -> u64 {
        self.tree.next_change()
    }

    /// The same for everything on the disk.
    pub(super) fn next_changes(&self) -> BTreeMap<FileId, u64> {
        self.inodes.iter().map(|(id, inode)| (*id, inode.content.next_change())).collect()
    }

    /// Blocks that files occupy which have a name or are open.
    pub(super) fn blocks_used(&self) -> u64 {
        let named = BTreeSet::from_iter(self.tree.named());
        let used = self.inodes.iter().filter(|(id, inode)| inode.open > 0 || named.contains(id));
        used.map(|(_, inode)| inode.content.blocks_used()).sum()
    }

    /// Files of the tree as the process sees them.
    pub(super) fn files(&self) -> Vec<String> {
        self.tree.files().into_iter().map(|(path, _)| path).collect()
    }

    /// A file's whole content, as the process sees it.
    pub(super) fn bytes(&self, path: &Path) -> Option<Vec<u8>> {
        let content = &self.inodes.get(&self.tree.find(path).ok()?)?.content;
        Some(content.read(0, usize::MAX >> 1))
    }

    /// Flips a bit of a file; false if there is no such file or bit.
    pub(super) fn rot(&mut self, path: &Path, bit: u64) -> bool {
        let inode = self.tree.find(path).ok().and_then(|id| self.inodes.get_mut(&id));
        inode.is_some_and(|inode| inode.content.rot(bit))
    }

    /// Makes the block that holds a byte unreadable; false if there is no such file or byte.
    pub(super) fn spoil(&mut self, path: &Path, pos: u64) -> bool {
        let inode = self.tree.find(path).ok().and_then(|id| self.inodes.get_mut(&id));
        let inode = inode.filter(|inode| pos < inode.content.len());
        inode.map(|inode| inode.bad_blocks.push(pos - pos % BAD_BYTES)).is_some()
    }

    /// Whether a file exists and has no bad block.
    pub(super) fn is_readable(&self, path: &Path) -> bool {
        let inode = self.tree.find(path).ok().and_then(|id| self.inodes.get(&id));
        inode.is_some_and(|inode| inode.bad_blocks.is_empty())
    }

    /// Moves a file or directory out of its place durably; false if there is none.
    pub(super) fn orphan(&mut self, path: &Path) -> bool {
        let to = format!("/lost+found-{}", self.tree.next_change());
        let is_moved = self.rename(path, Path::new(&to)).is_ok();
        self.tree.sync_all(self.tree.next_change());
        is_moved
    }

    /// Flips a random bit in a random file under a path; says where.
    pub(super) fn rot_somewhere(&mut self, under: &str) -> Option<(String, u64)> {
        let mut files = self.tree.files();
        files.retain(|(path, id)| path.starts_with(under) && self.inodes[id].content.len() > 0);
        if files.is_empty() {
            return None;
        }
        let (path, id) = files.swap_remove(self.random.below(files.len() as u64) as usize);
        let content = &mut self.inodes.get_mut(&id).expect("listed above").content;
        let bit = self.random.below(content.len() * 8);
        assert!(content.rot(bit), "bit {bit} of {path} exists");
        Some((path, bit))
    }

    fn path_of(&self, op: &Op) -> String {
        match op {
            Op::Rename { from: path, .. }
            | Op::Open { path, .. }
            | Op::CreateDir { path }
            | Op::List { path }
            | Op::Remove { path }
            | Op::RemoveDir { path }
            | Op::SyncDir { path, .. }
            | Op::SyncVolume { path, .. } => rooted(path),
            _ => op.file().map(|file| self.inodes[&file].path.clone()).unwrap_or_default(),
        }
    }

    /// Applies the partial effects of a failed operation.
    fn fail(&mut self, op: Op) {
        match op {
            Op::Sync { file, upto } => {
                let content = &mut self.inodes.get_mut(&file).expect(KEPT).content;
                content.lose(upto, &self.random);
            }
            Op::SyncVolume { upto, .. } => {
                for (file, upto) in upto {
                    if let Some(inode) = self.inodes.get_mut(&file) {
                        inode.content.lose(upto, &self.random);
                    }
                }
            }
            op => self.fail_if_write(op),
        }
    }

    /// A write lands in part; anything else does not happen.
    fn fail_if_write(&mut self, op: Op) {
        if let Op::Put { file, bytes, pos, unit } = &op {
            // Page by page, from the first on.
            let len = self.random.below(bytes.len() as u64 + 1);
            let len = len.saturating_sub((pos + len) % unit);
            let len = self.room_for(*file, *pos, len) as usize;
            return self.inodes_mut(*file).put(&bytes[..len], *pos);
        }
        if let Op::Write { file, bytes, pos } | Op::PutDirect { file, bytes, pos } = op {
            // Sector by sector, in any selection.
            let (keep, mut at) = (self.random.below(4), 0);
            while at < bytes.len() {
                let end = bytes.len().min(at + (SECTOR - (pos + at as u64) % SECTOR) as usize);
                if self.random.chance(keep, 4) {
                    let _ = self.put(file, &bytes[at..end], pos + at as u64);
                }
                at = end;
            }
        }
    }

    fn perform(&mut self, op: Op) -> io::Result<Done> {
        match op {
            Op::Write { file, bytes, pos } => {
                self.put(file, &bytes, pos)?;
                self.inodes_mut(file).flush(pos..pos + bytes.len() as u64);
            }
            Op::Read { file, pos, len } => {
                let end = (pos + len as u64).min(self.inodes_mut(file).len());
                if self.inodes[&file].bad_blocks.iter().any(|&at| at < end && pos < at + BAD_BYTES)
                {
                    return Err(Errno::EIO.into());
                }
                return Ok(Done::Bytes(self.inodes_mut(file).read(pos, len)));
            }
            Op::Put { file, bytes, pos, .. } | Op::PutDirect { file, bytes, pos } => {
                self.put(file, &bytes, pos)?;
                let is_left = |&at: &u64| at < pos || at + BAD_BYTES > pos + bytes.len() as u64;
                self.inodes.get_mut(&file).expect(KEPT).bad_blocks.retain(is_left);
            }
            Op::Sync { file, upto } => self.inodes_mut(file).sync(upto),
            Op::Len { file } => return Ok(Done::Len(self.inodes_mut(file).len())),
            Op::Truncate { len, .. } if len > FILE_BYTES_MAX => return Err(Errno::EFBIG.into()),
            Op::Truncate { file, len } => {
                self.inodes_mut(file).truncate(len);
                self.inodes.get_mut(&file).expect(KEPT).bad_blocks.retain(|at| *at < len);
            }
            Op::Allocate { file, pos, len } => self.allocate(file, pos, len)?,
            Op::Open { path, how } => return Ok(Done::Opened(self.open(&path, how)?)),
            Op::CreateDir { path } => drop(self.tree.create(&path, true)?),
            Op::List { path } => return self.list(&path).map(Done::Entries),
            Op::Rename { from, to } => self.rename(&from, &to)?,
            Op::Remove { path } => {
                self.tree.remove(&path, false)?;
                self.unnamed = true;
                self.forget_unreached();
            }
            Op::RemoveDir { path } => self.tree.remove(&path, true)?,
            Op::SyncDir { path, upto } => {
                self.descriptor()?;
                self.tree.sync(&path, upto)?;
                self.forget_unreached();
            }
            Op::SyncVolume { path, upto, names } => {
                self.descriptor()?;
                self.tree.find(&path)?;
                for (file, upto) in upto {
                    if let Some(inode) = self.inodes.get_mut(&file) {
                        inode.content.sync(upto);
                    }
                }
                self.tree.sync_all(names);
                self.forget_unreached();
            }
        }
        Ok(Done::Nothing)
    }

    fn put(&mut self, file: FileId, bytes: &[u8], pos: u64) -> io::Result<()> {
        let len = bytes.len() as u64;
        if pos + len > FILE_BYTES_MAX {
            return Err(Errno::EFBIG.into());
        }
        let room = self.room_for(file, pos, len);
        self.inodes_mut(file).put(&bytes[..room.min(len) as usize], pos);
        if room < len { Err(Errno::ENOSPC.into()) } else { Ok(()) }
    }

    fn allocate(&mut self, file: FileId, pos: u64, len: u64) -> io::Result<()> {
        if pos.saturating_add(len) > FILE_BYTES_MAX {
            return Err(Errno::EFBIG.into());
        }
        let room = self.room_for(file, pos, len);
        if room < len {
            // File systems reserve piece by piece, and not all give back what they had got.
            if room > 0 && self.random.chance(1, 2) {
                self.inodes_mut(file).allocate(pos, room);
            }
            return Err(Errno::ENOSPC.into());
        }
        self.inodes_mut(file).allocate(pos, len);
        Ok(())
    }

    /// Every open, however brief, needs a descriptor.
    fn descriptor(&self) -> io::Result<()> {
        let open: usize = self.inodes.values().map(|inode| inode.open).sum();
        if open < self.faults.open_files_max { Ok(()) } else { Err(Errno::EMFILE.into()) }
    }

    fn open(&mut self, path: &Path, how: Open) -> io::Result<FileId> {
        self.descriptor()?;
        let id = match how {
            Open::Create => {
                let id = self.tree.create(path, false)?;
                let (path, content) = (rooted(path), Content::default());
                let inode =
                    Inode { bad_blocks: Vec::new(), path, content, open: 0, modified: self.wall };
                self.inodes.insert(id, inode);
                id
            }
            Open::Read | Open::Write | Open::Direct => self.tree.find(path)?,
        };
        let inode = self.inodes.get_mut(&id).ok_or(Errno::EISDIR)?;
        inode.path = rooted(path);
        inode.open += 1;
        Ok(id)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<Entry>> {
        self.descriptor()?;
        let entries = self.tree.list(path)?.map(|(name, id)| {
            let inode = self.inodes.get(&id);
            let len = inode.map_or(0, |inode| inode.content.len());
            Entry { name: name.to_owned(), is_dir: inode.is_none(), len }
        });
        Ok(entries.collect())
    }

    fn rename(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        self.tree.rename(from, to)?;
        if let Some(inode) = self.inodes.get_mut(&self.tree.find(to)?) {
            inode.path = rooted(to);
        } else {
            for (path, id) in self.tree.files() {
                self.inodes.get_mut(&id).expect("a name has its file").path = path;
            }
        }
        self.unnamed = true;
        self.forget_unreached();
        Ok(())
    }

    /// How much of `pos..pos + len` there is room for.
    fn room_for(&self, file: FileId, pos: u64, len: u64) -> u64 {
        let Some(capacity) = self.faults.capacity else { return len };
        let content = &self.inodes[&file].content;
        let needed = content.blocks_needed(pos, len);
        let free = if needed == 0 { 0 } else { capacity.saturating_sub(self.blocks_used()) };
        if needed <= free { len } else { content.fitting(pos, len, free) }
    }

    fn inodes_mut(&mut self, file: FileId) -> &mut Content {
        &mut self.inodes.get_mut(&file).expect(KEPT).content
    }

    /// When a file was last written to.
    pub(super) fn modified(&self, path: &Path) -> io::Result<Timestamp> {
        let inode = self.inodes.get(&self.tree.find(path)?).ok_or(Errno::EISDIR)?;
        Ok(inode.modified)
    }

    /// Drops files that have no name, cannot get one back, and are not in use.
    fn forget_unreached(&mut self) {
        if !self.unnamed {
            return;
        }
        let reached = self.tree.reached();
        let in_flight: BTreeSet<FileId> = self.in_flight.values().filter_map(Op::file).collect();
        self.inodes
            .retain(|id, inode| inode.open > 0 || reached.contains(id) || in_flight.contains(id));
        self.unnamed = self.tree.named().len() < self.inodes.len();
        self.lingering = self.inodes.keys().any(|id| !reached.contains(id));
    }
}

/// The path as rules of faults name it.
fn rooted(path: &Path) -> String {
    let text = path.to_string_lossy();
    if text.starts_with('/') { text.into_owned() } else { format!("/{text}") }
}
