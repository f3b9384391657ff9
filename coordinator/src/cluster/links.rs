//! Links to other clusters, and the mirror topics that copy from them.
//!
//! ```text
//!  paused ◄─► mirroring ◄─► promoting ─► promoted
//!                ▲ │            │
//!                │ └─► failed ◄─┘        each of the four ─► failed over
//!                └───────┘
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use engine::ids::TopicId;

use super::access::Hidden;
use super::acl::coded;
use super::map::SharedMap;

mod note;

pub use note::Note;

/// A link: the way to a source cluster, and the choice of its topics and groups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Link {
    /// The source's cluster id.
    pub source: String,
    /// Some of its brokers, as `host:port` with commas between them.
    pub bootstrap: String,
    /// The text of a client's properties, with its secrets.
    pub client: Hidden,
    /// The [pattern](crate::link::Pattern) of the topics to mirror.
    pub topics: String,
    /// The pattern of those to leave out.
    pub excluded_topics: String,
    /// The pattern of the groups whose offsets are copied.
    pub groups: String,
    /// Whether ACLs are copied.
    pub acls: bool,
    /// Whether mirrors keep the records that the source deletes.
    pub keeps_deleted: bool,
    /// Whether mirrors go on after they have missed records or tombstones.
    pub accepts_gaps: bool,
    /// Most bytes per second that each broker copies; 0: no limit.
    pub throttle: i64,
    /// The time between two looks at the source's topics, settings, offsets and ACLs, in ms.
    pub sync_ms: i32,
    /// The replication factor of new mirrors; -1: this cluster's default.
    pub replication_factor: i16,
    /// Whether nothing is copied for now.
    pub paused: bool,
}

coded! {
    /// The state of a mirror topic.
    MirrorState { Mirroring = 1, Paused = 2, Failed = 3, Promoting = 4, Promoted = 5, FailedOver = 6, }
}

impl MirrorState {
    /// Whether producers may write.
    pub fn is_writable(self) -> bool {
        matches!(self, MirrorState::Promoted | MirrorState::FailedOver)
    }

    /// Whether leaders copy, unless the link is paused.
    pub fn is_copying(self) -> bool {
        matches!(self, MirrorState::Mirroring | MirrorState::Promoting)
    }

    /// Its name for people and scripts.
    pub fn word(self) -> &'static str {
        match self {
            MirrorState::Mirroring => "mirroring",
            MirrorState::Paused => "paused",
            MirrorState::Failed => "failed",
            MirrorState::Promoting => "promoting",
            MirrorState::Promoted => "promoted",
            MirrorState::FailedOver => "failed-over",
        }
    }
}

/// A topic that is a mirror, or was one. The entry goes with its link, or with its topic unless that was
/// writable ([`Note::Deleted`]).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mirror {
    /// The link's name.
    pub link: String,
    /// The id of the source's topic; zero if the source has none.
    pub source: TopicId,
    /// Its state.
    pub state: MirrorState,
    /// Why it is in that state, or a [`Note`]; may be empty.
    pub reason: String,
    /// Rises with each change of state, so that a late report of an earlier one has no effect, and at the end of the
    /// first copy.
    pub version: i32,
    /// As [`Link::accepts_gaps`], for this topic.
    pub accepts_gaps: bool,
    /// All records that the source had at this time are committed here, in ms since 1970. Kept up for compacted topics.
    pub synced_ms: i64,
}

impl Mirror {
    /// Whether it has neither caught up yet, nor been in another state. No consumer relies on it so far.
    pub fn is_in_first_copy(&self) -> bool {
        self.version == 0
    }
}

/// One change of [`Links`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LinkRecord {
    /// A link is new, or has other settings.
    Link {
        /// Its name.
        name: String,
        /// All of it.
        link: Arc<Link>,
    },
    /// The link of this name is gone, with the entries of its topics.
    Deleted(String),
    /// A mirror is new, or has changed.
    Mirror {
        /// The local topic.
        topic: TopicId,
        /// All of it.
        mirror: Arc<Mirror>,
    },
}

/// All links and mirrors of a cluster.
#[derive(Clone, Debug, Default)]
pub struct Links {
    links: BTreeMap<String, Arc<Link>>,
    mirrors: SharedMap<TopicId, Arc<Mirror>>,
}

impl Links {
    /// The link of this name.
    pub fn link(&self, name: &str) -> Option<&Arc<Link>> {
        self.links.get(name)
    }

    /// All links, by name.
    pub fn iter(&self) -> impl Iterator<Item = (&String, &Arc<Link>)> {
        self.links.iter()
    }

    /// A topic's entry, in any state.
    pub fn mirror(&self, topic: TopicId) -> Option<&Arc<Mirror>> {
        self.mirrors.get(&topic)
    }

    /// A topic's entry, if only its link may write to it.
    pub fn read_only(&self, topic: TopicId) -> Option<&Arc<Mirror>> {
        self.mirror(topic).filter(|mirror| !mirror.state.is_writable())
    }

    /// The entries of one link, in any state.
    pub fn mirrors_of<'a>(
        &'a self,
        link: &'a str,
    ) -> impl Iterator<Item = (TopicId, &'a Arc<Mirror>)> {
        self.mirrors.iter().filter(move |(_, it)| it.link == link).map(|(id, it)| (*id, it))
    }

    /// The topics that were deleted here after this link had made them writable: their names, and their ids at the source.
    pub fn deleted_of<'a>(&'a self, link: &'a str) -> BTreeSet<(&'a str, TopicId)> {
        let deleted = self.mirrors_of(link).filter_map(|(_, mirror)| match Note::of(mirror)? {
            Note::Deleted(name) => Some((name, mirror.source)),
            _ => None,
        });
        deleted.collect()
    }

    /// The records that rebuild it.
    pub(crate) fn records(&self) -> impl Iterator<Item = LinkRecord> {
        let links = self.iter();
        let links =
            links.map(|(name, it)| LinkRecord::Link { name: name.clone(), link: it.clone() });
        let mirrors = self.mirrors.iter();
        links.chain(mirrors.map(|(id, it)| LinkRecord::Mirror { topic: *id, mirror: it.clone() }))
    }

    pub(super) fn apply(&mut self, record: &LinkRecord) {
        match record {
            LinkRecord::Link { name, link } => _ = self.links.insert(name.clone(), link.clone()),
            LinkRecord::Mirror { topic, mirror } => _ = self.mirrors.insert(*topic, mirror.clone()),
            LinkRecord::Deleted(name) => {
                self.links.remove(name);
                let topics = Vec::from_iter(self.mirrors_of(name).map(|(id, _)| id));
                topics.into_iter().for_each(|id| self.forget_topic(id));
            }
        }
    }

    pub(super) fn forget_topic(&mut self, topic: TopicId) {
        self.mirrors.remove(&topic);
    }
}
