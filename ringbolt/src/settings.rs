//! The settings of one log, and the file that stores them with it.

use std::time::Duration;

use engine::config::LogConfig;
use engine::crc::crc32c;

use crate::record::APPEND_BYTES_MAX;

/// A log with retention has about so many segments, so it keeps little more than it must.
const SEGMENTS: u64 = 8;
/// A segment takes at most this part of its volume, because space returns only in whole segments.
const VOLUME_PART: u64 = 64;
const SEGMENT_BYTES_MIN: u64 = 1 << 20;
const SEGMENT_BYTES_MAX: u64 = 1 << 30;
const SEGMENT_MS_MIN: u64 = 1_000;
const NEVER_MS: u64 = i64::MAX as u64;

/// Which records a log removes by itself. By default it removes none.
///
/// ```
/// use std::time::Duration;
/// use ringbolt::Settings;
///
/// let for_a_day = Settings { retention: Some(Duration::from_hours(24)), ..Settings::default() };
/// ```
///
/// Later releases may add fields, so fill the others from the default.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The oldest records go once their timestamps are so old, or up to an eighth later. A record holds up those behind it.
    pub retention: Option<Duration>,
    /// The oldest records go while the others still take so many bytes. Whole segments go, of an eighth of this size or
    /// at least a mebibyte. Those from before this setting may have up to a gibibyte.
    pub retention_bytes: Option<u64>,
    /// Of each key only the newest record stays, with its offset. Records without a key stay, too. A round of compaction runs
    /// once the new records take 64 KiB, and as many bytes as the compacted ones.
    pub compact: bool,
    /// The least time for which compaction keeps a tombstone after the records that it has removed: a day by default. A reader that takes
    /// longer for the whole log may miss the deletion.
    pub tombstone_retention: Duration,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            retention: None,
            retention_bytes: None,
            compact: false,
            tombstone_retention: Duration::from_hours(24),
        }
    }
}

/// Rounds up, so that nothing expires early.
fn millis(time: Duration) -> u64 {
    time.as_nanos().div_ceil(1_000_000).min(NEVER_MS.into()) as u64
}

impl Settings {
    /// Whether the log ever removes a record by itself.
    pub(crate) fn removes_records(&self) -> bool {
        self.retention.is_some() || self.retention_bytes.is_some() || self.compact
    }

    /// The settings as they are after a restart.
    pub(crate) fn rounded(self) -> Settings {
        let round = |time| Duration::from_millis(millis(time));
        let (retention, tombstone_retention) =
            (self.retention.map(round), round(self.tombstone_retention));
        Settings { retention, tombstone_retention, ..self }
    }

    /// The configuration of a log on a volume of this size.
    pub(crate) fn config(&self, volume_bytes: u64) -> LogConfig {
        let retention_ms = self.retention.map(millis);
        let segment_bytes = self.retention_bytes.map_or(u64::MAX, |all| all / SEGMENTS);
        let segment_bytes = segment_bytes.min(volume_bytes / VOLUME_PART);
        LogConfig {
            retention_ms,
            retention_bytes: self.retention_bytes,
            segment_bytes: segment_bytes.clamp(SEGMENT_BYTES_MIN, SEGMENT_BYTES_MAX),
            segment_ms: retention_ms.map_or(NEVER_MS, |all| (all / SEGMENTS).max(SEGMENT_MS_MIN)),
            compacts: self.compact,
            keeps_keyless: true,
            delete_retention_ms: millis(self.tombstone_retention),
            message_bytes_max: APPEND_BYTES_MAX,
            reserve_percent: 100,
            timestamp_after_max_ms: u64::MAX,
            ..LogConfig::default()
        }
    }

    /// The content of the file. It ends with a checksum, because a wrong digit could delete records.
    pub(crate) fn encode(&self) -> String {
        let limit = |value: Option<u64>| value.map_or("-1".into(), |it| it.to_string());
        let lines = format!(
            "retention.ms={}\nretention.bytes={}\ncompact={}\ndelete.retention.ms={}\n",
            limit(self.retention.map(millis)),
            limit(self.retention_bytes),
            self.compact,
            millis(self.tombstone_retention),
        );
        format!("{lines}crc32c={:08x}\n", crc32c(lines.as_bytes()))
    }

    /// The settings that give exactly this content.
    pub(crate) fn decode(content: &[u8]) -> Option<Settings> {
        let text = str::from_utf8(content).ok()?;
        let value = |name| text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('='));
        let number = |name| value(name)?.parse::<u64>().ok();
        let settings = Settings {
            retention: number("retention.ms").map(Duration::from_millis),
            retention_bytes: number("retention.bytes"),
            compact: value("compact")? == "true",
            tombstone_retention: Duration::from_millis(number("delete.retention.ms")?),
        };
        (settings.encode() == text).then_some(settings)
    }
}

#[test]
fn stored_settings_come_back_and_no_flipped_bit_passes() {
    let all = Settings {
        retention: Some(Duration::from_micros(1_500)),
        retention_bytes: Some(u64::MAX),
        compact: true,
        tombstone_retention: Duration::MAX,
    };
    assert_eq!(all.rounded().retention, Some(Duration::from_millis(2)));
    for settings in [Settings::default(), all] {
        let content = settings.encode().into_bytes();
        assert_eq!(Settings::decode(&content), Some(settings.rounded()));
        for bit in 0..content.len() * 8 {
            let mut flipped = content.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(Settings::decode(&flipped), None, "bit {bit}");
        }
    }
    let stored =
        "retention.ms=-1\nretention.bytes=5000000\ncompact=true\ndelete.retention.ms=86400000\n";
    let stored = format!("{stored}crc32c={:08x}\n", crc32c(stored.as_bytes()));
    let expected =
        Settings { retention_bytes: Some(5_000_000), compact: true, ..Settings::default() };
    assert_eq!(Settings::decode(stored.as_bytes()), Some(expected));
}
