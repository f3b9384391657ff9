//! The releases of this node and of the dedicated controllers. Operators may have no way to a controller's listener, so a broker asks.

use std::cell::RefCell;
use std::time::Duration;

use engine::time::Instant;
use engine::wait::Turns;

use crate::broker::shard::Shard;
use crate::env::NetEnv;
use crate::transport::link::{Link, LinkError};
use crate::wire::health::{DescribeHealthRequest, DescribeHealthResponse, ReleaseOfNode};

/// How long a controller may take to accept a connection, and to answer.
const ANSWER_MAX: Duration = Duration::from_millis(400);
/// How long answers are kept, so that clients cannot use up a controller's connections.
const KEPT_FOR: Duration = Duration::from_millis(500);

/// The last answers to a shard, and until when they count.
#[derive(Default)]
struct Heard {
    turns: Turns,
    last: RefCell<Option<(Instant, Vec<ReleaseOfNode<'static>>)>>,
}

/// A response that has only the release of this node.
pub(crate) fn own() -> DescribeHealthResponse<'static> {
    DescribeHealthResponse {
        version: env!("CARGO_PKG_VERSION").into(),
        commit: crate::metrics::COMMIT.get().copied().unwrap_or_default().into(),
        ..Default::default()
    }
}

/// The releases of the voters that are no brokers. One that is silent, or older than 0.2.0, is left out.
pub(super) async fn of_controllers<E: NetEnv>(shard: &Shard<E>) -> Vec<ReleaseOfNode<'static>> {
    let heard = shard.state::<Heard>();
    let _turn = heard.turns.take().await;
    if let Some((_, all)) = heard.last.borrow().as_ref().filter(|it| shard.env().now() < it.0) {
        return all.clone();
    }
    let mut voters = match shard.quorum_status().await {
        Some(status) => Vec::from_iter(status.voters.into_iter().map(|it| (it.id, it.endpoint))),
        None => shard.options().quorum.as_ref().map(|it| it.voters.clone()).unwrap_or_default(),
    };
    voters.retain(|(id, _)| shard.image().broker(*id).is_none());
    let mut all = Vec::new();
    for (id, endpoint) in voters {
        all.extend(ask(shard, id.0, &endpoint).await);
    }
    heard.last.replace(Some((shard.env().now().after(KEPT_FOR), all.clone())));
    all
}

async fn ask<E: NetEnv>(
    shard: &Shard<E>,
    node_id: i32,
    endpoint: &str,
) -> Result<ReleaseOfNode<'static>, LinkError> {
    let connector = shard.options().security.to_controllers();
    let mut link = Link::connect(shard.env(), &connector, endpoint, ANSWER_MAX).await?;
    let frame = link.call(&DescribeHealthRequest::default(), 0, ANSWER_MAX).await?;
    let DescribeHealthResponse { version, commit, .. } = frame.decode(0)?;
    let (version, commit) = (version.into_owned().into(), commit.into_owned().into());
    Ok(ReleaseOfNode { node_id, version, commit })
}
