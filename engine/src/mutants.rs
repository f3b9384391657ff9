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

/// The mutant that is in force. Without debug assertions that is none, so the compiler removes
/// every mutant's branch from a release build.
#[inline(always)]
pub fn armed<M>(mutant: Option<M>) -> Option<M> {
    if cfg!(debug_assertions) { mutant } else { None }
}

/// Runs a simulation with a mutant that no setting carries. It is in force on this thread until `run` ends.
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

/// Whether [`with`] has put this mutant in force. Never without debug assertions.
#[inline(always)]
pub fn is_active<M: Any + PartialEq>(mutant: M) -> bool {
    cfg!(debug_assertions)
        && INJECTED.with_borrow(|it| it.as_ref().and_then(|it| it.downcast_ref()) == Some(&mutant))
}

#[test]
fn a_mutant_ends_with_its_run_even_after_a_panic() {
    let seen = with(Some(1u8), || [is_active(1u8), is_active(2u8), is_active(1u16)]);
    assert_eq!(seen, [cfg!(debug_assertions), false, false]);
    assert!(std::panic::catch_unwind(|| with(Some(1u8), || panic!("caught"))).is_err());
    assert!(!is_active(1u8));
}
