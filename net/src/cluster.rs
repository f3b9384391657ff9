//! This node among the others. Shard 0 keeps the `metadata` and gives each shard its image. A
//! broker registers and sends heartbeats (`lifecycle`) through the [`controller_client`]; a
//! controller responds in the `controller_server`. `upgrade` refuses a feature that some
//! controller lacks.

mod controller_admin;
pub mod controller_client;
pub(crate) mod controller_server;
mod deaths;
mod isolation;
mod isr_changes;
pub(crate) mod lifecycle;
pub(crate) mod lifelines;
pub(crate) mod metadata;
pub(crate) mod report;
pub(crate) mod upgrade;
