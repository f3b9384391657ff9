//! The lines that the process logs. Many report a client's actions, with names that the client
//! chose, so their length and rate are bounded. Clients can make each kind of them grow by
//! 50 KB a second at most, which a daily rotation can follow.

use std::fs::{File, OpenOptions};
use std::io::{self, IsTerminal, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use config::loggers;
use config::loggers::{DEFAULT_FILTER, Loggers};

use tracing::{Level, Subscriber};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::prelude::*;
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::{EnvFilter, Layer, fmt, reload};

use crate::api::authorizer::{AUDIT_CHANGE, AUDIT_CONSOLE, AUDIT_DENIED};

/// Longest line, in bytes. The rest is cut off.
const LINE_BYTES_MAX: usize = 4 << 10;
/// Lines that may come at once: a start with many partitions has thousands.
const BURST_LINES_MAX: u64 = 10_000;
/// Sustained rate, in lines per second.
const STEADY_LINES_MAX: u64 = 200;
/// A longer line counts once for each so many bytes.
const COUNTED_BYTES: usize = 256;

static AUDIT_FILE: Mutex<Option<File>> = Mutex::new(None);

/// Sends the log to standard error. `RINGBOLT_LOG_FILTER` chooses its lines, but not those of the audit
/// trail. Errors, other lines and each audit target have their own rate limit; that of changes is the authorizer's.
pub fn init() {
    let wanted = std::env::var("RINGBOLT_LOG_FILTER").unwrap_or_else(|_| DEFAULT_FILTER.into());
    // Colours are for people, not for a file, a pipe or the journal.
    let plain = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
    let has_colours = io::stderr().is_terminal() && !plain;
    let lines = || Arc::new(Lines { has_colours, ..Lines::new(io::stderr()) });
    let writer = lines().with_max_level(Level::ERROR).or_else(lines());
    let log = fmt::layer().with_ansi(has_colours).with_writer(writer);
    let parse = |filter: &str| EnvFilter::new(without_secrets(filter));
    let (filter, handle) = reload::Layer::new(parse(&wanted));
    *loggers::of_process() = Loggers::new(&wanted, move |filter| {
        if let Err(error) = handle.reload(parse(filter)) {
            tracing::error!(%error, "the log levels stay as they are");
        }
    });
    let log = log.with_filter(filter);
    tracing_subscriber::registry()
        .with(log)
        .with(audit(AUDIT_DENIED, Lines::new(AuditTrail)))
        .with(audit(AUDIT_CHANGE, Lines::unlimited(AuditTrail)))
        .with(audit(AUDIT_CONSOLE, Lines::new(AuditTrail)))
        .init();
}

/// A filter that also leaves out the HTTP client, whose lines have signed URLs and tokens.
fn without_secrets(filter: &str) -> String {
    let kept = filter.split(',').filter(|directive| !directive.trim().starts_with("ureq"));
    Vec::from_iter(kept.chain(["audit=off", "ureq=off"])).join(",")
}

fn audit<S: Subscriber + for<'s> LookupSpan<'s>>(
    target: &str,
    lines: Lines<AuditTrail>,
) -> impl Layer<S> + use<S> {
    let layer = fmt::layer().with_ansi(false).with_writer(Arc::new(lines));
    layer.with_filter(Targets::new().with_target(target, Level::INFO))
}

/// Appends the audit trail to a file from now on. Only its owner can read a new file.
pub fn audit_to(path: &Path) -> io::Result<()> {
    let file = OpenOptions::new().append(true).create(true).mode(0o600).open(path)?;
    *AUDIT_FILE.lock().unwrap_or_else(PoisonError::into_inner) = Some(file);
    Ok(())
}

/// The audit file, or standard error if there is none or it takes no more.
struct AuditTrail;

impl Write for AuditTrail {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let file = AUDIT_FILE.lock().unwrap_or_else(PoisonError::into_inner);
        let written = file.as_ref().and_then(|mut file| file.write(line).ok());
        written.map_or_else(|| io::stderr().write(line), Ok)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Writes lines to `W`; threads share it.
pub struct Lines<W: Write> {
    state: Mutex<State<W>>,
    has_colours: bool,
}

struct State<W> {
    to: W,
    allowance: Option<Allowance>,
}

/// How many lines may come now.
struct Allowance {
    /// Lines that may come at once.
    lines: u64,
    /// Until when the steady ones are counted.
    counted: Instant,
    /// Lines dropped since the last written line.
    left_out: u64,
}

impl<W: Write> Lines<W> {
    /// Nothing was written yet.
    pub fn new(to: W) -> Lines<W> {
        let allowance = Allowance { lines: BURST_LINES_MAX, counted: Instant::now(), left_out: 0 };
        Lines { state: Mutex::new(State { to, allowance: Some(allowance) }), has_colours: false }
    }

    /// Cuts long lines, and leaves none out.
    fn unlimited(to: W) -> Lines<W> {
        Lines { state: Mutex::new(State { to, allowance: None }), has_colours: false }
    }

    fn write_line(&self, line: &[u8], now: Instant) -> io::Result<()> {
        // A panic during an earlier write does not harm the next line.
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let State { to, allowance } = &mut *state;
        let count = line.len().min(LINE_BYTES_MAX).div_ceil(COUNTED_BYTES) as u64;
        let taken = allowance.as_mut().map_or(Some(0), |allowance| allowance.take(count, now));
        let Some(left_out) = taken else { return Ok(()) };
        if left_out > 0 {
            writeln!(to, "({left_out} more lines were left out here)")?;
        }
        let (kept, cut) = line.split_at(line.len().min(LINE_BYTES_MAX));
        let (text, end) = match (cut.len(), kept.strip_suffix(b"\n")) {
            (0, Some(text)) => (text, "\n".into()),
            (0, None) => (kept, String::new()),
            (cut, _) => (kept, format!("… ({cut} more bytes)\n")),
        };
        to.write_all((self.printable(&String::from_utf8_lossy(text)) + &end).as_bytes())
    }

    /// Replaces control characters with spaces. With a line feed in a name, a client could forge a line of the audit trail.
    fn printable(&self, text: &str) -> String {
        let is_colour = |rest: &str| {
            let code = rest.strip_prefix("\x1b[").filter(|_| self.has_colours);
            code.is_some_and(|it| {
                it.trim_start_matches(|c| matches!(c, '0'..='9' | ';')).starts_with('m')
            })
        };
        let shown = |(at, c): (usize, char)| {
            if c.is_control() && !is_colour(&text[at..]) { ' ' } else { c }
        };
        text.char_indices().map(shown).collect()
    }
}

impl Allowance {
    /// Takes one line that counts so often, if allowed. Returns how many were dropped before it.
    fn take(&mut self, count: u64, now: Instant) -> Option<u64> {
        const PAUSE: Duration = Duration::from_nanos(1_000_000_000 / STEADY_LINES_MAX);
        let passed = now.saturating_duration_since(self.counted).as_nanos() / PAUSE.as_nanos();
        let passed = u32::try_from(passed).unwrap_or(u32::MAX);
        self.counted += PAUSE.saturating_mul(passed);
        self.lines = (self.lines + u64::from(passed)).min(BURST_LINES_MAX);
        match self.lines.checked_sub(count) {
            Some(lines) => {
                self.lines = lines;
                Some(std::mem::take(&mut self.left_out))
            }
            None => {
                self.left_out += 1;
                None
            }
        }
    }
}

/// One line after the other, as `tracing` writes them: each in one piece.
impl<W: Write> Write for &Lines<W> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.write_line(line, Instant::now())?;
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner).to.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(lines: &Lines<Vec<u8>>) -> String {
        let mut state = lines.state.lock().expect("no panic");
        String::from_utf8(std::mem::take(&mut state.to)).expect("text")
    }

    #[test]
    fn a_flood_is_cut_short_and_counted() {
        let (lines, now) = (Lines::new(Vec::new()), Instant::now());
        for _ in 0..BURST_LINES_MAX + 500 {
            lines.write_line(b"x\n", now).expect("memory");
        }
        assert_eq!(
            written(&lines).len() as u64,
            2 * BURST_LINES_MAX,
            "exactly as many as may come"
        );
        let later = now + Duration::from_secs(1);
        for _ in 0..STEADY_LINES_MAX * 2 {
            lines.write_line(b"y\n", later).expect("memory");
        }
        let text = written(&lines);
        assert!(text.starts_with("(500 more lines were left out here)\ny\n"), "{text}");
        let count = text.lines().count() as u64 - 1;
        assert!((STEADY_LINES_MAX..=STEADY_LINES_MAX + 1).contains(&count), "{count}");
    }

    #[test]
    fn a_flood_of_long_lines_gets_no_more_bytes() {
        let (lines, now) = (Lines::new(Vec::new()), Instant::now());
        for _ in 0..BURST_LINES_MAX {
            lines.write_line(&[b'x'; LINE_BYTES_MAX], now).expect("memory");
        }
        assert_eq!(written(&lines).len(), BURST_LINES_MAX as usize * COUNTED_BYTES);
    }

    #[test]
    fn a_name_begins_no_line_and_steers_no_terminal() {
        for (has_colours, expected) in [(false, " [2ma b  [2J é\n"), (true, "\x1b[2ma b  [2J é\n")]
        {
            let lines = Lines { has_colours, ..Lines::new(Vec::new()) };
            let line = "\x1b[2ma\nb\r\x1b[2J\u{9b}é\n";
            lines.write_line(line.as_bytes(), Instant::now()).expect("memory");
            assert_eq!(written(&lines), expected);
        }
    }

    #[test]
    fn a_long_line_is_cut() {
        let (lines, now) = (Lines::new(Vec::new()), Instant::now());
        lines.write_line(&[b'x'; LINE_BYTES_MAX], now).expect("memory");
        assert_eq!(written(&lines).len(), LINE_BYTES_MAX);
        lines.write_line(&[b'x'; LINE_BYTES_MAX + 9], now).expect("memory");
        assert!(written(&lines).ends_with("xx… (9 more bytes)\n"));
    }
}
