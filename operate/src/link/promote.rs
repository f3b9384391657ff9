//! Carries out promotions: watches the ends on both sides, copies settings and offsets once more, looks again, and commits.

use std::collections::{BTreeMap, BTreeSet};

use client::admin::{FAILED, OffsetSpec, Result, STRANDED, StrandedGroup, Topic, TopicPartition};
use coordinator::cluster::links::{MirrorState, Note};
use coordinator::controller::Transition;
use coordinator::link::{Ends, Promotion, Verdict};
use engine::ids::TopicId;

use super::topics::is_same;
use super::{Known, Memory, Session, now};

/// By topic and version of its state.
pub(super) type Promotions = BTreeMap<(TopicId, i32), Promotion>;

fn key((topic, mirror): &Known) -> (TopicId, i32) {
    (topic.id, mirror.version)
}

impl Session<'_> {
    pub(super) fn promote(&mut self, memory: &mut Memory) -> Result<()> {
        let mut promoting = self.mirrors();
        promoting.retain(|_, (_, mirror)| mirror.state == MirrorState::Promoting);
        let keys = BTreeSet::from_iter(promoting.values().map(key));
        memory.promotions.retain(|key, _| keys.contains(key));
        memory.report.promoting.clear();
        if promoting.is_empty() {
            return Ok(());
        }
        let found = self.look()?;
        let mut verdicts = self.verdicts(&promoting, &found, &mut memory.promotions)?;
        let mut ready = promoting.clone();
        ready.retain(|name, _| verdicts[name] == Verdict::Ready);
        if !ready.is_empty() {
            let obstacles = self.copy_the_rest(&ready, &found, memory)?;
            let found = self.look()?;
            verdicts.extend(self.verdicts(&ready, &found, &mut memory.promotions)?);
            for (name, obstacle) in obstacles {
                verdicts.entry(name).and_modify(|it| {
                    if *it == Verdict::Ready {
                        *it = obstacle;
                    }
                });
            }
        }
        let mut transitions = Vec::new();
        for (name, verdict) in verdicts {
            let (to, reason) = match verdict {
                Verdict::Ready => {
                    let sum = memory.promotions[&key(&promoting[&name])].source_sum();
                    (MirrorState::Promoted, Note::Drained(sum).to_string())
                }
                Verdict::Refuse(why) => (MirrorState::Mirroring, format!("not promoted: {why}")),
                Verdict::Wait(why) => {
                    memory.report.promoting.insert(name, why);
                    continue;
                }
            };
            let version = Some(promoting[&name].1.version);
            transitions.push(Transition { reason, version, ..Transition::new(&name, to) });
        }
        for (topic, moved) in self.local.move_mirrors(self.name, &transitions)? {
            match moved {
                Ok(()) => tracing::info!(link = self.name, topic, "a promotion has ended"),
                Err(error) => _ = memory.report.promoting.insert(topic, error.to_string()),
            }
        }
        Ok(())
    }

    /// Copies the settings and the group offsets for the last time. Returns the topics for which that has failed, or whose
    /// promotion would strand a group at the source.
    fn copy_the_rest(
        &mut self,
        ready: &BTreeMap<String, Known>,
        found: &BTreeMap<String, Topic>,
        memory: &mut Memory,
    ) -> Result<BTreeMap<String, Verdict>> {
        let failed = self.copy_topics(ready.keys().map(|name| &found[name]))?.into_iter();
        let mut obstacles =
            BTreeMap::from_iter(failed.map(|(name, why)| (name, Verdict::Wait(why))));
        let scope = ready.keys().map(|name| (name.clone(), None)).collect();
        for (group, outcome) in self.sync_groups(&scope, true, &mut memory.groups)? {
            let is_forced = |name: &&String| Note::of(&ready[*name].1) == Some(Note::Forced);
            for name in outcome.topics.iter().filter(|name| !is_forced(name)) {
                let is_read = |id| memory.groups[&group].has_just_changed(id, now());
                let obstacle = if outcome.report.state == STRANDED {
                    Verdict::Refuse(StrandedGroup::refusal(&group))
                } else if outcome.has_members {
                    Verdict::Refuse(format!(
                        "the group {group} has members at the source: move it first, or add --force"
                    ))
                } else if outcome.report.state == FAILED {
                    Verdict::Wait(format!("group {group}: {}", outcome.report.reason))
                } else if found[name].ids().iter().any(is_read) {
                    Verdict::Wait(format!("the group {group} still commits at the source"))
                } else {
                    continue;
                };
                if !matches!(obstacles.get(name), Some(Verdict::Refuse(_))) {
                    obstacles.insert(name.clone(), obstacle);
                }
            }
        }
        Ok(obstacles)
    }

    fn verdicts(
        &mut self,
        promoting: &BTreeMap<String, Known>,
        found: &BTreeMap<String, Topic>,
        promotions: &mut Promotions,
    ) -> Result<BTreeMap<String, Verdict>> {
        let source_of = |name: &String| found.get(name).filter(|it| is_same(it, &promoting[name]));
        let ids = Vec::from_iter(promoting.keys().filter_map(source_of).flat_map(Topic::ids));
        let local = self.local.offsets(&ids, OffsetSpec::Latest)?;
        let stable = self.source.offsets(&ids, OffsetSpec::Stable)?;
        let source = self.source.offsets(&ids, OffsetSpec::Latest)?;
        let ends = |id: &TopicPartition| {
            Ok(Ends {
                stable: stable[id].clone()?,
                source: source[id].clone()?,
                local: local[id].clone()?,
            })
        };
        let each = promoting.iter().map(|(name, known)| {
            let ends = source_of(name).map(|topic| {
                let each = topic
                    .ids()
                    .into_iter()
                    .map(|id| ends(&id).map_err(|it: client::admin::Error| it.of(&id)));
                each.collect::<Result<Vec<_>>>()
            });
            let verdict = match ends {
                Some(Ok(ends)) => promotions.entry(key(known)).or_default().look(&ends, now()),
                Some(Err(error)) => Verdict::Wait(error.to_string()),
                None => Verdict::Refuse(
                    "the source no longer has the topic; `ringbolt link failover` opens it".into(),
                ),
            };
            (name.clone(), verdict)
        });
        Ok(each.collect())
    }
}
