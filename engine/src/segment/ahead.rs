//! The next read of a segment's backlog, begun early. It stands in for the page cache's read-ahead where reads bypass that.
//!
//! Only a repair changes a segment's written bytes, and it drops this read. A reader that does not come for it
//! in time loses it, because the process has only a few buffers for such reads.

use std::cell::{Cell, OnceCell, RefCell};
use std::ops::Range;
use std::rc::{Rc, Weak};
use std::time::Duration;

use crate::env::{BegunRead, Env, Queue, Slice};
use crate::time::Instant;

/// A read waits so long for its reader.
const KEPT_FOR: Duration = Duration::from_secs(1);

/// At most one read, so that readers at different positions do not replace each other's. A task watches its age.
#[derive(Default)]
pub(crate) struct ReadAhead(OnceCell<Rc<Slot>>);

#[derive(Default)]
struct Slot {
    read: RefCell<Option<(Range<u64>, BegunRead)>>,
    /// Present while the task runs.
    expires_at: Cell<Option<Instant>>,
}

/// Drops the read when it expires. Each further read puts that off.
async fn expire(env: impl Env, slot: Weak<Slot>) {
    while let Some(at) = slot.upgrade().and_then(|it| it.expires_at.get()) {
        env.sleep_until(at).await;
        if let Some(slot) = slot.upgrade().filter(|it| it.expires_at.get() == Some(at)) {
            slot.expires_at.set(None);
            slot.read.take();
        }
    }
}

impl ReadAhead {
    /// Begins a read of `range`, unless one waits for its reader.
    pub(crate) fn begin(
        &self,
        env: &impl Env,
        range: Range<u64>,
        begin: impl FnOnce(Range<u64>) -> Option<BegunRead>,
    ) {
        if self.0.get().is_some_and(|slot| slot.read.borrow().is_some()) {
            return;
        }
        let Some(read) = begin(range.clone()) else { return };
        let slot = self.0.get_or_init(Rc::default);
        slot.read.replace(Some((range, read)));
        if slot.expires_at.replace(Some(env.now().after(KEPT_FOR))).is_none() {
            env.spawn(Queue::Background, expire(env.clone(), Rc::downgrade(slot)));
        }
    }

    /// The bytes of `wanted`, if the read has all of them. A reader that passes it drops it. An error is left to the next read.
    pub(crate) async fn take(&self, wanted: &Range<u64>) -> Option<Slice> {
        let is_reached = |(range, _): &mut (Range<u64>, _)| range.contains(&wanted.start);
        let (range, read) = self.0.get()?.read.borrow_mut().take_if(is_reached)?;
        let part = (wanted.start - range.start) as usize..(wanted.end - range.start) as usize;
        let read = if wanted.end <= range.end { read.await.ok()? } else { return None };
        (part.end <= read.len()).then(|| read.part(part))
    }

    pub(crate) fn forget(&self) {
        self.0.get().inspect(|slot| drop(slot.read.take()));
    }
}

#[test]
fn a_read_serves_one_reader_whose_range_it_has() {
    let (ahead, sim) = (ReadAhead::default(), crate::env::sim::Sim::new(1));
    let env = sim.node().env();
    let begin = |range, bytes: &'static [u8]| {
        ahead.begin(&env, range, |_| Some(Box::pin(async move { Ok(bytes.to_vec().into()) })));
    };
    let take = |wanted| futures_lite::future::block_on(ahead.take(&wanted)).map(|it| it.to_vec());
    begin(10..14, b"abcd");
    begin(20..24, b"efgh");
    assert_eq!(
        [20..24, 9..12, 11..14, 11..14].map(take),
        [None, None, Some(b"bcd".to_vec()), None]
    );
    // One that wants more, and a file that is shorter.
    for (bytes, wanted) in [(&b"abcd"[..], 12..15), (b"ab", 10..13)] {
        begin(10..14, bytes);
        assert_eq!([wanted, 10..11].map(take), [None, None]);
    }
    begin(10..14, b"abcd");
    ahead.forget();
    assert_eq!(take(10..14), None);
    for (waited, is_kept) in [(KEPT_FOR / 2, true), (KEPT_FOR * 3 / 4, true), (2 * KEPT_FOR, false)]
    {
        begin(10..14, b"abcd");
        env.node().run(env.sleep_until(env.now().after(waited)));
        assert_eq!(take(10..14).is_some(), is_kept, "{waited:?}");
    }
}
