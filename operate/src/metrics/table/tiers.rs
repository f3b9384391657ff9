//! The metrics about tiered storage. A broker without a bucket has none of their series.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use tiering::bucket::{Cause, Operation};
use tiering::remote::Remote;

use crate::metrics::row::Panel::Graph;
use crate::metrics::row::{Alert, Metric, PLAIN};
use crate::metrics::snapshot::{Bucket, Snapshot};

fn figure<T>(node: &Snapshot, of: fn(&Bucket) -> T) -> Option<T> {
    node.bucket.as_ref().map(of)
}

fn by_kind(node: &Snapshot, of: fn(&Remote) -> &[AtomicU64; 4]) -> Vec<(&'static str, u64)> {
    let counts = node.bucket.iter().flat_map(|it| of(&it.remote)).map(|it| it.load(Relaxed));
    Operation::KINDS.into_iter().zip(counts).collect()
}

/// The tiered partitions that this broker leads, and its requests to the bucket.
pub(super) const TIERS: &[Metric] = &[
    Metric {
        name: "ringbolt_tier_local_bytes",
        help: "Bytes of the led tiered partitions on this broker's disks.",
        read: |node, out| out.known(figure(node, |it| it.figures.local_bytes)),
        panels: &[Graph("Local tier, one copy", "bytes", "sum(@{})")],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_tier_remote_bytes",
        help: "Bytes of the led tiered partitions in the bucket.",
        read: |node, out| out.known(figure(node, |it| it.figures.remote_bytes)),
        panels: &[Graph("In the bucket", "bytes", "sum(@{})")],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_tier_waiting_bytes",
        help: "Bytes of the led tiered partitions that are on disks alone.",
        read: |node, out| out.known(figure(node, |it| it.figures.waiting_bytes)),
        panels: &[Graph("Waiting for upload", "bytes", "sum by (instance) (@{})")],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_tier_waited_seconds",
        help: "For how long the oldest of those bytes has waited, as far as this process has seen.",
        read: |node, out| out.known(figure(node, |it| it.figures.waited.as_secs_f64())),
        panels: &[Graph("Oldest wait for upload", "s", "max by (instance) (@{})")],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_bucket_uploaded_bytes_total",
        help: "Bytes that this broker has put into the bucket.",
        read: |node, out| out.known(figure(node, |it| it.remote.uploaded_bytes.load(Relaxed))),
        panels: &[Graph("Uploads", "Bps", "sum by (instance) (rate(@{}[]))")],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_bucket_downloaded_bytes_total",
        help: "Bytes that this broker has got from the bucket.",
        read: |node, out| out.known(figure(node, |it| it.remote.downloaded_bytes.load(Relaxed))),
        panels: &[Graph("Downloads", "Bps", "sum by (instance) (rate(@{}[]))")],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_bucket_requests_total",
        labels: &["request"],
        help: "Requests to the bucket.",
        read: |node, out| out.each(by_kind(node, |it| &it.requests)),
        ..PLAIN
    },
    Metric {
        name: "ringbolt_bucket_failures_total",
        labels: &["request"],
        help: "Those that have failed.",
        read: |node, out| out.each(by_kind(node, |it| &it.failures)),
        ..PLAIN
    },
    Metric {
        name: "ringbolt_bucket_faults",
        labels: &["cause"],
        help: "Present faults of the bucket, and bad objects that this broker has met.",
        read: |node, out| {
            if let Some(bucket) = &node.bucket {
                let count =
                    |cause: Cause| bucket.faults.iter().filter(|it| it.cause == cause).count();
                out.each(Cause::ALL.iter().map(|cause| (cause.name(), count(*cause))));
            }
        },
        alerts: &[Alert {
            name: "BucketFails",
            query: "@ > 0",
            minutes: 5,
            is_critical: true,
            summary: "The bucket of <instance> fails: <cause>.",
            incident: Some("failing-bucket"),
        }],
        ..PLAIN
    },
];
