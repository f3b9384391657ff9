//! A message ready to be sent: its own bytes, and the positions at which record bytes belong.
//! Record bytes are sent from where they are (shared blocks, disk reads), without a copy.

use std::time::Duration;

use engine::env::{Piece, Region};

use super::ErrorCode;
use super::header::{read_response_header, write_request_header, write_response_header};
use super::message::{Message, Request, Version};
use super::reader::{DecodeError, DecodeErrorKind, Reader};
use super::writer::{Cut, Measure, Sink, Writer};

/// Bytes of the length in front of every frame.
pub const FRAME_LEN_BYTES: usize = 4;

/// Longest response, in bytes. Every API has its own, much lower limits. A longer response is not
/// written, and the client loses its connection ([`Encoded::is_too_large`]).
pub const RESPONSE_BYTES_MAX: usize = 256 << 20;

/// A frame: 4-byte length, header, body; only records that are elsewhere are missing.
#[derive(Clone, Debug)]
pub struct Encoded {
    bytes: Vec<u8>,
    cuts: Vec<Cut>,
    /// Length of the whole frame, records and the 4-byte length included.
    len: usize,
    /// The position of `throttle_time_ms` in `bytes`.
    throttle_at: Option<usize>,
    error: ErrorCode,
}

/// A piece of an [`Encoded`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Part<'e> {
    /// Bytes of the frame itself; never empty.
    Bytes(&'e [u8]),
    /// The record bytes that the sender has under this number.
    Records {
        /// The number, as given in [`super::Records::Elsewhere`].
        slot: u32,
        /// Their length in bytes.
        len: usize,
    },
}

/// The header in front of a body.
enum Head<'h> {
    Request {
        client_id: Option<&'h str>,
    },
    /// With the most bytes that it may take of memory.
    Response(usize),
}

impl Encoded {
    fn new<'a, M: Message<'a>>(
        message: &M,
        version: i16,
        correlation_id: i32,
        head: &Head<'_>,
    ) -> Encoded {
        let version = M::version(version).expect("the caller chose a version that is spoken");
        let mut measure = Measure { total: FRAME_LEN_BYTES, ..Measure::default() };
        write(message, version, correlation_id, head, &mut measure);
        if let Head::Response(memory_max) = *head
            && (measure.total > RESPONSE_BYTES_MAX
                || measure.total - measure.elsewhere > memory_max)
        {
            return Encoded {
                bytes: Vec::new(),
                cuts: Vec::new(),
                len: measure.total,
                throttle_at: None,
                error: measure.error,
            };
        }
        let len = i32::try_from(measure.total - FRAME_LEN_BYTES);
        let len = len.expect("limits keep every frame below 2 GiB");

        let mut writer = Writer::with_room(measure);
        writer.put(&len.to_be_bytes());
        write(message, version, correlation_id, head, &mut writer);
        let Writer { bytes, cuts, throttle_at } = writer;
        assert_eq!(bytes.len(), measure.total - measure.elsewhere, "measured what was written");
        Encoded { bytes, cuts, len: measure.total, throttle_at, error: measure.error }
    }

    /// A frame without a header: a SASL token after SaslHandshake version 0.
    pub fn bare(token: &[u8]) -> Encoded {
        let bytes = [&(token.len() as u32).to_be_bytes(), token].concat();
        Encoded {
            len: bytes.len(),
            bytes,
            cuts: Vec::new(),
            throttle_at: None,
            error: ErrorCode::None,
        }
    }

    /// Bytes of the whole frame, its 4-byte length and records elsewhere included.
    #[allow(clippy::len_without_is_empty)]
    pub const fn len(&self) -> usize {
        self.len
    }

    /// Whether this is a response longer than [`RESPONSE_BYTES_MAX`]. Such a response has no bytes.
    pub const fn is_too_large(&self) -> bool {
        self.len > 0 && self.bytes.is_empty()
    }

    /// The frame piece by piece.
    pub fn parts(&self) -> impl Iterator<Item = Part<'_>> {
        let ends = self.cuts.iter().map(|cut| cut.at).chain([self.bytes.len()]);
        let mut start = 0;
        let own =
            ends.map(move |end| Part::Bytes(&self.bytes[std::mem::replace(&mut start, end)..end]));
        let records = self.cuts.iter().map(|cut| Part::Records { slot: cut.slot, len: cut.len });
        let records = records.map(Some).chain([None]);
        own.zip(records)
            .flat_map(|(own, records)| [Some(own), records])
            .flatten()
            .filter(|part| *part != Part::Bytes(&[]))
    }

    /// The frame as one run of bytes; no records may be elsewhere.
    pub fn into_bytes(self) -> Vec<u8> {
        assert!(self.cuts.is_empty(), "records elsewhere need `with_records`");
        self.bytes
    }

    /// Joins the frame with the records that were announced as [`super::Records::Elsewhere`]:
    /// `records[slot]` are the slices of that slot, in order, in all exactly as long as announced.
    pub fn with_records(self, records: Vec<Vec<Piece>>) -> Outgoing {
        let mut pieces = Vec::with_capacity(self.cuts.len());
        for cut in &self.cuts {
            let slices = records.get(cut.slot as usize).map_or(&[][..], Vec::as_slice);
            let len: usize = slices.iter().map(Piece::size).sum();
            assert_eq!(len, cut.len, "slot {} is as long as announced", cut.slot);
            pieces.extend_from_slice(slices);
        }
        self.with_pieces(pieces)
    }

    /// The same for the pieces of all slots in one list, in the order in which the message announces them.
    pub fn with_pieces(self, mut pieces: Vec<Piece>) -> Outgoing {
        pieces.retain(|piece| piece.size() > 0);
        let mut sizes = pieces.iter().map(Piece::size);
        for cut in &self.cuts {
            let mut len = 0;
            while len < cut.len {
                len += sizes.next().expect("each slot has its pieces");
            }
            assert_eq!(len, cut.len, "slot {} is as long as announced", cut.slot);
        }
        Outgoing { encoded: self, pieces }
    }
}

fn write<'a, S: Sink>(
    message: &impl Message<'a>,
    version: Version,
    correlation_id: i32,
    head: &Head<'_>,
    sink: &mut S,
) {
    fn key<'a, M: Message<'a>>(_: &M) -> i16 {
        M::KEY
    }
    match *head {
        Head::Request { client_id } => {
            write_request_header(sink, key(message), version, correlation_id, client_id);
        }
        Head::Response(_) => write_response_header(sink, key(message), version, correlation_id),
    }
    message.write(sink, version);
}

/// A run of bytes of an [`Outgoing`].
#[derive(Clone, Copy, Debug)]
pub enum Run<'o> {
    /// In memory.
    Memory(&'o [u8]),
    /// In the page cache.
    File(&'o Region),
}

/// A frame together with its records: all that a connection needs to send it. The memory behind the
/// slices is released with the frame, when the last byte is written.
#[derive(Debug)]
pub struct Outgoing {
    encoded: Encoded,
    /// Those of all cuts, in order. None is empty.
    pieces: Vec<Piece>,
}

impl Outgoing {
    /// The first error in the message.
    pub fn error(&self) -> Option<ErrorCode> {
        Some(self.encoded.error).filter(|error| *error != ErrorCode::None)
    }

    /// Sets `throttle_time_ms`, if this version of the response has it.
    pub fn set_throttle_time(&mut self, time: Duration) {
        if let Some(at) = self.encoded.throttle_at {
            let millis = i32::try_from(time.as_millis()).unwrap_or(i32::MAX);
            self.encoded.bytes[at..at + 4].copy_from_slice(&millis.to_be_bytes());
        }
    }

    /// Bytes of the whole frame, its 4-byte length included.
    #[allow(clippy::len_without_is_empty)]
    pub const fn len(&self) -> usize {
        self.encoded.len
    }

    /// Whether it is longer than a response may be ([`Encoded::is_too_large`]).
    pub const fn is_too_large(&self) -> bool {
        self.encoded.is_too_large()
    }

    /// Everything to be sent, in order.
    pub fn runs(&self) -> impl Iterator<Item = Run<'_>> {
        let (bytes, mut cuts) = (&self.encoded.bytes, self.encoded.cuts.iter());
        let (mut pieces, mut sent, mut left) = (self.pieces.iter(), 0, 0);
        std::iter::from_fn(move || {
            while left == 0 {
                let cut = cuts.next();
                let end = cut.map_or(bytes.len(), |cut| cut.at);
                left = cut.map_or(0, |cut| cut.len);
                if sent < end {
                    return Some(Run::Memory(&bytes[std::mem::replace(&mut sent, end)..end]));
                }
                cut?;
            }
            let piece = pieces.next()?;
            left -= piece.size();
            Some(match piece {
                Piece::Memory(slice) => Run::Memory(slice),
                Piece::File(region) => Run::File(region),
            })
        })
    }

    /// At least the number of its runs.
    pub fn runs_max(&self) -> usize {
        1 + self.encoded.cuts.len() + self.pieces.len()
    }

    /// The runs that are in the page cache.
    pub fn regions(&self) -> impl Iterator<Item = &Region> {
        self.pieces.iter().filter_map(|piece| match piece {
            Piece::Memory(_) => None,
            Piece::File(region) => Some(region),
        })
    }
}

impl From<Encoded> for Outgoing {
    /// A frame that has no records elsewhere.
    fn from(encoded: Encoded) -> Self {
        assert!(encoded.cuts.is_empty(), "records elsewhere need `with_records`");
        Outgoing { encoded, pieces: Vec::new() }
    }
}

/// Encodes a request as a frame. `version` must be one that the message is declared for.
pub fn encode_request<'a>(
    request: &impl Request<'a>,
    version: i16,
    correlation_id: i32,
    client_id: Option<&str>,
) -> Encoded {
    Encoded::new(request, version, correlation_id, &Head::Request { client_id })
}

/// Encodes a response as a frame. `version` must be one that the message is declared for.
pub fn encode_response<'a>(
    response: &impl Message<'a>,
    version: i16,
    correlation_id: i32,
) -> Encoded {
    encode_response_within(response, version, correlation_id, RESPONSE_BYTES_MAX)
}

/// The same, but a response that would take more than `memory_max` bytes is [too large](Encoded::is_too_large).
pub fn encode_response_within<'a>(
    response: &impl Message<'a>,
    version: i16,
    correlation_id: i32,
    memory_max: usize,
) -> Encoded {
    Encoded::new(response, version, correlation_id, &Head::Response(memory_max))
}

/// Decodes a response frame (without its 4-byte length): the correlation id and the message.
pub fn decode_response<'a, M: Message<'a>>(
    frame: &'a [u8],
    version: i16,
) -> Result<(i32, M), DecodeError> {
    let mut reader = Reader::new(frame);
    let unsupported = reader.error(DecodeErrorKind::UnsupportedVersion);
    let version = M::version(version).ok_or(unsupported)?;
    let correlation_id = read_response_header(&mut reader, M::KEY, version)?;
    Ok((correlation_id, M::read(&mut reader, version)?))
}

#[cfg(test)]
mod tests {
    use super::super::fetch::{FetchResponse, ResponsePartition, ResponseTopic};
    use super::super::produce::{ProduceRequest, RequestPartition, RequestTopic};
    use super::super::{Array, Records};
    use super::*;

    fn fetched<'a>(records: [Option<Records<'a>>; 4]) -> FetchResponse<'a> {
        let partition = |records| ResponsePartition { records, ..Default::default() };
        let partitions = Array::from_iter(records.map(partition));
        let topics = vec![ResponseTopic { topic: "t".into(), partitions, ..Default::default() }];
        FetchResponse { topics: topics.into(), ..Default::default() }
    }

    fn piece(bytes: &[u8]) -> Piece {
        Piece::Memory(bytes.to_vec().into())
    }

    fn sent(outgoing: &Outgoing) -> Vec<u8> {
        let bytes = |run| if let Run::Memory(bytes) = run { bytes } else { panic!("a file") };
        outgoing.runs().flat_map(bytes).copied().collect()
    }

    #[test]
    fn records_that_are_elsewhere_make_the_same_frame() {
        let here = [Some(&b"first"[..]), None, Some(b""), Some(b"last, and longer")];
        for version in 4..=18 {
            let copied = fetched(here.map(|bytes| bytes.map(Records::Here)));
            let copied = copied.encode(version, 7).into_bytes();

            let mut slot = 0..;
            let announced = fetched(here.map(|bytes| {
                let slot = slot.next()?;
                bytes.map(|bytes| Records::Elsewhere { slot, len: bytes.len() })
            }));
            let encoded = announced.encode(version, 7);
            assert_eq!(encoded.len(), copied.len());
            assert_eq!(encoded.bytes.capacity(), encoded.bytes.len(), "allocated exactly");
            // Each slot as two slices, one of them empty at times.
            let slices = here.map(|bytes| {
                let (a, b) = bytes.unwrap_or_default().split_at(bytes.map_or(0, |b| b.len() / 3));
                vec![a, b]
            });
            let outgoing = encoded.with_records(
                slices.iter().map(|of| of.iter().map(|one| piece(one)).collect()).collect(),
            );
            assert_eq!(outgoing.len(), copied.len());
            assert_eq!(sent(&outgoing), copied);
        }
    }

    #[test]
    fn a_produce_request_is_sent_from_where_its_records_are() {
        let partitions =
            [RequestPartition { index: 3, records: Some(Records::Elsewhere { slot: 0, len: 4 }) }];
        let topics =
            [RequestTopic { name: "t", partitions: (&partitions).into(), ..Default::default() }];
        let request = ProduceRequest { topics: (&topics).into(), ..Default::default() };
        let outgoing = request.encode(9, 1, None).with_records(vec![vec![piece(b"data")]]);
        let frame = sent(&outgoing);
        let mut reader = Reader::new(&frame[FRAME_LEN_BYTES..]);
        super::super::RequestHeader::decode(&mut reader).expect("valid");
        let request = ProduceRequest::decode(&mut reader, 9).expect("valid");
        let partition = request.topics.first().and_then(|t| t.partitions.first()).expect("one");
        assert_eq!(partition.records, Some(Records::Here(b"data")));
    }

    #[test]
    #[should_panic(expected = "slot 0 is as long as announced")]
    fn records_of_another_length_than_announced_are_a_bug() {
        let response = fetched([Some(Records::Elsewhere { slot: 0, len: 5 }), None, None, None]);
        let _ = response.encode(12, 1).with_records(vec![vec![piece(b"four")]]);
    }

    #[test]
    fn an_answer_that_is_too_large_has_no_bytes() {
        let announced =
            |len| fetched([Some(Records::Elsewhere { slot: 0, len }), None, None, None]);
        let rest = announced(0).encode(4, 1).len();
        let largest = announced(RESPONSE_BYTES_MAX - rest).encode(4, 1);
        assert_eq!((largest.len(), largest.is_too_large()), (RESPONSE_BYTES_MAX, false));
        let larger = announced(RESPONSE_BYTES_MAX - rest + 1).encode(4, 1);
        assert_eq!((larger.len(), larger.is_too_large()), (RESPONSE_BYTES_MAX + 1, true));
        assert_eq!(larger.parts().count(), 0);
    }

    #[test]
    fn parts_alternate_and_name_their_slots() {
        let records = [9, 8].map(|slot| Some(Records::Elsewhere { slot, len: 1 }));
        let response = fetched([records[0], records[1], None, None]);
        let encoded = response.encode(4, 1);
        let slots: Vec<_> = encoded
            .parts()
            .filter_map(|part| match part {
                Part::Records { slot, .. } => Some(slot),
                Part::Bytes(_) => None,
            })
            .collect();
        assert_eq!(slots, [9, 8]);
        assert_eq!(encoded.parts().count(), 5);
    }
}
