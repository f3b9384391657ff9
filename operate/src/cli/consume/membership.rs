//! The life of a member of either kind of group: it prints until it is done or stopped, and then waits for its reader.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use net::process::stop::StopSignals;

use super::sink::Sink;
use crate::cli::Outcome;

/// The longest wait for the reader between two talks with the cluster.
pub(super) const TICK: Duration = Duration::from_millis(100);
/// How long the reader may take for the printed records after a signal.
const STOP_WAIT_MAX: Duration = Duration::from_secs(1);

/// A member that prints records.
pub(super) trait Membership {
    /// The tag of a record in the output.
    type Tag;

    /// Its output.
    fn sink(&mut self) -> &mut Sink<Self::Tag>;

    /// Fetches and prints once. Returns whether more may follow.
    fn advance(&mut self) -> Outcome<bool>;

    /// Sends the heartbeats and the commits that are due.
    fn keep_alive(&mut self) -> Outcome;

    /// Commits all that the reader has taken.
    fn commit(&mut self) -> Outcome;

    /// Says what becomes of the printed records that the reader has left in the pipe.
    fn on_unread(&self) -> Outcome;
}

/// Runs a member. SIGINT and SIGTERM let it commit first.
pub(super) fn run(member: &mut impl Membership) -> Outcome {
    let (signals, is_stopped) = (StopSignals::block()?, Arc::new(AtomicBool::new(false)));
    let stop = is_stopped.clone();
    std::thread::spawn(move || stop.store(signals.wait().is_ok(), Ordering::Relaxed));
    let printed = print(member, &is_stopped);
    let drained = await_reader(member, &is_stopped);
    let committed = member.commit();
    let is_cut_short = member.sink().is_closed() && !member.sink().is_drained();
    let unread = if is_cut_short { member.on_unread() } else { Ok(()) };
    printed.and(drained).and(committed).and(unread)
}

fn print(member: &mut impl Membership, is_stopped: &AtomicBool) -> Outcome {
    loop {
        member.sink().flush(TICK)?;
        if member.sink().is_closed() || is_stopped.load(Ordering::Relaxed) {
            return Ok(());
        }
        member.keep_alive()?;
        if member.sink().is_flushed() && !member.advance()? {
            return Ok(());
        }
    }
}

fn await_reader(member: &mut impl Membership, is_stopped: &AtomicBool) -> Outcome {
    let mut stopped_at = None;
    loop {
        let sink = member.sink();
        if stopped_at.is_none() && is_stopped.load(Ordering::Relaxed) {
            sink.discard_unwritten();
            stopped_at = Some(Instant::now());
        }
        sink.drain(TICK)?;
        let is_late = stopped_at.is_some_and(|at| at.elapsed() >= STOP_WAIT_MAX);
        if sink.is_drained() || sink.is_closed() || is_late && sink.is_flushed() {
            return Ok(());
        }
        member.keep_alive()?;
    }
}
