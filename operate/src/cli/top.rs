//! `ringbolt top`: the busiest clients and partitions, or the slowest requests.

use std::time::Duration;

use client::admin::{Admin, SLOWEST_KEPT};
use config::units::{duration, parse_duration};
use console::Term;
use serde_json::{Value, json};

use super::output::{Format, escaped, table};
use super::{Connection, Outcome};
use crate::top::{
    CLIENT_HEADS, PARTITION_HEADS, REQUEST_HEADS, client_row, omissions, partition_row, request_row,
};

/// The pause between two screens.
const REFRESH_PAUSE: Duration = Duration::from_secs(2);
/// The rows of each table of a single view.
const ROWS: usize = 20;
/// The lines of a screen that are no rows, for each table.
const FRAME_LINES: usize = 4;

#[derive(clap::Args, Debug)]
pub(super) struct Line {
    #[command(subcommand)]
    view: Option<View>,
    /// Print one view and end, as it does with --format json or without a terminal
    #[arg(long, global = true)]
    once: bool,
    /// The most rows of each table [default: 20, or as many as fit the terminal]
    #[arg(short = 'n', long, global = true, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1_000))]
    rows: Option<u16>,
    #[command(flatten)]
    connection: Connection,
}

#[derive(clap::Subcommand, Clone, Copy, Debug)]
enum View {
    /// List the slowest requests of the last minutes, and where each has spent its time.
    Slow {
        /// Only those of this last time, such as 30s; at most 5m
        #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = parse_span)]
        since: Duration,
    },
}

fn parse_span(text: &str) -> Result<Duration, String> {
    let span = parse_duration(text)?;
    (span <= SLOWEST_KEPT).then_some(span).ok_or_else(|| "brokers keep the last 5m".into())
}

impl Line {
    pub(super) fn run(self) -> Outcome {
        let (mut admin, terminal) = (self.connection.admin()?, Term::buffered_stdout());
        let rows = self.rows.map(usize::from);
        if self.once || self.connection.format == Format::Json || !terminal.is_term() {
            let (value, text) = self.view(&mut admin, rows.unwrap_or(ROWS))?;
            return self.connection.show(&value, text);
        }
        let tables = if self.view.is_some() { 1 } else { 2 };
        let mut has_shown = false;
        loop {
            let fitting = (usize::from(terminal.size().0) / tables).saturating_sub(FRAME_LINES);
            let text = match self.view(&mut admin, rows.unwrap_or(fitting.max(1))) {
                Ok((_, text)) => text,
                Err(error) if has_shown => format!("The cluster does not answer: {error}."),
                Err(error) => return Err(error),
            };
            draw(&terminal, &text)?;
            has_shown = true;
            std::thread::sleep(REFRESH_PAUSE);
        }
    }

    /// One view, for programs and for people.
    fn view(&self, admin: &mut Admin, rows: usize) -> Outcome<(Value, String)> {
        let (value, omitted, tables) = match self.view {
            None => {
                let told = admin.busiest(rows)?;
                let span = duration(Duration::from_millis(told.figures.span_ms));
                let clients = told.figures.clients.iter().map(client_row).collect();
                let partitions = told.figures.partitions.iter().map(partition_row).collect();
                let clients =
                    titled(&format!("Busiest clients of the last {span}"), CLIENT_HEADS, clients);
                let title = format!(
                    "Busiest partitions of the last {span}, in the topics that you may describe"
                );
                let tables = (!told.clients_hidden).then_some(clients).into_iter();
                let tables = tables.chain([titled(&title, PARTITION_HEADS, partitions)]);
                (json!(told), omissions(&told), Vec::from_iter(tables))
            }
            Some(View::Slow { since }) => {
                let told = admin.slowest(rows, since)?;
                let title =
                    format!("Slowest requests of 1 ms or more in the last {}", duration(since));
                let requests = told.figures.requests.iter().map(request_row).collect();
                (json!(told), omissions(&told), vec![titled(&title, REQUEST_HEADS, requests)])
            }
        };
        let omitted = (!omitted.is_empty()).then(|| omitted.join("\n"));
        Ok((value, Vec::from_iter(omitted.into_iter().chain(tables)).join("\n\n")))
    }
}

fn titled<const N: usize>(title: &str, heads: [&str; N], rows: Vec<[String; N]>) -> String {
    if rows.is_empty() {
        return format!("{title}: none.");
    }
    let heads = heads.map(|head| head.to_uppercase().replace("/S", "/s"));
    format!("{title}:\n{}", table(heads.each_ref().map(String::as_str), rows))
}

/// Replaces the screen by as much of the text as fits.
fn draw(terminal: &Term, text: &str) -> std::io::Result<()> {
    let (height, width) = terminal.size();
    terminal.clear_screen()?;
    for line in escaped(text).lines().take(usize::from(height).saturating_sub(1)) {
        terminal.write_line(&console::truncate_str(line, width.into(), "…"))?;
    }
    terminal.flush()
}
