//! Long logs of a similar size load two at a time in a broker.
//!
//! A replay passes through every state that the log still shows. One client can have had its whole share in each
//! partition in turn, and loading them side by side would add those up: 5 GB for 50 partitions.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use engine::env::Env;

/// Most long logs of one class that load at once.
const LOADS_MAX: usize = 2;
/// A log of up to so many bytes waits for no other.
const SHORT_BYTES_MAX: u64 = 128 << 10;
/// The most bytes of each class but the last. No log waits for one that is far longer.
const CLASS_BYTES_MAX: [u64; 2] = [8 << 20, 256 << 20];
/// How often a load looks for a place. Its predecessor may be on another shard.
const LOOK_EVERY: Duration = Duration::from_millis(5);

/// The number of long logs that all shards of a broker are loading. Cloning shares it.
#[derive(Clone, Default, Debug)]
pub struct Loads(Arc<[AtomicUsize; 3]>);

/// The place of one of them.
pub(super) struct Load<'l>(&'l AtomicUsize);

impl Loads {
    /// Waits until a log of so many bytes may load.
    pub(super) async fn enter(&self, env: &impl Env, bytes: u64) -> Option<Load<'_>> {
        if bytes <= SHORT_BYTES_MAX {
            return None;
        }
        let one_more = |count| (count < LOADS_MAX).then_some(count + 1);
        let class = &self.0[CLASS_BYTES_MAX.partition_point(|max| *max < bytes)];
        while class.try_update(Ordering::Relaxed, Ordering::Relaxed, one_more).is_err() {
            env.sleep_until(env.now().after(LOOK_EVERY)).await;
        }
        Some(Load(class))
    }
}

impl Drop for Load<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

#[test]
fn two_long_logs_load_at_once_and_any_number_of_short_ones() {
    let (sim, loads) = (engine::env::sim::Sim::new(1), Loads::default());
    let env = sim.node().env();
    sim.run_until(async {
        let enter =
            |more| futures_lite::future::poll_once(loads.enter(&env, SHORT_BYTES_MAX + more));
        let both = (enter(1).await.unwrap(), enter(1).await.unwrap());
        assert!(enter(1).await.is_none() && enter(0).await.is_some());
        let longest = CLASS_BYTES_MAX[0] - SHORT_BYTES_MAX;
        assert!(enter(longest).await.is_none() && enter(longest + 1).await.is_some());
        drop(both.0);
        assert!(enter(1).await.is_some());
    });
}
