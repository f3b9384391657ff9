//! The newest `N` windows of time, each with a value. All shards have the same clock, and so the same windows.

use std::time::Duration;

use engine::time::Instant;

pub(super) struct Windows<T, const N: usize> {
    nanos: u64,
    /// Each with its number, which is its start divided by its length.
    slots: [(u64, T); N],
    /// The start of the window that was last asked for, and its slot. They save most divisions.
    last: (Instant, usize),
}

impl<T: Default, const N: usize> Windows<T, N> {
    pub(super) fn new(length: Duration) -> Self {
        let slots = std::array::from_fn(|at| (at as u64, T::default()));
        Windows { nanos: length.as_nanos() as u64, slots, last: (Instant::ZERO, 0) }
    }

    /// The value of the window that has this time, unless a newer one has taken its slot.
    #[inline]
    pub(super) fn at(&mut self, time: Instant) -> Option<&mut T> {
        if time.nanos().wrapping_sub(self.last.0.nanos()) >= self.nanos {
            self.turn_to(time)?;
        }
        Some(&mut self.slots[self.last.1].1)
    }

    fn turn_to(&mut self, time: Instant) -> Option<()> {
        let number = time.nanos() / self.nanos;
        let at = (number % N as u64) as usize;
        if self.slots[at].0 < number {
            self.slots[at] = (number, T::default());
        }
        (self.slots[at].0 == number)
            .then(|| self.last = (Instant::from_nanos(number * self.nanos), at))
    }

    /// The values of the last `count` windows that have ended by this time. One that was never used is left out.
    pub(super) fn before(&self, time: Instant, count: u32) -> impl Iterator<Item = &T> {
        let end = time.nanos() / self.nanos;
        let numbers = end.saturating_sub(count.into())..end;
        self.slots.iter().filter(move |(number, _)| numbers.contains(number)).map(|(_, it)| it)
    }

    /// The end of the window that has this time.
    pub(super) fn end_of(&self, time: Instant) -> Instant {
        Instant::from_nanos((time.nanos() / self.nanos + 1) * self.nanos)
    }
}
