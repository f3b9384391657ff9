//! Share groups on the leaders of partitions (KIP-932). The decisions are in [`coordinator::group::share`]; this room
//! gives each window its log, its clock and its way to the coordinator.
//!
//! ```text
//! ShareFetch ─► deliver ─► partition (a window, on the partition's shard) ─► store ─► the group's coordinator
//!                  │            └─► dead_letters ─► the leader of their topic
//!                  └─► batches ─► broker::read
//! ```
//!
//! No window is borrowed across a wait, and no request is completed from inside another: waiters learn of a change
//! through a watch. A waiting fetch holds no records.

use std::net::SocketAddr;
use std::sync::MutexGuard;

use coordinator::cluster::features::SHARE_VERSION;
use coordinator::group::consumer::topics::View;
use coordinator::group::request::{Reply, Request};
use coordinator::group::share::config::Settings;
use coordinator::group::share::{self, Action, Fault};
use wire::ErrorCode;

use crate::broker::admission::share_session::{MemberKey, ShareSessions};
use crate::broker::shard::Shard;
use crate::env::NetEnv;
use crate::hosted;
use crate::limits::Tenant;

mod batches;
pub(crate) mod dead_letters;
pub(crate) mod deliver;
pub(crate) mod inspect;
mod partition;
pub(crate) mod store;

pub(crate) use partition::transfer;

/// The `share.version` from which on there are dead letters.
const DEAD_LETTERS_LEVEL: i16 = 2;

/// An error code, and its message if the code does not say it all.
pub(crate) type Failure = (ErrorCode, Option<String>);

/// Whether the cluster has switched share groups on.
pub(crate) fn is_on<E: NetEnv>(shard: &Shard<E>) -> bool {
    shard.image().cluster().feature(SHARE_VERSION) >= 1
}

/// A group's effective settings.
pub(crate) fn settings<E: NetEnv>(shard: &Shard<E>, group: &str) -> Settings {
    let image = shard.image();
    let mut settings = shard.options().broker.groups.share.of_group(image.group_overrides(group));
    if image.cluster().feature(SHARE_VERSION) < DEAD_LETTERS_LEVEL {
        (settings.dead_letter_topic, settings.rules.has_dead_letters) = (None, false);
    }
    settings
}

/// The share sessions among which a member's is.
pub(crate) fn sessions<'s, E: NetEnv>(
    shard: &'s Shard<E>,
    member: &MemberKey,
) -> MutexGuard<'s, ShareSessions> {
    shard.options().share_sessions.of(member)
}

/// Ends the sessions of a closed connection, and takes their members' records back.
pub(crate) fn on_disconnect<E: NetEnv>(shard: &Shard<E>, peer: SocketAddr) {
    let members = shard.options().share_sessions.on_disconnect(peer);
    members.iter().for_each(|member| deliver::release_all(shard, member));
}

/// Asks a group's machine, if this broker is its coordinator.
pub(crate) async fn ask<E: NetEnv>(
    shard: &Shard<E>,
    tenant: Tenant,
    group: &str,
    action: Action,
) -> Result<share::Reply, Failure> {
    let request = share::Request { group: group.into(), view: View::new(shard.image()), action };
    match hosted::groups::ask(shard, tenant, group, Request::Share(Box::new(request))).await {
        Ok(Reply::Share(reply)) => reply.map_err(|fault| {
            let message = match fault {
                Fault::GroupIdNotFound => format!("Group {group} not found."),
                Fault::OtherType => format!("Group {group} is not a share group."),
                fault => fault.to_string(),
            };
            (code_of(fault), Some(message))
        }),
        Ok(_) => unreachable!("a reply is of its request's kind"),
        Err(code) => Err((code, None)),
    }
}

fn code_of(fault: Fault) -> ErrorCode {
    match fault {
        Fault::InvalidRequest(_) => ErrorCode::InvalidRequest,
        Fault::GroupIdNotFound | Fault::OtherType => ErrorCode::GroupIdNotFound,
        Fault::UnknownMemberId => ErrorCode::UnknownMemberId,
        Fault::FencedMemberEpoch => ErrorCode::FencedMemberEpoch,
        Fault::GroupMaxSizeReached => ErrorCode::GroupMaxSizeReached,
        Fault::NonEmptyGroup => ErrorCode::NonEmptyGroup,
        Fault::Incomplete => ErrorCode::CoordinatorLoadInProgress,
        Fault::NotAssigned => ErrorCode::UnknownTopicOrPartition,
        Fault::FencedLeaderEpoch => ErrorCode::FencedLeaderEpoch,
        Fault::FencedStateEpoch => ErrorCode::FencedStateEpoch,
    }
}
