//! The switch of all mutants: bugs on purpose, which the simulations have to catch.

use std::any::Any;
use std::cell::RefCell;

pub(crate) mod log;
pub(crate) mod store;

pub(crate) use log::Mutant;
pub(crate) use store::StoreMutant;

thread_local! {
    static INJECTED: RefCell<Option<Box<dyn Any>>> = const { RefCell::new(None) };
}

/// Runs a simulation with a mutant, which is in force on this thread until `run` ends.
pub fn with<M: Any, T>(mutant: Option<M>, run: impl FnOnce() -> T) -> T {
    struct Restore(Option<Box<dyn Any>>);
    impl Drop for Restore {
        fn drop(&mut self) {
            INJECTED.set(self.0.take());
        }
    }
    let _restore = Restore(INJECTED.replace(mutant.map(|it| Box::new(it) as Box<dyn Any>)));
    run()
}

/// The mutant of this type that [`with`] has put in force. Without debug assertions that is none, so the compiler removes
/// every mutant's branch from a release build.
#[inline(always)]
pub fn active<M: Any + Copy>() -> Option<M> {
    if !cfg!(debug_assertions) {
        return None;
    }
    INJECTED.with_borrow(|it| it.as_ref()?.downcast_ref().copied())
}

/// Whether this mutant is [`active`].
#[inline(always)]
pub fn is_active<M: Any + Copy + PartialEq>(mutant: M) -> bool {
    active() == Some(mutant)
}

#[test]
fn a_mutant_ends_with_its_run_even_after_a_panic() {
    let seen = with(Some(1u8), || [is_active(1u8), is_active(2u8), is_active(1u16)]);
    assert_eq!(seen, [cfg!(debug_assertions), false, false]);
    assert!(std::panic::catch_unwind(|| with(Some(1u8), || panic!("caught"))).is_err());
    assert!(!is_active(1u8));
}
