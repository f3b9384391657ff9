//! The list of a partition's objects. Pure, and a stored layout: no field ever changes.
//!
//! A manifest has its newest objects itself, and names pages with the older ones. A page has the same form, and is
//! written once. So a commit rewrites little, and a reader loads the one page that has its offset.

use std::ops::Range;

use engine::ids::Offset;
use rkyv::{Archive, Deserialize, Serialize};

use crate::format;

const MAGIC: &[u8; 4] = b"RBtm";

/// A manifest, or one of its pages.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct Manifest {
    /// Oldest first. The first may begin with deleted objects. A page has none.
    pub pages: Vec<Page>,
    /// The objects behind those.
    pub objects: Vec<Object>,
}

/// The summary of a page.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Page {
    /// Its key.
    pub key: String,
    /// The first offset of its first object.
    pub base: u64,
    /// The end of its last object.
    pub end: u64,
    /// The largest timestamp of its records, in ms.
    pub newest_ms: i64,
}

/// An object with records.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Object {
    /// Its key.
    pub key: String,
    /// The base offset of its first batch.
    pub base: u64,
    /// When it was uploaded, in ms.
    pub uploaded_ms: i64,
    /// Its blocks, back to back; never empty.
    pub blocks: Vec<BlockEntry>,
}

/// The index entry of a block.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct BlockEntry {
    /// The offset behind its last batch.
    pub end: u64,
    /// The largest timestamp of its records, in ms; -1 if there is none.
    pub newest_ms: i64,
    /// The length of its batches.
    pub batch_bytes: u32,
    /// Its whole length.
    pub bytes: u32,
    /// The CRC-32C of all of it. That of a batch leaves out its offset and its epoch.
    pub crc: u32,
}

/// Blocks of one object that one request can get.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Run {
    pub key: String,
    pub position: u64,
    pub offsets: Range<Offset>,
    pub blocks: Vec<BlockEntry>,
}

impl Run {
    pub(crate) fn bytes(&self) -> usize {
        self.blocks.iter().map(|block| block.bytes as usize).sum()
    }
}

impl Object {
    /// The offset behind its last batch.
    pub fn end(&self) -> Offset {
        Offset::new(self.blocks.last().map_or(self.base, |block| block.end))
    }

    /// The length of its batches.
    pub fn batch_bytes(&self) -> u64 {
        self.blocks.iter().map(|block| u64::from(block.batch_bytes)).sum()
    }

    /// The largest timestamp of its records, in ms; -1 if there is none.
    pub fn newest_ms(&self) -> i64 {
        self.blocks.iter().map(|block| block.newest_ms).fold(-1, i64::max)
    }

    /// The time by which retention judges it.
    pub fn retained_ms(&self) -> i64 {
        Some(self.newest_ms()).filter(|at| *at >= 0).unwrap_or(self.uploaded_ms)
    }

    /// Its end, its bytes and the time by which retention takes it, as an entry has them of its oldest object.
    pub(crate) fn summary(&self) -> (Offset, i64, i64) {
        (self.end(), self.batch_bytes() as i64, self.retained_ms())
    }

    /// The first block that ends behind `from`, and the next ones as far as they fit into `bytes_max` and end by `until`.
    pub(crate) fn run(&self, from: Offset, bytes_max: usize, until: Offset) -> Option<Run> {
        let first = self.blocks.iter().position(|block| block.end > from.value())?;
        let (before, rest) = self.blocks.split_at(first);
        let mut bytes = rest[0].bytes as usize;
        let more = rest[1..].iter().take_while(|block| {
            bytes += block.bytes as usize;
            bytes <= bytes_max && block.end <= until.value()
        });
        let blocks = rest[..=more.count()].to_vec();
        let base = before.last().map_or(self.base, |block| block.end);
        Some(Run {
            key: self.key.clone(),
            position: before.iter().map(|block| u64::from(block.bytes)).sum(),
            offsets: Offset::new(base)..Offset::new(blocks.last()?.end),
            blocks,
        })
    }
}

impl Manifest {
    /// Its stored form.
    pub fn encode(&self) -> Vec<u8> {
        format::encode(MAGIC, self)
    }

    /// Reads the output of [`Manifest::encode`].
    pub fn decode(bytes: &[u8]) -> Result<Manifest, String> {
        let manifest: Manifest = format::decode(MAGIC, bytes)?;
        let is_sound = |it: &Object| {
            let ends = it.blocks.iter().map(|block| block.end);
            let has_room =
                it.blocks.iter().all(|block| (1..=block.bytes).contains(&block.batch_bytes));
            has_room
                && !it.blocks.is_empty()
                && ends.chain([Offset::MAX.value()]).is_sorted()
                && it.base < it.blocks[0].end
        };
        let is_sound = manifest.objects.iter().all(is_sound)
            && manifest
                .pages
                .iter()
                .all(|page| page.base < page.end && page.end <= Offset::MAX.value());
        if is_sound { Ok(manifest) } else { Err("its offsets or lengths are invalid".into()) }
    }

    /// About its bytes in memory.
    pub(crate) fn memory_bytes(&self) -> usize {
        let pages = self.pages.iter().map(|it| size_of::<Page>() + it.key.len());
        let objects = self
            .objects
            .iter()
            .map(|it| size_of::<Object>() + it.key.len() + size_of_val(&*it.blocks));
        pages.chain(objects).sum::<usize>() + 512
    }

    /// The pages that end behind `from`.
    pub fn pages_from(&self, from: Offset) -> &[Page] {
        &self.pages[self.pages.partition_point(|page| page.end <= from.value())..]
    }

    /// Its own objects that end behind `from`.
    pub fn objects_from(&self, from: Offset) -> &[Object] {
        &self.objects[self.objects.partition_point(|object| object.end() <= from)..]
    }

    /// Moves its oldest `count` objects to a new page, if it has more. `key` names that by its first offset.
    pub(crate) fn split_page(
        &mut self,
        count: usize,
        key: impl Fn(Offset) -> String,
    ) -> Option<(String, Manifest)> {
        let objects =
            Vec::from_iter((self.objects.len() > count).then(|| self.objects.drain(..count))?);
        let (base, end) = (objects.first()?.base, objects.last()?.end().value());
        let newest_ms = objects.iter().map(Object::newest_ms).fold(-1, i64::max);
        let key = key(Offset::new(base));
        self.pages.push(Page { key: key.clone(), base, end, newest_ms });
        Some((key, Manifest { pages: Vec::new(), objects }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn object(base: u64) -> Object {
        let block = |at: u64| BlockEntry {
            end: base + 10 * at,
            newest_ms: at as i64,
            batch_bytes: 90,
            bytes: 100,
            crc: 0,
        };
        Object {
            key: format!("k{base}"),
            base,
            uploaded_ms: 7,
            blocks: (1..=4).map(block).collect(),
        }
    }

    #[test]
    fn a_run_begins_with_the_block_of_its_offset() {
        let run = |from, bytes_max, until| {
            let run = object(100).run(Offset::new(from), bytes_max, Offset::new(until))?;
            Some((run.position, run.offsets.start.value()..run.offsets.end.value(), run.bytes()))
        };
        assert_eq!(run(50, 0, 0), Some((0, 100..110, 100)), "behind a hole");
        assert_eq!(run(110, 299, 999), Some((100, 110..130, 200)));
        assert_eq!(run(119, 999, 129), Some((100, 110..120, 100)));
        assert_eq!(run(140, 999, 999), None);
    }

    #[test]
    fn the_stored_layout_stays() {
        let mut manifest = Manifest { pages: Vec::new(), objects: [0, 40, 80].map(object).into() };
        let (_, page) = manifest.split_page(2, |base| format!("p{base}")).unwrap();
        assert_eq!(manifest.split_page(2, |_| String::new()), None);
        assert_eq!((manifest.pages[0].end, page.objects_from(Offset::new(40)).len()), (80, 1));
        let bytes = manifest.encode();
        assert_eq!((bytes.len(), engine::crc::crc32c(&bytes)), (220, 1_922_897_642));
        assert_eq!(Manifest::decode(&bytes), Ok(manifest));
    }
}
