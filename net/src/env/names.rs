//! The addresses of host names, for all shards of a process.
//!
//! A lookup may take many seconds, or fail. It belongs to no caller, so it goes on when a connection attempt gives up.
//! Only the first connection to a name waits for its end. Later ones begin another lookup, and use the known
//! addresses unless the name server is quick. A failed lookup leaves those addresses in place.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Waker};
use std::time::Duration;

use coordinator::controller::HealingMutant;
use engine::env::Env;
use engine::mutants::is_active;
use futures_lite::future;

/// How long a lookup's addresses are used without another lookup.
const FRESH_FOR: Duration = Duration::from_secs(1);
/// The same for the error of a name that never had an address.
const UNKNOWN_FOR: Duration = Duration::from_millis(200);
/// The longest wait for a name that has addresses. A host that has moved is then found at the first attempt.
const QUICK_MAX: Duration = Duration::from_millis(100);
/// A lookup that takes so long gets a warning.
const SLOW_MIN: Duration = Duration::from_secs(1);
/// The least time between two warnings about a name.
const WARN_EVERY: Duration = Duration::from_secs(30);
/// Beyond so many names, the one with the oldest lookup is forgotten.
const NAMES_MAX: usize = 4_096;

/// A name server as a process sees it.
pub(super) trait Resolver {
    /// The time since any fixed moment.
    fn now(&self) -> Duration;
    /// Begins a lookup of `host`, which must end with [`Names::on_answer`].
    fn begin(&self, names: &Arc<Names>, host: &str);
}

/// The known names.
#[derive(Default)]
pub(super) struct Names(Mutex<BTreeMap<String, Name>>);

#[derive(Default)]
struct Name {
    /// From the last lookup that succeeded, without a port.
    addresses: Vec<SocketAddr>,
    /// The error of the last lookup.
    error: Option<(io::ErrorKind, String)>,
    is_slow: bool,
    answered_at: Option<Duration>,
    warned_at: Option<Duration>,
    running: Option<Lookup>,
}

struct Lookup {
    begun_at: Duration,
    waiters: Vec<Waker>,
}

impl Names {
    /// The addresses behind `host:port`.
    pub(super) async fn resolve(
        self: &Arc<Self>,
        env: &impl Env,
        resolver: &impl Resolver,
        address: &str,
    ) -> io::Result<Vec<SocketAddr>> {
        let names = if is_active(HealingMutant::NamesNotKept) { &Arc::default() } else { self };
        let (host, port) = split(address)?;
        names.refresh(resolver, host);
        let patience = names.lock().get(host).and_then(|it| it.patience(resolver.now()));
        let late = async {
            match patience {
                Some(patience) => env.sleep_until(env.now().after(patience)).await,
                None => future::pending().await,
            }
        };
        future::or(late, names.answered(host)).await;
        let all = names.lock();
        let name = all.get(host);
        let mut addresses = name.map(|it| it.addresses.clone()).unwrap_or_default();
        addresses.iter_mut().for_each(|it| it.set_port(port));
        match name.and_then(|it| it.error.clone()) {
            Some((kind, why)) if addresses.is_empty() => Err(io::Error::new(kind, why)),
            _ => Ok(addresses),
        }
    }

    /// Whether `host:port` no longer leads to `peer`, which it did when a connection was made.
    pub(super) fn is_outdated(
        self: &Arc<Self>,
        resolver: &impl Resolver,
        address: &str,
        peer: SocketAddr,
    ) -> bool {
        let Ok((host, _)) = split(address) else { return false };
        let look = |name: &Name| {
            let is_gone = !name.addresses.iter().any(|it| it.ip() == peer.ip());
            (is_gone && !name.addresses.is_empty(), name.error.is_some())
        };
        let (is_outdated, has_failed) = self.lock().get(host).map(look).unwrap_or_default();
        if has_failed {
            // The address was a guess, and may belong to another host by now.
            self.refresh(resolver, host);
        }
        is_outdated
    }

    /// A lookup has ended.
    pub(super) fn on_answer(&self, host: &str, answer: io::Result<Vec<SocketAddr>>, now: Duration) {
        let mut all = self.lock();
        let name = all.get_mut(host).expect("a name stays while its lookup runs");
        let lookup = name.running.take().expect("each lookup ends once");
        let took = now.saturating_sub(lookup.begun_at);
        (name.answered_at, name.is_slow) = (Some(now), took > QUICK_MAX);
        name.error = answer.as_ref().err().map(|error| (error.kind(), error.to_string()));
        if let Ok(addresses) = answer {
            name.addresses = addresses;
        }
        let is_due = name.warned_at.is_none_or(|at| now.saturating_sub(at) >= WARN_EVERY);
        let must_warn = is_due && (name.error.is_some() || took >= SLOW_MIN);
        if must_warn {
            name.warned_at = Some(now);
        }
        let (error, kept) = (name.error.clone(), name.addresses.len());
        drop(all);
        lookup.waiters.into_iter().for_each(Waker::wake);
        let took_ms = took.as_millis() as u64;
        match error {
            _ if !must_warn => {}
            Some((_, error)) => {
                tracing::warn!(host, error, took_ms, kept, "the lookup of a host name has failed");
            }
            None => tracing::warn!(host, took_ms, "the lookup of a host name is slow"),
        }
    }

    /// Begins a lookup, unless one runs or the last is recent.
    fn refresh(self: &Arc<Self>, resolver: &impl Resolver, host: &str) {
        let (mut all, now) = (self.lock(), resolver.now());
        if all.len() >= NAMES_MAX && !all.contains_key(host) {
            let idle = all.iter().filter(|(_, name)| name.running.is_none());
            if let Some(oldest) = idle.min_by_key(|it| it.1.answered_at).map(|it| it.0.clone()) {
                all.remove(&oldest);
            }
        }
        let name = all.entry(host.to_owned()).or_default();
        let lasts = if name.addresses.is_empty() { UNKNOWN_FOR } else { FRESH_FOR };
        let is_recent = name.answered_at.is_some_and(|at| now.saturating_sub(at) < lasts);
        if name.running.is_none() && !is_recent {
            name.running = Some(Lookup { begun_at: now, waiters: Vec::new() });
            drop(all);
            resolver.begin(self, host);
        }
    }

    /// Waits until no lookup of `host` runs.
    async fn answered(&self, host: &str) {
        poll_fn(|cx| {
            let mut all = self.lock();
            let Some(lookup) = all.get_mut(host).and_then(|it| it.running.as_mut()) else {
                return Poll::Ready(());
            };
            if !lookup.waiters.iter().any(|it| it.will_wake(cx.waker())) {
                lookup.waiters.push(cx.waker().clone());
            }
            Poll::Pending
        })
        .await;
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Name>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Name {
    /// How long a caller waits for a running lookup; `None`: to its end.
    fn patience(&self, now: Duration) -> Option<Duration> {
        let running = self.running.as_ref().filter(|_| !self.is_slow);
        let left = running.map(|it| (it.begun_at + QUICK_MAX).saturating_sub(now));
        (!self.addresses.is_empty()).then(|| left.unwrap_or_default())
    }
}

fn split(address: &str) -> io::Result<(&str, u16)> {
    let parts = address.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse().ok()?)));
    parts.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidInput, "the address has no port"))
}
