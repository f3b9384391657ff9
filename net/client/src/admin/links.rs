//! Links to other clusters: their state as all brokers together know it, and changes. Only Ringbolt has them.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use config::links::{link_of, settings_of};
use coordinator::cluster::features::LINK_VERSION;
use coordinator::cluster::links::{Link, MirrorState};
use coordinator::controller::{SourceTopic, Transition};
use security::allowlist::Unlisted;
use serde::Serialize;
use wire::links::{
    AlterLinkRequest, DescribeRecentLinksRequest, DescribedLink, DescribedPartition,
};
use wire::{ErrorCode, Request, links};

use super::{Admin, Each, Error, Result, To, check};

/// Most topics of one change. Its records have to fit one entry of the metadata log.
const TOPICS_MAX: usize = 100;

/// A new look at the source may take so many of the target's timeouts …
const LOOK_TIMEOUTS_MAX: u32 = 6;
/// … but only so long if the last one has failed.
const FAILING_LOOK_MAX: Duration = Duration::from_secs(1);
/// The first and the longest pause between two questions for it.
const LOOK_PAUSES: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(500));

/// The state of a group that could not be compared, and the reason if that holds for all groups.
pub const FAILED: &str = "failed";
/// The reason of a group whose comparison with the source has failed.
pub const NOT_COMPARED: &str = "its offsets could not be compared just now";
/// The state of a [`StrandedGroup`] in a broker's report, and the words before its topics in the reason.
pub const STRANDED: &str = "stranded";
const STRANDED_IN: &str = "the link does not copy its offsets in ";

/// A link.
#[derive(Clone, Debug, Serialize)]
pub struct LinkStatus {
    /// Its name.
    pub name: String,
    /// Its settings, without the client's properties.
    #[serde(flatten, serialize_with = "settings")]
    pub link: Link,
    /// The failures of its last look at the source, and the brokers that have not told their part.
    pub problems: Vec<String>,
    /// Its topics, by name.
    pub mirrors: Vec<MirrorStatus>,
    /// The topics with records that stay behind at the source, each with the reason. Most have no mirror.
    pub blocked: BTreeMap<String, String>,
    /// The matching groups with offsets in its topics.
    pub copied_groups: Vec<GroupStatus>,
    /// The groups that it does not copy, and that could not go on here.
    pub stranded_groups: Vec<StrandedGroup>,
    /// Whether the list of topics is that of a finished look at the source.
    pub has_looked: bool,
}

/// A mirror topic, or a promoted one.
#[derive(Clone, Debug, Serialize)]
pub struct MirrorStatus {
    /// Its name.
    pub topic: String,
    /// Its state. A mirror that would copy counts as paused if its link is, or if a leader's allowlist stops it.
    #[serde(serialize_with = "word")]
    pub state: MirrorState,
    /// The reason for that state, or why a partition does not copy.
    pub reason: Option<String>,
    /// The offsets that the source has and the mirror lacks; `None` unless each leader has heard of the source.
    pub lag: Option<i64>,
    /// The offsets that the source has.
    pub size: i64,
    /// The time in which the lag would be gone at its recent pace.
    pub seconds_left: Option<u64>,
    /// The number of its partitions.
    pub partition_count: i32,
    /// The partitions whose leaders have told their progress.
    pub partitions: Vec<MirrorPartition>,
    /// The version of its state.
    #[serde(skip)]
    pub version: i32,
    /// Whether all brokers that have answered know that version.
    #[serde(skip)]
    pub is_agreed: bool,
}

/// One partition of a mirror.
#[derive(Clone, Debug, Serialize)]
pub struct MirrorPartition {
    /// Its index.
    pub partition: i32,
    /// Its high watermark.
    pub end: i64,
    /// The source's log start, as last heard.
    pub source_start: i64,
    /// The source's high watermark, likewise.
    pub source_end: Option<i64>,
    /// The offsets between the two ends.
    pub lag: Option<i64>,
    /// When the source was last heard, in ms since 1970.
    pub heard_ms: Option<i64>,
    /// All records that the source had at this time are committed here.
    pub synced_ms: i64,
    /// The transactions that are open in it.
    pub open_transactions: i32,
    /// Why it does not copy.
    pub problem: Option<String>,
    #[serde(skip)]
    gain: i64,
}

/// A group whose offsets a link copies.
#[derive(Clone, Debug, Serialize)]
pub struct GroupStatus {
    /// Its name.
    pub group: String,
    /// `synced`, `behind`, `active`, `moved` or `failed`.
    pub state: String,
    /// The offsets by which the copy is behind the source's.
    pub behind: i64,
    /// The reason for that state.
    pub reason: String,
}

impl GroupStatus {
    /// The offsets by which it is behind, if they were compared.
    pub fn known_behind(&self) -> Option<i64> {
        (![FAILED, STRANDED].contains(&&*self.state)).then_some(self.behind)
    }
}

/// A group that reads a link's topics at the source, and that the link does not copy: a share group, or one that its pattern
/// leaves out. It has members at the source, or lacks an offset here.
#[derive(Clone, Debug, Serialize)]
pub struct StrandedGroup {
    /// Its name.
    pub group: String,
    /// The topics in which it is stranded.
    pub topics: Vec<String>,
}

impl StrandedGroup {
    /// The reason in a broker's report, which has no other field for the topics.
    pub fn reason(&self) -> String {
        format!("{STRANDED_IN}{}", self.topics.join(","))
    }

    fn of_report(group: &str, reason: &str) -> StrandedGroup {
        let topics = reason.trim_start_matches(STRANDED_IN).split(',');
        StrandedGroup { group: group.into(), topics: topics.map(String::from).collect() }
    }

    /// The sentence that refuses a step because of it.
    pub fn refusal(group: &str) -> String {
        format!(
            "the link does not copy the group {group}: add it with `ringbolt link alter --groups`, or stop it and give it \
             offsets here with `ringbolt group reset`, or add --force"
        )
    }
}

fn word<S: serde::Serializer>(state: &MirrorState, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(state.word())
}

fn settings<S: serde::Serializer>(link: &Link, serializer: S) -> Result<S::Ok, S::Error> {
    let settings = serde_json::json!({
        "source_cluster": link.source,
        "bootstrap": link.bootstrap,
        "paused": link.paused,
        "topics": link.topics,
        "excluded_topics": link.excluded_topics,
        "groups": link.groups,
        "acls": link.acls,
        "keep_deleted": link.keeps_deleted,
        "accept_gaps": link.accepts_gaps,
        "throttle": link.throttle,
        "sync_interval_ms": link.sync_ms,
        "replication_factor": link.replication_factor,
    });
    settings.serialize(serializer)
}

fn text(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text.into())
}

impl MirrorPartition {
    fn of(it: &DescribedPartition<'_>) -> MirrorPartition {
        let source_end = Some(it.source_end).filter(|end| *end >= 0);
        MirrorPartition {
            partition: it.partition,
            end: it.end,
            source_start: it.source_start,
            source_end,
            lag: source_end.map(|end| end.saturating_sub(it.end.max(it.source_start)).max(0)),
            heard_ms: source_end.map(|_| it.heard_ms),
            synced_ms: it.synced_ms,
            open_transactions: it.open_transactions,
            problem: text(&it.problem),
            gain: it.gain,
        }
    }
}

fn sum(numbers: impl Iterator<Item = i64>) -> i64 {
    numbers.fold(0, i64::saturating_add)
}

impl MirrorStatus {
    /// Whether each partition has told its progress.
    pub fn is_complete(&self) -> bool {
        self.partitions.len() == self.partition_count as usize
    }

    /// The transactions that are open in it, counted in each partition.
    pub fn open_transactions(&self) -> i64 {
        sum(self.partitions.iter().map(|it| it.open_transactions.into()))
    }

    /// Works out the figures of the whole topic.
    fn add_up(&mut self, is_paused: bool) {
        if is_paused && self.state.is_copying() {
            self.state = MirrorState::Paused;
        }
        if self.state.is_writable() {
            return self.partitions.clear();
        }
        // A deposed leader may not know it yet.
        self.partitions.sort_by_key(|it| (it.partition, std::cmp::Reverse(it.heard_ms)));
        self.partitions.dedup_by_key(|it| it.partition);
        let all = || self.partitions.iter();
        let is_known = self.is_complete() && all().all(|it| it.lag.is_some());
        self.lag = is_known.then(|| sum(all().filter_map(|it| it.lag)));
        self.size =
            sum(all().filter_map(|it| Some(it.source_end?.saturating_sub(it.source_start))));
        let gain = sum(all().filter(|it| it.lag > Some(0)).map(|it| it.gain));
        self.seconds_left = self
            .lag
            .filter(|lag| *lag == 0 || gain > 0)
            .map(|lag| lag.cast_unsigned().div_ceil(gain.max(1).cast_unsigned()));
        let problem = all()
            .find_map(|it| Some(format!("partition {}: {}", it.partition, it.problem.as_ref()?)));
        let missing =
            || (!self.is_complete()).then(|| "a partition has no leader that copies yet".into());
        if self.state.is_copying() {
            self.reason = problem.or_else(missing).or(self.reason.take());
            let mut problems = self.partitions.iter().filter_map(|it| it.problem.as_deref());
            if let Some(unlisted) = problems.find(|it| Unlisted::is_text(it)) {
                (self.state, self.reason) = (MirrorState::Paused, Some(unlisted.into()));
            }
        }
    }
}

impl LinkStatus {
    /// Whether it is paused: by a command, or until the brokers list something that it needs.
    pub fn is_paused(&self) -> bool {
        self.link.paused || self.problems.iter().any(|it| Unlisted::is_text(it))
    }

    /// Its topic of this name.
    pub fn mirror(&self, topic: &str) -> Option<&MirrorStatus> {
        self.mirrors.iter().find(|it| it.topic == topic)
    }

    /// Its topics that are not promoted.
    pub fn read_only(&self) -> impl Iterator<Item = &MirrorStatus> {
        self.mirrors.iter().filter(|it| !it.state.is_writable())
    }

    /// The lag of those together, if it is known.
    pub fn lag(&self) -> Option<i64> {
        self.read_only().try_fold(0i64, |all, it| Some(all.saturating_add(it.lag?)))
    }

    /// The topics that will not have all of the source by themselves, each with the reason: blocked, failed and paused ones.
    pub fn left_behind(&self) -> BTreeMap<String, String> {
        let halted = self.read_only().filter(|it| !it.state.is_copying());
        let halted = halted.map(|it| (it.topic.clone(), format!("it is {}", it.state.word())));
        halted.chain(self.blocked.clone()).collect()
    }

    /// The copied groups, and then the stranded ones.
    pub fn groups(&self) -> Vec<GroupStatus> {
        let stranded = self.stranded_groups.iter().map(|it| GroupStatus {
            group: it.group.clone(),
            state: STRANDED.into(),
            behind: 0,
            reason: it.reason(),
        });
        self.copied_groups.iter().cloned().chain(stranded).collect()
    }

    /// Why [`LinkStatus::left_behind`] may lack topics, if it may.
    pub fn unchecked(&self) -> Option<&str> {
        let paused = self.link.paused.then_some("the link is paused");
        let problem = self.problems.first().map(String::as_str);
        problem.or(paused).or((!self.has_looked).then_some(links::OUTDATED))
    }

    /// The first reason why its last look at the source has failed.
    pub(super) fn problem(&self) -> Option<&str> {
        self.problems.iter().map(String::as_str).find(|it| *it != links::OUTDATED)
    }

    /// Whether it lacks the results of the look that was asked for.
    fn is_outdated(&self) -> bool {
        !self.has_looked || self.problems.iter().any(|it| it == links::OUTDATED)
    }

    /// Whether its last look has failed so far that no group has a state.
    fn is_failing(&self) -> bool {
        self.problems.iter().any(|it| it != links::OUTDATED)
            && self.copied_groups.iter().all(|it| it.state == FAILED)
    }

    /// Adds one broker's part.
    fn merge(&mut self, part: &DescribedLink<'_>) {
        if part.is_syncing && !std::mem::replace(&mut self.has_looked, true) {
            self.problems.extend(part.problems.iter().map(String::from));
            self.blocked.extend(part.blocked.iter().map(|it| (it.topic.into(), it.reason.into())));
            let (stranded, copied): (Vec<_>, Vec<_>) =
                part.groups.iter().partition(|it| it.state == STRANDED);
            self.stranded_groups
                .extend(stranded.iter().map(|it| StrandedGroup::of_report(&it.group, &it.reason)));
            self.copied_groups.extend(copied.into_iter().map(|it| GroupStatus {
                group: it.group.into(),
                state: it.state.into(),
                behind: it.behind,
                reason: it.reason.into(),
            }));
        }
        let mut known =
            BTreeMap::from_iter(self.mirrors.drain(..).map(|it| (it.topic.clone(), it)));
        for it in &part.mirrors {
            let mut newer = MirrorStatus {
                topic: it.topic.to_string(),
                state: MirrorState::of_code(it.state).unwrap_or(MirrorState::Failed),
                reason: text(&it.reason),
                lag: None,
                size: 0,
                seconds_left: None,
                partition_count: it.partition_count,
                partitions: it.partitions.iter().map(|it| MirrorPartition::of(&it)).collect(),
                version: it.version,
                is_agreed: true,
            };
            if let Some(mut older) = known.remove(&newer.topic) {
                if (older.version, older.reason.is_some()) > (newer.version, newer.reason.is_some())
                {
                    std::mem::swap(&mut older, &mut newer);
                }
                newer.is_agreed &= older.is_agreed && older.version == newer.version;
                newer.partition_count = newer.partition_count.max(older.partition_count);
                newer.partitions.append(&mut older.partitions);
            }
            known.insert(newer.topic.clone(), newer);
        }
        self.mirrors = known.into_values().collect();
    }
}

fn find(all: Vec<LinkStatus>, name: &str) -> Result<LinkStatus> {
    all.into_iter().find(|it| it.name == name).ok_or_else(|| {
        Error::Invalid(format!("there is no link {name}; `ringbolt link status` lists them"))
    })
}

impl Admin {
    /// Sends a request that ApiVersions does not list. Apache Kafka would close the connection.
    pub(super) fn call_extension<'q, R: Request<'q>, T>(
        &mut self,
        to: To,
        request: &R,
        mut read: impl FnMut(R::Response<'_>) -> Result<T>,
    ) -> Result<T> {
        if !self.features(to)?.iter().any(|feature| feature.name == LINK_VERSION) {
            let why = "this broker has no links: it is an older release, or not Ringbolt";
            return Err(Error::Refused(ErrorCode::UnsupportedVersion, why.into()));
        }
        let mut outcome = Err(Error::left_out());
        self.exchange(to, &mut |client| {
            outcome = read(client.call_in(request, 0)?);
            Ok(())
        })?;
        outcome
    }

    /// All links, by name, with the progress that each broker tells. Groups and blocked topics are as of the last look at
    /// the source.
    pub fn links(&mut self) -> Result<Vec<LinkStatus>> {
        self.describe_links("", -1)
    }

    /// The same after a new look of the link `name`, or of all if that is empty. Where that does not come to an end, the link
    /// has a problem, and its groups are `failed`.
    pub fn links_now(&mut self, name: &str) -> Result<Vec<LinkStatus>> {
        let (since, mut pause) = (Instant::now(), LOOK_PAUSES.0);
        let patience = self.target().timeout.saturating_mul(LOOK_TIMEOUTS_MAX);
        loop {
            let age_max_ms = || i32::try_from(since.elapsed().as_millis()).unwrap_or(i32::MAX);
            let mut all = self.retry(|admin| admin.describe_links(name, age_max_ms()))?;
            all.retain(|it| name.is_empty() || it.name == name);
            let is_awaited = |it: &LinkStatus| {
                let limit = if it.is_failing() { FAILING_LOOK_MAX } else { patience };
                it.is_outdated() && since.elapsed() < limit
            };
            if !all.iter().any(is_awaited) {
                for status in all.iter_mut().filter(|it| it.is_outdated()) {
                    if status.is_failing() {
                        status.problems.retain(|it| it != links::OUTDATED);
                    }
                    for group in &mut status.copied_groups {
                        (group.state, group.reason) = (FAILED.into(), NOT_COMPARED.into());
                    }
                }
                return Ok(all);
            }
            std::thread::sleep(pause);
            pause = (pause * 3 / 2).min(LOOK_PAUSES.1);
        }
    }

    fn describe_links(&mut self, link: &str, age_max_ms: i32) -> Result<Vec<LinkStatus>> {
        let mut all = BTreeMap::<String, LinkStatus>::new();
        let request = DescribeRecentLinksRequest { include_partitions: true, age_max_ms, link };
        let asked = self.each_broker(|admin, id| {
            admin.call_extension(To::Broker(id), &request, |response| {
                check(response.error_code, None)?;
                for part in &response.links {
                    let new = || LinkStatus {
                        name: part.name.to_string(),
                        link: link_of(&part.settings, &[]),
                        problems: Vec::new(),
                        mirrors: Vec::new(),
                        blocked: BTreeMap::new(),
                        copied_groups: Vec::new(),
                        stranded_groups: Vec::new(),
                        has_looked: false,
                    };
                    all.entry(part.name.to_string()).or_insert_with(new).merge(&part);
                }
                Ok(())
            })
        })?;
        let failures =
            Vec::from_iter(asked.iter().filter_map(|(id, it)| Some((id, it.clone().err()?))));
        if failures.len() == asked.len() {
            return Err(failures
                .into_iter()
                .next()
                .map_or_else(Error::left_out, |(_, error)| error));
        }
        for status in all.values_mut() {
            status
                .problems
                .extend(failures.iter().map(|(id, error)| format!("broker {id}: {error}")));
            for mirror in &mut status.mirrors {
                mirror.add_up(status.link.paused);
                mirror.reason = status.blocked.get(&mirror.topic).cloned().or(mirror.reason.take());
            }
        }
        Ok(all.into_values().collect())
    }

    /// The link of this name.
    pub fn link(&mut self, name: &str) -> Result<LinkStatus> {
        find(self.retry(Admin::links)?, name)
    }

    /// The same after a [new look](Admin::links_now).
    pub fn link_now(&mut self, name: &str) -> Result<LinkStatus> {
        find(self.links_now(name)?, name)
    }

    fn alter_link(&mut self, request: AlterLinkRequest<'_>) -> Result<Each<String, ()>> {
        let request = AlterLinkRequest { timeout_ms: self.timeout_ms(), ..request };
        self.retry(|admin| {
            admin.call_extension(To::Any, &request, |response| {
                check(response.error_code, response.error_message.as_deref())?;
                let results = response.results.iter();
                Ok(results
                    .map(|it| (it.topic.into(), check(it.error_code, it.error_message.as_deref())))
                    .collect())
            })
        })
    }

    fn put_link(&mut self, name: &str, action: i8, link: &Link) -> Result<()> {
        let (settings, client) = (settings_of(link), &link.client.0[..]);
        self.alter_link(AlterLinkRequest { name, action, settings, client, ..Default::default() })
            .map(drop)
    }

    /// Makes a link.
    pub fn create_link(&mut self, name: &str, link: &Link) -> Result<()> {
        self.put_link(name, links::CREATE, link)
    }

    /// Replaces a link's settings. Empty client properties stand for the present ones.
    pub fn update_link(&mut self, name: &str, link: &Link) -> Result<()> {
        self.put_link(name, links::UPDATE, link)
    }

    /// Removes a link whose topics are all writable.
    pub fn delete_link(&mut self, name: &str) -> Result<()> {
        self.alter_link(AlterLinkRequest { name, action: links::DELETE, ..Default::default() })
            .map(drop)
    }

    /// Creates mirrors, or adds their missing partitions.
    pub fn add_mirrors(&mut self, name: &str, topics: &[SourceTopic]) -> Result<Each<String, ()>> {
        let mut each = Each::new();
        for some in topics.chunks(TOPICS_MAX) {
            let topics = some.iter().map(|it| links::SourceTopic {
                name: &it.name,
                id: it.id,
                partitions: it.partitions,
                configs: it
                    .overrides
                    .iter()
                    .map(|(name, value)| links::Config { name, value })
                    .collect(),
            });
            let (action, topics) = (links::MIRROR, topics.collect());
            each.extend(self.alter_link(AlterLinkRequest {
                name,
                action,
                topics,
                ..Default::default()
            })?);
        }
        Ok(each)
    }

    /// Changes the states of mirrors.
    pub fn move_mirrors(
        &mut self,
        name: &str,
        transitions: &[Transition],
    ) -> Result<Each<String, ()>> {
        let mut each = Each::new();
        for some in transitions.chunks(TOPICS_MAX) {
            let transitions = some.iter().map(|it| links::Transition {
                topic: &it.topic,
                state: it.to as i8,
                reason: &it.reason,
                version: it.version.unwrap_or(-1),
                accepts_gaps: it.accepts_gaps,
            });
            let (action, transitions) = (links::MOVE, transitions.collect());
            each.extend(self.alter_link(AlterLinkRequest {
                name,
                action,
                transitions,
                ..Default::default()
            })?);
        }
        Ok(each)
    }

    /// Stores the times up to which compacted mirrors are complete.
    pub fn store_synced(&mut self, name: &str, topics: &[(String, i64)]) -> Result<()> {
        topics.chunks(TOPICS_MAX).try_for_each(|some| {
            let synced =
                some.iter().map(|(topic, at_ms)| links::Synced { topic, at_ms: *at_ms }).collect();
            let request =
                AlterLinkRequest { name, action: links::SYNCED, synced, ..Default::default() };
            self.alter_link(request).map(drop)
        })
    }
}
