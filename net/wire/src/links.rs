//! DescribeLinks (key 10,100, ours) and AlterLink (key 10,101, ours): links to other clusters, and their mirror topics.
//!
//! Version 0, flexible. Both are served on a broker's listeners and are not advertised ([`crate::apis::EXTENSIONS`]): a
//! broker has them if it supports the feature `link.version`. No response has a link's client properties.

use std::borrow::Cow;

use engine::ids::TopicId;

use super::message::message;
use super::{Array, ErrorCode};

/// The action that makes a link from `settings` and `client`.
pub const CREATE: i8 = 1;
/// The action that replaces them. An empty `client` keeps the present one.
pub const UPDATE: i8 = 2;
/// The action that removes a link.
pub const DELETE: i8 = 3;
/// The action that creates or widens the mirrors of `topics`.
pub const MIRROR: i8 = 4;
/// The action that applies `transitions`.
pub const MOVE: i8 = 5;
/// The action that stores `synced`.
pub const SYNCED: i8 = 6;

/// The problem of a link whose last finished round is older than [`DescribeRecentLinksRequest::age_max_ms`].
pub const OUTDATED: &str = "the link has not finished a new look at the source yet";

message! {
    /// Asks one broker for all links, and for its part in them.
    pub struct DescribeLinksRequest:
        request 10_100 -> DescribeLinksResponse<'r>, versions 0..=0, flexible 0;
    {
        /// Whether to return the partitions that the broker leads.
        include_partitions: bool,
    }

    /// The same request with its tagged fields. A broker before them ignores them.
    pub struct DescribeRecentLinksRequest<'a>:
        request 10_100 -> DescribeLinksResponse<'r>, versions 0..=0, flexible 0;
    {
        /// Whether to return the partitions that the broker leads.
        include_partitions: bool,
        /// A link whose last round began longer ago begins one now, and is described as [`OUTDATED`]. -1 for any age.
        age_max_ms: i32 [0.., tag 0] = -1,
        /// The link that this holds for; empty for all.
        link: &'a str [0.., tag 1],
    }

    /// The links as this broker sees them.
    pub struct DescribeLinksResponse<'a>: response 10_100, versions 0..=0, flexible 0;
    {
        /// Milliseconds for which the client is throttled.
        throttle_time_ms: i32,
        /// The error, if any.
        error_code: ErrorCode,
        /// By name.
        links: Array<'a, DescribedLink<'a>>,
    }

    /// A link.
    pub struct DescribedLink<'a> {
        /// Its name.
        name: Cow<'a, str>,
        /// Its settings.
        settings: Settings<'a>,
        /// Its topics.
        mirrors: Array<'a, DescribedMirror<'a>>,
        /// Whether this broker copies its settings, offsets and ACLs. Only that one fills the fields below.
        is_syncing: bool,
        /// The failures of the last round.
        problems: Array<'a, Cow<'a, str>>,
        /// The topics with records that stay behind at the source.
        blocked: Array<'a, Blocked<'a>>,
        /// The matching groups.
        groups: Array<'a, DescribedGroup<'a>>,
    }

    /// The settings of a link: see `coordinator::cluster::links::Link`.
    pub struct Settings<'a> {
        /// The source's cluster id.
        source: Cow<'a, str>,
        /// Its `bootstrap.servers`.
        bootstrap: Cow<'a, str>,
        /// The pattern of topics.
        topics: Cow<'a, str>,
        /// The pattern of topics to leave out.
        excluded_topics: Cow<'a, str>,
        /// The pattern of groups.
        groups: Cow<'a, str>,
        /// Whether ACLs are copied.
        acls: bool,
        /// Whether log starts stay.
        keeps_deleted: bool,
        /// Whether mirrors go on after gaps.
        accepts_gaps: bool,
        /// Bytes per second and broker; 0 for no limit.
        throttle: i64,
        /// Milliseconds between two rounds.
        sync_ms: i32,
        /// The replication factor of new mirrors; -1 for the default.
        replication_factor: i16 = -1,
        /// Whether the link is paused.
        paused: bool,
    }

    /// A mirror topic, or a promoted one.
    pub struct DescribedMirror<'a> {
        /// Its name.
        topic: Cow<'a, str>,
        /// The code of its `MirrorState`.
        state: i8,
        /// The reason for that state, or what its promotion waits for.
        reason: Cow<'a, str>,
        /// The version of that state.
        version: i32,
        /// The number of its partitions.
        partition_count: i32,
        /// Those that this broker leads.
        partitions: Array<'a, DescribedPartition<'a>>,
    }

    /// The progress of one partition.
    pub struct DescribedPartition<'a> {
        /// Its index.
        partition: i32,
        /// The mirror's high watermark.
        end: i64,
        /// The source's log start, as last heard.
        source_start: i64,
        /// The source's high watermark, as last heard; -1 if this leader has not heard of it.
        source_end: i64 = -1,
        /// When that was, in ms since 1970.
        heard_ms: i64,
        /// All records that the source had at this time are committed here.
        synced_ms: i64,
        /// The offsets per second by which the lag has lately shrunk.
        gain: i64,
        /// The transactions that are open in the mirror.
        open_transactions: i32,
        /// Why it does not copy; empty if it does.
        problem: Cow<'a, str>,
    }

    /// A topic of the source that cannot be mirrored, or not wholly.
    pub struct Blocked<'a> {
        /// Its name.
        topic: Cow<'a, str>,
        /// Why not.
        reason: Cow<'a, str>,
    }

    /// A group of the source.
    pub struct DescribedGroup<'a> {
        /// Its name.
        group: Cow<'a, str>,
        /// `synced`, `behind`, `active`, `moved` or `failed`.
        state: Cow<'a, str>,
        /// The offsets by which its copy is behind the source's.
        behind: i64,
        /// The reason for that state.
        reason: Cow<'a, str>,
    }

    /// One change of a link.
    pub struct AlterLinkRequest<'a>:
        request 10_101 -> AlterLinkResponse<'r>, versions 0..=0, flexible 0;
    {
        /// The link.
        name: &'a str,
        /// One of the constants of this module. It says which fields count.
        action: i8,
        /// Its settings.
        settings: Settings<'a>,
        /// The text of the properties with which brokers connect to the source.
        client: &'a [u8],
        /// Topics of the source.
        topics: Array<'a, SourceTopic<'a>>,
        /// Changes of states.
        transitions: Array<'a, Transition<'a>>,
        /// The progress of compacted mirrors.
        synced: Array<'a, Synced<'a>>,
        /// Milliseconds to wait for the controller.
        timeout_ms: i32,
    }

    /// A topic to mirror.
    pub struct SourceTopic<'a> {
        /// Its name.
        name: &'a str,
        /// Its id at the source.
        id: TopicId,
        /// The number of its partitions.
        partitions: i32,
        /// The settings of its mirror.
        configs: Array<'a, Config<'a>>,
    }

    /// A setting of a topic.
    pub struct Config<'a> {
        /// Its name.
        name: &'a str,
        /// Its value.
        value: &'a str,
    }

    /// A change of a mirror's state.
    pub struct Transition<'a> {
        /// The topic.
        topic: &'a str,
        /// The code of the new state.
        state: i8,
        /// The reason.
        reason: &'a str,
        /// The version of the state that it replaces; -1 for any.
        version: i32 = -1,
        /// Whether the mirror goes on after gaps from now on.
        accepts_gaps: bool,
    }

    /// The time up to which a mirror is complete.
    pub struct Synced<'a> {
        /// The topic.
        topic: &'a str,
        /// The time, in ms since 1970.
        at_ms: i64,
    }

    /// The outcome.
    pub struct AlterLinkResponse<'a>: response 10_101, versions 0..=0, flexible 0;
    {
        /// Milliseconds for which the client is throttled.
        throttle_time_ms: i32,
        /// Why nothing was changed, if so.
        error_code: ErrorCode,
        /// The error message.
        error_message: Option<Cow<'a, str>>,
        /// One for each topic that the request names.
        results: Array<'a, TopicResult<'a>>,
    }

    /// The outcome for one topic.
    pub struct TopicResult<'a> {
        /// Its name.
        topic: Cow<'a, str>,
        /// Why it was not changed, if so.
        error_code: ErrorCode,
        /// The error message.
        error_message: Option<Cow<'a, str>>,
    }
}
