//! The copying of mirror topics: each local leader fetches from the source as a plain `read_uncommitted` consumer.
//!
//! A shard has these tasks for each link, and none while there are no links:
//!
//! | task | does |
//! |---|---|
//! | `supervise` | keeps an entry for each mirror partition that the shard leads |
//! | `locate` | finds the leaders of entries at the source, at first and after each error |
//! | `fetcher`, one for each broker of the source | asks what [`replication::mirror`] wants to know, and applies the answers |
//! | `report` | tells the controller of failed mirrors, and of epochs to raise |
//!
//! Topics, settings, group offsets and promotions are the work of a thread in `operate`, which uses the admin APIs.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use coordinator::cluster::links::{Link, MirrorState};
use coordinator::controller::{LinkChange, Reply, Request, Transition};
use coordinator::image::Image;
use engine::env::Queue;
use engine::ids::TopicPartition;
use engine::wait::Watch;
use futures_lite::future;
use security::Connector;

use crate::broker::shard::Shard;
use crate::env::NetEnv;
use crate::metrics::links::Links;
use entry::Entry;
use transfer::{Leaving, is_leaving};

mod client;
mod connection;
mod entry;
mod fetcher;
mod locate;
pub(crate) mod transfer;

pub use client::{allowed_connector, check_allowed, connector};

/// The time between two looks for partitions that are about to open, or to get their role.
const OPENING_PAUSE: Duration = Duration::from_millis(20);
/// The same if nothing is expected: a partition may be opened anew after a move to another directory.
const SUPERVISE_PAUSE: Duration = Duration::from_secs(1);
/// The pause between two reports to the controller.
const REPORT_PAUSE: Duration = Duration::from_millis(200);

/// The reason of a mirror whose source has another topic id by now.
pub const RECREATED: &str = "the topic was deleted and created anew at the source";

/// The links that have their tasks on a shard.
#[derive(Default)]
struct Running(RefCell<BTreeSet<String>>);

/// Starts the tasks of new links. The tasks end with their link.
pub fn on_image<E: NetEnv>(shard: &Shard<E>) {
    let image = shard.image();
    let mut links = image.cluster().links().iter().peekable();
    if links.peek().is_some() && shard.index == 0 {
        shard.options().metrics.links.on_image();
    }
    for (name, _) in links {
        if shard.state::<Running>().0.borrow_mut().insert(name.clone()) {
            shard.env().spawn(Queue::Replication, run(shard.clone(), name.clone()));
        }
    }
}

async fn run<E: NetEnv>(shard: Shard<E>, name: String) {
    while shard.phase.stopping.value() == 0 {
        let Some(link) = shard.image().cluster().links().link(&name).cloned() else { break };
        let source = Rc::new(Source {
            shard: shard.clone(),
            name: name.clone(),
            link: link.into(),
            connector: RefCell::default(),
            entries: RefCell::default(),
            brokers: RefCell::default(),
            fetchers: RefCell::default(),
            news: Watch::new(0),
            is_over: Cell::new(false),
        });
        shard.env().spawn(Queue::Replication, source.clone().locate());
        shard.env().spawn(Queue::Replication, source.clone().report());
        source.supervise().await;
    }
    transfer::forget_lost(&shard);
    shard.options().metrics.links.forget(&name);
    shard.state::<Running>().0.borrow_mut().remove(&name);
}

/// One shard's share of a link, for as long as its way to the source stays the same.
struct Source<E: NetEnv> {
    shard: Shard<E>,
    name: String,
    link: RefCell<Arc<Link>>,
    /// Loaded on first use, and again after a failure: a certificate may have been renewed.
    connector: RefCell<Option<Arc<Connector>>>,
    entries: RefCell<BTreeMap<TopicPartition, Rc<Entry<E>>>>,
    /// The addresses of the source's brokers, by id.
    brokers: RefCell<BTreeMap<i32, String>>,
    /// The brokers that have a fetcher.
    fetchers: RefCell<BTreeSet<i32>>,
    /// Rises when an entry may need a leader, or have something to report.
    news: Watch,
    is_over: Cell<bool>,
}

impl<E: NetEnv> Source<E> {
    fn shared(&self) -> &Links {
        &self.shard.options().metrics.links
    }

    fn notify(&self) {
        self.news.raise(self.news.value() + 1);
    }

    async fn sleep(&self, time: Duration) {
        self.shard.env().sleep_until(self.shard.env().now().after(time)).await;
    }

    fn select(&self, is_wanted: impl Fn(&Entry<E>) -> bool) -> Vec<Rc<Entry<E>>> {
        self.entries.borrow().values().filter(|entry| is_wanted(entry)).cloned().collect()
    }

    /// Makes the progress of these entries known to the broker's other threads.
    fn publish<'e>(&self, entries: impl IntoIterator<Item = &'e Rc<Entry<E>>>) {
        let (current, mut all) = (self.entries.borrow(), self.shared().progress());
        for entry in entries {
            if current.get(&entry.id).is_some_and(|it| Rc::ptr_eq(it, entry)) {
                all.insert(entry.id, entry.progress());
            }
        }
    }

    fn retire(&self, entries: BTreeMap<TopicPartition, Rc<Entry<E>>>) {
        let mut all = self.shared().progress();
        for (id, entry) in entries {
            entry.stop();
            if is_leaving(&self.shard, id) && entry.mirroring.is_current() {
                self.shared().on_leaving(id, entry.mirroring.partition().epoch());
            } else {
                all.remove(&id);
            }
        }
    }

    async fn supervise(&self) {
        let (images, stopping) = (&self.shard.metadata.image_offset, &self.shard.phase.stopping);
        let mut pause = OPENING_PAUSE;
        while stopping.value() == 0 {
            let seen = images.value();
            let Some(is_complete) = self.reconcile(&self.shard.image()) else { break };
            pause = if is_complete { SUPERVISE_PAUSE } else { pause };
            let moves = &self.shard.state::<Leaving<E>>().changes;
            let changed = future::or(images.reach(seen + 1), moves.reach(moves.value() + 1));
            let changed = async { _ = future::or(changed, stopping.reach(1)).await };
            future::or(changed, self.sleep(pause)).await;
            pause = match images.value() == seen {
                true => (pause * 2).min(SUPERVISE_PAUSE),
                false => OPENING_PAUSE,
            };
            // Roles are applied in tasks of their own.
            self.shard.env().maybe_yield().await;
        }
        self.is_over.set(true);
        self.retire(self.entries.take());
        self.notify();
    }

    /// Brings the entries in line with the image. Returns whether each partition has its entry, or `None` if the link
    /// is gone or connects in another way.
    fn reconcile(&self, image: &Image) -> Option<bool> {
        let links = image.cluster().links();
        let link = links.link(&self.name)?;
        let before = self.link.replace(link.clone());
        if (&link.source, &link.bootstrap, &link.client)
            != (&before.source, &before.bootstrap, &before.client)
        {
            return None;
        }
        let (me, mut is_complete) = (Some(self.shard.options().me), true);
        let (mut old, mut entries) = (self.entries.take(), BTreeMap::new());
        for (id, mirror) in links.mirrors_of(&self.name).filter(|(_, it)| !it.state.is_writable()) {
            let Some(topic) = image.topic_by_id(id) else { continue };
            for (partition, known) in topic.partitions().filter(|(_, it)| it.leader == me) {
                let id = TopicPartition { topic: id, partition };
                if !self.shard.owns(id) || is_leaving(&self.shard, id) {
                    continue;
                }
                let entry = match old.get(&id).filter(|it| it.mirroring.is_current()) {
                    Some(_) => old.remove(&id),
                    None => (self.shard.opened(id).and_then(|it| it.mirroring()))
                        .filter(|it| it.is_current())
                        .map(|it| {
                            let progress = self.shared().on_arrival(id, it.partition().epoch());
                            let (name, progress) =
                                (topic.name.clone(), progress.unwrap_or_default());
                            Rc::new(Entry::new(id, name, mirror.source, it, progress))
                        }),
                };
                let epoch = entry.as_ref().map(|it| it.mirroring.partition().epoch());
                is_complete &= epoch == Some(known.leader_epoch);
                entry.iter().for_each(|entry| entry.configure(link, mirror));
                entries.extend(entry.map(|entry| (id, entry)));
            }
        }
        let known = &self.shard.state::<Leaving<E>>().entries;
        known.borrow_mut().retain(|_, entry| entry.strong_count() > 0);
        known.borrow_mut().extend(entries.iter().map(|(id, entry)| (*id, Rc::downgrade(entry))));
        self.entries.replace(entries);
        self.retire(old);
        transfer::forget_lost(&self.shard);
        self.publish(self.entries.borrow().values());
        self.notify();
        Some(is_complete)
    }

    /// Repeats each report until the image shows its effect.
    async fn report(self: Rc<Self>) {
        while !self.is_over.get() {
            let seen = self.news.value();
            let (mut failed, mut raised) = (BTreeMap::new(), Vec::new());
            for entry in self.entries.borrow().values() {
                raised.extend(entry.epoch_to_pass().map(|epoch| (entry.id, epoch)));
                if let Some((version, reason)) = entry.failure() {
                    let failure = Transition::new(&entry.topic, MirrorState::Failed);
                    let failure = Transition { reason, version: Some(version), ..failure };
                    failed.entry(entry.id.topic).or_insert(failure);
                }
            }
            if !failed.is_empty() {
                self.alter(LinkChange::Move(failed.into_values().collect())).await;
            }
            if !raised.is_empty() {
                self.alter(LinkChange::Raise(raised)).await;
            }
            self.sleep(REPORT_PAUSE).await;
            let _ = self.news.reach(seen + 1).await;
        }
    }

    async fn alter(&self, change: LinkChange) {
        let request = Request::AlterLink { name: self.name.clone(), change };
        if let Some(Reply::AlteredLink(Err(refusal))) = self.shard.control(request).await {
            tracing::warn!(link = self.name, %refusal, "the controller refuses a mirror's report");
        }
    }
}
