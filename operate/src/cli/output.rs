//! Tables, questions and progress bars. Results go to standard output, all else to standard error.

use std::fmt::Display;
use std::io::{self, IsTerminal as _, Write as _};
use std::sync::mpsc;
use std::time::Duration;

use comfy_table::{CellAlignment, Table, presets};
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

use super::Outcome;

/// Longest work without a progress bar.
const QUIET_MAX: Duration = Duration::from_secs(2);

/// Longest cell that widens its column, in bytes. Each row is padded to that width.
const CELL_BYTES_MAX: usize = 320;
/// Stands for a longer cell during the layout. No printable cell has this character.
const LONG_CELL: char = '\x01';

/// The last line of a dry run.
pub(crate) const DRY_RUN: &str = "This was a dry run: nothing was changed.";

/// The value of `--format`.
#[derive(clap::ValueEnum, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Format {
    /// For people.
    #[default]
    #[value(help = None::<&str>)]
    Table,
    /// For scripts.
    #[value(help = None::<&str>)]
    Json,
}

/// Prints a line. A closed pipe is no error: the command finishes its work, and keeps its exit code.
pub(crate) fn say(text: impl Display) -> Outcome {
    write(format!("{text}\n").as_bytes()).map(drop)
}

/// Prints bytes. Returns whether the output still has a reader.
pub(crate) fn write(bytes: &[u8]) -> Outcome<bool> {
    let mut out = io::stdout().lock();
    match out.write_all(bytes).and_then(|()| out.flush()) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(false),
        Err(error) => Err(format!("standard output: {error}").into()),
    }
}

/// Prints a line to standard error.
pub(crate) fn note(text: impl Display) {
    _ = writeln!(io::stderr(), "{}", escaped(&text.to_string()));
}

/// Lays out a table. A head that begins with `>` aligns its column to the right.
/// Control characters are replaced, because clients choose names.
pub(crate) fn table<const N: usize>(
    heads: [&str; N],
    rows: impl IntoIterator<Item = [String; N]>,
) -> String {
    lay_out(&heads, &mut rows.into_iter().map(Vec::from))
}

/// The body of [`table`], which would otherwise be compiled for each caller.
fn lay_out(heads: &[&str], rows: &mut dyn Iterator<Item = Vec<String>>) -> String {
    let mut table = Table::new();
    let titles = heads.iter().map(|head| head.trim_start_matches('>'));
    table.load_style(presets::NOTHING).set_header(titles);
    let mut long = Vec::new();
    for row in rows {
        table.add_row(row.into_iter().map(|cell| match printable(&cell) {
            cell if cell.len() <= CELL_BYTES_MAX => cell,
            cell => {
                long.push(cell);
                LONG_CELL.into()
            }
        }));
    }
    for (column, head) in table.column_iter_mut().zip(heads) {
        column.set_padding((0, 2));
        if head.starts_with('>') {
            column.set_cell_alignment(CellAlignment::Right);
        }
    }
    let long = long.iter().map(String::as_str).chain([""]);
    table.trim_fmt().split(LONG_CELL).zip(long).flat_map(<[&str; 2]>::from).collect()
}

/// The beginning of a name that many rows repeat.
pub(crate) fn brief(name: &str) -> String {
    match name.split_at(name.floor_char_boundary(CELL_BYTES_MAX)) {
        (all, "") => all.into(),
        (start, _) => format!("{start}…"),
    }
}

/// The text without control characters.
pub(crate) fn printable(text: &str) -> String {
    text.replace(char::is_control, "\u{fffd}")
}

/// Spells out the control characters but for line feeds and tabs. JSON keeps its meaning.
pub(crate) fn escaped(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for c in text.chars() {
        match c.is_control() && !matches!(c, '\n' | '\t') {
            true => out += &format!("\\u{:04x}", u32::from(c)),
            false => out.push(c),
        }
    }
    out
}

/// The value, or `-`.
pub(crate) fn or_dash(value: Option<impl Display>) -> String {
    value.map_or("-".into(), |value| value.to_string())
}

/// The values with commas between them, or `-`.
pub(crate) fn list(values: impl IntoIterator<Item = impl Display>) -> String {
    or_dash(values.into_iter().map(|it| it.to_string()).reduce(|all, one| all + "," + &one))
}

/// The flag of a command that cannot be undone.
#[derive(clap::Args, Clone, Copy, Debug)]
#[command(about = None, long_about = None)]
pub(crate) struct Confirm {
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub yes: bool,
}

impl Confirm {
    /// Asks below a list of losses, unless it is empty. Returns the list as [`Confirm::ask_below`] does.
    pub(super) fn ask_about(self, losses: &[impl Display], question: &str) -> Outcome<String> {
        if losses.is_empty() {
            return Ok(String::new());
        }
        let lines = Vec::from_iter(losses.iter().map(|it| printable(&it.to_string())));
        self.ask_below(lines.join("\n"), question)
    }

    /// Asks below a plan. Returns the plan as a paragraph for the result, unless it has been shown.
    pub(crate) fn ask_below(self, plan: String, question: impl Display) -> Outcome<String> {
        self.ask(format!("{plan}\n\n{question}"))?;
        Ok(if self.yes { plan + "\n\n" } else { String::new() })
    }

    /// Fails unless the user agrees. Without a terminal, only `--yes` agrees.
    pub(crate) fn ask(self, question: impl Display) -> Outcome {
        if self.yes {
            return Ok(());
        } else if !io::stdin().is_terminal() {
            note(question);
            return Err(
                "nothing was changed: there is no terminal to ask, so confirm with --yes".into()
            );
        }
        write!(io::stderr(), "{question} [y/N] ")?;
        let mut answer = String::new();
        io::stdin().read_line(&mut answer)?;
        match answer.trim().to_lowercase().as_str() {
            "y" | "yes" => Ok(()),
            _ => Err("nothing was changed".into()),
        }
    }
}

/// Runs `work`. After two seconds a terminal shows `message`, with a bar once `work` has set a length.
pub(crate) fn progress<T>(message: &str, work: impl FnOnce(&ProgressBar) -> T) -> T {
    let mut result = None;
    show_progress(message, Box::new(|bar| result = Some(work(bar))));
    result.expect("the work has run")
}

/// The body of [`progress`], which would otherwise be compiled for each caller.
fn show_progress(message: &str, work: Box<dyn FnOnce(&ProgressBar) + '_>) {
    let bar = &ProgressBar::hidden().with_message(message.to_owned());
    let (working, ended) = mpsc::channel::<()>();
    let draw = move || {
        let lasts = |time| ended.recv_timeout(time) == Err(mpsc::RecvTimeoutError::Timeout);
        let mut wait = QUIET_MAX;
        while lasts(wait) {
            let style = ProgressStyle::with_template(match bar.length() {
                Some(_) => "{bar:30} {percent}%, {eta} left  {wide_msg}",
                None => "{spinner} {elapsed}  {wide_msg}",
            });
            bar.set_style(style.unwrap_or_else(|_| ProgressStyle::default_spinner()));
            if std::mem::replace(&mut wait, Duration::from_millis(100)) == QUIET_MAX {
                bar.set_draw_target(ProgressDrawTarget::stderr());
            }
            bar.tick();
        }
        bar.finish_and_clear();
    };
    std::thread::scope(|scope| {
        let _working = working;
        if io::stderr().is_terminal() {
            scope.spawn(draw);
        }
        work(bar);
    });
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_long_cell_is_shown_whole_and_widens_no_other_row() {
        for (bytes, width) in
            [(super::CELL_BYTES_MAX, super::CELL_BYTES_MAX), (super::CELL_BYTES_MAX + 1, 1)]
        {
            let long = "x".repeat(bytes);
            let text =
                super::table(["A", "B"], [[long.clone(), "1".into()], ["y".into(), "2".into()]]);
            assert_eq!(text, format!("{:width$}  B\n{long}  1\n{:width$}  2", "A", "y"));
            assert_eq!(super::brief(&long) == long, width > 1);
        }
    }

    #[test]
    fn no_name_steers_the_terminal() {
        assert_eq!(super::escaped("a\x1b\u{9b}\n"), "a\\u001b\\u009b\n");
    }
}
