//! Outgoing messages as data. The transport takes them, delivers them and brings the responses
//! back.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use engine::ids::BrokerId;
use engine::wait::Watch;

use super::runtime::oneshot;

/// Most queued messages. Older ones, whose senders no longer wait, are dropped first.
const MESSAGES_MAX: usize = 1_000;

/// The time that a message gets for its length, at 1 MiB a second. A long entry that timed out on its way would
/// be sent again and again, and nothing after it would be committed.
pub(super) fn transfer_time(bytes: usize) -> Duration {
    Duration::from_millis(125) * (bytes >> 17) as u32
}

/// A message for another controller.
pub struct Outbound {
    /// The recipient.
    pub to: BrokerId,
    /// The recipient's address, from the membership.
    pub endpoint: String,
    /// To hand to its [`super::Quorum::receive`], unchanged.
    pub message: Vec<u8>,
    /// Where the answer goes.
    pub reply: Answering,
}

impl Outbound {
    /// How much longer than for a short message its transport has to wait.
    pub fn transfer_time(&self) -> Duration {
        transfer_time(self.message.len())
    }
}

/// Where an answer goes. Dropped without one: the message could not be delivered.
pub struct Answering(oneshot::Sender<Vec<u8>>);

impl Answering {
    /// Delivers the result of the recipient's `receive`.
    pub fn send(self, reply: Vec<u8>) {
        // The sender may have stopped waiting.
        let _ = self.0.send(reply);
    }

    /// Whether the sender still waits for the response.
    pub fn is_wanted(&self) -> bool {
        !self.0.is_closed()
    }
}

/// Messages that wait to be taken. Cloning shares them.
#[derive(Clone)]
pub struct Outbox(Rc<Inner>);

struct Inner {
    waiting: RefCell<VecDeque<Outbound>>,
    /// Rises with each message; closed when there will be no more.
    put: Watch,
}

impl Outbox {
    pub(super) fn new() -> Outbox {
        Outbox(Rc::new(Inner { waiting: RefCell::default(), put: Watch::new(0) }))
    }

    /// The next message; `None` when there will be none any more.
    pub async fn next(&self) -> Option<Outbound> {
        loop {
            let seen = self.0.put.value();
            while let Some(next) = self.take() {
                if next.reply.is_wanted() {
                    return Some(next);
                }
            }
            self.0.put.reach(seen + 1).await.ok()?;
        }
    }

    fn take(&self) -> Option<Outbound> {
        self.0.waiting.borrow_mut().pop_front()
    }

    /// Queues a message and returns the receiver for its response.
    pub(super) fn put(
        &self,
        to: BrokerId,
        endpoint: &str,
        message: Vec<u8>,
    ) -> oneshot::Receiver<Vec<u8>> {
        let (sender, receiver) = oneshot::channel();
        let reply = Answering(sender);
        let mut waiting = self.0.waiting.borrow_mut();
        if waiting.len() >= MESSAGES_MAX {
            waiting.retain(|message| message.reply.is_wanted());
        }
        if waiting.len() < MESSAGES_MAX && !self.0.put.is_closed() {
            waiting.push_back(Outbound { to, endpoint: endpoint.to_owned(), message, reply });
        }
        drop(waiting);
        self.0.put.raise(self.0.put.value() + 1);
        receiver
    }

    pub(super) fn close(&self) {
        self.0.waiting.borrow_mut().clear();
        self.0.put.close();
    }
}
