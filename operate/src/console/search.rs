//! Finds one page of records in several partitions, forwards or backwards. It does no IO.
//!
//! It reads each partition in growing windows and keeps the best page so far. Pages are ordered by
//! time, but never against a partition's own order. So the next page neither skips nor repeats a record.

use std::collections::BTreeMap;
use std::ops::Range;

/// Most records on a page.
pub(super) const RECORDS_MAX: usize = 50;

/// A record that matches.
pub(super) struct Hit<T> {
    /// Its offset.
    pub offset: i64,
    /// Its time, in milliseconds since 1970.
    pub timestamp: i64,
    /// Its form on the page.
    pub shown: T,
}

/// Returns a page, and narrows each partition's range in `left` to the part for later pages.
///
/// `read` gives the hits in a window in the order of the search, and may stop after [`RECORDS_MAX`]
/// and one more. With `None` it gives up on that partition for this page.
pub(super) fn page<T>(
    left: &mut BTreeMap<i32, Range<i64>>,
    backwards: bool,
    mut read: impl FnMut(i32, Range<i64>) -> Option<Vec<Hit<T>>>,
) -> Vec<T> {
    // The partitions that may still add to the page, with the rank of their last hit.
    let mut open = BTreeMap::from_iter(left.keys().map(|partition| (*partition, i64::MIN)));
    let (mut best, mut width) = (Vec::new(), RECORDS_MAX as i64 + 1);
    while !open.is_empty() {
        for partition in Vec::from_iter(open.keys().copied()) {
            let range = left.get_mut(&partition).filter(|range| range.start < range.end);
            let (Some(mut rank), Some(range)) = (open.remove(&partition), range) else { continue };
            let (Range { start, end }, step) = (range.clone(), width.min(range.end - range.start));
            let (window, rest) = match backwards {
                true => (end - step..end, start..end - step),
                false => (start..start + step, start + step..end),
            };
            let Some(hits) = read(partition, window) else { continue };
            *range = rest;
            for hit in hits {
                rank = rank.max(if backwards { !hit.timestamp } else { hit.timestamp });
                best.push((rank, partition, hit));
            }
            open.insert(partition, rank);
            best.sort_by_key(|it| it.0);
            for (_, partition, hit) in best.drain(RECORDS_MAX.min(best.len())..) {
                open.remove(&partition);
                left.entry(partition).and_modify(|range| match backwards {
                    true => range.end = range.end.max(hit.offset + 1),
                    false => range.start = range.start.min(hit.offset),
                });
            }
        }
        width = width.saturating_mul(2);
    }
    left.retain(|_, range| range.start < range.end);
    best.into_iter().map(|it| it.2.shown).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_show_each_hit_once_despite_wrong_clocks_and_deadlines() {
        for (backwards, every, reads) in
            [(true, 1, 99), (false, 1, 99), (true, 7, 2), (false, 7, 4)]
        {
            let all = BTreeMap::from([(0, 0..900), (1, 40..45), (2, 7..7), (3, 100..2000)]);
            let matching = |range: Range<i64>| {
                let offsets = range.filter(|offset| offset % every == 0);
                if backwards { Vec::from_iter(offsets.rev()) } else { offsets.collect() }
            };
            let (mut left, mut seen) = (all.clone(), Vec::new());
            while !left.is_empty() {
                let mut reads = 0..reads;
                let shown = page(&mut left, backwards, |partition, window| {
                    let hit = |offset| Hit {
                        offset,
                        timestamp: offset + offset * 7919 % 90,
                        shown: (partition, offset),
                    };
                    reads.next().map(|_| {
                        matching(window).into_iter().take(RECORDS_MAX + 1).map(hit).collect()
                    })
                });
                assert!(shown.len() <= RECORDS_MAX);
                seen.extend(shown);
            }
            for (partition, range) in all {
                assert!(
                    seen.iter().filter(|it| it.0 == partition).map(|it| it.1).eq(matching(range))
                );
            }
        }
    }
}
