//! The handlers: one file for each family of APIs. A handler gets a `context::RequestContext`. It
//! decodes the request's body, asks the [`authorizer`] about each resource that the body names, has the
//! rooms below do the work, and encodes the response.
//!
//! `produce` and `fetch` have two halves, so that a connection can have many of them in flight.
//! `dispatch` finds all other handlers.

mod access;
pub(crate) mod acls;
pub mod admin;
pub(crate) mod alter_configs;
pub(crate) mod api_versions;
pub mod authorizer;
pub(crate) mod client_quotas;
pub(crate) mod cluster;
pub(crate) mod consumer_groups;
pub(crate) mod context;
pub(crate) mod create_topics;
pub(crate) mod credentials;
pub(crate) mod delegation_tokens;
pub(crate) mod describe_configs;
pub(crate) mod describe_groups;
pub(crate) mod describe_topics;
pub(crate) mod dispatch;
pub(crate) mod elect_leaders;
pub(crate) mod features;
pub(crate) mod fetch;
pub(crate) mod find_coordinator;
mod findings;
pub(crate) mod group_offsets;
pub(crate) mod groups;
mod health;
pub(crate) mod leaders;
pub(crate) mod links;
pub(crate) mod log_dirs;
mod loggers;
pub(crate) mod metadata;
pub(crate) mod offsets;
pub(crate) mod produce;
pub(crate) mod producer_owners;
pub(crate) mod producers;
pub(crate) mod quorum;
pub(crate) mod quotas;
pub(crate) mod reassignments;
pub(crate) mod refusals;
pub(crate) mod releases;
mod restore;
pub(crate) mod share_fetch;
pub(crate) mod share_groups;
pub(crate) mod share_offsets;
pub(crate) mod share_peers;
mod streams_groups;
mod top;
pub(crate) mod topics;
pub(crate) mod transactions;
pub(crate) mod txn_offsets;

/// The items that a request names more than once, sorted.
pub(crate) fn named_twice<T: Ord + Copy>(mut all: Vec<T>) -> Vec<T> {
    all.sort_unstable();
    let mut twice: Vec<_> =
        all.windows(2).filter(|pair| pair[0] == pair[1]).map(|pair| pair[0]).collect();
    twice.dedup();
    twice
}

#[cfg(test)]
mod tests {
    use engine::ids::TopicId;

    use super::*;

    #[test]
    fn partitions_that_are_named_twice_are_found() {
        let twice = |all: &[(u64, i32)]| {
            let all = all.iter().map(|&(topic, index)| (TopicId::random(topic, topic), index));
            named_twice(all.collect()).into_iter().map(|(_, index)| index).collect::<Vec<_>>()
        };
        assert_eq!(twice(&[(1, 3), (1, 1), (1, 3), (1, 2), (1, 3), (1, 1)]), [1, 3]);
        assert_eq!(twice(&[(1, 3), (2, 3), (1, 2)]), [] as [i32; 0]);
    }
}
