//! The placement of partitions on a broker's shards, pure.
//!
//! It depends only on the partition and the number of active shards. So nothing is stored, and a leader and its
//! followers use the same shard if they have equally many: a replication stream stays on one thread.
//!
//! Round robin would not do. The controller stripes a topic over n brokers, so each leads every n-th
//! partition, and four brokers with four shards would each use one. A table balances those strides instead:
//!
//! | brokers | the partitions of one topic that a broker leads |
//! |---|---|
//! | 1 or 3 | its shards differ by at most one |
//! | others up to 12 | balanced greedily; no table is exact for all strides at once |
//! | more | about as even as a hash |
//!
//! Each topic rotates the table, which spreads small topics. The controller counts that rotation up, and puts it into the
//! topic's id. For the ids of earlier releases it is a hash.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use engine::ids::TopicPartition;

/// The largest stride that is balanced. Each further one makes the small ones less even.
const STRIDE_MAX: usize = 12;
/// Rounds in the table; a round gives each shard three partitions. Wider topics repeat the table.
const ROUNDS: usize = 16;
/// A round has three blocks, and a shard takes one partition of each. These are their possible residues modulo 3.
const RESIDUES: [[usize; 3]; 6] =
    [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]];

/// The placement for one number of shards.
pub(crate) struct Placement {
    shards: usize,
    /// The shard of each partition index, before the rotation.
    table: Vec<usize>,
}

/// The partitions of one shard while the table is built.
#[derive(Clone, Copy, Default)]
struct Load {
    /// By stride and residue.
    counts: [[u8; STRIDE_MAX]; STRIDE_MAX + 1],
    /// Pairs of them that one broker leads, summed over the strides.
    collisions: usize,
}

impl Load {
    fn collisions_of(&self, index: usize) -> usize {
        (2..=STRIDE_MAX).map(|stride| usize::from(self.counts[stride][index % stride])).sum()
    }

    fn add(&mut self, index: usize) {
        self.collisions += self.collisions_of(index);
        (2..=STRIDE_MAX).for_each(|stride| self.counts[stride][index % stride] += 1);
    }
}

impl Placement {
    /// The table for so many shards. It takes time in the square of their number, so they all get the same one.
    pub(crate) fn shared(shards: usize) -> Arc<Placement> {
        static TABLES: Mutex<BTreeMap<usize, Arc<Placement>>> = Mutex::new(BTreeMap::new());
        let mut tables = TABLES.lock().unwrap_or_else(PoisonError::into_inner);
        tables.entry(shards).or_insert_with(|| Arc::new(Placement::new(shards))).clone()
    }

    fn new(shards: usize) -> Placement {
        let mut table: Vec<Option<usize>> = vec![None; ROUNDS * 3 * shards];
        for shard in 0..shards {
            let mut load = Load::default();
            for round in 0..ROUNDS {
                let choose = |residues: &[usize; 3]| {
                    let mut load = load;
                    let mut chosen = [0; 3];
                    for (block, &residue) in residues.iter().enumerate() {
                        let start = (3 * round + block) * shards;
                        chosen[block] = (start..start + shards)
                            .filter(|&index| index % 3 == residue && table[index].is_none())
                            .min_by_key(|&index| load.collisions_of(index))?;
                        load.add(chosen[block]);
                    }
                    Some((load, chosen))
                };
                let best =
                    RESIDUES.iter().filter_map(choose).min_by_key(|(load, _)| load.collisions);
                // Free partitions join blocks and residues in a regular bipartite graph.
                let (grown, chosen) = best.expect("such a graph has a perfect matching");
                load = grown;
                chosen.into_iter().for_each(|index| table[index] = Some(shard));
            }
        }
        Placement { shards, table: table.into_iter().flatten().collect() }
    }

    /// The shard that owns a partition.
    pub(crate) fn owner(&self, of: TopicPartition) -> usize {
        if self.shards == 1 {
            return 0;
        }
        // FNV-1a. Its high bits mix best.
        let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
        let hash = || (of.topic.bytes().iter().fold(0xcbf2_9ce4_8422_2325, step) >> 33) as usize;
        let rotation = of.topic.rotation().map_or_else(hash, usize::from);
        let index = of.partition.0.cast_unsigned() as usize;
        let repeat = index / self.table.len();
        (self.table[index % self.table.len()] + repeat + rotation) % self.shards
    }
}

/// The shard, of `count`, that owns a partition.
pub fn owner(of: TopicPartition, count: usize) -> usize {
    Placement::shared(count).owner(of)
}
