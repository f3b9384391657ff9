//! Remembers which replica has held the high watermark back, so that a slow request can name it.

use engine::ids::{BrokerId, Offset};

/// So many rises are kept. A request asks in the turn in which its batch is committed, and that has a few events at most.
const RISES: usize = 3;

#[derive(Debug, Clone)]
pub(super) struct Holders {
    /// The member with the lowest promise.
    present: BrokerId,
    /// The high watermarks after the last rises, oldest first …
    rises: [Offset; RISES],
    /// … and the member that had held each of them back.
    holders: [BrokerId; RISES],
}

impl Holders {
    pub(super) fn new(me: BrokerId) -> Holders {
        Holders { present: me, rises: [Offset::ZERO; RISES], holders: [me; RISES] }
    }

    /// A promise or the members have changed. The high watermark may have `risen` to an offset.
    pub(super) fn on_promises(&mut self, risen: Option<Offset>, lowest: BrokerId) {
        if let Some(to) = risen {
            self.rises.copy_within(1.., 0);
            self.holders.copy_within(1.., 0);
            (self.rises[RISES - 1], self.holders[RISES - 1]) = (to, self.present);
        }
        self.present = lowest;
    }

    /// The member that was the last to promise the records below `end`, or has yet to.
    pub(super) fn of(&self, end: Offset) -> BrokerId {
        self.rises.iter().position(|to| *to >= end).map_or(self.present, |at| self.holders[at])
    }
}
