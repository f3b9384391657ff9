//! The tables of `ringbolt top`, which the console shows too.

use std::time::Duration;

use client::admin::{BusyClient, BusyPartition, Cause, SlowRequest, Told};
use config::units::{bytes, count, duration};

use crate::cli::output::{list, or_dash};

/// Most characters of a client's name in a table. The JSON has more.
const NAME_CHARS_MAX: usize = 40;
/// A cause is shown if it has this part of a request's time.
const CAUSE_SHARE_MIN: f64 = 0.005;

/// A head that begins with `>` is that of numbers.
pub(crate) const CLIENT_HEADS: [&str; 9] = [
    "Client",
    "User",
    "Address",
    ">In/s",
    ">Out/s",
    ">Requests/s",
    ">Batch",
    ">Throttled/s",
    "Software",
];
pub(crate) const PARTITION_HEADS: [&str; 5] =
    ["Partition", "Broker", ">In/s", ">Out/s", ">Records/s"];
pub(crate) const REQUEST_HEADS: [&str; 7] =
    [">Time", "Request", "Partition", "Client", ">Broker", ">Ago", "Spent on"];

pub(crate) fn client_row(client: &BusyClient) -> [String; 9] {
    let throttled = Duration::try_from_secs_f64(client.throttled_ms / 1e3).ok();
    [
        name(&client.name.client_id),
        name(&client.name.user),
        client.name.address.clone(),
        bytes(client.bytes_in as u64),
        bytes(client.bytes_out as u64),
        rate(client.requests),
        or_dash(client.batch_bytes.map(bytes)),
        or_dash(throttled.filter(|it| !it.is_zero()).map(duration)),
        name(client.name.software.as_deref().unwrap_or_default()),
    ]
}

pub(crate) fn partition_row(partition: &BusyPartition) -> [String; 5] {
    [
        partition.id.to_string(),
        list(&partition.brokers),
        bytes(partition.bytes_in as u64),
        bytes(partition.bytes_out as u64),
        rate(partition.records_in),
    ]
}

pub(crate) fn request_row(request: &SlowRequest) -> [String; 7] {
    let matters = |it: &&Cause| it.time_us as f64 >= request.time_us as f64 * CAUSE_SHARE_MIN;
    [
        duration(Duration::from_micros(request.time_us)),
        request.api.clone(),
        or_dash(request.partition.as_ref()),
        name(&request.client.client_id),
        request.broker.to_string(),
        format!("{} s", request.age_ms / 1_000),
        Vec::from_iter(request.causes.iter().filter(matters).map(cause)).join(", "),
    ]
}

/// Such as `follower 3: 455 ms`.
fn cause(Cause { cause, time_us, follower, dir, .. }: &Cause) -> String {
    let which = follower.map(|id| id.to_string()).or_else(|| dir.clone());
    let which = which.map(|it| format!(" {it}")).unwrap_or_default();
    format!("{cause}{which}: {}", duration(Duration::from_micros(*time_us)))
}

/// The sentences about what the tables lack.
pub(crate) fn omissions<T>(told: &Told<T>) -> Vec<String> {
    let hidden = "Clients are not shown: this user lacks Describe on the cluster.";
    let brokers =
        told.unanswered.iter().map(|(id, why)| format!("Broker {id} is left out: {why}."));
    told.clients_hidden.then(|| hidden.into()).into_iter().chain(brokers).collect()
}

fn rate(per_second: f64) -> String {
    match per_second > 0.0 && per_second < 9.95 {
        true => format!("{per_second:.1}"),
        false => count(per_second.round() as u64),
    }
}

/// A client's text for a cell. It has no character that would turn the rest of the row around.
fn name(name: &str) -> String {
    let name = name
        .replace(|c| matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}'), "\u{fffd}");
    match name.char_indices().nth(NAME_CHARS_MAX) {
        _ if name.is_empty() => "-".into(),
        Some((end, _)) => format!("{}…", &name[..end]),
        None => name,
    }
}
