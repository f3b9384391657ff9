//! The operator's listener (`admin.listener`): a small HTTP server on its own threads, so it
//! responds while shards are busy and costs them nothing.
//!
//! One thread reads all requests, so an idle socket costs no thread. A whole request gets a thread
//! from the allowance of its path and host, so slow pages and slow readers keep no probe or scrape
//! waiting. The liveness probe needs no thread. A connection carries one request.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::io::{self, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::os::fd::AsFd;
use std::sync::{Arc, Weak};
use std::thread;
use std::time::{Duration, Instant};

use net::broker::shares::host_of;
use net::process::SURVEYS_MAX;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::{Backlog, listen};

mod message;
pub mod routes;

pub use message::{Request, Response};

/// Most connections whose request is not whole yet. A new one pushes out the oldest of the host
/// that has most.
const WAITING_CLIENTS_MAX: usize = 128;
/// Most requests in progress for each of [`OWN_ALLOWANCE`], and for all other paths together.
const REQUESTS_MAX: usize = 12;
/// Hosts that have none in progress go on up to this many.
const FIRST_REQUESTS_MAX: usize = 24;
const _: () = assert!(FIRST_REQUESTS_MAX * (OWN_ALLOWANCE.len() + 1) < SURVEYS_MAX);
/// Most of them from one host. A browser sends six.
const HOST_REQUESTS_MAX: usize = 8;
/// The path whose answer is short and waits for nothing.
const LIVENESS: &str = "/healthz";
/// The paths that do not compete with the console's pages.
const OWN_ALLOWANCE: [&str; 3] = ["/metrics", "/readyz", "/assets/"];
/// How long a client may take to send its request, and to read the response.
const TRANSFER_TIME_MAX: Duration = Duration::from_secs(if cfg!(test) { 2 } else { 10 });

type Answer = Arc<dyn Fn(&Request) -> Response + Send + Sync>;

/// Serves on `address` until the process ends. Returns the bound address, with the actual port.
pub fn serve(
    address: SocketAddr,
    answer: impl Fn(&Request) -> Response + Send + Sync + 'static,
) -> io::Result<SocketAddr> {
    let listener = TcpListener::bind(address)?;
    // The standard library asks for 128. Beyond that, the kernel lets a probe wait for seconds.
    listen(&listener, Backlog::MAXCONN)?;
    listener.set_nonblocking(true)?;
    let local = listener.local_addr()?;
    let (answer, waiting) = (Arc::new(answer), VecDeque::new());
    let mut server = Server { listener, answer, waiting, busy: Default::default() };
    thread::Builder::new().name("admin".into()).spawn(move || {
        loop {
            if let Err(error) = server.turn() {
                tracing::debug!(%error, "the admin listener pauses");
                // Out of descriptors, perhaps: not again at once.
                thread::sleep(Duration::from_millis(10));
            }
        }
    })?;
    Ok(local)
}

struct Server {
    listener: TcpListener,
    answer: Answer,
    /// The oldest comes first.
    waiting: VecDeque<Client>,
    /// The hosts of the requests in progress, by allowance. Each thread owns its entry.
    busy: [Vec<Weak<IpAddr>>; OWN_ALLOWANCE.len() + 1],
}

struct Client {
    stream: TcpStream,
    peer: SocketAddr,
    received: Vec<u8>,
    deadline: Instant,
}

impl Server {
    /// Waits for bytes, a connection or a deadline.
    fn turn(&mut self) -> io::Result<()> {
        let sockets =
            self.waiting.iter().map(|it| it.stream.as_fd()).chain([self.listener.as_fd()]);
        let mut polled: Vec<_> = sockets.map(|fd| PollFd::new(fd, PollFlags::POLLIN)).collect();
        let left = self.waiting.front().map(|it| until(it.deadline).unwrap_or_default());
        poll(&mut polled, PollTimeout::from(left.map(|left| left.as_millis() as u16 + 1)))?;
        let ready: Vec<_> = polled.iter().map(|it| it.any() != Some(false)).collect();
        for (client, is_ready) in std::mem::take(&mut self.waiting).into_iter().zip(ready) {
            let client = if is_ready { self.read(client) } else { Some(client) };
            self.waiting.extend(client.filter(|it| until(it.deadline).is_ok()));
        }
        // Many in one turn, so that a probe does not wait a turn for each connection before it.
        for _ in 0..WAITING_CLIENTS_MAX / 2 {
            let (stream, peer) = match self.listener.accept() {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                accepted => accepted?,
            };
            stream.set_nonblocking(true)?;
            if self.waiting.len() == WAITING_CLIENTS_MAX {
                self.push_out();
            }
            let deadline = Instant::now() + TRANSFER_TIME_MAX;
            self.waiting.push_back(Client { stream, peer, received: Vec::new(), deadline });
        }
        Ok(())
    }

    fn push_out(&mut self) {
        // Each host's number of connections, and the place of its oldest.
        let mut hosts = BTreeMap::new();
        for (at, client) in self.waiting.iter().enumerate() {
            hosts.entry(host_of(client.peer.ip())).or_insert((0, Reverse(at))).0 += 1;
        }
        if let Some((_, Reverse(oldest))) = hosts.into_values().max() {
            self.waiting.remove(oldest);
        }
    }

    /// Gives the client back if its request is not whole yet.
    fn read(&mut self, mut client: Client) -> Option<Client> {
        let mut part = [0; 32 << 10];
        match client.stream.read(&mut part) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Ok(0) | Err(_) => return None,
            Ok(read) => client.received.extend_from_slice(&part[..read]),
        }
        match Request::parse(&client.received, client.peer) {
            Ok(None) => return Some(client),
            // These responses fit into the socket's empty buffer.
            Ok(Some(request)) if request.path == LIVENESS => {
                _ = client.stream.write(&(self.answer)(&request).encode(request.method != "HEAD"));
            }
            Err(refusal) => _ = client.stream.write(&refusal.encode(true)),
            Ok(Some(request)) => self.answer_aside(client, request),
        }
        None
    }

    fn answer_aside(&mut self, Client { mut stream, peer, .. }: Client, request: Request) {
        let own = OWN_ALLOWANCE.iter().position(|path| request.path.starts_with(path));
        let busy = &mut self.busy[own.unwrap_or(OWN_ALLOWANCE.len())];
        busy.retain(|it| it.strong_count() > 0);
        let host = Arc::new(host_of(peer.ip()));
        let of_host = busy.iter().filter_map(Weak::upgrade).filter(|it| *it == host).count();
        let all_max = if of_host == 0 { FIRST_REQUESTS_MAX } else { REQUESTS_MAX };
        if busy.len() >= all_max || of_host >= HOST_REQUESTS_MAX {
            let refusal = Response::text(503, "too many requests at once; try again");
            _ = stream.write(&refusal.with("Retry-After", "1").encode(true));
            return;
        }
        busy.push(Arc::downgrade(&host));
        let answer = self.answer.clone();
        // Without a thread the connection closes.
        _ = thread::Builder::new().name("admin-client".into()).spawn(move || {
            let response = answer(&request).encode(request.method != "HEAD");
            if let Err(error) = send(&mut stream, &response) {
                tracing::debug!(%error, "a request to the admin listener was not answered");
            }
            drop(host);
        });
    }
}

fn send(stream: &mut TcpStream, mut left: &[u8]) -> io::Result<()> {
    let deadline = Instant::now() + TRANSFER_TIME_MAX;
    stream.set_nonblocking(false)?;
    while !left.is_empty() {
        stream.set_write_timeout(Some(until(deadline)?))?;
        match stream.write(left)? {
            0 => return Err(io::ErrorKind::WriteZero.into()),
            written => left = &left[written..],
        }
    }
    Ok(())
}

/// The time that is left.
fn until(deadline: Instant) -> io::Result<Duration> {
    let left = deadline.saturating_duration_since(Instant::now());
    if left.is_zero() { Err(io::ErrorKind::TimedOut.into()) } else { Ok(left) }
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;

    use socket2::{Domain, Socket, Type};

    use super::*;

    fn ask(address: SocketAddr, path: &str) -> TcpStream {
        ask_from(1, address, path)
    }

    fn ask_from(host: u8, address: SocketAddr, path: &str) -> TcpStream {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        socket.bind(&SocketAddr::from(([127, 0, 0, host], 0)).into()).unwrap();
        socket.connect(&address.into()).unwrap();
        let mut stream = TcpStream::from(socket);
        stream.write_all(format!("GET {path} HTTP/1.1\r\n\r\n").as_bytes()).unwrap();
        stream
    }

    fn status(stream: TcpStream) -> String {
        io::read_to_string(stream).unwrap()[9..12].into()
    }

    #[test]
    fn idle_sockets_and_slow_pages_keep_no_probe_waiting() {
        let gate = Arc::new(Barrier::new(HOST_REQUESTS_MAX + 1));
        let inside = gate.clone();
        let answer = move |request: &Request| {
            if request.path == "/slow" {
                inside.wait();
                inside.wait();
            }
            Response::text(200, "")
        };
        let address = serve(([127, 0, 0, 1], 0).into(), answer).unwrap();
        let slow: Vec<_> = (0..HOST_REQUESTS_MAX).map(|_| ask(address, "/slow")).collect();
        gate.wait();
        let mut idle: Vec<_> =
            (0..WAITING_CLIENTS_MAX).map(|_| TcpStream::connect(address).unwrap()).collect();
        assert_eq!(status(ask(address, "/topics")), "503");
        assert_eq!(status(ask_from(2, address, "/topics")), "200");
        let probes: Vec<_> = (0..100).map(|_| ask(address, LIVENESS)).collect();
        assert!(probes.into_iter().all(|stream| status(stream) == "200"));
        assert!(OWN_ALLOWANCE.iter().all(|path| status(ask(address, path)) == "200"));
        idle[0].set_nonblocking(true).unwrap();
        assert!(matches!(idle[0].read(&mut [0]), Ok(0)), "the oldest makes room");
        gate.wait();
        assert!(slow.into_iter().all(|stream| status(stream) == "200"));
    }

    #[test]
    fn two_hosts_with_slow_requests_keep_no_third_out() {
        let gate = Arc::new(Barrier::new(REQUESTS_MAX + 1));
        let inside = gate.clone();
        let answer = move |request: &Request| {
            if request.path == "/slow" {
                inside.wait();
                inside.wait();
            }
            Response::text(200, "")
        };
        let address = serve(([127, 0, 0, 1], 0).into(), answer).unwrap();
        let slow = (0..REQUESTS_MAX as u8).map(|n| ask_from(1 + n % 2, address, "/slow"));
        let _slow: Vec<_> = slow.collect();
        gate.wait();
        assert_eq!([2, 3].map(|host| status(ask_from(host, address, "/"))), ["503", "200"]);
        gate.wait();
    }

    #[test]
    fn a_crowd_pushes_out_no_other_host() {
        let address = serve(([127, 0, 0, 1], 0).into(), |_| Response::text(200, "")).unwrap();
        let mut other = TcpStream::connect(address).unwrap();
        const WITHOUT_BODY: &str = "/ HTTP/1.1\r\nContent-Length: 1\r\nRest:";
        let crowd = (0..WAITING_CLIENTS_MAX).map(|_| ask_from(2, address, WITHOUT_BODY));
        let _crowd: Vec<_> = crowd.collect();
        assert_eq!(status(ask_from(3, address, LIVENESS)), "200");
        other.write_all(b"GET / HTTP/1.1\r\n\r\n").unwrap();
        assert_eq!(status(other), "200");
    }

    #[test]
    fn a_client_that_dribbles_is_hung_up_on() {
        let address = serve(([127, 0, 0, 1], 0).into(), |_| Response::text(200, "")).unwrap();
        let (mut slow, begun) = (TcpStream::connect(address).unwrap(), Instant::now());
        while slow.write_all(b"G").is_ok() {
            assert!(begun.elapsed() < TRANSFER_TIME_MAX * 5, "it is listened to for ever");
            thread::sleep(TRANSFER_TIME_MAX / 10);
        }
    }
}
