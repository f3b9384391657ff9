//! Accepts connections, and serves each with hyper, on one thread.

use std::cell::{Cell, RefCell};
use std::convert::Infallible;
use std::error::Error;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;
use std::{io, thread};

use hyper::body::{Body, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use security::Acceptor;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio::task::{self, AbortHandle, LocalSet};
use tokio::time::{Instant, sleep, timeout_at};
use tokio_rustls::TlsAcceptor;

use super::limits::{self, LIVENESS, Permit, Permits, TRANSFER_TIME_MAX, WAITING_CLIENTS_MAX};
use super::message::{HEAD_BYTES_MAX, HEADERS_MAX, check_body_length, check_method};
use super::{Request, Response};

/// The first byte of every ClientHello (RFC 8446, 5.1).
const TLS_HANDSHAKE: u8 = 22;

pub(super) type Answer = Arc<dyn Fn(&Request) -> Response + Send + Sync>;

/// A socket with or without TLS. As a trait object, it has hyper compiled once for both.
trait Stream: AsyncRead + AsyncWrite + Unpin {}

impl<T: AsyncRead + AsyncWrite + Unpin> Stream for T {}

struct Server {
    acceptor: Arc<Acceptor>,
    answer: Answer,
    permits: RefCell<Permits>,
}

struct Connection {
    server: Rc<Server>,
    peer: SocketAddr,
    /// The client must have sent its request, or read the response, by then. `None` in between.
    deadline: Cell<Option<Instant>>,
    /// Held from the end of the request until the response is sent.
    permit: RefCell<Option<Permit>>,
}

/// Starts the thread that serves a non-blocking listener.
pub(super) fn spawn(
    listener: std::net::TcpListener,
    acceptor: Arc<Acceptor>,
    answer: Answer,
) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let listener = runtime.block_on(async { TcpListener::from_std(listener) })?;
    thread::Builder::new().name("admin".into()).spawn(move || {
        let server = Rc::new(Server { acceptor, answer, permits: RefCell::default() });
        LocalSet::new().block_on(&runtime, accept(listener, server));
    })?;
    Ok(())
}

async fn accept(listener: TcpListener, server: Rc<Server>) {
    // The connections without a permit, the oldest first.
    let mut waiting: Vec<(Weak<Connection>, AbortHandle)> = Vec::new();
    loop {
        let (socket, peer) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::debug!(%error, "the admin listener pauses");
                // Out of descriptors, perhaps: not again at once.
                sleep(Duration::from_millis(10)).await;
                continue;
            }
        };
        waiting.retain(|(it, _)| it.upgrade().is_some_and(|it| it.permit.borrow().is_none()));
        if waiting.len() == WAITING_CLIENTS_MAX {
            let peers = waiting.iter().filter_map(|(it, _)| Some(it.upgrade()?.peer.ip()));
            let (_, task) = waiting.remove(limits::eviction_victim(peers));
            task.abort();
        }
        let connection = Rc::new(Connection {
            server: server.clone(),
            peer,
            deadline: Cell::new(Some(Instant::now() + TRANSFER_TIME_MAX)),
            permit: RefCell::default(),
        });
        let entry = Rc::downgrade(&connection);
        waiting.push((entry, task::spawn_local(connection.run(socket)).abort_handle()));
        // A request that has arrived is read before later connections can evict it.
        task::yield_now().await;
    }
}

impl Connection {
    async fn run(self: Rc<Self>, socket: TcpStream) {
        let mut exchange = pin!(self.exchange(socket));
        // The deadline moves, so each expiry of the timer looks at it again.
        while self.deadline.get().is_none_or(|deadline| Instant::now() < deadline) {
            let wake = self.deadline.get().unwrap_or_else(|| Instant::now() + TRANSFER_TIME_MAX);
            if let Ok(outcome) = timeout_at(wake, &mut exchange).await {
                if let Err(error) = outcome {
                    tracing::debug!(%error, "a request to the admin listener was not answered");
                }
                return;
            }
        }
    }

    async fn exchange(&self, socket: TcpStream) -> Result<(), Box<dyn Error>> {
        socket.set_nodelay(true)?;
        let mut first = [0];
        socket.peek(&mut first).await?;
        let tls = self.server.acceptor.tls_config();
        let lacks_tls = tls.is_some() && first != [TLS_HANDSHAKE];
        let stream: Box<dyn Stream> = match tls {
            Some(config) if !lacks_tls => Box::new(TlsAcceptor::from(config).accept(socket).await?),
            _ => Box::new(socket),
        };
        let service = service_fn(move |request| async move {
            let response = match self.receive(request).await {
                _ if lacks_tls => Response::text(400, "this port speaks HTTPS"),
                Ok(request) => self.respond(request).await,
                Err(refusal) => refusal,
            };
            Ok::<_, Infallible>(response.into_hyper())
        });
        let mut http = http1::Builder::new();
        http.keep_alive(false).half_close(true).title_case_headers(true);
        http.max_buf_size(HEAD_BYTES_MAX).max_headers(HEADERS_MAX).header_read_timeout(None);
        Ok(http.serve_connection(TokioIo::new(stream), service).await?)
    }

    /// Reads the body. An error is the refusal to send.
    async fn receive(&self, request: hyper::Request<Incoming>) -> Result<Request, Response> {
        let (head, mut incoming) = request.into_parts();
        check_method(head.method.as_str())?;
        check_body_length(head.uri.path(), incoming.size_hint().lower() as usize)?;
        let mut body = Vec::new();
        while let Some(frame) = poll_fn(|context| Pin::new(&mut incoming).poll_frame(context)).await
        {
            let frame =
                frame.map_err(|_| Response::text(400, "the request's body is not whole"))?;
            body.extend_from_slice(&frame.into_data().unwrap_or_default());
            check_body_length(head.uri.path(), body.len())?;
        }
        let target = head.uri.path_and_query().map_or("", |it| it.as_str());
        let headers = head.headers.iter().map(|(name, value)| (name.as_str(), value.as_bytes()));
        Ok(Request::new(head.method.as_str(), target, headers, &body, self.peer))
    }

    async fn respond(&self, request: Request) -> Response {
        let answer = self.server.answer.clone();
        if request.path == LIVENESS {
            return answer(&request);
        }
        let busy =
            || Response::text(503, "too many requests at once; try again").with("Retry-After", "1");
        let permit = self.server.permits.borrow_mut().try_acquire(&request.path, self.peer.ip());
        let Some(permit) = permit else { return busy() };
        self.permit.replace(Some(permit.clone()));
        self.deadline.set(None);
        let (sender, receiver) = oneshot::channel();
        // Not the runtime's blocking pool: that panics if the system has no thread left.
        _ = thread::Builder::new().name("admin-client".into()).spawn(move || {
            let response = answer(&request);
            drop(permit);
            _ = sender.send(response);
        });
        let response = receiver.await.unwrap_or_else(|_| busy());
        self.deadline.set(Some(Instant::now() + TRANSFER_TIME_MAX));
        response
    }
}
