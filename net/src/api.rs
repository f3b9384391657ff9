//! The handlers: one file for each family of APIs. A handler gets a [`context::RequestContext`]. It
//! decodes the request's body, asks the [`authorizer`] about each resource that the body names, has the
//! rooms below do the work, and encodes the response.
//!
//! [`produce`] and [`fetch`] have two halves, so that a connection can have many of them in flight.
//! [`dispatch`] finds all other handlers.

mod access;
pub mod acls;
pub mod admin;
pub mod alter_configs;
pub mod api_versions;
pub mod authorizer;
pub mod client_quotas;
pub mod cluster;
pub mod consumer_groups;
pub mod context;
pub mod create_topics;
pub mod credentials;
pub mod delegation_tokens;
pub mod describe_configs;
pub mod describe_groups;
pub mod describe_topics;
pub mod dispatch;
pub mod elect_leaders;
pub mod features;
pub mod fetch;
pub mod find_coordinator;
mod findings;
pub mod group_offsets;
pub mod groups;
mod health;
pub mod leaders;
pub mod links;
pub mod log_dirs;
mod loggers;
pub mod metadata;
pub mod offsets;
pub mod produce;
pub mod producer_owners;
pub mod producers;
pub mod quorum;
pub mod quotas;
pub mod reassignments;
pub mod refusals;
pub(crate) mod releases;
mod restore;
pub mod share_fetch;
pub mod share_groups;
pub mod share_offsets;
pub mod share_peers;
mod streams_groups;
pub mod topics;
pub mod transactions;
pub mod txn_offsets;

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
