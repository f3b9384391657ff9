//! The handle of an engine: [`Engine`].

use std::fmt;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;

use crate::answer::OnDrop;
use crate::call::Call;
use crate::error::Result;
use crate::log_handle::Log;
use crate::options::Options;
use crate::shard::Shard;
use crate::threads::Threads;

/// A directory of logs, and the threads that serve them. Cloning shares it.
///
/// The engine runs until [`Engine::close`], or until it and all its logs and readers are dropped. That last drop closes it
/// too, and blocks meanwhile. If the program ends in any other way, the next opening recovers each synced record.
#[derive(Clone)]
pub struct Engine(Arc<Threads>);

impl Engine {
    /// Opens a directory, or creates it. Fails with [`ErrorKind::Locked`](crate::ErrorKind::Locked) while it is open elsewhere.
    pub fn open(dir: impl AsRef<Path>) -> Call<Engine> {
        Engine::open_with(dir, Options::default())
    }

    /// Like [`Engine::open`], with other resources.
    pub fn open_with(dir: impl AsRef<Path>, options: Options) -> Call<Engine> {
        let dir = dir.as_ref().to_owned();
        Call::new(async move { Ok(Engine(Arc::new(Threads::start(dir, options).await?))) })
    }

    /// Opens a log with its stored settings, or creates one that keeps all its records.
    ///
    /// The name is that of its directory. It has up to 255 bytes, no slash and no control character. It neither begins with a
    /// dot, nor is it `journal`.
    pub fn log(&self, name: &str) -> Call<Log> {
        let (threads, shard, name) = (self.0.clone(), self.0.shard_of(name), name.to_owned());
        let opened = self.call(shard, async move |shard| shard.open_log(&name, true).await);
        Call::new(async move { Ok(Log::new(threads, shard, opened.await?)) })
    }

    /// The names of all logs in the directory, sorted.
    pub fn log_names(&self) -> Call<Vec<String>> {
        self.call(0, async |shard| shard.log_names().await)
    }

    /// Deletes a log with its records and settings, durably. It may be a damaged one. Its handles and readers fail with
    /// [`ErrorKind::NotFound`](crate::ErrorKind::NotFound) from then on, even if a new log gets the name. So may its calls
    /// that are in flight.
    pub fn delete_log(&self, name: &str) -> Call<()> {
        let (shard, name) = (self.0.shard_of(name), name.to_owned());
        self.call(shard, async move |shard| shard.delete_log(&name).await)
    }

    /// Finishes the calls that have begun, syncs all records, and releases the directory. Each later call on any handle fails
    /// with [`ErrorKind::Closed`](crate::ErrorKind::Closed).
    pub fn close(&self) -> Call<()> {
        let threads = self.0.clone();
        Call::new(async move { threads.close().await })
    }

    fn call<T: Send + 'static>(
        &self,
        shard: usize,
        work: impl AsyncFnOnce(Rc<Shard>) -> Result<T> + Send + 'static,
    ) -> Call<T> {
        self.0.call(shard, OnDrop::Finish, work)
    }
}

impl fmt::Debug for Engine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Engine").field(&self.0.dir).finish()
    }
}
