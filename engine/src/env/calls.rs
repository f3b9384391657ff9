//! System calls that may wait for a device, each on a blocking thread of its shard. The real
//! environments share this code.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::future::Future;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use super::{Entry, Space};
use crate::time::Timestamp;

/// The blocking threads of a shard.
pub trait Apart: 'static {
    /// Runs a call on one of them.
    fn apart<T: Send + 'static>(
        call: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = T>;
    /// Starts a call without waiting for it.
    fn begin(call: impl FnOnce() + Send + 'static);
}

/// Makes a call about a path.
pub(super) async fn on_path<A: Apart, T: Send + 'static>(
    path: &Path,
    call: impl FnOnce(PathBuf) -> T + Send + 'static,
) -> T {
    let path = path.to_owned();
    A::apart(move || call(path)).await
}

pub(super) async fn create_dir<A: Apart>(path: &Path) -> io::Result<()> {
    on_path::<A, _>(path, fs::create_dir_all).await
}

pub(super) async fn list<A: Apart>(path: &Path) -> io::Result<Vec<Entry>> {
    on_path::<A, _>(path, |path| entries(&path)).await
}

pub(super) async fn modified<A: Apart>(path: &Path) -> io::Result<Timestamp> {
    Ok(millis(on_path::<A, _>(path, fs::metadata).await?.modified()?))
}

pub(super) async fn rename<A: Apart>(from: &Path, to: &Path) -> io::Result<()> {
    let to = to.to_owned();
    on_path::<A, _>(from, move |from| fs::rename(from, to)).await
}

pub(super) async fn remove<A: Apart>(path: &Path) -> io::Result<()> {
    on_path::<A, _>(path, fs::remove_file).await
}

pub(super) async fn remove_dir<A: Apart>(path: &Path) -> io::Result<()> {
    on_path::<A, _>(path, fs::remove_dir).await
}

/// A real fsync: what fdatasync means for a directory differs between file systems.
pub(super) async fn sync_dir<A: Apart>(path: &Path) -> io::Result<()> {
    on_path::<A, _>(path, |path| File::open(path)?.sync_all()).await
}

thread_local! {
    /// The directories whose volumes this shard has flushed.
    static VOLUMES: RefCell<BTreeMap<PathBuf, Arc<File>>> = RefCell::default();
}

/// Flushes a volume through a descriptor that stays open. A newly opened one would miss errors that
/// were already reported to another flush.
pub(super) async fn sync_volume<A: Apart>(path: &Path) -> io::Result<()> {
    let known = VOLUMES.with_borrow(|volumes| volumes.get(path).cloned());
    let volume = match known {
        Some(volume) => volume,
        None => {
            let volume = Arc::new(on_path::<A, _>(path, File::open).await?);
            VOLUMES.with_borrow_mut(|all| all.insert(path.to_owned(), volume.clone()));
            volume
        }
    };
    A::apart(move || Ok(nix::unistd::syncfs(&*volume)?)).await
}

pub(super) async fn space<A: Apart>(path: &Path) -> io::Result<Space> {
    on_path::<A, _>(path, |path| Ok(space_of(&nix::sys::statvfs::statvfs(&path)?))).await
}

pub(super) fn space_of(volume: &nix::sys::statvfs::Statvfs) -> Space {
    let bytes = |blocks: u64| blocks.saturating_mul(volume.fragment_size());
    Space { total_bytes: bytes(volume.blocks()), usable_bytes: bytes(volume.blocks_available()) }
}

/// A time of the system in Kafka's milliseconds.
pub(super) fn millis(at: SystemTime) -> Timestamp {
    Timestamp(match at.duration_since(UNIX_EPOCH) {
        Ok(after) => i64::try_from(after.as_millis()).unwrap_or(i64::MAX),
        Err(before) => -i64::try_from(before.duration().as_millis()).unwrap_or(i64::MAX),
    })
}

fn entries(path: &Path) -> io::Result<Vec<Entry>> {
    let mut entries = Vec::new();
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        let Ok(name) = entry.file_name().into_string() else { continue };
        let metadata = match entry.metadata() {
            Ok(metadata) => metadata,
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            Err(error) => return Err(error),
        };
        let is_dir = metadata.is_dir();
        entries.push(Entry { name, is_dir, len: if is_dir { 0 } else { metadata.len() } });
    }
    entries.sort();
    Ok(entries)
}

/// The operations of [`Env`](super::Env) on paths, which both real environments have from here.
macro_rules! on_paths {
    ($apart:ty) => {
        async fn create_dir(&self, path: &std::path::Path) -> std::io::Result<()> {
            $crate::env::calls::create_dir::<$apart>(path).await
        }

        async fn list(&self, path: &std::path::Path) -> std::io::Result<Vec<Entry>> {
            $crate::env::calls::list::<$apart>(path).await
        }

        async fn modified(&self, path: &std::path::Path) -> std::io::Result<Timestamp> {
            $crate::env::calls::modified::<$apart>(path).await
        }

        async fn rename(
            &self,
            from: &std::path::Path,
            to: &std::path::Path,
        ) -> std::io::Result<()> {
            $crate::env::calls::rename::<$apart>(from, to).await
        }

        async fn remove(&self, path: &std::path::Path) -> std::io::Result<()> {
            $crate::env::calls::remove::<$apart>(path).await
        }

        async fn remove_dir(&self, path: &std::path::Path) -> std::io::Result<()> {
            $crate::env::calls::remove_dir::<$apart>(path).await
        }

        async fn sync_dir(&self, path: &std::path::Path) -> std::io::Result<()> {
            $crate::env::calls::sync_dir::<$apart>(path).await
        }

        async fn sync_volume(&self, path: &std::path::Path) -> std::io::Result<()> {
            $crate::env::calls::sync_volume::<$apart>(path).await
        }

        async fn space(&self, path: &std::path::Path) -> std::io::Result<Space> {
            $crate::env::calls::space::<$apart>(path).await
        }
    };
}

pub(super) use on_paths;
