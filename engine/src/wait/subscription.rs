//! A wait on a [`Watch`] without a future, so that it can be renewed without an allocation.

use std::rc::Rc;
use std::task::Waker;

use super::Watch;
use super::waiters::Key;

/// Wakes a waker once, when a watch reaches a value or is closed. Dropping it ends the wait.
#[derive(Default)]
#[non_exhaustive]
pub struct Subscription(Option<(Watch, Key)>);

impl Subscription {
    /// Waits for `value`, in place of the earlier wait. Each call must pass the same `waker`. Returns false, and
    /// wakes nothing, if there is nothing to wait for.
    #[must_use]
    pub fn renew(&mut self, watch: Watch, value: u64, waker: &Waker) -> bool {
        let is_pending = watch.value() < value && !watch.is_closed();
        let is_same = |(known, (awaited, _)): &(Watch, Key)| {
            *awaited == value && Rc::ptr_eq(&known.0, &watch.0)
        };
        if is_pending && self.0.as_ref().is_some_and(is_same) {
            return true;
        }
        self.cancel();
        if is_pending {
            let key = (value, watch.arrival());
            watch.0.waiters.borrow_mut().register(key, waker);
            self.0 = Some((watch, key));
        }
        is_pending
    }

    /// Ends the wait.
    pub fn cancel(&mut self) {
        if let Some((watch, key)) = self.0.take() {
            watch.0.waiters.borrow_mut().remove(key);
        }
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.cancel();
    }
}

#[test]
fn a_subscription_wakes_once_for_its_last_wait() {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

    struct Count(AtomicUsize);
    impl std::task::Wake for Count {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Relaxed);
        }
    }
    let count = Arc::new(Count(0.into()));
    let (waker, one, other) = (Waker::from(count.clone()), Watch::new(0), Watch::new(0));
    let mut subscription = Subscription::default();
    assert!([1, 2, 2].iter().all(|&value| subscription.renew(one.clone(), value, &waker)));
    let wakes_at = |value| (one.raise(value), count.0.load(Relaxed)).1;
    assert_eq!([1, 2, 3].map(wakes_at), [0, 1, 1]);
    assert!(!subscription.renew(one.clone(), 2, &waker));
    assert!([&one, &other].iter().all(|&it| subscription.renew(it.clone(), 4, &waker)));
    assert!(!one.is_awaited() && other.is_awaited());
    drop(subscription);
    assert!(!other.is_awaited());
}
