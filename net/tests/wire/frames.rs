//! Makes valid message bodies from a [`Shape`], with an encoder of its own: nothing here calls the
//! codec under test, so a frame that both codecs agree on was not made by either.

use engine::env::sim::{Random, Stream};
use wire::{Shape, Version};

/// The test values of a seed.
pub fn seeded(seed: u64) -> Random {
    Random::new(seed, Stream::Workload, 0)
}

/// An index or a length below `bound`.
pub fn below(random: &Random, bound: usize) -> usize {
    random.below(bound as u64) as usize
}

fn uvarint(mut value: usize, out: &mut Vec<u8>) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

fn length(len: Option<usize>, bytes: usize, version: Version, out: &mut Vec<u8>) {
    if version.flexible {
        uvarint(len.map_or(0, |len| len + 1), out);
    } else {
        let len = len.map_or(-1, |len| len as i64);
        out.extend_from_slice(&len.to_be_bytes()[8 - bytes..]);
    }
}

/// Words that mean something to a broker.
const WORDS: [&str; 16] = [
    "",
    "t",
    "u",
    "g",
    "1",
    "-1",
    "all",
    "range",
    "uniform",
    "consumer",
    "compact",
    "cleanup.policy",
    "retention.ms",
    "consumer.session.timeout.ms",
    "metadata.version",
    "__consumer_offsets",
];

fn text(random: &Random) -> String {
    if random.chance(1, 2) {
        return WORDS[below(random, WORDS.len())].to_owned();
    }
    let len = if random.chance(1, 20) { 120 + below(random, 20) } else { below(random, 9) };
    (0..len).map(|_| b"abcdefghijklmnopqrstuvwxyz-0123456789"[below(random, 37)] as char).collect()
}

fn null(shape: &Shape, version: Version, out: &mut Vec<u8>) {
    match shape {
        Shape::String => length(None, 2, version, out),
        Shape::Bytes | Shape::Records | Shape::Array { .. } => length(None, 4, version, out),
        Shape::Struct { .. } => out.push(0xff),
        other => panic!("Kafka has no nullable {other:?}"),
    }
}

/// Appends a random value of this form.
pub fn body(shape: &Shape, version: Version, random: &Random, out: &mut Vec<u8>) {
    field(shape, version, true, random, out);
}

fn field(shape: &Shape, version: Version, nullable: bool, random: &Random, out: &mut Vec<u8>) {
    match shape {
        Shape::Bool => out.push(below(random, 2) as u8),
        Shape::Int { bytes } => {
            let value = if random.chance(1, 3) { below(random, 5) as u64 } else { random.next() };
            out.extend_from_slice(&value.to_be_bytes()[8 - bytes..]);
        }
        Shape::ErrorCode => {
            out.extend_from_slice(&(below(random, 135) as i16 - 1).to_be_bytes());
        }
        Shape::Uuid if random.chance(1, 3) => out.extend_from_slice(&[0; 16]),
        Shape::Uuid => {
            out.extend_from_slice(&random.next().to_be_bytes());
            out.extend_from_slice(&random.next().to_be_bytes());
        }
        Shape::String => {
            let text = text(random);
            length(Some(text.len()), 2, version, out);
            out.extend_from_slice(text.as_bytes());
        }
        Shape::Bytes | Shape::Records => {
            let len = below(random, 200);
            length(Some(len), 4, version, out);
            // No punctuation, because debug output is compared, too.
            out.extend((0..len).map(|_| random.next() as u8 & 0x1f));
        }
        Shape::Nullable { of } if nullable && random.chance(1, 4) => null(of, version, out),
        Shape::Nullable { of } => {
            if matches!(of, Shape::Struct { .. }) {
                out.push(1);
            }
            field(of, version, false, random, out);
        }
        Shape::Array { of } => {
            let len = below(random, 4);
            length(Some(len), 4, version, out);
            for _ in 0..len {
                field(of, version, false, random, out);
            }
        }
        Shape::Struct { fields, .. } => {
            let existing = || fields.iter().filter(|field| (field.exists)(version.number));
            for f in existing().filter(|f| f.tag.is_none()) {
                field(f.shape, version, (f.nullable)(version.number), random, out);
            }
            if version.flexible {
                let mut tags = 0;
                let mut section = Vec::new();
                for f in existing() {
                    let Some(tag) = f.tag else { continue };
                    if random.chance(1, 2) {
                        continue;
                    }
                    let mut value = Vec::new();
                    field(f.shape, version, (f.nullable)(version.number), random, &mut value);
                    // We leave out a default. The other codec does not know that of a private field.
                    let empty = [u8::from(matches!(f.shape, Shape::Array { .. } | Shape::String))];
                    if tag >= 10_000 && (value == [0; 16] || value == empty) {
                        continue;
                    }
                    uvarint(tag as usize, &mut section);
                    uvarint(value.len(), &mut section);
                    section.extend(value);
                    tags += 1;
                }
                uvarint(tags, out);
                out.extend(section);
            }
        }
    }
}
