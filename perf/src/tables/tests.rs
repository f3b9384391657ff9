//! The tables of recorded runs, from the first format of `run.json` on.

use serde_json::{Value, json};

use super::*;
use crate::histogram::Encoded;
use crate::summary::cells;

fn turn(system: &str, achieved: f64) -> Value {
    json!({
        "system": system, "promise": "acks=all", "point": "max", "offered": null,
        "achieved": achieved, "requests": 10, "broker_micros": 1e6 / achieved, "client_micros": 1.0,
        "broker_calls": null, "acknowledged": null, "consumed": null, "seconds": [],
        "foreign": 0.0, "stolen": 0.0,
    })
}

/// A run with only the fields of the first release.
fn first_format() -> Value {
    json!({
        "schema": 1, "began": 0, "machine": [], "kills": [], "foreign": [],
        "load": {
            "record_bytes": 1024, "batch_records": 16, "batch_bytes": 16_000, "connections": 4,
            "partitions": 6, "in_flight": 5, "replicas": 1,
        },
        "systems": [{ "name": "ringbolt", "about": "" }, { "name": "kafka", "about": "" }],
        "promises": [{ "name": "acks=all", "settings": "", "survives": "" }],
        "turns": [turn("ringbolt", 3e3), turn("kafka", 1e3)],
    })
}

fn with_sweep(settled: [bool; 2]) -> Value {
    let mut run = first_format();
    for (at, settled) in settled.into_iter().enumerate() {
        run["systems"][at]["warm_up"] = json!({ "seconds": 1.0, "settled": settled, "steps": [] });
    }
    let turns = [turn("kafka", 1e5), turn("ringbolt", 2e5)];
    run["sweeps"] = json!([{
        "seconds": 2.0,
        "batches": [{ "records": 256, "bytes": 256_000, "turns": turns }],
        "baselines": [{
            "files": 6, "write_bytes": 1 << 20, "seconds": 2.0, "bytes_per_second": 4e8,
            "latencies": Encoded::new(&Latencies::new()),
        }],
    }]);
    run
}

fn rows(run: Value, title: &str) -> Vec<Vec<String>> {
    let run: Recording = serde_json::from_value(run).expect("a run");
    assert!(crate::page::render(&run).expect("a page").contains(title));
    let sheets = sheets(&run, &cells(&run).expect("cells")).expect("tables");
    assert!(sheets.iter().all(|it| it.rows.iter().all(|row| row.len() == it.header.len())));
    sheets.into_iter().find(|sheet| sheet.title.contains(title)).expect("the table").rows
}

#[test]
fn a_run_of_the_first_format_keeps_its_ratios() {
    assert_eq!(rows(first_format(), "times better")[0][1..4], ["kafka", "3.00", "3.00"]);
}

#[test]
fn batches_are_compared_with_the_first_system_and_the_device() {
    let rows = rows(with_sweep([true; 2]), "batch size");
    assert_eq!(rows[0][..5], ["256 KiB", "ringbolt", "200", "–", "0.50"]);
    assert_eq!(rows[1][..5], ["256 KiB", "kafka", "100", "2.00", "0.25"]);
    assert_eq!(rows[2][2], "400");
}

#[test]
fn a_cold_system_on_either_side_gives_no_ratio() {
    for settled in [[true, false], [false, true]] {
        assert_eq!(rows(with_sweep(settled), "times better")[0][2..4], ["NOT WARM", "–"]);
        assert_eq!(rows(with_sweep(settled), "batch size")[1][2..4], ["100", "–"]);
    }
}
