//! The connections that wait at a limit of the broker. Their hosts take turns.

use std::collections::VecDeque;
use std::net::IpAddr;

/// A bounded queue with a line for each host.
pub(super) struct Backlog<T> {
    /// In the order of their turns. No line is empty.
    lines: VecDeque<(IpAddr, VecDeque<T>)>,
    len: usize,
    len_max: usize,
}

impl<T> Backlog<T> {
    pub(super) fn new(len_max: usize) -> Backlog<T> {
        Backlog { lines: VecDeque::new(), len: 0, len_max }
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Adds a connection. If that is one too many, returns the newest of the host that has most.
    pub(super) fn push(&mut self, host: IpAddr, new: T) -> Option<T> {
        match self.lines.iter_mut().find(|(of, _)| *of == host) {
            Some((_, line)) => line.push_back(new),
            None => self.lines.push_back((host, [new].into())),
        }
        if self.len < self.len_max {
            self.len += 1;
            return None;
        }
        let dropped = self.lines.iter_mut().max_by_key(|(_, line)| line.len())?.1.pop_back();
        self.lines.retain(|(_, line)| !line.is_empty());
        dropped
    }

    /// Takes the oldest connection of the next host that `has_room`.
    pub(super) fn pop(&mut self, has_room: impl Fn(IpAddr) -> bool) -> Option<T> {
        let next = self.lines.iter().position(|(host, _)| has_room(*host))?;
        let (host, mut line) = self.lines.remove(next)?;
        let oldest = line.pop_front();
        self.len -= 1;
        if !line.is_empty() {
            self.lines.push_back((host, line));
        }
        oldest
    }
}

#[test]
fn hosts_take_turns_and_the_longest_line_gives_way() {
    let mut backlog = Backlog::new(4);
    let dropped = [10, 11, 12, 13, 14, 20].map(|n| backlog.push([10, 0, 0, n / 10].into(), n));
    assert_eq!(dropped, [None, None, None, None, Some(14), Some(13)]);
    let served = std::iter::from_fn(|| backlog.pop(|_| true));
    assert_eq!(Vec::from_iter(served), [10, 20, 11, 12]);
    assert_eq!(backlog.len(), 0);
}
