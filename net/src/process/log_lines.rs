//! The lines that the process logs. Many report a client's actions, with names that the client
//! chose, so their length and rate are bounded. No client can fill a disk with them, or keep a
//! shard waiting for the program that reads them.

use std::io::{self, Write};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// Longest line, in bytes. The rest is cut off.
const LINE_BYTES_MAX: usize = 4 << 10;
/// Lines that may come at once: a start with many partitions has thousands.
const BURST_LINES_MAX: u64 = 10_000;
/// Sustained rate, in lines per second.
const STEADY_LINES_MAX: u64 = 200;

/// Writes lines to `W`; threads share it.
pub struct Lines<W: Write>(Mutex<State<W>>);

struct State<W> {
    to: W,
    allowance: Allowance,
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
        Lines(Mutex::new(State { to, allowance }))
    }

    fn write_line(&self, line: &[u8], now: Instant) -> io::Result<()> {
        // A panic during an earlier write does not harm the next line.
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let State { to, allowance } = &mut *state;
        let Some(left_out) = allowance.take(now) else { return Ok(()) };
        if left_out > 0 {
            writeln!(to, "({left_out} more lines were left out here)")?;
        }
        if line.len() <= LINE_BYTES_MAX {
            return to.write_all(line);
        }
        let cut = line.len() - LINE_BYTES_MAX;
        to.write_all(String::from_utf8_lossy(&line[..LINE_BYTES_MAX]).as_bytes())?;
        writeln!(to, "… ({cut} more bytes)")
    }
}

impl Allowance {
    /// Takes one line, if allowed. Returns how many were dropped before it.
    fn take(&mut self, now: Instant) -> Option<u64> {
        const PAUSE: Duration = Duration::from_nanos(1_000_000_000 / STEADY_LINES_MAX);
        let passed = now.saturating_duration_since(self.counted).as_nanos() / PAUSE.as_nanos();
        let passed = u32::try_from(passed).unwrap_or(u32::MAX);
        self.counted += PAUSE.saturating_mul(passed);
        self.lines = (self.lines + u64::from(passed)).min(BURST_LINES_MAX);
        match self.lines.checked_sub(1) {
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
        self.0.lock().unwrap_or_else(PoisonError::into_inner).to.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(lines: &Lines<Vec<u8>>) -> String {
        let mut state = lines.0.lock().expect("no panic");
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
    fn a_long_line_is_cut() {
        let (lines, now) = (Lines::new(Vec::new()), Instant::now());
        lines.write_line(&[b'x'; LINE_BYTES_MAX], now).expect("memory");
        assert_eq!(written(&lines).len(), LINE_BYTES_MAX);
        lines.write_line(&[b'x'; LINE_BYTES_MAX + 9], now).expect("memory");
        assert!(written(&lines).ends_with("xx… (9 more bytes)\n"));
    }
}
