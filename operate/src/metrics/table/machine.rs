//! The metrics about disks, processors and memory.

use std::sync::atomic::Ordering::Relaxed;

use crate::metrics::row::Panel::{Graph, Trouble};
use crate::metrics::row::{Alert, Metric, PLAIN};
use crate::metrics::text::Buckets::Fine;

/// Log directories and their devices.
pub(super) const STORAGE: &[Metric] = &[
    Metric {
        name: "ringbolt_log_dir_usable_bytes",
        labels: &["dir"],
        help: "Free space on the volume of a log directory.",
        read: |node, out| out.each(node.dirs.iter().filter_map(|it| Some((&it.path, it.space?.0)))),
        panels: &[Graph(
            "Disks, used",
            "percentunit",
            "max by (instance, dir) (1 - @{} / ringbolt_log_dir_capacity_bytes{})",
        )],
        alerts: &[
            Alert {
                name: "DiskFilling",
                query: "@ / ringbolt_log_dir_capacity_bytes < 0.4 and predict_linear(@[1h], 4 * 3600) < 0",
                minutes: 15,
                is_critical: false,
                summary: "At this rate <dir> on <instance> is full within four hours.",
                incident: Some("disk-full"),
            },
            Alert {
                name: "DiskFull",
                query: "@ / ringbolt_log_dir_capacity_bytes < 0.05",
                minutes: 1,
                is_critical: true,
                summary: "<dir> on <instance> has less than 5 % free.",
                incident: Some("disk-full"),
            },
        ],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_log_dir_capacity_bytes",
        labels: &["dir"],
        help: "The size of the volume of a log directory.",
        read: |node, out| out.each(node.dirs.iter().filter_map(|it| Some((&it.path, it.space?.1)))),
        ..PLAIN
    },
    Metric {
        name: "ringbolt_log_dir_offline",
        labels: &["dir"],
        help: "1 if a log directory has failed.",
        read: |node, out| out.each(node.dirs.iter().map(|it| (&it.path, u8::from(it.has_failed)))),
        panels: &[Trouble("Dead disks", "sum(@{})")],
        alerts: &[Alert {
            name: "DiskDead",
            query: "@ == 1",
            minutes: 0,
            is_critical: true,
            summary: "<dir> on <instance> has failed.",
            incident: Some("dead-disk"),
        }],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_log_dir_busy_seconds_total",
        labels: &["dir"],
        help: "Time in which a log directory had a write or a flush in flight. A disk that serves several at once may still have room at 100 %.",
        read: |node, out| {
            out.each(node.dirs.iter().map(|it| (&it.path, it.totals.busy.as_secs_f64())))
        },
        panels: &[Graph("Disks, busy", "percentunit", "max by (instance, dir) (rate(@{}[]))")],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_log_dir_appended_bytes_total",
        labels: &["dir"],
        help: "Bytes of the batches that leaders and followers have appended in a log directory.",
        read: |node, out| out.each(node.dirs.iter().map(|it| (&it.path, it.totals.appended_bytes))),
        ..PLAIN
    },
    Metric {
        name: "ringbolt_log_dir_written_bytes_total",
        labels: &["dir", "to"],
        help: "Bytes that were written to the disk for those batches, to `segments` or to the synced `journal`. The file system adds its own metadata.",
        read: |node, out| {
            for dir in &node.dirs {
                out.put(&[&dir.path, "segments"], dir.totals.segment_bytes);
                out.put(&[&dir.path, "journal"], dir.totals.journal_bytes);
            }
        },
        panels: &[
            Graph("Disks, written", "Bps", "sum by (instance, dir, to) (rate(@{}[]))"),
            Graph(
                "Disks, bytes written per byte appended",
                "none",
                "sum by (instance, dir) (rate(@{}[])) / sum by (instance, dir) (rate(ringbolt_log_dir_appended_bytes_total{}[]))",
            ),
        ],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_log_dir_buffered_bytes_total",
        labels: &["dir"],
        help: "Bytes that the buffered journal has put into the page cache, for acks=1 and unsynced topics. The kernel writes those that stay there for long.",
        read: |node, out| out.each(node.dirs.iter().map(|it| (&it.path, it.totals.buffered_bytes))),
        ..PLAIN
    },
    Metric {
        name: "ringbolt_topic_size_bytes",
        labels: &["topic"],
        help: "Bytes of a topic's open replicas on this broker.",
        read: |node, out| out.each(node.by_topic(|it| it.size)),
        kafka: &["kafka_log_log_size"],
        panels: &[Graph(
            "Size with all replicas, top topics",
            "bytes",
            "topk(10, sum by (topic) (@{}))",
        )],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_journal_write_duration_seconds",
        help: "Time of the synced writes that make batches of all partitions survive a power cut.",
        read: |node, out| out.histogram(&[], &node.metrics.journal(), Fine),
        panels: &[Graph(
            "Journal write, p99",
            "s",
            "histogram_quantile(0.99, sum by (le, instance) (rate(@_bucket{}[])))",
        )],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_journal_size_bytes",
        help: "Bytes of the journals' files. They grow with the load, up to log.journal.bytes in each directory.",
        read: |node, out| out.one(node.metrics.stores(|it| &it.journal)),
        ..PLAIN
    },
    Metric {
        name: "ringbolt_cache_size_bytes",
        help: "Memory that holds the newest batches. It grows while readers lag behind, up to log.cache.bytes.",
        read: |node, out| out.one(node.metrics.stores(|it| &it.cache)),
        panels: &[Graph("Cache size", "bytes", "sum by (instance) (@{})")],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_cache_hit_bytes_total",
        help: "Bytes that consumers, followers and coordinators have read from the cache.",
        read: |node, out| out.one(node.metrics.stores(|it| &it.hit_bytes)),
        panels: &[Graph("Reads from the cache", "Bps", "sum by (instance) (rate(@{}[]))")],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_cache_missed_bytes_total",
        help: "Bytes that they have read from segment files instead.",
        read: |node, out| out.one(node.metrics.stores(|it| &it.missed_bytes)),
        panels: &[Graph("Reads from segment files", "Bps", "sum by (instance) (rate(@{}[]))")],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_log_flush_duration_seconds",
        help: "Time of flushes of files to a device.",
        read: |node, out| out.histogram(&[], &node.flushes, Fine),
        panels: &[Graph(
            "Log flush, p99",
            "s",
            "histogram_quantile(0.99, sum by (le, instance) (rate(@_bucket{}[])))",
        )],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_page_cache_misses_total",
        help: "Reads that had to wait for a device.",
        read: |node, out| out.one(node.devices[0]),
        panels: &[Graph("Page cache misses", "cps", "sum by (instance) (rate(@{}[]))")],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_page_cache_missed_bytes_total",
        help: "Bytes of the reads that had to wait for a device.",
        read: |node, out| out.one(node.devices[1]),
        ..PLAIN
    },
    Metric {
        name: "ringbolt_device_errors_total",
        help: "Reads, writes and flushes of logs that failed, also for lack of space.",
        read: |node, out| out.one(node.devices[2]),
        panels: &[Graph("Device errors", "cps", "sum by (instance) (rate(@{}[]))")],
        alerts: &[Alert {
            name: "DeviceErrors",
            query: "rate(@[5m]) > 0",
            minutes: 0,
            is_critical: false,
            summary: "A device of <instance> fails, or is full.",
            incident: Some("dead-disk"),
        }],
        ..PLAIN
    },
];

/// Shards and their process.
pub(super) const PROCESS: &[Metric] = &[
    Metric {
        name: "ringbolt_shard_cpu_seconds_total",
        labels: &["shard"],
        help: "Processor time of a shard's thread.",
        read: |node, out| out.each(node.shards.iter().map(|it| it.cpu_seconds).enumerate()),
        panels: &[Graph(
            "Processor, top shards",
            "percentunit",
            "topk(10, sum by (instance, shard) (rate(@{}[])))",
        )],
        alerts: &[Alert {
            name: "ShardSaturated",
            query: "rate(@[5m]) > 0.9",
            minutes: 10,
            is_critical: false,
            summary: "Shard <shard> of <instance> uses all of its core.",
            incident: Some("hot-partition"),
        }],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_shards_active",
        help: "Shards that the broker uses now. The others are parked.",
        read: |node, out| out.one(node.metrics.scaling.active.load(Relaxed)),
        panels: &[Graph("Active shards", "short", "max by (instance) (@{})")],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_shard_load_ratio",
        labels: &["shard"],
        help: "The part of a core that a shard and its helper threads keep busy; 0 with a fixed placement.",
        read: |node, out| out.each(node.metrics.scaling.loads().enumerate()),
        panels: &[Graph(
            "Load, top shards",
            "percentunit",
            "topk(10, sum by (instance, shard) (@{}))",
        )],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_shard_moves_total",
        help: "Partitions that have moved to another shard.",
        read: |node, out| out.one(node.metrics.scaling.moves.load(Relaxed)),
        panels: &[Graph("Moves between shards", "cps", "sum by (instance) (rate(@{}[]))")],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_shard_moves_postponed_total",
        help: "Attempts to move a partition that were given up, because it was busy.",
        read: |node, out| out.one(node.metrics.scaling.postponed.load(Relaxed)),
        panels: &[Graph(
            "Postponed moves between shards",
            "cps",
            "sum by (instance) (rate(@{}[]))",
        )],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_shard_turns_total",
        labels: &["shard"],
        help: "Turns that a shard has given its tasks.",
        read: |node, out| out.each(node.shards.iter().map(|it| it.polls).enumerate()),
        panels: &[Graph(
            "Turns, top shards",
            "cps",
            "topk(10, sum by (instance, shard) (rate(@{}[])))",
        )],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_shard_runnable_tasks",
        labels: &["shard"],
        help: "Tasks that wait for a turn.",
        read: |node, out| out.each(node.shards.iter().map(|it| it.runnable).enumerate()),
        panels: &[Graph(
            "Waiting tasks, top shards",
            "short",
            "topk(10, sum by (instance, shard) (@{}))",
        )],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_shards_unresponsive",
        help: "Shards that did not answer this scrape in 2 s. Topics are then left out.",
        read: |node, out| out.one(node.shards.len().saturating_sub(node.surveys.len())),
        alerts: &[Alert {
            name: "ShardUnresponsive",
            query: "@ > 0",
            minutes: 5,
            is_critical: true,
            summary: "A shard of <instance> does not answer.",
            incident: Some("silent-node"),
        }],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_shard_held_bytes",
        labels: &["shard"],
        help: "Memory for requests and responses in flight.",
        read: |node, out| {
            out.each(node.metrics.shards.iter().map(|it| it.held_bytes.load(Relaxed)).enumerate())
        },
        panels: &[Graph(
            "Memory budget, fullest shard",
            "percentunit",
            "max by (instance) (@{}) / on (instance) ringbolt_shard_budget_bytes{}",
        )],
        alerts: &[Alert {
            name: "MemoryBudgetSpent",
            query: "@ / ignoring (shard) group_left ringbolt_shard_budget_bytes > 0.9",
            minutes: 5,
            is_critical: false,
            summary: "Shard <shard> of <instance> is near shard.queued.bytes.max.",
            incident: Some("hot-partition"),
        }],
        ..PLAIN
    },
    Metric {
        name: "ringbolt_shard_budget_bytes",
        help: "The memory that each active shard may hold: shard.queued.bytes.max, which follows their number.",
        read: |node, out| out.one(node.held_bytes_max),
        ..PLAIN
    },
    Metric {
        name: "ringbolt_io_runtime_info",
        labels: &["runtime", "fallback_reason"],
        help: "Always 1. The shards' event loop, and why io.runtime=auto did not get io_uring.",
        read: |node, out| {
            if let Some(it) = &node.event_loop {
                out.put(&[&it.runtime.to_string(), it.fallback.as_deref().unwrap_or_default()], 1);
            }
        },
        ..PLAIN
    },
    Metric {
        name: "ringbolt_build_info",
        labels: &["version", "node_id", "commit"],
        help: "Always 1.",
        read: |node, out| {
            out.put(&[env!("CARGO_PKG_VERSION"), &node.me.to_string(), crate::version::COMMIT], 1)
        },
        alerts: &[Alert {
            name: "NodeDown",
            query: "up == 0 and on (job, instance) last_over_time(@[1d])",
            minutes: 2,
            is_critical: true,
            summary: "<instance> does not answer scrapes.",
            incident: Some("silent-node"),
        }],
        ..PLAIN
    },
    Metric {
        name: "process_cpu_seconds_total",
        help: "Processor time of all threads.",
        read: |node, out| out.known(node.process.cpu_seconds),
        ..PLAIN
    },
    Metric {
        name: "process_resident_memory_bytes",
        help: "Resident memory.",
        read: |node, out| out.known(node.process.resident_bytes),
        panels: &[Graph("Resident memory", "bytes", "sum by (instance) (@{})")],
        ..PLAIN
    },
    Metric {
        name: "process_virtual_memory_bytes",
        help: "Address space in use.",
        read: |node, out| out.known(node.process.virtual_bytes),
        ..PLAIN
    },
    Metric {
        name: "process_open_fds",
        help: "Open files and sockets.",
        read: |node, out| out.known(node.process.open_files),
        panels: &[Graph("Open files and sockets", "short", "sum by (instance) (@{})")],
        alerts: &[Alert {
            name: "FilesRunningOut",
            query: "@ / process_max_fds > 0.9 and on (job, instance) ringbolt_build_info",
            minutes: 5,
            is_critical: false,
            summary: "<instance> is near its limit of open files. Raise LimitNOFILE.",
            incident: Some("limit-reached"),
        }],
        ..PLAIN
    },
    Metric {
        name: "process_max_fds",
        help: "The limit of open files and sockets.",
        read: |node, out| out.known(node.process.files_max),
        ..PLAIN
    },
    Metric {
        name: "process_start_time_seconds",
        help: "The start of the process, in seconds since 1970.",
        read: |node, out| out.known(node.process.start),
        ..PLAIN
    },
];
