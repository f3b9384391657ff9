//! The handle of a log: [`Log`].

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use crate::answer::OnDrop;
use crate::append::Append;
use crate::call::Call;
use crate::link::Link;
use crate::reader::Reader;
use crate::record::Record;
use crate::settings::Settings;
use crate::shard::{LogId, Position};
use crate::stored::StoredRecord;
use crate::threads::Threads;

/// A sequence of records with rising offsets, from [`Engine::log`](crate::Engine::log). Cloning shares it.
///
/// Readers get only synced records, so no crash takes back what they have seen. They wait for the sync of a record whose
/// append has not done so.
#[derive(Clone)]
pub struct Log(Link);

impl Log {
    pub(crate) fn new(threads: Arc<Threads>, shard: usize, id: Arc<LogId>) -> Log {
        Log(Link { threads, shard, id })
    }

    /// Its name.
    pub fn name(&self) -> &str {
        &self.0.id.name
    }

    /// Appends a record, and gives its offset once it is synced.
    pub fn append(&self, record: Record<'_>) -> Append<u64> {
        Append::new(self.0.clone(), [record], |offsets| offsets.start)
    }

    /// Appends records atomically, and gives their offsets once they are synced. They follow each other, and a crash leaves
    /// all of them or none. Together they may take 128 MiB.
    pub fn append_all<'a>(
        &self,
        records: impl IntoIterator<Item = Record<'a>>,
    ) -> Append<Range<u64>> {
        Append::new(self.0.clone(), records, |offsets| offsets)
    }

    /// Waits until the records of all earlier appends are synced.
    pub fn sync(&self) -> Call<()> {
        self.0.call(OnDrop::Cancel, async |log| log.sync().await)
    }

    /// The offset at which the log starts, and the one that its next record gets, after all earlier changes.
    pub fn offsets(&self) -> Call<Range<u64>> {
        self.0.call(OnDrop::Cancel, async |log| log.offsets().await)
    }

    /// Reads `limit` records from an offset or a time on. It gives fewer only at the end of the log.
    pub fn read(&self, from: impl Into<Position>, limit: usize) -> Call<Vec<StoredRecord>> {
        let (link, from) = (self.0.clone(), from.into());
        Call::new(async move { Reader::collect_up_to(link, from, limit).await })
    }

    /// Streams the records from an offset or a time on, up to the present end of the log.
    pub fn scan(&self, from: impl Into<Position>) -> Reader {
        Reader::scan(self.0.clone(), from.into())
    }

    /// Streams the records from an offset or a time on, and waits for further ones.
    pub fn follow(&self, from: impl Into<Position>) -> Reader {
        Reader::follow(self.0.clone(), from.into())
    }

    /// Deletes the records below `offset`, durably. The offset must not lie beyond the end.
    pub fn delete_before(&self, offset: u64) -> Call<()> {
        self.0.call(OnDrop::Finish, async move |log| log.delete_before(offset).await)
    }

    /// Deletes the records from `offset` on, durably, so the next record gets that offset. It may lie among the records of one
    /// append, but not among compacted ones. Readers that have passed it fail with
    /// [`ErrorKind::Truncated`](crate::ErrorKind::Truncated).
    pub fn truncate(&self, offset: u64) -> Call<()> {
        self.0.call(OnDrop::Finish, async move |log| log.truncate(offset).await)
    }

    /// Deletes all records, durably, and gives the next one this offset. A Raft log does that when it installs a snapshot.
    /// A crash on the way may leave the oldest records, or an empty log at the old start.
    pub fn restart_at(&self, offset: u64) -> Call<()> {
        self.0.call(OnDrop::Finish, async move |log| log.restart_at(offset).await)
    }

    /// Its settings.
    pub fn settings(&self) -> Call<Settings> {
        self.0.call(OnDrop::Cancel, async |log| Ok(log.settings()))
    }

    /// Replaces its settings, durably. They hold whenever the engine runs, even if the program does not open this log.
    pub fn configure(&self, settings: Settings) -> Call<()> {
        let Link { threads, shard, id } = self.0.clone();
        threads.call(shard, OnDrop::Finish, async move |shard| shard.configure(&id, settings).await)
    }
}

impl fmt::Debug for Log {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Log").field(&self.0.id.dir).finish()
    }
}
