//! Divides the limits on metadata among clients, so that none of them can use one up.
//!
//! A client may have three times as much as stays free (Choudhury and Hahne's dynamic threshold). One client thus
//! stops at three quarters of a limit, and the next at three quarters of the rest. Kafka has no such limits.

use std::collections::BTreeMap;

use engine::ids::{BrokerId, TopicId};

use super::loads::LOAD_BYTES_MAX;
use super::{Controller, Refusal, Why};
use crate::cluster::features::{METADATA_VERSION, OWNERS};
use crate::cluster::usage::{Amounts, Measure, Owner, Part};
use crate::machine::Observed;
use crate::records::Record;

/// Most units that a client may have for each unit that stays free.
const OWN_PER_FREE_MAX: usize = 3;

/// The share of one request's client.
pub(super) struct Share<'a> {
    seen: Observed<'a, Controller>,
    /// `None`: only the limits themselves apply.
    by: Option<Owner>,
    /// The growth of the cluster by this request so far.
    grown: Amounts,
    /// The former size of the parts that have passed to the client.
    passed: Amounts,
    records: Vec<Record>,
}

fn add(to: &mut Amounts, more: &Amounts) {
    more.iter().for_each(|(measure, amount)| *to.entry(*measure).or_default() += amount);
}

fn amount(all: &Amounts, measure: Measure) -> usize {
    all.get(&measure).copied().unwrap_or(0)
}

impl<'a> Share<'a> {
    pub fn new(seen: Observed<'a, Controller>, by: Option<Owner>) -> Share<'a> {
        let by = by.filter(|_| seen.hard.feature(METADATA_VERSION) >= OWNERS);
        Share { seen, by, grown: Amounts::new(), passed: Amounts::new(), records: Vec::new() }
    }

    /// Admits the new sizes of all these parts or of none. A part that grows passes to the client.
    /// This must be the last check of a change.
    pub fn take<const N: usize>(&mut self, parts: [(Part, Amounts); N]) -> Result<(), Refusal> {
        let Some(owner) = self.by else { return Ok(()) };
        let usage = self.seen.hard.usage();
        let (mut grown, mut passed, mut records) = (Amounts::new(), Amounts::new(), Vec::new());
        for (part, mut growth) in parts {
            let before = self.seen.hard.size_of(&part);
            growth.retain(|measure, size| {
                *size = size.saturating_sub(amount(&before, *measure));
                *size > 0
            });
            add(&mut grown, &growth);
            if !growth.is_empty() && usage.owner(&part) != self.by {
                add(&mut passed, &before);
                records.push(Record::OwnerChanged { part, owner });
            }
        }
        for (&of, more) in &grown {
            let more = more + amount(&self.grown, of);
            let own = usage.of(self.by, of) + amount(&self.passed, of) + amount(&passed, of);
            let (max, name) = self.limit(of);
            let free = max.saturating_sub(usage.of(None, of) + more);
            if own + more > OWN_PER_FREE_MAX * (free + 1) {
                let message = format!(
                    "This would exceed this client's share of {name}. The rest is for other clients."
                );
                return Err(Refusal::new(Why::LimitReached, message));
            }
        }
        add(&mut self.grown, &grown);
        add(&mut self.passed, &passed);
        self.records.extend(records);
        Ok(())
    }

    fn limit(&self, measure: Measure) -> (usize, &'static str) {
        let config = self.seen.config;
        match measure {
            Measure::Topics => (config.topics_max, "topics.max"),
            Measure::Partitions => (config.partitions_max, "partitions.max"),
            Measure::Load(_) => (LOAD_BYTES_MAX, "the replicas that a broker may have"),
            Measure::SettingsBytes => (config.settings_bytes_max, "the room for settings"),
            Measure::GroupBytes => (config.group_bytes_max(), "the room for settings of groups"),
            Measure::Groups => (config.configured_groups_max, "the groups that may have settings"),
        }
    }

    /// Adds the new owners to the records of the request. One that only validates has none.
    pub fn record(self, records: &mut Vec<Record>) {
        if !records.is_empty() {
            records.extend(self.records);
        }
    }
}

/// The former owners of deleted topics whose files are still being removed. A new controller knows none of them.
#[derive(Debug, Default)]
pub(super) struct Unpurged {
    owners: BTreeMap<TopicId, Owner>,
    /// How many wait for a live broker. Known only while a request may reach a share.
    counts: BTreeMap<Owner, usize>,
}

impl Unpurged {
    /// Prepares for a request that may delete so many `more` topics.
    pub fn begin(&mut self, seen: Observed<'_, Controller>, more: usize) {
        let (cluster, count) = (seen.hard, seen.hard.deleted_topic_count());
        if self.owners.len() > 2 * count {
            self.owners.retain(|topic, _| cluster.deleted_topic(*topic).is_some());
        }
        self.counts.clear();
        if count + more
            > OWN_PER_FREE_MAX * seen.config.deleted_topics_max.saturating_sub(count + more)
        {
            let is_live = |one: &BrokerId| cluster.broker(*one).is_some_and(|it| !it.fenced);
            let waiting = cluster.deleted_topics().filter(|(_, it)| it.holders.iter().any(is_live));
            for owner in waiting.filter_map(|(topic, _)| self.owners.get(&topic)) {
                *self.counts.entry(*owner).or_default() += 1;
            }
        }
    }

    /// Admits the deletion of a topic. Its owner stops at three quarters of the limit.
    pub fn take(&mut self, seen: Observed<'_, Controller>, topic: TopicId) -> Result<(), Refusal> {
        let Some(owner) = seen.hard.usage().owner(&Part::Topic(topic)) else { return Ok(()) };
        let own = self.counts.entry(owner).or_default();
        if *own >= OWN_PER_FREE_MAX * seen.config.deleted_topics_max.saturating_sub(*own) {
            let message = format!(
                "The files of {own} deleted topics of its creator are still being removed."
            );
            return Err(Refusal::new(Why::LimitReached, message));
        }
        *own += 1;
        self.owners.insert(topic, owner);
        Ok(())
    }
}
