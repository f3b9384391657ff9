//! Asks the cluster for one sample.

use std::collections::{BTreeMap, VecDeque};
use std::time::Instant;

use client::admin::{Admin, Error, Lag, OffsetSpec, Result, SHARE, Target, TopicPartition, only};
use config::admin::CONSOLE_CLIENT_ID;
use coordinator::cluster::Topic;
use engine::ids::TopicId;
use net::metrics::survey::Traffic;
use net::process::Node;

use super::times::{LagTimes, SampleTime};
use super::track::{GroupLag, Position, ShareSample};

/// Most groups that are asked about at once.
const BATCH_GROUPS_MAX: usize = 100;
/// A sample ends with the batch that brings it to so many committed offsets.
const OFFSETS_MAX: usize = 200_000;
/// How often a group is asked about whose offsets do not fit beside the others of its batch.
const TRIES_MAX: usize = 8;

type Sample = Vec<(GroupLag, Vec<Position>)>;

/// The positions of this broker's groups, or of `all`, and the last error. A group is left out if
/// one of its partitions has no known end, because a part of its lag would look like a recovery.
pub(super) fn offsets(
    node: &Node,
    admin: &mut Option<Admin>,
    all: bool,
) -> (Sample, Option<Error>) {
    let (mut sample, mut failure) = (Sample::new(), None);
    let (me, image) = (node.config.node_id.0, node.metrics.image());
    let mut read = || -> Result<()> {
        let admin = client(node, admin)?;
        let mut groups = Vec::new();
        for listed in if all { admin.list_groups()? } else { [(me, admin.groups_of(me))].into() } {
            groups.extend(listed.1.map_err(|error| failure = Some(error)).unwrap_or_default());
        }
        groups.sort_by_key(|group| (group.coordinator != me, group.state == "Empty"));
        let mut count = 0;
        let mut waiting = VecDeque::from_iter(groups.iter().map(|group| (group, 1)));
        while !waiting.is_empty() {
            let batch = Vec::from_iter(waiting.drain(..waiting.len().min(BATCH_GROUPS_MAX)));
            if count >= OFFSETS_MAX {
                return Err(Error::Invalid(format!("a sample ends after {OFFSETS_MAX} offsets")));
            }
            let mut lags = admin.lags(&Vec::from_iter(batch.iter().map(|it| it.0.name.clone())))?;
            for (group, tries) in batch {
                let Some(lags) = lags.remove(&group.name) else { continue };
                if matches!(lags, Err(Error::Invalid(_))) && tries < TRIES_MAX {
                    waiting.push_back((group, tries + 1));
                    continue;
                }
                let existing = |lag: Lag| Some(position(image.topic(&lag.id.topic)?.id, lag));
                let known = |lags: Vec<Lag>| lags.into_iter().filter_map(existing).collect();
                let share = match &lags {
                    Ok(lags) if group.protocol == SHARE && group.coordinator == me => {
                        share_sample(admin, &group.name, lags).ok()
                    }
                    _ => None,
                };
                let summary = GroupLag {
                    share,
                    name: group.name.clone(),
                    is_own: group.coordinator == me,
                    is_active: !matches!(&*group.state, "Empty" | "Dead"),
                    ..GroupLag::default()
                };
                match lags.inspect(|lags| count += lags.len()).and_then(known) {
                    Ok(positions) => sample.push((summary, positions)),
                    Err(error) => failure = Some(error),
                }
            }
        }
        Ok(())
    };
    // A cluster without this topic has never had a group.
    let error = image.topic("__consumer_offsets").and_then(|_| read().err());
    if error.is_some() {
        // The next client reads its certificates and passwords anew.
        *admin = None;
    }
    (sample, error.or(failure))
}

/// Sets the lag in time of this broker's groups in a sample. Returns an error of the reads.
pub(super) fn lag_times(
    admin: Option<&mut Admin>,
    times: &mut LagTimes,
    sample: &mut Sample,
    begun: Instant,
) -> Option<Error> {
    let admin = admin?;
    let mut positions = Vec::new();
    for (group, of_group) in sample.iter_mut().filter(|(group, _)| group.is_own) {
        positions.extend(of_group.iter_mut().map(|it| (group.name.as_str(), it)));
    }
    let time = SampleTime { begun, now: Instant::now(), now_ms: config::units::now() };
    times.measure(positions, time, |backlogs, effort| admin.oldest_records(backlogs, effort))
}

fn share_sample(admin: &mut Admin, group: &str, lags: &[Lag]) -> Result<ShareSample> {
    let windows = || lags.iter().filter_map(|it| Some((it, it.window.as_ref()?)));
    let blocked = windows().filter_map(|(lag, window)| Some((lag, window.blocked_by.as_ref()?)));
    Ok(ShareSample {
        members: only(admin.describe_groups(&[group.into()])?)?.members.len(),
        in_flight: windows().filter_map(|(_, window)| window.in_flight).sum(),
        blocked_by: blocked
            .max_by_key(|(it, _)| it.lag)
            .map(|(it, by)| (it.id.to_string(), by.offset)),
    })
}

fn client<'a>(node: &Node, admin: &'a mut Option<Admin>) -> Result<&'a mut Admin> {
    Ok(match admin {
        Some(admin) => admin,
        none => {
            // The records that the sampler reads must not count as consumed.
            let client_id = CONSOLE_CLIENT_ID.into();
            let target = Target { client_id, ..crate::own_target::of_node(node)? };
            none.insert(Admin::new(target).frugal())
        }
    })
}

/// The sum of the high watermarks of each topic whose leaders all answer.
pub(super) fn ends(node: &Node, admin: &mut Option<Admin>) -> Result<Vec<(TopicId, u64)>> {
    let image = node.metrics.image();
    let ids = |topic: &Topic| {
        let indexes = 0..topic.partitions.len() as i32;
        Vec::from_iter(indexes.map(|index| TopicPartition::new(&topic.name, index)))
    };
    let all = Vec::from_iter(image.topics().flat_map(|it| ids(it)).take(OFFSETS_MAX));
    let ends = client(node, admin)?.offsets(&all, OffsetSpec::Latest)?;
    let add = |sum: u64, id: &TopicPartition| sum.checked_add_signed(*ends.get(id)?.as_ref().ok()?);
    Ok(image.topics().filter_map(|it| Some((it.id, ids(it).iter().try_fold(0, add)?))).collect())
}

/// This broker's traffic in each topic; none if a shard is late, because a part would look like a fall.
pub(super) fn traffic(node: &Node) -> BTreeMap<TopicId, Traffic> {
    let surveys = node.survey(super::INTERVAL);
    if surveys.len() < node.metrics.shards.len() {
        return BTreeMap::new();
    }
    let mut all =
        BTreeMap::from_iter(node.metrics.image().topics().map(|it| (it.id, Traffic::default())));
    for (id, _, traffic) in surveys.iter().flat_map(|survey| &survey.topics) {
        let sum = all.entry(*id).or_default();
        sum.records_in += traffic.records_in;
        sum.bytes_in += traffic.bytes_in;
        sum.bytes_out += traffic.bytes_out;
    }
    all
}

fn position(topic_id: TopicId, Lag { id, committed, end, lag, window }: Lag) -> Result<Position> {
    let lag = lag.ok_or_else(|| Error::Unreached(format!("no leader tells the end of {id}")))?;
    // A share group's coordinator may know the lag without the end.
    let end = end.unwrap_or(committed.saturating_add(lag));
    let is_below_start = window.is_none() && lag < end.saturating_sub(committed);
    Ok(Position {
        id,
        topic_id,
        committed,
        end,
        lag: lag.max(0) as u64,
        is_below_start,
        time: None,
    })
}
