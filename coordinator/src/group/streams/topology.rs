//! The topology of a Streams application, and its plan: the tasks and internal topics that follow from the present topics.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{Fault, NAME_BYTES_MAX, Task};
use crate::cluster::names::{check_topic_name, is_internal};
use crate::group::consumer::topics::Topics;

/// Most partitions that all subtopologies read together. One member may have them all in one record.
pub const PARTITIONS_MAX: usize = 50_000;
/// Most topics that a status names.
const NAMED_MAX: usize = 3;

/// A topology as its members send it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Topology {
    /// The application's version of it.
    pub epoch: i32,
    /// By id.
    pub subtopologies: BTreeMap<Arc<str>, Subtopology>,
}

/// The processors between topics. Each of its tasks reads one partition number of all its sources.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Subtopology {
    /// The user's topics that it reads.
    pub sources: Vec<String>,
    /// The changelogs of its stores.
    pub changelogs: Vec<InternalTopic>,
    /// The repartition topics that it writes.
    pub repartition_sinks: Vec<String>,
    /// The repartition topics that it reads.
    pub repartition_sources: Vec<InternalTopic>,
    /// The topics that need equally many partitions: positions in `sources`, and in `repartition_sources`.
    pub copartitions: Vec<(Vec<i16>, Vec<i16>)>,
}

/// A topic that the broker creates for an application.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InternalTopic {
    /// Its name.
    pub name: String,
    /// Its partitions; 0 leaves them to the plan.
    pub partitions: i32,
    /// Its replicas; 0 for the default.
    pub replication_factor: i16,
    /// Its settings.
    pub configs: Vec<(String, String)>,
}

/// Why a member has no tasks, or should end. The numbers are Kafka's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    /// The member's topology is older than the group's.
    StaleTopology = 0,
    /// A source topic does not exist.
    MissingSourceTopics = 1,
    /// Topics differ in their partitions, where they must agree.
    IncorrectlyPartitionedTopics = 2,
    /// An internal topic does not exist yet.
    MissingInternalTopics = 3,
    /// A member has asked all to shut down.
    ShutdownApplication = 4,
    /// The next assignment is not due yet.
    AssignmentDelayed = 5,
}

/// A status and its explanation.
pub type Notice = (Status, String);

/// A topology, sized by the topics.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// The number of tasks of each subtopology, and whether it has state. Empty unless the group is ready.
    pub tasks: BTreeMap<Arc<str>, (i32, bool)>,
    /// The partitions of each topic, as far as they could be decided.
    pub partitions: BTreeMap<String, i32>,
    /// The internal topics to create.
    pub missing: Vec<InternalTopic>,
    /// Why the group is not ready, if it is not.
    pub obstacle: Option<Notice>,
}

impl Plan {
    /// The number of all tasks.
    pub fn task_count(&self) -> usize {
        self.tasks.values().map(|it| it.0 as usize).sum()
    }

    /// Whether this is one of its tasks.
    pub fn has(&self, task: &Task) -> bool {
        self.tasks.get(&task.subtopology).is_some_and(|it| (0..it.0).contains(&task.partition))
    }
}

impl Subtopology {
    /// All topics that it reads.
    pub fn inputs(&self) -> impl Iterator<Item = &String> {
        self.sources.iter().chain(self.repartition_sources.iter().map(|it| &it.name))
    }

    fn internal(&self) -> impl Iterator<Item = &InternalTopic> {
        self.repartition_sources.iter().chain(&self.changelogs)
    }
}

type Counts<'t> = BTreeMap<&'t str, i32>;

/// Some of the names, for a message.
fn some_of<'n>(names: impl ExactSizeIterator<Item = &'n str>) -> String {
    let more = names.len().saturating_sub(NAMED_MAX);
    let named = Vec::from_iter(names.take(NAMED_MAX)).join(", ");
    if more == 0 { named } else { format!("{named} and {more} more") }
}

impl Topology {
    /// All topics that it names.
    pub fn topics(&self) -> BTreeSet<&str> {
        let each = self.subtopologies.values().flat_map(|it| {
            it.inputs().chain(&it.repartition_sinks).chain(it.changelogs.iter().map(|it| &it.name))
        });
        each.map(String::as_str).collect()
    }

    /// The estimated bytes of its memory, with that of its plan. Its record takes under a third of them.
    pub fn bytes(&self) -> usize {
        let text = |text: &str| 128 + 3 * text.len();
        let each = self.subtopologies.iter().map(|(id, it)| {
            let names = it.sources.iter().chain(&it.repartition_sinks);
            let internal = it.internal().flat_map(|topic| {
                topic.configs.iter().flat_map(|(name, value)| [name, value]).chain([&topic.name])
            });
            let groups = it.copartitions.iter().map(|it| 64 + 6 * (it.0.len() + it.1.len()));
            256 + text(id) + names.chain(internal).map(|it| text(it)).chain(groups).sum::<usize>()
        });
        each.sum()
    }

    /// Whether it can have a plan, whatever the topics are.
    pub fn check(&self) -> Result<(), Fault> {
        let invalid = |why: String| Err(Fault::InvalidTopology(why));
        for name in self.topics() {
            if let Err(message) = check_topic_name(name) {
                return invalid(message);
            }
            if is_internal(name) {
                return invalid(format!("A topology must not use the internal topic {name}."));
            }
        }
        for (id, it) in &self.subtopologies {
            let is_among = |at: &[i16], len| at.iter().all(|at| (0..len).contains(&(*at as usize)));
            let is_whole = |(sources, repartitioned): &(Vec<i16>, Vec<i16>)| {
                is_among(sources, it.sources.len())
                    && is_among(repartitioned, it.repartition_sources.len())
            };
            if id.len() > NAME_BYTES_MAX {
                return invalid(format!("A subtopology's id has at most {NAME_BYTES_MAX} bytes."));
            } else if it.inputs().next().is_none() {
                return invalid(format!("No source topics found for subtopology {id}."));
            } else if let Some(topic) = it.changelogs.iter().find(|it| it.partitions != 0) {
                return invalid(format!(
                    "Changelog topic {} must have an undefined partition count.",
                    topic.name
                ));
            } else if let Some(topic) = it.repartition_sources.iter().find(|it| it.partitions < 0) {
                return invalid(format!("Topic {} has a negative partition count.", topic.name));
            } else if !it.copartitions.iter().all(is_whole) {
                return invalid(format!(
                    "A copartition group of subtopology {id} names a topic that it does not read."
                ));
            }
        }
        let mut counts = self.sources().map(|name| (name, 1)).collect();
        self.size_repartitions(&mut counts);
        match self
            .subtopologies
            .values()
            .flat_map(Subtopology::inputs)
            .find(|it| !counts.contains_key(&***it))
        {
            Some(name) => invalid(format!(
                "No records reach the repartition topic {name}, so its partitions are unknown."
            )),
            None => Ok(()),
        }
    }

    fn sources(&self) -> impl Iterator<Item = &str> {
        self.subtopologies.values().flat_map(|it| &it.sources).map(String::as_str)
    }

    fn fixed(&self) -> Counts<'_> {
        let all = self.subtopologies.values().flat_map(|it| &it.repartition_sources);
        all.filter(|it| it.partitions > 0).map(|it| (&*it.name, it.partitions)).collect()
    }

    /// Gives each repartition topic without a fixed size the most partitions of any topic upstream.
    fn size_repartitions<'t>(&'t self, counts: &mut Counts<'t>) {
        counts.extend(self.fixed());
        let mut readers = BTreeMap::<&str, Vec<&Subtopology>>::new();
        let mut is_reached = BTreeSet::new();
        for it in self.subtopologies.values() {
            it.inputs().for_each(|name| readers.entry(name).or_default().push(it));
        }
        // The largest go first, so the first size that reaches a topic is its last.
        let mut seeds = Vec::from_iter(counts.clone());
        seeds.sort_by_key(|it| Reverse(it.1));
        for (seed, count) in seeds {
            let mut open = vec![seed];
            while let Some(name) = open.pop() {
                let new = readers.remove(name).into_iter().flatten();
                let new = new.filter(|it| is_reached.insert(std::ptr::from_ref(*it)));
                for sink in new.flat_map(|it| &it.repartition_sinks) {
                    if !counts.contains_key(&**sink) {
                        counts.insert(sink, count);
                        open.push(sink);
                    }
                }
            }
        }
    }

    /// Resizes repartition topics like the topics that they are joined with.
    fn copartition<'t>(&'t self, counts: &mut Counts<'t>) -> Result<(), String> {
        let fixed = self.fixed();
        for it in self.subtopologies.values() {
            for (sources, repartitioned) in &it.copartitions {
                let sources = sources.iter().map(|at| &*it.sources[*at as usize]);
                let repartitioned =
                    repartitioned.iter().map(|at| &*it.repartition_sources[*at as usize].name);
                let (given, flexible): (Vec<_>, Vec<_>) =
                    repartitioned.partition(|name| fixed.contains_key(name));
                let given = Vec::from_iter(sources.chain(given).map(|name| (name, counts[name])));
                if let Some([one, other]) = given.windows(2).find(|pair| pair[0].1 != pair[1].1) {
                    return Err(format!(
                        "Following topics do not have the same number of partitions: {} has {}, {} has {}.",
                        one.0, one.1, other.0, other.1
                    ));
                }
                let count =
                    given.first().map(|it| it.1).or(flexible.iter().map(|name| counts[name]).max());
                counts.extend(flexible.into_iter().filter_map(|name| Some((name, count?))));
            }
        }
        Ok(())
    }

    /// Its plan for these topics.
    pub fn plan(&self, topics: &dyn Topics) -> Plan {
        self.try_plan(topics)
            .unwrap_or_else(|obstacle| Plan { obstacle: Some(obstacle), ..Plan::default() })
    }

    fn try_plan(&self, topics: &dyn Topics) -> Result<Plan, Notice> {
        let incorrect = |why| (Status::IncorrectlyPartitionedTopics, why);
        // A stored one may come from other software.
        self.check().map_err(|fault| incorrect(fault.to_string()))?;
        let count_of = |name: &str| topics.by_name(name).map(|it| it.1);
        let absent = BTreeSet::from_iter(self.sources().filter(|name| count_of(name).is_none()));
        if !absent.is_empty() {
            let why = format!("Source topics {} are missing.", some_of(absent.into_iter()));
            return Err((Status::MissingSourceTopics, why));
        }
        let mut counts: Counts<'_> =
            self.sources().filter_map(|name| Some((name, count_of(name)?))).collect();
        self.size_repartitions(&mut counts);
        self.copartition(&mut counts).map_err(incorrect)?;
        let inputs = self.subtopologies.values().flat_map(Subtopology::inputs);
        if inputs.map(|name| counts[&**name] as usize).sum::<usize>() > PARTITIONS_MAX {
            return Err(incorrect(format!(
                "A topology reads at most {PARTITIONS_MAX} partitions."
            )));
        }
        let (mut plan, mut missing) = (Plan::default(), BTreeMap::new());
        for (id, it) in &self.subtopologies {
            let tasks = it.inputs().map(|name| counts[&**name]).max().expect("it has a source");
            plan.tasks.insert(id.clone(), (tasks, !it.changelogs.is_empty()));
            let changelogs = it.changelogs.iter().map(|topic| (topic, tasks));
            let repartitioned =
                it.repartition_sources.iter().map(|topic| (topic, counts[&*topic.name]));
            for (topic, partitions) in changelogs.chain(repartitioned) {
                plan.partitions.insert(topic.name.clone(), partitions);
                match count_of(&topic.name) {
                    None => {
                        _ = missing
                            .insert(&*topic.name, InternalTopic { partitions, ..topic.clone() })
                    }
                    Some(found) if found != partitions => {
                        return Err(incorrect(format!(
                            "Existing topic {} has different number of partitions: expected {partitions}, found {found}",
                            topic.name
                        )));
                    }
                    Some(_) => {}
                }
            }
        }
        plan.partitions.extend(counts.into_iter().map(|(name, count)| (name.into(), count)));
        if !missing.is_empty() {
            let why = format!("Internal topics are missing: {}", some_of(missing.keys().copied()));
            (plan.obstacle, plan.tasks) =
                (Some((Status::MissingInternalTopics, why)), BTreeMap::new());
            plan.missing = missing.into_values().collect();
        }
        Ok(plan)
    }
}
