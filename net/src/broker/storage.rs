//! Where partitions are stored, and what the log directories record about them.
//!
//! * [`log_dirs`] says which device has a partition. `files` removes a partition's files or sets them aside.
//!   `holdings` reads which records such files have.
//! * `inventory` tells a lost partition from a new one, and `extents` expose an older copy of one.
//! * `losses` keeps the notes of lost records.

mod disk_use;
pub(super) mod extents;
pub(crate) mod files;
pub(super) mod holdings;
pub(super) mod inventory;
pub mod log_dirs;
pub(crate) mod losses;
pub(crate) mod progress;
