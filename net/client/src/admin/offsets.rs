//! The offsets of logs, the lag of groups behind them, and resets.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use wire::delete_records;
use wire::delete_records::DeleteRecordsRequest;
use wire::list_offsets::{
    EARLIEST, EARLIEST_LOCAL, LATEST, ListOffsetsRequest, RequestPartition, RequestTopic,
};

use super::{Admin, Each, Error, Result, TopicPartition, Window, all, check_leader, nest, only};

/// A place in a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OffsetSpec {
    /// The log start offset.
    Earliest,
    /// The first offset on the leader's disk. A tiered topic has earlier ones only in the bucket (KIP-405).
    EarliestLocal,
    /// The high watermark.
    Latest,
    /// The last stable offset, up to which `read_committed` reads.
    Stable,
    /// The first record at or after these milliseconds since 1970, or else the high watermark.
    Time(i64),
}

/// A group's position in one partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Lag {
    /// The partition.
    #[serde(flatten)]
    pub id: TopicPartition,
    /// The committed offset.
    pub committed: i64,
    /// The high watermark; `None`: the leader did not tell.
    pub end: Option<i64>,
    /// The offsets between the two that the log still has; never negative.
    pub lag: Option<i64>,
    /// Only in a share group. `committed` is its start then, and `lag` omits the finished records behind that.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub window: Option<Window>,
}

/// The aim of a reset (KIP-122).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResetTo {
    /// The log start offset.
    Earliest,
    /// The high watermark.
    Latest,
    /// As [`OffsetSpec::Time`].
    Time(i64),
    /// This offset.
    Offset(i64),
    /// This far from the committed offset.
    Shift(i64),
}

/// The plan of a reset for one partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Reset {
    /// The partition.
    #[serde(flatten)]
    pub id: TopicPartition,
    /// The committed offset, if there is one.
    pub from: Option<i64>,
    /// The new offset. It lies within the log.
    pub to: i64,
    /// The high watermark.
    pub end: i64,
}

impl Admin {
    /// An offset of each partition, with one request per leader.
    pub fn offsets(
        &mut self,
        ids: &[TopicPartition],
        spec: OffsetSpec,
    ) -> Result<Each<TopicPartition, i64>> {
        // The ends come first, so that a record that arrives meanwhile is not skipped.
        let (timestamp, ends) = match spec {
            OffsetSpec::Earliest => (EARLIEST, Each::new()),
            OffsetSpec::EarliestLocal => (EARLIEST_LOCAL, Each::new()),
            OffsetSpec::Latest | OffsetSpec::Stable => (LATEST, Each::new()),
            OffsetSpec::Time(millis) => (millis.max(0), self.offsets(ids, OffsetSpec::Latest)?),
        };
        self.scatter(ids.to_vec(), Admin::leaders_of, |admin, to, share| {
            let partition = |partition_index| RequestPartition {
                partition_index,
                timestamp,
                ..Default::default()
            };
            let request = ListOffsetsRequest {
                replica_id: -1,
                isolation_level: (spec == OffsetSpec::Stable).into(),
                topics: nest(
                    share.iter().map(|id| (id, partition(id.partition))),
                    |name, partitions| RequestTopic { name, partitions },
                ),
                timeout_ms: admin.timeout_ms(),
            };
            admin.call_once(to, &request, |response| {
                let mut each = Vec::with_capacity(share.len());
                for topic in &response.topics {
                    for it in &topic.partitions {
                        let id = TopicPartition::new(&topic.name, it.partition_index);
                        let end = ends.get(&id).filter(|_| it.offset < 0).cloned();
                        let offset = end.unwrap_or(Ok(it.offset));
                        each.push((id, check_leader(it.error_code, None).and(offset)));
                    }
                }
                Ok(Each::from_iter(each))
            })
        })
    }

    /// Like [`Admin::offsets`], but retries until it has an offset for every partition.
    pub fn all_offsets(
        &mut self,
        ids: &[TopicPartition],
        spec: OffsetSpec,
    ) -> Result<BTreeMap<TopicPartition, i64>> {
        self.retry(|admin| all(admin.offsets(ids, spec)?))
    }

    /// The lag of many groups in each partition for which they have committed.
    pub fn lags(&mut self, groups: &[String]) -> Result<Each<String, Vec<Lag>>> {
        let committed = self.consumer_offsets(groups)?;
        let windows = self.windows_instead(&committed)?;
        let ids = committed.values().flatten().flat_map(BTreeMap::keys);
        let ids =
            BTreeSet::from_iter(ids.chain(windows.values().flatten().flat_map(BTreeMap::keys)));
        let ids = Vec::from_iter(ids.into_iter().cloned());
        let ends = self.offsets(&ids, OffsetSpec::Latest)?;
        // A group at the end of a partition has missed no deleted record.
        let is_behind = |(id, at): (&TopicPartition, &i64)| {
            matches!(ends.get(id), Some(Ok(end)) if end > at).then(|| id.clone())
        };
        let behind =
            BTreeSet::from_iter(committed.values().flatten().flatten().filter_map(is_behind));
        let starts = self.offsets(&Vec::from_iter(behind), OffsetSpec::Earliest)?;
        let lag = |id, committed: i64, window: Option<Window>| {
            let end = ends.get(&id).and_then(|end| end.as_ref().ok().copied());
            let start = starts.get(&id).and_then(|start| start.as_ref().ok().copied());
            let next = start.map_or(committed, |start| start.max(committed));
            let behind = end.map(|end| end.max(next) - next);
            Lag {
                id,
                committed,
                end,
                lag: window.as_ref().and_then(|it| it.lag).or(behind),
                window,
            }
        };
        let of_consumers = committed.into_iter().map(|(group, all)| {
            (group, all.map(|all| all.into_iter().map(|(id, it)| lag(id, it, None)).collect()))
        });
        let of_shares = windows.into_iter().map(|(group, all)| {
            (
                group,
                all.map(|all| {
                    all.into_iter().map(|(id, it)| lag(id, it.start, Some(it))).collect()
                }),
            )
        });
        let mut each = Each::from_iter(of_consumers);
        each.extend(of_shares);
        Ok(each)
    }

    /// Plans a reset of these partitions, or of all for which the group has committed. It changes nothing.
    pub fn plan_reset(
        &mut self,
        group: &str,
        of: Option<&[TopicPartition]>,
        to: ResetTo,
    ) -> Result<Vec<Reset>> {
        let committed = self.retry(|admin| only(admin.committed(&[group.into()])?))?;
        let ids = of.map_or_else(|| committed.keys().cloned().collect(), <[_]>::to_vec);
        let starts = self.all_offsets(
            &ids,
            match to {
                ResetTo::Time(millis) => OffsetSpec::Time(millis),
                _ => OffsetSpec::Earliest,
            },
        )?;
        let ends = self.all_offsets(&ids, OffsetSpec::Latest)?;
        let plan = starts.into_iter().zip(ends.into_values()).map(|((id, start), end)| {
            let from = committed.get(&id).copied();
            let unset = || Error::Invalid(format!("{group} has no offset in {id} to shift"));
            let to = match to {
                ResetTo::Earliest | ResetTo::Time(_) => start,
                ResetTo::Latest => end,
                ResetTo::Offset(offset) => offset,
                ResetTo::Shift(by) => from.ok_or_else(unset)?.saturating_add(by),
            };
            Ok(Reset { id, from, to: to.max(start).min(end), end })
        });
        plan.collect()
    }

    /// Commits a plan. The group must have no members.
    pub fn reset(&mut self, group: &str, plan: &[Reset]) -> Result<()> {
        self.commit(group, &Vec::from_iter(plan.iter().map(|it| (it.id.clone(), it.to))))
    }

    /// Deletes the records below these offsets (KIP-107). Returns the new log start offsets.
    pub fn delete_records(
        &mut self,
        below: &BTreeMap<TopicPartition, i64>,
    ) -> Result<Each<TopicPartition, i64>> {
        self.scatter(below.keys().cloned(), Admin::leaders_of, |admin, to, share| {
            let partitions = share.iter().map(|id| {
                (
                    id,
                    delete_records::RequestPartition {
                        partition_index: id.partition,
                        offset: below[id],
                    },
                )
            });
            let topics = nest(partitions, |name, partitions| delete_records::RequestTopic {
                name,
                partitions,
            });
            let request = DeleteRecordsRequest { topics, timeout_ms: admin.timeout_ms() };
            admin.call_once(to, &request, |response| {
                let mut each = Each::new();
                for topic in &response.topics {
                    for it in &topic.partitions {
                        let id = TopicPartition::new(&topic.name, it.partition_index);
                        each.insert(
                            id,
                            check_leader(it.error_code, None).map(|()| it.low_watermark),
                        );
                    }
                }
                Ok(each)
            })
        })
    }
}
