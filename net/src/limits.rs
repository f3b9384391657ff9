//! The broker's limits: one identity, a few primitives and one table.
//!
//! | part | is |
//! |---|---|
//! | [`Tenant`] | the client that a limit counts for |
//! | [`FairSemaphore`](engine::wait::FairSemaphore) | permits for costly work, round robin by tenant |
//! | `pool` | a capacity of bytes, connections or producers |
//! | `Meter` | a rate, as of a quota |
//! | [`table`] | each limit's setting, default and effect; `docs/limits.md` is generated from it |
//! | [`sizing`] | the capacities that follow from the machine |
//! | `hits` | the counters and warnings of limits that act |
//!
//! A tenant that is alone can use all of every limit. A semaphore and a pool each have a small reserve above
//! the limit for tenants that hold little, so a full one does not lock those out. No limit weakens a guarantee:
//! a full table refuses or delays the newcomer.

pub(crate) mod hits;
pub(crate) mod pool;
pub mod sizing;
pub mod table;
mod tenant;
pub(crate) mod weak_map;

pub use table::Limit;
pub use tenant::{Tenant, host_of};
