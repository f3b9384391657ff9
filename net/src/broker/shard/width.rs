//! Gives a shard its part of the broker's limits, which the active shards divide.

use engine::store::Share;

use crate::broker::shard::Shard;
use crate::env::NetEnv;

impl<E: NetEnv> Shard<E> {
    /// Follows a change of the width, or of this shard's partitions. One that is not active has the part that it would
    /// have if all were: a few partitions may be unable to leave it.
    pub(crate) fn fit(&self) {
        let (options, is_active) = (self.options(), self.index < self.routes.width());
        let width = if is_active { self.routes.width() } else { self.count };
        let is_parked = !is_active && self.partitions().is_empty();
        self.stores.set_share(Share { is_parked, ..options.share(width, self.count) });
        let sizing = options.sizing.narrowed(width);
        let growth = sizing.request_bytes as f64 / options.sizing.request_bytes as f64;
        self.0.budget.resize((options.broker.shard_queued_bytes_max as f64 * growth) as usize);
        let sessions_max = options.fetch_sessions_max * self.count / width;
        self.0.sessions.borrow_mut().resize(sessions_max, sizing.fetch_sessions_bytes());
        self.parking.raise(self.parking.value() + u64::from(is_parked != self.is_parked()));
    }
}
