//! The members of a classic group and the protocols that they offer. The counts are kept up to
//! date, so that a join does not scan the metadata of all other members.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;

use super::member::Member;
use crate::group::request::Join;
use crate::machine::Token;

/// The members by id. Only this type adds and removes members and changes their protocols.
#[derive(Default)]
pub(crate) struct Members {
    /// The bytes of their metadata.
    pub(super) bytes: usize,
    /// The lengths of their lists of protocols.
    pub(super) protocols: usize,
    by_id: BTreeMap<Arc<str>, Member>,
    /// How many members support each protocol. Kafka: `ClassicGroup.supportedProtocols`.
    able: BTreeMap<String, usize>,
}

impl Deref for Members {
    type Target = BTreeMap<Arc<str>, Member>;

    fn deref(&self) -> &Self::Target {
        &self.by_id
    }
}

impl Members {
    /// Adds a member. Its id must be unused.
    pub(crate) fn insert(&mut self, id: Arc<str>, member: Member) {
        self.count(&member);
        let before = self.by_id.insert(id, member);
        assert!(before.is_none(), "a member is replaced by taking it out first");
    }

    /// Takes a member out.
    pub(crate) fn remove(&mut self, id: &str) -> Option<Member> {
        let member = self.by_id.remove(id)?;
        self.discount(&member);
        Some(member)
    }

    /// A member rejoins, possibly with new metadata.
    pub(crate) fn renew(&mut self, id: &str, join: Join, from: Token) {
        let (id, mut member) = self.by_id.remove_entry(id).expect("it is a member");
        self.discount(&member);
        member.renew(join, from);
        self.insert(id, member);
    }

    /// A member, for changing anything except its protocols.
    pub(crate) fn member_mut(&mut self, id: &str) -> Option<&mut Member> {
        self.by_id.get_mut(id)
    }

    /// All members, for changing anything except their protocols.
    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = (&Arc<str>, &mut Member)> {
        self.by_id.iter_mut()
    }

    /// Whether all members support `protocol`.
    pub(crate) fn all_can(&self, protocol: &str) -> bool {
        self.able.get(protocol).copied().unwrap_or_default() == self.by_id.len()
    }

    fn count(&mut self, member: &Member) {
        self.bytes += member.bytes();
        self.protocols += member.protocols().len();
        for name in member.can_do() {
            match self.able.get_mut(name) {
                Some(count) => *count += 1,
                None => _ = self.able.insert(name.into(), 1),
            }
        }
    }

    fn discount(&mut self, member: &Member) {
        self.bytes -= member.bytes();
        self.protocols -= member.protocols().len();
        for name in member.can_do() {
            let count = self.able.get_mut(name).expect("it was counted when the member came");
            *count -= 1;
            if *count == 0 {
                self.able.remove(name);
            }
        }
    }
}
