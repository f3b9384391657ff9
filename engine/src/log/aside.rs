//! Work on batches that would stall the shard runs on other threads, one job of each kind at a time.
//!
//! A job cannot be interrupted, and one client's jobs may take a thousand times as long as another's. So a
//! client whose job has kept others waiting rests for as long again. [`Aside::Long`] has a second thread for
//! a second client, because even one such job is too long to wait for.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::time::Duration;

use super::Shared;
use crate::batch::{Codec, Header};
use crate::env::Env;
use crate::time::Instant;
use crate::wait::Turns;

/// A job that takes no longer than this costs its client no rest.
const SHORT_MAX: Duration = Duration::from_millis(10);

/// Work that runs off the shard's thread, by how long it may take. Each kind has its own queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Aside {
    /// Scanning a batch: some 100 ms.
    Look,
    /// Compressing a few megabytes: some 100 ms.
    Pack,
    /// Compressing more, scanning megabytes of gzip or zstd, or listing all ACLs: seconds.
    Long,
    /// Compacting a batch: some 100 ms.
    Compact,
    /// Compacting a batch for a cleaner that never [gives up](super::Cleaner::giving_up): seconds.
    CompactCostly,
}

impl Aside {
    /// Most bytes of records that an [`Aside::Look`] scans; then the scan begins anew as [`Aside::Long`]. Each two
    /// bytes may be a header, and 2 KB of zstd hold 33 million of those.
    pub const LOOK_BYTES_MAX: u64 = 8 << 20;

    /// The kind with which a scan of this batch begins.
    pub fn to_scan(header: &Header) -> Aside {
        /// Tiny blocks with tables of their own take up to 0.3 s for each MiB.
        const BYTES_MAX: u64 = 2 << 20;
        let has_tables = matches!(header.attributes().codec(), Some(Codec::Gzip | Codec::Zstd));
        let bytes_max = if has_tables { BYTES_MAX } else { Aside::LOOK_BYTES_MAX };
        if header.size() as u64 > bytes_max { Aside::Long } else { Aside::Look }
    }
}

/// The queue of one kind.
#[derive(Default)]
pub(super) struct Lane {
    turns: Turns,
    /// Until when tenants rest.
    rests: RefCell<BTreeMap<u64, Instant>>,
    /// Each tenant's own line, as long as it has jobs.
    lines: RefCell<BTreeMap<u64, Weak<Turns>>>,
}

impl Lane {
    /// One for each kind.
    pub fn all() -> [Rc<Lane>; 5] {
        std::array::from_fn(|kind| {
            let threads = if kind == Aside::Long as usize { 2 } else { 1 };
            Rc::new(Lane { turns: Turns::new(threads), ..Lane::default() })
        })
    }

    fn line_of(&self, tenant: u64) -> Rc<Turns> {
        let mut lines = self.lines.borrow_mut();
        lines.retain(|_, line| line.strong_count() > 0);
        let line = lines.get(&tenant).and_then(Weak::upgrade).unwrap_or_default();
        lines.insert(tenant, Rc::downgrade(&line));
        line
    }
}

impl<E: Env> Shared<E> {
    /// Runs work on another thread, such as scanning a batch that would stall the shard
    /// ([`IN_TURN_BYTES_MAX`]). Few jobs run at a time, which bounds memory and leaves
    /// threads for the device.
    ///
    /// [`IN_TURN_BYTES_MAX`]: crate::batch::IN_TURN_BYTES_MAX
    pub async fn aside<T: Send + 'static>(
        &self,
        env: &E,
        kind: Aside,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        self.aside_prepared(env, kind, || work).await
    }

    /// The same for work that is prepared only in its turn, so that waiting takes no memory.
    pub(super) async fn aside_prepared<T: Send + 'static, W: FnOnce() -> T + Send + 'static>(
        &self,
        env: &E,
        kind: Aside,
        prepare: impl FnOnce() -> W,
    ) -> T {
        let (lane, tenant) = (self.aside[kind as usize].clone(), env.tenant());
        let line = lane.line_of(tenant);
        let first_in_line = line.take().await;
        let turn = loop {
            let turn = lane.turns.take().await;
            lane.rests.borrow_mut().retain(|_, until| *until > env.now());
            let Some(until) = lane.rests.borrow().get(&tenant).copied() else { break turn };
            drop(turn);
            env.sleep_until(until).await;
        };
        let (its_env, begun) = (env.clone(), env.now());
        let rest = move || {
            let now = its_env.now();
            // Tenant 0 is the broker itself.
            if tenant != 0 && now.since(begun) > SHORT_MAX && lane.turns.has_waiters() {
                lane.rests.borrow_mut().insert(tenant, now.after(now.since(begun)));
            }
            drop((first_in_line, line));
        };
        turn.apart_then(env, prepare(), rest).await
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::env::Queue;
    use crate::env::real::{RealEnv, Runtime, run};

    #[test]
    fn one_clients_long_jobs_leave_a_thread_for_others() {
        let body = async |env: RealEnv| {
            let (shared, ended) = (Shared::new(Default::default()), Rc::new(Cell::new(false)));
            let _releases = [(); 2].map(|()| {
                let (release, released) = std::sync::mpsc::channel::<()>();
                let (its, shared, ended) = (env.clone(), shared.clone(), ended.clone());
                env.spawn(Queue::Request, async move {
                    its.set_tenant(1);
                    let job = move || released.recv_timeout(Duration::from_secs(10)).is_err();
                    ended.set(shared.aside(&its, Aside::Long, job).await);
                });
                release
            });
            env.sleep_until(env.now().after(SHORT_MAX)).await;
            shared.aside(&env, Aside::Long, || ()).await;
            ended.get()
        };
        assert!(!run(Runtime::Epoll, body).expect("it runs"));
    }

    #[test]
    fn quick_jobs_do_not_each_wait_for_a_slow_one() {
        let body = async |env: RealEnv| {
            let (shared, slow) = (Shared::new(Default::default()), Rc::new(Cell::new(0)));
            for _ in 0..2 {
                let (its, shared, slow) = (env.clone(), shared.clone(), slow.clone());
                env.spawn(Queue::Request, async move {
                    its.set_tenant(1);
                    loop {
                        shared
                            .aside(&its, Aside::Look, || std::thread::sleep(10 * SHORT_MAX))
                            .await;
                        slow.update(|count| count + 1);
                    }
                });
            }
            for _ in 0..20 {
                shared.aside(&env, Aside::Look, || ()).await;
            }
            slow.get()
        };
        let slow = run(Runtime::Epoll, body).expect("it runs");
        assert!((1..10).contains(&slow), "{slow} slow jobs ran meanwhile");
    }
}
