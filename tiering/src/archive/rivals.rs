//! Keeps a clone of a cluster from deleting the objects of its original. Both may have the same files and addresses,
//! so they can meet only in the bucket.
//!
//! A *rival* is a [mark](presence) that lists a topic of this cluster, and comes from a run that its metadata does not know.
//!
//! * A broker that finds a rival at its start has older metadata than the bucket's writer, so it belongs to a copy.
//! * A broker that finds one later belongs to the original, and answers with a notice for that run.
//! * A new process puts a mark, and neither seals nor deletes until an original would have answered it.
//!
//! A copy makes its bucket read-only.

use std::collections::BTreeSet;
use std::time::Duration;

use coordinator::controller::TierChange;
use engine::ids::{Offset, TopicId};
use engine::time::Instant;

use super::Archive;
use crate::presence::{self, Run};

/// The knowledge of one process about other writers of its cluster's objects.
#[derive(Default)]
pub(super) struct Rivals {
    phase: Phase,
    /// The keys of marks and notices that call for nothing more.
    settled: BTreeSet<String>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Phase {
    /// It has not seen the marks yet.
    #[default]
    Starting,
    /// It has to put a mark, because another process may be running.
    Unannounced,
    /// It has put a mark at this time, and waits for an answer.
    Announced(Instant),
    /// Nobody has objected.
    Owner,
    /// It belongs to a copy, whose bucket is not read-only yet.
    Copy,
}

impl Rivals {
    pub(super) fn is_owner(&self) -> bool {
        self.phase == Phase::Owner
    }

    /// Whether this process needs a mark for an original to answer.
    pub(super) fn is_announcing(&self) -> bool {
        matches!(self.phase, Phase::Unannounced | Phase::Announced(_))
    }

    /// Its mark is in the bucket.
    pub(super) fn on_marked(&mut self, now: Instant) {
        if self.phase == Phase::Unannounced {
            self.phase = Phase::Announced(now);
        }
    }

    /// The bucket is read-only. An operator who lifts that overrules all that was found before.
    pub(super) fn on_read_only(&mut self, listed: &[String]) {
        self.phase = Phase::Unannounced;
        self.settled = listed.iter().filter(|key| key.ends_with(".copy")).cloned().collect();
    }
}

impl Archive {
    /// Acts on the keys among the cluster's marks, whose listing began at `listed_at`.
    pub(super) async fn meet_rivals(
        &self,
        rivals: &mut Rivals,
        me: Run,
        listed: &[String],
        listed_at: Instant,
    ) -> Result<(), String> {
        rivals.settled.retain(|key| listed.contains(key));
        let suffix = me.notice_suffix();
        if listed.iter().any(|key| key.ends_with(&suffix) && !rivals.settled.contains(key)) {
            rivals.phase = Phase::Copy;
        }
        let found = self.find_rivals(rivals, listed).await?;
        let interval = self.host.settings().task_interval;
        rivals.phase = match rivals.phase {
            Phase::Starting if !found.is_empty() => Phase::Copy,
            Phase::Starting if listed.iter().any(|key| key.ends_with(".alive")) => {
                Phase::Unannounced
            }
            Phase::Starting => Phase::Owner,
            Phase::Announced(at) if listed_at.since(at) >= answer_time(interval) => Phase::Owner,
            phase => phase,
        };
        if rivals.phase == Phase::Copy {
            tracing::warn!(
                "another cluster with the same id and topics has used the bucket: this one is a \
                 copy, so its bucket becomes read-only"
            );
            self.host.make_read_only().await?;
            rivals.on_read_only(listed);
            return Ok(());
        }
        for (key, run) in found {
            tracing::warn!(key, "a copy of this cluster uses the bucket, and is told to stop");
            let until_ms = self.host.wall().0.saturating_add(presence::validity_ms(interval));
            let notice = run.notice(&self.remote.keys, until_ms);
            self.remote.put(&notice, key.clone().into_bytes().into(), &self.clock()).await?;
            self.remote.delete(&key, &self.clock()).await?;
        }
        Ok(())
    }

    async fn find_rivals(
        &self,
        rivals: &mut Rivals,
        listed: &[String],
    ) -> Result<Vec<(String, Run)>, String> {
        let mut found = Vec::new();
        for key in listed {
            let unknown = Run::of_mark(key).filter(|run| run.is_unknown_to(&self.host.image()));
            let Some(run) = unknown.filter(|_| !rivals.settled.contains(key)) else { continue };
            let topics = presence::topics(&self.remote, key, &self.clock()).await?;
            let (image, mut own) = (self.host.image(), topics.into_iter());
            let is_purging = |id| image.cluster().tiers().purges().any(|it| it.0 == id);
            if own.any(|id| image.topic_by_id(id).is_some() || is_purging(id)) {
                found.push((key.clone(), run));
            } else {
                // A cluster that was set up anew may have the id of an earlier one.
                rivals.settled.insert(key.clone());
            }
        }
        if !found.is_empty() {
            // It changes nothing. Afterwards the image cannot merely lag behind a registration.
            self.host
                .alter(TierChange::Purged { topic: TopicId::default(), below: Offset::ZERO })
                .await?;
            found.retain(|(_, run)| run.is_unknown_to(&self.host.image()));
        }
        Ok(found)
    }
}

/// How long an original may take to answer a mark. It looks once in each task interval.
fn answer_time(task_interval: Duration) -> Duration {
    task_interval * 5 / 2
}
