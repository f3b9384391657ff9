//! The topics of the cluster, and the settings of groups, as groups look at them.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use engine::ids::TopicId;

use super::patterns::Found;
use super::times::Own;
use crate::image::Image;

/// The topic metadata that groups need. It does not include racks: brokers have none yet.
pub trait Topics {
    /// Grows whenever anything changes.
    fn version(&self) -> i64;
    /// The version in which a topic last came, grew or went.
    fn changed(&self) -> i64 {
        self.version()
    }
    /// The topic of this name: its identity and how many partitions it has.
    fn by_name(&self, name: &str) -> Option<(TopicId, i32)>;
    /// The name of the topic with this identity.
    fn name(&self, id: TopicId) -> Option<&str>;
    /// The names of all topics.
    fn names(&self) -> Box<dyn Iterator<Item = &str> + '_>;
    /// A group's overrides of the broker's settings.
    fn own(&self, group: &str) -> Own;
    /// The topics that a regular expression matches, if it has been resolved.
    fn matching(&self, _pattern: &str) -> Option<Found> {
        None
    }
    /// Whether a member may join with matches that are older than the topics.
    fn takes_stale(&self) -> bool {
        false
    }
    /// The growth that the client of the current request has no room for.
    fn postponed(&self) -> Postponed {
        Postponed::Nothing
    }
    /// How many times all expressions have been resolved.
    fn looks(&self) -> u64 {
        0
    }
    /// The metadata image, if the topics come from one.
    fn image(&self) -> Option<&Image> {
        None
    }
    /// The test for topics that the client of the current request may describe, with the ACLs to
    /// apply it to. `None`: all topics.
    fn visible(&self) -> Option<(&Visible, &Image)> {
        None
    }
    /// Whether a topic passes that test.
    fn is_visible(&self, name: &str) -> bool {
        self.visible().is_none_or(|(may, by)| may(by, name))
    }
}

/// Growth that comes from other clients' topics, and waits for a later heartbeat. Each step includes the one before.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Postponed {
    /// The group follows the topics.
    #[default]
    Nothing,
    /// Its regular expressions keep their matches.
    Matches,
    /// It keeps its epoch and its target.
    Target,
}

/// Whether a client may describe the topic of this name. A regular expression matches only such
/// topics (Kafka's `TopicRegexResolver`).
pub type Visible = dyn Fn(&Image, &str) -> bool + Send + Sync;

/// The topics that were found, by expression.
pub type Matches = BTreeMap<Arc<str>, Found>;

/// The topics as the caller sees them. Shared across lanes. A machine uses the newest view that it
/// has received. The default view knows nothing.
#[derive(Clone, Default)]
pub struct View {
    topics: Option<Arc<dyn Topics + Send + Sync>>,
    /// The result of the last search for all regular expressions in use.
    matches: Arc<Matches>,
    looks: u64,
    /// The result for the expression that a request brings.
    brought: Option<(Arc<str>, Found)>,
    takes_stale: bool,
    postponed: Postponed,
    /// The rights of that request's client.
    visible: Option<Arc<Visible>>,
}

/// The version of a view in which nothing is known.
pub const UNKNOWN: i64 = -1;

impl View {
    /// A view of `topics`, whose version must not be negative.
    pub fn new(topics: Arc<dyn Topics + Send + Sync>) -> View {
        View { topics: Some(topics), ..View::default() }
    }

    /// Adds the matches of a regular expression.
    pub fn with(self, pattern: Arc<str>, found: Found) -> View {
        View { brought: Some((pattern, found)), ..self }
    }

    /// Lets a member join with matches that lack the newest topics. The caller has them resolved again afterwards.
    pub fn taking_stale(self, takes_stale: bool) -> View {
        View { takes_stale, ..self }
    }

    /// Limits regular expressions to the topics that a client may describe.
    pub fn limited_to(self, visible: Option<Arc<Visible>>) -> View {
        View { visible, ..self }
    }

    /// Postpones one step more, up to `most`. False: there is none.
    pub(crate) fn postpone(&mut self, most: Postponed) -> bool {
        self.postponed = match self.postponed {
            _ if self.postponed >= most => return false,
            Postponed::Nothing => Postponed::Matches,
            _ => Postponed::Target,
        };
        true
    }

    /// Whether it knows the topics, and none has this id.
    pub(crate) fn lacks(&self, id: TopicId) -> bool {
        self.topics.as_ref().is_some_and(|topics| topics.name(id).is_none())
    }

    /// Takes the matches and rights that a request brings, replacing those brought before.
    pub(crate) fn take_brought(&mut self, from: &mut View) {
        self.brought = from.brought.take();
        self.takes_stale = from.takes_stale;
        self.postponed = from.postponed;
        self.visible = from.visible.take();
    }

    /// Frees the matches that a request has brought. Nothing counts them.
    pub(crate) fn forget_brought(&mut self) {
        self.brought = None;
    }

    /// Switches to the topics of `newer` and keeps the matches of regular expressions.
    pub(crate) fn see(&mut self, newer: View) {
        self.topics = newer.topics;
    }

    /// A request's view with the topics that decide it: the machine may have `known` newer ones while it waited.
    pub(crate) fn at_least(&self, known: &View) -> Cow<'_, View> {
        match self.version() < known.version() {
            true => Cow::Owned(View { topics: known.topics.clone(), ..self.clone() }),
            false => Cow::Borrowed(self),
        }
    }

    /// The matches of the last search.
    pub(crate) fn searched(&self, pattern: &str) -> Option<Found> {
        self.matches.get(pattern).cloned()
    }

    /// Stores the result of a search for all regular expressions in use.
    pub(crate) fn on_look(&mut self, matches: Arc<Matches>) {
        self.matches = matches;
        self.looks += 1;
    }
}

impl fmt::Debug for View {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "View({})", self.version())
    }
}

impl Topics for View {
    fn version(&self) -> i64 {
        self.topics.as_ref().map_or(UNKNOWN, |topics| topics.version())
    }

    fn changed(&self) -> i64 {
        self.topics.as_ref().map_or(UNKNOWN, |topics| topics.changed())
    }

    fn by_name(&self, name: &str) -> Option<(TopicId, i32)> {
        self.topics.as_ref()?.by_name(name)
    }

    fn name(&self, id: TopicId) -> Option<&str> {
        self.topics.as_ref()?.name(id)
    }

    fn names(&self) -> Box<dyn Iterator<Item = &str> + '_> {
        match &self.topics {
            Some(topics) => topics.names(),
            None => Box::new(std::iter::empty()),
        }
    }

    fn own(&self, group: &str) -> Own {
        self.topics.as_ref().map(|topics| topics.own(group)).unwrap_or_default()
    }

    fn matching(&self, pattern: &str) -> Option<Found> {
        let brought = self.brought.as_ref().filter(|(text, _)| **text == *pattern);
        brought.map(|(_, found)| found.clone()).or_else(|| self.searched(pattern))
    }

    fn takes_stale(&self) -> bool {
        self.takes_stale
    }

    fn postponed(&self) -> Postponed {
        self.postponed
    }

    fn looks(&self) -> u64 {
        self.looks
    }

    fn visible(&self) -> Option<(&Visible, &Image)> {
        Some((self.visible.as_deref()?, self.topics.as_ref()?.image()?))
    }
}

impl Topics for Image {
    fn image(&self) -> Option<&Image> {
        Some(self)
    }

    fn version(&self) -> i64 {
        self.offset().to_wire()
    }

    fn changed(&self) -> i64 {
        self.cluster().topics_changed().to_wire()
    }

    fn by_name(&self, name: &str) -> Option<(TopicId, i32)> {
        let topic = self.topic(name)?;
        Some((topic.id, i32::try_from(topic.partitions.len()).expect("partitions are limited")))
    }

    fn name(&self, id: TopicId) -> Option<&str> {
        self.topic_by_id(id).map(|topic| &*topic.name)
    }

    fn names(&self) -> Box<dyn Iterator<Item = &str> + '_> {
        Box::new(self.topics().map(|topic| &*topic.name))
    }

    fn own(&self, group: &str) -> Own {
        self.group_overrides(group).map(Own::of).unwrap_or_default()
    }
}
