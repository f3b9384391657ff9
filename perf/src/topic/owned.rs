//! The topics that this run has created on running clusters. They are removed however the run ends, short of SIGKILL.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::sync::mpsc::{self, Sender};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::thread;
use std::time::Duration;

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use crate::connection::connect;
use crate::error::{PerfError, system};

/// The removal is given up when no topic has gone for so long.
const SILENCE_MAX: Duration = Duration::from_secs(5);

/// The addresses of its cluster's brokers, by the name of a topic.
static OWNED: Mutex<BTreeMap<String, Vec<String>>> = Mutex::new(BTreeMap::new());
/// It is held while a topic is created, so that a removal does not overtake the creation.
static CREATING: Mutex<()> = Mutex::new(());
/// It is held during a removal, and after a signal until the process ends.
static REMOVING: Mutex<()> = Mutex::new(());

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Runs the `creation` of a topic. A topic that the cluster refuses, perhaps because it exists, is not ours. One without
/// an answer may be.
pub(super) fn create(
    name: &str,
    brokers: Vec<String>,
    creation: impl FnOnce() -> Result<(), PerfError>,
) -> Result<(), PerfError> {
    // After a signal, no further topic is created.
    let _creating = {
        let _removing = lock(&REMOVING);
        lock(&CREATING)
    };
    let was_ours = lock(&OWNED).insert(name.to_owned(), brokers).is_some();
    let created = creation();
    let timed_out = wire::ErrorCode::RequestTimedOut;
    if !was_ours && matches!(created, Err(PerfError::Refused { error, .. }) if error != timed_out) {
        release(name);
    }
    created
}

/// The topic is gone, or is to stay.
pub fn release(name: &str) {
    lock(&OWNED).remove(name);
}

/// Removes all that are left. The error names those that stay.
pub fn remove_all() -> Result<(), PerfError> {
    let _removing = lock(&REMOVING);
    remove(SILENCE_MAX)
}

/// Asks all brokers at once, so that one which hangs does not hold up the others.
fn remove(silence_max: Duration) -> Result<(), PerfError> {
    let (sender, outcomes) = mpsc::channel();
    thread::spawn(move || {
        let _creating = lock(&CREATING);
        let mut topics = BTreeMap::<String, Vec<String>>::new();
        for (name, brokers) in lock(&OWNED).clone() {
            brokers.into_iter().for_each(|it| topics.entry(it).or_default().push(name.clone()));
        }
        for (broker, names) in topics {
            let sender = sender.clone();
            thread::spawn(move || {
                if let Err(error) = remove_through(&broker, &names, &sender) {
                    _ = sender.send(Err(error));
                }
            });
        }
    });
    let mut why = format!("no broker answered in {silence_max:?}");
    while !lock(&OWNED).is_empty()
        && let Ok(outcome) = outcomes.recv_timeout(silence_max)
    {
        if let Err(error) = outcome {
            why = error.to_string();
        }
    }
    let left = Vec::from_iter(lock(&OWNED).keys().cloned());
    match left.is_empty() {
        true => Ok(()),
        false => Err(PerfError::Wrong(format!(
            "delete these topics by hand: {} ({why})",
            left.join(", ")
        ))),
    }
}

fn remove_through(
    broker: &str,
    names: &[String],
    outcomes: &Sender<Result<(), PerfError>>,
) -> Result<(), PerfError> {
    let mut client = connect(broker)?;
    for name in names.iter().filter(|name| lock(&OWNED).contains_key(*name)) {
        match super::request_deletion(&mut client, name) {
            Err(error @ PerfError::Connection { .. }) => return Err(error),
            outcome => _ = outcomes.send(outcome.map(|()| release(name))),
        }
    }
    Ok(())
}

/// Has SIGINT, SIGTERM and SIGHUP remove them before the process ends. A second signal ends it at once.
pub fn remove_at_signals() -> Result<(), PerfError> {
    static IS_WATCHING: OnceLock<()> = OnceLock::new();
    if IS_WATCHING.set(()).is_err() {
        return Ok(());
    }
    let mut signals = Signals::new([SIGINT, SIGTERM, SIGHUP]).map_err(system("taking signals"))?;
    thread::spawn(move || {
        let mut signals = signals.forever();
        let status = 128 + signals.next().unwrap_or(SIGTERM);
        thread::spawn(move || {
            let _removing = lock(&REMOVING);
            // After SIGHUP the terminal may be gone, and `eprintln!` would panic.
            let say = |text: &str| _ = writeln!(io::stderr(), "perf: {text}");
            say("interrupted; deleting the topics of this run (press Ctrl-C again to leave them)");
            if let Err(error) = remove(SILENCE_MAX) {
                say(&error.to_string());
            }
            std::process::exit(status);
        });
        signals.next();
        std::process::exit(status);
    });
    Ok(())
}

#[test]
fn a_broker_that_hangs_is_given_up_and_its_topic_is_named() {
    let hanging = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let brokers = vec![hanging.local_addr().expect("bound").to_string()];
    create("perf-left", brokers, || Ok(())).expect("nothing fails");
    let error = remove(Duration::from_millis(20)).expect_err("nobody answers");
    assert_eq!(
        error.to_string(),
        "delete these topics by hand: perf-left (no broker answered in 20ms)"
    );
}
