//! Frames between two machines. `inbox` cuts a stream into [`frame`]s, [`budget`] counts their memory, and a
//! [`link`] is a connection that this node opens to another one.

pub mod budget;
pub mod frame;
pub(crate) mod inbox;
pub mod link;
