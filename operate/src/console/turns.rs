//! A page may take 100 MB while it is made, so each visitor gets only a few at a time. No visitor waits
//! for another one's.

use std::net::IpAddr;
use std::sync::{Condvar, Mutex, PoisonError};

use net::limits::host_of;

/// Most pages that are made for one visitor at a time: one that refreshes itself, and the next one.
const PAGES_MAX: usize = 2;

/// A principal at a host.
type Visitor = (String, IpAddr);

/// The pages that are being made.
#[derive(Default)]
pub(super) struct Turns {
    making: Mutex<Vec<Visitor>>,
    ended: Condvar,
}

/// One page counts until this is dropped.
pub(super) struct Turn<'t>(&'t Turns, Visitor);

impl Turns {
    /// Blocks until the visitor may have another page.
    pub(super) fn take(&self, principal: &str, from: IpAddr) -> Turn<'_> {
        let visitor = (principal.to_owned(), host_of(from));
        let is_full =
            |all: &mut Vec<_>| all.iter().filter(|it| **it == visitor).count() >= PAGES_MAX;
        let all = self.making.lock().unwrap_or_else(PoisonError::into_inner);
        let all = self.ended.wait_while(all, is_full);
        all.unwrap_or_else(PoisonError::into_inner).push(visitor.clone());
        Turn(self, visitor)
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        let mut all = self.0.making.lock().unwrap_or_else(PoisonError::into_inner);
        let at = all.iter().position(|it| *it == self.1).expect("a turn is listed");
        all.swap_remove(at);
        self.0.ended.notify_all();
    }
}

#[test]
fn a_visitor_waits_for_its_own_pages_only() {
    let (turns, host) = (Turns::default(), IpAddr::from([10, 0, 0, 1]));
    let own = [(); PAGES_MAX].map(|()| turns.take("User:eve", host));
    std::thread::scope(|scope| {
        let next = scope.spawn(|| drop(turns.take("User:eve", host)));
        drop(turns.take("User:bob", host));
        std::thread::sleep(std::time::Duration::from_millis(50));
        assert!(!next.is_finished());
        drop(own);
    });
}
