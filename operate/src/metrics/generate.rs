//! `ringbolt metrics`: the documentation, the Grafana board and the alerts, made from the table.

use std::fmt::Write;

use serde_json::{Value, json};

use super::row::{Alert, Metric, Panel};
use super::snapshot::{ERRORS_MAX, GROUPS_MAX, OTHER};
use super::table::{self, KAFKA, SECTIONS};
use super::topics::{TERM, TOPICS_MAX};
use crate::markdown::{self, code, code_list};

/// A document about the metrics.
#[derive(clap::Subcommand, Clone, Copy, Debug)]
pub enum Document {
    /// Explain every metric.
    Docs,
    /// Print a dashboard to import into Grafana (JSON).
    Dashboard,
    /// Print alerting rules for Prometheus's rule_files (YAML).
    Alerts,
}

impl Document {
    /// Its text.
    pub fn text(self) -> String {
        match self {
            Document::Docs => docs(),
            Document::Dashboard => format!("{:#}\n", dashboard()),
            Document::Alerts => alerts(),
        }
    }
}

fn docs() -> String {
    let mut text = format!(
        "Every node serves GET /metrics on its admin.listener. On each broker, these have series of their own:\n  \
         the {TOPICS_MAX} busiest topics, chosen every {} minutes,\n  \
         {GROUPS_MAX} pairs of topic and coordinated group: first those with members, then those with most lag,\n  \
         the first {ERRORS_MAX} pairs of API and error.\n\
         Very long names make them fewer. The rest is added up under \"{OTHER}\".\n",
        TERM.as_secs() / 60
    );
    for (title, rows) in SECTIONS.iter().chain(&[("Only with metrics.compat=kafka", KAFKA)]) {
        _ = writeln!(text, "\n# {title}");
        for row in *rows {
            let labels = format!("{{{}}}", row.labels.join(", ")).replace("{}", "");
            _ = writeln!(text, "\n{}{labels} ({})\n    {}", row.name, row.kind(), row.help);
            row.kafka
                .iter()
                .for_each(|name| _ = writeln!(text, "    metrics.compat=kafka: {name}"));
            row.alerts.iter().for_each(|it| _ = writeln!(text, "    alert: Ringbolt{}", it.name));
        }
    }
    text
}

/// The tables of `docs/metrics.md`.
pub fn markdown() -> String {
    let mut text = String::new();
    for (title, rows) in SECTIONS.iter().chain(&[("Only with metrics.compat=kafka", KAFKA)]) {
        let rows = rows.iter().map(|row| {
            let labels = code_list(row.labels.iter().copied());
            [code(row.name), row.kind().to_owned(), labels, row.help.to_owned()]
        });
        text += &markdown::table(title, ["metric", "type", "labels", "description"], rows);
    }

    let aliased = table::all().filter(|row| !row.kafka.is_empty());
    let aliases = aliased.map(|row| [code(row.name), code_list(row.kafka.iter().copied())]);
    text += &markdown::table("Aliases with metrics.compat=kafka", ["metric", "aliases"], aliases);

    let alerts = table::all().flat_map(|row| row.alerts).map(|alert| {
        [
            format!("`Ringbolt{}`", alert.name),
            String::from(if alert.is_critical { "critical" } else { "warning" }),
            format!("{} min", alert.minutes),
            alert.summary.to_owned(),
            alert.incident.map(|name| format!("[{name}](runbook.md#{name})")).unwrap_or_default(),
        ]
    });
    text + &markdown::table("Alerts", ["alert", "severity", "after", "summary", "runbook"], alerts)
}

fn alerts() -> String {
    let mut text = String::from(
        "# Made by `ringbolt metrics alerts`. Scrape all brokers and controllers of a cluster as one job.\n\
         groups:\n- name: ringbolt\n  rules:\n",
    );
    for row in table::all() {
        for Alert { name, query, minutes, is_critical, summary, incident } in row.alerts {
            // A string of JSON is one of YAML.
            let query = json!(query.replace('@', row.name));
            let summary = json!(summary.replace('<', "{{ $labels.").replace('>', " }}"));
            let severity = if *is_critical { "critical" } else { "warning" };
            _ = writeln!(text, "  - alert: Ringbolt{name}\n    expr: {query}\n    for: {minutes}m");
            _ = writeln!(text, "    labels:\n      severity: {severity}");
            _ = writeln!(text, "    annotations:\n      summary: {summary}");
            if let Some(incident) = incident {
                _ = writeln!(text, "      runbook: ringbolt help incidents {incident}");
            }
        }
    }
    text
}

/// The width of Grafana's grid, in columns.
const COLUMNS: usize = 24;

fn source() -> Value {
    json!({"type": "prometheus", "uid": "${datasource}"})
}

fn panels(rows: &[Metric]) -> impl Iterator<Item = (&Metric, &Panel)> {
    rows.iter().flat_map(|row| row.panels.iter().map(move |panel| (row, panel)))
}

fn dashboard() -> Value {
    let (mut placed, mut y) = (Vec::new(), 0);
    let mut line = |panels: &[Value], h: usize| {
        for (at, mut panel) in panels.iter().cloned().enumerate() {
            let w = COLUMNS / panels.len();
            panel["gridPos"] = json!({"x": at * w, "y": y, "w": w, "h": h});
            panel["id"] = json!(placed.len() + 1);
            placed.push(panel);
        }
        y += h;
    };
    let is_graph = |(_, panel): &(&Metric, &Panel)| matches!(panel, Panel::Graph(..));
    let all = SECTIONS.iter().flat_map(|(_, rows)| panels(rows));
    let mut numbers = Vec::from_iter(all.filter(|it| !is_graph(it)));
    numbers.sort_by_key(|(_, panel)| matches!(panel, Panel::Trouble(..)));
    line(&Vec::from_iter(numbers.into_iter().map(panel)), 3);
    for (title, rows) in SECTIONS {
        let graphs = Vec::from_iter(panels(rows).filter(is_graph).map(panel));
        if !graphs.is_empty() {
            line(&[json!({"type": "row", "title": title, "collapsed": false, "panels": []})], 1);
        }
        graphs.chunks(3).for_each(|three| line(three, 7));
    }
    let variable = |name: &str, label: &str, filter: &str, many: bool| {
        json!({
            "name": name, "label": label, "type": "query", "datasource": source(), "refresh": 2,
            "query": format!("label_values(ringbolt_build_info{filter}, {name})"),
            "multi": many, "includeAll": many, "sort": 1,
        })
    };
    json!({
        "uid": "ringbolt", "title": "Ringbolt", "schemaVersion": 39, "graphTooltip": 1,
        "refresh": "30s", "time": {"from": "now-1h", "to": "now"}, "panels": placed,
        "templating": {"list": [
            {"name": "datasource", "label": "Source", "type": "datasource", "query": "prometheus"},
            variable("job", "Cluster", "", false),
            variable("instance", "Node", r#"{job="$job"}"#, true),
        ]},
    })
}

fn panel((row, panel): (&Metric, &Panel)) -> Value {
    let (Panel::Graph(title, _, query) | Panel::Count(title, query) | Panel::Trouble(title, query)) =
        panel;
    let number = |steps: Value| {
        let thresholds = json!({"mode": "absolute", "steps": steps});
        ("stat", json!({"thresholds": thresholds}), json!({"graphMode": "none"}))
    };
    let (kind, defaults, options) = match panel {
        Panel::Graph(_, unit, _) => {
            let mut field = json!({"unit": unit, "min": 0, "custom": {"fillOpacity": 8}});
            // Without a soft maximum, Grafana gives a line of zeros an axis up to 100.
            field["custom"]["axisSoftMax"] = json!(if *unit == "s" { 0.001 } else { 1.0 });
            field["decimals"] = json!((*unit == "percentunit").then_some(0));
            ("timeseries", field, json!({"tooltip": {"mode": "multi", "sort": "desc"}}))
        }
        Panel::Count(..) => number(json!([{"color": "text", "value": null}])),
        Panel::Trouble(..) => {
            number(json!([{"color": "green", "value": null}, {"color": "red", "value": 1}]))
        }
    };
    // A query that names the job is about the whole cluster, whichever nodes are chosen.
    let filter = if query.contains("$job") { "{" } else { r#"{job="$job",instance=~"$instance","# };
    let expr = query.replace('@', row.name).replace('{', filter).replace(",}", "}");
    json!({
        "type": kind, "title": title, "description": row.help, "datasource": source(),
        "fieldConfig": {"defaults": defaults, "overrides": []}, "options": options,
        "targets": [{
            "refId": "A", "expr": expr.replace("[]", "[$__rate_interval]"),
            "legendFormat": legend(query), "instant": kind == "stat",
        }],
    })
}

/// Names a line after the labels of the query's first `by`. A number gets its label's name.
fn legend(query: &str) -> String {
    let by = query.split_once("by (").and_then(|(_, rest)| rest.split_once(')'));
    let labels = by.into_iter().flat_map(|(by, _)| by.split(", ")).filter(|label| *label != "le");
    let parts = labels.map(|label| match label {
        "acks" | "shard" | "follower" | "voter" => format!("{label} {{{{{label}}}}}"),
        _ => format!("{{{{{label}}}}}"),
    });
    Vec::from_iter(parts).join(" · ")
}
