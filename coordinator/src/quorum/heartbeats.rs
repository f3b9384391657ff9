//! Sends a leader's heartbeats in place of openraft's timer. An only controller then never wakes its shard, and a leader
//! that has resigned falls silent.

use std::time::Duration;

use engine::env::Env;
use futures_lite::future::{or, pending};
use openraft::async_runtime::WatchReceiver;

use super::{Memory, Quorum};

impl<E: Env, S: Memory> Quorum<E, S> {
    /// Sends heartbeats whenever this node leads others.
    pub(super) async fn send_heartbeats(self) {
        let mut role = self.0.raft.server_metrics();
        while !self.0.ended.is_closed() {
            let leads_others = {
                let role = role.borrow_and_update();
                role.state.is_leader() && role.membership_config.membership().nodes().count() > 1
            };
            let news = async {
                if leads_others {
                    self.beat().await
                } else {
                    pending().await
                }
                Ok(())
            };
            if or(role.changed(), news).await.is_err() {
                return;
            }
        }
    }

    /// Sends a heartbeat, and waits until the next one is due.
    async fn beat(&self) {
        let (inner, env) = (&self.0, &self.0.env);
        let next = env.now().after(inner.options.heartbeat.max(Duration::from_millis(1)));
        self.resign_if_stalled().await;
        if !self.has_resigned() {
            let _ = inner.world.within(async { inner.raft.trigger().heartbeat().await }).await;
        }
        env.sleep_until(next).await;
    }
}
