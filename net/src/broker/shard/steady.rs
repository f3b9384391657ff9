//! Keeps the broker's [steady time](Steady), so that a jump of the wall clock expires nothing.
//!
//! The steady time follows the wall clock backwards, and forwards by small steps. After a *jump* forwards it goes on by
//! the monotonic clock. The jump counts once it has stood for its [`probation`], or when the operator removes the file
//! [`STATE_FILE`], which carries the steady time over a restart in each log directory.

use std::io;
use std::path::Path;
use std::time::Duration;

use engine::crc::crc32c;
use engine::env::{Env, File, Open, Queue};
use engine::time::{Instant, Steady, Timestamp};
use futures_lite::future;

use crate::broker::shard::Shard;
use crate::env::NetEnv;

const STATE_FILE: &str = "clock.state";
/// The file always has this length, so it is overwritten in place.
const STATE_BYTES: usize = 128;

const DAY_MS: u64 = 86_400_000;
/// The longest stop that a start believes. No clock measures a stop, so a longer one counts as a jump.
const STOP_MAX_MS: u64 = DAY_MS;
/// The shards get a new steady time when it is so far from theirs, in milliseconds.
const DRIFT_MAX_MS: u64 = 1_000;

const LOOK_EVERY: Duration = Duration::from_secs(10);
const SAVE_EVERY: Duration = Duration::from_secs(600);
/// The pause between two looks while the cluster has not agreed on the time.
const UNSURE_PAUSE: Duration = Duration::from_secs(1);

/// How long a jump must stand before data expires by it, in milliseconds: a day for each hour, and a week at most.
fn probation(jump_ms: u64) -> u64 {
    jump_ms.saturating_mul(24).min(7 * DAY_MS)
}

fn plus(time: Timestamp, millis: u64) -> Timestamp {
    Timestamp(time.0.saturating_add_unsigned(millis))
}

/// The clocks at one moment. Pure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct State {
    steady: Timestamp,
    wall: Timestamp,
    /// The size of the jump that is on probation; 0 without one. A further jump waits for its turn.
    jump_ms: u64,
    /// For how long the broker has run since that jump.
    waited_ms: u64,
}

impl State {
    fn believing(wall: Timestamp) -> State {
        State { steady: wall, wall, jump_ms: 0, waited_ms: 0 }
    }

    /// The state at a start, when the last run has left this one.
    fn resume(self, wall: Timestamp) -> State {
        let stop_ms = wall.millis_since(self.wall);
        let is_set_back = self.wall.millis_since(wall) > Steady::STEP_MAX_MILLIS;
        if is_set_back && wall.millis_since(self.steady) <= STOP_MAX_MS {
            return State::believing(wall);
        }
        let steady = if stop_ms <= STOP_MAX_MS { plus(self.steady, stop_ms) } else { self.steady };
        State { steady, ..self }.advance(0, wall, wall)
    }

    /// The state after `elapsed_ms` on the monotonic clock. `own` is this machine's clock, which differs from `wall`
    /// while the broker goes by the cluster's time.
    fn advance(self, elapsed_ms: u64, wall: Timestamp, own: Timestamp) -> State {
        let steady = plus(self.steady, elapsed_ms);
        let lead_ms = wall.millis_since(steady);
        if lead_ms <= Steady::STEP_MAX_MILLIS {
            // The cluster's time also falls back after a late heartbeat, and its return is no jump.
            return State { steady: wall.max(steady.min(own)), ..State::believing(wall) };
        }
        if self.jump_ms == 0 {
            return State { steady, wall, jump_ms: lead_ms, waited_ms: 0 };
        }
        let (jump_ms, waited_ms) = (self.jump_ms.min(lead_ms), self.waited_ms + elapsed_ms);
        if waited_ms < probation(jump_ms) {
            return State { steady, wall, jump_ms, waited_ms };
        }
        State { steady: plus(steady, jump_ms), ..State::believing(wall) }
    }

    fn encode(&self) -> Vec<u8> {
        let State { steady, wall, jump_ms, waited_ms } = self;
        let body = format!("{} {} {jump_ms} {waited_ms}", steady.0, wall.0);
        let line = format!("{:08x} {body}", crc32c(body.as_bytes()));
        format!("{line:width$}\n", width = STATE_BYTES - 1).into_bytes()
    }

    fn decode(bytes: &[u8]) -> Option<State> {
        let mut words = str::from_utf8(bytes).ok()?.split_whitespace().skip(1);
        let state = State {
            steady: Timestamp(words.next()?.parse().ok()?),
            wall: Timestamp(words.next()?.parse().ok()?),
            jump_ms: words.next()?.parse().ok()?,
            waited_ms: words.next()?.parse().ok()?,
        };
        (state.encode() == bytes).then_some(state)
    }
}

async fn load(env: &impl Env, dir: &Path) -> io::Result<Option<State>> {
    let file = env.open_file(&dir.join(STATE_FILE), Open::Read).await?;
    Ok(State::decode(&file.read_at(0, STATE_BYTES).await?))
}

async fn save(env: &impl Env, dir: &Path, state: State) -> io::Result<()> {
    let path = dir.join(STATE_FILE);
    let file = match env.open_file(&path, Open::Write).await {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            env.open_file(&path, Open::Create).await?
        }
        opened => opened?,
    };
    file.write_at(state.encode(), 0).await
}

/// Gives all shards their steady time, and keeps it from then on. Runs on shard 0, before any log is opened.
pub(crate) async fn begin<E: NetEnv>(shard: &Shard<E>) {
    let mut stored = None;
    for dir in dirs(shard) {
        let found = load(shard.env(), dir).await.ok().flatten();
        stored = stored.into_iter().chain(found).max_by_key(|it: &State| it.steady);
    }
    let stored = stored.unwrap_or(State::believing(shard.env().wall()));
    publish(shard, shard.env().now(), stored.resume(shard.env().wall())).await;
    let shard = shard.clone();
    shard.env().clone().spawn(Queue::Background, async move {
        let stopping = async { _ = shard.phase.stopping.reach(1).await };
        future::or(stopping, Box::pin(keep(&shard, stored))).await;
    });
}

fn dirs<E: NetEnv>(shard: &Shard<E>) -> impl Iterator<Item = &Path> {
    shard.stores.dirs.all.iter().filter(|dir| !dir.has_failed()).map(|dir| &*dir.path)
}

async fn publish<E: NetEnv>(shard: &Shard<E>, at: Instant, state: State) {
    let steady = Steady { at, wall: state.steady };
    if shard.env().steady().is_some_and(|it| it.time(at).0.abs_diff(steady.wall.0) < DRIFT_MAX_MS) {
        return;
    }
    shard.env().set_steady(steady);
    for call in shard.call_others(move |shard| shard.env().set_steady(steady)) {
        call.answer().await;
    }
}

async fn keep<E: NetEnv>(shard: &Shard<E>, stored: State) {
    let env = shard.env();
    while !shard.knows_time() {
        env.sleep_until(env.now().after(UNSURE_PAUSE)).await;
    }
    let (mut at, mut state) = (env.now(), stored.resume(env.wall()));
    let (mut saved_in, mut save_at, mut was_held) = (Vec::new(), at, false);
    loop {
        publish(shard, at, state).await;
        let is_held = state.jump_ms > 0;
        if is_held && !was_held {
            tracing::warn!(
                seconds = state.jump_ms / 1_000,
                "the clock has jumped ahead, and no data expires by that. If the new time is right, \
                 remove {STATE_FILE} from a log directory"
            );
        } else if was_held && !is_held {
            tracing::info!("data expires by the clock again");
        }
        if is_held != was_held || at >= save_at {
            saved_in = save_all(shard, state).await;
            (save_at, was_held) = (at.after(SAVE_EVERY), is_held);
        }
        env.sleep_until(env.now().after(LOOK_EVERY)).await;
        let is_confirmed = is_held && is_any_removed(env, &saved_in).await;
        let now = env.now();
        state = match is_confirmed {
            true => State::believing(env.wall()),
            false => state.advance(now.since(at).as_millis() as u64, env.wall(), env.own_wall()),
        };
        at = now;
    }
}

/// Returns the directories that have taken the state.
async fn save_all<E: NetEnv>(shard: &Shard<E>, state: State) -> Vec<&Path> {
    let mut saved_in = Vec::new();
    for dir in dirs(shard) {
        match save(shard.env(), dir, state).await {
            Ok(()) => saved_in.push(dir),
            Err(error) => tracing::debug!(dir = %dir.display(), %error, "the time was not saved"),
        }
    }
    saved_in
}

/// Whether one of the directories is still there, and has lost its file.
async fn is_any_removed(env: &impl Env, dirs: &[&Path]) -> bool {
    for dir in dirs {
        let is_missing =
            load(env, dir).await.is_err_and(|error| error.kind() == io::ErrorKind::NotFound);
        if is_missing && env.list(dir).await.is_ok_and(|entries| !entries.is_empty()) {
            return true;
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3_600_000;
    const YEAR: u64 = 365 * DAY_MS;
    const START: Timestamp = Timestamp(50 * YEAR as i64);

    /// The state after `elapsed_ms`, during which the clock has moved by a further `jump_ms`.
    fn after(state: State, elapsed_ms: u64, jump_ms: i64) -> State {
        let wall = Timestamp(plus(state.wall, elapsed_ms).0 + jump_ms);
        state.advance(elapsed_ms, wall, wall)
    }

    fn lag(state: State) -> u64 {
        state.wall.millis_since(state.steady)
    }

    #[test]
    fn a_jump_counts_only_after_its_probation() {
        assert_eq!(lag(after(State::believing(START), 10, 60_000)), 0, "a step");
        for (jump, waits) in [(HOUR, DAY_MS), (YEAR, 7 * DAY_MS)] {
            let nearly = after(after(State::believing(START), 10, jump as i64), waits - 1, 0);
            assert_eq!((lag(nearly), lag(after(nearly, 1, 0))), (jump, 0));
            assert_eq!(after(nearly, 0, -(jump as i64)), State::believing(nearly.steady));
            assert_eq!(lag(after(nearly, 1, YEAR as i64)), YEAR, "the next one waits anew");
        }
    }

    #[test]
    fn a_clock_that_returns_from_the_past_expires_nothing_that_it_has_stamped() {
        let behind = after(State::believing(START), 10, -(YEAR as i64));
        assert_eq!(lag(after(behind, 10, YEAR as i64)), YEAR);
    }

    #[test]
    fn a_late_heartbeat_is_no_jump() {
        let right = plus(START, HOUR);
        let late = State::believing(START).advance(HOUR, START, right);
        assert_eq!(late.advance(0, right, right), State::believing(right));
    }

    #[test]
    fn a_start_believes_a_stop_of_a_day_and_keeps_a_probation() {
        let resumed = |state: State, stop| state.resume(plus(state.wall, stop));
        assert_eq!(lag(resumed(State::believing(START), DAY_MS)), 0);
        assert_eq!(lag(resumed(State::believing(START), YEAR)), YEAR);
        for jump in [HOUR, YEAR] {
            let held = after(after(State::believing(START), 0, jump as i64), 5, 0);
            assert_eq!((lag(resumed(held, HOUR)), resumed(held, HOUR).waited_ms), (jump, 5));
            let corrected = plus(START, HOUR / 2);
            assert_eq!(held.resume(corrected), State::believing(corrected));
        }
    }

    #[test]
    fn a_damaged_file_is_not_believed() {
        let state = State { steady: Timestamp(i64::MIN), wall: START, jump_ms: !0, waited_ms: !0 };
        let bytes = state.encode();
        assert_eq!((bytes.len(), State::decode(&bytes)), (STATE_BYTES, Some(state)));
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            assert_eq!(State::decode(&damaged), None, "byte {at}");
        }
    }
}
