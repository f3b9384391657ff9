//! The release, the clock, the certificates and the metadata's disk of this node and of the dedicated controllers. Operators may have no way to a controller's listener, so a broker asks.

use std::borrow::Cow;
use std::cell::RefCell;
use std::time::Duration;

use engine::time::Instant;
use engine::wait::Semaphore;
use security::Security;
use wire::health::{
    CertificateOfListener, DescribeHealthRequest, DescribeHealthResponse, HealthOfDir,
    ReleaseOfNode,
};

use crate::broker::concurrency::together;
use crate::broker::shard::Shard;
use crate::broker::storage::log_dirs::LogDir;
use crate::env::NetEnv;
use crate::transport::link::{Link, LinkError};

/// How long a controller may take to accept a connection, and to answer.
const ANSWER_MAX: Duration = Duration::from_millis(400);
/// How long answers are kept, so that clients cannot use up a controller's connections.
const KEPT_FOR: Duration = Duration::from_millis(500);

/// The last answers to a shard, and until when they count.
#[derive(Default)]
struct Heard {
    turns: Semaphore,
    last: RefCell<Option<(Instant, Vec<ReleaseOfNode<'static>>)>>,
}

/// A response that has only the release, the clock and the certificates of this node, and the directory of its metadata.
pub(crate) fn own(
    env: &impl NetEnv,
    security: &Security,
    metadata: Option<&LogDir>,
) -> DescribeHealthResponse<'static> {
    let mut refusals = security.refused_renewals();
    let certificates =
        security.expiries().into_iter().map(|(listener, seconds)| CertificateOfListener {
            refusal: refusals.remove(&listener).unwrap_or_default().into(),
            listener: listener.into(),
            expires_ms: seconds.saturating_mul(1_000),
        });
    DescribeHealthResponse {
        certificates: certificates.collect(),
        version: env!("CARGO_PKG_VERSION").into(),
        commit: crate::metrics::COMMIT.get().copied().unwrap_or_default().into(),
        metadata_dirs: metadata.map(of_dir).into_iter().collect(),
        wall_ms: env.own_wall().0,
        ..Default::default()
    }
}

pub(super) fn of_dir(dir: &LogDir) -> HealthOfDir<'static> {
    let health = dir.health().clone();
    let scrub = health.scrub.unwrap_or_default();
    HealthOfDir {
        path: dir.shown_path().into(),
        state: health.state.name().into(),
        stalled_ms: health.stalled_for.as_millis() as i64,
        probe_us: health.probe_time.map_or(-1, |it| it.as_micros() as i64),
        is_scrubbing: health.scrub.is_some() || health.is_scrub_wanted,
        scrub_bytes: scrub.bytes.cast_signed(),
        scrub_total_bytes: scrub.total_bytes.cast_signed(),
        scrub_findings: health.scrub_findings.cast_signed(),
        scrub_skipped: health.scrub_skipped.cast_signed(),
        scrubbed_at_ms: health.scrubbed_at.map_or(-1, |it| it.0),
        busy_percent: health.disk_use.map_or(-1, |it| it.busy_percent.into()),
        appended_rate: health.disk_use.map_or(0, |it| it.appended_rate.cast_signed()),
        written_rate: health.disk_use.map_or(0, |it| it.written_rate.cast_signed()),
        late_percent: 0,
    }
}

/// The answers of the voters that are no brokers. One that is silent is left out.
pub(super) async fn of_controllers<E: NetEnv>(shard: &Shard<E>) -> Vec<ReleaseOfNode<'static>> {
    let heard = shard.state::<Heard>();
    let _turn = heard.turns.take().await;
    if let Some((_, all)) = heard.last.borrow().as_ref().filter(|it| shard.env().now() < it.0) {
        return all.clone();
    }
    let mut voters = shard.voters().await;
    voters.retain(|(id, _)| shard.image().broker(*id).is_none());
    let each = voters.iter().map(|(id, endpoint)| ask(shard, id.0, endpoint));
    let all = Vec::from_iter(together(each.collect()).await.into_iter().flatten());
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
    let DescribeHealthResponse { version, commit, metadata_dirs, wall_ms, certificates, .. } =
        frame.decode(0)?;
    let owned = |text: Cow<'_, str>| Cow::Owned(text.into_owned());
    let dirs = metadata_dirs.iter().map(|dir| HealthOfDir {
        path: owned(dir.path),
        state: owned(dir.state),
        stalled_ms: dir.stalled_ms,
        probe_us: dir.probe_us,
        ..Default::default()
    });
    let certificates = certificates.iter().map(|it| CertificateOfListener {
        listener: owned(it.listener),
        refusal: owned(it.refusal),
        expires_ms: it.expires_ms,
    });
    let certificates = certificates.collect();
    let (version, commit) = (owned(version), owned(commit));
    Ok(ReleaseOfNode {
        node_id,
        version,
        commit,
        metadata_dirs: dirs.collect(),
        wall_ms,
        certificates,
    })
}
