//! The topics that this run has created on running clusters. They are removed however the run ends, short of SIGKILL.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use crate::connection::connect;
use crate::error::{PerfError, system};

/// A topic's name, and the addresses of its cluster's brokers.
type Owned = BTreeSet<(String, Vec<String>)>;

static OWNED: Mutex<Owned> = Mutex::new(BTreeSet::new());

fn lock() -> MutexGuard<'static, Owned> {
    OWNED.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Runs the `creation` of a topic, which a signal does not interrupt. A topic that the cluster refuses, perhaps because
/// it exists, is not ours. One without an answer may be.
pub(super) fn create(
    name: &str,
    brokers: Vec<String>,
    creation: impl FnOnce() -> Result<(), PerfError>,
) -> Result<(), PerfError> {
    let mut owned = lock();
    let created = creation();
    let timed_out = wire::ErrorCode::RequestTimedOut;
    if !matches!(created, Err(PerfError::Refused { error, .. }) if error != timed_out) {
        owned.insert((name.to_owned(), brokers));
    }
    created
}

/// The topic is gone, or is to stay.
pub fn release(name: &str) {
    lock().retain(|(owned, _)| owned != name);
}

/// Removes all that are left. The error names those that stay.
pub fn remove_all() -> Result<(), PerfError> {
    remove(&mut lock())
}

fn remove(owned: &mut Owned) -> Result<(), PerfError> {
    let mut left = Vec::new();
    for (name, brokers) in std::mem::take(owned) {
        let mut removed = Err(PerfError::Broker("none is known".into()));
        for broker in brokers {
            removed = removed.or_else(|_| super::request_deletion(&mut connect(&broker)?, &name));
        }
        left.extend(removed.err().map(|error| format!("{name} ({error})")));
    }
    match left.is_empty() {
        true => Ok(()),
        false => {
            Err(PerfError::Broker(format!("delete these topics by hand: {}", left.join(", "))))
        }
    }
}

/// Has SIGINT, SIGTERM and SIGHUP remove them before the process ends. A second signal ends it at once.
pub fn remove_at_signals() -> Result<(), PerfError> {
    static IS_WATCHING: OnceLock<()> = OnceLock::new();
    if IS_WATCHING.set(()).is_err() {
        return Ok(());
    }
    let mut signals = Signals::new([SIGINT, SIGTERM, SIGHUP]).map_err(system("taking signals"))?;
    std::thread::spawn(move || {
        let mut signals = signals.forever();
        let status = 128 + signals.next().unwrap_or(SIGTERM);
        std::thread::spawn(move || {
            // The lock stays taken, so that no further topic is created.
            let mut owned = lock();
            if let Err(error) = remove(&mut owned) {
                eprintln!("perf: {error}");
            }
            std::process::exit(status);
        });
        signals.next();
        std::process::exit(status);
    });
    Ok(())
}
