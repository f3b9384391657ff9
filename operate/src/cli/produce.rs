//! `ringbolt produce`: writes the lines of standard input to a topic.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::{self, BufRead as _, IsTerminal as _, Read as _};
use std::os::fd::AsFd as _;

use ::config::units;
use client::admin::{Expiry, Producer, Resource};
use engine::batch::{Codec, NewRecord};
use engine::time::Timestamp;
use nix::poll::{PollFd, PollFlags, poll};
use records::{Bytes, Input, unescape};
use serde_json::json;

use super::encoding::{Encoders, EncodingFlags};
use super::output::{self, Format};
use super::{Connection, Outcome, config, topic};

/// Longest line of input, in bytes.
const LINE_BYTES_MAX: usize = 64 << 20;
/// Kafka's default `batch.size`. It serves where the topic's limit may not be read.
const BATCH_BYTES: usize = 16 << 10;

#[derive(clap::Args, Debug)]
#[command(
    after_help = "Writes are idempotent, with acks=all. A key goes to the partition that Java's producer chooses.
A record that is older than the topic's retention.ms is refused, because it would be deleted at once.

Examples:
  seq 1000 | ringbolt produce hits
  echo 'alice:{\"age\":7}' | ringbolt produce users -K : -H source=shell
  echo '{\"id\":7}' | ringbolt produce orders --encode
  ringbolt consume old --format json | ringbolt produce new --from-json"
)]
pub(super) struct Line {
    /// The topic
    topic: String,
    /// Write to this partition only
    #[arg(short, long, value_name = "N")]
    partition: Option<i32>,
    /// The key of every record that has no other
    #[arg(short, long)]
    key: Option<String>,
    /// Split each line into key and value at the first TEXT, such as : or \t
    #[arg(short = 'K', long, value_name = "TEXT", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    key_separator: Option<String>,
    /// Add this header to every record
    #[arg(short = 'H', long, value_name = "NAME=VALUE", value_parser = config::pair)]
    header: Vec<(String, String)>,
    /// The codec of the batches
    #[arg(short = 'z', long, value_enum, default_value = "none", value_name = "CODEC")]
    compression: Compression,
    /// Write an empty value as null, which deletes its key from a compacted topic
    #[arg(short = 'Z', long)]
    tombstones: bool,
    /// Take key, value, headers, timestamp and partition from lines as `consume --format json` prints them
    #[arg(long, conflicts_with = "key_separator")]
    from_json: bool,
    /// Also write records that are older than the topic's retention.ms
    #[arg(long)]
    allow_expired: bool,
    #[command(flatten)]
    encoding: EncodingFlags,
    #[command(flatten)]
    connection: Connection,
    #[arg(skip)]
    encoders: Encoders,
    #[arg(skip)]
    expiry: Option<Expiry>,
    /// The number of the topic's partitions.
    #[arg(skip)]
    partitions: usize,
    /// The same for the topics that lines of JSON name; `None` if this cluster does not show one.
    #[arg(skip)]
    sources: RefCell<BTreeMap<String, Option<usize>>>,
}

/// In the order of [`Codec::ALL`].
#[derive(clap::ValueEnum, Clone, Copy, Debug)]
enum Compression {
    None,
    Gzip,
    Snappy,
    Lz4,
    Zstd,
}

impl Line {
    pub(super) fn run(mut self) -> Outcome {
        self.key_separator = self.key_separator.as_deref().map(unescape).transpose()?;
        let mut admin = self.connection.admin()?;
        let topic = topic::find(&mut admin, &self.topic)?;
        topic::select(&topic, self.partition.as_slice())?;
        self.partitions = topic.partitions.len();
        self.encoders = self.encoding.open(&self.topic, &self.connection)?;
        let configs = admin.configs(&Resource::Topic(self.topic.clone())).unwrap_or_default();
        let limit = config::value(&configs, "max.message.bytes").and_then(|it| it.parse().ok());
        self.expiry = (!self.allow_expired).then(|| admin.expiry(&self.topic));
        // A codec may make a batch larger.
        let batch_bytes = limit.map_or(BATCH_BYTES, |limit: usize| limit / 2);
        let mut producer =
            Producer::new(admin, &topic, Codec::ALL[self.compression as usize], batch_bytes)?;
        let outcome = if io::stdin().is_terminal() {
            output::note("Type one record per line. Ctrl-D ends.");
            self.copy(&mut producer, &indicatif::ProgressBar::hidden())
        } else {
            output::progress("Producing", |bar| self.copy(&mut producer, bar))
        };
        let records = producer.acknowledged;
        if self.connection.format == Format::Json {
            self.connection.show(&json!({ "topic": self.topic, "acknowledged": records }), "")?;
        } else if outcome.is_err() || io::stderr().is_terminal() {
            output::note(format!("The cluster acknowledged {}.", units::plural(records, "record")));
        }
        outcome
    }

    fn copy(&self, producer: &mut Producer, bar: &indicatif::ProgressBar) -> Outcome {
        let mut input = std::fs::File::from(io::stdin().as_fd().try_clone_to_owned()?);
        if let Some(file) = input.metadata().ok().filter(|it| it.is_file()) {
            bar.set_length(file.len());
        }
        let (mut chunk, mut line, mut number) = (vec![0; 64 << 10], Vec::new(), 1);
        loop {
            // Records do not wait for a slow writer, such as `tail -f`.
            if poll(&mut [PollFd::new(input.as_fd(), PollFlags::POLLIN)], 0u8)? == 0 {
                producer.flush()?;
            }
            bar.set_message(units::plural(producer.acknowledged, "record"));
            let read = input.read(&mut chunk)?;
            bar.inc(read as u64);
            let mut bytes = if read == 0 && !line.is_empty() { b"\n" } else { &chunk[..read] };
            while bytes.read_until(b'\n', &mut line)? > 0 {
                if line.len() > LINE_BYTES_MAX {
                    producer.flush()?;
                    return Err(format!(
                        "line {number} is longer than {}",
                        units::bytes(LINE_BYTES_MAX as u64)
                    )
                    .into());
                } else if let Some(whole) = line.strip_suffix(b"\n") {
                    self.send(producer, whole, number)?;
                    line.clear();
                    number += 1;
                }
            }
            if read == 0 {
                return Ok(producer.flush()?);
            }
        }
    }

    /// All lines before a wrong one are written.
    fn send(&self, producer: &mut Producer, mut line: &[u8], number: u64) -> Outcome {
        if number == 1 {
            if line.starts_with(b"\xff\xfe") || line.starts_with(b"\xfe\xff") {
                return Err(
                    "the input begins with the byte order mark of UTF-16: save it as UTF-8".into(),
                );
            }
            line = line.strip_prefix("\u{feff}".as_bytes()).unwrap_or(line);
        }
        line = line.strip_suffix(b"\r").unwrap_or(line);
        // Elsewhere it is a record with an empty value.
        let is_json = self.from_json || self.encoders.encodes_values() && !self.tombstones;
        if line.trim_ascii().is_empty()
            && (is_json || self.key_separator.is_some() && line.is_empty())
        {
            return Ok(());
        }
        let read = match self.from_json {
            true => Input::of_json(line),
            false => Input::of_text(line, self.key_separator.as_deref()),
        };
        let read = match read.and_then(|read| self.completed(read)) {
            Ok(read) => read,
            Err(why) => {
                producer.flush()?;
                return Err(format!("line {number} {why}").into());
            }
        };
        let now = units::now();
        let timestamp = read.timestamp.filter(|it| *it >= 0).unwrap_or(now);
        if let Some(Err(why)) = self.expiry.as_ref().map(|it| it.check(timestamp, now)) {
            producer.flush()?;
            return Err(format!(
                "line {number}: {why}\n  Raise the limit with `ringbolt config set --topic {} retention.ms=…` \
                 (-1 keeps all), or add --allow-expired.",
                self.topic
            )
            .into());
        }
        let own = read
            .headers
            .iter()
            .map(|(name, value)| (name.as_str(), value.as_ref().map(|it| &it.0[..])));
        let common =
            self.header.iter().map(|(name, value)| (name.as_str(), Some(value.as_bytes())));
        let record = NewRecord {
            timestamp: Timestamp(timestamp),
            key: read.key.as_ref().map(|it| &it.0[..]),
            value: read.value.as_ref().map(|it| &it.0[..]),
            headers: &Vec::from_iter(own.chain(common)),
        };
        Ok(producer.send(self.partition.or_else(|| self.source_partition(&read)), &record)?)
    }

    /// A record with all that the flags say about its key and its value.
    fn completed(&self, mut read: Input) -> Result<Input, String> {
        read.key = read.key.or_else(|| Some(Bytes(self.key.clone()?.into_bytes())));
        read.value.take_if(|it| self.tombstones && it.0.is_empty());
        self.encoders.apply(&mut read.key, &mut read.value).map(|()| read)
    }

    /// The partition that a line names. Its producer may have had another partitioner, and a key must stay with its later
    /// records. Where the source has another number of partitions, keys have to be spread anew.
    fn source_partition(&self, read: &Input) -> Option<i32> {
        let partition = read.partition.filter(|it| (0..self.partitions as i32).contains(it))?;
        let Some(name) = &read.topic else { return Some(partition) };
        let mut sources = self.sources.borrow_mut();
        if !sources.contains_key(name) {
            let topic = self.connection.admin().ok().and_then(|mut admin| admin.topic(name).ok());
            sources.insert(name.clone(), topic.map(|it| it.partitions.len()));
        }
        sources[name].is_none_or(|count| count == self.partitions).then_some(partition)
    }
}
