//! `perf share`: members of a share group accept the records of one partition, on this broker or on several side by side.
//!
//! Each member works as Java's client does in its implicit mode: one ShareFetch accepts the last records and acquires
//! the next. The backlog is written once, and each turn has a new group.

use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use client::admin::{Alter, Resource};
use wire::ErrorCode;
use wire::find_coordinator::GROUP;
use wire::produce::{ProduceRequest, ProduceResponse};
use wire::share_fetch::{
    AcknowledgementBatch, CLOSE_EPOCH, RequestPartition, RequestTopic, ShareAcknowledgeRequest,
    ShareFetchRequest,
};
use wire::share_group_heartbeat::ShareGroupHeartbeatRequest;

use crate::acks::system::{self, System, Wanted, Ways, warm_up};
use crate::connection::Client;
use crate::error::{PerfError, accepted};
use crate::latency::{Latencies, median};
use crate::produce::{Acks, first_error, produce_request};
use crate::report::{Report, progress};
use crate::schedule::shuffled;
use crate::template::{VALUE_BYTES_MIN, marked_batch};
use crate::topic::{self, Topic};
use crate::watch::Meter;
use crate::{coordinator, units};

/// Kafka's acknowledge type for an acceptance.
const ACCEPT: i8 = 1;
/// How long a fetch waits for records. It bounds the end of a turn.
const WAIT_MS: i32 = 20;
/// How long a new group may take to deliver its first record.
const START_MAX: Duration = Duration::from_secs(60);

/// Options of `perf share`.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// Systems to measure: ringbolt, ringbolt:NAME=VALUE, kafka, or NAME=COMMAND LINE with {port} and {data} in it
    #[arg(long, value_name = "SYSTEM,…", value_delimiter = ',', default_value = "ringbolt", value_parser = system::parse)]
    against: Vec<Wanted>,
    /// Members of the group
    #[arg(long, value_name = "N,…", value_delimiter = ',', default_value = "1,32", value_parser = clap::value_parser!(u16).range(1..=200))]
    members: Vec<u16>,
    /// Value bytes of a record (at least 28)
    #[arg(long, default_value = "100", value_parser = units::parse_size)]
    size: usize,
    /// Records of a batch in the log
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u16).range(1..))]
    batch: u16,
    /// Records that a member asks for at a time: max.poll.records
    #[arg(long, value_name = "N", default_value_t = 500, value_parser = clap::value_parser!(u16).range(1..))]
    max_records: u16,
    /// Bytes that a member asks for at a time: fetch.max.bytes
    #[arg(long, default_value = "50m", value_parser = units::parse_size)]
    max_bytes: usize,
    /// Bytes of the backlog. A turn ends early when its group has finished it
    #[arg(long, default_value = "512m", value_parser = units::parse_size)]
    backlog: usize,
    /// Do not sync acknowledgements, as Kafka does not
    #[arg(long)]
    unsynced: bool,
    /// Measure without warming up first
    #[arg(long)]
    cold: bool,
    /// How often everything is measured
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,
    /// Seconds of each turn
    #[arg(long, default_value = "1", value_parser = units::parse_seconds)]
    seconds: Duration,
    #[command(flatten)]
    ways: Ways,
}

/// A system with its backlog.
struct Subject {
    system: System,
    topic: Topic,
    records: u64,
    max_bytes: i32,
    /// Counts its groups.
    groups: AtomicU64,
}

/// The results of one turn.
struct Turn {
    per_second: f64,
    /// The broker's CPU time for a record, in nanoseconds.
    cpu_nanos: Option<f64>,
    /// The times of the requests that had acceptances.
    acceptances: Latencies,
}

/// Runs the command.
pub fn run(args: &Args) -> Result<(), PerfError> {
    if args.size < VALUE_BYTES_MIN {
        return Err(PerfError::Usage("--size is at least 28".into()));
    }
    let subjects = args.against.iter().map(|wanted| Subject::start(args, wanted));
    let subjects = subjects.collect::<Result<Vec<_>, _>>()?;
    let pids = Vec::from_iter(subjects.iter().flat_map(|it| it.system.pids()).copied());
    let report = Report::begin(&subjects[0].system.directory(), &pids);
    let cases = Vec::from_iter(
        args.members.iter().flat_map(|&members| subjects.iter().map(move |it| (it, members))),
    );
    let progress = progress(usize::from(args.rounds) * cases.len());
    for (subject, members) in cases.iter().filter(|_| !args.cold) {
        progress.set_message(format!("{}: warming up", subject.system.name));
        warm_up(|| subject.turn(args, *members).map(|turn| turn.per_second))?;
    }
    let (mut turns, mut random) = (Vec::from_iter(cases.iter().map(|_| Vec::new())), 1);
    for _ in 0..args.rounds {
        for case in shuffled((0..cases.len()).collect(), &mut random) {
            let (subject, members) = cases[case];
            turns[case].push(subject.turn(args, members)?);
            progress.inc(1);
        }
    }
    progress.finish_and_clear();
    let rows = cases.iter().zip(&turns).map(|((subject, members), turns): (_, &Vec<Turn>)| {
        let mut all = Latencies::new();
        turns.iter().for_each(|turn| all.merge(&turn.acceptances));
        let cpu: Option<Vec<f64>> = turns.iter().map(|turn| turn.cpu_nanos).collect();
        vec![
            subject.system.name.clone(),
            members.to_string(),
            units::count(median(&Vec::from_iter(turns.iter().map(|turn| turn.per_second)))),
            cpu.map_or("-".into(), |all| format!("{} ns", units::three_digits(median(&all)))),
            units::time(all.percentile(50.0)),
            units::time(all.percentile(99.0)),
            subject.system.peak_resident_bytes().map_or("-".into(), units::size),
        ]
    });
    let header =
        ["system", "members", "accepted/s", "CPU/record", "acceptance p50", "p99", "peak RSS"];
    report.table("Share group on one partition, medians of the turns", &header, rows.collect());
    let synced = if args.unsynced {
        "Neither Ringbolt nor Kafka syncs"
    } else {
        "Ringbolt syncs, and Kafka does not sync,"
    };
    report.note(&format!("{synced} an acceptance before it is confirmed."));
    report.end();
    Ok(())
}

impl Subject {
    fn start(args: &Args, wanted: &Wanted) -> Result<Subject, PerfError> {
        let system = System::start(wanted, &args.ways, 1)?;
        let mut client = system.connect()?;
        let topic = topic::create(&mut client, "perf-share", 1, &[])?;
        let batch = marked_batch(args.batch.into(), args.size, 1);
        let (batches, version) = (
            args.backlog.div_ceil(batch.len()).max(1),
            topic.version_of::<ProduceRequest<'_>>(&client, 12)?,
        );
        for _ in 0..batches {
            let response: ProduceResponse<'_> =
                client.call_in(&produce_request(&topic, 0, Acks::Leader, &batch), version)?;
            first_error(&response)?;
        }
        coordinator::find(&mut client, GROUP, "perf-share")?;
        if args.unsynced {
            let (offsets, never) =
                (Resource::Topic("__consumer_offsets".into()), i64::MAX.to_string());
            system.admin().alter_configs(&offsets, &[("flush.messages", Alter::Set(&never))])?;
        }
        Ok(Subject {
            system,
            topic,
            records: batches as u64 * u64::from(args.batch),
            max_bytes: i32::try_from(args.max_bytes).unwrap_or(i32::MAX),
            groups: AtomicU64::new(0),
        })
    }

    /// Lets a new group work through the backlog. Fails if a record is delivered twice or passed over.
    fn turn(&self, args: &Args, members: u16) -> Result<Turn, PerfError> {
        let group = format!("perf-share-{}", self.groups.fetch_add(1, Ordering::Relaxed));
        let from_start = [("share.auto.offset.reset", Alter::Set("earliest"))];
        self.system.admin().alter_configs(&Resource::Group(group.clone()), &from_start)?;
        let join = |number| Member::join(self, &group, number);
        let mut members = (0..members).map(join).collect::<Result<Vec<_>, _>>()?;
        let deadline = Instant::now() + START_MAX;
        while members[0].held.is_empty() {
            members[0].fetch(args.max_records.into())?;
            if Instant::now() > deadline {
                return Err(PerfError::Wrong(format!("{group} gets no records")));
            }
        }
        let (done, mut meter, begun) =
            (AtomicU64::new(0), Meter::begin(self.system.pids()), Instant::now());
        let work = |member: &mut Member<'_>| {
            let mut last = begun;
            while begun.elapsed() < args.seconds && done.load(Ordering::Relaxed) < self.records {
                let count = member.fetch(args.max_records.into())?;
                done.fetch_add(count, Ordering::Relaxed);
                last = if count > 0 { Instant::now() } else { last };
            }
            Ok::<_, PerfError>(last)
        };
        let ends = thread::scope(|scope| {
            let threads =
                Vec::from_iter(members.iter_mut().map(|member| scope.spawn(|| work(member))));
            threads
                .into_iter()
                .map(|thread| thread.join().expect("no member panics"))
                .collect::<Result<Vec<_>, _>>()
        })?;
        let (cpu, took) = (meter.read().cpu, ends.into_iter().max().unwrap_or(begun) - begun);
        let (mut ranges, mut acceptances) = (Vec::new(), Latencies::new());
        for member in members {
            ranges.extend(member.accepted.iter().chain(&member.held).cloned());
            acceptances.merge(&member.acceptances);
            member.leave()?;
        }
        ranges.sort_by_key(|range| range.start);
        if let Some(pair) = ranges.windows(2).find(|pair| pair[0].end != pair[1].start) {
            return Err(PerfError::Wrong(format!(
                "{group} has got {:?}, and then {:?}",
                pair[0], pair[1]
            )));
        }
        let done = done.into_inner().max(1) as f64;
        let cpu_nanos = cpu.map(|cpu| cpu.as_nanos() as f64 / done);
        Ok(Turn { per_second: done / took.as_secs_f64().max(1e-9), cpu_nanos, acceptances })
    }
}

struct Member<'a> {
    client: Client,
    topic: &'a Topic,
    group: &'a str,
    id: String,
    session_epoch: i32,
    max_bytes: i32,
    held: Vec<Range<i64>>,
    accepted: Vec<Range<i64>>,
    acceptances: Latencies,
}

impl<'a> Member<'a> {
    /// Joins the group, and opens a session. A turn is too short for another heartbeat. Only the first member waits
    /// for its assignment, which shows that the group is ready: brokers do not check it.
    fn join(subject: &'a Subject, group: &'a str, number: u16) -> Result<Member<'a>, PerfError> {
        let (held, accepted, id) = (Vec::new(), Vec::new(), format!("member-{number}"));
        let (client, topic) = (subject.system.connect()?, &subject.topic);
        let mut member = Member {
            client,
            topic,
            group,
            id,
            session_epoch: 0,
            max_bytes: subject.max_bytes,
            held,
            accepted,
            acceptances: Latencies::new(),
        };
        let mut epoch = 0;
        coordinator::insist("joining the share group", &mut 0, || {
            let (error, is_assigned) = member.heartbeat(&mut epoch)?;
            let is_waiting = error.is_none() && number == 0 && !is_assigned;
            Ok((if is_waiting { ErrorCode::CoordinatorLoadInProgress } else { error }, ()))
        })?;
        member.fetch(0)?;
        Ok(member)
    }

    fn heartbeat(&mut self, epoch: &mut i32) -> Result<(ErrorCode, bool), PerfError> {
        let response = self.client.call(&ShareGroupHeartbeatRequest {
            group_id: self.group,
            member_id: &self.id,
            member_epoch: *epoch,
            rack_id: None,
            subscribed_topic_names: Some(vec![&*self.topic.name].into()),
        })?;
        *epoch = response.member_epoch;
        Ok((
            response.error_code,
            response.assignment.is_some_and(|it| !it.topic_partitions.is_empty()),
        ))
    }

    /// Accepts the records that it holds, and acquires the next. Returns how many it has accepted.
    fn fetch(&mut self, max_records: i32) -> Result<u64, PerfError> {
        let batches = self.held.iter().map(|range| AcknowledgementBatch {
            first_offset: range.start,
            last_offset: range.end - 1,
            acknowledge_types: (&[ACCEPT]).into(),
        });
        let partitions = vec![RequestPartition {
            partition_index: 0,
            acknowledgement_batches: batches.collect(),
        }];
        let request = ShareFetchRequest {
            group_id: Some(self.group),
            member_id: Some(&self.id),
            share_session_epoch: self.session_epoch,
            max_wait_ms: WAIT_MS.min(max_records),
            min_bytes: 1,
            max_bytes: self.max_bytes,
            max_records,
            batch_size: max_records,
            topics: vec![RequestTopic { topic_id: self.topic.id, partitions: partitions.into() }]
                .into(),
            ..Default::default()
        };
        let sent = Instant::now();
        let response = self.client.call(&request)?;
        accepted("fetching", response.error_code)?;
        self.session_epoch += 1;
        let count: i64 = self.held.iter().map(|range| range.end - range.start).sum();
        if count > 0 {
            self.acceptances.record(sent.elapsed().as_nanos() as u64);
        }
        self.accepted.append(&mut self.held);
        if let Some(partition) =
            response.responses.first().and_then(|topic| topic.partitions.first())
        {
            accepted("accepting", partition.acknowledge_error_code)?;
            if !partition.error_code.is_retriable() {
                accepted("acquiring", partition.error_code)?;
            }
            self.held.extend(
                partition.acquired_records.iter().map(|it| it.first_offset..it.last_offset + 1),
            );
        }
        Ok(count as u64)
    }

    fn leave(mut self) -> Result<(), PerfError> {
        let (group_id, member_id) = (Some(self.group), Some(&*self.id));
        let close = ShareAcknowledgeRequest {
            group_id,
            member_id,
            share_session_epoch: CLOSE_EPOCH,
            ..Default::default()
        };
        accepted("closing the share session", self.client.call(&close)?.error_code)?;
        accepted("leaving the share group", self.heartbeat(&mut -1)?.0)
    }
}
