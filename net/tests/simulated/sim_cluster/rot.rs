//! Flipped bits and bad blocks on several replicas. Each record keeps one intact copy.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

use engine::batch::batches;
use engine::env::sim::End;
use engine::ids::{PartitionIndex, TopicPartition};
use net::broker::storage::log_dirs::partition_dir;

use super::machine::{Machine, Role};
use super::oracle::{Invariant, Kept, broken};
use super::producer::Producing;
use super::world::{TOPICS, World, places};

/// Within so long the scrubber has found all damage, and it is repaired.
const REPAIRED_MAX: Duration = Duration::from_secs(20);
/// The bytes of a block that cannot be read.
const BLOCK_BYTES: u64 = 4_096;

/// A batch in a segment.
#[derive(Clone)]
pub struct Stored {
    pub path: PathBuf,
    pub bytes: Range<u64>,
    pub offset: u64,
}

pub fn stored(machine: &Machine, id: TopicPartition) -> Vec<Stored> {
    let (dir, mut all) = (partition_dir(Path::new(&machine.data()), id), Vec::new());
    let paths = machine.node.disk().files().into_iter().map(PathBuf::from);
    for path in paths.filter(|it| it.starts_with(&dir) && it.extension() == Some("log".as_ref())) {
        let (bytes, mut pos) = (machine.node.disk().bytes(&path).unwrap_or_default(), 0);
        for batch in batches(&bytes).map_while(Result::ok) {
            let (end, offset) = (pos + batch.size() as u64, batch.base_offset().value());
            all.push(Stored { path: path.clone(), bytes: pos..end, offset });
            pos = end;
        }
    }
    all
}

/// The bytes of a batch, unless the device cannot read them.
pub fn bytes_of(machine: &Machine, batch: &Stored) -> Option<Vec<u8>> {
    let Range { start, end } = batch.bytes;
    let bytes = machine.node.disk().bytes(&batch.path)?.get(start as usize..end as usize)?.to_vec();
    machine.node.disk().is_readable(&batch.path).then_some(bytes)
}

impl World {
    /// Damages all replicas of a partition, or two of them while the third gets an empty disk.
    pub async fn rot_replicas(&self) -> Kept {
        let place = places().nth(self.random.below(5) as usize).expect("there are five");
        let topic = self.image().topic(TOPICS[place.topic].name).expect("it was created").id;
        let id = TopicPartition { topic, partition: PartitionIndex(place.partition) };
        let mut brokers = Vec::from_iter(self.machines.iter().filter(|it| it.role.serves()));
        let emptied = brokers.pop_if(|it| it.role == Role::Broker && self.random.chance(1, 2));
        let (mut hit, mut harmed) = (Vec::new(), Vec::new());
        for machine in &brokers {
            let all = stored(machine, id);
            let Some(batch) = all.get(self.random.below(all.len() as u64 + 1) as usize) else {
                continue;
            };
            let (pos, is_bad_block) = (batch.bytes.start, self.random.chance(1, 3));
            let block = pos - pos % BLOCK_BYTES;
            let range = if is_bad_block { block..block + BLOCK_BYTES } else { pos..pos + 1 };
            let touches = |it: &&Stored| {
                it.path == batch.path && it.bytes.start < range.end && range.start < it.bytes.end
            };
            let offsets = Vec::from_iter(all.iter().filter(touches).map(|it| it.offset));
            let copies_hit = |offset| hit.iter().filter(|it| *it == offset).count();
            // The last block will also get the batches that are still to be written.
            let is_last = all.last().is_some_and(|it| touches(&it));
            if offsets.iter().any(|it| copies_hit(it) + 1 == brokers.len())
                || is_last && !hit.is_empty()
            {
                continue;
            }
            hit.extend(offsets);
            harmed.push((machine, batch.clone(), bytes_of(machine, batch)));
            let size = if self.random.chance(1, 2) { 17 } else { batch.bytes.end - pos };
            let bit = self.random.below(8 * size);
            let how = if is_bad_block { "a bad block".into() } else { format!("bit {bit} flips") };
            self.event(&machine.name(), format_args!("{id} at offset {}: {how}", batch.offset));
            assert!(match is_bad_block {
                true => machine.node.disk().spoil(&batch.path, pos),
                false => machine.node.disk().rot(&batch.path, 8 * pos + bit),
            });
        }
        if let Some(machine) = emptied {
            self.event(&machine.name(), format_args!("ended, its directory emptied"));
            machine.end(End::PowerCut);
            machine.empty();
            self.begin_one(machine);
        }
        let until = self.sim.now().after(REPAIRED_MAX);
        for (machine, batch, before) in harmed {
            while bytes_of(machine, &batch) != before {
                if self.sim.now() > until {
                    let how = format!("{}: {id} at offset {}", machine.name(), batch.offset);
                    return broken(Invariant::DamageIsRepaired, how);
                }
                self.pause(50, 50).await;
            }
        }
        Ok(())
    }

    /// The power goes for all, and in one journal a bit flips in the last record that was acknowledged.
    pub async fn rot_journal(&self, probe: &mut Producing) -> Kept {
        let place = places().last().expect("there are some");
        let leader = probe.member.leader(place).map_or(-1, |it| it.1);
        if let Err(stop) = probe.once_at(leader, place, -1).await {
            probe.member.client.ended(&stop);
        }
        self.event("world", format_args!("the power goes for all"));
        self.machines.iter().for_each(|machine| machine.end(End::PowerCut));
        let (machine, tag) = (self.some(Role::serves), probe.last_tag().bytes());
        let journal = format!("{}/journal/", machine.data());
        for path in machine.node.disk().files().iter().filter(|it| it.starts_with(&journal)) {
            let bytes = machine.node.disk().bytes(Path::new(path)).unwrap_or_default();
            if let Some(pos) = bytes.windows(tag.len()).position(|it| it == tag) {
                self.event(&machine.name(), format_args!("byte {pos} of {path} rots"));
                machine.node.disk().rot(Path::new(path), 8 * pos as u64);
            }
        }
        self.begin_one(machine);
        self.pause(0, 1_000).await;
        self.begin();
        self.writes_resume(probe).await
    }
}
