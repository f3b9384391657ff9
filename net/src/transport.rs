//! Frames between two machines. A `channel` is a socket with or without TLS. `inbox` cuts its bytes into
//! `frame`s, and `budget` counts their memory. A [`link`] is a connection that this node opens to
//! another node.

pub(crate) mod budget;
pub(crate) mod channel;
pub(crate) mod dial;
pub(crate) mod frame;
pub(crate) mod inbox;
pub mod link;
