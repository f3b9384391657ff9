//! Keeps the committed offsets of consumer groups in the bucket, for a restore. The first live broker does so.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::error::Error;
use std::sync::Arc;
use std::time::{Duration, Instant};

use client::admin;
use client::admin::{Admin, SHARE};
use coordinator::cluster::tiers::is_tiered;
use engine::ids::TopicId;
use engine::time::Timestamp;
use futures_lite::future::block_on;
use net::process::Node;
use tiering::offsets;
use wire::ErrorCode;

use crate::link::is_first;

/// Most groups that are asked about at once.
const BATCH_GROUPS_MAX: usize = 100;

/// A failure is a finding after this time. Elections and restarts of coordinators are shorter.
const SHOWN_AFTER: Duration = Duration::from_secs(60);

/// A failure that will not pass.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Unfit(String);

/// The offsets of one topic, by group.
type Groups = BTreeMap<String, Vec<(i32, i64)>>;

/// Starts the thread on a broker with a bucket. It ends with the process.
pub(crate) fn start(node: &Arc<Node>) {
    if node.remote.bucket().is_none() {
        return;
    }
    let (node, thread) = (node.clone(), std::thread::Builder::new().name("offsets".into()));
    let interval = node.config.tiering.in_force(&Default::default()).task_interval;
    let run = move || {
        let (mut saved, mut failing_since, mut has_warned) = (BTreeMap::new(), None, false);
        loop {
            std::thread::sleep(interval);
            let may_write = node.remote.access() == tiering::remote::Access::ReadWrite;
            let failure = if may_write { save(&node, &mut saved).err() } else { None };
            failing_since = failure.as_ref().map(|_| failing_since.unwrap_or_else(Instant::now));
            let lasts = failing_since.is_some_and(|since| since.elapsed() >= SHOWN_AFTER);
            let why = failure.filter(|error| lasts || error.is::<Unfit>()).map(|error| {
                let why = error.to_string().replace(char::is_control, "\u{fffd}");
                format!("the offsets of groups are not saved in the bucket, so a restore would lack them: {why}")
            });
            if let Some(why) = why.as_ref().filter(|_| !has_warned) {
                tracing::warn!("{why}");
            }
            has_warned = why.is_some();
            node.remote.set_offsets_fault(why);
        }
    };
    if let Err(error) = thread.spawn(run) {
        tracing::error!(%error, "the thread that saves the groups' offsets cannot start");
    }
}

/// A client that sees all groups and these topics: the node's own identity, or else that of `admin.client.config`.
fn connect(node: &Node, topics: &BTreeMap<String, TopicId>) -> Result<Admin, Box<dyn Error>> {
    let checked = |target| -> Result<Admin, Box<dyn Error>> {
        let mut admin = Admin::new(target).frugal();
        // With fewer rights it would get shorter answers, and no error.
        let is_denied =
            |error: &admin::Error| error.code() == Some(ErrorCode::ClusterAuthorizationFailed);
        let names = Vec::from_iter(topics.keys().map(String::as_str));
        let hidden = admin.metadata(Some(&names))?.into_values().filter_map(Result::err);
        let sees_topics =
            !hidden.filter_map(|it| it.code()).any(|it| it == ErrorCode::TopicAuthorizationFailed);
        if !sees_topics || admin.quorum().as_ref().is_err_and(is_denied) {
            let why = "the node's own user, or that of admin.client.config, needs Describe on the cluster, on all \
                       groups and on the tiered topics";
            return Err(Unfit(why.into()).into());
        }
        Ok(admin)
    };
    match crate::own_target::of_identity(node).map(checked) {
        Some(own) if own.is_ok() || node.config.admin.client.is_none() => own,
        _ => checked(crate::own_target::of_node(node).map_err(|error| Unfit(error.to_string()))?),
    }
}

/// Brings the bucket up to date; `saved` is what it has. A group that cannot be asked about keeps its offsets.
fn save(node: &Node, saved: &mut BTreeMap<TopicId, Groups>) -> Result<(), Box<dyn Error>> {
    let (image, remote, now) = (node.metrics.image(), &*node.remote, || node.now());
    let tiered = image.topics().filter(|it| is_tiered(&it.overrides) && is_first(node, &image));
    let ids = BTreeMap::from_iter(tiered.map(|it| (it.name.to_string(), it.id)));
    let (offset, mut failure) = (image.offset(), None::<Box<dyn Error>>);
    drop(image);
    let mut known = BTreeMap::new();
    for id in ids.values() {
        // No fresh offsets equal these, so a damaged object is replaced.
        let load = || match block_on(offsets::load(remote, &remote.keys, *id, &now)) {
            Err(fault) if fault.cause == tiering::bucket::Cause::Damaged => {
                Ok(Groups::from([(String::new(), Vec::new())]))
            }
            loaded => loaded.map(|it| it.into_iter().flat_map(|it| it.groups).collect()),
        };
        known.insert(*id, saved.remove(id).map_or_else(load, Ok)?);
    }
    *saved = known;
    if ids.is_empty() {
        return Ok(());
    }
    let (admin, wall) = (&mut connect(node, &ids)?, Timestamp(config::units::now()));
    // A listing leaves out the groups whose coordinator is away, so only an empty answer about one shows that it is gone.
    let mut names = BTreeSet::from_iter(saved.values().flat_map(Groups::keys).cloned());
    for listed in admin.list_groups()?.into_values() {
        let listed = listed.map_err(|error| failure = Some(error.into())).unwrap_or_default();
        names.extend(listed.into_iter().filter(|it| it.protocol != SHARE).map(|it| it.name));
    }
    let mut fresh = saved.clone();
    fresh.values_mut().for_each(|groups| groups.retain(|_, offsets| !offsets.is_empty()));
    let names = Vec::from_iter(names.into_iter().filter(|name| !name.is_empty()));
    let mut batches = VecDeque::from_iter(names.chunks(BATCH_GROUPS_MAX).map(<[_]>::to_vec));
    while let Some(batch) = batches.pop_front() {
        for (group, committed) in admin.consumer_offsets(&batch)? {
            match committed {
                // Its offsets did not fit beside the others.
                Err(admin::Error::Invalid(_)) if batch.len() > 1 => batches.push_back(vec![group]),
                Err(error) if error.code() != Some(ErrorCode::GroupIdNotFound) => {
                    failure = Some(error.of(group).into())
                }
                committed => {
                    fresh.values_mut().for_each(|groups| drop(groups.remove(&group)));
                    for (id, offset) in committed.unwrap_or_default() {
                        if let Some(groups) = ids.get(&id.topic).and_then(|id| fresh.get_mut(id)) {
                            groups.entry(group.clone()).or_default().push((id.partition, offset));
                        }
                    }
                }
            }
        }
    }
    for (id, groups) in fresh {
        if saved[&id] != groups {
            block_on(offsets::save(
                remote,
                (id, offset),
                groups.clone().into_iter().collect(),
                wall,
                &now,
            ))?;
            saved.insert(id, groups);
        }
    }
    failure.map_or(Ok(()), Err)
}
