//! # replication: one log on several brokers
//!
//! These are the invariants of this crate. `tests/simulated` tries each on thousands of seeds, and
//! proves that it can see ([`mutant`]):
//! * **AckedIsNeverLost**: a batch whose producer asked for all and was answered stays, at its
//!   offset, as long as the controller elects from the ISR or the ELR.
//! * **LogMatching**: two replicas with a record of the same epoch at the same offset are equal up
//!   to there.
//! * **LeaderCompleteness**: a leader has everything that was committed before.
//! * **OneLeaderPerEpoch**: no two brokers ever lead in the same leader epoch.
//! * **MonotonicWatermark**: within a leader epoch the high watermark never falls.
//! * **NoReadAboveWatermark**: consumers see nothing that is not committed, on leaders and
//!   followers.
//! * **ReadCommittedIsDecided**: read-committed consumers see nothing of a transaction whose end is
//!   not committed, and receive the list of aborted transactions.
//! * **NoHangingTransaction**: no batch begins a transaction that its coordinator has ended.
//!
//! The crate knows neither Kafka's wire format nor the cluster's layout: it has no network and no
//! controller.
//!
//! ## Map
//!
//! * [`role`]: this broker's role in a partition. Start here.
//! * [`leader`]: the in-sync set and the high watermark. [`follower`]: responses, and how much is
//!   committed. [`divergence`]: where two logs diverge.
//! * [`fetcher`] and [`stream`]: the two ends of a fetch stream.
//! * [`mirror`]: the leader's side of a partition that copies another cluster's.
//! * [`tier`]: the old records that a bucket holds for all replicas.
//! * [`messages`]: the messages between brokers and to the controller, as data.
//! * [`partition`]: the driver that joins a role with a log. The one async file.
//! * [`config`], [`mutant`].

#![deny(unreachable_pub)]

pub mod config;
pub mod divergence;
pub mod fetcher;
pub mod follower;
pub mod leader;
pub mod messages;
pub mod mirror;
pub mod mutant;
pub mod partition;
pub mod role;
pub mod stream;
pub mod tier;

pub use leader::Acks;
pub use partition::{Guard, Isolation, Marker, Partition, Ticket, Verification};
