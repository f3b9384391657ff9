//! Divides the bytes of one Fetch among its partitions, before any of them is read from a file. Pure.
//!
//! The owners first give what their caches have, each within its share of the limit. Partitions that have records
//! and got none then get *grants*, in the request's order. Only their shards read, side by side. The bytes that a
//! grant leaves go to the next round. A thin partition demands little, so thousands of them need few rounds.

/// Most grants of one round. Their partitions cannot move to another shard until it ends.
const GRANTS_MAX: usize = 1_024;

/// A partition after its last read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Demand {
    /// The length of its batches.
    pub bytes: usize,
    /// It has records behind those.
    pub has_more: bool,
    /// The most bytes that a read can give it.
    pub bytes_max: usize,
}

/// The right to read one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Grant {
    /// Its position in the request.
    pub at: usize,
    pub bytes: usize,
    /// No earlier partition has a batch, so this one gives its first, however long (KIP-74).
    pub is_first: bool,
}

/// The division of one response's bytes.
pub(crate) struct Grants {
    /// The bytes that the partitions before `round` have left.
    left: usize,
    has_batches: bool,
    /// The positions that the last round has looked at, and its grants.
    round: std::ops::Range<usize>,
    granted: Vec<Grant>,
}

impl Grants {
    pub(crate) fn new(bytes_max: usize) -> Grants {
        Grants { left: bytes_max, has_batches: false, round: 0..0, granted: Vec::new() }
    }

    /// The next round among `count` partitions, after the reads of the last one. Empty at the end.
    pub(crate) fn next(&mut self, count: usize, demand: impl Fn(usize) -> Demand) -> &[Grant] {
        let mut granted = self.granted.drain(..).peekable();
        for at in self.round.clone() {
            let Demand { bytes, has_more, .. } = demand(at);
            // A read that its grant has cut short has cost all of it.
            let cut = granted.next_if(|it| it.at == at).filter(|_| has_more);
            self.left = self.left.saturating_sub(cut.map_or(0, |it| it.bytes).max(bytes));
            self.has_batches |= bytes > 0;
        }
        drop(granted);
        let (mut left, mut is_first) = (self.left, !self.has_batches);
        self.round.start = self.round.end;
        while self.round.end < count && (left > 0 || is_first) && self.granted.len() < GRANTS_MAX {
            let (at, Demand { mut bytes, has_more, bytes_max }) =
                (self.round.end, demand(self.round.end));
            if bytes == 0 && has_more && (bytes_max > 0 || is_first) {
                bytes = left.min(bytes_max);
                self.granted.push(Grant { at, bytes, is_first: std::mem::take(&mut is_first) });
            }
            (left, is_first) = (left.saturating_sub(bytes), is_first && bytes == 0);
            self.round.end += 1;
        }
        &self.granted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The rounds for partitions with so many bytes cached or in files, in batches of 10, and a limit of 40 for each.
    fn rounds(bytes_max: usize, partitions: &[(usize, usize)]) -> Vec<Vec<(usize, usize)>> {
        let demand =
            |&(bytes, cold): &(usize, usize)| Demand { bytes, has_more: cold > 0, bytes_max: 40 };
        let (mut demands, mut grants) =
            (Vec::from_iter(partitions.iter().map(demand)), Grants::new(bytes_max));
        let round = || {
            let round = grants.next(demands.len(), |at| demands[at]);
            for &Grant { at, bytes, is_first } in round {
                let bytes = (bytes / 10).max(is_first.into()).min(partitions[at].1 / 10) * 10;
                demands[at] = Demand { bytes, has_more: bytes < partitions[at].1, bytes_max: 40 };
            }
            (!round.is_empty()).then(|| round.iter().map(|it| (it.at, it.bytes)).collect())
        };
        std::iter::from_fn(round).collect()
    }

    #[test]
    fn a_backlog_is_granted_only_as_far_as_the_response_has_room() {
        assert_eq!(rounds(95, &[(0, 1_000); 64]), [[(0, 40), (1, 40), (2, 15)]]);
        assert_eq!(rounds(0, &[(0, 0), (0, 100), (0, 100)]), [[(1, 0)]], "the first batch");
    }

    #[test]
    fn unused_bytes_go_to_the_next_partitions() {
        assert_eq!(rounds(40, &[(0, 10); 6]), [[(0, 40)], [(1, 30)], [(2, 20)], [(3, 10)]]);
    }

    #[test]
    fn a_long_round_is_divided() {
        let rounds = rounds(1 << 20, &[(0, 10); GRANTS_MAX + 1]);
        assert_eq!((rounds[0].len(), &rounds[1..]), (GRANTS_MAX, &[vec![(GRANTS_MAX, 40)]][..]));
    }

    #[test]
    fn cached_batches_count_in_their_place() {
        assert!(rounds(50, &[(10, 0), (0, 0), (20, 0)]).is_empty());
        assert_eq!(rounds(50, &[(30, 0), (0, 100), (30, 0), (0, 100)]), [[(1, 20)]]);
    }
}
