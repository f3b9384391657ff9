//! Connects to whichever address of a name answers first (RFC 8305). A peer may listen on only one of
//! its addresses, and a route to another may drop packets without a word.

use std::io;
use std::net::SocketAddr;
use std::task::Poll;
use std::time::Duration;

use engine::wait::Watch;
use futures_lite::{FutureExt, future};

use crate::env::NetEnv;

/// The head start of an attempt over the next one. RFC 8305 allows 100 ms, which leaves time for several
/// within the second that a link has to connect.
const ATTEMPT_DELAY: Duration = Duration::from_millis(100);

/// Tries the addresses in their order, and returns the first connection or the last error.
pub(crate) async fn connect_any<E: NetEnv>(
    env: &E,
    addresses: &[SocketAddr],
) -> io::Result<E::Stream> {
    if let [only] = addresses {
        return env.connect(*only).await;
    }
    let (begun, failures) = (env.now(), &Watch::new(0));
    let attempt = |(address, earlier): (SocketAddr, u32)| async move {
        let all_earlier_failed = async { _ = failures.reach(earlier.into()).await };
        future::or(all_earlier_failed, env.sleep_until(begun.after(ATTEMPT_DELAY * earlier))).await;
        env.connect(address).await.inspect_err(|_| failures.raise(failures.value() + 1))
    };
    let attempts = addresses.iter().copied().zip(0..).map(attempt).map(Box::pin);
    let mut attempts = Vec::from_iter(attempts);
    let mut outcome = Err(io::Error::new(io::ErrorKind::NotFound, "the name has no address"));
    let race = future::poll_fn(|context| {
        attempts.retain_mut(|attempt| {
            if outcome.is_ok() {
                return false;
            }
            attempt.poll(context).map(|ended| outcome = ended).is_pending()
        });
        if outcome.is_ok() || attempts.is_empty() { Poll::Ready(()) } else { Poll::Pending }
    });
    race.await;
    outcome
}

#[test]
fn an_address_that_refuses_or_is_silent_does_not_hide_the_next() {
    use crate::env::Stream;
    use crate::env::sim::SimNet;
    use engine::env::sim::{End, Sim};

    let sim = Sim::new(1);
    let net = SimNet::of(sim.executor());
    let [near, far, off] = [(); 3].map(|()| sim.node());
    let _ = (far.env(), off.env());
    off.end(End::PowerCut);
    let _binding = net.bind(&far, 1, 1).unwrap();
    let [open, closed, silent] = [(&far, 1), (&far, 2), (&off, 1)]
        .map(|(node, port)| SocketAddr::new(SimNet::address(node), port));
    let env = near.env();
    let peer = |addresses: &[SocketAddr]| {
        let connected = near.run(connect_any(&env, addresses)).unwrap();
        connected.map(|stream| stream.peer()).map_err(|error| error.kind())
    };
    let begun = sim.now();
    assert_eq!(peer(&[closed, open, silent]), Ok(open));
    assert_eq!(peer(&[silent, closed, open]), Ok(open));
    assert!(sim.now().since(begun) < Duration::from_secs(1), "no attempt had to time out");
    assert_eq!(peer(&[closed, closed]), Err(io::ErrorKind::ConnectionRefused));
    assert_eq!(peer(&[]), Err(io::ErrorKind::NotFound));
}
