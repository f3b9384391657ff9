//! Chooses the topics that have series of their own, and adds the rest up under [`OTHER`].
//!
//! The traffic since the last scrape goes to the series that a topic has now. So no counter falls
//! when a topic gains a series, loses it, or is deleted.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use engine::ids::TopicId;
use net::metrics::survey::Survey;

use super::snapshot::{OTHER, Room};

/// Most topics with series of their own.
pub(super) const TOPICS_MAX: usize = 200;
/// Most bytes of their names together.
pub(super) const TOPIC_NAME_BYTES_MAX: usize = 10 << 10;
/// The time after which the busiest topics are chosen anew.
pub(super) const TERM: Duration = Duration::from_secs(600);

/// Records in, bytes in, bytes out.
pub(super) type Counts = [u64; 3];

/// The series of one topic, or of the rest.
#[derive(Clone, Debug)]
pub(super) struct TopicSeries {
    pub name: Arc<str>,
    pub size: u64,
    pub counts: Counts,
}

#[derive(Default)]
struct Entry {
    /// The stored bytes and the shards' counts in this scrape; `None` between scrapes.
    now: Option<(u64, Counts)>,
    /// The shards' counts in the last scrape.
    before: Counts,
    /// Bytes in and out when the term began.
    term_bytes: u64,
    /// The traffic while it had a series.
    shown: Counts,
    /// Its name, while it has a series.
    name: Option<Arc<str>>,
}

/// The memory from one scrape to the next.
#[derive(Default)]
pub(super) struct Topics {
    entries: HashMap<TopicId, Entry>,
    chosen: Option<Instant>,
    other: Counts,
    /// The traffic of all topics, deleted ones too.
    pub total: Counts,
}

fn add(sum: &mut Counts, more: Counts) {
    sum.iter_mut().zip(more).for_each(|(sum, more)| *sum += more);
}

impl Topics {
    /// The series after the surveys of all shards.
    pub(super) fn update(
        &mut self,
        surveys: &[Survey],
        name_of: impl Fn(TopicId) -> Option<Arc<str>>,
        now: Instant,
    ) -> Vec<TopicSeries> {
        for (id, size, traffic) in surveys.iter().flat_map(|survey| &survey.topics) {
            let sum = self.entries.entry(*id).or_default().now.get_or_insert_default();
            sum.0 += size;
            add(&mut sum.1, [traffic.records_in, traffic.bytes_in, traffic.bytes_out]);
        }
        self.entries.retain(|_, entry| entry.now.is_some());
        self.choose(name_of, now);
        let (mut all, mut size_of_rest) = (Vec::new(), 0);
        for entry in self.entries.values_mut() {
            let (size, counts) = entry.now.take().unwrap_or_default();
            let grown = std::array::from_fn(|at| counts[at].saturating_sub(entry.before[at]));
            entry.before = counts;
            add(&mut self.total, grown);
            if let Some(name) = entry.name.clone() {
                add(&mut entry.shown, grown);
                all.push(TopicSeries { name, size, counts: entry.shown });
            } else {
                add(&mut self.other, grown);
                size_of_rest += size;
            }
        }
        all.sort_by(|a, b| a.name.cmp(&b.name));
        if all.len() < self.entries.len() || self.other != Counts::default() {
            all.push(TopicSeries { name: OTHER.into(), size: size_of_rest, counts: self.other });
        }
        all
    }

    /// Ranks by traffic in this term, then by size. Within a term only free places are given out.
    fn choose(&mut self, name_of: impl Fn(TopicId) -> Option<Arc<str>>, now: Instant) {
        let is_new_term = self.chosen.is_none_or(|at| now.duration_since(at) >= TERM);
        let mut ranked = Vec::with_capacity(self.entries.len());
        for (id, entry) in &mut self.entries {
            let (size, [_, bytes_in, bytes_out]) = entry.now.unwrap_or_default();
            let stays = entry.name.take().is_some() && !is_new_term;
            let traffic = (bytes_in + bytes_out).saturating_sub(entry.term_bytes);
            if is_new_term {
                (entry.term_bytes, self.chosen) = (bytes_in + bytes_out, Some(now));
            }
            ranked.push((Reverse((stays, traffic, size)), *id, entry));
        }
        ranked.sort_unstable_by_key(|(rank, ..)| *rank);
        let mut room = Room { series: TOPICS_MAX, bytes: TOPIC_NAME_BYTES_MAX };
        for (_, id, entry) in ranked.into_iter().take(TOPICS_MAX) {
            entry.name = name_of(id).filter(|name| room.admits(&[name]));
        }
    }
}
