//! The operator's listener (`admin.listener`): a small HTTP server on its own threads, so it
//! responds while shards are busy and costs them nothing.
//!
//! `/metrics`: [`crate::metrics`]. `/healthz`: the process answers. `/readyz`: the controller counts this
//! broker among those that serve.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::time::{Duration, Instant};

use engine::ids::BrokerId;

use net::metrics::Metrics;

/// Gives the content type and the body of `/metrics` for an `Accept` header.
pub type Scrape = Arc<dyn Fn(&str) -> (&'static str, String) + Send + Sync>;

/// Longest head of a request, in bytes.
const HEAD_BYTES_MAX: usize = 8 << 10;
/// Most header lines.
const HEADERS_MAX: usize = 64;
/// How long a client may take to send its request, and to read the response.
const PATIENCE: Duration = Duration::from_secs(2);
/// Most concurrent clients. Further ones are disconnected.
const CLIENTS_MAX: usize = 32;

const PLAIN: &str = "text/plain; charset=utf-8";

/// Serves on `address` until the process ends. Returns the bound address, with the actual port.
pub fn serve(
    address: SocketAddr,
    metrics: Arc<Metrics>,
    me: BrokerId,
    scrape: Scrape,
) -> io::Result<SocketAddr> {
    let listener = TcpListener::bind(address)?;
    let local = listener.local_addr()?;
    let served = Arc::new(());
    let serving = move || {
        for stream in listener.incoming() {
            // One is this thread's own.
            let begun = stream.and_then(|stream| match Arc::strong_count(&served) > CLIENTS_MAX {
                true => Err(io::Error::other("too many clients at once")),
                false => answer_aside(stream, &metrics, me, scrape.clone(), &served),
            });
            if let Err(error) = begun {
                tracing::debug!(%error, "a client of the admin listener is turned away");
                // Out of descriptors, perhaps: not again at once.
                std::thread::sleep(Duration::from_millis(10));
            }
        }
    };
    std::thread::Builder::new().name("admin".into()).spawn(serving)?;
    Ok(local)
}

/// Answers one client on a thread of its own, so that a slow one keeps no other waiting.
fn answer_aside(
    stream: TcpStream,
    metrics: &Arc<Metrics>,
    me: BrokerId,
    scrape: Scrape,
    served: &Arc<()>,
) -> io::Result<()> {
    let (metrics, served) = (metrics.clone(), served.clone());
    let answering = move || {
        if let Err(error) = answer(stream, &metrics, me, scrape) {
            tracing::debug!(%error, "a request to the admin listener was not answered");
        }
        drop(served);
    };
    std::thread::Builder::new().name("admin-client".into()).spawn(answering).map(|_| ())
}

/// A response: status, content type and body.
type Page = (&'static str, &'static str, String);

fn answer(
    mut stream: TcpStream,
    metrics: &Metrics,
    me: BrokerId,
    scrape: Scrape,
) -> io::Result<()> {
    let (status, kind, body) = page(&read_head(&mut stream)?, metrics, me, scrape);
    let head = format!(
        "HTTP/1.1 {status}\r\nContent-Type: {kind}\r\nContent-Length: {}\r\nConnection: close\r\n\r\n",
        body.len()
    );
    let (answer, deadline) = ([head, body].concat(), Instant::now() + PATIENCE);
    let mut left = answer.as_bytes();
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

/// Reads until the empty line, or until there is too much, or it took too long.
fn read_head(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let (mut head, deadline) = (Vec::new(), Instant::now() + PATIENCE);
    let mut part = [0; 1024];
    while head.len() < HEAD_BYTES_MAX && !head.windows(4).any(|bytes| bytes == b"\r\n\r\n") {
        stream.set_read_timeout(Some(until(deadline)?))?;
        match stream.read(&mut part)? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            read => head.extend_from_slice(&part[..read]),
        }
    }
    Ok(head)
}

fn page(head: &[u8], metrics: &Metrics, me: BrokerId, scrape: Scrape) -> Page {
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut request = httparse::Request::new(&mut headers);
    if !request.parse(head).is_ok_and(|parsed| parsed.is_complete()) {
        return ("400 Bad Request", PLAIN, "this is no HTTP request\n".into());
    }
    if request.method != Some("GET") {
        return ("405 Method Not Allowed", PLAIN, "only GET is answered\n".into());
    }
    let path = request.path.unwrap_or_default();
    match path.split('?').next().unwrap_or_default() {
        "/metrics" => {
            let accept = request.headers.iter().find(|it| it.name.eq_ignore_ascii_case("accept"));
            let (kind, body) = scrape(&String::from_utf8_lossy(accept.map_or(&[], |it| it.value)));
            ("200 OK", kind, body)
        }
        "/healthz" => ("200 OK", PLAIN, "the process answers\n".into()),
        "/readyz" => match metrics.image().broker(me).is_some_and(|broker| !broker.fenced) {
            true => ("200 OK", PLAIN, "the broker serves\n".into()),
            false => ("503 Service Unavailable", PLAIN, "the broker does not serve yet\n".into()),
        },
        "/" => ("200 OK", PLAIN, "/metrics\n/healthz\n/readyz\n".into()),
        _ => ("404 Not Found", PLAIN, "there are /metrics, /healthz and /readyz\n".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_are_found_and_nonsense_is_answered() {
        let metrics = Metrics::new(1);
        let status = |head: &str| {
            page(
                head.as_bytes(),
                &metrics,
                BrokerId(1),
                Arc::new(|_| (PLAIN, "ringbolt_connections 0\n".into())),
            )
            .0
        };
        assert_eq!(status("GET /metrics?x=1 HTTP/1.1\r\nHost: a\r\n\r\n"), "200 OK");
        assert_eq!(status("GET /healthz HTTP/1.0\r\n\r\n"), "200 OK");
        assert_eq!(status("GET /readyz HTTP/1.1\r\n\r\n"), "503 Service Unavailable");
        assert_eq!(status("GET /else HTTP/1.1\r\n\r\n"), "404 Not Found");
        assert_eq!(status("POST /metrics HTTP/1.1\r\n\r\n"), "405 Method Not Allowed");
        assert_eq!(status("\0\0\0\x10\0\x12\r\n\r\n"), "400 Bad Request");
        assert_eq!(status("GET /metrics HTTP/1.1\r\nHost"), "400 Bad Request");
    }

    #[test]
    fn silent_clients_keep_no_other_waiting() {
        let here = SocketAddr::from(([127, 0, 0, 1], 0));
        let address = serve(
            here,
            Arc::new(Metrics::new(1)),
            BrokerId(1),
            Arc::new(|_| (PLAIN, "ringbolt_connections 0\n".into())),
        )
        .expect("a free port");
        let connect = || TcpStream::connect(address).expect("it accepts");
        let silent: Vec<_> = (1..CLIENTS_MAX).map(|_| connect()).collect();
        let begun = Instant::now();
        let mut asking = connect();
        asking.write_all(b"GET /metrics HTTP/1.1\r\n\r\n").expect("it reads");
        let mut answer = String::new();
        asking.read_to_string(&mut answer).expect("an answer");
        assert!(begun.elapsed() < PATIENCE / 2, "it waited for the others");
        let (head, body) = answer.split_once("\r\n\r\n").expect("a head");
        assert!(head.starts_with("HTTP/1.1 200 OK\r\n"));
        assert!(head.ends_with("Connection: close"), "{head}");
        assert!(body.contains("ringbolt_connections 0\n"), "{body}");
        // They are hung up on when their time is over.
        let ended = silent.into_iter().all(|mut one| matches!(one.read(&mut [0]), Ok(0)));
        assert!(ended && begun.elapsed() < PATIENCE * 2);
    }

    #[test]
    fn a_client_that_dribbles_is_hung_up_on() {
        let here = SocketAddr::from(([127, 0, 0, 1], 0));
        let address = serve(
            here,
            Arc::new(Metrics::new(1)),
            BrokerId(1),
            Arc::new(|_| (PLAIN, "ringbolt_connections 0\n".into())),
        )
        .expect("a free port");
        let (mut slow, begun) = (TcpStream::connect(address).expect("it accepts"), Instant::now());
        while slow.write_all(b"G").is_ok() {
            assert!(begun.elapsed() < PATIENCE * 2, "it is listened to for ever");
            std::thread::sleep(PATIENCE / 10);
        }
    }
}
