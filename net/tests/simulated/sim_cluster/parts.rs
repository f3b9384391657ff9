//! The machines, clients, faults and checks of the simulated cluster, without its tests. The tests of `operate` have them, too.

#[path = "backups.rs"]
pub mod backups;
#[path = "barriers.rs"]
pub mod barriers;
#[path = "batches.rs"]
pub mod batches;
#[path = "bucket.rs"]
pub mod bucket;
#[path = "classic.rs"]
pub mod classic;
#[path = "client.rs"]
pub mod client;
#[path = "consumer.rs"]
pub mod consumer;
#[path = "copier.rs"]
pub mod copier;
#[path = "copies.rs"]
pub mod copies;
#[path = "deleter.rs"]
pub mod deleter;
#[path = "disk.rs"]
pub mod disk;
#[path = "faults.rs"]
pub mod faults;
#[path = "group_member.rs"]
pub mod group_member;
#[path = "groups.rs"]
pub mod groups;
#[path = "identities.rs"]
pub mod identities;
#[path = "intruder.rs"]
pub mod intruder;
#[path = "keeper.rs"]
pub mod keeper;
#[path = "lasting.rs"]
pub mod lasting;
#[path = "ledger.rs"]
pub mod ledger;
#[path = "line.rs"]
pub mod line;
#[path = "link.rs"]
pub mod link;
#[path = "lost_files.rs"]
pub mod lost_files;
#[path = "machine.rs"]
pub mod machine;
#[path = "modern.rs"]
pub mod modern;
#[path = "operator.rs"]
pub mod operator;
#[path = "oracle.rs"]
pub mod oracle;
#[path = "outages.rs"]
pub mod outages;
#[path = "producer.rs"]
pub mod producer;
#[path = "racks.rs"]
pub mod racks;
#[path = "rebuilds.rs"]
pub mod rebuilds;
#[path = "replacements.rs"]
pub mod replacements;
#[path = "rot.rs"]
pub mod rot;
#[path = "routes.rs"]
pub mod routes;
#[path = "share_worker.rs"]
pub mod share_worker;
#[path = "single.rs"]
pub mod single;
#[path = "stored.rs"]
pub mod stored;
#[path = "surroundings.rs"]
pub mod surroundings;
#[path = "tiers.rs"]
pub mod tiers;
#[path = "watcher.rs"]
pub mod watcher;
#[path = "world.rs"]
pub mod world;

use std::pin::Pin;

use engine::env::sim::seeds;
use surroundings::Surroundings;
use world::{Summary, World, run};

/// Faults and checks that run while the usual clients work.
pub type Story = for<'a> fn(&'a World) -> Pin<Box<dyn Future<Output = oracle::Kept> + 'a>>;

/// The parts of a run that its seed does not decide.
#[derive(Clone, Copy, Default, Debug)]
pub struct Setup {
    /// A cluster of one.
    pub is_single: bool,
    /// These three are there even if the seed does not draw them.
    pub groups: bool,
    pub copies: bool,
    pub identities: bool,
    /// A client deletes records. No seed draws that.
    pub deletions: bool,
    /// A link copies from a second cluster, and a group moves over it. No seed draws that.
    pub link: bool,
    /// Share groups read the topics. No seed draws that.
    pub shares: bool,
    /// The topics are tiered. No seed draws that.
    pub tiers: bool,
    /// So many controllers are replaced by empty nodes. No seed draws that.
    pub replacements: usize,
    /// Brokers have different numbers of shards, and another number after each start. No seed draws that.
    pub uneven: bool,
    /// Partitions move between shards all the time. No seed draws that.
    pub shards_move: bool,
    /// Disks have setbacks instead of failures. No seed draws that.
    pub setbacks: bool,
    /// A broker loses files of its partitions in one of these ways, before the other faults begin. No seed draws that.
    pub lost_files: &'static [lost_files::Harm],
    /// Faults that last until the cluster has healed itself come first, and others only on some seeds. No seed draws that.
    pub lasting: bool,
    /// Thirty brokers stand in three racks, and one rack is lost before any other fault. No seed draws that.
    pub racks: bool,
    /// A story of proxies or copies comes before the other faults. No seed draws that.
    pub surroundings: Option<Surroundings>,
    /// This story comes before the other faults.
    pub story: Option<Story>,
    /// A classic member never uses the id that it was given. Faults alone seldom cause that.
    pub loses_id: bool,
    /// No file sets `min.insync.replicas`.
    pub default_minimum: bool,
    /// More settings for every node of a cluster.
    pub settings: &'static [(&'static str, &'static str)],
    pub is_shown: bool,
}

/// Runs the first `count` seeds and those that `once_failed`, or the seeds that the environment names.
pub fn run_seeds(setup: Setup, count: u64, once_failed: &[u64]) -> Vec<Summary> {
    run_each(|_| setup, count, once_failed)
}

/// The same with a setup that each seed chooses.
pub fn run_each(
    setup: impl Fn(u64) -> Setup + Sync,
    count: u64,
    once_failed: &[u64],
) -> Vec<Summary> {
    let mut is_shown = false;
    if let Ok(level) = std::env::var("SIM_SHOW") {
        let level = level.parse().unwrap_or(tracing::Level::INFO);
        let _ = tracing_subscriber::fmt().without_time().with_max_level(level).try_init();
        is_shown = true;
    }
    let once_failed = once_failed.iter().copied().filter(|_| seeds::are_default());
    seeds::all(once_failed.chain(seeds::chosen(count)), |seed| {
        run(seed, Setup { is_shown, ..setup(seed) })
    })
}

/// A test in which nothing happens would keep every promise: the runs that have a figure must exceed
/// `min` on average.
pub fn assert_mean(runs: &[Summary], what: &str, min: f64, of: fn(&Summary) -> Option<u64>) {
    let figures: Vec<u64> = runs.iter().filter_map(of).collect();
    let (sum, count) = (figures.iter().sum::<u64>(), figures.len());
    println!("{sum} {what} on {count} seeds");
    assert!(!seeds::are_default() || sum as f64 > min * count as f64, "too few {what}");
}
