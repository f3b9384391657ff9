//! Accepts connections, and serves each with hyper, on one thread.

use std::any::Any;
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
use security::{Acceptor, Principal};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::task::{self, AbortHandle, LocalSet};
use tokio::time::{Instant, sleep, timeout_at};
use tokio_rustls::TlsAcceptor;

use super::limits::{self, LIVENESS, Permits, TRANSFER_TIME_MAX};
use super::message::{HEAD_BYTES_MAX, HEADERS_MAX};
use super::purpose::{self, LANES};
use super::{Purpose, Request, Response};

/// A longer body of the registry is *long*. A connection that is kept holds no more than this without a permit.
const SHORT_BODY_BYTES_MAX: usize = 32 << 10;
/// A connection that is kept is closed after so long without a request.
const IDLE_TIME_MAX: Duration = Duration::from_secs(60);
/// Most long requests of the registry that are in memory.
const LONG_REQUESTS_MAX: usize = 8;
/// The first byte of every ClientHello (RFC 8446, 5.1).
const TLS_HANDSHAKE: u8 = 22;

/// A request counts as in progress until all clones of this are dropped.
type Permit = Arc<dyn Any + Send + Sync>;

pub(super) type Answer = Arc<dyn Fn(&Request) -> Response + Send + Sync>;

/// A socket with or without TLS. As a trait object, it has hyper compiled once for both.
trait Stream: AsyncRead + AsyncWrite + Unpin {}

impl<T: AsyncRead + AsyncWrite + Unpin> Stream for T {}

struct Server {
    purpose: Purpose,
    acceptor: Arc<Acceptor>,
    answer: Answer,
    permits: RefCell<Permits>,
    lanes: [Arc<Semaphore>; LANES.len()],
    long_requests: Arc<Semaphore>,
}

struct Connection {
    server: Rc<Server>,
    peer: SocketAddr,
    /// The client must have sent its request, or read the response, by then. `None` in between.
    deadline: Cell<Option<Instant>>,
    /// Held from the end of the request until the response is sent, or is short and ready.
    permit: RefCell<Option<Permit>>,
    /// When it was accepted, or had its last response.
    idle_since: Cell<Instant>,
}

/// Starts the thread that serves a non-blocking listener.
pub(super) fn spawn(
    purpose: Purpose,
    listener: std::net::TcpListener,
    acceptor: Arc<Acceptor>,
    answer: Answer,
) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let listener = runtime.block_on(async { TcpListener::from_std(listener) })?;
    thread::Builder::new().name(purpose.name().into()).spawn(move || {
        let (permits, lanes) = (RefCell::default(), LANES.map(|it| Semaphore::new(it).into()));
        let long_requests = Semaphore::new(LONG_REQUESTS_MAX).into();
        let server = Rc::new(Server { purpose, acceptor, answer, permits, lanes, long_requests });
        LocalSet::new().block_on(&runtime, accept(listener, server));
    })?;
    Ok(())
}

async fn accept(listener: TcpListener, server: Rc<Server>) {
    let mut all: Vec<(Weak<Connection>, AbortHandle)> = Vec::new();
    loop {
        let (socket, peer) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::debug!(%error, "the {} listener pauses", server.purpose.name());
                // Out of descriptors, perhaps: not again at once.
                sleep(Duration::from_millis(10)).await;
                continue;
            }
        };
        all.retain(|(it, _)| it.strong_count() > 0);
        let open = all.iter().enumerate().filter_map(|(at, (it, _))| Some((at, it.upgrade()?)));
        let mut waiting = Vec::from_iter(open.filter(|(_, it)| it.permit.borrow().is_none()));
        if waiting.len() >= server.purpose.waiting_max() {
            waiting.sort_by_key(|(_, it)| it.idle_since.get());
            let (at, _) =
                waiting[limits::eviction_victim(waiting.iter().map(|(_, it)| it.peer.ip()))];
            all.remove(at).1.abort();
        }
        drop(waiting);
        let connection = Rc::new(Connection {
            server: server.clone(),
            peer,
            deadline: Cell::new(Some(Instant::now() + TRANSFER_TIME_MAX)),
            permit: RefCell::default(),
            idle_since: Cell::new(Instant::now()),
        });
        let entry = Rc::downgrade(&connection);
        all.push((entry, task::spawn_local(connection.run(socket)).abort_handle()));
        // A request that has arrived is read before later connections can evict it.
        task::yield_now().await;
    }
}

impl Connection {
    async fn run(self: Rc<Self>, socket: TcpStream) {
        let mut exchange = pin!(self.exchange(socket));
        // The deadline moves, so each expiry of the timer looks at it again.
        while self.deadline.get().is_none_or(|deadline| Instant::now() < deadline) {
            let soon = Instant::now() + TRANSFER_TIME_MAX;
            let wake = self.deadline.get().map_or(soon, |deadline| deadline.min(soon));
            if let Ok(outcome) = timeout_at(wake, &mut exchange).await {
                if let Err(error) = outcome {
                    tracing::debug!(%error, "a request to the {} listener was not answered", self.server.purpose.name());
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
        let mut certificate = Ok(Principal::anonymous());
        let stream: Box<dyn Stream> = match tls {
            Some(config) if !lacks_tls => {
                let stream = TlsAcceptor::from(config).accept(socket).await?;
                certificate = self.server.acceptor.principal_of(stream.get_ref().1);
                Box::new(stream)
            }
            _ => Box::new(socket),
        };
        let (purpose, certificate) = (self.server.purpose, &certificate);
        let service = service_fn(move |request| async move {
            let response = match self.receive(request).await {
                _ if lacks_tls => purpose.refusal(400, "this port speaks HTTPS"),
                Ok((mut request, _memory)) => {
                    request.certificate = certificate.clone();
                    self.respond(request).await
                }
                Err(refusal) => refusal,
            };
            Ok::<_, Infallible>(response.into_hyper())
        });
        let mut http = http1::Builder::new();
        http.keep_alive(purpose == Purpose::Registry).half_close(true).title_case_headers(true);
        http.max_buf_size(HEAD_BYTES_MAX).max_headers(HEADERS_MAX).header_read_timeout(None);
        Ok(http.serve_connection(TokioIo::new(stream), service).await?)
    }

    /// Reads the body. A long one comes with the permit for its memory. An error is the refusal to send.
    async fn receive(
        &self,
        request: hyper::Request<Incoming>,
    ) -> Result<(Request, Option<OwnedSemaphorePermit>), Response> {
        let ((head, mut incoming), purpose) = (request.into_parts(), self.server.purpose);
        let check = |bytes| purpose.check(head.method.as_str(), head.uri.path(), bytes);
        check(incoming.size_hint().lower() as usize)?;
        let (mut body, mut memory) = (Vec::new(), None);
        while let Some(frame) = poll_fn(|context| Pin::new(&mut incoming).poll_frame(context)).await
        {
            let frame =
                frame.map_err(|_| purpose.refusal(400, "the request's body is not whole"))?;
            body.extend_from_slice(&frame.into_data().unwrap_or_default());
            check(body.len())?;
            if purpose == Purpose::Registry && body.len() > SHORT_BODY_BYTES_MAX && memory.is_none()
            {
                self.deadline.set(None);
                memory = self.server.long_requests.clone().acquire_owned().await.ok();
                self.deadline.set(Some(Instant::now() + TRANSFER_TIME_MAX));
            }
        }
        let target = head.uri.path_and_query().map_or("", |it| it.as_str());
        let headers = head.headers.iter().map(|(name, value)| (name.as_str(), value.as_bytes()));
        Ok((Request::new(head.method.as_str(), target, headers, body, self.peer), memory))
    }

    async fn admit(&self, request: &Request) -> Option<Permit> {
        let Request { method, path, .. } = request;
        Some(match self.server.purpose {
            Purpose::Admin => self.server.permits.borrow_mut().try_acquire(path, self.peer.ip())?,
            Purpose::Registry => {
                let lane = self.server.lanes[purpose::lane(method, path)].clone();
                Arc::new(lane.acquire_owned().await.ok()?)
            }
        })
    }

    async fn respond(&self, request: Request) -> Response {
        let (answer, purpose) = (self.server.answer.clone(), self.server.purpose);
        if purpose == Purpose::Admin && request.path == LIVENESS {
            return answer(&request);
        }
        let busy = || {
            purpose.refusal(503, "too many requests at once; try again").with("Retry-After", "1")
        };
        self.deadline.set(None);
        let mut response = match self.admit(&request).await {
            Some(permit) => {
                self.permit.replace(Some(permit.clone()));
                let (sender, receiver) = oneshot::channel();
                // Not the runtime's blocking pool: that panics if the system has no thread left.
                _ = thread::Builder::new().name(format!("{}-client", purpose.name())).spawn(
                    move || {
                        let response = answer(&request);
                        drop(permit);
                        _ = sender.send(response);
                    },
                );
                receiver.await.unwrap_or_else(|_| busy())
            }
            None => busy(),
        };
        let mut time_max = TRANSFER_TIME_MAX;
        if purpose == Purpose::Registry && response.body_bytes() <= SHORT_BODY_BYTES_MAX {
            self.permit.take();
            time_max = IDLE_TIME_MAX;
        } else if purpose == Purpose::Registry {
            // Only the end of the connection tells that the response has left the memory.
            response = response.with("Connection", "close");
        }
        self.idle_since.set(Instant::now());
        self.deadline.set(Some(Instant::now() + time_max));
        response
    }
}
