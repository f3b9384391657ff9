//! The codecs, used only where the broker must look inside a batch: streaming decompression with a
//! small window and a cap on the output, and compression for batches that are built here.
//!
//! A batch of `n` bytes can cost a window of 32 KiB here, plus the codec's own memory: gzip 32 KiB;
//! lz4 at most two blocks of 4 MiB; zstd the frame's window, at most 128 MiB
//! ([`ZSTD_WINDOW_LOG_MAX`], Kafka's own limit), of which only the output is ever touched; snappy
//! one whole chunk, at most 22 × `n`, because its format refers back without a limit (franz-go does
//! so over whole batches). The cap also applies to all of them.

use std::cmp::Ordering;
use std::io::{self, Read, Write};

use super::Codec;
use super::records::{RecordFault, Source};
use super::reused::{Window, ZstdReader};

/// How records are compressed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Compression {
    /// With which codec.
    pub codec: Codec,
    /// Compression level, on the codec's own scale; `None`: its default. lz4 has levels only with the feature `lz4-levels`.
    pub level: Option<i32>,
}

impl Compression {
    /// The most bytes of records that it compresses within a few milliseconds, whatever they are.
    pub fn in_turn_bytes_max(self) -> u64 {
        match (self.codec, self.level) {
            (Codec::None | Codec::Snappy, _) | (Codec::Lz4, None) => 256 << 10,
            (Codec::Zstd, None | Some(..=zstd::DEFAULT_COMPRESSION_LEVEL)) => 128 << 10,
            _ => 16 << 10,
        }
    }
}

impl From<Codec> for Compression {
    fn from(codec: Codec) -> Compression {
        Compression { codec, level: None }
    }
}

/// Bytes that are decompressed at a time.
pub(super) const WINDOW_BYTES: usize = 32 * 1024;
/// Largest zstd window, as a power of two: 128 MiB, as zstd and Kafka have it by default.
pub const ZSTD_WINDOW_LOG_MAX: u32 = 27;
/// A zstd frame that is written here states its size above so many bytes. Otherwise librdkafka triples its buffer until the
/// records fit, and gives up above `receive.message.max.bytes` (100,000,000).
const UNSIZED_BYTES_MAX: u64 = 33_000_000;
/// Highest zstd level that a broker uses, whatever a topic asks for. Above it a megabyte costs up
/// to two seconds, in which the shard does nothing else.
pub(super) const ZSTD_LEVEL_MAX: i32 = 9;
/// The same for gzip: at level 9, crafted records of two letters take forty seconds.
pub(super) const GZIP_LEVEL_MAX: u32 = 6;
/// The same with lz4.
#[cfg(feature = "lz4-levels")]
pub(super) const LZ4_LEVEL_MAX: u32 = 9;

/// Decompresses as a [`Source`], never more than a window at a time, up to a cap.
pub(super) struct Inflate<'a> {
    decoder: Decoder<'a>,
    window: Window,
    /// The bytes of `window` that were decompressed and not taken yet.
    from: usize,
    to: usize,
    /// The bytes of the earlier windows.
    passed: u64,
    /// How many more bytes may come out.
    left: u64,
    /// See [`Inflate::copying_to`].
    copy: Option<&'a mut Vec<u8>>,
}

#[allow(clippy::large_enum_variant)] // one at a time, on the stack
enum Decoder<'a> {
    Gzip(flate2::bufread::GzDecoder<&'a [u8]>),
    /// The members after the first.
    MoreGzip(flate2::bufread::MultiGzDecoder<&'a [u8]>),
    Snappy(Snappy<'a>),
    Lz4(Box<lz4_flex::frame::FrameDecoder<&'a [u8]>>),
    Zstd(ZstdReader<'a>),
}

impl<'a> Inflate<'a> {
    /// Over the compressed `bytes`; `out_bytes_max` is the cap.
    pub(super) fn new(
        codec: Codec,
        bytes: &'a [u8],
        out_bytes_max: u64,
    ) -> Result<Inflate<'a>, RecordFault> {
        let decoder = match codec {
            Codec::None => unreachable!("uncompressed records are walked where they lie"),
            Codec::Gzip => Decoder::Gzip(flate2::bufread::GzDecoder::new(bytes)),
            Codec::Snappy => Decoder::Snappy(Snappy::new(bytes, out_bytes_max)),
            Codec::Lz4 => Decoder::Lz4(Box::new(lz4_flex::frame::FrameDecoder::new(bytes))),
            Codec::Zstd => Decoder::Zstd(ZstdReader::new(bytes).ok_or(RecordFault::Undecodable)?),
        };
        let window = Window::take();
        Ok(Inflate { decoder, window, from: 0, to: 0, passed: 0, left: out_bytes_max, copy: None })
    }

    /// Also appends all that it decompresses to `copy`.
    pub(super) fn copying_to(self, copy: Option<&'a mut Vec<u8>>) -> Inflate<'a> {
        Inflate { copy, ..self }
    }

    /// How many more bytes may come out: none where there were more than allowed.
    pub(super) fn left(&self) -> u64 {
        self.left
    }

    /// Whether it has read past the first gzip member. librdkafka cannot, and stays at such a batch.
    pub(super) fn has_more_members(&self) -> bool {
        matches!(self.decoder, Decoder::MoreGzip(_))
    }

    /// Decompresses all that is left into `out`, which is emptied first.
    pub(super) fn read_all(&mut self, out: &mut Vec<u8>) -> Result<(), RecordFault> {
        out.clear();
        while self.from < self.to || self.fill()? {
            out.extend_from_slice(&self.window[self.from..self.to]);
            self.from = self.to;
        }
        Ok(())
    }

    /// Decompresses the next window; false at the end.
    #[inline(never)]
    fn fill(&mut self) -> Result<bool, RecordFault> {
        let read = match &mut self.decoder {
            Decoder::Gzip(decoder) => match decoder.read(&mut self.window) {
                Ok(0) if !decoder.get_ref().is_empty() => {
                    let rest = *decoder.get_ref();
                    self.decoder = Decoder::MoreGzip(flate2::bufread::MultiGzDecoder::new(rest));
                    return self.fill();
                }
                read => read,
            },
            Decoder::MoreGzip(decoder) => decoder.read(&mut self.window),
            Decoder::Snappy(decoder) => decoder.read(&mut self.window),
            Decoder::Lz4(decoder) => decoder.read(&mut self.window),
            Decoder::Zstd(decoder) => decoder.read(&mut self.window),
        };
        match read {
            Ok(count) => {
                let left = self.left.checked_sub(count as u64);
                self.left = left.unwrap_or(0);
                if left.is_none() {
                    return Err(RecordFault::Bomb);
                }
                if let Some(copy) = &mut self.copy {
                    copy.extend_from_slice(&self.window[..count]);
                }
                self.passed += self.to as u64;
                (self.from, self.to) = (0, count);
                Ok(count > 0)
            }
            Err(error) if error.kind() == io::ErrorKind::FileTooLarge => {
                self.left = 0;
                Err(RecordFault::Bomb)
            }
            Err(_) => Err(RecordFault::Undecodable),
        }
    }
}

/// A buffer that accepts little more than its limit. A further write is refused
/// ([`io::ErrorKind::FileTooLarge`]), which stops the compression.
pub(super) struct Limited<'a> {
    /// The memory.
    pub out: &'a mut Vec<u8>,
    /// The length above which writes are refused.
    pub bytes_max: usize,
}

impl Write for Limited<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.out.len() > self.bytes_max {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        self.out.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Compresses `bytes` and writes the result to `out`.
pub(super) fn deflate(
    how: impl Into<Compression>,
    bytes: &[u8],
    mut out: impl Write,
) -> io::Result<()> {
    let Compression { codec, level } = how.into();
    match codec {
        Codec::None => out.write_all(bytes)?,
        Codec::Gzip => {
            let level = level.and_then(|level| u32::try_from(level).ok());
            let level = level.map(|level| level.min(GZIP_LEVEL_MAX));
            let level = level.map_or_else(flate2::Compression::default, flate2::Compression::new);
            let mut encoder = flate2::write::GzEncoder::new(out, level);
            encoder.write_all(bytes)?;
            encoder.finish()?;
        }
        Codec::Snappy => deflate_snappy(bytes, &mut out)?,
        Codec::Lz4 => match level {
            #[cfg(feature = "lz4-levels")]
            Some(level) => deflate_lz4(level, bytes, out)?,
            _ => {
                let mut encoder = lz4_flex::frame::FrameEncoder::with_frame_info(lz4_frame(), out);
                encoder.write_all(bytes)?;
                encoder.finish().map_err(io::Error::other)?;
            }
        },
        Codec::Zstd => {
            let level = level.unwrap_or(zstd::DEFAULT_COMPRESSION_LEVEL).min(ZSTD_LEVEL_MAX);
            let mut encoder = zstd::stream::Encoder::new(out, level)?;
            // With the size, zstd clears tables of that size and not of its largest window.
            encoder.set_pledged_src_size(Some(bytes.len() as u64))?;
            encoder.include_contentsize(bytes.len() as u64 > UNSIZED_BYTES_MAX)?;
            encoder.write_all(bytes)?;
            encoder.finish()?;
        }
    }
    Ok(())
}

/// The same frame as [`lz4_frame`], by the C library: the other one has a single level.
#[cfg(feature = "lz4-levels")]
fn deflate_lz4(level: i32, bytes: &[u8], out: impl Write) -> io::Result<()> {
    let mut encoder = lz4::EncoderBuilder::new()
        .level((level.max(0) as u32).min(LZ4_LEVEL_MAX))
        .block_size(lz4::BlockSize::Max64KB)
        .block_mode(lz4::BlockMode::Independent)
        .checksum(lz4::ContentChecksum::NoChecksum)
        .build(out)?;
    encoder.write_all(bytes)?;
    encoder.finish().1
}

/// Independent blocks of 64 KiB without checksums, which is what Kafka's own reader requires at
/// most (`Lz4BlockInputStream`).
fn lz4_frame() -> lz4_flex::frame::FrameInfo {
    lz4_flex::frame::FrameInfo::new()
        .block_size(lz4_flex::frame::BlockSize::Max64KB)
        .block_mode(lz4_flex::frame::BlockMode::Independent)
}

/// In chunks of 32 KiB, as the Java client writes them; every client reads that.
fn deflate_snappy(bytes: &[u8], out: &mut impl Write) -> io::Result<()> {
    out.write_all(XERIAL_MAGIC)?;
    out.write_all(&[0, 0, 0, 1, 0, 0, 0, 1])?;
    let mut encoder = snap::raw::Encoder::new();
    for chunk in bytes.chunks(WINDOW_BYTES) {
        let chunk = encoder.compress_vec(chunk)?;
        out.write_all(&(chunk.len() as u32).to_be_bytes())?;
        out.write_all(&chunk)?;
    }
    Ok(())
}

impl Source for Inflate<'_> {
    #[inline]
    fn byte(&mut self) -> Result<u8, RecordFault> {
        if self.from == self.to && !self.fill()? {
            return Err(RecordFault::End);
        }
        let byte = self.window[self.from];
        self.from += 1;
        Ok(byte)
    }

    #[inline]
    fn skip(&mut self, count: usize) -> Result<(), RecordFault> {
        let mut left = count;
        loop {
            let here = left.min(self.to - self.from);
            self.from += here;
            left -= here;
            if left == 0 {
                return Ok(());
            }
            if !self.fill()? {
                return Err(RecordFault::End);
            }
        }
    }

    fn position(&self) -> u64 {
        self.passed + self.from as u64
    }

    fn at_end(&mut self) -> Result<bool, RecordFault> {
        Ok(self.from == self.to && !self.fill()?)
    }

    #[inline]
    fn buffered(&self) -> Option<&[u8]> {
        Some(&self.window[self.from..self.to])
    }
}

/// Why Kafka's clients cannot decode these compressed bytes, even if the decoders here can: Java's
/// `Lz4BlockInputStream` and `SnappyInputStream` support only part of their formats.
pub(super) fn foreign(codec: Codec, bytes: &[u8]) -> Option<&'static str> {
    match codec {
        Codec::Lz4 => lz4_fault(bytes).err(),
        Codec::Snappy => xerial_fault(bytes).err(),
        Codec::Zstd => zstd_fault(bytes).err(),
        Codec::None | Codec::Gzip => None,
    }
}

/// Why librdkafka may be unable to read these compressed bytes, which inflate to so many.
pub(super) fn size_fault(codec: Codec, bytes: &[u8], inflated: u64) -> Option<&'static str> {
    if codec != Codec::Zstd {
        return None;
    }
    let is_one_frame = zstd::zstd_safe::find_frame_compressed_size(bytes) == Ok(bytes.len());
    match zstd::zstd_safe::get_frame_content_size(bytes) {
        Ok(Some(stated)) if stated == inflated => None,
        Ok(Some(_)) | Err(_) if is_one_frame => Some("the frame states a wrong size"),
        _ => None,
    }
}

/// Refuses what only some of zstd's decoders read. Ringbolt and Java use the streaming decoder, and
/// librdkafka uses the stricter one for whole buffers. The decoder reports all other damage.
fn zstd_fault(all: &[u8]) -> Result<(), &'static str> {
    let mut bytes = all;
    while !bytes.is_empty() {
        if let [0x1e..=0x27, 0xb5, 0x2f, 0xfd, ..] = bytes {
            return Err("a frame has a format from before RFC 8878");
        }
        let len = zstd::zstd_safe::find_frame_compressed_size(bytes).unwrap_or(0);
        let Some(frame) = bytes.split_off(..len).filter(|_| len > 0) else { break };
        // Other frames are skippable.
        let [0x28, 0xb5, 0x2f, 0xfd, flags, rest @ ..] = frame else { continue };
        // RFC 8878 §3.1.1.1: the window's size, a dictionary's id, the content's size.
        let is_single_segment = usize::from(flags >> 5 & 1);
        let size_bytes = [is_single_segment, 2, 4, 8][usize::from(flags >> 6)];
        let header = 1 - is_single_segment + [0, 1, 2, 4][usize::from(flags & 3)] + size_bytes;
        // After an empty last block the streaming decoder does not compare the stated size.
        // `size_fault` does, if there is only this frame.
        let ends_empty = zstd_ends_empty(rest.get(header..).unwrap_or_default())?;
        if ends_empty && size_bytes > 0 && len < all.len() {
            return Err("one of several frames states its size, and ends with an empty block");
        }
    }
    Ok(())
}

/// Walks over the blocks of a frame (RFC 8878 §3.1.1.2), and tells whether the last one is empty.
fn zstd_ends_empty(mut blocks: &[u8]) -> Result<bool, &'static str> {
    const REPEATED: u32 = 1;
    const COMPRESSED: u32 = 2;
    while let Some(([low, middle, high], rest)) = blocks.split_first_chunk() {
        let header = u32::from_le_bytes([*low, *middle, *high, 0]);
        let (is_last, kind, size) = (header & 1 == 1, header >> 1 & 3, (header >> 3) as usize);
        if kind == COMPRESSED && size == 0 {
            return Err("a compressed block is empty");
        }
        if is_last {
            return Ok(size == 0);
        }
        blocks = rest.get(if kind == REPEATED { 1 } else { size }..).unwrap_or_default();
    }
    Ok(false)
}

/// Walks over the blocks of the one frame that `bytes` must be.
fn lz4_fault(bytes: &[u8]) -> Result<(), &'static str> {
    const CUT: &str = "the frame is cut short";
    let (magic, rest) = bytes.split_first_chunk::<4>().ok_or(CUT)?;
    if *magic != [0x04, 0x22, 0x4d, 0x18] {
        return Err("it is no lz4 frame");
    }
    let [flags, descriptor] = *rest.first_chunk().ok_or(CUT)?;
    let block_bytes_max = 1 << (8 + 2 * (descriptor >> 4 & 7));
    let has = |bit: u8| flags & 1 << bit != 0;
    let (content_checksum, content_size, block_checksum, independent) =
        (has(2), has(3), has(4), has(5));
    if !independent {
        return Err("its blocks are linked");
    }
    // Flags, block size, content size, checksum of these.
    let mut rest = rest.get(3 + 8 * usize::from(content_size)..).ok_or(CUT)?;
    loop {
        let (size, blocks) = rest.split_first_chunk::<4>().ok_or(CUT)?;
        let size = u32::from_le_bytes(*size);
        let (len, compressed) = ((size & 0x7fff_ffff) as usize, size >> 31 == 0);
        if size == 0 {
            return match blocks.len().cmp(&(4 * usize::from(content_checksum))) {
                Ordering::Less => Err(CUT),
                Ordering::Equal => Ok(()),
                Ordering::Greater => Err("bytes follow the frame"),
            };
        }
        // A compressed block begins with a token. Readers disagree on whether an empty block is the end.
        if len <= usize::from(compressed) {
            return Err("a block is empty");
        }
        rest = blocks.get(len + 4 * usize::from(block_checksum)..).ok_or(CUT)?;
        if compressed && lz4_ends_well(&blocks[..len], block_bytes_max) != Some(true) {
            return Err("a block is damaged, or has a match too near its end");
        }
    }
}

/// Whether a block keeps the "end of block conditions" of the lz4 block format, as far as liblz4 relies
/// on them: five literals follow the last match, which begins 12 bytes or more below `bytes_max`.
/// `lz4_flex` checks neither. `None`: the block is cut short.
fn lz4_ends_well(block: &[u8], bytes_max: usize) -> Option<bool> {
    let length = |at: &mut usize, nibble: u8| {
        // The processor cannot foresee which lengths take a second byte, and a wrong guess costs more than a sequence.
        let next = block.get(*at).copied().unwrap_or(0);
        let mut byte = std::hint::select_unpredictable(nibble == 15, next, 0);
        let mut length = usize::from(nibble) + usize::from(byte);
        *at += usize::from(nibble == 15);
        while byte == u8::MAX {
            byte = *block.get(*at)?;
            (length, *at) = (length + usize::from(byte), *at + 1);
        }
        Some(length)
    };
    let (mut at, mut inflated, mut last_match) = (0, 0, None);
    loop {
        let token = *block.get(at)?;
        at += 1;
        let literals = length(&mut at, token >> 4)?;
        if at + literals == block.len() {
            return Some(last_match.is_none_or(|at| literals >= 5 && at + 12 <= bytes_max));
        }
        // Two bytes of distance follow the literals, and a match has at least four bytes.
        at += literals + 2;
        last_match = Some(inflated + literals);
        inflated += literals + 4 + length(&mut at, token & 15)?;
    }
}

fn xerial_fault(bytes: &[u8]) -> Result<(), &'static str> {
    let Some(rest) = bytes.strip_prefix(XERIAL_MAGIC) else { return Ok(()) };
    let Some((version, mut rest)) = rest.split_first_chunk::<4>() else { return Ok(()) };
    if i32::from_be_bytes(*version) < 1 {
        return Err("its version is older than 1");
    }
    rest = rest.get(4..).unwrap_or_default();
    while let Some((size, chunks)) = rest.split_first_chunk::<4>() {
        let size = u32::from_be_bytes(*size) as usize;
        if size == 0 {
            return Err("a chunk is empty");
        }
        rest = chunks.get(size..).unwrap_or_default();
    }
    Ok(())
}

/// The start of a stream of the xerial library (Java, librdkafka's reader, sarama): magic, then
/// version and lowest compatible version, both `int32`.
const XERIAL_MAGIC: &[u8; 8] = b"\x82SNAPPY\0";
const XERIAL_HEADER_BYTES: usize = 16;
/// A snappy copy element of 3 bytes makes 64: nothing can expand more.
const SNAPPY_RATIO_MAX: u64 = 22;

/// Snappy blocks one after the other: one raw block, or xerial's chunks.
struct Snappy<'a> {
    rest: &'a [u8],
    xerial: bool,
    block: Vec<u8>,
    read: usize,
    /// How many more bytes may come out.
    left: u64,
}

impl<'a> Snappy<'a> {
    fn new(bytes: &'a [u8], out_bytes_max: u64) -> Snappy<'a> {
        let xerial = bytes.len() >= XERIAL_HEADER_BYTES && bytes.starts_with(XERIAL_MAGIC);
        let rest = if xerial { &bytes[XERIAL_HEADER_BYTES..] } else { bytes };
        Snappy { rest, xerial, block: Vec::new(), read: 0, left: out_bytes_max }
    }

    /// Takes the next compressed block off `rest`.
    fn next_block(&mut self) -> io::Result<&'a [u8]> {
        if !self.xerial {
            return Ok(std::mem::take(&mut self.rest));
        }
        let Some((length, rest)) = self.rest.split_first_chunk::<4>() else {
            return Err(io::ErrorKind::UnexpectedEof.into());
        };
        let length = u32::from_be_bytes(*length) as usize;
        if length > rest.len() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let (block, rest) = rest.split_at(length);
        self.rest = rest;
        Ok(block)
    }

    fn refill(&mut self) -> io::Result<()> {
        let block = self.next_block()?;
        let length = snap::raw::decompress_len(block)? as u64;
        if length > block.len() as u64 * SNAPPY_RATIO_MAX {
            return Err(io::ErrorKind::InvalidData.into());
        }
        if length > self.left {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        self.left -= length;
        self.read = 0;
        self.block.resize(length as usize, 0);
        let wrote = snap::raw::Decoder::new().decompress(block, &mut self.block)?;
        self.block.truncate(wrote);
        Ok(())
    }
}

impl Read for Snappy<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        while self.read == self.block.len() {
            if self.rest.is_empty() {
                return Ok(0);
            }
            self.refill()?;
        }
        let count = (&self.block[self.read..]).read(into)?;
        self.read += count;
        Ok(count)
    }
}
