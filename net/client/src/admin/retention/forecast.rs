//! Finds the topics whose rules a change makes stricter, and measures the records that each would lose.

use std::collections::{BTreeMap, BTreeSet};

use config::units;
use config::units::plural;

use super::rules::{self, Origin, RETENTION_MS, Rules};
use super::{Loss, span};
use crate::admin::{
    Admin, Alter, Each, Error, OffsetSpec, Resource, Result, TierBytes, Topic, TopicPartition, all,
};

/// The subject of a loss in topics that do not exist yet.
const NEW_TOPICS: &str = "new topics";

/// One request that changes settings.
pub type Alteration<'a> = (&'a Resource, &'a [(&'a str, Alter<'a>)]);

/// The rules of a log before a change and after it.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Shift {
    before: Rules,
    after: Rules,
    /// Whether `after` holds only between two requests.
    is_transient: bool,
}

/// Requests in their order, with the defaults of the brokers that have told theirs.
struct Change<'a> {
    requests: &'a [Alteration<'a>],
    brokers: BTreeMap<i32, Vec<Origin>>,
}

impl Change<'_> {
    /// The requests that can concern a topic; `None` is one that does not exist yet.
    fn requests_for(&self, topic: Option<&str>) -> impl Iterator<Item = &Alteration<'_>> {
        self.requests.iter().filter(move |(resource, _)| match resource {
            Resource::Topic(name) => topic == Some(name),
            _ => true,
        })
    }

    /// The different ways in which the rules get stricter on `replicas`, for a topic that is described by `origins`.
    fn shifts(
        &self,
        topic: Option<&str>,
        origins: &[Origin],
        replicas: BTreeSet<i32>,
    ) -> Result<Vec<Shift>> {
        let (mut shifts, requests) = (Vec::new(), Vec::from_iter(self.requests_for(topic)));
        for id in replicas {
            // A topic's description has the defaults of the broker that has answered. They stand in for unknown ones.
            let own = origins.iter().filter(|it| it.is_of_topic());
            let mut state = match self.brokers.get(&id) {
                Some(defaults) => own.chain(defaults).cloned().collect(),
                None => origins.to_vec(),
            };
            let (before, mut stages) = (Rules::resolve(&state)?, Vec::new());
            for (resource, changes) in &requests {
                if !matches!(resource, Resource::Broker(changed) if *changed != id) {
                    state = rules::changed(&state, resource, changes)?;
                    stages.push(Rules::resolve(&state)?);
                }
            }
            let Some(last) = stages.last() else { continue };
            if last.log.deletes && !last.knows_retention {
                return Err(Error::Invalid(format!("broker {id} does not tell its retention")));
            }
            // Retention may run between two requests.
            for &after in stages.iter().filter(|it| *it == last || it.is_stricter_than(last)) {
                let shift = Shift { before, after, is_transient: after != *last };
                if after.is_stricter_than(&before) && !shifts.contains(&shift) {
                    shifts.push(shift);
                }
            }
        }
        Ok(shifts)
    }

    /// Whether the user has typed the new limit of age.
    fn states_age(&self, topic: &str) -> bool {
        self.requests_for(Some(topic)).flat_map(|it| it.1).any(|(name, change)| {
            let setting = rules::setting_of(name);
            *change != Alter::Delete && setting.is_some_and(|it| it.name == RETENTION_MS)
        })
    }
}

/// The sizes of logs. Each kind is asked for once, when it is first needed.
#[derive(Default)]
struct Sizes {
    replicas: Option<Result<BTreeMap<TopicPartition, u64>>>,
    tiers: Option<Each<i32, crate::admin::Healing>>,
}

impl Sizes {
    /// The bytes of each partition's largest replica.
    fn on_disks(&mut self, admin: &mut Admin) -> Result<&BTreeMap<TopicPartition, u64>> {
        let ask = || {
            let (each, mut sizes) = (admin.log_dirs(None)?, BTreeMap::new());
            if let Some(Err(error)) = each.values().find(|it| it.is_ok()).or(each.values().next()) {
                return Err(error.clone().of("the sizes of the logs"));
            }
            for replica in each.into_values().flatten().flatten().flat_map(|it| it.replicas) {
                let size = sizes.entry(replica.id).or_insert(0);
                *size = replica.bytes.max(*size);
            }
            Ok(sizes)
        };
        self.replicas.get_or_insert_with(ask).as_ref().map_err(Clone::clone)
    }

    /// The most bytes that a topic has beyond `limit` in each partition.
    fn excess(
        &mut self,
        admin: &mut Admin,
        topic: &Topic,
        rules: &Rules,
        limit: u64,
    ) -> Result<u64> {
        if rules.is_tiered {
            // Brokers tell only the sum of a tiered topic, and all of that may be in one partition.
            let cluster = admin.cluster()?;
            let each = self.tiers.get_or_insert_with(|| admin.healing(&cluster));
            let sum = TierBytes::sum(each, Some(&topic.name));
            let sum = sum.filter(|_| each.values().all(Result::is_ok));
            let sum =
                sum.ok_or_else(|| Error::Invalid("its size in the bucket is unknown".into()))?;
            return Ok(sum.remote_bytes.saturating_add(sum.waiting_bytes).saturating_sub(limit));
        }
        let sizes = self.on_disks(admin)?;
        let excess = |id: &TopicPartition| match sizes.get(id) {
            Some(size) => Ok(size.saturating_sub(limit)),
            None => Err(Error::Invalid(format!("the size of {id} is unknown"))),
        };
        topic.ids().iter().map(excess).sum()
    }
}

/// The loss that stands for a check which has failed.
fn unchecked(subject: &str, error: &Error) -> Loss {
    let effect = format!("Records may be deleted. That could not be checked: {error}.");
    Loss { subject: subject.into(), effect }
}

impl Admin {
    /// The losses by a change of settings; none if it is harmless. It fails if the cluster would refuse a change
    /// that is not harmless, so that nobody is asked about that.
    pub fn losses(
        &mut self,
        resource: &Resource,
        changes: &[(&str, Alter<'_>)],
    ) -> Result<Vec<Loss>> {
        let losses = self.losses_in_turn(&[(resource, changes)]);
        if !losses.is_empty() {
            self.check_configs(resource, changes)?;
        }
        Ok(losses)
    }

    /// The losses by several changes that are made in this order: those by their result, and by the states between them.
    pub fn losses_in_turn(&mut self, requests: &[Alteration<'_>]) -> Vec<Loss> {
        let matters = |(resource, changes): &Alteration<'_>| {
            let has_logs = !matches!(resource, Resource::Group(_) | Resource::Loggers(_));
            has_logs && changes.iter().any(|(name, _)| rules::setting_of(name).is_some())
        };
        let requests = Vec::from_iter(requests.iter().copied().filter(matters));
        let subject = match requests[..] {
            [] => return Vec::new(),
            [(resource, _)] => resource.to_string(),
            _ => "the changed settings".into(),
        };
        self.forecast(&requests).unwrap_or_else(|error| vec![unchecked(&subject, &error)])
    }

    fn forecast(&mut self, requests: &[Alteration<'_>]) -> Result<Vec<Loss>> {
        let named = requests.iter().map(|(resource, _)| match resource {
            Resource::Topic(name) => Some(name),
            _ => None,
        });
        // `None`: a default changes, which any topic may have.
        let named: Option<BTreeSet<&String>> = named.collect();
        let topics = match &named {
            Some(names) => names.iter().map(|name| self.topic(name)).collect::<Result<_>>()?,
            None => self.retry(Admin::topics)?,
        };
        let live = Vec::from_iter(self.known.brokers.iter().map(|it| it.id));
        let described =
            self.origins(&Vec::from_iter(live.iter().copied().map(Resource::Broker)))?;
        let defaults = |id| Some((id, described.get(&Resource::Broker(id))?.clone().ok()?));
        let change = Change { requests, brokers: live.into_iter().filter_map(defaults).collect() };
        let (mut losses, mut sizes) = (Vec::new(), Sizes::default());
        let resources = Vec::from_iter(topics.iter().map(|it| Resource::Topic(it.name.clone())));
        let mut described = self.origins(&resources)?;
        for (topic, resource) in topics.iter().zip(&resources) {
            let replicas = topic.partitions.iter().flat_map(|it| it.replicas.clone()).collect();
            let origins = described.remove(resource).unwrap_or_else(|| Err(Error::left_out()));
            let shifts =
                origins.and_then(|origins| change.shifts(Some(&topic.name), &origins, replicas));
            losses.extend(shifts.as_ref().err().map(|error| unchecked(&topic.name, error)));
            for shift in shifts.unwrap_or_default() {
                let when = if shift.is_transient { "Between two of the changes: " } else { "" };
                let loss = |effect| Loss {
                    subject: topic.name.clone(),
                    effect: format!("{when}{effect}"),
                };
                let is_age_known = shift.is_transient || change.states_age(&topic.name);
                match self.effects(topic, shift, is_age_known, &mut sizes) {
                    Ok(effects) => losses.extend(effects.into_iter().map(loss)),
                    Err(error) => losses.push(unchecked(&topic.name, &error)),
                }
                losses.extend(shift.after.slips_since(&shift.before).into_iter().map(loss));
            }
        }
        if named.is_none() {
            losses.extend(self.losses_elsewhere(&change, &topics, &mut sizes)?);
        }
        let mut seen = BTreeSet::new();
        losses.retain(|loss| seen.insert(loss.to_string()));
        Ok(losses)
    }

    /// The losses by new defaults in future topics, and in those that the user may not describe.
    fn losses_elsewhere(
        &mut self,
        change: &Change<'_>,
        listed: &[Topic],
        sizes: &mut Sizes,
    ) -> Result<Vec<Loss>> {
        if change.brokers.is_empty() {
            return Err(Error::Invalid("no broker tells its settings".into()));
        }
        let shifts = change.shifts(None, &[], change.brokers.keys().copied().collect())?;
        let slips = shifts.iter().flat_map(|it| it.after.slips_since(&it.before));
        let mut losses =
            Vec::from_iter(slips.map(|effect| Loss { subject: NEW_TOPICS.into(), effect }));
        if !shifts.is_empty() {
            let listed = BTreeSet::from_iter(listed.iter().map(|it| &it.name));
            let filled = sizes
                .on_disks(self)
                .map(|all| all.iter().any(|(id, bytes)| *bytes > 0 && !listed.contains(&id.topic)));
            let hidden = Error::Invalid(
                "the brokers have topics that they do not list for this user".into(),
            );
            let error = filled.map_or_else(Some, |has_hidden| has_hidden.then_some(hidden));
            losses.extend(error.map(|error| unchecked("other topics", &error)));
        }
        Ok(losses)
    }

    /// A sentence for each way in which the records that a topic has now would go.
    fn effects(
        &mut self,
        topic: &Topic,
        Shift { before, after, .. }: Shift,
        is_age_known: bool,
        sizes: &mut Sizes,
    ) -> Result<Vec<String>> {
        let ids = topic.ids();
        let starts = all(self.offsets(&ids, OffsetSpec::Earliest)?)?;
        let below = |admin: &mut Admin, spec| -> Result<i64> {
            let ends = all(admin.offsets(&ids, spec)?)?;
            Ok(ends.iter().map(|(id, end)| (end - starts[id]).max(0)).sum())
        };
        let (total, mut effects) = (below(self, OffsetSpec::Latest)?, Vec::new());
        if total == 0 {
            return Ok(effects);
        }
        let records = plural(total, "record");
        if let Some(ms) = after.lowered_age(&before) {
            let older = below(self, OffsetSpec::Time(units::now().saturating_sub_unsigned(ms)))?;
            let (count, age) = (units::count(older), span(ms));
            if older > 0 {
                effects.push(format!(
                    "retention.ms deletes up to {count} of its {records} now, because they are older than {age}."
                ));
            } else if before.age_max().is_none() && !is_age_known {
                effects.push(format!(
                    "Its records never expire now. Afterwards retention.ms deletes each of its {records} at an age of {age}."
                ));
            }
        }
        if let Some(limit) = after.lowered_size(&before) {
            let excess = sizes.excess(self, topic, &before, limit)?;
            if excess > 0 {
                effects.push(format!(
                    "retention.bytes deletes up to {} of its oldest records now, because each partition keeps {}.",
                    units::bytes(excess),
                    units::bytes(limit)
                ));
            }
        }
        if let Some(ms) = after.lowered_compaction_lag(&before) {
            effects.push(if before.log.compacts {
                format!("min.compaction.lag.ms lets compaction delete the replaced ones of its {records} after {}.", span(ms))
            } else {
                format!("cleanup.policy=compact keeps of its {records} only the newest of each key.")
            });
        }
        if before.is_tiered && !after.is_tiered {
            let remote = units::count(below(self, OffsetSpec::EarliestLocal)?);
            effects.push(format!(
                "Switching remote.storage.enable off deletes its objects in the bucket. {remote} of its {records} are only there."
            ));
        }
        Ok(effects)
    }
}
