//! Gathers all that one scrape reports, and bounds the number of its series.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, LazyLock, Mutex, PoisonError};
use std::time::{Duration, Instant};

use coordinator::image::Image;
use coordinator::quorum::Status;
use engine::env::real::DEVICES;
use engine::histogram::Counted;
use engine::ids::BrokerId;
use engine::iosched::Totals;
use net::metrics::health::DirHealth;
use net::metrics::survey::Survey;
use net::metrics::{Metrics, Stage};
use net::process::Node;
use net::process::shards::EventLoop;
use tiering::bucket::Fault;
use tiering::remote::{Figures, Remote};

use super::system::{self, Process};
use super::text::escape;
use super::topics::{Counts, TopicSeries, Topics};
use crate::lag::{self, GroupLag, ShareSample, TopicLag};

/// The label of all that has no series of its own. No topic can have this name.
pub(super) const OTHER: &str = "(other)";
/// Most pairs of group and topic with series of their own.
pub(super) const GROUPS_MAX: usize = 250;
/// Most bytes of their names together.
pub(super) const GROUP_NAME_BYTES_MAX: usize = 14 << 10;
/// Longest name of a group with series of its own, in bytes.
pub(super) const GROUP_LABEL_BYTES_MAX: usize = 255;
/// Most followers with a series of their lateness.
const LATE_FOLLOWERS_MAX: usize = 64;
/// Most pairs of API and error with series of their own.
pub(super) const ERRORS_MAX: usize = 200;
/// How long a scrape waits for the shards.
const SURVEY_WAIT_MAX: Duration = Duration::from_secs(2);

/// The series, and the bytes of labels, that may still be given out.
pub(super) struct Room {
    pub series: usize,
    pub bytes: usize,
}

impl Room {
    /// Takes the room for one series if it is there. Clients choose group ids, and a control
    /// character in one would make some parsers refuse the whole page.
    pub(super) fn admits(&mut self, labels: &[&str]) -> bool {
        if self.series == 0 || labels.iter().any(|label| label.contains(char::is_control)) {
            return false;
        }
        let left = self.bytes.checked_sub(labels.iter().map(|label| escape(label).len()).sum());
        left.inspect(|&bytes| *self = Room { series: self.series - 1, bytes }).is_some()
    }
}

/// One shard's thread.
#[derive(Clone, Default)]
pub(super) struct Shard {
    pub polls: u64,
    pub runnable: u64,
    pub cpu_seconds: f64,
}

/// One log directory.
pub(super) struct Dir {
    pub path: String,
    pub has_failed: bool,
    /// Usable and total bytes.
    pub space: Option<(u64, u64)>,
    pub health: DirHealth,
    pub totals: Totals,
    /// See [`Metrics::late_dirs`].
    pub late_percent: u8,
}

/// A broker's bucket, and the tiered partitions that it leads.
pub(super) struct Bucket {
    pub remote: Arc<Remote>,
    pub figures: Figures,
    pub faults: Vec<Fault>,
}

impl Bucket {
    fn of(node: &Node) -> Option<Bucket> {
        let (remote, mut figures) = (node.remote.clone(), Figures::default());
        remote.figures().into_values().for_each(|it| figures.add(it));
        let faults = remote.faults(node.now());
        (remote.bucket().is_some() || !faults.is_empty()).then_some(Bucket {
            remote,
            figures,
            faults,
        })
    }
}

/// The cluster in a broker's metadata.
#[derive(Clone, Copy, Default)]
pub(super) struct Cluster {
    pub offset: u64,
    pub topics: u64,
    pub partitions: u64,
    pub offline: u64,
    pub brokers: u64,
    pub fenced: u64,
    /// Whether this is the live broker with the lowest id.
    pub is_first: bool,
    /// Partitions with a replica on this broker.
    pub replicas: u64,
    /// Those that it leads; the next three count among these.
    pub led: u64,
    pub under_replicated: u64,
    pub not_preferred: u64,
    pub reassigning: u64,
}

impl Cluster {
    /// `None` on a controller, and on a broker that has not registered yet.
    fn of(image: &Image, me: BrokerId) -> Option<Cluster> {
        image.broker(me)?;
        let live = || image.brokers().filter(|broker| !broker.fenced);
        let mut all = Cluster {
            offset: image.offset().value(),
            brokers: live().count() as u64,
            fenced: image.brokers().filter(|broker| broker.fenced).count() as u64,
            is_first: live().map(|broker| broker.id).min() == Some(me),
            ..Cluster::default()
        };
        for it in image.topics().inspect(|_| all.topics += 1).flat_map(|topic| &topic.partitions) {
            all.partitions += 1;
            all.offline += u64::from(it.leader.is_none());
            all.replicas += u64::from(it.replicas.contains(&me));
            if it.leader == Some(me) {
                all.led += 1;
                // A replica that a reassignment adds is not missed (KIP-352).
                all.under_replicated +=
                    u64::from(it.isr.len() + it.adding.len() < it.replicas.len());
                all.not_preferred += u64::from(it.replicas.first() != Some(&me));
                all.reassigning += u64::from(!it.adding.is_empty() || !it.removing.is_empty());
            }
        }
        Some(all)
    }
}

/// The names of an API and of an error.
pub(super) type ErrorKey = (&'static str, &'static str);

/// A node at one moment.
pub(super) struct Snapshot {
    pub event_loop: Option<EventLoop>,
    pub me: BrokerId,
    pub metrics: Arc<Metrics>,
    pub requests: BTreeMap<(&'static str, Stage), Counted>,
    pub errors: BTreeMap<ErrorKey, u64>,
    pub cluster: Option<Cluster>,
    pub shards: Vec<Shard>,
    pub surveys: Vec<Survey>,
    /// Empty unless all shards have answered.
    pub topics: Vec<TopicSeries>,
    pub traffic: Counts,
    pub groups: Vec<GroupSeries>,
    pub share_groups: Vec<(String, ShareSample)>,
    pub lag_failures: u64,
    pub dirs: Vec<Dir>,
    pub flushes: Counted,
    /// Page cache misses, their bytes, and device errors.
    pub devices: [u64; 3],
    pub held_bytes_max: usize,
    pub process: Process,
    /// `None` without a bucket or a fault.
    pub bucket: Option<Bucket>,
    /// By listener, in seconds since 1970.
    pub certificate_expiries: BTreeMap<String, i64>,
}

impl Snapshot {
    /// Asks the shards and the kernel.
    pub(super) fn of(node: &Arc<Node>) -> Snapshot {
        static KEPT: LazyLock<Mutex<(Topics, BTreeSet<ErrorKey>)>> = LazyLock::new(Mutex::default);
        let (begun, metrics, me) = (Instant::now(), &node.metrics, node.config.node_id);
        // Scrapes take turns, so that the counts of topics arrive in order.
        let mut kept = KEPT.lock().unwrap_or_else(PoisonError::into_inner);
        let surveys = node.survey(SURVEY_WAIT_MAX.saturating_sub(begun.elapsed()));
        let image = metrics.image();
        let name_of = |id| Some(image.topic_by_id(id)?.name.clone());
        let is_whole = surveys.len() == metrics.shards.len();
        let topics = if is_whole { kept.0.update(&surveys, name_of, begun) } else { Vec::new() };
        let errors = metrics.errors().into_iter().map(|((api, code), n)| ((api, code.name()), n));
        let (errors, traffic) = (bound_errors(errors, &mut kept.1), kept.0.total);
        drop(kept);
        let shards = node.shards.get().into_iter().flatten().map(|shard| Shard {
            polls: shard.polls(),
            runnable: shard.runnable(),
            cpu_seconds: shard
                .thread()
                .and_then(|(_, id)| system::cpu_seconds(id))
                .unwrap_or(f64::NAN),
        });
        let late_dirs = metrics.late_dirs();
        let dirs = node.dirs.all.iter().enumerate().map(|(at, dir)| Dir {
            late_percent: late_dirs.get(&at).copied().unwrap_or(0),
            path: dir.path.display().to_string(),
            has_failed: dir.has_failed(),
            space: if dir.has_failed() { None } else { system::space(&dir.path) },
            health: dir.health().clone(),
            totals: dir.disk_totals(),
        });
        let mut flushes = Counted::default();
        DEVICES.flushes.lock().unwrap_or_else(PoisonError::into_inner).add_to(&mut flushes);
        Snapshot {
            event_loop: node.event_loop.get().cloned(),
            me,
            metrics: metrics.clone(),
            requests: metrics.requests(),
            errors,
            // No election takes the partitions of a failed directory from a standalone broker.
            cluster: Cluster::of(&image, me).map(|all| match node.config.cluster {
                None => Cluster { offline: all.offline + node.dirs.missed() as u64, ..all },
                Some(_) => all,
            }),
            shards: shards.collect(),
            surveys,
            topics,
            traffic,
            groups: bound_groups(&lag::latest(node)),
            share_groups: bound_share_groups(&lag::latest(node)),
            lag_failures: lag::failures(),
            dirs: dirs.collect(),
            flushes,
            devices: [&DEVICES.misses, &DEVICES.missed_bytes, &DEVICES.errors]
                .map(|it| it.load(Relaxed)),
            held_bytes_max: metrics
                .scaling
                .budget_bytes
                .load(Relaxed)
                .max(node.config.shard_queued_bytes_max),
            process: Process::read(),
            bucket: Bucket::of(node),
            certificate_expiries: node.security.expiries(),
        }
    }

    /// A sum over the shards; `None` unless all have answered.
    pub(super) fn surveyed(&self, of: fn(&Survey) -> u64) -> Option<u64> {
        (self.surveys.len() == self.metrics.shards.len()).then(|| self.surveys.iter().map(of).sum())
    }

    /// The quorum, on a controller.
    pub(super) fn quorum(&self) -> Option<&Status> {
        self.surveys.iter().find_map(|survey| survey.quorum.as_ref())
    }

    /// The percentage of [`Metrics::late_followers`] for the [`LATE_FOLLOWERS_MAX`] latest followers.
    pub(super) fn late_followers(&self) -> Vec<(BrokerId, u8)> {
        let known = self.surveys.iter().flat_map(|it| &it.follower_lag).map(|(id, _)| (*id, 0));
        let mut all =
            Vec::from_iter(BTreeMap::from_iter(known.chain(self.metrics.late_followers())));
        all.sort_by_key(|(_, percent)| std::cmp::Reverse(*percent));
        all.truncate(LATE_FOLLOWERS_MAX);
        all
    }

    /// The number of requests by API.
    pub(super) fn request_counts(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let local = self.requests.iter().filter(|((_, stage), _)| *stage == Stage::Local);
        local.map(|((api, _), counted)| (*api, counted.count()))
    }

    /// One figure of each log directory that has it.
    pub(super) fn by_dir<T>(
        &self,
        of: fn(&DirHealth) -> Option<T>,
    ) -> impl Iterator<Item = (&str, T)> {
        self.dirs.iter().filter_map(move |dir| Some((&*dir.path, of(&dir.health)?)))
    }

    /// One figure of each topic.
    pub(super) fn by_topic(
        &self,
        of: fn(&TopicSeries) -> u64,
    ) -> impl Iterator<Item = (&str, u64)> {
        self.topics.iter().map(move |topic| (&*topic.name, of(topic)))
    }
}

/// The first pairs that occur keep their series for ever, so that the sum of the rest never falls.
pub(super) fn bound_errors(
    errors: impl Iterator<Item = (ErrorKey, u64)>,
    named: &mut BTreeSet<ErrorKey>,
) -> BTreeMap<ErrorKey, u64> {
    let mut all = BTreeMap::new();
    for (key, count) in errors {
        if named.len() < ERRORS_MAX {
            named.insert(key);
        }
        *all.entry(if named.contains(&key) { key } else { (OTHER, OTHER) }).or_default() += count;
    }
    all
}

/// The series of one group on one topic, or of the rest.
pub(super) struct GroupSeries {
    group: String,
    topic: String,
    pub is_active: bool,
    pub sum: TopicLag,
}

impl GroupSeries {
    /// Group and topic.
    pub(super) fn labels(&self) -> [&str; 2] {
        [&self.group, &self.topic]
    }
}

/// The share groups with most lag, of at most 50 and with 4 KiB of labels.
pub(super) fn bound_share_groups(groups: &[GroupLag]) -> Vec<(String, ShareSample)> {
    let mut room = Room { series: 50, bytes: 4 << 10 };
    let shares = groups.iter().filter_map(|group| Some((&group.name, group.share.as_ref()?)));
    let admitted = shares.filter(|(name, it)| {
        room.admits(&[name, it.blocked_by.as_ref().map_or("", |(partition, _)| partition)])
    });
    admitted.map(|(name, it)| (name.clone(), it.clone())).collect()
}

/// Groups with members come first, and among them the pairs with most lag. The rest has its lag, and
/// the longest stall and wait of a group with members, so that the alerts cover those groups, too.
pub(super) fn bound_groups(groups: &[GroupLag]) -> Vec<GroupSeries> {
    let pairs = groups.iter().flat_map(|group| group.topics.iter().map(move |it| (group, it)));
    let mut pairs = Vec::from_iter(pairs);
    pairs.sort_by_key(|(group, (_, sum))| std::cmp::Reverse((group.is_active, sum.lag)));
    let mut room = Room { series: GROUPS_MAX, bytes: GROUP_NAME_BYTES_MAX };
    let (mut all, mut rest) = (Vec::new(), None::<(TopicLag, bool)>);
    for (GroupLag { name, is_active, .. }, (topic, &sum)) in pairs {
        if name.len() <= GROUP_LABEL_BYTES_MAX && room.admits(&[name, topic]) {
            all.push(GroupSeries {
                group: name.clone(),
                topic: topic.clone(),
                is_active: *is_active,
                sum,
            });
        } else {
            let (rest, has_members) = rest.get_or_insert_default();
            rest.lag = rest.lag.saturating_add(sum.lag);
            if *is_active {
                (rest.stalled, *has_members) = (rest.stalled.max(sum.stalled), true);
                rest.time.add(sum.time.exact());
            }
        }
    }
    all.extend(rest.map(|(sum, is_active)| GroupSeries {
        group: OTHER.into(),
        topic: OTHER.into(),
        is_active,
        sum,
    }));
    all
}

#[test]
fn a_group_without_series_of_its_own_still_shows_its_stall() {
    let group = |(bytes, is_active, seconds)| {
        let stalled = Duration::from_secs(seconds);
        let time = [Ok(stalled)].iter().collect();
        let sum = TopicLag { lag: seconds, committed: 0, stalled, time };
        GroupLag {
            name: "g".repeat(bytes),
            is_active,
            topics: [("t".into(), sum)].into(),
            ..GroupLag::default()
        }
    };
    let long = GROUP_LABEL_BYTES_MAX + 1;
    let series = bound_groups(&[(long - 1, true, 1), (long, true, 2), (long, false, 3)].map(group));
    let shown = series.iter().map(|it| (it.group.len(), it.is_active, it.sum.stalled.as_secs()));
    assert_eq!(Vec::from_iter(shown), [(long - 1, true, 1), (OTHER.len(), true, 2)]);
    assert_eq!(series[1].sum.time.exact(), Some(Duration::from_secs(2)));
}
