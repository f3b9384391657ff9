//! `ringbolt group describe` for a share group.

use client::admin::{Admin, Backlog, Group, OffsetSpec, only};
use config::units::{count, plural};
use serde_json::json;

use super::group::{LagTimes, members_table, total};
use super::output::{or_dash, printable, progress, table};
use super::{Connection, Outcome};

const COLUMNS_MEAN: &str = "START is the oldest unfinished record, and LAG counts the unfinished ones. \
                            Members hold those IN-FLIGHT.";

pub(super) fn describe(connection: &Connection, admin: &mut Admin, group: &Group) -> Outcome {
    let names = std::slice::from_ref(&group.name);
    let windows =
        progress("Asking for offsets", |_| admin.retry(|admin| only(admin.windows(names)?)))?;
    let lag = total(windows.values().map(|it| it.lag));
    let ends = admin.offsets(&Vec::from_iter(windows.keys().cloned()), OffsetSpec::Latest)?;
    let backlogs = Vec::from_iter(ends.into_iter().map(|(id, end)| Backlog {
        from: Some(windows[&id].start),
        end: end.ok(),
        id,
    }));
    let times = LagTimes::read(admin, &backlogs);
    let (mut offsets, mut rows, mut blockers) = (Vec::new(), Vec::new(), Vec::new());
    for (id, window) in &windows {
        let members = group.members.iter().filter(|it| it.assignment.contains(id)).count();
        let mut value = json!(window);
        (value["topic"], value["partition"], value["members"]) =
            (json!(id.topic), json!(id.partition), json!(members));
        let time = times.of_partition(id, &mut value);
        offsets.push(value);
        rows.push([
            id.topic.clone(),
            id.partition.to_string(),
            window.start.to_string(),
            or_dash(window.lag.map(count)),
            time,
            or_dash(window.in_flight.map(count)),
            or_dash(window.redelivered.map(count)),
            count(members),
        ]);
        if let Some(it) = &window.blocked_by {
            blockers.push(printable(&format!(
                "{id} is held back by offset {}: {}.",
                it.offset, it.state
            )));
        }
    }
    let mut value = json!(group);
    let mut text = vec![
        printable(&format!(
            "Share group {}: {}, {}, lag {}. {} Broker {} coordinates it.",
            group.name,
            group.state,
            plural(group.members.len(), "member"),
            lag.map_or("unknown".into(), count),
            times.of_group(&mut value),
            group.coordinator
        )),
        table(
            [
                "TOPIC",
                ">PARTITION",
                ">START",
                ">LAG",
                ">LAG-TIME",
                ">IN-FLIGHT",
                ">REDELIVERED",
                ">MEMBERS",
            ],
            rows,
        ),
        format!("{COLUMNS_MEAN}\n{}", times.notes()),
    ];
    text.extend((!blockers.is_empty()).then(|| blockers.join("\n")));
    text.extend(members_table(group));
    (value["lag"], value["offsets"]) = (json!(lag), json!(offsets));
    connection.show(&value, text.join("\n\n"))
}
