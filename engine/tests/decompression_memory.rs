//! The memory that checking a compressed batch takes. It measures the whole process, so it is the only test here.

use engine::batch::{BatchBuilder, BatchError, Codec, NewRecord, Rules, check};
use engine::config::{EngineLimits, LogConfig};
use engine::time::Timestamp;

/// Peak resident memory of this process, in KiB.
fn resident_peak_kib() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").expect("Linux");
    let line = status.lines().find(|line| line.starts_with("VmHWM:")).expect("a peak");
    line.split_whitespace().nth(1).and_then(|kib| kib.parse().ok()).expect("a number")
}

/// A batch that decompresses to 128 MiB is walked over in a window, never held: the peak of the
/// process stays far below it. Snappy's format cannot be streamed; its bound is its ratio.
#[test]
fn walking_over_a_bomb_costs_a_window_and_not_its_size() {
    let zeros = vec![0; 128 << 20];
    let record =
        NewRecord { timestamp: Timestamp(1), key: None, value: Some(&zeros), headers: &[] };
    let mut bombs = Vec::new();
    for codec in [Codec::Gzip, Codec::Lz4, Codec::Zstd] {
        let mut builder = BatchBuilder::new(u32::MAX).codec(codec);
        builder.push(&record).expect("room");
        bombs.push(builder.build().expect("compresses"));
    }
    drop(zeros);
    // Only building needed the zeros.
    std::fs::write("/proc/self/clear_refs", "5").expect("the peak can be reset");
    let before = resident_peak_kib();
    let usual = LogConfig::default().rules(&EngineLimits::default(), Timestamp(1));
    let rules = Rules { batch_bytes_max: u32::MAX, decompressed_bytes_max: 1 << 28, ..usual };
    for bomb in &bombs {
        assert!(check(bomb, &rules).is_ok());
        let small = Rules { decompressed_bytes_max: 1 << 20, ..rules };
        assert_eq!(check(bomb, &small).unwrap_err(), BatchError::Bomb { max: 1 << 20 });
    }
    // The kernel's count is approximate, and may fall a little.
    let grown = resident_peak_kib().saturating_sub(before);
    assert!(grown < 32 << 10, "the peak grew by {grown} KiB");
}
