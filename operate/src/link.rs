//! The part of a link that is not records: it creates mirrors, copies settings, group offsets and ACLs, and promotes.
//!
//! The live broker with the lowest id runs a thread for each link, as a client of both clusters. It keeps nothing that
//! its successor needs. Should two believe for a moment that they are the one, both write the same, and a promotion
//! names the version that it has watched. [`net::mirror`] copies the records, and [`coordinator::link`] has the rules.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use client::admin::{Admin, Error, NOT_COMPARED, Result, STRANDED, Target};
use coordinator::cluster::Topic;
use coordinator::cluster::links::{Link, Mirror};
use coordinator::image::Image;
use net::metrics::links::Report;
use net::process::Node;
use security::Connector;
use security::allowlist::Unlisted;

mod acls;
mod ends;
mod groups;
mod promote;
pub(crate) mod topics;

/// The time between two looks at a promotion.
const PROMOTION_TICK: Duration = Duration::from_millis(100);
/// The longest wait for an image. A thread that could not start is tried again then.
const IDLE: Duration = Duration::from_secs(60);
/// The least time between two looks at the image, which may change thousands of times a second.
const IMAGE_PAUSE: Duration = Duration::from_millis(10);

/// The way to a link's source for the link's author. It opens any file that the properties name, so a node must not
/// call it.
pub(crate) fn source_of(link: &Link) -> Result<Target> {
    target(link, net::mirror::connector(&link.client.0))
}

fn target(link: &Link, connector: Result<Connector, String>) -> Result<Target> {
    let connector = connector.map_err(Error::Invalid)?.into();
    Ok(Target { connector, client_id: "ringbolt-link".into(), ..Target::plain(&link.bootstrap) })
}

/// Starts the thread that starts the others. It sleeps while there are no links, and ends with the process.
pub(crate) fn start(node: &Arc<Node>) {
    let node = node.clone();
    spawn(move || {
        let (mut threads, mut seen) = (BTreeMap::<String, JoinHandle<()>>::new(), 0);
        loop {
            threads.retain(|_, thread| !thread.is_finished());
            let image = node.metrics.image();
            for (name, _) in image.cluster().links().iter().filter(|_| is_first(&node, &image)) {
                if !threads.contains_key(name) {
                    let (node, link) = (node.clone(), name.clone());
                    let thread = spawn(move || serve(&node, &link));
                    threads.extend(thread.map(|it| (name.clone(), it)));
                }
            }
            drop(image);
            // A thread may be about to end although its link has come back.
            let limit = if threads.is_empty() { IDLE } else { Duration::from_secs(1) };
            std::thread::sleep(IMAGE_PAUSE);
            seen = node.metrics.links.wait_for_image(seen, limit);
        }
    });
}

fn spawn(work: impl FnOnce() + Send + 'static) -> Option<JoinHandle<()>> {
    let thread = std::thread::Builder::new().name("link".into()).spawn(work);
    thread.inspect_err(|error| tracing::error!(%error, "a link's thread cannot start")).ok()
}

/// The time for the decisions of [`coordinator::link`].
fn now() -> engine::time::Instant {
    static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);
    engine::time::Instant::ZERO.after(ORIGIN.elapsed())
}

/// Whether this is the live broker with the lowest id.
pub(crate) fn is_first(node: &Node, image: &Image) -> bool {
    let live = image.brokers().filter(|broker| !broker.fenced && broker.stopping.is_none());
    live.map(|broker| broker.id).min() == Some(node.config.node_id)
}

/// Serves a link for as long as it exists, and this broker is the first.
fn serve(node: &Node, name: &str) {
    let (mut memory, mut session) = (Memory::default(), None::<Session<'_>>);
    let (mut seen, mut due, mut last_link) = (0, Instant::now(), None);
    loop {
        let image = node.metrics.image();
        let link = image.cluster().links().link(name).filter(|_| is_first(node, &image)).cloned();
        let Some(link) = link else { break };
        drop(image);
        if last_link.replace(link.clone()).is_none_or(|last| last != link) {
            (session, due) = (None, Instant::now());
            // The refusal of its earlier properties must not show it as paused during the first round.
            if memory.report.problems.iter().any(|it| Unlisted::is_text(it)) {
                memory.report.problems.clear();
                node.metrics.links.reports().remove(name);
            }
        }
        let is_due = node.metrics.links.begin_round(name, Instant::now() >= due);
        if is_due {
            due = Instant::now() + Duration::from_millis(link.sync_ms.unsigned_abs().into());
        }
        if link.paused {
            memory.report = Report::default();
        } else if is_due || session.is_some() {
            let opened = session.take().map_or_else(|| Session::open(node, name, link), Ok);
            let stepped = opened.and_then(|mut it| it.step(is_due, &mut memory).map(|()| it));
            session = stepped.inspect_err(|error| memory.on_failure(error)).ok();
        }
        let before = node.metrics.links.reports().insert(name.into(), memory.report.clone());
        node.metrics.links.end_round(name);
        let known = before.unwrap_or_default();
        for problem in memory.report.problems.iter().filter(|it| !known.problems.contains(it)) {
            tracing::warn!(link = name, "{problem}");
        }
        for (topic, why) in
            memory.report.blocked.iter().filter(|it| !known.blocked.contains_key(it.0))
        {
            tracing::warn!(link = name, topic, "{why}");
        }
        let mut limit = due.saturating_duration_since(Instant::now());
        if !memory.report.promoting.is_empty() {
            limit = limit.min(PROMOTION_TICK);
        }
        std::thread::sleep(IMAGE_PAUSE);
        seen = node.metrics.links.wait_for_image(seen, limit);
    }
    node.metrics.links.reports().remove(name);
}

/// The state of a link's thread that outlasts its connections.
#[derive(Default)]
struct Memory {
    report: Report,
    groups: groups::Trackers,
    goals: ends::Goals,
    /// The last findings about promoted topics.
    written_later: BTreeMap<String, String>,
    acls: acls::Copied,
    promotions: promote::Promotions,
}

impl Memory {
    /// A whole round has failed.
    fn on_failure(&mut self, error: &Error) {
        self.report.problems = vec![error.to_string()];
        self.forget_states();
    }

    /// The groups could not be compared, so their earlier states say nothing. A stranded one has not been seen to move.
    fn forget_states(&mut self) {
        self.report
            .groups
            .values_mut()
            .filter(|it| it.state != STRANDED)
            .for_each(|it| *it = groups::failed(NOT_COMPARED));
    }
}

/// Clients of both clusters. An error that concerns the whole link ends it.
struct Session<'a> {
    node: &'a Node,
    name: &'a str,
    link: Arc<Link>,
    source: Admin,
    local: Admin,
}

/// A mirror in the image, with its topic.
type Known = (Arc<Topic>, Arc<Mirror>);

impl<'a> Session<'a> {
    fn open(node: &'a Node, name: &'a str, link: Arc<Link>) -> Result<Session<'a>> {
        let allowlist = &node.config.security.link_allowlist;
        let source = target(&link, net::mirror::allowed_connector(&link.client.0, allowlist))?;
        let (source, local) = (Admin::new(source), Admin::new(crate::own_target::of_node(node)?));
        Ok(Session { node, name, link, source, local })
    }

    /// The link's topics in the newest image, by name.
    fn mirrors(&self) -> BTreeMap<String, Known> {
        let image = self.node.metrics.image();
        let mirrors = image.cluster().links().mirrors_of(self.name);
        let known =
            mirrors.filter_map(|(id, it)| Some((image.topic_by_id(id)?.clone(), it.clone())));
        known.map(|known| (known.0.name.to_string(), known)).collect()
    }

    /// Advances the promotions, after a whole round if that `is_due`.
    fn step(&mut self, is_due: bool, memory: &mut Memory) -> Result<()> {
        if is_due {
            self.round(memory)?;
        }
        self.promote(memory)
    }

    fn round(&mut self, memory: &mut Memory) -> Result<()> {
        let found = self.look()?;
        let mut problems = Vec::new();
        let mut note = |what: &str, error: Error| problems.push(format!("{what}: {error}"));
        match self.written_after_promotion(&found) {
            Ok(findings) => memory.written_later = findings,
            Err(error) => note("promoted topics", error),
        }
        match self.copy_topics(found.values()) {
            Ok(blocked) => memory.report.blocked = blocked,
            Err(error) => note("topics", error),
        }
        memory.report.blocked.extend(self.gone(&found).chain(memory.written_later.clone()));
        self.end_first_copies(&found, &mut memory.goals)
            .unwrap_or_else(|error| note("topics", error));
        let scope = self.scope(&found, &memory.report.blocked);
        match self.sync_groups(&scope, false, &mut memory.groups) {
            Ok(groups) => {
                memory.report.groups =
                    groups.into_iter().map(|(name, it)| (name, it.report)).collect();
            }
            Err(error) => {
                memory.forget_states();
                note("group offsets", error);
            }
        }
        // After the last promotion, the source may be taken apart.
        if self.link.acls && scope.values().any(Option::is_none) {
            self.copy_acls(&mut memory.acls).unwrap_or_else(|error| note("ACLs", error));
        }
        self.store_synced().unwrap_or_else(|error| note("compacted topics", error));
        memory.report.problems = problems;
        Ok(())
    }
}
