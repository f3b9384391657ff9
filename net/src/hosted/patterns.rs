//! Matches regular expressions against names, mostly topic names for consumer groups.
//!
//! Names are matched on another thread, in slices of time: the worst expression takes milliseconds
//! per name. Only the member that brings a new expression waits. When topics are created, each
//! expression that the shard's groups use is evaluated once. Quick expressions come first, so that slow
//! ones do not keep new topics from other groups.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use coordinator::group::consumer::patterns::{Found, LOOK_PAUSE, Search};
use coordinator::group::consumer::topics::{Matches, Topics, View};
use coordinator::group::request::{Reply, Request};
use engine::env::Queue;
use engine::time::Instant;
use engine::wait::Semaphore;

use crate::broker::shard::Shard;
use crate::env::NetEnv;

impl<E: NetEnv> Shard<E> {
    pub(crate) fn searches(&self) -> &Searches {
        self.state()
    }
}

/// The processor time that it may take to compile one expression and compare the names of all topics with it.
const SEARCH_MAX: Duration = Duration::from_secs(1);
/// The processor time for which a search keeps the thread, and one step more.
const SLICE: Duration = Duration::from_millis(50);
/// The assumed time of an expression that this shard has not evaluated yet.
const ASSUMED: Duration = Duration::from_millis(10);
/// How long the groups wait for the matches that are known already.
const UNTOLD_MAX: Duration = Duration::from_secs(1);
/// Most bytes of the matches of one look.
const MATCHES_BYTES_MAX: usize = 64 << 20;
/// The memory of a matched name beside its text, in bytes.
const NAME_BYTES: usize = 48;

/// The state of a shard's searches.
#[derive(Default)]
pub(crate) struct Searches {
    /// The right to compare the names of topics.
    steps: Semaphore,
    /// The same for other names. One of 32 KB may take a second, and no join must wait for that.
    pub(crate) long_steps: Semaphore,
    /// The right to make a list of names for a search. No budget counts it, so requests wait without one.
    pub(crate) lists: Semaphore,
    /// The right to re-evaluate all expressions.
    looks: Semaphore,
    /// Whether a task is waiting to do that.
    is_due: Cell<bool>,
    /// When it was done last.
    last: Cell<Option<Instant>>,
    costs: RefCell<Costs>,
}

/// For each expression in use: how long it took, and how many looks have begun since.
#[derive(Default)]
struct Costs(BTreeMap<Arc<str>, (Duration, u32)>);

impl Costs {
    /// Orders the expressions for a look, by their time. A slow one moves forward with each look
    /// that ends before it (Brinch Hansen's "highest response ratio next").
    fn order(&mut self, used: &BTreeSet<Arc<str>>) -> Vec<Arc<str>> {
        let older = |text: Arc<str>| {
            let (took, looks) = self.0.get(&text).copied().unwrap_or((ASSUMED, 0));
            (text, (took, looks.saturating_add(1)))
        };
        self.0 = used.iter().cloned().map(older).collect();
        let mut all = Vec::from_iter(&self.0);
        all.sort_by_cached_key(|(text, (took, looks))| (*took / *looks, text.len()));
        all.into_iter().map(|(text, _)| text.clone()).collect()
    }
}

/// Finds the topics that match a client's expression. The caller has its place for `Work::Search`.
pub(crate) async fn search<E: NetEnv>(shard: &Shard<E>, text: &str) -> Found {
    timed_search(shard, text).await.0
}

async fn timed_search<E: NetEnv>(shard: &Shard<E>, text: &str) -> (Found, Duration) {
    let image = shard.image();
    let version = image.version();
    let (topics, took) =
        among(shard, &shard.searches().steps, text, image, |image| image.names()).await;
    (Found { version, topics }, took)
}

/// The names that match an expression, or a message that says why it is invalid; and the time of the work.
pub(crate) async fn among<E: NetEnv, N: Send + Sync + 'static>(
    shard: &Shard<E>,
    steps: &Semaphore,
    text: &str,
    of: Arc<N>,
    names: impl Fn(&N) -> Box<dyn Iterator<Item = &str> + '_> + Copy + Send + 'static,
) -> (Result<Arc<BTreeSet<String>>, String>, Duration) {
    let (text, mut search, mut spent) = (Arc::<str>::from(text), None, Duration::ZERO);
    while spent <= SEARCH_MAX {
        let (text, of) = (text.clone(), of.clone());
        let slice = move || {
            let begun = E::processor_time();
            let took = || E::processor_time() - begun;
            let stepped = search.map_or_else(|| Search::new(&text), Ok).map(|mut search| {
                let is_done = search.step(names(&of), || took() < SLICE);
                (search, is_done)
            });
            (stepped, took())
        };
        let (stepped, took) = steps.take().await.spawn_blocking(shard.env(), slice).await;
        spent += took;
        match stepped {
            Ok((stepped, false)) => search = Some(stepped),
            Ok((stepped, true)) => return (Ok(stepped.into_names()), spent),
            Err(why) => return (Err(why), spent),
        }
    }
    (Err("it takes too long to compare it with all names".into()), spent)
}

/// Re-evaluates the expressions soon, but not too often, after topics or groups have appeared.
pub(crate) fn look_soon<E: NetEnv>(shard: &Shard<E>) {
    if shard.groups().all().is_empty() || shard.searches().is_due.replace(true) {
        return;
    }
    let shard = shard.clone();
    shard.env().clone().spawn(Queue::Background, async move {
        let (env, searches) = (shard.env(), shard.searches());
        let _turn = searches.looks.take().await;
        if let Some(last) = searches.last.get() {
            env.sleep_until(last.after(LOOK_PAUSE)).await;
        }
        searches.is_due.set(false);
        searches.last.set(Some(env.now()));
        look(&shard).await;
    });
}

async fn look<E: NetEnv>(shard: &Shard<E>) {
    let (machines, view) = (shard.groups().all(), View::new(shard.image()));
    let mut used = BTreeSet::new();
    for (_, machine) in &machines {
        // A machine that is still loading triggers another round later.
        if let Ok(answer) = machine.request(Request::Patterns(view.clone())).await
            && let Reply::Patterns(patterns) = answer.reply
        {
            used.extend(patterns.into_iter().flat_map(|(_, texts)| texts));
        }
        shard.env().maybe_yield().await;
    }
    let (env, searches) = (shard.env(), shard.searches());
    let mut order = searches.costs.borrow_mut().order(&used).into_iter().peekable();
    let (mut matches, begun, mut has_warned) = (Matches::new(), env.now(), false);
    let (mut told, mut spare) = (begun, MATCHES_BYTES_MAX);
    while let Some(text) = order.next() {
        let (found, took) = timed_search(shard, &text).await;
        searches.costs.borrow_mut().0.insert(text.clone(), (took, 0));
        let names = found.topics.iter().flat_map(|names| names.iter());
        let bytes = names.map(|name| name.len() + NAME_BYTES).sum::<usize>();
        if bytes <= spare {
            spare -= bytes;
            matches.insert(text, found);
        } else if !std::mem::replace(&mut has_warned, true) {
            tracing::warn!(%text, "regular expressions match too many topics; some groups miss new ones");
        }
        if order.peek().is_some() && env.now().since(told) < UNTOLD_MAX {
            continue;
        }
        let matches = Arc::new(matches.clone());
        for (_, machine) in &machines {
            let _ = machine.request(Request::Matches(matches.clone())).await;
        }
        told = env.now();
        // The next look has newer topics, and takes over.
        if searches.is_due.get() && told.since(begun) >= LOOK_PAUSE {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quick_expressions_come_first_and_slow_ones_in_the_end() {
        let [quick, slow, new] = ["quick", "a slow one", "new"].map(Arc::<str>::from);
        let mut costs = Costs([(slow.clone(), (ASSUMED * 3, 0))].into());
        let mut look = || {
            costs.0.insert(quick.clone(), (ASSUMED / 2, 0));
            costs.0.remove(&new);
            costs.order(&[&quick, &slow, &new].map(Arc::clone).into())
        };
        assert_eq!(look(), [&quick, &new, &slow].map(Arc::clone));
        assert_eq!((0..6).map(|_| look()).last().expect("six")[0], slow);
        assert!(costs.order(&BTreeSet::new()).is_empty() && costs.0.is_empty());
    }
}
