//! A cluster's topics, ACLs, quotas, users and settings as one file of YAML, for `ringbolt export` and `ringbolt apply`.
//!
//! | module | holds |
//! |---|---|
//! | `model` | the state that a file declares and that a cluster has, in one form |
//! | `file` | that state as YAML |
//! | `observe` | that state from a cluster |
//! | `plan` | the changes from one state to another; pure |
//! | `lockout` | the changes that take away the rights of the command's own user; pure |
//! | `execute` | the checks of those changes, and the changes |
//!
//! All goes through Kafka's protocol, so it works against Apache Kafka too.

pub(crate) mod execute;
pub(crate) mod file;
mod locate;
pub(crate) mod lockout;
pub(crate) mod model;
pub(crate) mod observe;
pub(crate) mod plan;
#[cfg(test)]
mod tests;
