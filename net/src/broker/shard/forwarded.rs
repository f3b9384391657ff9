//! Appends the batches that other shards forward, in the order of each connection.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::pin::pin;
use std::time::Duration;

use engine::env::Queue;

use crate::broker::partitions::append::{
    Appended, Appending, Outcome, ProduceCall, is_plain, open_all,
};
use crate::broker::shard::Shard;
use crate::broker::shard::calls::Reply;
use crate::env::NetEnv;
use crate::top::{Cause, Trace};

/// Most batches of one call that are appended while the other calls of its shard wait.
const IN_LANE_PARTS_MAX: usize = 8;

/// The outcome of each batch, and the time that they have taken on their shard.
pub(crate) type Outcomes = (Vec<Outcome>, Trace);

type Called<E> = (ProduceCall, Reply<E, Outcomes>);
type Line<E> = VecDeque<Called<E>>;

/// Calls from other shards that wait because an earlier batch of the same connection takes longer
/// than a turn. A connection's line exists for as long as that batch takes.
struct Lines<E: NetEnv>(RefCell<BTreeMap<(usize, u64), Line<E>>>);

impl<E: NetEnv> Default for Lines<E> {
    fn default() -> Lines<E> {
        Lines(RefCell::default())
    }
}

/// Appends batches that another shard forwarded. Returns when that shard's next call may be served.
pub(crate) async fn serve<E: NetEnv>(
    shard: &Shard<E>,
    call: ProduceCall,
    reply: Reply<E, Outcomes>,
) {
    let connection = call.connection;
    if let Some(line) = shard.state::<Lines<E>>().0.borrow_mut().get_mut(&connection) {
        return line.push_back((call, reply));
    }
    let is_cheap = call.parts.len() <= IN_LANE_PARTS_MAX
        && call.parts.iter().all(|part| is_plain(shard.partitions(), &call, part));
    let (mut appending, trace) = (Appending::new(shard, call), Trace::new(shard.env().now()));
    if is_cheap
        && shard.metered(appending.call.time, pin!(appending.begin(shard.partitions()))).await
    {
        let timeout = appending.call.timeout;
        return answer(shard, appending.into_appended(), timeout, trace, reply);
    }
    shard.state::<Lines<E>>().0.borrow_mut().insert(connection, VecDeque::new());
    let of = shard.clone();
    shard.env().spawn(Queue::Request, async move {
        appending.call.tenant.adopt_task(of.env());
        let mut next = Some((appending, reply));
        while let Some((appending, reply)) = next {
            let mut trace = Trace::new(of.env().now());
            open_all(of.partitions(), appending.call.parts.iter().map(|it| it.id), &mut trace)
                .await;
            let timeout = appending.call.timeout;
            let appended = of
                .metered(appending.call.time, pin!(appending.finish(of.partitions(), &mut trace)))
                .await;
            answer(&of, appended, timeout, trace, reply);
            let mut lines = of.state::<Lines<E>>().0.borrow_mut();
            let called = lines.get_mut(&connection).and_then(VecDeque::pop_front);
            if called.is_none() {
                lines.remove(&connection);
            }
            next = called.map(|(call, reply)| (Appending::new(&of, call), reply));
        }
    });
}

/// Replies when all batches are as durable as requested, or the timeout has expired.
fn answer<E: NetEnv>(
    shard: &Shard<E>,
    appended: Appended,
    timeout: Option<Duration>,
    mut trace: Trace,
    reply: Reply<E, Outcomes>,
) {
    let of = shard.clone();
    shard.env().spawn(Queue::Request, async move {
        let (now, mut outcomes) = (of.env().now(), Vec::with_capacity(appended.tickets.len()));
        of.waited(&mut trace, Cause::Handler, now);
        let deadline = timeout.map(|timeout| now.after(timeout));
        appended.done(of.partitions(), deadline, &mut trace, |it| outcomes.push(it)).await;
        reply.send((outcomes, trace));
    });
}
