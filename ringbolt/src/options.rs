//! The resources of an engine, and how its shards divide them.

use std::time::Duration;

use engine::StoreOptions;
use engine::env::real::raise_limit;
use nix::sys::resource::Resource;

const SHARDS_MAX: usize = 256;
/// The least cache and the fewest descriptors of one shard.
const CACHE_BYTES_MIN: usize = 4 << 20;
const OPEN_FILES_MIN: usize = 64;
/// The most descriptors of an engine, unless it is told otherwise.
const OPEN_FILES_USUAL_MAX: u64 = 1 << 16;
/// The smallest part of a journal. Each part takes a descriptor.
const PART_BYTES_MIN: u64 = 2 << 20;
/// A caller that polls holds up the other tasks of its thread.
const BUSY_POLL_MAX: Duration = Duration::from_millis(10);

/// The resources of an [`Engine`](crate::Engine). They may change from one opening to the next.
///
/// Later releases may add fields, so fill the others from the default.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Options {
    /// The threads that own the logs: one by default. Each log belongs to one of them, and one outruns most disks.
    pub shards: usize,
    /// The most memory for the newest records of all logs: 256 MiB by default.
    pub cache_bytes: usize,
    /// The most file descriptors to use. Appends slow down if they go to more logs at a time than half of this number.
    ///
    /// By default the engine raises the soft limit of the process to the hard one, and uses half of that.
    pub open_files: Option<usize>,
    /// The longest wait for which a shard and its caller poll in place of sleeping: 500 µs by default, and at most 10 ms.
    ///
    /// They do so only while one writer appends alone, and only if that makes it clearly faster. That
    /// writer then keeps up to two processors busy. Zero turns polling off, and so does a single processor.
    pub busy_poll: Duration,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            shards: 1,
            cache_bytes: 256 << 20,
            open_files: None,
            busy_poll: Duration::from_micros(500),
        }
    }
}

/// The part of the resources that each shard has.
#[derive(Clone)]
pub(crate) struct Budget {
    pub store: StoreOptions,
    /// How many logs it may open, check or close at a time.
    pub logs_at_once: usize,
    pub busy_poll: Duration,
}

impl Options {
    /// Divides the resources. An error names the option that is out of range.
    pub(crate) fn budget(&self) -> Result<Budget, String> {
        let Options { shards, cache_bytes, open_files, busy_poll } = *self;
        if !(1..=SHARDS_MAX).contains(&shards) {
            return Err(format!("`shards` must be from 1 to {SHARDS_MAX}"));
        }
        if cache_bytes / shards < CACHE_BYTES_MIN {
            return Err(format!(
                "`cache_bytes` must be at least {} MiB for each shard",
                CACHE_BYTES_MIN >> 20
            ));
        }
        if busy_poll > BUSY_POLL_MAX {
            return Err(format!("`busy_poll` must be at most {BUSY_POLL_MAX:?}"));
        }
        let has_processors = std::thread::available_parallelism().is_ok_and(|it| it.get() > 1);
        let busy_poll = if has_processors { busy_poll } else { Duration::ZERO };
        let usual =
            || (raise_limit(Resource::RLIMIT_NOFILE) / 2).min(OPEN_FILES_USUAL_MAX) as usize;
        let all_files = open_files.unwrap_or_else(usual);
        let files = all_files / shards;
        if files < OPEN_FILES_MIN {
            return Err(format!(
                "each shard needs {OPEN_FILES_MIN} file descriptors, and the engine has {all_files}: raise `open_files` or `ulimit -n`"
            ));
        }
        let mut store = StoreOptions::default();
        store.shard = (0, shards);
        store.awaits_lost_segments = true;
        store.cache_bytes = cache_bytes / shards;
        store.journal_bytes =
            store.journal_bytes.min((all_files as u64 / 8).saturating_mul(PART_BYTES_MIN));
        store.bounds.written_files_max = files / 2;
        store.bounds.old_files_max = files / 8;
        Ok(Budget { store, logs_at_once: (files / 16).min(64), busy_poll })
    }
}
