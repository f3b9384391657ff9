//! Framing: turns bytes from a socket into whole requests. Pure. Memory grows with the bytes that
//! arrive, never with the claimed length alone. A 2 GiB prefix only costs its sender the connection.
//!
//! A large frame leaves with its buffer. In a stream of them each is received into a buffer of its
//! own size, together with the length of the next, so that no byte is copied.

use std::cell::RefCell;
use std::sync::Arc;

use security::zeroize::Zeroize;

use crate::transport::budget::{Account, Held};
use crate::transport::frame::Frame;

/// Bytes of the length in front of each frame.
const LEN_BYTES: usize = 4;
/// Size of one read while no large frame is arriving, in bytes.
const READ_BYTES: usize = 16 << 10;
/// Size of one read if the last frame was a little larger. A producer's batches of 16 KiB, Kafka's
/// default, then take one read.
const READ_BYTES_LARGE: usize = 20 << 10;
/// A frame of so many bytes leaves with its buffer. A smaller one is copied, and many share a read.
const LARGE_BYTES_MIN: usize = READ_BYTES / 2;
/// Size of the first read after a still larger frame: it takes the next one's length, or a short request.
const HEAD_READ_BYTES: usize = 64;
/// Least room that is offered for the rest of a large frame, in bytes.
const GROW_BYTES_MIN: usize = 64 << 10;
/// Most room that is offered at once, in bytes.
const GROW_BYTES_MAX: usize = 1 << 20;
/// Smallest request: API key, version, correlation id.
const FRAME_BYTES_MIN: usize = 8;

/// Why the bytes are not frames.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InboxError {
    /// The length is invalid.
    #[error("a request cannot have length {0}{hint}", hint = hint(*.0))]
    Length(i32),
    /// Larger than allowed.
    #[error("a request of {len} bytes is larger than socket.request.max.bytes = {max}{hint}",
        hint = hint(*.len))]
    TooLarge {
        /// The claimed length.
        len: i32,
        /// The limit.
        max: usize,
    },
    /// The connection ended within a frame.
    #[error("the peer closed it in the middle of a request")]
    Half,
}

/// Names the other protocol that the peer seems to speak.
fn hint(len: i32) -> &'static str {
    match &len.to_be_bytes() {
        b"GET " | b"POST" | b"HEAD" | b"PUT " => " (this looks like HTTP)",
        [0x16, 3, ..] => " (this looks like TLS)",
        _ => "",
    }
}

/// The buffer of a shard's last large frame. The next one takes it, and need not zero a new one.
#[derive(Default)]
pub(crate) struct Spare(RefCell<Vec<u8>>);

impl Spare {
    /// Drops a frame, and keeps its buffer if that is of use.
    pub(crate) fn keep(&self, frame: Frame) {
        let is_useful =
            |it: &Vec<u8>| (LARGE_BYTES_MIN..=2 * GROW_BYTES_MAX).contains(&it.capacity());
        if let Some(buffer) = frame.into_buffer().filter(is_useful) {
            self.0.replace(buffer);
        }
    }
}

/// The bytes that have arrived and are not taken yet.
pub(crate) struct Inbox {
    /// `buffer[start..end]` has arrived.
    buffer: Vec<u8>,
    start: usize,
    end: usize,
    frame_bytes_min: usize,
    frame_bytes_max: usize,
    /// Initial buffer size, in bytes.
    read_bytes: usize,
    /// Length of the previous frame. Its sender is trusted with twice as much room at once.
    previous_bytes: usize,
    /// The account to charge, and the current charge: all memory beyond the initial buffer.
    account: Option<(Arc<Account>, Held)>,
}

impl Inbox {
    /// An empty inbox that refuses frames larger than `frame_bytes_max`.
    pub(crate) fn new(frame_bytes_max: usize) -> Inbox {
        Inbox {
            buffer: Vec::new(),
            start: 0,
            end: 0,
            frame_bytes_min: FRAME_BYTES_MIN,
            frame_bytes_max,
            read_bytes: READ_BYTES,
            previous_bytes: 0,
            account: None,
        }
    }

    /// An empty inbox that charges its memory to `account`.
    pub(crate) fn counted(frame_bytes_max: usize, account: &Arc<Account>) -> Inbox {
        let account = Some((account.clone(), account.hold(0)));
        Inbox { account, ..Inbox::new(frame_bytes_max) }
    }

    /// All received bytes, starting with `last`, the frame taken last. For [`Inbox::resume`] on
    /// another shard.
    pub(crate) fn arrived_from(&self, last: &[u8]) -> Vec<u8> {
        [&(last.len() as u32).to_be_bytes(), last, &self.buffer[self.start..self.end]].concat()
    }

    /// Begins with bytes that arrived elsewhere.
    pub(crate) fn resume(&mut self, arrived: Vec<u8>) {
        (self.start, self.end, self.buffer) = (0, arrived.len(), arrived);
        self.count();
    }

    /// Whether nothing of another frame has arrived.
    pub(crate) fn is_empty(&self) -> bool {
        self.start == self.end
    }

    /// Sets the length of the longest frame that is accepted from now on, in bytes.
    pub(crate) fn limit(&mut self, frame_bytes_max: usize) {
        self.frame_bytes_max = frame_bytes_max;
    }

    /// Sets whether frames are SASL tokens without a header from now on. Those may even be empty.
    pub(crate) fn expect_bare_tokens(&mut self, are_bare: bool) {
        self.frame_bytes_min = if are_bare { 0 } else { FRAME_BYTES_MIN };
    }

    /// Overwrites the frames that were taken, because one of them held a secret.
    pub(crate) fn wipe(&mut self) {
        self.buffer[..self.start].zeroize();
        self.buffer[self.end..].zeroize();
    }

    /// How many bytes of space the next read needs. A sender that has not filled the initial buffer
    /// gets no more, whatever length its frame claims, unless it has just sent as much. Hundreds of
    /// slow senders cost one initial buffer each.
    fn want(&self) -> usize {
        let have = self.end - self.start;
        let trusted = LARGE_BYTES_MIN..=2 * self.previous_bytes.min(GROW_BYTES_MAX);
        let missing = |len: usize| (LEN_BYTES + len).saturating_sub(have) + LEN_BYTES;
        match self.claimed() {
            Some(len) if trusted.contains(&len) => missing(len),
            None if self.previous_bytes > READ_BYTES_LARGE => HEAD_READ_BYTES,
            _ if have < self.read_bytes => self.read_bytes - have,
            Some(len) => missing(len).min(have.clamp(GROW_BYTES_MIN, GROW_BYTES_MAX)),
            None => READ_BYTES,
        }
    }

    /// How many bytes [`Inbox::room`] will add to the buffer for a large frame.
    pub(crate) fn growth(&self) -> usize {
        let have = self.end - self.start;
        (have + self.want()).saturating_sub(self.buffer.len().max(self.read_bytes))
    }

    /// Takes the spare buffer, if the next read would need a new one of about its size.
    pub(crate) fn reuse(&mut self, spare: &Spare) {
        let (have, spare) = (self.end - self.start, &mut *spare.0.borrow_mut());
        let needed = have + self.want();
        if self.buffer.capacity() < needed && (needed..=2 * needed).contains(&spare.capacity()) {
            let mut buffer = std::mem::take(spare);
            buffer.resize(needed, 0);
            buffer[..have].copy_from_slice(&self.buffer[self.start..self.end]);
            (self.start, self.end, self.buffer) = (0, have, buffer);
            self.count();
        }
    }

    /// The space for the next read; never empty.
    pub(crate) fn room(&mut self) -> &mut [u8] {
        if self.start == self.end {
            (self.start, self.end) = (0, 0);
        }
        let (have, want) = (self.end - self.start, self.want());
        if self.buffer.len() - self.end < want {
            self.buffer.copy_within(self.start..self.end, 0);
            (self.start, self.end) = (0, have);
            if self.buffer.len() < have + want {
                // An eighth more, so that the buffer also serves a slightly longer frame.
                if self.buffer.capacity() < LARGE_BYTES_MIN && have + want > READ_BYTES {
                    self.buffer.reserve_exact((have + want) / 8 * 9 - self.buffer.len());
                }
                self.buffer.resize(have + want, 0);
                self.count();
            }
        }
        &mut self.buffer[self.end..]
    }

    /// The buffer, and where that space begins in it.
    pub(crate) fn lend(&mut self) -> (&mut Vec<u8>, usize) {
        self.room();
        (&mut self.buffer, self.end)
    }

    /// Records that `count` bytes were read into that space.
    pub(crate) fn filled(&mut self, count: usize) {
        self.end += count;
        assert!(self.end <= self.buffer.len());
    }

    /// The next whole frame, if it has arrived.
    pub(crate) fn take(&mut self) -> Result<Option<Frame>, InboxError> {
        let Some(head) = self.buffer[self.start..self.end].first_chunk::<LEN_BYTES>() else {
            return Ok(None);
        };
        let len = i32::from_be_bytes(*head);
        let bytes = usize::try_from(len).unwrap_or(0);
        if len < 0 || bytes < self.frame_bytes_min {
            return Err(InboxError::Length(len));
        }
        if bytes > self.frame_bytes_max {
            return Err(InboxError::TooLarge { len, max: self.frame_bytes_max });
        }
        let from = self.start + LEN_BYTES;
        if self.end - from < bytes {
            return Ok(None);
        }
        let fits = (READ_BYTES..=READ_BYTES_LARGE).contains(&(LEN_BYTES + bytes));
        self.read_bytes = if fits { READ_BYTES_LARGE } else { READ_BYTES };
        self.previous_bytes = bytes;
        let frame = if bytes >= LARGE_BYTES_MIN && self.end - from < 2 * bytes {
            // A large frame leaves with the buffer, without a copy. The start of the next one stays.
            let next = self.buffer[from + bytes..self.end].to_vec();
            (self.start, self.end) = (0, next.len());
            let mut buffer = std::mem::replace(&mut self.buffer, next);
            buffer.truncate(from + bytes);
            let held = self.hold(buffer.len());
            self.count();
            Frame::new(buffer, from, held)
        } else {
            let held = self.hold(bytes);
            let frame = self.buffer[from..from + bytes].to_vec();
            self.start = from + bytes;
            Frame::new(frame, 0, held)
        };
        if self.start == self.end && self.buffer.len() > 4 * READ_BYTES {
            self.buffer = Vec::new();
            (self.start, self.end) = (0, 0);
            self.count();
        }
        Ok(Some(frame))
    }

    fn hold(&self, bytes: usize) -> Option<Held> {
        self.account.as_ref().map(|(account, _)| account.hold(bytes))
    }

    /// Charges the buffer's current size.
    fn count(&mut self) {
        if let Some((_, held)) = &mut self.account {
            held.resize(self.buffer.len().saturating_sub(READ_BYTES));
        }
    }

    /// The length that the frame being received claims, if that has arrived and is allowed.
    pub(crate) fn claimed(&self) -> Option<usize> {
        let head = self.buffer[self.start..self.end].first_chunk::<LEN_BYTES>()?;
        usize::try_from(i32::from_be_bytes(*head)).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn feed(inbox: &mut Inbox, mut bytes: &[u8], step: usize) -> Vec<Vec<u8>> {
        let mut frames = Vec::new();
        while !bytes.is_empty() {
            let room = inbox.room();
            let count = step.min(room.len()).min(bytes.len());
            room[..count].copy_from_slice(&bytes[..count]);
            inbox.filled(count);
            bytes = &bytes[count..];
            while let Some(frame) = inbox.take().unwrap() {
                frames.push(frame.to_vec());
            }
        }
        frames
    }

    #[test]
    fn frames_come_out_as_they_went_in_however_they_are_cut() {
        let sizes = [8usize, 9, 20_000, 300_000, 8, 16 << 10, 70_000, 12];
        let frames: Vec<Vec<u8>> =
            sizes.iter().enumerate().map(|(i, &len)| vec![i as u8 + 1; len]).collect();
        let mut bytes = Vec::new();
        for frame in &frames {
            bytes.extend_from_slice(&(frame.len() as i32).to_be_bytes());
            bytes.extend_from_slice(frame);
        }
        for step in [1, 7, 4096, usize::MAX] {
            let mut inbox = Inbox::new(1 << 20);
            assert_eq!(feed(&mut inbox, &bytes, step), frames, "step {step}");
            assert!(inbox.is_empty());
        }
    }

    #[test]
    fn large_frames_in_a_row_stay_where_they_were_received() {
        for len in [15_000, 17_000, 300_000] {
            let frame = [(len as i32).to_be_bytes().as_slice(), &vec![1; len]].concat();
            let (stream, mut inbox) = (frame.repeat(6), Inbox::new(1 << 20));
            let (first, mut rest) = stream.split_at(frame.len() + LEN_BYTES);
            feed(&mut inbox, first, usize::MAX);
            while !rest.is_empty() {
                let received_at = inbox.room().as_ptr();
                let count = std::io::Read::read(&mut rest, inbox.room()).unwrap();
                inbox.filled(count);
                let taken = inbox.take().unwrap().expect("one read for each");
                assert_eq!((taken.as_ptr(), taken.len()), (received_at, len));
            }
        }
    }

    #[test]
    fn frames_of_similar_sizes_are_received_into_one_buffer() {
        let (mut inbox, spare, mut places) = (Inbox::new(1 << 20), Spare::default(), Vec::new());
        for (fill, len) in [(1, 40_000), (2, 41_000), (3, 30_000), (4, 44_000), (5, 40_000)] {
            let sent = [(len as i32).to_be_bytes().as_slice(), &vec![fill; len]].concat();
            let mut rest = &*sent;
            while !rest.is_empty() {
                inbox.reuse(&spare);
                let count = std::io::Read::read(&mut rest, inbox.room()).unwrap();
                inbox.filled(count);
            }
            let frame = inbox.take().unwrap().expect("it has arrived");
            assert_eq!(&*frame, &sent[LEN_BYTES..]);
            places.push(frame.as_ptr());
            spare.keep(frame);
            assert!(spare.0.borrow().capacity() > len);
        }
        // The first buffer grew with its frame, and has no room for a longer one.
        assert!(places[1..].iter().all(|place| *place == places[1]));
    }

    #[test]
    fn a_length_that_lies_allocates_nothing() {
        for (len, expected) in [
            (i32::MAX, InboxError::TooLarge { len: i32::MAX, max: 1000 }),
            (1001, InboxError::TooLarge { len: 1001, max: 1000 }),
            (-1, InboxError::Length(-1)),
            (0, InboxError::Length(0)),
        ] {
            let mut inbox = Inbox::new(1000);
            let room = inbox.room();
            room[..4].copy_from_slice(&len.to_be_bytes());
            inbox.filled(4);
            assert_eq!(inbox.take().err(), Some(expected));
        }
        let mut inbox = Inbox::new(100 << 20);
        inbox.room()[..4].copy_from_slice(&(100i32 << 20).to_be_bytes());
        inbox.filled(4);
        assert!(inbox.take().unwrap().is_none());
        assert!(inbox.room().len() <= GROW_BYTES_MAX && inbox.buffer.capacity() <= GROW_BYTES_MAX);
    }

    #[test]
    fn a_slow_sender_of_a_large_frame_gets_one_room() {
        let mut inbox = Inbox::new(100 << 20);
        let frame = [(90i32 << 20).to_be_bytes().as_slice(), &[1; READ_BYTES - 5]].concat();
        for byte in frame {
            inbox.room()[0] = byte;
            inbox.filled(1);
            assert!(inbox.take().unwrap().is_none());
            assert!(inbox.buffer.capacity() <= READ_BYTES, "{}", inbox.buffer.capacity());
        }
        assert!(!inbox.room().is_empty());
    }

    #[test]
    fn memory_counts_while_a_frame_arrives_and_until_it_is_dropped() {
        let account =
            crate::transport::budget::Budget::new(0).account(crate::limits::Tenant::BROKER);
        let mut inbox = Inbox::counted(1 << 20, &account);
        let len = 500_000;
        let frame = [(len as i32).to_be_bytes().as_slice(), &vec![1; len]].concat();
        let mut taken = None;
        for part in frame.chunks(READ_BYTES) {
            let mut part = part;
            while !part.is_empty() {
                let (before, growth) = (account.held(), inbox.growth());
                let room = inbox.room();
                let count = room.len().min(part.len());
                room[..count].copy_from_slice(&part[..count]);
                assert_eq!(account.held(), before + growth);
                inbox.filled(count);
                part = &part[count..];
            }
            taken = inbox.take().unwrap();
        }
        let taken = taken.expect("it has arrived");
        assert_eq!(account.held(), LEN_BYTES + len, "the frame, and nothing else");
        drop(taken);
        assert_eq!(account.held(), 0);
    }

    #[test]
    fn other_protocols_are_named() {
        let http = InboxError::TooLarge { len: i32::from_be_bytes(*b"GET "), max: 1 };
        assert!(http.to_string().contains("HTTP"));
    }
}
