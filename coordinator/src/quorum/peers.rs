//! The other controllers: checks that a node that claims an id is the one that had it before.
//!
//! A voter is its id *and* its directory. The replicated membership holds the directories from its
//! first entry on. (An older release began quorums without them. There each node keeps the first
//! directory that it meets under a voter's id. The leader writes those into the membership before
//! any other decision, and sends no decisions to a voter whose directory is missing.) So no node
//! trusts a voter that returns with an empty directory.
//!
//! This node's membership may be out of date: it was down while a voter was replaced, or it is new
//! and replays the log. So another directory is admitted if its log is ahead of this node's. A node
//! cannot get there by itself, since it stands for election only once the log names its directory.
//!
//! A voter that returns with an older state of its directory is detected by its run: see
//! [`super::greeting`].

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::rc::Rc;

use engine::env::Env;
use engine::ids::BrokerId;
use engine::mutants::is_active;
use engine::time::Instant;
use engine::wait::{Gate, Pass, Watch};
use futures_lite::future;

use super::addresses::Addresses;
use super::facts::{HardState, PeerV2};
use super::log::Entries;
use super::memory::State;
use super::types::{Directory, LogId, Membership, Voter, number_of, term_of};
use super::wire::{AskBodyV1, AskV1, Refusal, RefusalV1, ReplyBodyV1, ReplyV1};
use super::{Mutant, Options};

/// Most peers whose self-reported identity is remembered.
const PEERS_MAX: usize = 16;

/// The other controllers, as this one knows them. Cloning shares it.
pub(super) struct Peers<E: Env>(Rc<Inner<E>>);

impl<E: Env> Clone for Peers<E> {
    fn clone(&self) -> Self {
        Peers(self.0.clone())
    }
}

struct Inner<E: Env> {
    env: E,
    options: Options,
    me: BrokerId,
    facts: HardState<E>,
    log: Entries<E>,
    state: Rc<State>,
    /// Peers that cannot be worked with, and why.
    trouble: RefCell<BTreeMap<BrokerId, Refusal>>,
    /// The controllers that have welcomed this run of this node.
    welcomed: RefCell<BTreeMap<BrokerId, Welcome>>,
    /// Rises with each of them.
    welcomes: Watch,
    /// Rises when there is a reason to greet at once.
    stir: Watch,
    addresses: RefCell<Addresses>,
    /// The word of this run, once it has begun to greet.
    word: Cell<Option<u64>>,
    /// Directories that have replaced a member of this node's log, and have yet to be greeted.
    replacements: RefCell<BTreeMap<BrokerId, Directory>>,
    /// Whether the operator was told that the quorum knows this id with another directory.
    has_warned: Cell<bool>,
    /// When each follower last said that it has room; `None`: it is short of space.
    room: RefCell<BTreeMap<BrokerId, Option<Instant>>>,
    /// The followers that have last said that their disk is slow to write.
    lagging: RefCell<BTreeSet<BrokerId>>,
    /// Whether a peer knows this run.
    is_known: Cell<bool>,
    /// Messages from other controllers that openraft has not answered yet.
    answering: Gate,
    /// Whether this node begins a quorum at the moment.
    founding: Cell<bool>,
}

/// A peer's answer to the greeting of this run.
pub(super) struct Welcome {
    pub directory: Directory,
    pub address: String,
    /// All addresses that were known for the peer then.
    pub candidates: Vec<String>,
}

/// While this guard lives, no message from another controller reaches openraft.
pub(super) struct Founding<E: Env>(Peers<E>);

impl<E: Env> Drop for Founding<E> {
    fn drop(&mut self) {
        self.0.0.founding.set(false);
    }
}

impl<E: Env> Peers<E> {
    pub(super) fn new(
        env: &E,
        options: &Options,
        facts: &HardState<E>,
        log: &Entries<E>,
        state: &Rc<State>,
    ) -> Peers<E> {
        Peers(Rc::new(Inner {
            env: env.clone(),
            options: options.clone(),
            me: options.me,
            facts: facts.clone(),
            log: log.clone(),
            state: state.clone(),
            trouble: RefCell::default(),
            welcomed: RefCell::default(),
            welcomes: Watch::new(0),
            stir: Watch::new(0),
            addresses: RefCell::new(Addresses::new(options)),
            word: Cell::new(None),
            replacements: RefCell::default(),
            has_warned: Cell::new(false),
            room: RefCell::default(),
            lagging: RefCell::default(),
            is_known: Cell::new(false),
            answering: Gate::default(),
            founding: Cell::new(false),
        }))
    }

    /// Whether this node has anything of a quorum's log.
    pub(super) fn has_log(&self) -> bool {
        let (log, state) = (&self.0.log, &self.0.state);
        log.last().is_some() || state.last.borrow().is_some() || state.found.borrow().is_some()
    }

    /// The number of the quorum whose log this node has, or in which it voted; 0 without one.
    pub(super) fn number(&self) -> u32 {
        let voted = || self.0.facts.vote().map_or(0, |vote| number_of(vote.leader_id.term));
        self.last().map_or_else(voted, |last| number_of(term_of(&last)))
    }

    fn last(&self) -> Option<LogId> {
        self.0.log.last().max(*self.0.state.last.borrow())
    }

    /// Whether a member with this node's id is this node, and not one that it replaces.
    pub(super) fn is_me(&self, member: &Voter) -> bool {
        member.directory.is_none_or(|directory| directory == self.0.facts.directory())
            || is_active(Mutant::CampaignAsPredecessor)
    }

    /// Whether this node has the lowest id of several configured voters.
    pub(super) fn is_first(&self) -> bool {
        let named = &self.0.options.voters;
        let first = named.iter().map(|(id, _)| *id).min();
        named.len() > 1 && first == Some(self.0.me)
    }

    /// Where this node listens, if its settings or the membership say so.
    pub(super) fn own_endpoint(&self) -> String {
        let own = self.0.options.voters.iter().find(|(id, _)| *id == self.0.me);
        let as_member = || {
            let member = self.newest().get_node(&self.0.me).cloned()?;
            self.is_me(&member).then_some(member.endpoint)
        };
        own.map(|(_, endpoint)| endpoint.clone()).or_else(as_member).unwrap_or_default()
    }

    /// Whether the addresses in the log are those of another place: see [`super::addresses`].
    pub(super) fn is_relocated(&self) -> bool {
        self.0.addresses.borrow().is_relocated(&self.newest())
    }

    /// The address of a member for brokers and operators.
    pub(super) fn published(&self, members: &Membership, id: BrokerId) -> String {
        self.0.addresses.borrow().published(members, id)
    }

    pub(super) fn pin_addresses(&self) {
        self.0.addresses.borrow_mut().is_pinned = true;
    }

    /// The directory that should answer under an id, where that is known.
    pub(super) fn expected(&self, id: BrokerId) -> Option<Directory> {
        self.0.replacements.borrow().get(&id).copied().or_else(|| self.directory(id))
    }

    /// The addresses at which to look for a node. One that is neither a member nor configured has none.
    pub(super) fn candidates(&self, id: BrokerId) -> Vec<String> {
        let newest = self.newest();
        let is_named = self.0.options.voters.iter().any(|(named, _)| *named == id);
        if id == self.0.me || !(is_named || newest.get_node(&id).is_some()) {
            return Vec::new();
        }
        self.0.addresses.borrow().candidates(&newest, id, self.expected(id))
    }

    /// The address at which a peer has welcomed this run. The welcome of an unexpected directory
    /// lapses when there is another address to try.
    pub(super) fn welcomed_at(&self, id: BrokerId) -> Option<String> {
        let welcomed = self.0.welcomed.borrow();
        let welcome = welcomed.get(&id)?;
        let holds = self.expected(id).is_none_or(|expected| expected == welcome.directory)
            || self.candidates(id).iter().all(|address| welcome.candidates.contains(address));
        holds.then(|| welcome.address.clone())
    }

    /// A peer has not answered. If it may listen elsewhere, a new greeting looks for it.
    pub(super) fn on_silent(&self, id: BrokerId) {
        let Some(address) = self.welcomed_at(id) else { return };
        if self.candidates(id).iter().any(|other| *other != address) {
            self.0.welcomed.borrow_mut().remove(&id);
        }
    }

    /// The nodes to greet now, and their addresses. A node that is to begin a quorum asks all at
    /// once, each time.
    pub(super) fn to_greet(&self) -> BTreeMap<BrokerId, Vec<String>> {
        let newest = self.newest();
        let named = self.0.options.voters.iter().map(|(id, _)| *id);
        let asks_all = !self.has_log() && self.is_first();
        let ids = named.chain(newest.nodes().map(|(id, _)| *id));
        let due = ids.filter(|id| asks_all || self.welcomed_at(*id).is_none());
        due.map(|id| (id, self.candidates(id))).filter(|(_, all)| !all.is_empty()).collect()
    }

    pub(super) fn word(&self) -> Option<u64> {
        self.0.word.get()
    }

    pub(super) fn set_word(&self, word: u64) {
        self.0.word.set(Some(word));
    }

    /// To be given to [`Peers::stir_after`].
    pub(super) fn stirred(&self) -> u64 {
        self.0.stir.value()
    }

    /// Waits for a reason to greet at once that came after `seen`.
    pub(super) async fn stir_after(&self, seen: u64) {
        let _ = self.0.stir.reach(seen + 1).await;
    }

    fn stir(&self) {
        self.0.stir.raise(self.0.stir.value() + 1);
    }

    /// Notes that a peer has welcomed this run.
    pub(super) fn welcomed_by(&self, id: BrokerId, welcome: Welcome) {
        if self.expected(id) == Some(welcome.directory) {
            self.0.addresses.borrow_mut().on_reached(id, &welcome.address);
        }
        self.0.replacements.borrow_mut().remove(&id);
        self.0.welcomed.borrow_mut().insert(id, welcome);
        self.0.welcomes.raise(self.0.welcomes.value() + 1);
    }

    /// Records that a peer knows this run.
    pub(super) async fn note_run(&self, run: u64) -> io::Result<()> {
        match self.0.is_known.replace(true) {
            true => Ok(()),
            false => self.0.facts.save_run(run).await,
        }
    }

    /// Waits until the peer has welcomed this run. A node that is neither a member nor configured
    /// cannot be greeted.
    pub(super) async fn welcome(&self, id: BrokerId) {
        loop {
            let seen = self.0.welcomes.value();
            if self.welcomed_at(id).is_some() || self.candidates(id).is_empty() {
                return;
            }
            self.stir();
            if self.0.welcomes.reach(seen + 1).await.is_err() {
                return;
            }
        }
    }

    /// Lets a request of quorum `number` through to openraft. The caller must keep the result until
    /// openraft has answered.
    pub(super) async fn pass(&self, from: BrokerId, number: u32) -> Result<Pass, RefusalV1> {
        let patience = self.0.options.election_timeout;
        let late = async {
            self.0.env.sleep_until(self.0.env.now().after(patience)).await;
            false
        };
        let welcome = async {
            self.welcome(from).await;
            true
        };
        if !future::or(welcome, late).await || self.0.founding.get() {
            return Err(RefusalV1::Unmet);
        }
        let mine = self.number();
        let is_same = if self.has_log() { number == mine } else { number >= mine };
        if !is_same && !is_active(Mutant::ObeyStrangers) {
            return Err(RefusalV1::OtherQuorum);
        }
        self.0.answering.enter().ok_or(RefusalV1::Unmet)
    }

    /// Starts founding a quorum; `None` if another quorum may already have claimed this node.
    pub(super) fn found(&self) -> Option<Founding<E>> {
        if self.has_log() || self.0.answering.inside() > 0 || self.0.founding.replace(true) {
            return None;
        }
        Some(Founding(self.clone()))
    }

    /// Whether no later run of a directory is known, and no other run with that number.
    fn is_newest(&self, (id, directory): (BrokerId, Directory), run: u64, words: &[u64]) -> bool {
        self.0.facts.peer(id, directory).is_none_or(|known| {
            known.run < run || (known.run == run && words.contains(&known.word))
        })
    }

    /// Whether a greeting comes from a member's directory, and from another run than this node knows.
    pub(super) fn is_unknown_run(
        &self,
        from: (BrokerId, Directory),
        run: u64,
        words: &[u64],
    ) -> bool {
        let (id, directory) = from;
        let known = self.0.facts.peer(id, directory);
        self.directory(id) == Some(directory)
            && known.is_none_or(|known| known.run != run || words.last() != Some(&known.word))
            && !is_active(Mutant::BelieveTwins)
    }

    /// Answers a greeting. Each run is remembered before it is welcomed.
    pub(super) async fn greeted(
        &self,
        from: (BrokerId, Directory),
        run: u64,
        words: &[u64],
        endpoint: String,
    ) -> io::Result<ReplyBodyV1> {
        let (id, directory) = from;
        let word = words.last().copied().unwrap_or(0);
        let new = PeerV2 { id: id.0, directory: directory.0, run, word };
        let known = self.0.facts.peer(id, directory);
        let is_newest = self.is_newest(from, run, words);
        if !is_newest && !is_active(Mutant::BelieveCopies) {
            tracing::warn!(node = %id, %directory, "refused a copy of an older directory");
            return Ok(ReplyBodyV1::Refused(RefusalV1::OldCopy));
        }
        if known.as_ref() != Some(&new) {
            self.save(new).await?;
        }
        if !endpoint.is_empty() {
            self.0.addresses.borrow_mut().on_announced(id, directory, endpoint);
        }
        if self.welcomed_at(id).is_none() {
            // The peer is up now.
            self.stir();
        }
        let named = self.0.options.voters.iter().map(|(id, _)| id.0).collect();
        Ok(ReplyBodyV1::Welcome { has_log: self.has_log(), number: self.number(), named })
    }

    /// Remembers a peer, if need be at the cost of one that is no member.
    async fn save(&self, peer: PeerV2) -> io::Result<()> {
        let newest = self.newest();
        let stays = |known: &PeerV2| {
            let member = newest.get_node(&BrokerId(known.id));
            member.is_some_and(|it| it.directory.is_none_or(|its| its.0 == known.directory))
        };
        self.0.facts.save_peer(peer, PEERS_MAX, stays).await
    }

    /// The newest membership that this node has heard of, committed or not.
    pub(super) fn newest(&self) -> Membership {
        let committed = self.0.state.membership();
        let from = committed.log_id().map_or(0, |id| id.index + 1);
        self.0.log.membership(from).unwrap_or_else(|| committed.membership().clone())
    }

    /// The directory that a node must have, where that is known.
    pub(super) fn directory(&self, id: BrokerId) -> Option<Directory> {
        let newest = self.newest();
        let member = newest.get_node(&id)?;
        member.directory.or_else(|| self.met(id))
    }

    fn met(&self, id: BrokerId) -> Option<Directory> {
        self.0.facts.first_directory(id)
    }

    /// Whether a node's directory stands in the membership.
    pub(super) fn is_introduced(&self, id: BrokerId) -> bool {
        let membership = self.newest();
        membership.get_node(&id).is_some_and(|voter| voter.directory.is_some())
    }

    /// Whether a majority of the voters is introduced.
    pub(super) fn is_majority_introduced(&self) -> bool {
        let membership = self.newest();
        membership.get_joint_config().iter().all(|voters| {
            let introduced = |id: &&BrokerId| {
                membership.get_node(id).is_some_and(|voter| voter.directory.is_some())
            };
            voters.iter().filter(introduced).count() * 2 > voters.len()
        })
    }

    /// Members whose directory is known here and does not stand in the membership, and those that
    /// listen elsewhere than it says. A relocated node replaces all addresses at once.
    pub(super) fn to_introduce(&self) -> BTreeMap<BrokerId, Voter> {
        let newest = self.newest();
        let changed = newest.nodes().filter_map(|(id, voter)| {
            let is_me = *id == self.0.me;
            let met = || if is_me { Some(self.0.facts.directory()) } else { self.met(*id) };
            let directory = voter.directory.or_else(met);
            let addresses = self.0.addresses.borrow();
            let endpoint = match is_me {
                true => Some(self.own_endpoint()),
                false => directory.and_then(|_| addresses.announced(*id, directory).cloned()),
            };
            let endpoint = endpoint.filter(|endpoint| !endpoint.is_empty());
            let endpoint = endpoint.unwrap_or_else(|| addresses.published(&newest, *id));
            let now = Voter { directory, endpoint };
            (now != *voter).then_some((*id, now))
        });
        changed.collect()
    }

    /// The nodes that cannot be worked with, and why.
    pub(super) fn trouble(&self) -> BTreeMap<BrokerId, Refusal> {
        self.0.trouble.borrow().clone()
    }

    /// Forgets why a node could not be worked with.
    pub(super) fn clear_trouble(&self, id: BrokerId) {
        self.0.trouble.borrow_mut().remove(&id);
    }

    /// A request that carries this node's identity.
    pub(super) fn ask(&self, to: BrokerId, body: AskBodyV1) -> AskV1 {
        let facts = &self.0.facts;
        AskV1 {
            cluster: facts.cluster(),
            from: self.0.me.0,
            from_directory: facts.directory().0,
            to: to.0,
            to_directory: self.directory(to).map(|directory| directory.0),
            body,
        }
    }

    /// A follower has answered an append.
    pub(super) fn on_appended(&self, id: BrokerId, has_room: bool, is_lagging: bool) {
        self.0.room.borrow_mut().insert(id, has_room.then(|| self.0.env.now()));
        let mut lagging = self.0.lagging.borrow_mut();
        let _ = if is_lagging { lagging.insert(id) } else { lagging.remove(&id) };
    }

    /// Whether a follower has last said that its disk is slow to write.
    pub(super) fn is_lagging(&self, id: BrokerId) -> bool {
        self.0.lagging.borrow().contains(&id)
    }

    /// The messages that openraft has not answered yet.
    pub(super) fn unanswered(&self) -> u64 {
        self.0.answering.inside()
    }

    /// Whether this leader cannot commit without a follower that is short of space.
    pub(super) fn needs_a_full_one(&self) -> bool {
        let (room, now) = (self.0.room.borrow(), self.0.env.now());
        if room.values().all(Option::is_some) {
            return false;
        }
        let is_recent = |at: Instant| now.since(at) < 2 * self.0.options.election_timeout;
        let has_room =
            |id| id == self.0.me || room.get(&id).is_some_and(|at| at.is_some_and(is_recent));
        let voters = Vec::from_iter(self.newest().voter_ids().map(has_room));
        voters.iter().filter(|it| **it).count() <= voters.len() / 2
    }

    /// A response that carries this node's identity.
    pub(super) fn reply(&self, body: ReplyBodyV1) -> ReplyV1 {
        ReplyV1 { from: self.0.me.0, directory: self.0.facts.directory().0, body }
    }

    /// Checks that a request is for this node and from the node that it claims. The first claim is
    /// trusted and stored.
    pub(super) async fn admit(&self, ask: &AskV1) -> io::Result<Result<(), RefusalV1>> {
        let facts = &self.0.facts;
        if let (Some(mine), Some(theirs)) = (facts.cluster(), &ask.cluster)
            && mine != *theirs
        {
            return Ok(Err(RefusalV1::OtherCluster(mine)));
        }
        if ask.to != self.0.me.0 || ask.from == self.0.me.0 {
            return Ok(Err(RefusalV1::OtherNode(self.0.me.0)));
        }
        let mine = facts.directory().0;
        if ask.to_directory.is_some_and(|meant| meant != mine) {
            if !self.has_log() && !self.0.has_warned.replace(true) {
                tracing::warn!(
                    "the quorum knows this node's id with another directory; if that one is gone, \
                     let this node vote with `ringbolt quorum add HOST:PORT --remove {}`",
                    self.0.me
                );
            }
            return Ok(Err(RefusalV1::OtherDirectory(mine)));
        }
        let from = BrokerId(ask.from);
        let directory = Directory(ask.from_directory);
        // A greeting grants nothing, so any directory may send one.
        if let Err(stranger) = self.meet(from, directory).await?
            && let Some(number) = ask.body.number()
        {
            if number != self.number() {
                return Ok(Err(RefusalV1::OtherQuorum));
            }
            let is_replacement = ask.to_directory.is_some() && ask.body.is_ahead_of(self.last());
            if !is_replacement || is_active(Mutant::RefuseReplacements) {
                return Ok(Err(stranger));
            }
            if self.0.welcomed.borrow().get(&from).is_none_or(|by| by.directory != directory) {
                // It may listen elsewhere than this node's log says. It answers this refusal with
                // a greeting, which has its address.
                self.0.welcomed.borrow_mut().remove(&from);
                self.0.replacements.borrow_mut().insert(from, directory);
                self.stir();
                return Ok(Err(RefusalV1::Unmet));
            }
        }
        // A welcome counts only for the directory that gave it.
        self.0.welcomed.borrow_mut().retain(|id, by| *id != from || by.directory == directory);
        Ok(Ok(()))
    }

    /// Checks that a response is from the node that was asked.
    pub(super) async fn check(
        &self,
        asked: BrokerId,
        reply: &ReplyV1,
    ) -> io::Result<Result<(), Refusal>> {
        if reply.from != asked.0 {
            return Ok(Err(self.note(asked, Refusal::OtherNode(BrokerId(reply.from)))));
        }
        let directory = Directory(reply.directory);
        if let Err(RefusalV1::Stranger(_)) = self.meet(asked, directory).await? {
            return Ok(Err(self.note(asked, Refusal::OtherDirectory(directory))));
        }
        if let ReplyBodyV1::Refused(refusal) = &reply.body {
            if *refusal == RefusalV1::Unmet {
                self.0.welcomed.borrow_mut().remove(&asked);
            }
            return Ok(Err(self.note(asked, refusal.clone().into())));
        }
        self.clear_trouble(asked);
        Ok(Ok(()))
    }

    async fn meet(&self, id: BrokerId, directory: Directory) -> io::Result<Result<(), RefusalV1>> {
        match self.directory(id) {
            Some(known) if known == directory => Ok(Ok(())),
            Some(known) => Ok(Err(RefusalV1::Stranger(known.0))),
            None => {
                if self.newest().get_node(&id).is_some() {
                    self.save(PeerV2 { id: id.0, directory: directory.0, run: 0, word: 0 }).await?;
                }
                Ok(Ok(()))
            }
        }
    }

    /// Remembers why a peer cannot be worked with, and says so once.
    fn note(&self, peer: BrokerId, refusal: Refusal) -> Refusal {
        let before = self.0.trouble.borrow_mut().insert(peer, refusal.clone());
        if before.as_ref() != Some(&refusal) {
            tracing::warn!(%peer, %refusal, "another controller does not work with this one");
        }
        refusal
    }
}
