//! DescribeLinks and AlterLink. Both need rights on the cluster: a link reads any topic of its source, and creates topics here.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use config::links::{link_of, settings_of};
use coordinator::cluster::Topic;
use coordinator::cluster::acl::{Operation, Resource};
use coordinator::cluster::links::{Link, Mirror, MirrorState, Note};
use coordinator::controller::{
    CLIENT_BYTES_MAX, LinkChange, Refusal, Reply, Request, SourceTopic, Transition,
};
use coordinator::image::Image;
use engine::ids::TopicPartition;
use security::allowlist::Unlisted;
use wire::links::{
    AlterLinkRequest, AlterLinkResponse, Blocked, DescribeLinksResponse,
    DescribeRecentLinksRequest, DescribedGroup, DescribedLink, DescribedMirror, DescribedPartition,
    TopicResult,
};
use wire::{DecodeError, DecodeErrorKind, Encoded, ErrorCode, Reader, links};

use super::admin;
use super::context::RequestContext;
use crate::broker::deadline::DECISION_ENTRIES_MAX;
use crate::broker::errors;
use crate::broker::shard::Shard;
use crate::broker::shard::decide::ask_controller;
use crate::env::NetEnv;
use crate::metrics::links::{Links, Progress, Report};
use crate::mirror;

/// Longest text of a reason, in bytes. Its parts come from another cluster.
const REASON_BYTES_MAX: usize = 2 << 10;

/// Answers DescribeLinks.
pub(crate) fn describe<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    mut body: Reader<'_>,
) -> Result<Encoded, DecodeError> {
    let request = DescribeRecentLinksRequest::decode(&mut body, context.version)?;
    if let Err(error_code) = context.authorize(Operation::Describe, Resource::Cluster) {
        return Ok(context.encode(&DescribeLinksResponse { error_code, ..Default::default() }));
    }
    let (image, shared) = (shard.image(), &shard.options().metrics.links);
    let links = image.cluster().links().iter();
    let links = links.map(|link| described(&image, shared, link, &request));
    Ok(context.encode(&DescribeLinksResponse { links: links.collect(), ..Default::default() }))
}

fn brief(text: &str) -> Cow<'static, str> {
    Cow::Owned(text[..text.floor_char_boundary(REASON_BYTES_MAX)].into())
}

fn described<'i>(
    image: &'i Image,
    shared: &Links,
    (name, link): (&'i String, &'i Arc<Link>),
    request: &DescribeRecentLinksRequest<'_>,
) -> DescribedLink<'i> {
    let include_partitions = request.include_partitions;
    let age_max = u64::try_from(request.age_max_ms).ok().map(Duration::from_millis);
    let age_max = age_max.filter(|_| request.link.is_empty() || request.link == name);
    // Before the report, which is then at least as new.
    let is_outdated = age_max.is_some_and(|age_max| !shared.is_recent(name, age_max));
    let report = shared.reports().get(name).cloned();
    let is_syncing = report.is_some();
    let Report { mut problems, blocked, promoting, groups } = report.unwrap_or_default();
    problems.extend((is_syncing && is_outdated).then(|| links::OUTDATED.into()));
    let mirror = |topic: &'i Topic, mirror: &'i Mirror| {
        let progress = shared.progress();
        let led = topic.partitions().filter(|_| include_partitions).filter_map(|(partition, _)| {
            let progress = progress.get(&TopicPartition { topic: topic.id, partition })?;
            Some(partition_of(partition.0, progress))
        });
        let waits = promoting.get(&*topic.name).filter(|_| mirror.state == MirrorState::Promoting);
        let reason = if Note::of(mirror).is_some() { "" } else { &mirror.reason };
        DescribedMirror {
            topic: Cow::Borrowed(&topic.name),
            state: mirror.state as i8,
            reason: brief(waits.map_or(reason, String::as_str)),
            version: mirror.version,
            partition_count: topic.partitions.len() as i32,
            partitions: led.collect(),
        }
    };
    let mirrors = image.cluster().links().mirrors_of(name);
    let mirrors = mirrors.filter_map(|(id, it)| Some(mirror(image.topic_by_id(id)?, it)));
    let blocked = blocked.into_iter();
    let groups = groups.into_iter().map(|(group, it)| DescribedGroup {
        group: group.into(),
        state: it.state.into(),
        behind: it.behind,
        reason: brief(&it.reason),
    });
    DescribedLink {
        name: Cow::Borrowed(name),
        settings: settings_of(link),
        mirrors: mirrors.collect(),
        is_syncing,
        problems: problems.iter().map(|it| brief(it)).collect(),
        blocked: blocked
            .map(|(topic, why)| Blocked { topic: topic.into(), reason: brief(&why) })
            .collect(),
        groups: groups.collect(),
    }
}

fn partition_of(partition: i32, progress: &Progress) -> DescribedPartition<'static> {
    let (source_start, source_end) = progress.source.unwrap_or((0, -1));
    DescribedPartition {
        partition,
        end: progress.end,
        source_start,
        source_end,
        heard_ms: progress.heard_ms,
        synced_ms: progress.synced_ms,
        gain: progress.gain,
        open_transactions: progress.open_transactions,
        problem: brief(progress.problem.as_deref().unwrap_or_default()),
    }
}

/// `None`: the action or a state is unknown.
fn change_of(request: &AlterLinkRequest<'_>) -> Option<LinkChange> {
    let link = || Arc::new(link_of(&request.settings, request.client));
    let topic = |it: links::SourceTopic<'_>| SourceTopic {
        name: it.name.into(),
        id: it.id,
        partitions: it.partitions,
        overrides: it.configs.iter().map(|it| (it.name.into(), it.value.into())).collect(),
    };
    let transition = |it: links::Transition<'_>| {
        Some(Transition {
            topic: it.topic.into(),
            to: MirrorState::of_code(it.state)?,
            reason: it.reason.into(),
            version: Some(it.version).filter(|version| *version != -1),
            accepts_gaps: it.accepts_gaps,
        })
    };
    Some(match request.action {
        links::CREATE => LinkChange::Create(link()),
        links::UPDATE => LinkChange::Update(link()),
        links::DELETE => LinkChange::Delete,
        links::MIRROR => LinkChange::Mirror(request.topics.iter().map(topic).collect()),
        links::MOVE => {
            LinkChange::Move(request.transitions.iter().map(transition).collect::<Option<_>>()?)
        }
        links::SYNCED => LinkChange::Synced(
            request.synced.iter().map(|it| (it.topic.into(), it.at_ms)).collect(),
        ),
        _ => return None,
    })
}

fn refused(error_code: ErrorCode, message: String) -> AlterLinkResponse<'static> {
    AlterLinkResponse { error_code, error_message: Some(message.into()), ..Default::default() }
}

/// Refuses a link that this broker would not serve, so that the sender learns it at once. Each broker checks again
/// before it connects. A stored link can always be paused.
async fn check_allowed<E: NetEnv>(
    shard: &Shard<E>,
    name: &str,
    change: &LinkChange,
) -> Result<(), Unlisted> {
    let link = match change {
        LinkChange::Update(link) if link.client.0.is_empty() => {
            shard.image().cluster().links().link(name).filter(|_| !link.paused).cloned()
        }
        LinkChange::Create(link) | LinkChange::Update(link) => Some(link.clone()),
        _ => None,
    };
    // The controller refuses longer properties.
    let Some(link) = link.filter(|it| it.client.0.len() <= CLIENT_BYTES_MAX) else { return Ok(()) };
    let allowlist = shard.options().broker.security.link_allowlist.clone();
    shard.env().spawn_blocking(move || mirror::check_allowed(&link.client.0, &allowlist)).await
}

/// Answers AlterLink.
pub(crate) async fn alter<E: NetEnv>(
    shard: &Shard<E>,
    context: RequestContext<'_>,
    mut body: Reader<'_>,
) -> Result<Encoded, DecodeError> {
    let request = AlterLinkRequest::decode(&mut body, context.version)?;
    if let Err(error_code) = context.authorize(Operation::Alter, Resource::Cluster) {
        return Ok(context.encode(&AlterLinkResponse { error_code, ..Default::default() }));
    }
    if request.topics.len() + request.transitions.len() + request.synced.len()
        > DECISION_ENTRIES_MAX
    {
        return Err(body.error(DecodeErrorKind::CountTooLarge));
    }
    let Some(change) = change_of(&request) else {
        let message = "The action or a state is unknown.".into();
        return Ok(context.encode(&refused(ErrorCode::InvalidRequest, message)));
    };
    // An older controller could not even read the request.
    let enabled = LinkChange::check_enabled(shard.image().cluster());
    if let Err(Refusal { why, message }) = enabled {
        return Ok(context.encode(&refused(errors::of_refusal(why), message)));
    }
    if !matches!(change, LinkChange::Synced(_)) {
        context.audit(format_args!("link {}: {change:?}", request.name));
    }
    if let Err(unlisted) = check_allowed(shard, request.name, &change).await {
        let message = brief(&unlisted.to_string()).into_owned();
        return Ok(context.encode(&refused(ErrorCode::InvalidConfig, message)));
    }
    let decision = Request::AlterLink { name: request.name.into(), change };
    let response = match ask_controller(shard, decision, request.timeout_ms).await {
        Ok(Reply::AlteredLink(Ok(topics))) => {
            let results = topics.into_iter().map(|(topic, decided)| {
                let (error_code, error_message) = admin::outcome(decided);
                TopicResult { topic: topic.into(), error_code, error_message }
            });
            AlterLinkResponse { results: results.collect(), ..Default::default() }
        }
        Ok(Reply::AlteredLink(Err(Refusal { why, message }))) => {
            refused(errors::of_refusal(why), message)
        }
        Ok(_) => unreachable!("a reply is of its request's kind"),
        Err(why) => refused(errors::of_no_reply(why), why.to_string()),
    };
    Ok(context.encode(&response))
}
