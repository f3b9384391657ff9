//! The accounts of the replication throttles (KIP-73), which all shards share.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use engine::ids::BrokerId;
use engine::time::Instant;

/// Followers that have their own account. Further followers share accounts.
const FOLLOWERS: usize = 64;
/// Sent bytes are forgotten after this time, much as in Kafka (11 samples of a second). Neither a
/// batch far larger than the rate nor a far too low rate delays a replica for longer.
const REMEMBERED: Duration = Duration::from_secs(10);

/// The time at which the sent bytes are paid off, in nanoseconds of the monotonic clock. There is
/// one account for the broker as leader and one for each follower. All shards use them.
#[derive(Debug)]
pub struct Throttle {
    leader: AtomicU64,
    followers: [AtomicU64; FOLLOWERS],
}

impl Default for Throttle {
    fn default() -> Throttle {
        Throttle { leader: AtomicU64::new(0), followers: [const { AtomicU64::new(0) }; FOLLOWERS] }
    }
}

/// The rates that one replica of one partition is under, in bytes per second.
pub(crate) struct Limits {
    pub leader: Option<u64>,
    pub follower: Option<u64>,
}

impl Throttle {
    fn follower(&self, replica: BrokerId) -> &AtomicU64 {
        &self.followers[replica.0.unsigned_abs() as usize % FOLLOWERS]
    }

    /// The accounts that are charged for what `replica` is sent, with their rates.
    fn accounts(
        &self,
        replica: BrokerId,
        limits: &Limits,
    ) -> impl Iterator<Item = (&AtomicU64, u64)> + use<'_> {
        let accounts = [(&self.leader, limits.leader), (self.follower(replica), limits.follower)];
        accounts.into_iter().filter_map(|(account, rate)| Some((account, rate?)))
    }

    /// When more may be sent.
    pub(crate) fn until(&self, replica: BrokerId, limits: &Limits) -> Instant {
        let accounts = self.accounts(replica, limits);
        let until = accounts.map(|(account, _)| account.load(Ordering::Relaxed)).max();
        Instant::from_nanos(until.unwrap_or(0))
    }

    pub(crate) fn spend(&self, replica: BrokerId, limits: &Limits, bytes: usize, now: Instant) {
        let longest = now.after(REMEMBERED).nanos();
        for (account, rate) in self.accounts(replica, limits) {
            let nanos = u128::from(bytes as u64) * 1_000_000_000 / u128::from(rate.max(1));
            let nanos = u64::try_from(nanos).unwrap_or(u64::MAX);
            let pay = |until: u64| Some(until.max(now.nanos()).saturating_add(nanos).min(longest));
            let _ = account.try_update(Ordering::Relaxed, Ordering::Relaxed, pay);
        }
    }
}
