//! The settings of the stores: how segments are written, and the sizes of cache and journal.

use super::settings::{Apply, Setting, Values, row};

/// The settings that all stores of a broker share.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct StoreConfig {
    /// `log.direct.io`.
    pub is_direct: bool,
    /// `log.cache.bytes`; 0 follows the memory.
    pub cache_bytes: usize,
    /// `log.journal.bytes`.
    pub journal_bytes: u64,
}

impl Default for StoreConfig {
    fn default() -> StoreConfig {
        StoreConfig { is_direct: true, cache_bytes: 0, journal_bytes: 1 << 30 }
    }
}

pub(super) const DIRECT_IO: Setting = row(
    "log.direct.io",
    Values::Flag,
    "true",
    "",
    "Writes segments by direct I/O where the file system gains by it; `false`: through the page cache.",
    Apply::Flag(|config, is_direct| config.store.is_direct = is_direct),
);

pub(super) const CACHE: Setting = row(
    "log.cache.bytes",
    Values::Number(0, 1 << 46),
    "0",
    "bytes",
    "Memory for the newest batches, divided among shards and log directories; 0: it follows memory.bytes.",
    Apply::Number(|config, n| config.store.cache_bytes = n as usize),
);

pub(super) const JOURNAL: Setting = row(
    "log.journal.bytes",
    Values::Number(1 << 20, 1 << 40),
    "1073741824",
    "bytes",
    "Size to which the journals of one log directory may grow; at most a 16th of its volume.",
    Apply::Number(|config, n| config.store.journal_bytes = n as u64),
);
