//! A simulated machine: a disk that stays, and one process at a time that uses it.
//!
//! Drives the pure [`Disk`]: submits operations, lets their time pass, and returns their results.
//! Ends the process when the process itself, a test or a planned cut asks for it.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::Future;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use super::disk::{Arrival, Cut, Disk, DiskCopy, Done, End, Fault, FileId, Op, Speed};
use super::executor::{Executor, Group};
use super::file::Slot;
use super::random::{Random, Stream};
use super::{SimEnv, WALL_START};
use crate::env::Space;
use crate::time::Timestamp;

/// A machine; clones are the same machine.
#[derive(Clone)]
pub struct Node(Rc<Machine>);

struct Machine {
    executor: Executor,
    number: u64,
    disk: RefCell<Disk>,
    /// The running process, if any.
    life: Cell<Option<Group>>,
    lives: Cell<u64>,
    shards: Cell<u64>,
    /// Operations that became due while the device hung, with their result slots.
    hung: RefCell<Vec<(u64, Rc<Slot>)>>,
    wall_skew_millis: Cell<i64>,
    last_end: Cell<Option<End>>,
}

/// The machines of one simulation, by number.
#[derive(Default)]
struct Nodes(RefCell<Vec<Node>>);

impl Node {
    /// The next machine of the simulation.
    pub(super) fn add(executor: &Executor) -> Node {
        let nodes = executor.thing(Nodes::default);
        let mut nodes = nodes.0.borrow_mut();
        let node = Node::new(executor.clone(), nodes.len() as u64);
        nodes.push(node.clone());
        node
    }

    /// The machine of that number, if there is one.
    pub fn find(executor: &Executor, number: u64) -> Option<Node> {
        executor.thing(Nodes::default).0.borrow().get(usize::try_from(number).ok()?).cloned()
    }

    fn new(executor: Executor, number: u64) -> Node {
        let random = Random::new(executor.seed(), Stream::Disk, number);
        Node(Rc::new(Machine {
            executor,
            number,
            disk: RefCell::new(Disk::new(random)),
            life: Cell::new(None),
            lives: Cell::new(0),
            shards: Cell::new(0),
            hung: RefCell::default(),
            wall_skew_millis: Cell::new(0),
            last_end: Cell::new(None),
        }))
    }

    /// The environment of one more shard of the node's process; starts the process if none runs.
    pub fn env(&self) -> SimEnv {
        let machine = &self.0;
        let life = machine.life.get().unwrap_or_else(|| {
            let life = machine.executor.group();
            machine.life.set(Some(life));
            machine.lives.set(machine.lives.get() + 1);
            machine.shards.set(0);
            life
        });
        let shard = machine.shards.get();
        machine.shards.set(shard + 1);
        let stream = machine.number << 40 | machine.lives.get() << 16 | shard;
        let random = Random::new(machine.executor.seed(), Stream::Program, stream);
        SimEnv::new(machine.executor.clone(), self.clone(), life, random)
    }

    /// Which machine of the simulation this is, from 0.
    pub fn number(&self) -> u64 {
        self.0.number
    }

    /// Whether a process runs on it.
    pub fn is_up(&self) -> bool {
        self.0.life.get().is_some()
    }

    /// How its last process ended, if one has.
    pub fn last_end(&self) -> Option<End> {
        self.0.last_end.get()
    }

    fn note(&self, fault: std::fmt::Arguments<'_>) {
        super::drawn::note(format!("node {}: {fault}", self.number()));
    }

    /// Ends the process now: all its tasks are dropped where they stand, and the disk keeps what
    /// this kind of end leaves. Nothing happens if none runs.
    pub fn end(&self, end: End) {
        let machine = &self.0;
        if let Some(life) = machine.life.take() {
            self.note(format_args!("{end:?}"));
            // Before anything is dropped: connections end differently.
            machine.last_end.set(Some(end));
            machine.executor.kill(life);
            let hung = machine.hung.take();
            machine.disk.borrow_mut().end(end);
            drop(hung);
        }
    }

    /// Runs the simulation until `future`, as a task of this node's process, is ready; `None` if
    /// the process ends first. The process must be running: make the future with its [`SimEnv`].
    pub fn run<T>(&self, future: impl Future<Output = T>) -> Option<T> {
        let life = self.0.life.get().expect("no process runs: ask for an env first");
        self.0.executor.run_in(life, future)
    }

    /// Its disk.
    pub fn disk(&self) -> SimDisk {
        SimDisk(self.clone())
    }

    /// How far its wall clock is ahead of the simulation's, in milliseconds.
    pub fn set_wall_skew(&self, millis: i64) {
        self.0.wall_skew_millis.set(millis);
    }

    /// The time on its wall clock.
    pub(super) fn wall(&self) -> Timestamp {
        let millis = (self.0.executor.now().nanos() / 1_000_000) as i64;
        Timestamp(WALL_START + millis + self.0.wall_skew_millis.get())
    }

    /// When a file was last written to.
    pub(super) fn modified(&self, path: &Path) -> io::Result<Timestamp> {
        self.0.disk.borrow().modified(path)
    }

    pub(super) fn next_change(&self, life: Group, file: FileId) -> u64 {
        if self.0.life.get() == Some(life) { self.0.disk.borrow().next_change(file) } else { 0 }
    }

    pub(super) fn next_name_change(&self) -> u64 {
        self.0.disk.borrow().next_name_change()
    }

    pub(super) fn evict(&self, life: Group, file: FileId) {
        if self.0.life.get() == Some(life) {
            self.0.disk.borrow_mut().evict(file);
        }
    }

    /// Counts one more handle of an open file, unless its process has ended.
    pub(super) fn reopen(&self, life: Group, file: FileId) -> Option<FileId> {
        (self.0.life.get() == Some(life)).then(|| self.0.disk.borrow_mut().reopen(file))
    }

    pub(super) fn close(&self, life: Group, file: FileId) {
        if self.0.life.get() == Some(life) {
            self.0.disk.borrow_mut().close(file);
        }
    }

    /// Gives an operation to the device. For a process that has ended nothing happens, ever.
    pub(super) fn hand_in(&self, life: Group, op: Op, slot: Rc<Slot>) {
        if self.0.life.get() != Some(life) {
            return;
        }
        let (number, nanos) = self.0.disk.borrow_mut().start(op, self.0.executor.now());
        let at = self.0.executor.now().after(Duration::from_nanos(nanos));
        let node = self.clone();
        self.0.executor.call_at(life, at, move || node.arrive(number, slot));
    }

    /// Runs a page cache operation. The process may end during it. For a process that has already
    /// ended, nothing happens.
    pub(super) fn at_once(&self, life: Group, op: Op) -> io::Result<Done> {
        if self.0.life.get() != Some(life) {
            return Err(io::Error::other("the process has ended"));
        }
        let arrival = self.0.disk.borrow_mut().at_once(op, self.wall());
        let ends = match arrival {
            Arrival::Completed(done, None) => return done,
            Arrival::Completed(_, Some(end)) | Arrival::EndsBefore(end) => end,
            Arrival::Hangs => unreachable!("the page cache is memory"),
        };
        // Calls that the task makes while it unwinds have no effect.
        self.0.life.take();
        let node = self.clone();
        self.0.executor.end_here(move || {
            node.0.life.set(Some(life));
            node.end(ends);
        })
    }

    /// A number below `bound`, by the seed.
    pub(super) fn draw(&self, bound: u64) -> u64 {
        self.0.executor.draw(bound)
    }

    /// Whether the next read happens to hit the page cache.
    pub(super) fn is_cached(&self, file: FileId, range: &Range<u64>) -> bool {
        self.0.executor.draw(4) > 0 && !self.0.disk.borrow().is_evicted(file, range)
    }

    pub(super) fn page_in(&self, file: FileId, range: &Range<u64>) {
        self.0.disk.borrow_mut().page_in(file, range);
    }

    /// The changes that a sync of the whole disk would cover now.
    pub(super) fn next_changes(&self) -> (BTreeMap<FileId, u64>, u64) {
        let disk = self.0.disk.borrow();
        (disk.next_changes(), disk.next_name_change())
    }

    /// The operation's time has come, if the device does not hang.
    fn arrive(&self, number: u64, slot: Rc<Slot>) {
        let arrival = self.0.disk.borrow_mut().arrive(number, self.wall());
        match arrival {
            Arrival::Hangs => self.0.hung.borrow_mut().push((number, slot)),
            Arrival::EndsBefore(end) => self.end(end),
            Arrival::Completed(done, end) => {
                self.0.executor.trace(number << 8 | u64::from(done.is_ok()));
                if let Some(end) = end {
                    return self.end(end);
                }
                match done {
                    // Its future was dropped.
                    Ok(Done::Opened(file)) if Rc::strong_count(&slot) == 1 => {
                        self.0.disk.borrow_mut().close(file)
                    }
                    done => slot.fill(done),
                }
            }
        }
    }
}

/// A node's disk, for tests: its content, its faults and its power cuts. All of these can be
/// changed at any moment.
#[derive(Clone)]
pub struct SimDisk(Node);

impl SimDisk {
    /// Adds a rule by which operations fail.
    pub fn fail(&self, fault: Fault) {
        self.0.note(format_args!("{fault:?}"));
        self.with(|disk| disk.faults.failing.push(fault));
    }

    /// The setbacks of a healthy device: one in `one_in` operations finds no descriptor or no room, and as many
    /// are so slow that all other work overtakes them.
    pub fn set_back(&self, one_in: u64) {
        use super::OpKind::{Create, CreateDir, List, Open, Put, Rename, SyncDir};
        let no_descriptor = [Open, Create, List, SyncDir].map(Fault::emfile);
        let no_room = [Create, CreateDir, Rename, Put].map(Fault::enospc);
        no_descriptor.into_iter().chain(no_room).for_each(|it| self.fail(it.one_in(one_in)));
        self.with(|disk| disk.faults.stragglers = Some(one_in));
    }

    /// Takes away every rule by which operations fail, and the setbacks.
    pub fn heal(&self) {
        self.with(|disk| disk.faults.stragglers = None);
        self.with(|disk| disk.faults.failing.clear());
    }

    /// Size of the device in bytes (rounded up to 4 KiB), or no limit. Beyond it writes and
    /// allocations fail with [`io::ErrorKind::StorageFull`], having done what fitted.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.0.note(format_args!("capacity {bytes:?}"));
        self.with(|disk| disk.faults.capacity = bytes.map(|bytes| bytes.div_ceil(4096)));
    }

    /// A copy of the whole disk. No process may be using it.
    pub fn copy(&self) -> DiskCopy {
        assert!(!self.0.is_up(), "a process uses it");
        self.with(|disk| disk.copy())
    }

    /// The same at any instant, as a volume's snapshot. It has the unsynced changes, which a power cut decides on.
    #[doc(hidden)]
    pub fn snapshot(&self) -> DiskCopy {
        self.with(|disk| disk.copy())
    }

    /// Resets the disk to exactly the content of the copy.
    pub fn restore(&self, copy: &DiskCopy) {
        assert!(!self.0.is_up(), "a process uses it");
        self.with(|disk| disk.restore(copy));
    }

    /// Bytes in use, in whole blocks of 4 KiB.
    pub fn used(&self) -> u64 {
        self.with(|disk| disk.blocks_used() * 4096)
    }

    /// How large the device is; one without a limit says 1 PiB.
    pub fn space(&self) -> Space {
        let total_bytes = self.with(|disk| disk.faults.capacity).map_or(1 << 50, |n| n * 4096);
        let usable_bytes = total_bytes.saturating_sub(self.used());
        let total_files = self.with(|disk| disk.faults.inodes);
        let usable_files = if total_files == 0 {
            0
        } else {
            total_files.saturating_sub(self.files().len() as u64)
        };
        Space { total_bytes, usable_bytes, total_files, usable_files }.after_files(0)
    }

    /// Makes [`SimDisk::space`] report so many inodes, of which each file takes one. No operation fails for them.
    pub fn set_inodes(&self, inodes: u64) {
        self.with(|disk| disk.faults.inodes = inodes);
    }

    /// How many files may be open at once (then: EMFILE); listing and syncing a directory opens it.
    pub fn set_open_files_max(&self, open_files_max: usize) {
        self.0.note(format_args!("at most {open_files_max} open files"));
        self.with(|disk| disk.faults.open_files_max = open_files_max);
    }

    /// Operations that begin from now on take `factor` times as long; 1 is normal.
    pub fn set_slow(&self, factor: u32) {
        self.0.note(format_args!("{factor} times slower"));
        self.with(|disk| disk.faults.slow = factor);
    }

    /// Each read of more than two blocks from the device takes so much longer, as on a volume that is loaded lazily.
    pub fn set_slow_reads(&self, further: std::time::Duration) {
        self.with(|disk| disk.faults.long_read = further);
    }

    /// Gives the device a bandwidth and a latency, which come on top of the usual times; `None` takes them away.
    pub fn set_speed(&self, speed: Option<Speed>) {
        self.0.note(format_args!("{speed:?}"));
        self.with(|disk| disk.queue.speed = speed);
    }

    /// Makes the next read of each byte go to the device.
    pub fn drop_page_cache(&self) {
        self.with(Disk::drop_page_cache);
    }

    /// The bytes that have been written to the device past the page cache.
    pub fn written_bytes(&self) -> u64 {
        self.with(|disk| disk.queue.written_bytes)
    }

    /// The bytes that have been read from the device.
    pub fn read_bytes(&self) -> u64 {
        self.with(|disk| disk.queue.read_bytes)
    }

    /// Lets writes to the page cache go on while the device is slow or hangs. Otherwise they wait, as
    /// on a frozen file system.
    pub fn spare_page_cache(&self) -> &SimDisk {
        self.with(|disk| disk.faults.spares_cache = true);
        self
    }

    /// While it hangs, nothing completes; then everything that should have does.
    pub fn set_hang(&self, hang: bool) {
        self.0.note(format_args!("hangs: {hang}"));
        self.with(|disk| disk.faults.hang = hang);
        let machine = &self.0.0;
        if hang {
            return;
        }
        let Some(life) = machine.life.get() else { return };
        for (number, slot) in machine.hung.take() {
            let node = self.0.clone();
            let now = machine.executor.now();
            machine.executor.call_at(life, now, move || node.arrive(number, slot));
        }
    }

    /// Flips one bit of a file's stored bytes; false if the file does not reach so far.
    pub fn rot(&self, path: &Path, bit: u64) -> bool {
        self.0.note(format_args!("bit {bit} of {path:?} flips"));
        self.with(|disk| disk.rot(path, bit))
    }

    /// Makes reads of the block that holds a byte fail with EIO, until all of it is written again; false if the file
    /// does not reach so far.
    pub fn spoil(&self, path: &Path, pos: u64) -> bool {
        self.0.note(format_args!("byte {pos} of {path:?} cannot be read"));
        self.with(|disk| disk.spoil(path, pos))
    }

    /// Whether a file exists and has no block that [`SimDisk::spoil`] has made unreadable.
    pub fn is_readable(&self, path: &Path) -> bool {
        self.with(|disk| disk.is_readable(path))
    }

    /// Takes a file or directory away, as fsck or an operator does; false if there is none.
    pub fn orphan(&self, path: &Path) -> bool {
        self.0.note(format_args!("{path:?} is taken away"));
        self.with(|disk| disk.orphan(path))
    }

    /// Flips a random bit in a random file whose path begins with `prefix`; says where.
    pub fn rot_somewhere(&self, prefix: &str) -> Option<(String, u64)> {
        self.with(|disk| disk.rot_somewhere(prefix))
    }

    /// How many steps (completed operations that change something) this disk has seen.
    pub fn steps(&self) -> u64 {
        self.with(|disk| disk.steps)
    }

    /// Plans the end of the node's process at a step that lies ahead; replaces an earlier plan. To
    /// try every crash of a workload: run it once for [`SimDisk::steps`], then once per step and
    /// side with the same seed.
    pub fn cut_at(&self, cut: Cut) {
        self.0.note(format_args!("{cut:?}"));
        self.with(|disk| {
            assert!(cut.step >= disk.steps, "step {} is over", cut.step);
            disk.cut = Some(cut);
        });
    }

    /// Paths of all files, from the root, sorted, as the process sees them.
    pub fn files(&self) -> Vec<String> {
        self.with(|disk| disk.files())
    }

    /// A file's bytes as the process sees them.
    pub fn bytes(&self, path: &Path) -> Option<Vec<u8>> {
        self.with(|disk| disk.bytes(path))
    }

    fn with<T>(&self, what: impl FnOnce(&mut Disk) -> T) -> T {
        what(&mut self.0.0.disk.borrow_mut())
    }
}

/// The result of an operation that returns no value.
pub(super) fn nothing(done: io::Result<Done>) -> io::Result<()> {
    match done? {
        Done::Nothing => Ok(()),
        other => unreachable!("an operation without result brought {other:?}"),
    }
}
