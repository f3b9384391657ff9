//! Bytes, counts, durations and times, as people read and write them. Times are milliseconds since 1970.

use std::fmt::Display;
use std::time::Duration;

use chrono::{DateTime, NaiveDateTime};

/// `512 B`, `1.5 KiB`, `120 MiB`.
pub fn bytes(bytes: u64) -> String {
    let power = (bytes.max(1).ilog2() / 10) as usize;
    let number = bytes as f64 / (1u64 << (10 * power)) as f64;
    let digits = usize::from(power > 0 && number < 99.95);
    format!("{number:.digits$} {}", ["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"][power])
}

/// An integer with commas: `1,234,567`.
pub fn count(integer: impl Display) -> String {
    let mut text = integer.to_string();
    let digits = text.bytes().rev().take_while(u8::is_ascii_digit).count();
    let end = text.len();
    (3..digits).step_by(3).for_each(|back| text.insert(end - back, ','));
    text
}

/// `1 topic`, `2,000 topics`.
pub fn plural(integer: impl Display, noun: &str) -> String {
    let count = count(integer);
    format!("{count} {noun}{}", if count == "1" { "" } else { "s" })
}

/// `250 µs`, `1.5 ms`, `12 s`, `7 d`.
pub fn duration(duration: Duration) -> String {
    let units = [(86_400.0, "d"), (3_600.0, "h"), (60.0, "min"), (1.0, "s"), (1e-3, "ms")];
    let seconds = duration.as_secs_f64();
    let (size, unit) = units.into_iter().find(|it| seconds >= it.0).unwrap_or((1e-6, "µs"));
    let number = format!("{:.*}", usize::from(seconds / size < 10.0), seconds / size);
    format!("{} {unit}", number.trim_end_matches(".0"))
}

/// `2026-12-25T12:00:00.000Z`, or `-` for a number that is no time.
pub fn time(millis: i64) -> String {
    let time = DateTime::from_timestamp_millis(millis).filter(|_| millis >= 0);
    time.map_or("-".into(), |time| time.to_rfc3339_opts(chrono::SecondsFormat::Millis, true))
}

/// The time on this machine's clock.
pub fn now() -> i64 {
    std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as i64
}

/// Reads `4096`, `1.5GiB`, `10M` (powers of 1,024) or `10MB` (powers of 1,000).
pub fn parse_bytes(text: &str) -> Result<u64, String> {
    let read = || {
        let (number, unit) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
        let unit = unit.trim().to_ascii_lowercase();
        let size = match unit.split_at_checked(1) {
            _ if unit.is_empty() || unit == "b" => return number.trim().parse().ok(),
            Some((prefix, "" | "i" | "ib")) => 1024f64.powi("kmgtp".find(prefix)? as i32 + 1),
            Some((prefix, "b")) => 1000f64.powi("kmgtp".find(prefix)? as i32 + 1),
            _ => return None,
        };
        let bytes = number.trim().parse::<f64>().ok()? * size;
        (0.0..i64::MAX as f64).contains(&bytes).then_some(bytes.round() as u64)
    };
    read().ok_or_else(|| format!("`{text}` is not a size such as 4096, 10MB or 1.5GiB"))
}

/// Reads `500ms`, `90s`, `1h30m` or `7d`, up to 2^63 milliseconds.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let read = sum_of_terms(text).filter(|it| i64::try_from(it.as_millis()).is_ok());
    read.ok_or_else(|| format!("`{text}` is not a duration such as 500ms, 90s, 1h30m or 7d"))
}

/// Gives humantime one number and unit at a time: its own sum panics at exactly 2^64 seconds.
fn sum_of_terms(mut text: &str) -> Option<Duration> {
    let mut sum = Duration::ZERO;
    loop {
        let unit = text.find(char::is_alphabetic).unwrap_or(text.len());
        let next = text[unit..].find(|c: char| c.is_ascii_digit());
        let (term, rest) = text.split_at(next.map_or(text.len(), |at| unit + at));
        sum = sum.checked_add(humantime::parse_duration(term).ok()?)?;
        if rest.is_empty() {
            return Some(sum);
        }
        text = rest;
    }
}

/// Reads a date with an optional time and zone (UTC by default), `now`, a duration before `now`
/// (`2h`, `-2h`, `2h ago`), or milliseconds. A short number is refused: it may be a year, or seconds.
pub fn parse_time(text: &str, now: i64) -> Result<i64, String> {
    let text = text.trim();
    let date = text.replacen(' ', "T", 1);
    let zoned = |format| Some(DateTime::parse_from_str(&date, format).ok()?.timestamp_millis());
    let plain = |rest| {
        Some(format!("{date}{rest}").parse::<NaiveDateTime>().ok()?.and_utc().timestamp_millis())
    };
    let ago = parse_duration(text.trim_start_matches('-').trim_end_matches("ago")).ok();
    let read = match text.parse::<i64>() {
        Ok(millis) => Some(millis).filter(|it| *it == 0 || *it >= 100_000_000_000),
        _ if text == "now" => Some(now),
        _ => ["%FT%T%.f%#z", "%FT%R%#z"]
            .into_iter()
            .find_map(zoned)
            .or_else(|| ["", ":00", "T00:00:00"].into_iter().find_map(plain))
            .or(ago.map(|ago| now.saturating_sub(ago.as_millis() as i64))),
    };
    read.map(|millis| millis.max(0)).ok_or_else(|| {
        format!(
            "`{text}` is not a time such as 2026-12-25T08:30 (UTC), 2026-12-25T08:30:00+01:00, \
             \"2h ago\", or milliseconds since 1970"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_print_for_people() {
        assert_eq!(
            [0, 1023, 1536, 120 << 20, u64::MAX].map(bytes),
            ["0 B", "1023 B", "1.5 KiB", "120 MiB", "16.0 EiB"]
        );
        assert_eq!([0, -999, 1000, -1_234_567].map(count), ["0", "-999", "1,000", "-1,234,567"]);
        assert_eq!(
            [0, 1500, 10_000_000].map(Duration::from_micros).map(duration),
            ["0 µs", "1.5 ms", "10 s"]
        );
        assert_eq!([1, -1, i64::MAX].map(time), ["1970-01-01T00:00:00.001Z", "-", "-"]);
    }

    #[test]
    fn the_terms_of_a_duration_add_up_without_a_panic() {
        for text in ["1h30m", "1 h 30 min ", "1.5h"] {
            assert_eq!(parse_duration(text), Ok(Duration::from_secs(5400)), "{text}");
        }
        assert!(parse_time("18446744073709551615s 1000ms", 0).is_err());
    }

    #[test]
    fn texts_are_read_or_refused() {
        const NOON: i64 = 1_577_880_000_000;
        assert_eq!(
            ["7", "1.5 KiB", "2k", "2MB"].map(parse_bytes),
            [7, 1536, 2048, 2_000_000].map(Ok)
        );
        for text in [
            "2020-01-01 12:00",
            "2020-01-01T13:00+01:00",
            &time(NOON),
            "1577880000000",
            "1m ago",
            "-60s",
        ] {
            assert_eq!(parse_time(text, NOON + 60_000), Ok(NOON), "{text}");
        }
        for text in ["", "-1", "1é", "9999999P", "2020-13-01", "999999999999y"] {
            assert!(parse_bytes(text).is_err() && parse_time(text, NOON).is_err(), "{text}");
        }
        assert!(parse_time("1577880000", NOON).is_err(), "seconds would mean January 1970");
    }
}
