//! A shard as the [`Host`] of its [`Archive`]: clocks, tasks, settings and the controller.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use config::dynamic::Dynamic;
use coordinator::cluster::tiers::READ_ONLY;
use coordinator::cluster::{Overrides, broker_settings};
use coordinator::controller::{Change, ConfigChange, Edit, Reply, Request, TierChange};
use coordinator::image::Image;
use engine::env::Queue;
use engine::log::BlockingQueue;
use engine::time::{Instant, Timestamp};
use futures_lite::future;
use tiering::Wait;
use tiering::archive::Archive;
use tiering::host::Host;
use tiering::policy::Settings;

use crate::broker::context::ShardContext;
use crate::env::NetEnv;

struct ShardHost<E: NetEnv> {
    cx: Rc<ShardContext<E>>,
    /// The settings that follow from the dynamic ones.
    derived: RefCell<Option<Derived>>,
}

#[derive(Clone)]
struct Derived {
    dynamic: Rc<Dynamic>,
    settings: Settings,
    topic_defaults: Rc<Overrides>,
}

impl<E: NetEnv> ShardHost<E> {
    fn derived(&self) -> Derived {
        let (dynamic, known) = (self.cx.dynamic(), &mut *self.derived.borrow_mut());
        known.take_if(|it| !Rc::ptr_eq(&it.dynamic, &dynamic));
        let new = || Derived {
            settings: self.cx.options().broker.tiering.in_force(&dynamic),
            topic_defaults: Rc::new(config::topic::defaults(&dynamic.log)),
            dynamic,
        };
        known.get_or_insert_with(new).clone()
    }
}

pub(super) fn archive<E: NetEnv>(cx: &Rc<ShardContext<E>>) -> Rc<Archive> {
    let (host, options) = (ShardHost { cx: cx.clone(), derived: RefCell::default() }, cx.options());
    Archive::new(Box::new(host), options.remote.clone(), cx.index, options.tier_sizes)
}

impl<E: NetEnv> Host for ShardHost<E> {
    fn now(&self) -> Instant {
        self.cx.env().now()
    }

    fn wall(&self) -> Timestamp {
        self.cx.env().wall()
    }

    fn wall_for_ages(&self) -> Timestamp {
        self.cx.env().wall_for_ages()
    }

    fn random(&self) -> u64 {
        self.cx.env().random()
    }

    fn sleep_until(&self, at: Instant) -> Wait<'_, ()> {
        Box::pin(self.cx.env().sleep_until(at))
    }

    fn maybe_yield(&self) -> Wait<'_, ()> {
        Box::pin(self.cx.env().maybe_yield())
    }

    fn spawn(&self, is_urgent: bool, task: Wait<'static, ()>) {
        spawn(&self.cx, if is_urgent { Queue::Request } else { Queue::Background }, task);
    }

    fn aside(&self, work: Box<dyn FnOnce() + Send>) -> Wait<'_, ()> {
        Box::pin(self.cx.stores.shared(0).aside(self.cx.env(), BlockingQueue::Look, work))
    }

    fn image(&self) -> Arc<Image> {
        self.cx.image()
    }

    fn alter(&self, change: TierChange) -> Wait<'_, Result<(), String>> {
        Box::pin(alter(&self.cx, change))
    }

    fn make_read_only(&self) -> Wait<'_, Result<(), String>> {
        let change = Change::Edit(vec![(READ_ONLY.into(), Edit::Set(Some("true".into())))]);
        let groups = vec![ConfigChange { name: broker_settings(None), change }];
        let request = Request::AlterGroupConfigs { groups, validate_only: false, by: None };
        Box::pin(async move {
            let Some(Reply::AlteredConfigs(all)) = self.cx.control(request).await else {
                return Err("the controller did not decide".into());
            };
            all.into_iter().try_for_each(|(_, done)| done.map_err(|refusal| refusal.message))
        })
    }

    fn settings(&self) -> Settings {
        self.derived().settings
    }

    fn topic_defaults(&self) -> Rc<Overrides> {
        self.derived().topic_defaults
    }
}

/// A stop does not wait for the bucket.
pub(super) fn spawn<E: NetEnv>(cx: &ShardContext<E>, queue: Queue, task: Wait<'static, ()>) {
    let stopping = cx.phase.stopping.clone();
    cx.env().spawn(queue, future::or(async move { _ = stopping.reach(1).await }, task));
}

/// Has the controller decide a change.
pub(super) async fn alter<E: NetEnv>(
    cx: &ShardContext<E>,
    change: TierChange,
) -> Result<(), String> {
    match cx.control(Request::AlterTier(Box::new(change))).await {
        Some(Reply::AlteredTier(done)) => done.map_err(|refusal| refusal.message),
        _ => Err("the controller did not decide".into()),
    }
}
