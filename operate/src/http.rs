//! The operator's listener (`admin.listener`): hyper and rustls on their own threads, so it
//! responds while shards are busy and costs them nothing.
//!
//! One thread reads all requests, so an idle socket costs no thread. A whole request gets a thread
//! from the allowance of its path and host, so slow pages and slow readers keep no probe or scrape
//! waiting. The liveness probe needs no thread. A connection carries one request.
//!
//! The schema registry has a listener of the same make. [`Purpose`] has the differences.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;

use nix::sys::socket::{Backlog, listen};
use security::Acceptor;

mod hosts;
mod limits;
mod message;
mod purpose;
pub(crate) mod routes;
mod server;

pub(crate) use hosts::Hosts;
pub(crate) use message::{REGISTRY_JSON, Request, Response};
pub(crate) use purpose::Purpose;

/// Serves on `address` until the process ends. Returns the bound address, with the actual port.
/// It speaks only HTTPS if `acceptor` has TLS, and each connection gets the current certificate.
pub(crate) fn serve(
    purpose: Purpose,
    address: SocketAddr,
    acceptor: Arc<Acceptor>,
    answer: impl Fn(&Request) -> Response + Send + Sync + 'static,
) -> io::Result<SocketAddr> {
    let listener = TcpListener::bind(address)?;
    // The standard library asks for 128. Beyond that, the kernel lets a probe wait for seconds.
    listen(&listener, Backlog::MAXCONN)?;
    listener.set_nonblocking(true)?;
    let local = listener.local_addr()?;
    server::spawn(purpose, listener, acceptor, Arc::new(answer))?;
    Ok(local)
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::TcpStream;
    use std::sync::Barrier;
    use std::thread;
    use std::time::Instant;

    use socket2::{Domain, Socket, Type};

    use super::limits::*;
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
        let address =
            serve(Purpose::Admin, ([127, 0, 0, 1], 0).into(), Arc::default(), answer).unwrap();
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
        let address =
            serve(Purpose::Admin, ([127, 0, 0, 1], 0).into(), Arc::default(), answer).unwrap();
        let slow = (0..REQUESTS_MAX as u8).map(|n| ask_from(1 + n % 2, address, "/slow"));
        let _slow: Vec<_> = slow.collect();
        gate.wait();
        assert_eq!([2, 3].map(|host| status(ask_from(host, address, "/"))), ["503", "200"]);
        gate.wait();
    }

    #[test]
    fn a_crowd_pushes_out_no_other_host() {
        let address = serve(Purpose::Admin, ([127, 0, 0, 1], 0).into(), Arc::default(), |_| {
            Response::text(200, "")
        })
        .unwrap();
        let mut other = TcpStream::connect(address).unwrap();
        const WITHOUT_BODY: &str = "/ HTTP/1.1\r\nContent-Length: 1\r\nRest:";
        let crowd = (0..WAITING_CLIENTS_MAX).map(|_| ask_from(2, address, WITHOUT_BODY));
        let _crowd: Vec<_> = crowd.collect();
        assert_eq!(status(ask_from(3, address, LIVENESS)), "200");
        other.write_all(b"GET / HTTP/1.1\r\n\r\n").unwrap();
        assert_eq!(status(other), "200");
    }

    #[test]
    fn a_request_is_answered_or_refused_with_its_reason() {
        let echo = |request: &Request| Response::text(200, request.field("a"));
        let address =
            serve(Purpose::Admin, ([127, 0, 0, 1], 0).into(), Arc::default(), echo).unwrap();
        let post = |rest: &str| format!("POST /?a=query HTTP/1.1\r\n{rest}");
        let chunked = |rest: &str| post(&format!("Transfer-Encoding: chunked\r\n\r\n{rest}"));
        for (request, status, end) in [
            ("GET /?a=b+%3C HTTP/1.0\r\n\r\n".into(), "200", "\nb <\n"),
            ("HEAD /?a=b HTTP/1.1\r\n\r\n".into(), "200", "\r\n\r\n"),
            (post("Content-Length: 3\r\n\r\na=b"), "200", "\nb\n"),
            (chunked("2\r\na=\r\n1\r\nb\r\n0\r\n\r\n"), "200", "\nb\n"),
            (post("Content-Length: 4\r\n\r\na=b"), "400", "not whole\n"),
            (post("Content-Length: 262145\r\n\r\n"), "413", "command line\n"),
            (chunked(&format!("40001\r\n{}", "a".repeat(0x40001))), "413", "command line\n"),
            (post(&"a: b\r\n".repeat(message::HEADERS_MAX + 1)), "431", ""),
            (format!("{:a<1$}", post(""), message::HEAD_BYTES_MAX), "431", ""),
            ("PUT / HTTP/1.1\r\n\r\n".into(), "405", "POST\n"),
            ("\0\0\0\x10\0\x12".into(), "400", ""),
        ] {
            let mut stream = TcpStream::connect(address).unwrap();
            stream.write_all(request.as_bytes()).unwrap();
            _ = stream.shutdown(std::net::Shutdown::Write);
            let response = io::read_to_string(stream).unwrap();
            assert!(
                response.get(9..12) == Some(status) && response.ends_with(end),
                "{request:.80}: {response}"
            );
        }
    }

    #[test]
    fn a_page_may_take_longer_than_a_transfer() {
        let slow = |_: &Request| {
            thread::sleep(TRANSFER_TIME_MAX * 5 / 4);
            Response::text(200, "")
        };
        assert_eq!(
            status(ask(
                serve(Purpose::Admin, ([127, 0, 0, 1], 0).into(), Arc::default(), slow).unwrap(),
                "/"
            )),
            "200"
        );
    }

    #[test]
    fn a_client_that_dribbles_is_hung_up_on() {
        let address = serve(Purpose::Admin, ([127, 0, 0, 1], 0).into(), Arc::default(), |_| {
            Response::text(200, "")
        })
        .unwrap();
        let (mut slow, begun) = (TcpStream::connect(address).unwrap(), Instant::now());
        while slow.write_all(b"G").is_ok() {
            assert!(begun.elapsed() < TRANSFER_TIME_MAX * 5, "it is listened to for ever");
            thread::sleep(TRANSFER_TIME_MAX / 10);
        }
    }
}
