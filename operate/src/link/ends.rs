//! Compares the ends of topics in both clusters: a first copy may be complete, or the source may have grown after a
//! promotion.

use std::collections::BTreeMap;

use client::admin::{Each, Error, OffsetSpec, Result, Topic, TopicPartition};
use config::units::plural;
use coordinator::cluster::links::{MirrorState, Note};
use coordinator::controller::Transition;
use engine::ids::TopicId;

use super::Session;
use super::topics::is_same;

/// The source's ends that end the first copy of each mirror.
pub(super) type Goals = BTreeMap<TopicId, Vec<i64>>;

fn ends_of(topic: &Topic, all: &Each<TopicPartition, i64>) -> Result<Vec<i64>> {
    let end = |id| all.get(id).cloned().unwrap_or(Err(Error::left_out())).map_err(|it| it.of(id));
    topic.ids().iter().map(end).collect()
}

impl Session<'_> {
    /// Tells the controller of the mirrors that have caught up for the first time.
    pub(super) fn end_first_copies(
        &mut self,
        found: &BTreeMap<String, Topic>,
        goals: &mut Goals,
    ) -> Result<()> {
        let first = self.mirrors().into_iter().filter(|(_, known)| known.1.is_in_first_copy());
        let first = Vec::from_iter(first.filter_map(|(name, known)| {
            found.get(&name).filter(|it| is_same(it, &known)).map(|topic| (known.0.id, topic))
        }));
        let mut before = std::mem::take(goals);
        goals.extend(first.iter().filter_map(|(id, _)| before.remove_entry(id)));
        let new = first.iter().filter(|(id, _)| !goals.contains_key(id));
        let new = Vec::from_iter(new.flat_map(|(_, topic)| topic.ids()));
        let there = self.source.offsets(&new, OffsetSpec::Latest)?;
        let all = Vec::from_iter(first.iter().flat_map(|(_, topic)| topic.ids()));
        let here = self.local.offsets(&all, OffsetSpec::Latest)?;
        let mut complete = Vec::new();
        // The status has the errors of partitions that do not copy.
        for (id, topic) in first {
            goals.extend(ends_of(topic, &there).ok().map(|ends| (id, ends)));
            if let (Some(goal), Ok(ends)) = (goals.get(&id), ends_of(topic, &here))
                && ends.iter().zip(goal).all(|(end, goal)| end >= goal)
            {
                let same = Transition::new(&topic.name, MirrorState::Mirroring);
                complete.push(Transition { version: Some(0), ..same });
            }
        }
        self.local.move_mirrors(self.name, &complete).map(drop)
    }

    /// The promoted topics that have grown at the source since, each with that finding.
    pub(super) fn written_after_promotion(
        &mut self,
        found: &BTreeMap<String, Topic>,
    ) -> Result<BTreeMap<String, String>> {
        let mut promoted = self.mirrors();
        promoted.retain(|name, it| it.1.state == MirrorState::Promoted && found.contains_key(name));
        let ids = Vec::from_iter(promoted.keys().flat_map(|name| found[name].ids()));
        let there = self.source.offsets(&ids, OffsetSpec::Latest)?;
        let mut findings = BTreeMap::new();
        for (name, known) in &promoted {
            let topic = &found[name];
            let copied = match Note::of(&known.1) {
                _ if !is_same(topic, known) => 0,
                Some(Note::Drained(sum)) => sum,
                // An older release has promoted it. At most so much was copied.
                _ => {
                    let ids = topic.ids().into_iter().take(known.0.partitions.len());
                    self.local.all_offsets(&Vec::from_iter(ids), OffsetSpec::Latest)?.values().sum()
                }
            };
            let later = ends_of(topic, &there)?.iter().sum::<i64>() - copied;
            if later > 0 {
                let later = plural(later, "offset");
                let why =
                    format!("the source has taken {later} since its promotion, which stay there");
                findings.insert(name.clone(), why);
            }
        }
        Ok(findings)
    }
}
