//! Matches regular expressions against names, mostly topic names for consumer groups.
//!
//! Names are matched on another thread, a few at a time: the worst expression takes milliseconds
//! per name. Only the member that brings a new expression waits. When topics are created, each
//! expression that the shard's groups use is evaluated once.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use coordinator::group::consumer::patterns::{Found, LOOK_PAUSE, Search};
use coordinator::group::consumer::topics::{Matches, Topics, View};
use coordinator::group::request::{Reply, Request};
use engine::env::Queue;
use engine::time::Instant;
use engine::wait::Turns;

use crate::broker::shard::Shard;
use crate::env::NetEnv;

impl<E: NetEnv> Shard<E> {
    pub(crate) fn searches(&self) -> &Searches {
        self.state()
    }
}

/// How long it may take to compile one expression and compare the names of all topics with it.
const SEARCH_MAX: Duration = Duration::from_secs(1);

/// The state of a shard's searches.
#[derive(Default)]
pub struct Searches {
    /// The right to compare names.
    steps: Turns,
    /// The right to make a list of names for a search. No budget counts it, so requests wait without one.
    pub(crate) lists: Turns,
    /// The right to re-evaluate all expressions.
    looks: Turns,
    /// Whether a task is waiting to do that.
    is_due: Cell<bool>,
    /// When it was done last.
    last: Cell<Option<Instant>>,
}

/// Finds the topics that match an expression.
pub async fn search<E: NetEnv>(shard: &Shard<E>, text: &str) -> Found {
    let image = shard.image();
    let version = image.version();
    Found { version, topics: among(shard, text, image, |image| image.names()).await }
}

/// The names that match an expression, or a message that says why it is invalid.
pub async fn among<E: NetEnv, N: Send + Sync + 'static>(
    shard: &Shard<E>,
    text: &str,
    of: Arc<N>,
    names: impl Fn(&N) -> Box<dyn Iterator<Item = &str> + '_> + Copy + Send + 'static,
) -> Result<Arc<BTreeSet<String>>, String> {
    let text = text.to_owned();
    let (search, mut spent) = apart(shard, move || Search::new(&text)).await;
    let mut search = search?;
    loop {
        let of = of.clone();
        let step = move || {
            let is_done = search.step(names(&of));
            (search, is_done)
        };
        let ((stepped, is_done), took) = apart(shard, step).await;
        if is_done {
            return Ok(stepped.into_names());
        }
        (search, spent) = (stepped, spent + took);
        if spent > SEARCH_MAX {
            return Err("it takes too long to compare it with all names".into());
        }
    }
}

/// Does one step of a search when it is its turn, and says how long it took.
async fn apart<E: NetEnv, T: Send + 'static>(
    shard: &Shard<E>,
    step: impl FnOnce() -> T + Send + 'static,
) -> (T, Duration) {
    let env = shard.env();
    let _turn = shard.searches().steps.take().await;
    let begun = env.now();
    let done = env.apart(step).await;
    (done, env.now().since(begun))
}

/// Re-evaluates the expressions soon, but not too often, after topics or groups have appeared.
pub fn look_soon<E: NetEnv>(shard: &Shard<E>) {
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
            used.extend(patterns);
        }
    }
    if used.is_empty() {
        return;
    }
    let mut matches = Matches::new();
    for text in used {
        let found = search(shard, &text).await;
        matches.insert(text, found);
    }
    let matches = Arc::new(matches);
    for (_, machine) in machines {
        let _ = machine.request(Request::Matches(matches.clone())).await;
    }
}
