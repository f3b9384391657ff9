//! The private APIs that brokers call for share groups: ShareStore (key 10004), ShareInspect (10005) and
//! DeadLetters (10006).
//!
//! Version 0, flexible. Only on peer listeners ([`crate::apis::PRIVATE`]).

use std::borrow::Cow;

use engine::ids::TopicId;

use super::message::message;
use super::{Array, ErrorCode};

message! {
    /// A partition leader opens and saves windows at their group's coordinator.
    pub struct ShareStoreRequest<'a>: request 10_004 -> ShareStoreResponse<'r>, versions 0..=0, flexible 0;
    {
        /// The group.
        group_id: &'a str,
        /// One for each window.
        steps: Array<'a, StoreStep<'a>>,
    }

    /// Opens or saves one window.
    pub struct StoreStep<'a> {
        /// The topic.
        topic_id: TopicId,
        /// The partition.
        partition: i32,
        /// To open: the leader's epoch.
        leader_epoch: i32,
        /// To save: the epoch in which the window was opened.
        state_epoch: i64,
        /// To save: the window's version.
        sequence: i64,
        /// The window to save; null to open.
        snapshot: Option<Cow<'a, [u8]>>,
    }

    /// The committed results.
    pub struct ShareStoreResponse<'a>: response 10_004, versions 0..=0, flexible 0;
    {
        /// Why the outcome of all steps is unknown, if so.
        error_code: ErrorCode,
        /// In the order of the steps.
        results: Array<'a, StoreResult<'a>>,
    }

    /// The result of one step.
    pub struct StoreResult<'a> {
        /// Why it was refused, if so.
        error_code: ErrorCode,
        /// The epoch of an opened window; -1 for a save.
        state_epoch: i64 = -1,
        /// The stored state of an opened window, if it has any.
        snapshot: Option<Cow<'a, [u8]>>,
    }

    /// A coordinator asks a leader about a group's windows.
    pub struct ShareInspectRequest<'a>:
        request 10_005 -> ShareInspectResponse<'r>, versions 0..=0, flexible 0;
    {
        /// The group.
        group_id: &'a str,
        /// The partitions.
        partitions: Array<'a, InspectedPartition>,
    }

    /// One partition.
    pub struct InspectedPartition {
        /// The topic.
        topic_id: TopicId,
        /// Its number.
        partition: i32,
    }

    /// The windows.
    pub struct ShareInspectResponse<'a>: response 10_005, versions 0..=0, flexible 0;
    {
        /// In the order of the partitions.
        windows: Array<'a, WindowStatus<'a>>,
    }

    /// The present state of one window.
    pub struct WindowStatus<'a> {
        /// Why it is unknown, if so.
        error_code: ErrorCode,
        /// The partition's first readable offset.
        log_start: i64,
        /// Its high watermark.
        high_watermark: i64,
        /// The records that members hold.
        in_flight: i64,
        /// The repeated deliveries since the window was opened.
        redelivered: i64,
        /// The record that keeps further ones from being delivered; -1 for none.
        blocking_offset: i64 = -1,
        /// The state of that record, in words.
        blocking_state: Cow<'a, str>,
    }

    /// Appends dead letters to a topic that accepts them.
    pub struct DeadLettersRequest<'a>: request 10_006 -> DeadLettersResponse, versions 0..=0, flexible 0;
    {
        /// The topic.
        topic_id: TopicId,
        /// The partition.
        partition: i32,
        /// One record batch.
        batch: &'a [u8],
    }

    /// The result.
    pub struct DeadLettersResponse: response 10_006, versions 0..=0, flexible 0;
    {
        /// Why the batch is not known to be committed, if so.
        error_code: ErrorCode,
    }
}
