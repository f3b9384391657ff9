//! The scrubber reads all logs of each log directory once per period, one partition at a time. Shard 0 leads it.
//!
//! Its position is in the directory's `scrub.state`, so a restart resumes a pass. That file is not synced: without it
//! a pass begins anew, or comes a period later.

use std::io;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::Duration;

use engine::crc::crc32c;
use engine::env::{Env, File, Open, Queue};
use engine::ids::{Offset, PartitionIndex, TopicId, TopicPartition};
use engine::time::Timestamp;
use engine::wait::Watch;
use futures_lite::future;

use crate::broker::partitions::scrub;
use crate::broker::shard::Shard;
use crate::env::NetEnv;
use crate::metrics::health::ScrubProgress;

const STATE_FILE: &str = "scrub.state";
/// The file's line is padded to so many bytes, and overwritten in place.
const STATE_BYTES: usize = 256;
/// How often a running pass is saved, at most.
const SAVE_EVERY: Duration = Duration::from_secs(10);
/// Longest sleep, after which the wall clock is read again.
const SLEEP_MAX: Duration = Duration::from_secs(3_600);
/// How often a pass that is due looks whether all logs are open.
const OPEN_PAUSE: Duration = Duration::from_millis(200);

/// On shard 0: rises when an operator asks for a pass.
#[derive(Default)]
struct Wanted(Watch);

/// The content of [`STATE_FILE`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct State {
    /// When the last pass began, or the directory was first used.
    begun_at: Timestamp,
    ended_at: Option<Timestamp>,
    findings: u64,
    skipped: u64,
    bytes: u64,
    /// The next partition and offset of the pass that runs.
    next: Option<(TopicPartition, Offset)>,
}

impl State {
    fn encode(&self) -> Vec<u8> {
        let State { begun_at, ended_at, findings, skipped, bytes, next } = *self;
        let ended_at = ended_at.map_or(-1, |it| it.0);
        let next =
            next.map_or(String::new(), |(id, at)| format!(" {} {} {at}", id.topic, id.partition));
        let line = format!("{} {ended_at} {findings} {skipped} {bytes}{next}", begun_at.0);
        let line = format!("{:08x} {line}", crc32c(line.as_bytes()));
        format!("{line:0$}\n", STATE_BYTES - 1).into_bytes()
    }

    fn decode(bytes: &[u8]) -> Option<State> {
        let mut words = str::from_utf8(bytes).ok()?.split_whitespace().skip(1);
        let mut state = State {
            begun_at: Timestamp(words.next()?.parse().ok()?),
            ended_at: Some(Timestamp(words.next()?.parse().ok()?)).filter(|it| it.0 >= 0),
            findings: words.next()?.parse().ok()?,
            skipped: words.next()?.parse().ok()?,
            bytes: words.next()?.parse().ok()?,
            next: None,
        };
        if let Some(topic) = words.next() {
            let (topic, partition) =
                (TopicId::parse(topic)?, PartitionIndex(words.next()?.parse().ok()?));
            let at = Offset::from_wire(words.next()?.parse().ok()?)?;
            state.next = Some((TopicPartition { topic, partition }, at));
        }
        (state.encode() == bytes).then_some(state)
    }

    async fn load(env: &impl Env, dir: &Path) -> Option<State> {
        let file = env.open_file(&dir.join(STATE_FILE), Open::Read).await.ok()?;
        State::decode(&file.read_at(0, STATE_BYTES).await.ok()?)
    }

    async fn save(&self, env: &impl Env, dir: &Path) {
        let path = dir.join(STATE_FILE);
        let saved = async {
            let file = match env.open_file(&path, Open::Write).await {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {
                    env.open_file(&path, Open::Create).await?
                }
                opened => opened?,
            };
            file.write_at(self.encode(), 0).await
        };
        if let Err(error) = saved.await {
            tracing::debug!(path = %path.display(), %error, "the scrubber's position was not saved");
        }
    }
}

/// Begins the scrubber of each directory. Runs on shard 0.
pub(crate) fn begin<E: NetEnv>(shard: &Shard<E>) {
    for at in 0..shard.stores.dirs.all.len() {
        let shard = shard.clone();
        shard.env().clone().spawn(Queue::Background, async move {
            let stopping = async { _ = shard.phase.stopping.reach(1).await };
            future::or(stopping, Box::pin(run(&shard, at))).await;
        });
    }
}

/// Begins a pass in each directory that has none running.
pub(crate) fn start<E: NetEnv>(shard: &Shard<E>) {
    for dir in shard.stores.dirs.all.iter().filter(|dir| !dir.has_failed()) {
        let mut health = dir.health();
        health.is_scrub_wanted = health.scrub.is_none();
    }
    let wake = |first: &Shard<E>| {
        let Wanted(wanted) = first.state();
        wanted.raise(wanted.value() + 1);
    };
    if shard.index == 0 { wake(shard) } else { drop(shard.call_now(0, wake)) }
}

async fn run<E: NetEnv>(shard: &Shard<E>, at: usize) {
    let (env, dir, Wanted(wanted)) = (shard.env(), &shard.stores.dirs.all[at], shard.state());
    let config = &shard.options().broker.healing;
    if dir.has_failed() {
        return;
    }
    let loaded = State::load(env, &dir.path).await;
    let new = State {
        begun_at: env.wall(),
        ended_at: None,
        findings: 0,
        skipped: 0,
        bytes: 0,
        next: None,
    };
    let mut state = loaded.unwrap_or(new);
    if loaded.is_none() {
        state.save(env, &dir.path).await;
    }
    while !dir.has_failed() {
        let (seen, is_wanted) = {
            let mut health = dir.health();
            (health.scrubbed_at, health.scrub_findings) = (state.ended_at, state.findings);
            health.scrub_skipped = state.skipped;
            (wanted.value(), health.is_scrub_wanted)
        };
        // A time in the future was that of a wrong clock.
        state.begun_at = state.begun_at.min(env.wall());
        let age = Duration::from_millis(env.wall().millis_since(state.begun_at));
        let left =
            config.scrub_interval.map_or(SLEEP_MAX, |it| it.saturating_sub(age).min(SLEEP_MAX));
        if state.next.is_some() || is_wanted || left.is_zero() {
            pass(shard, at, &mut state, config.scrub_bytes_per_second).await;
        } else {
            let asked = async { _ = wanted.reach(seen + 1).await };
            future::or(asked, env.sleep_until(env.now().after(left))).await;
        }
    }
}

/// Begins or resumes a pass, and runs it to its end.
async fn pass<E: NetEnv>(shard: &Shard<E>, at: usize, state: &mut State, bytes_per_second: u64) {
    let (env, dir) = (shard.env(), &shard.stores.dirs.all[at]);
    if state.next.is_none() {
        (state.begun_at, state.findings, state.skipped, state.bytes) = (env.wall(), 0, 0, 0);
    }
    let logs = shard.routes.while_still(async || logs_in(shard, at).await).await;
    {
        let mut health = dir.health();
        let total_bytes = logs.iter().map(|(_, bytes)| bytes).sum();
        health.scrub = Some(ScrubProgress { bytes: state.bytes, total_bytes });
        (health.is_scrub_wanted, health.scrub_findings) = (false, state.findings);
        health.scrub_skipped = state.skipped;
    }
    let (resumed, mut saved_at) = (state.next, None);
    for (id, _) in logs.into_iter().filter(|(id, _)| resumed.is_none_or(|(first, _)| *id >= first))
    {
        let mut next = Some(resumed.filter(|it| it.0 == id).map_or(Offset::ZERO, |it| it.1));
        while let Some(from) = next.filter(|_| !dir.has_failed()) {
            if saved_at.is_none_or(|it| env.now().since(it) >= SAVE_EVERY) {
                let health = dir.health().clone();
                (state.findings, state.next) = (health.scrub_findings, Some((id, from)));
                (state.bytes, state.skipped) =
                    (health.scrub.unwrap_or_default().bytes, health.scrub_skipped);
                state.save(env, &dir.path).await;
                saved_at = Some(env.now());
            }
            let turn = async move |owner: &Shard<E>| {
                scrub::turn(owner.partitions(), (at, id, from), bytes_per_second).await
            };
            next = match shard.owns(id) {
                true => turn(shard).await,
                false => shard.park(shard.owner(id), turn).answer().await,
            };
            // Its owner may be the first to stop, and answers at once then.
            env.sleep_until(env.now().after(Duration::from_millis(1))).await;
        }
    }
    if !dir.has_failed() {
        let mut health = dir.health();
        (state.ended_at, state.findings, state.next) =
            (Some(env.wall()), health.scrub_findings, None);
        (state.bytes, state.skipped) =
            (health.scrub.unwrap_or_default().bytes, health.scrub_skipped);
        health.scrubbed_at = state.ended_at;
        tracing::info!(dir = %dir.path.display(), state.bytes, state.findings, state.skipped, "a scrub has ended");
    }
    dir.health().scrub = None;
    state.save(env, &dir.path).await;
    // Even the shortest period leaves a pause.
    env.sleep_until(env.now().after(OPEN_PAUSE)).await;
}

/// The logs of a directory on all shards, with their bytes and in order. Waits until they have been opened, and counts
/// the replicas of all directories that could not be.
async fn logs_in<E: NetEnv>(shard: &Shard<E>, at: usize) -> Vec<(TopicPartition, u64)> {
    let list = async move |shard: &Shard<E>| {
        while !shard.stores.has_looked() {
            shard.env().sleep_until(shard.env().now().after(OPEN_PAUSE)).await;
        }
        let here = shard
            .partitions()
            .all()
            .into_iter()
            .filter(|(id, _)| shard.stores.place(*id) == Some(at));
        let logs = Vec::from_iter(here.map(|(id, partition)| (id, partition.log().size())));
        (logs, shard.partitions().offline())
    };
    let calls = Vec::from_iter(shard.others().map(|other| shard.park(other, list)));
    let (mut logs, mut offline) = list(shard).await;
    for call in calls {
        let (more, count) = call.answer().await;
        logs.extend(more);
        offline += count;
    }
    shard.options().metrics.health.unscrubbed.store(offline as u64, Ordering::Relaxed);
    logs.sort_unstable();
    logs
}

#[test]
fn a_state_is_read_back_unless_it_is_damaged() {
    let id =
        TopicPartition { topic: TopicId::from_bytes([9; 16]), partition: PartitionIndex(i32::MAX) };
    for next in [None, Some((id, Offset::new(1 << 62)))] {
        let ended_at = next.map(|_| Timestamp(i64::MAX));
        let state = State {
            begun_at: Timestamp(7),
            ended_at,
            findings: 2,
            skipped: 3,
            bytes: u64::MAX,
            next,
        };
        let mut bytes = state.encode();
        assert_eq!((bytes.len(), State::decode(&bytes)), (STATE_BYTES, Some(state)));
        bytes[9] ^= 1;
        assert_eq!(State::decode(&bytes), None);
    }
}
