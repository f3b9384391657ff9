//! Where the other controllers listen: by this node's settings, by their greetings, and by the log.
//!
//! The settings come first. The log's addresses serve for nodes that the settings do not name, or
//! that have moved since. But a log travels with every backup. If the settings name other addresses
//! for all members, this node is *relocated*: the log's addresses may belong to a cluster that still
//! runs, and are never dialled.

use std::collections::BTreeMap;

use engine::ids::BrokerId;
use engine::mutants::is_active;

use super::types::{Directory, Membership};
use super::{Mutant, Options};

/// The addresses that do not come from the log.
pub(super) struct Addresses {
    me: BrokerId,
    named: BTreeMap<BrokerId, String>,
    /// Where others say that they listen.
    announced: BTreeMap<BrokerId, (Directory, String)>,
    /// Where each has last welcomed this node.
    reached: BTreeMap<BrokerId, String>,
    /// Whether the others may name the address of another listener than this node uses.
    pub is_pinned: bool,
}

impl Addresses {
    pub(super) fn new(options: &Options) -> Addresses {
        let named = options.voters.iter().filter(|(_, address)| !address.is_empty());
        Addresses {
            me: options.me,
            named: named.cloned().collect(),
            announced: BTreeMap::new(),
            reached: BTreeMap::new(),
            is_pinned: false,
        }
    }

    pub(super) fn on_announced(&mut self, id: BrokerId, directory: Directory, address: String) {
        self.announced.insert(id, (directory, address));
    }

    pub(super) fn on_reached(&mut self, id: BrokerId, address: &str) {
        self.reached.insert(id, address.to_owned());
    }

    /// Where a node listens, as its greeting said. Without a directory, any node with that id counts.
    pub(super) fn announced(&self, id: BrokerId, directory: Option<Directory>) -> Option<&String> {
        let (of, address) = self.announced.get(&id)?;
        directory.is_none_or(|directory| directory == *of).then_some(address)
    }

    /// Whether the settings name this node, and contradict the log about every member that they name.
    pub(super) fn is_relocated(&self, members: &Membership) -> bool {
        let differs = |(id, named): (&BrokerId, &String)| {
            let logged = &members.get_node(id)?.endpoint;
            (!logged.is_empty()).then_some(logged != named)
        };
        let mut differences = self.named.iter().filter_map(differs).peekable();
        self.named.contains_key(&self.me)
            && differences.peek().is_some()
            && differences.all(|differs| differs)
            && !is_active(Mutant::DialInheritedAddresses)
    }

    /// The addresses at which to look for a node, the likeliest first.
    pub(super) fn candidates(
        &self,
        members: &Membership,
        id: BrokerId,
        directory: Option<Directory>,
    ) -> Vec<String> {
        let logged = members.get_node(&id).map(|member| &member.endpoint);
        let logged = logged.filter(|address| !address.is_empty() && !self.is_relocated(members));
        let mut all: Vec<String> = Vec::new();
        let sources = [self.named.get(&id), self.announced(id, directory), logged];
        for address in sources.into_iter().flatten() {
            if !all.contains(address) {
                all.push(address.clone());
            }
        }
        all.sort_by_key(|address| self.reached.get(&id) != Some(address));
        all
    }

    /// The address of a member for the log and for brokers; empty if none is known.
    pub(super) fn published(&self, members: &Membership, id: BrokerId) -> String {
        let Some(member) = members.get_node(&id) else { return String::new() };
        if let Some(named) = self.named.get(&id).filter(|_| self.is_pinned) {
            return named.clone();
        }
        if !self.is_relocated(members) {
            return member.endpoint.clone();
        }
        let address = self.announced(id, member.directory).or(self.named.get(&id));
        address.cloned().unwrap_or_default()
    }
}
