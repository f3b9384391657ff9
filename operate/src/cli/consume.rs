//! `ringbolt consume`: prints records. Only with `--share-group` it joins a group, and changes its offsets.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal as _};
use std::os::fd::AsFd as _;
use std::time::{Duration, Instant};

use indicatif::ProgressBar;
use net::wire::ErrorCode;
use nix::poll::{PollFd, PollFlags, poll};

use super::output::{self, Format};
use super::{Connection, Outcome, records, topic};
use crate::admin::{
    Admin, Error, FetchOptions, OffsetSpec, Record, ShareMember, TopicPartition, only,
};
use crate::units;

/// How long a leader waits for records after a round without any.
const IDLE_WAIT: Duration = Duration::from_millis(100);

/// Most records that a member of a share group holds at a time.
const SHARE_RECORDS_MAX: usize = 500;
/// Without `--follow`, such a member stops when its leaders have had nothing for this long.
const SHARE_IDLE_MAX: Duration = Duration::from_secs(1);

type Offsets = BTreeMap<TopicPartition, i64>;

#[derive(clap::Args, Debug)]
#[command(after_help = format!(r"{}

Examples:
  ringbolt consume hits -o -10 --follow
  ringbolt consume hits --since '2h ago' -f '%d %p@%o %k: %s\n'
  ringbolt consume hits -p 3 --at-group billing -n 1 --format json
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
    /// Begin at a time: 2026-12-25T08:30 (UTC unless it has a zone), or "2h ago"
    #[arg(long, group = "start", value_name = "TIME", allow_hyphen_values = true, value_parser = topic::time)]
    since: Option<i64>,
    /// Begin at the committed offsets of this group, and leave them as they are
    #[arg(long, group = "start", value_name = "GROUP")]
    at_group: Option<String>,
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
    connection: Connection,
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
    pub(super) fn run(self) -> Outcome {
        let admin = &mut self.connection.admin()?;
        if let Some(group) = &self.share_group {
            let topic = topic::find(admin, &self.topic)?;
            let mut member = ShareMember::join(admin, group, &topic.name)?;
            let outcome = self.share(admin, &mut member);
            member.leave(admin);
            return outcome;
        }
        let (from, ends) = output::progress("Asking for offsets", |_| self.range(admin))?;
        // A bar would mix with records that reach the terminal, also through a pipe.
        let out = std::fs::File::from(io::stdout().as_fd().try_clone_to_owned()?);
        if self.follow || !out.metadata()?.is_file() {
            return self.copy(admin, from, &ends, &ProgressBar::hidden());
        }
        output::progress("Consuming", |bar| {
            let offsets = from.iter().map(|(id, from)| (ends[id] - from).max(0) as u64);
            bar.set_length(offsets.sum::<u64>().min(self.count.unwrap_or(usize::MAX) as u64));
            self.copy(admin, from, &ends, bar)
        })
    }

    fn range(&self, admin: &mut Admin) -> Outcome<(Offsets, Offsets)> {
        let ids = topic::select(&topic::find(admin, &self.topic)?, &self.partition)?;
        let mut from =
            admin.all_offsets(&ids, self.since.map_or(OffsetSpec::Earliest, OffsetSpec::Time))?;
        let mut ends = admin.all_offsets(
            &ids,
            if self.read_uncommitted { OffsetSpec::Latest } else { OffsetSpec::Stable },
        )?;
        let mut committed = Offsets::new();
        if let Some(group) = &self.at_group {
            committed = admin.retry(|admin| only(admin.committed(std::slice::from_ref(group))?))?;
            if !ids.iter().any(|id| committed.contains_key(id)) {
                return Err(format!(
                    "{group} has no offset there: see `ringbolt group describe {group}`"
                )
                .into());
            }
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

    fn copy(
        &self,
        admin: &mut Admin,
        mut from: Offsets,
        ends: &Offsets,
        bar: &ProgressBar,
    ) -> Outcome {
        let mut options = FetchOptions {
            bytes_max: 4 << 20,
            records_max: self.count.unwrap_or(usize::MAX),
            wait: Duration::ZERO,
            read_committed: !self.read_uncommitted,
        };
        let mut failing: Option<Instant> = None;
        loop {
            from.retain(|id, from| *from < ends[id]);
            if from.is_empty() || options.records_max == 0 || is_output_closed()? {
                return Ok(());
            }
            let each = admin.fetch(&from, options);
            let mut failure = each.as_ref().err().cloned();
            options.wait = IDLE_WAIT;
            for (id, fetched) in each.into_iter().flatten() {
                let next = match fetched {
                    Ok(mut fetched) => {
                        fetched.records.retain(|record| record.offset < ends[&id]);
                        fetched.records.truncate(options.records_max);
                        options.records_max -= fetched.records.len();
                        if !self.print(&id, fetched.records)? {
                            return Ok(());
                        }
                        fetched.next
                    }
                    Err(error) if error.is_retriable() => {
                        failure = Some(error.of(&id));
                        continue;
                    }
                    Err(error) => skip_deleted(admin, &id, from[&id], error)?,
                };
                if let Some(before) = from.insert(id, next).filter(|before| *before < next) {
                    bar.inc((next - before) as u64);
                    options.wait = Duration::ZERO;
                }
            }
            failing = failure.as_ref().map(|_| failing.unwrap_or_else(Instant::now));
            match failure.zip(failing) {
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
            if self.connection.format == Format::Json {
                serde_json::to_writer(&mut out, &records::Json::of(id, record))?;
                out.push(b'\n');
            } else {
                records::render(&self.template, id, &record, &mut out)?;
            }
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
