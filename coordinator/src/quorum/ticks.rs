//! Runs openraft's clock only while it may have an election to begin. It ticks five times per heartbeat, and each
//! tick wakes the shard.

use std::time::Duration;

use engine::env::Env;
use engine::time::Instant;
use futures_lite::future::{or, pending};
use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;

use super::{Memory, Quorum};

impl<E: Env, S: Memory> Quorum<E, S> {
    /// A leader sends its heartbeats from here, and needs no ticks. A follower's ticks resume after half an
    /// election timeout of silence, so no election begins later for their pause.
    pub(super) async fn pace(self) {
        let (inner, env, mut ticks) = (&self.0, &self.0.env, true);
        let (mut role, heard_at) = (inner.raft.server_metrics(), &inner.receiving.heard_at);
        while !inner.ended.is_closed() {
            let (state, nodes) = {
                let role = role.borrow_and_update();
                (role.state, role.membership_config.membership().nodes().count())
            };
            let heard = heard_at.value();
            let silent_at = Instant::from_nanos(heard).after(inner.options.election_timeout / 2);
            let follows = matches!(state, ServerState::Follower | ServerState::Learner);
            let is_led = follows && heard > 0 && env.now() < silent_at;
            if ticks == (is_led || state.is_leader()) {
                ticks = !ticks;
                inner.raft.runtime_config().tick(ticks);
            }
            let news = async {
                match state {
                    ServerState::Leader if nodes == 1 => pending().await,
                    ServerState::Leader => self.beat().await,
                    _ if is_led => env.sleep_until(silent_at).await,
                    _ => _ = heard_at.reach(heard + 1).await,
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
