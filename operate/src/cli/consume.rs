//! `ringbolt consume`: prints records. Only with `--group` or `--share-group` it joins a group, and changes its offsets.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal as _};
use std::os::fd::AsFd as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use indicatif::ProgressBar;
use net::process::stop::StopSignals;
use net::wire::ErrorCode;
use nix::poll::{PollFd, PollFlags, poll};

use super::decoding::{SchemaFlags, Schemas};
use super::output::{self, Format};
use super::{Connection, Outcome, records, topic};
use crate::admin::{
    Admin, Error, FetchOptions, GroupMember, OffsetSpec, Record, ShareMember, TopicPartition, only,
};
use crate::units;

/// How long a leader waits for records after a round without any.
const IDLE_WAIT: Duration = Duration::from_millis(100);

/// Most records that a member of a share group holds at a time.
const SHARE_RECORDS_MAX: usize = 500;
/// Without `--follow`, such a member stops when its leaders have had nothing for this long.
const SHARE_IDLE_MAX: Duration = Duration::from_secs(1);

/// The time between two commits of a member of a consumer group.
const COMMIT_EVERY: Duration = Duration::from_millis(500);

type Offsets = BTreeMap<TopicPartition, i64>;

/// How far a reader has come.
#[derive(Default)]
struct Cursor {
    /// In each partition the offset behind the printed records, and the one to stop at.
    next: Offsets,
    ends: Offsets,
    /// The records that it may still print.
    left: usize,
    /// Since when its fetches fail.
    failing: Option<Instant>,
}

impl Cursor {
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
    /// Begin at the committed offsets of this group, and leave them as they are
    #[arg(long, group = "start", value_name = "GROUP")]
    at_group: Option<String>,
    /// Join this consumer group, and commit what is printed; --offset and --since count where it has no offset
    #[arg(short, long, value_name = "GROUP", conflicts_with_all = ["partition", "at_group", "share_group"])]
    group: Option<String>,
    /// Join this share group, and accept each record once it is printed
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
        let admin = &mut self.connection.admin()?;
        if let Some(group) = &self.share_group {
            let topic = topic::find(admin, &self.topic)?;
            let mut member = ShareMember::join(admin, group, &topic.name)?;
            let outcome = self.share(admin, &mut member);
            member.leave(admin);
            return outcome;
        }
        let ids = topic::select(&topic::find(admin, &self.topic)?, &self.partition)?;
        let cursor = &mut Cursor { left: self.count.unwrap_or(usize::MAX), ..Cursor::default() };
        if let Some(group) = &self.group {
            let mut member = GroupMember::new(group, &self.topic);
            let outcome = self.in_group(admin, (group, &mut member), cursor);
            member.leave(admin);
            return outcome;
        }
        (cursor.next, cursor.ends) =
            output::progress("Asking for offsets", |_| self.range(admin, &ids))?;
        // A bar would mix with records that reach the terminal, also through a pipe.
        let out = std::fs::File::from(io::stdout().as_fd().try_clone_to_owned()?);
        if self.follow || !out.metadata()?.is_file() {
            return self.copy(admin, cursor, None, &ProgressBar::hidden());
        }
        output::progress("Consuming", |bar| {
            let offsets =
                cursor.open().into_iter().map(|(id, from)| (cursor.ends[&id] - from) as u64);
            bar.set_length(offsets.sum::<u64>().min(cursor.left as u64));
            self.copy(admin, cursor, None, bar)
        })
    }

    /// Prints the partitions that a member of a consumer group gets. A signal lets it commit and leave first.
    fn in_group(
        &self,
        admin: &mut Admin,
        (group, member): (&str, &mut GroupMember),
        cursor: &mut Cursor,
    ) -> Outcome {
        let (signals, is_stopped) = (StopSignals::block()?, Arc::new(AtomicBool::new(false)));
        let stop = is_stopped.clone();
        std::thread::spawn(move || stop.store(signals.wait().is_ok(), Ordering::Relaxed));
        while cursor.left > 0 && !is_stopped.load(Ordering::Relaxed) && !is_output_closed()? {
            member.heartbeat(admin)?;
            let mut assigned = member.assignment();
            cursor.next.retain(|id, _| assigned.contains(id));
            assigned.retain(|id| !cursor.next.contains_key(id));
            if !assigned.is_empty() {
                let (next, ends) = self.range(admin, &assigned)?;
                cursor.next.extend(next);
                cursor.ends.extend(ends);
            } else if cursor.open().is_empty() {
                // During a rebalance it may get more.
                if !self.follow && member.is_joined() && admin.group(group)?.state == "Stable" {
                    break;
                }
                std::thread::sleep(IDLE_WAIT);
                continue;
            }
            let before = cursor.next.clone();
            let outcome = self.copy(
                admin,
                cursor,
                Some(Instant::now() + COMMIT_EVERY),
                &ProgressBar::hidden(),
            );
            // The start of a new partition is committed too: the next run must not begin at a later end.
            let moved = cursor
                .next
                .iter()
                .filter(|(id, next)| before[id] != **next || assigned.contains(id));
            let moved = Vec::from_iter(moved.map(|(id, next)| (id.clone(), *next)));
            if !moved.is_empty() && !member.commit(admin, &moved)? {
                output::note(format!(
                    "{group} has gone on without this member: the last records may be delivered again."
                ));
            }
            outcome?;
        }
        Ok(())
    }

    fn range(&self, admin: &mut Admin, ids: &[TopicPartition]) -> Outcome<(Offsets, Offsets)> {
        let mut from =
            admin.all_offsets(ids, self.since.map_or(OffsetSpec::Earliest, OffsetSpec::Time))?;
        let mut ends = admin.all_offsets(
            ids,
            if self.read_uncommitted { OffsetSpec::Latest } else { OffsetSpec::Stable },
        )?;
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

    /// Prints records up to the cursor's ends, or `until` a time.
    fn copy(
        &self,
        admin: &mut Admin,
        cursor: &mut Cursor,
        until: Option<Instant>,
        bar: &ProgressBar,
    ) -> Outcome {
        let mut options = FetchOptions {
            bytes_max: 4 << 20,
            records_max: cursor.left,
            wait: Duration::ZERO,
            read_committed: !self.read_uncommitted,
        };
        loop {
            let (from, is_late) = (cursor.open(), until.is_some_and(|it| Instant::now() >= it));
            if from.is_empty() || cursor.left == 0 || is_late || is_output_closed()? {
                return Ok(());
            }
            options.records_max = cursor.left;
            let each = admin.fetch(&from, options);
            let mut failure = each.as_ref().err().cloned();
            options.wait = IDLE_WAIT;
            for (id, fetched) in each.into_iter().flatten() {
                let next = match fetched {
                    Ok(mut fetched) => {
                        fetched.records.retain(|record| record.offset < cursor.ends[&id]);
                        let next =
                            fetched.records.get(cursor.left).map_or(fetched.next, |it| it.offset);
                        fetched.records.truncate(cursor.left);
                        cursor.left -= fetched.records.len();
                        if !self.print(&id, fetched.records)? {
                            return Ok(());
                        }
                        next.min(cursor.ends[&id])
                    }
                    Err(error) if error.is_retriable() => {
                        failure = Some(error.of(&id));
                        continue;
                    }
                    Err(error) => skip_deleted(admin, &id, from[&id], error)?,
                };
                if let Some(before) = cursor.next.insert(id, next).filter(|before| *before < next) {
                    bar.inc((next - before) as u64);
                    options.wait = Duration::ZERO;
                }
            }
            cursor.failing = failure.as_ref().map(|_| cursor.failing.unwrap_or_else(Instant::now));
            match failure.zip(cursor.failing) {
                Some((error, since)) if since.elapsed() > admin.target().timeout => {
                    return Err(error.into());
                }
                Some(_) => std::thread::sleep(options.wait),
                None => {}
            }
        }
    }

    /// Prints the records that a member of a share group gets.
    fn share(&self, admin: &mut Admin, member: &mut ShareMember) -> Outcome {
        let mut left = self.count.unwrap_or(usize::MAX);
        // Since when, and for how many fetches, the member has had partitions and no records.
        let mut idle = (Instant::now(), 0);
        while left > 0 && !is_output_closed()? {
            let wait = if idle.1 < member.leaders() { Duration::ZERO } else { IDLE_WAIT };
            let deliveries = member.fetch(admin, left.min(SHARE_RECORDS_MAX), wait)?;
            idle = if deliveries.is_empty() && member.is_assigned() {
                (idle.0, idle.1 + 1)
            } else {
                (Instant::now(), 0)
            };
            if !self.follow && idle.1 > 2 * member.leaders() && idle.0.elapsed() > SHARE_IDLE_MAX {
                break;
            }
            for delivery in deliveries {
                let count = delivery.records.len().min(left);
                let is_read = self.print(&delivery.id, delivery.records[..count].to_vec())?;
                left = if is_read { left - count } else { 0 };
                if let Err(error) =
                    member.acknowledge(admin, &delivery, if is_read { count } else { 0 })
                {
                    output::note(format!(
                        "{}: printed records may be delivered again: {error}.",
                        delivery.id
                    ));
                }
            }
        }
        Ok(())
    }

    /// Returns whether the output still has a reader.
    fn print(&self, id: &TopicPartition, records: Vec<Record>) -> Outcome<bool> {
        let mut out = Vec::new();
        for record in records {
            match (&self.schemas, self.connection.format) {
                (None, Format::Json) => {
                    serde_json::to_writer(&mut out, &records::Json::of(id, record))?
                }
                (Some(schemas), Format::Json) => out.extend(schemas.json(id, record)?.bytes()),
                (None, Format::Table) => records::render(&self.template, id, &record, &mut out)?,
                (Some(schemas), Format::Table) => {
                    records::render(&self.template, id, &schemas.replace(id, record)?, &mut out)?;
                }
            }
            out.extend((self.connection.format == Format::Json).then_some(b'\n'));
        }
        if io::stdout().is_terminal() {
            let steers = |it: char| it.is_control() && !it.is_ascii_whitespace();
            out = String::from_utf8_lossy(&out).replace(steers, "\u{fffd}").into();
        }
        output::write(&out)
    }
}

/// A pipe without a reader reports an error, also while nothing is written.
fn is_output_closed() -> Outcome<bool> {
    Ok(poll(&mut [PollFd::new(io::stdout().as_fd(), PollFlags::empty())], 0u8)? > 0)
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
