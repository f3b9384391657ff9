//! `ringbolt consume`: prints records. Only with `--group` or `--share-group` it joins a group, and changes its offsets.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::{self, IsTerminal as _};
use std::os::fd::AsFd as _;
use std::time::{Duration, Instant};

use client::admin::{Admin, Error, FetchOptions, OffsetSpec, Record, TopicPartition, only};
use config::units;
use indicatif::ProgressBar;
use wire::ErrorCode;

use super::decoding::{SchemaFlags, Schemas};
use super::output::{self, Format};
use super::{Connection, Outcome, topic};

mod group;
mod membership;
mod share;
mod sink;

use sink::Sink;

/// How long a leader waits for records after a round without any.
const IDLE_WAIT: Duration = Duration::from_millis(100);

type Offsets = BTreeMap<TopicPartition, i64>;

/// The offset at which a partition goes on behind a printed record.
struct Position {
    partition: i32,
    next: i64,
}

/// How far a reader has come.
#[derive(Default)]
struct Cursor {
    /// In each partition the offset behind the printed records, and the one to stop at.
    next: Offsets,
    ends: Offsets,
    /// The records that it may still print.
    left: usize,
    /// How long its next fetch may wait for records.
    wait: Duration,
    /// Since when its fetches fail.
    failing: Option<Instant>,
}

impl Cursor {
    /// A cursor without partitions, for up to `count` records.
    fn new(count: Option<usize>) -> Cursor {
        Cursor { left: count.unwrap_or(usize::MAX), ..Cursor::default() }
    }

    /// The partitions that have more, with their next offsets.
    fn open(&self) -> Offsets {
        self.next
            .iter()
            .filter(|(id, next)| **next < self.ends[id])
            .map(|(id, next)| (id.clone(), *next))
            .collect()
    }
}

#[derive(clap::Args, Debug)]
#[command(after_help = format!(r"{}

Examples:
  ringbolt consume hits -o -10 --follow
  ringbolt consume hits --since '2h ago' -f '%d %p@%o %k: %s\n'
  ringbolt consume hits --since 2026-12-25T08:00 --until 2026-12-25T09:00 --key alice
  ringbolt consume hits -p 3 --at-group billing -n 1 --format json
  ringbolt consume hits --group billing --follow
  ringbolt consume orders --schema-registry http://localhost:8081
  ringbolt consume jobs --share-group workers --follow", records::PLACEHOLDERS))]
pub(super) struct Line {
    /// The topic
    topic: String,
    /// Read these partitions only
    #[arg(short, long, value_name = "N", value_delimiter = ',')]
    partition: Vec<i32>,
    /// Begin at `beginning` (the default), `end`, an offset, or -N: N before each partition's end
    #[arg(short, long, group = "start", allow_negative_numbers = true, value_parser = start)]
    offset: Option<Start>,
    /// Begin at the beginning, which is the default; Kafka's tool has this flag
    #[arg(long, group = "start")]
    from_beginning: bool,
    /// Begin at a time: 2026-12-25T08:30 (UTC unless it has a zone), or "2h ago"
    #[arg(long, group = "start", value_name = "TIME", allow_hyphen_values = true, value_parser = topic::time)]
    since: Option<i64>,
    /// Print only the records whose timestamps are before a time
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, value_parser = topic::time)]
    #[arg(conflicts_with_all = ["group", "share_group", "follow"])]
    until: Option<i64>,
    /// Print only the records with this key, as it is stored or as it is decoded
    #[arg(short, long, conflicts_with_all = ["group", "share_group"])]
    key: Option<OsString>,
    /// Begin at the committed offsets of this group, and leave them as they are
    #[arg(long, group = "start", value_name = "GROUP")]
    at_group: Option<String>,
    /// Join this consumer group, and commit what the output's reader has taken; --offset and --since count where it has no offset
    #[arg(short, long, value_name = "GROUP", conflicts_with_all = ["partition", "at_group", "share_group"])]
    group: Option<String>,
    /// Join this share group, and accept each record once the output's reader has taken it
    #[arg(long, group = "start", value_name = "GROUP", conflicts_with_all = ["partition", "read_uncommitted"])]
    share_group: Option<String>,
    /// Stop after this many records
    #[arg(short = 'n', short_alias = 'c', long, value_name = "N")]
    count: Option<usize>,
    /// Wait for new records, instead of stopping at the present end
    #[arg(short = 'F', long)]
    follow: bool,
    /// Print each record like this
    #[arg(short = 'f', long, default_value = r"%s\n", conflicts_with = "format", value_parser = records::template)]
    template: String,
    /// Also print the records of aborted and open transactions
    #[arg(long)]
    read_uncommitted: bool,
    #[command(flatten)]
    decoding: SchemaFlags,
    #[command(flatten)]
    connection: Connection,
    #[arg(skip)]
    schemas: Option<Box<Schemas>>,
    #[arg(skip = io::stdout().is_terminal())]
    is_on_terminal: bool,
}

#[derive(Clone, Copy, Debug)]
enum Start {
    At(i64),
    BeforeEnd(i64),
}

fn start(text: &str) -> Result<Start, &'static str> {
    match (text, text.parse::<i64>()) {
        ("beginning" | "earliest", _) => Ok(Start::BeforeEnd(i64::MAX)),
        ("end" | "latest", _) => Ok(Start::BeforeEnd(0)),
        (_, Ok(back)) if text.starts_with('-') => Ok(Start::BeforeEnd(back.saturating_neg())),
        (_, offset) => offset.map(Start::At).map_err(|_| "expected beginning, end, or a number"),
    }
}

impl Line {
    pub(super) fn run(mut self) -> Outcome {
        self.schemas = self.decoding.open(&self.connection)?.map(Box::new);
        self.consume()?;
        self.schemas.as_deref().map_or(Ok(()), Schemas::finish)
    }

    fn consume(&self) -> Outcome {
        if self.since.zip(self.until).is_some_and(|(since, until)| until <= since) {
            return Err("--until must be later than --since".into());
        }
        let admin = &mut self.connection.admin()?;
        let ids = topic::select(&topic::find(admin, &self.topic)?, &self.partition)?;
        if self.count == Some(0) {
            return Ok(());
        } else if let Some(group) = &self.share_group {
            return share::consume(self, admin, group);
        } else if let Some(group) = &self.group {
            return group::consume(self, admin, group);
        }
        let cursor = &mut Cursor::new(self.count);
        (cursor.next, cursor.ends) =
            output::progress("Asking for offsets", |_| self.range(admin, &ids))?;
        // A bar would mix with records that reach the terminal, also through a pipe.
        let out = std::fs::File::from(io::stdout().as_fd().try_clone_to_owned()?);
        if self.follow || !out.metadata()?.is_file() {
            return self.copy(admin, cursor, &ProgressBar::hidden());
        }
        output::progress("Consuming", |bar| {
            let offsets =
                cursor.open().into_iter().map(|(id, from)| (cursor.ends[&id] - from) as u64);
            bar.set_length(offsets.sum::<u64>().min(cursor.left as u64));
            self.copy(admin, cursor, bar)
        })
    }

    fn range(&self, admin: &mut Admin, ids: &[TopicPartition]) -> Outcome<(Offsets, Offsets)> {
        let mut from =
            admin.all_offsets(ids, self.since.map_or(OffsetSpec::Earliest, OffsetSpec::Time))?;
        // Asked first, so that a record that arrives in between does not look held back.
        let latest = match self.follow || self.read_uncommitted {
            true => Offsets::new(),
            false => admin.all_offsets(ids, OffsetSpec::Latest)?,
        };
        let mut ends = admin.all_offsets(
            ids,
            if self.read_uncommitted { OffsetSpec::Latest } else { OffsetSpec::Stable },
        )?;
        if let Some((id, end)) =
            latest.iter().find(|(id, end)| ends.get(id).is_some_and(|it| it < end))
        {
            let advice = match self.until {
                Some(_) => "Ask again when it has ended, or add",
                None => "Add --follow to wait for it, or",
            };
            output::note(format!(
                "An open transaction holds back {id} from offset {} to {}. {advice} --read-uncommitted.",
                ends[id],
                end - 1
            ));
        }
        let mut committed = Offsets::new();
        if let Some(group) = self.at_group.as_ref().or(self.group.as_ref()) {
            committed = admin.retry(|admin| only(admin.committed(std::slice::from_ref(group))?))?;
            if self.group.is_none() && !ids.iter().any(|id| committed.contains_key(id)) {
                return Err(format!(
                    "{group} has no offset there: see `ringbolt group describe {group}`"
                )
                .into());
            }
        }
        if self.since.is_some() {
            // A committed offset counts even if it is before that time.
            let resumed =
                Vec::from_iter(ids.iter().filter(|id| committed.contains_key(id)).cloned());
            from.extend(admin.all_offsets(&resumed, OffsetSpec::Earliest)?);
        }
        for ((id, from), end) in from.iter_mut().zip(ends.values_mut()) {
            match committed.get(id).copied().map(Start::At).or(self.offset) {
                Some(Start::At(offset)) => {
                    *from = offset.min(*end).max(*from);
                    if *from != offset {
                        output::note(format!("{id} has no offset {offset}; beginning at {from}."));
                    }
                }
                Some(Start::BeforeEnd(back)) => *from = end.saturating_sub(back).max(*from),
                None => {}
            }
            if self.follow {
                *end = i64::MAX;
            }
        }
        Ok((from, ends))
    }

    /// Prints records up to the cursor's ends.
    fn copy(&self, admin: &mut Admin, cursor: &mut Cursor, bar: &ProgressBar) -> Outcome {
        let mut sink = Sink::unwatched();
        while !cursor.open().is_empty() && cursor.left > 0 && !sink.is_closed() {
            let passed = self.fetch(admin, cursor, &mut sink);
            sink.flush(Duration::ZERO)?;
            sink.taken().for_each(drop);
            bar.inc(passed?);
        }
        Ok(())
    }

    /// Fetches once from each open partition, and prints the records. Returns the offsets that it has passed.
    fn fetch(
        &self,
        admin: &mut Admin,
        cursor: &mut Cursor,
        sink: &mut Sink<Position>,
    ) -> Outcome<u64> {
        let options = FetchOptions {
            bytes_max: 4 << 20,
            records_max: if self.key.is_some() || self.until.is_some() {
                usize::MAX
            } else {
                cursor.left
            },
            wait: cursor.wait,
            read_committed: !self.read_uncommitted,
        };
        let (from, mut passed) = (cursor.open(), 0);
        let each = admin.fetch(&from, options);
        let mut failure = each.as_ref().err().cloned();
        for (id, fetched) in each.into_iter().flatten() {
            let position = |next| Position { partition: id.partition, next };
            let next = match fetched {
                Ok(mut fetched) => {
                    fetched.records.retain(|record| record.offset < cursor.ends[&id]);
                    fetched.records = self.matching(&id, fetched.records)?;
                    let next =
                        fetched.records.get(cursor.left).map_or(fetched.next, |it| it.offset);
                    fetched.records.truncate(cursor.left);
                    cursor.left -= fetched.records.len();
                    for record in fetched.records {
                        let offset = record.offset;
                        sink.push(|out| self.render(&id, record, out))
                            .inspect_err(|_| sink.mark(position(offset)))?;
                        if sink.is_watched() {
                            sink.mark(position(offset + 1));
                        }
                    }
                    next.min(cursor.ends[&id])
                }
                Err(error) if error.is_retriable() => {
                    failure = Some(error.of(&id));
                    continue;
                }
                Err(error) => skip_deleted(admin, &id, from[&id], error)?,
            };
            if next > from[&id] {
                passed += next.abs_diff(from[&id]);
                // Markers and aborted records may follow the last printed one.
                sink.mark(position(next));
                sink.flush(Duration::ZERO)?;
                cursor.next.insert(id, next);
            }
        }
        cursor.wait = if passed > 0 { Duration::ZERO } else { IDLE_WAIT };
        cursor.failing = failure.as_ref().map(|_| cursor.failing.unwrap_or_else(Instant::now));
        match failure.zip(cursor.failing) {
            Some((error, since)) if since.elapsed() > admin.target().timeout => {
                return Err(error.into());
            }
            Some(_) => std::thread::sleep(cursor.wait),
            None => {}
        }
        Ok(passed)
    }

    /// The records that `--until` and `--key` let through. Producers choose the times and the partitions, so a match may
    /// be anywhere. A span of time has no record from before its beginning, either.
    fn matching(&self, id: &TopicPartition, mut records: Vec<Record>) -> Outcome<Vec<Record>> {
        if let Some(until) = self.until {
            records.retain(|it| (self.since.unwrap_or(i64::MIN)..until).contains(&it.timestamp));
        }
        let Some(key) = self.key.as_ref().map(|it| it.as_encoded_bytes()) else {
            return Ok(records);
        };
        let mut matching = Vec::new();
        for record in records {
            let is_decoded = |schemas: &Schemas| schemas.has_key(id, &record, key);
            if record.key.as_deref() == Some(key)
                || self.schemas.as_deref().map_or(Ok(false), is_decoded)?
            {
                matching.push(record);
            }
        }
        Ok(matching)
    }

    /// Appends a record to `out`.
    fn render(&self, id: &TopicPartition, record: Record, out: &mut Vec<u8>) -> Outcome {
        let start = out.len();
        match (&self.schemas, self.connection.format) {
            (None, Format::Json) => records::Json::of(id, record).write(out)?,
            (Some(schemas), Format::Json) => out.extend(schemas.json(id, record)?.bytes()),
            (None, Format::Table) => records::render(&self.template, id, &record, out)?,
            (Some(schemas), Format::Table) => {
                records::render(&self.template, id, &schemas.replace(id, record)?, out)?;
            }
        }
        out.extend((self.connection.format == Format::Json).then_some(b'\n'));
        if self.is_on_terminal {
            let steers = |it: char| it.is_control() && !it.is_ascii_whitespace();
            let text = String::from_utf8_lossy(&out[start..]).replace(steers, "\u{fffd}");
            out.truncate(start);
            out.extend(text.bytes());
        }
        Ok(())
    }
}

/// The log start offset if retention has overtaken the reader, or else `error`.
fn skip_deleted(admin: &mut Admin, id: &TopicPartition, from: i64, error: Error) -> Outcome<i64> {
    if error.code() == Some(ErrorCode::OffsetOutOfRange) {
        let start = only(admin.offsets(std::slice::from_ref(id), OffsetSpec::Earliest)?)?;
        if start > from {
            output::note(format!(
                "{id}: skipped {}, deleted meanwhile.",
                units::plural(start - from, "offset")
            ));
            return Ok(start);
        }
    }
    Err(error.of(id).into())
}
