//! The faults that the simulation on this thread has drawn. [`super::seeds::all`] prints them beside
//! a failing seed. Nodes and disks note their faults themselves; a test notes the others.

use std::cell::RefCell;

thread_local! {
    static FAULTS: RefCell<Vec<String>> = RefCell::default();
}

/// Notes a fault.
pub fn note(fault: String) {
    FAULTS.with_borrow_mut(|faults| faults.push(fault));
}

/// Returns the faults, each on a new line, and forgets them.
pub(super) fn take() -> String {
    FAULTS.take().iter().flat_map(|fault| ["\n  fault: ", fault]).collect()
}
