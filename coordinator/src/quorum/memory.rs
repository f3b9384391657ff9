//! The state that committed entries are applied to, and its adapter for openraft.

use std::cell::{Cell, RefCell};
use std::io;
use std::rc::Rc;

use engine::env::Env;
use engine::ids::Offset;
use engine::mutants::is_active;
use engine::wait::Watch;
use futures_lite::{Stream, StreamExt};
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};

use super::mutant::Mutant;
use super::snapshots::{Snapshot, Snapshots, end_of};
use super::types::{Entry, LogId, Payload, SnapshotMeta, StoredMembership, Types};

/// The state at one moment. Calling it serializes that state.
pub type LazySnapshot = Box<dyn FnOnce() -> Vec<u8>>;

/// A machine's state, which the quorum updates. The machine's driver shares it and reads it.
pub trait Memory: 'static {
    /// Applies the records of the next committed entry, at offset `at`. All entries arrive in
    /// order, also those without records. An error stops the quorum on this node.
    fn apply(&self, at: Offset, records: &[Vec<u8>]) -> Result<(), String>;

    /// Captures the current state, to be serialized later and elsewhere.
    fn snapshot(&self) -> LazySnapshot;

    /// The same if another thread can serialize it. A large state would stall the shard.
    fn sendable_snapshot(&self) -> Option<Box<dyn FnOnce() -> Vec<u8> + Send>> {
        None
    }

    /// Replaces the state with the snapshot `bytes`, which covers every entry below `end`.
    fn restore(&self, bytes: &[u8], end: Offset) -> Result<(), String>;
}

/// openraft's state machine. It tracks progress, and the [`Memory`] holds the state.
pub(super) struct Applier<E: Env, S: Memory> {
    memory: Rc<S>,
    snapshots: Snapshots<E>,
    state: Rc<State>,
}

/// The applier's progress, shared with its readers.
#[derive(Default)]
pub(super) struct State {
    pub last: RefCell<Option<LogId>>,
    membership: RefCell<StoredMembership>,
    /// Index of the next entry that is applied.
    pub applied: Watch,
    /// Index below which the state came from a snapshot. Entries below it that are still in the log
    /// may differ from the committed ones, because openraft purges them only afterwards.
    pub restored: Cell<u64>,
    /// A snapshot that was read at the start, until it has been taken in.
    pub found: RefCell<Option<Snapshot>>,
    /// A snapshot that was written, until openraft knows.
    taken: RefCell<Option<Snapshot>>,
}

impl State {
    /// Nothing is applied yet.
    pub(super) fn begin(found: Option<Snapshot>) -> State {
        State { found: RefCell::new(found), ..State::default() }
    }

    /// The metadata of a snapshot taken now.
    fn meta(&self) -> SnapshotMeta {
        let last_membership = self.membership.borrow().clone();
        SnapshotMeta { last_log_id: *self.last.borrow(), last_membership }
    }

    /// The membership that is committed.
    pub(super) fn membership(&self) -> StoredMembership {
        self.membership.borrow().clone()
    }
}

impl<E: Env, S: Memory> Applier<E, S> {
    pub(super) fn new(
        memory: &Rc<S>,
        snapshots: &Snapshots<E>,
        state: &Rc<State>,
    ) -> Applier<E, S> {
        Applier { memory: memory.clone(), snapshots: snapshots.clone(), state: state.clone() }
    }

    fn take_in(&self, entry: &Entry) -> io::Result<()> {
        let id = entry.log_id;
        if !is_active(Mutant::ApplyUncommitted) {
            apply_to(&*self.memory, entry)?;
        }
        if let Payload::Membership(membership) = &entry.payload {
            let stored = StoredMembership::new(Some(id), membership.clone());
            *self.state.membership.borrow_mut() = stored;
        }
        *self.state.last.borrow_mut() = Some(id);
        self.state.applied.raise(id.index + 1);
        Ok(())
    }
}

/// Applies an entry's records to a memory.
pub(super) fn apply_to<S: Memory>(memory: &S, entry: &Entry) -> io::Result<()> {
    let at = Offset::new(entry.log_id.index);
    let records: &[Vec<u8>] = match &entry.payload {
        Payload::Normal(decided) => &decided.records,
        Payload::Blank | Payload::Membership(_) => &[],
    };
    memory.apply(at, records).map_err(|why| io::Error::other(format!("entry {at}: {why}")))
}

impl<E: Env, S: Memory> RaftStateMachine<Types> for Applier<E, S> {
    type SnapshotData = Rc<[u8]>;
    type SnapshotBuilder = Taken<E>;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let state = &self.state;
        Ok((*state.last.borrow(), state.membership.borrow().clone()))
    }

    async fn apply<T>(&mut self, mut entries: T) -> io::Result<()>
    where
        T: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin,
    {
        while let Some(next) = entries.next().await {
            let (entry, responder) = next?;
            self.take_in(&entry)?;
            if let Some(responder) = responder {
                responder.send(());
            }
        }
        Ok(())
    }

    /// Reports a snapshot that [`photograph`] has taken. openraft takes none by itself, unless it
    /// needs one at once.
    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<Taken<E>> {
        let taken = self.state.taken.take();
        if taken.is_none() && !force {
            return None;
        }
        let (snapshots, memory) = (self.snapshots.clone(), self.memory.snapshot());
        let meta = self.state.meta();
        Some(Taken { snapshots, taken, now: Some((meta, memory)) })
    }

    async fn get_snapshot_builder(&mut self) -> Taken<E> {
        self.try_create_snapshot_builder(true).await.expect("a forced one is made")
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, body: Rc<[u8]>) -> io::Result<()> {
        // At a start it comes from the device.
        if self.state.found.borrow().as_ref().is_none_or(|found| found.meta != *meta) {
            self.snapshots.save(meta, &body).await?;
        }
        let end = end_of(meta);
        self.memory.restore(&body, Offset::new(end)).map_err(io::Error::other)?;
        *self.state.membership.borrow_mut() = meta.last_membership.clone();
        *self.state.last.borrow_mut() = meta.last_log_id;
        if !is_active(Mutant::ShowReplaced) {
            self.state.restored.set(end);
        }
        self.state.applied.raise(end);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<RaftSnapshot>> {
        let found = self.state.found.borrow().clone();
        let snapshot = match found {
            Some(found) => Some(found),
            None => self.snapshots.newest().await?,
        };
        Ok(snapshot.map(|snapshot| RaftSnapshot { meta: snapshot.meta, snapshot: snapshot.body }))
    }
}

type RaftSnapshot = openraft::type_config::alias::SnapshotOf<Types, Rc<[u8]>>;

/// Takes a snapshot and writes it. This is not left to openraft, because a full device must not
/// stop the quorum: the log holds everything.
pub(super) async fn photograph<E: Env, S: Memory>(
    (env, ended): (&E, &Watch),
    memory: &S,
    state: &State,
    snapshots: &Snapshots<E>,
) -> io::Result<()> {
    let meta = state.meta();
    let body: Rc<[u8]> = match memory.sendable_snapshot() {
        Some(snapshot) => env.spawn_blocking(snapshot).await.into(),
        None => memory.snapshot()().into(),
    };
    if ended.is_closed() || state.restored.get() > end_of(&meta) {
        return Err(io::Error::other("the quorum has ended, or the leader has sent a newer one"));
    }
    snapshots.save(&meta, &body).await?;
    tracing::info!(end = end_of(&meta), "took a snapshot of the metadata");
    *state.taken.borrow_mut() = Some(Snapshot { meta, body });
    Ok(())
}

/// openraft's snapshot builder. Usually the snapshot is already built.
pub(super) struct Taken<E: Env> {
    snapshots: Snapshots<E>,
    taken: Option<Snapshot>,
    now: Option<(SnapshotMeta, LazySnapshot)>,
}

impl<E: Env> RaftSnapshotBuilder<Types> for Taken<E> {
    type SnapshotData = Rc<[u8]>;

    async fn build_snapshot(&mut self) -> io::Result<RaftSnapshot> {
        if let Some(Snapshot { meta, body }) = self.taken.take() {
            return Ok(RaftSnapshot { meta, snapshot: body });
        }
        let (meta, snapshot) = self.now.take().expect("a builder builds one snapshot");
        let body: Rc<[u8]> = snapshot().into();
        self.snapshots.save(&meta, &body).await?;
        Ok(RaftSnapshot { meta, snapshot: body })
    }
}
