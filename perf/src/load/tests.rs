//! The load generator over real sockets, against a server that echoes each request's payload.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};

use super::*;

struct Payload(Vec<u8>);

impl Ask for Payload {
    fn next(&mut self, _: Mark) -> &mut [u8] {
        &mut self.0
    }

    fn current(&self) -> &[u8] {
        &self.0
    }
}

impl Take for Payload {
    fn take(&mut self, answer: Answer<'_>) -> Result<u64, PerfError> {
        assert!(answer.frame[4..] == self.0[12..], "the payload was changed");
        Ok(1)
    }
}

/// Twelve requests of `bytes` on two connections. The server reads a connection's six before it
/// answers any, which only an open loop allows, and closes after `answers`.
fn echo(bytes: usize, answers: usize) -> Result<Outcome, PerfError> {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let frame = Vec::from_iter(0..251).repeat(bytes / 251 + 1)[..bytes].to_vec();
    let lane = |_| {
        let payload = || Box::new(Payload(frame.clone()));
        let socket = TcpStream::connect(listener.local_addr().expect("bound")).expect("it accepts");
        let channel = Channel::new(socket, None).expect("a connection");
        let lane = Lane { broker: "echo:1".into(), channel, ask: payload(), take: payload() };
        let (mut socket, _) = listener.accept().expect("a client");
        thread::spawn(move || {
            let mut requests = vec![0; 6 * bytes];
            socket.read_exact(&mut requests)?;
            requests.chunks(bytes).take(answers).try_for_each(|request| {
                socket.write_all(&(bytes as i32 - 8).to_be_bytes())?;
                socket.write_all(&request[8..])
            })
        });
        lane
    };
    let plan = Run {
        pace: Pace::Open { per_second: 1e3, arrivals: Arrivals::Uniform, seed: 1 },
        warm_up: Duration::from_millis(2),
        time: Duration::from_millis(10),
        answered: true,
        catch_up_max: None,
        pids: Vec::new(),
    };
    run_on(1, &plan, clock(), (0..2).map(lane).collect())
}

#[test]
fn frames_of_any_size_arrive_whole_and_count_once() {
    // The largest exceeds a socket's buffer.
    for bytes in [12, 4_099, 5 << 20] {
        let outcome = echo(bytes, 6).expect("all are answered");
        assert_eq!([outcome.sent, outcome.due, outcome.done, outcome.bytes], [12, 10, 10, 10]);
        assert_eq!(outcome.timings.response.count(), 10);
    }
}

#[test]
fn a_closed_connection_ends_the_run() {
    let error = echo(100, 5).expect_err("an answer is missing");
    assert_eq!(error.to_string(), "broker echo:1: the broker closed the connection");
}

#[test]
fn a_broker_that_reads_nothing_gets_a_small_backlog_of_unanswered_requests() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    socket2::SockRef::from(&listener).set_recv_buffer_size(16 << 10).expect("a socket");
    let socket = TcpStream::connect(listener.local_addr().expect("bound")).expect("it accepts");
    let mut channel = Channel::new(socket, None).expect("a connection");
    channel.limit_unsent().expect("a TCP socket");
    let written = std::iter::repeat_with(|| channel.write(&[0; 1024]).expect("it is open"));
    let backlog: usize = written.take_while(|bytes| *bytes > 0).sum();
    assert!((64 << 10..256 << 10).contains(&backlog), "{backlog}");
}

#[test]
fn only_acks_0_may_leave_requests_unstored() {
    use crate::produce::{Acks, Measured};

    let outcome = echo(12, 6).expect("all are answered");
    let measured = |acks, stored| {
        let (outcome, stored_in) = (outcome.clone(), Duration::ZERO);
        Measured { acks, outcome, delivered: None, stored, stored_in, batch_bytes: 12 }
    };
    assert!(measured(Acks::None, 9).verify_promise().is_ok());
    assert_eq!(measured(Acks::None, 9).dropped(), 3);
    assert!(measured(Acks::None, 13).verify_promise().is_err(), "one is there twice");
    assert!(measured(Acks::Leader, 9).verify_promise().is_err());
}
