//! One non-blocking connection of the load generator: the requests in flight, and their framing.

use std::collections::VecDeque;
use std::ops::Range;

use client::{Answer, ClientError, RESPONSE_BYTES_MAX};
use nix::poll::{PollFd, PollFlags};
use wire::FRAME_LEN_BYTES;

use super::{Clock, Lane, Pace, Part, Run, Window};
use crate::connection::failed_at;
use crate::error::{PerfError, during};
use crate::schedule::Schedule;
use crate::template::Mark;

/// Requests in flight on a connection of an open loop. Further ones keep their due time, and wait.
const IN_FLIGHT_MAX: usize = 16 << 10;
/// Requests sent in a row, so that a backlog on one connection does not starve the others.
const BURST: usize = 8;
/// The initial receive buffer. It holds dozens of acknowledgements, and grows for a fetch.
const BUFFER_BYTES: usize = 4 << 10;
/// The correlation id follows a request's length, API key and version.
const CORRELATION_ID: Range<usize> = 8..12;

struct Request {
    correlation_id: i32,
    due: u64,
    begun: u64,
}

/// A lane during a run.
pub(super) struct Connection {
    lane: Lane,
    number: u32,
    clock: Clock,
    window: Window,
    answered: bool,
    /// No request is begun after this time.
    deadline: u64,
    /// `None` in a closed loop.
    schedule: Option<Schedule>,
    /// When the next request is due. A closed loop has 0 here until its time is up.
    due: u64,
    sequence: u64,
    /// A request that did not fit the socket, and the bytes of it that did.
    partial: Option<(Request, usize)>,
    in_flight: VecDeque<Request>,
    in_flight_max: usize,
    buffer: Vec<u8>,
    filled: usize,
    last_response: u64,
}

impl Connection {
    /// Connection `number` of the `count` that share the run's load.
    pub fn new(lane: Lane, number: usize, count: usize, run: &Run, clock: Clock) -> Connection {
        let (mut schedule, in_flight_max) = match run.pace {
            Pace::Open { per_second, arrivals, seed } => {
                (Some(Schedule::new(arrivals, per_second, number, count, seed)), IN_FLIGHT_MAX)
            }
            Pace::Max { in_flight } => (None, in_flight.max(1)),
        };
        Connection {
            lane,
            number: number as u32,
            clock,
            window: Window::of(run),
            answered: run.answered,
            deadline: run
                .catch_up_max
                .map_or(u64::MAX, |it| Window::of(run).to + it.as_nanos() as u64),
            due: schedule.as_mut().and_then(Schedule::next).unwrap_or(0),
            schedule,
            sequence: 0,
            partial: None,
            in_flight: VecDeque::new(),
            in_flight_max,
            buffer: vec![0; BUFFER_BYTES],
            filled: 0,
            last_response: 0,
        }
    }

    /// The address of its broker.
    pub fn broker(&self) -> &str {
        &self.lane.broker
    }

    /// Adds its broker to one of its errors.
    pub fn name_in(&self, error: PerfError) -> PerfError {
        match error {
            PerfError::Client(source) => failed_at(self.broker())(source),
            error => during(format!("broker {}", self.broker()))(error),
        }
    }

    /// When to send next; `None` if all is sent, or the socket or a response must come first.
    pub fn next_send(&self) -> Option<u64> {
        let is_blocked = self.partial.is_some() || self.in_flight.len() >= self.in_flight_max;
        (!is_blocked && self.due < self.window.to).then_some(self.due)
    }

    /// Since when it has had an unfinished request and no response.
    pub fn waiting_since(&self) -> Option<u64> {
        let partial = self.partial.as_ref().map(|(request, _)| request);
        self.in_flight.front().or(partial).map(|request| request.begun.max(self.last_response))
    }

    /// The events that its unfinished requests wait for.
    pub fn interest(&self) -> PollFd<'_> {
        let mut events = PollFlags::POLLIN;
        events.set(PollFlags::POLLOUT, self.partial.is_some());
        PollFd::new(self.lane.channel.as_fd(), events)
    }

    /// Sends the requests that are due at `now`.
    pub fn send_due(&mut self, now: u64, part: &mut Part) -> Result<(), PerfError> {
        for _ in 0..BURST {
            if self.next_send().is_none_or(|due| due > now) {
                break;
            }
            let begun = self.clock.now();
            if begun > self.deadline && self.schedule.is_some() {
                (self.due, part.is_cut_short) = (self.window.to, true);
                break;
            }
            let due = match self.schedule.as_mut().and_then(Schedule::next) {
                Some(next) => std::mem::replace(&mut self.due, next),
                None if begun < self.window.to => begun,
                None => {
                    self.due = self.window.to;
                    break;
                }
            };
            let mark = Mark { due, sequence: self.sequence, connection: self.number };
            let correlation_id = self.sequence as i32;
            self.sequence += 1;
            self.lane.ask.next(mark)[CORRELATION_ID].copy_from_slice(&correlation_id.to_be_bytes());
            self.write(Request { correlation_id, due, begun }, 0, part)?;
        }
        Ok(())
    }

    /// Handles the events that `poll` reported.
    pub fn on_ready(&mut self, events: PollFlags, part: &mut Part) -> Result<(), PerfError> {
        // The read also reports an error or a hang-up.
        if events.intersects(!PollFlags::POLLOUT) {
            while self.read(part)? > 0 && self.lane.channel.is_buffered() {}
        }
        match self.partial.take_if(|_| events.contains(PollFlags::POLLOUT)) {
            Some((request, written)) => self.write(request, written, part),
            None => Ok(()),
        }
    }

    fn write(&mut self, request: Request, from: usize, part: &mut Part) -> Result<(), PerfError> {
        let frame = self.lane.ask.current();
        let written = from + self.lane.channel.write(&frame[from..])?;
        if written < frame.len() || !self.lane.channel.is_flushed() {
            self.partial = Some((request, written));
            return Ok(());
        }
        let counts = self.window.has(request.due);
        part.sent += 1;
        part.due += u64::from(counts && self.schedule.is_some());
        if self.answered {
            self.in_flight.push_back(request);
        } else if counts {
            part.record(request.due, request.begun, self.clock.now());
        }
        Ok(())
    }

    /// Returns the number of bytes.
    fn read(&mut self, part: &mut Part) -> Result<usize, PerfError> {
        // A large response is read to its end only, so that little of the next has to be moved.
        let end = frame_bytes(&self.buffer[..self.filled])?.unwrap_or(0) + BUFFER_BYTES;
        if self.buffer.len() < end {
            self.buffer.resize(end, 0);
        }
        let read = self.lane.channel.read(&mut self.buffer[self.filled..end])?;
        self.filled += read;
        let now = self.clock.now();
        let mut start = 0;
        while let Some(bytes) = frame_bytes(&self.buffer[start..self.filled])?
            && start + bytes <= self.filled
        {
            self.complete(start + FRAME_LEN_BYTES..start + bytes, now, part)?;
            start += bytes;
        }
        if start > 0 {
            self.buffer.copy_within(start..self.filled, 0);
            self.filled -= start;
        }
        Ok(read)
    }

    fn complete(
        &mut self,
        frame: Range<usize>,
        now: u64,
        part: &mut Part,
    ) -> Result<(), PerfError> {
        let Some(request) = self.in_flight.pop_front() else {
            return Err(PerfError::Wrong("a response without a request".into()));
        };
        let frame = &self.buffer[frame];
        let got = i32::from_be_bytes(*frame.first_chunk().expect("its length was checked"));
        if got != request.correlation_id {
            return Err(ClientError::Correlation { want: request.correlation_id, got }.into());
        }
        self.last_response = now;
        let bytes = self.lane.take.take(Answer { correlation_id: got, frame })?;
        if self.window.has(if self.schedule.is_some() { request.due } else { now }) {
            part.record(request.due, request.begun, now);
            part.bytes += bytes;
            // The few responses behind the end make no second of their own.
            let at = now.min(self.window.to - 1) - self.window.from;
            part.seconds.record(at, now.saturating_sub(request.due));
        }
        Ok(())
    }
}

/// The size of the frame that `received` begins with, prefix included, once that is known.
fn frame_bytes(received: &[u8]) -> Result<Option<usize>, ClientError> {
    let Some(prefix) = received.first_chunk() else { return Ok(None) };
    let length = i32::from_be_bytes(*prefix);
    match usize::try_from(length) {
        Ok(bytes @ 4..=RESPONSE_BYTES_MAX) => Ok(Some(FRAME_LEN_BYTES + bytes)),
        _ => Err(ClientError::Length(length)),
    }
}
