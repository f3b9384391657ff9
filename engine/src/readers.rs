//! Where the readers of one log will go on: [`Readers`]. The [cache](crate::cache) keeps what they will ask for.

use std::time::Duration;

use smallvec::SmallVec;

use crate::ids::Offset;
use crate::time::Instant;

/// A reader is expected back for so long, which covers the pause of a rebalance …
const EXPECTED_MIN: Duration = Duration::from_secs(6);
/// … or for twice its longest recent pause, up to this time.
const EXPECTED_MAX: Duration = Duration::from_secs(60);
/// Of more readers than this, only those that are furthest behind count.
const READERS_MAX: usize = 16;

/// Tells the readers of a log apart. Two readers with one id only share their place in the cache.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReaderId(pub u64);

#[derive(Clone, Copy, Debug)]
struct Reader {
    id: ReaderId,
    next: Offset,
    seen_at: Instant,
    expected_until: Instant,
}

/// The recent readers of a log.
#[derive(Debug, Default)]
pub(crate) struct Readers(SmallVec<Reader, 1>);

impl Readers {
    /// A reader asks for the records from `next` on.
    pub(crate) fn note(&mut self, id: ReaderId, next: Offset, now: Instant) {
        let mut reader = Reader { id, next, seen_at: now, expected_until: now.after(EXPECTED_MIN) };
        if let Some(known) = self.0.iter_mut().find(|it| it.id == id) {
            let paused = now.after(EXPECTED_MAX.min(2 * now.since(known.seen_at)));
            reader.expected_until = reader.expected_until.max(paused).max(known.expected_until);
            *known = reader;
            return;
        }
        self.0.retain(|it| now.since(it.seen_at) < EXPECTED_MAX);
        self.0.push(reader);
        if self.0.len() > READERS_MAX {
            let rank = |at: &usize| (self.0[*at].expected_until <= now, self.0[*at].next);
            self.0.swap_remove((0..self.0.len()).max_by_key(rank).expect("there are many"));
        }
    }

    /// Whether a reader that is expected back has yet to read a record below `end`.
    pub(crate) fn want_below(&self, end: Offset, now: Instant) -> bool {
        self.0.iter().any(|it| it.next < end && now < it.expected_until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Instant {
        Instant::ZERO.after(Duration::from_secs(seconds))
    }

    #[test]
    fn the_slowest_reader_counts_until_it_stays_away() {
        let mut readers = Readers::default();
        readers.note(ReaderId(1), Offset::new(10), at(0));
        readers.note(ReaderId(2), Offset::new(10), at(0));
        readers.note(ReaderId(2), Offset::new(50), at(3));
        let wanted = |end, seconds| readers.want_below(Offset::new(end), at(seconds));
        assert_eq!(
            [wanted(10, 5), wanted(11, 5), wanted(50, 6), wanted(51, 6)],
            [false, true, false, true]
        );
    }

    #[test]
    fn a_reader_that_pauses_for_long_is_expected_for_longer() {
        let mut readers = Readers::default();
        for seconds in [0, 20, 21] {
            readers.note(ReaderId(1), Offset::ZERO, at(seconds));
        }
        assert_eq!([59, 60].map(|it| readers.want_below(Offset::new(1), at(it))), [true, false]);
    }

    #[test]
    fn a_crowd_does_not_displace_the_slowest_reader() {
        let mut readers = Readers::default();
        (0..1_000).for_each(|id| readers.note(ReaderId(id), Offset::new(id.abs_diff(500)), at(0)));
        assert!(readers.0.len() == READERS_MAX && readers.want_below(Offset::new(1), at(1)));
    }
}
