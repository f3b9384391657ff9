//! Interned names: each is stored once under a number, as long as it is referenced.
//!
//! The numbers index no array. One late name would keep all of that alive, and nothing counts such memory.

use std::collections::BTreeMap;
use std::sync::Arc;

/// Hands out numbers in turn, and begins again after the last one.
#[derive(Clone, Default)]
pub(super) struct Numbers(u32);

impl Numbers {
    pub(super) fn take(&mut self, is_used: impl Fn(u32) -> bool) -> u32 {
        let free = (self.0..=u32::MAX).chain(0..self.0).find(|it| !is_used(*it));
        let number = free.expect("memory ends before the numbers");
        self.0 = number.wrapping_add(1);
        number
    }
}

/// Names and their numbers, which depend on nothing but the calls.
#[derive(Clone, Default)]
pub(crate) struct Names {
    by_name: BTreeMap<Arc<str>, u32>,
    by_number: BTreeMap<u32, Slot>,
    numbers: Numbers,
}

#[derive(Clone)]
struct Slot {
    name: Arc<str>,
    /// The reference count.
    holders: u32,
}

impl Names {
    /// A name's number, if it has one.
    pub(crate) fn number(&self, name: &str) -> Option<u32> {
        self.by_name.get(name).copied()
    }

    /// Gives a number to a name that has none. Its reference count starts at zero.
    pub(crate) fn add(&mut self, name: Arc<str>) -> u32 {
        let number = self.numbers.take(|it| self.by_number.contains_key(&it));
        self.by_number.insert(number, Slot { name: name.clone(), holders: 0 });
        let before = self.by_name.insert(name, number);
        assert!(before.is_none(), "a name has one number");
        number
    }

    fn slot(&mut self, number: u32) -> &mut Slot {
        self.by_number.get_mut(&number).expect("the number is in use")
    }

    /// Adds a reference.
    pub(crate) fn hold(&mut self, number: u32) {
        self.slot(number).holders += 1;
    }

    /// Drops a reference. The last one removes the name.
    pub(crate) fn let_go(&mut self, number: u32) {
        let slot = self.slot(number);
        slot.holders -= 1;
        if slot.holders == 0 {
            let gone = self.by_number.remove(&number).expect("the number is in use");
            self.by_name.remove(&gone.name);
        }
    }

    /// The name of a number that is in use.
    pub(crate) fn name(&self, number: u32) -> &Arc<str> {
        &self.by_number[&number].name
    }
}

#[test]
fn numbers_wrap_around_those_in_use() {
    let mut names = Names::default();
    assert_eq!(names.add("a".into()), 0);
    names.numbers = Numbers(u32::MAX);
    assert_eq!(["b", "c"].map(|name| names.add(name.into())), [u32::MAX, 1]);
}
