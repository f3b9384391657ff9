//! Long reads beside a device's syncs, piece by piece as its [`IoScheduler`] allows.

use std::future::poll_fn;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::task::Poll;

use futures_lite::future::or;

use super::SimEnv;
use super::disk::{Done, FileId, Op};
use crate::env::read_buffer::ReadBuffer;
use crate::env::{Env, LONG_READ_BYTES, Slice};
use crate::iosched::IoScheduler;

/// The scheduler, if a read of `len` bytes has to give way to syncs. Simulated logs are small, so half of the short reads
/// count as long.
pub(super) fn pacer(env: &SimEnv, len: usize) -> Option<Arc<IoScheduler>> {
    let scheduler = env.0.scheduler.borrow().clone().filter(|it| it.is_syncing(env.now()))?;
    (len >= LONG_READ_BYTES || env.0.node.draw(2) == 0).then_some(scheduler)
}

/// Reads a range from the device; less only at the end of the file.
pub(super) async fn read(
    env: &SimEnv,
    scheduler: &IoScheduler,
    file: FileId,
    range: Range<u64>,
) -> io::Result<Vec<u8>> {
    let (mut bytes, mut pos) = (Vec::new(), range.start);
    while pos < range.end {
        let mut turn = scheduler.queue_read(range.end - pos, env.now());
        while let Err(until) =
            poll_fn(|cx| Poll::Ready(turn.try_start(env.now(), cx.waker()))).await
        {
            or(env.sleep_until(until), woken()).await;
        }
        let len = turn.bytes() as usize;
        let Done::Bytes(piece) = env.start(Op::Read { file, pos, len }).await? else {
            unreachable!("a read brings bytes")
        };
        turn.finish(env.now());
        bytes.extend_from_slice(&piece);
        if piece.len() < len {
            break;
        }
        pos += len as u64;
    }
    Ok(bytes)
}

/// Waits until its task is woken.
fn woken() -> impl Future<Output = ()> {
    let mut is_first = true;
    poll_fn(move |_| if std::mem::take(&mut is_first) { Poll::Pending } else { Poll::Ready(()) })
}

/// The bytes as a read past the page cache returns them.
pub(super) fn as_direct(bytes: &[u8]) -> io::Result<Slice> {
    let mut buffer = ReadBuffer::unpooled(bytes.len())?;
    buffer[..bytes.len()].copy_from_slice(bytes);
    Ok(Slice::of_direct_read(buffer, 0..bytes.len()))
}
