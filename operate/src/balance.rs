//! Spreads leaders and replicas over brokers and disks, and drains brokers, through Kafka's protocol.
//!
//! [`observe`] reads a [`layout`], [`plan`] improves it, and [`execute`] makes the moves under a
//! [`throttle`]. All state is in the cluster, so any run may be interrupted and repeated.

pub(crate) mod continuous;
pub(crate) mod drain;
pub(crate) mod execute;
pub(crate) mod layout;
pub(crate) mod observe;
pub(crate) mod orders;
pub(crate) mod plan;
mod scales;
#[cfg(test)]
mod tests;
pub(crate) mod throttle;

/// The reason why a plan was not made, or not finished.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BalanceError {
    /// A request failed.
    #[error(transparent)]
    Admin(#[from] client::admin::Error),
    /// The cluster is in no state to be balanced.
    #[error("nothing is balanced while {0}")]
    Unhealthy(String),
    /// The plan is out of date.
    #[error("{0} changed after the plan was made; plan again")]
    Changed(String),
    /// A wave made no progress for [`execute::STALL_MAX`].
    #[error(
        "the move of {0} made no progress and was cancelled; see that its brokers are up, and that \
         the throttle is above the rate of its producers"
    )]
    Stalled(String),
}
