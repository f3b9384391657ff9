//! Load generation: connections that send on a schedule, and their results.
//!
//! A few threads each poll their share of the connections, so the generator's cost follows the
//! requests and not the connections. It sends what is due, whatever the responses do.
//!
//! A request that cannot go out in time, because this thread was late or the
//! socket was full, goes out as soon as it can and keeps the time at which it was due; its latency
//! counts from there. At [`Pace::Max`] there is no schedule: a connection keeps a fixed number of
//! requests in flight, which measures throughput, and latency only as what that queue costs.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use client::Answer;
use nix::errno::Errno;
use nix::poll::{PollFlags, ppoll};
use serde::{Deserialize, Serialize};

use crate::connection::{ANSWER_TIMEOUT, Client, failed_at, timed_out};
use crate::error::{PerfError, system};
use crate::latency::{Seconds, Timings};
use crate::machine;
use crate::schedule::Arrivals;
use crate::template::Mark;
use crate::watch::{Cost, Meter};
use channel::Channel;
use connection::Connection;

mod channel;
mod connection;

/// Raised when the generator's CPU time per request changes, which `perf compare` divides by.
pub const VERSION: u32 = 1;
/// Time for all threads to stand ready.
const START: Duration = Duration::from_millis(50);

/// When requests go out.
#[derive(Clone, Copy, Debug)]
pub enum Pace {
    /// On a schedule, this many per second over all connections.
    Open {
        /// Requests per second.
        per_second: f64,
        /// Their distribution in time.
        arrivals: Arrivals,
        /// For the distribution.
        seed: u64,
    },
    /// A fixed number in flight per connection, at least 1.
    Max {
        /// The number.
        in_flight: usize,
    },
}

/// The parameters of a run.
#[derive(Clone, Debug)]
pub struct Run {
    /// When requests go out.
    pub pace: Pace,
    /// Time at the beginning that does not count.
    pub warm_up: Duration,
    /// Time that counts.
    pub time: Duration,
    /// Whether requests are answered (acks=0 is not).
    pub answered: bool,
    /// How long after its end a schedule's late requests are still sent; `None`: until all are.
    pub catch_up_max: Option<Duration>,
    /// Processes whose cost is measured.
    pub pids: Vec<u32>,
}

/// Makes a connection's requests, one after the other.
pub trait Ask: Send {
    /// The frame of the next; its correlation id is overwritten.
    fn next(&mut self, mark: Mark) -> &mut [u8];

    /// The frame that `next` returned last.
    fn current(&self) -> &[u8];
}

/// Looks at a connection's responses.
pub trait Take: Send {
    /// How many payload bytes the response stands for; an error ends the run.
    fn take(&mut self, answer: Answer<'_>) -> Result<u64, PerfError>;
}

/// One connection with what it does.
pub struct Lane {
    /// The broker's address, for errors.
    pub broker: String,
    /// The connection.
    pub channel: Channel,
    /// Its requests.
    pub ask: Box<dyn Ask>,
    /// Its responses.
    pub take: Box<dyn Take>,
}

impl Lane {
    /// Takes over the connection of a client that has logged in.
    pub fn new(client: Client, ask: Box<dyn Ask>, take: Box<dyn Take>) -> Result<Lane, PerfError> {
        let broker = client.broker().to_owned();
        let (socket, tls) = client.into_socket();
        let channel =
            Channel::new(socket, tls).map_err(|error| failed_at(&broker)(error.into()))?;
        Ok(Lane { broker, channel, ask, take })
    }
}

/// The results of a run.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Outcome {
    /// Timings of requests that were due (at maximum: answered) in the measured time.
    pub timings: Timings,
    /// How many requests were due in the measured time; 0 at maximum.
    pub due: u64,
    /// How many of them were answered (sent, where there are no responses).
    pub done: u64,
    /// Bytes that they stand for.
    pub bytes: u64,
    /// From when the count began until the last of them was done.
    pub elapsed: Duration,
    /// All requests that were sent, those that do not count included.
    pub sent: u64,
    /// The watched processes' resource use, from the start of the measured time to the end.
    pub cost: Cost,
    /// Processor time of this program in the same time.
    pub client: Duration,
    /// The responses by the second in which they came: their latencies from when they were due.
    pub seconds: Seconds,
    /// The share of a core that the busiest sending thread has used, from 0 to 1.
    pub busiest: f64,
    /// Whether requests stayed unsent after [`Run::catch_up_max`].
    pub is_cut_short: bool,
}

impl Outcome {
    /// Adds the results of another machine in the same time.
    pub fn merge(&mut self, other: &Outcome) {
        self.timings.merge(&other.timings);
        self.seconds.merge(&other.seconds);
        self.due += other.due;
        self.done += other.done;
        self.bytes += other.bytes;
        self.sent += other.sent;
        self.client += other.client;
        self.elapsed = self.elapsed.max(other.elapsed);
        self.busiest = self.busiest.max(other.busiest);
        self.is_cut_short |= other.is_cut_short;
    }
}

/// Nanoseconds since the beginning of a run.
#[derive(Clone, Copy, Debug)]
pub struct Clock(Instant);

impl Clock {
    /// A clock that is zero `after` from now.
    pub fn starting(after: Duration) -> Clock {
        Clock(Instant::now() + after)
    }

    /// The time; 0 before the beginning.
    pub fn now(&self) -> u64 {
        self.0.elapsed().as_nanos() as u64
    }

    /// Sleeps until then; at once if it has passed.
    pub fn sleep_until(&self, at: u64) {
        let wait = (self.0 + Duration::from_nanos(at)).saturating_duration_since(Instant::now());
        if !wait.is_zero() {
            thread::sleep(wait);
        }
    }
}

/// The counts of one thread.
struct Part {
    timings: Timings,
    due: u64,
    done: u64,
    bytes: u64,
    last: u64,
    sent: u64,
    seconds: Seconds,
    busy: f64,
    is_cut_short: bool,
}

impl Part {
    fn new() -> Part {
        let (timings, seconds) = (Timings::new(), Seconds::default());
        Part {
            timings,
            due: 0,
            done: 0,
            bytes: 0,
            last: 0,
            sent: 0,
            seconds,
            busy: 0.0,
            is_cut_short: false,
        }
    }

    fn record(&mut self, due: u64, begun: u64, over: u64) {
        self.timings.record(due, begun, over);
        self.done += 1;
        self.last = over;
    }
}

/// The measured time, in ns of the run's clock.
#[derive(Clone, Copy)]
struct Window {
    from: u64,
    to: u64,
}

impl Window {
    fn of(run: &Run) -> Window {
        let from = run.warm_up.as_nanos() as u64;
        Window { from, to: from + run.time.as_nanos() as u64 }
    }

    fn has(&self, at: u64) -> bool {
        (self.from..self.to).contains(&at)
    }
}

/// The clock of a run. It is created first, because requests carry its timestamps.
pub fn clock() -> Clock {
    Clock::starting(START)
}

/// Runs all lanes to their end, on half of the cores: the broker needs the others.
pub fn run(run: &Run, clock: Clock, lanes: Vec<Lane>) -> Result<Outcome, PerfError> {
    let cores = thread::available_parallelism().map_or(1, usize::from);
    run_on(cores.div_ceil(2), run, clock, lanes)
}

/// The same on at most so many `threads`.
pub fn run_on(
    threads: usize,
    run: &Run,
    clock: Clock,
    lanes: Vec<Lane>,
) -> Result<Outcome, PerfError> {
    let window = Window::of(run);
    let count = lanes.len();
    let mut shares: Vec<Vec<Connection>> = (0..threads.min(count)).map(|_| Vec::new()).collect();
    for (number, lane) in lanes.into_iter().enumerate() {
        if !run.answered {
            lane.channel.limit_unsent().map_err(|error| failed_at(&lane.broker)(error.into()))?;
        }
        shares[number % threads].push(Connection::new(lane, number, count, run, clock));
    }
    // A failure ends the other threads and the wait for the window's end, which may be minutes away.
    let (has_failed, waiter) = (&AtomicBool::new(false), &thread::current());
    let wait_until = |at: u64| {
        while clock.now() < at && !has_failed.load(Ordering::Acquire) {
            thread::park_timeout(Duration::from_nanos(at.saturating_sub(clock.now())));
        }
    };
    let (parts, costs) = thread::scope(|scope| {
        let spawn = |share| {
            scope.spawn(move || {
                event_loop(share, clock, has_failed).inspect_err(|_| {
                    has_failed.store(true, Ordering::Release);
                    waiter.unpark();
                })
            })
        };
        let threads: Vec<_> = shares.into_iter().map(spawn).collect();
        clock.sleep_until(0);
        wait_until(window.from);
        let (mut meter, client) = (Meter::begin(&run.pids), machine::this_cpu());
        wait_until(window.to);
        let at_end = (meter.read(), machine::this_cpu());
        let parts: Vec<_> =
            threads.into_iter().map(|t| t.join().expect("no thread of a run panics")).collect();
        // At maximum the load ends with the window; a schedule is over when all is answered.
        let (cost, now) = match run.pace {
            Pace::Open { .. } => (meter.read(), machine::this_cpu()),
            Pace::Max { .. } => at_end,
        };
        (parts, (cost, now.saturating_sub(client)))
    });
    gather(parts, costs, window)
}

fn gather(
    parts: Vec<Result<Part, PerfError>>,
    (cost, client): (Cost, Duration),
    window: Window,
) -> Result<Outcome, PerfError> {
    let mut all = Part::new();
    for part in parts {
        let part = part?;
        all.timings.merge(&part.timings);
        all.due += part.due;
        all.done += part.done;
        all.bytes += part.bytes;
        all.sent += part.sent;
        all.last = all.last.max(part.last);
        all.seconds.merge(&part.seconds);
        all.busy = all.busy.max(part.busy);
        all.is_cut_short |= part.is_cut_short;
    }
    Ok(Outcome {
        timings: all.timings,
        due: all.due,
        done: all.done,
        bytes: all.bytes,
        elapsed: Duration::from_nanos(all.last.max(window.to) - window.from),
        sent: all.sent,
        // The processes have also worked on the backlog of the warm-up, which `done` lacks.
        cost: if all.is_cut_short { Cost::default() } else { cost },
        is_cut_short: all.is_cut_short,
        client,
        seconds: all.seconds,
        busiest: all.busy,
    })
}

/// Drives `connections` until all their requests are finished, or another thread has failed.
fn event_loop(
    mut connections: Vec<Connection>,
    clock: Clock,
    has_failed: &AtomicBool,
) -> Result<Part, PerfError> {
    machine::sharpen_timers();
    let mut part = Part::new();
    // Only connections with unfinished requests are polled: the kernel's cost is per descriptor.
    let mut waiting = Vec::new();
    clock.sleep_until(0);
    let thread = machine::ThreadLoad::watch();
    loop {
        let now = clock.now();
        let mut wake_at = u64::MAX;
        waiting.clear();
        for (at, connection) in connections.iter_mut().enumerate() {
            connection.send_due(now, &mut part).map_err(|error| connection.name_in(error))?;
            wake_at = wake_at.min(connection.next_send().unwrap_or(u64::MAX));
            if let Some(since) = connection.waiting_since() {
                let deadline = since + ANSWER_TIMEOUT.as_nanos() as u64;
                if deadline <= now {
                    return Err(timed_out(connection.broker()));
                }
                wake_at = wake_at.min(deadline);
                waiting.push(at);
            }
        }
        if wake_at == u64::MAX || has_failed.load(Ordering::Acquire) {
            return Ok(Part { busy: thread.share(), ..part });
        }
        let mut polled = Vec::from_iter(waiting.iter().map(|&at| connections[at].interest()));
        let timeout = Duration::from_nanos(wake_at.saturating_sub(clock.now()));
        match ppoll(&mut polled, Some(timeout.into()), None) {
            Ok(0) | Err(Errno::EINTR) => continue,
            Ok(_) => {}
            Err(errno) => return Err(system("polling the connections")(errno.into())),
        }
        let events = polled.iter().map(|fd| fd.revents().unwrap_or(PollFlags::POLLERR));
        for (&at, events) in waiting.iter().zip(Vec::from_iter(events)) {
            let connection = &mut connections[at];
            connection.on_ready(events, &mut part).map_err(|error| connection.name_in(error))?;
        }
    }
}

#[cfg(test)]
mod tests;
