//! The memory of decompression that a thread keeps for its next batch. A new one would be zeroed,
//! and miss the processor's cache.

use std::cell::Cell;
use std::io::{self, Read};
use std::ops::{Deref, DerefMut};

use zstd::zstd_safe::{DCtx, DParameter, InBuffer, OutBuffer, ResetDirective};

use super::compress::{WINDOW_BYTES, ZSTD_WINDOW_LOG_MAX};

/// A larger zstd context is freed. That of the default level has a window of 2 MiB, and touches as much as it decompresses.
const CONTEXT_BYTES_MAX: usize = 4 << 20;

thread_local! {
    static WINDOW: Cell<Option<Box<[u8]>>> = const { Cell::new(None) };
    static CONTEXT: Cell<Option<DCtx<'static>>> = const { Cell::new(None) };
}

/// [`WINDOW_BYTES`] for a decoder's output, with any content.
pub(super) struct Window(Box<[u8]>);

impl Window {
    pub(super) fn take() -> Window {
        Window(WINDOW.take().unwrap_or_else(|| vec![0; WINDOW_BYTES].into()))
    }
}

impl Drop for Window {
    fn drop(&mut self) {
        let _ = WINDOW.try_with(|kept| kept.set(Some(std::mem::take(&mut self.0))));
    }
}

impl Deref for Window {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        &self.0
    }
}

impl DerefMut for Window {
    fn deref_mut(&mut self) -> &mut [u8] {
        &mut self.0
    }
}

/// Decompresses one or more whole zstd frames.
pub(super) struct ZstdReader<'a> {
    /// Present until it is dropped.
    context: Option<DCtx<'static>>,
    input: InBuffer<'a>,
    is_between_frames: bool,
}

impl<'a> ZstdReader<'a> {
    /// `None` without memory.
    pub(super) fn new(bytes: &'a [u8]) -> Option<ZstdReader<'a>> {
        let mut context = CONTEXT.take().or_else(DCtx::try_create)?;
        context.reset(ResetDirective::SessionOnly).ok()?;
        context.set_parameter(DParameter::WindowLogMax(ZSTD_WINDOW_LOG_MAX)).ok()?;
        let input = InBuffer::around(bytes);
        Some(ZstdReader { context: Some(context), input, is_between_frames: false })
    }
}

impl Read for ZstdReader<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let context = self.context.as_mut().expect("it is not dropped");
        let mut output = OutBuffer::around(into);
        while output.pos() == 0 {
            let has_input = self.input.pos() < self.input.src.len();
            if !has_input && self.is_between_frames {
                break;
            }
            let wanted = context.decompress_stream(&mut output, &mut self.input);
            self.is_between_frames = wanted.map_err(|_| io::ErrorKind::InvalidData)? == 0;
            if !has_input && output.pos() == 0 && !self.is_between_frames {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        Ok(output.pos())
    }
}

impl Drop for ZstdReader<'_> {
    fn drop(&mut self) {
        // After a fault, nothing of its state can matter to another client's batch.
        let is_kept = |it: &DCtx<'_>| self.is_between_frames && it.sizeof() <= CONTEXT_BYTES_MAX;
        let context = self.context.take().filter(is_kept);
        let _ = CONTEXT.try_with(|kept| kept.set(context));
    }
}

#[test]
fn a_zstd_reader_takes_whole_frames_whatever_came_before() {
    let read = |bytes: &[u8]| {
        let mut all = Vec::new();
        ZstdReader::new(bytes).unwrap().read_to_end(&mut all).ok().map(|_| all)
    };
    let text = Vec::from_iter((0..200_000u32).map(|at| (at % 251 * (at / 999)) as u8));
    let frame = zstd::encode_all(&*text, 3).unwrap();
    for len in [0, 3, 9, frame.len() / 2, frame.len() - 1] {
        assert_eq!(read(&frame[..len]), None, "{len}");
        assert_eq!(read(&frame).as_ref(), Some(&text));
    }
    assert_eq!(read(&frame.repeat(2)), Some(text.repeat(2)));
    assert_eq!(read(&[&frame[..], &[0]].concat()), None);
}
