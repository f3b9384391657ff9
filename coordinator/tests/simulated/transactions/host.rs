//! A machine on one broker for one term, with its log: replies and effects wait until everything
//! that the machine had seen is committed.

use coordinator::machine::{Machine, Moment, Observed, Outcome, Stored, Token};
use coordinator::transaction::request::Producer;
use engine::ids::Offset;

use super::partition::{Fenced, Ledger, Mark};

type Bytes = Option<Vec<u8>>;

/// The entry at one offset of a log.
#[derive(Clone)]
pub enum Entry {
    Plain(Bytes, Bytes),
    Pending(Producer, Bytes, Bytes),
    End(Mark),
}

/// A host's output, held until it may be released.
pub enum Out<M: Machine> {
    Reply(Token, M::Reply),
    Effect(M::Effect),
    Marked(Token),
}

pub struct Host<M: Machine> {
    pub up: bool,
    pub ready_at: u64,
    pub epoch: i32,
    pub log: Vec<Entry>,
    pub committed: usize,
    pub replicated: M::Replicated,
    pub volatile: M::Volatile,
    pub ledger: Ledger,
    held: Vec<(usize, Out<M>)>,
    /// A record that cannot be read again.
    pub unreadable: Option<String>,
}

impl<M: Machine> Host<M> {
    /// Takes over with what is in `log`.
    pub fn new(log: Vec<Entry>, epoch: i32, ready_at: u64) -> Host<M> {
        let mut host = Host {
            up: true,
            ready_at,
            epoch,
            committed: log.len(),
            log: Vec::new(),
            replicated: M::Replicated::default(),
            volatile: M::Volatile::default(),
            ledger: Ledger::default(),
            held: Vec::new(),
            unreadable: None,
        };
        log.into_iter().for_each(|entry| host.append(entry));
        host
    }

    fn append(&mut self, entry: Entry) {
        let at = Offset::new(self.log.len() as u64);
        let load = |key: &Bytes, value: &Bytes| M::Record::load(key.as_deref(), value.as_deref());
        let applied = match &entry {
            Entry::Plain(key, value) => {
                load(key, value).map(|record| M::apply(&mut self.replicated, at, &record))
            }
            Entry::Pending(producer, key, value) => {
                self.ledger.begin(*producer);
                let record = load(key, value);
                record
                    .map(|record| M::apply_pending(&mut self.replicated, at, producer.id, &record))
            }
            Entry::End(mark) => {
                self.ledger.mark(*mark).expect("it was written");
                M::apply_end(&mut self.replicated, mark.producer.id, mark.commit);
                Ok(())
            }
        };
        if let Err(error) = applied {
            self.unreadable.get_or_insert(error.to_string());
        }
        self.log.push(entry);
    }

    /// Lets the machine act; its records are part of a transaction of `producer`, if there is one.
    pub fn act(
        &mut self,
        config: &M::Config,
        at: Moment,
        producer: Option<Producer>,
        act: impl FnOnce(Observed<'_, M>, &mut M::Volatile, &mut Outcome<M>),
    ) -> Vec<Out<M>> {
        let mut out = Outcome::default();
        act(Observed { replicated: &self.replicated, config, at }, &mut self.volatile, &mut out);
        for record in out.records {
            let (key, value) = record.store();
            self.append(match producer {
                None => Entry::Plain(key, value),
                Some(producer) => Entry::Pending(producer, key, value),
            });
        }
        let end = self.log.len();
        let replies = out.replies.into_iter().map(|(token, reply)| Out::Reply(token, reply));
        let held = replies.chain(out.effects.into_iter().map(Out::Effect));
        self.held.extend(held.map(|held| (end, held)));
        out.early.into_iter().map(|(token, reply)| Out::Reply(token, reply)).collect()
    }

    /// The end of a producer's transaction; [`Out::Marked`] tells when it is committed.
    pub fn mark(&mut self, mark: Mark, token: Token) -> Result<(), Fenced> {
        if self.ledger.mark(mark)? {
            self.append(Entry::End(mark));
        }
        self.held.push((self.log.len(), Out::Marked(token)));
        Ok(())
    }

    /// The output that may be released now.
    pub fn release(&mut self) -> Vec<Out<M>> {
        let held = std::mem::take(&mut self.held).into_iter();
        let (ready, held) = held.partition(|(end, _)| *end <= self.committed);
        self.held = held;
        let ready: Vec<_> = ready;
        ready.into_iter().map(|(_, out)| out).collect()
    }

    /// Takes the waiting effects too early.
    pub fn take_effects(&mut self) -> Vec<Out<M>> {
        let held = std::mem::take(&mut self.held).into_iter();
        let (effects, held) = held.partition(|(_, out)| matches!(out, Out::Effect(_)));
        self.held = held;
        let effects: Vec<_> = effects;
        effects.into_iter().map(|(_, effect)| effect).collect()
    }

    /// When the machine wants to act next, in milliseconds.
    pub fn deadline(&self) -> Option<u64> {
        M::deadline(&self.volatile).map(|due| due.nanos().div_ceil(1_000_000))
    }
}
