//! The settings that say which shards own the partitions, and on which cores the shards run.

use std::collections::BTreeSet;

use nix::sched::CpuSet;

use super::settings::{Values, section};

section! {
    /// Where shards run, and which of them own partitions.
    pub struct PlacementConfig in placement {
        PLACEMENT => mode: Mode = Mode::parse,
            "shards.placement", Values::Text, "auto", "",
            "`auto` uses as few shards as the load needs, and `fixed` always all; `random` is for tests.";
        CORES => cores: BTreeSet<usize> = parse_cores,
            "shards.cores", Values::List, "", "",
            "The processors that the broker may use, such as `2-15,18`; default: all that the system allows.";
    }
}

impl PlacementConfig {
    /// The mode in force on a broker with so many `shards`.
    pub fn mode_for(&self, shards: usize) -> Mode {
        if shards == 1 { Mode::Fixed } else { self.mode }
    }
}

/// `shards.placement`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Partitions move, so that as few shards are active as the load needs.
    Auto,
    /// Each topic is spread over all shards.
    Fixed,
    /// Partitions move all the time, for tests.
    Random,
}

impl Mode {
    fn parse(text: &str) -> Result<Mode, String> {
        match text.trim().to_ascii_lowercase().as_str() {
            "auto" => Ok(Mode::Auto),
            "fixed" => Ok(Mode::Fixed),
            "random" => Ok(Mode::Random),
            _ => Err(format!("`{text}` is not auto, fixed or random")),
        }
    }
}

fn parse_cores(text: &str) -> Result<BTreeSet<usize>, String> {
    let mut cores = BTreeSet::new();
    for part in text.split(',').map(str::trim).filter(|part| !part.is_empty()) {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        let range = first.trim().parse::<usize>().ok().zip(last.trim().parse().ok());
        let range = range.filter(|(first, last)| first <= last && *last < CpuSet::count());
        let (first, last) =
            range.ok_or_else(|| format!("`{part}` is no processor, and no range such as 2-15"))?;
        cores.extend(first..=last);
    }
    Ok(cores)
}

#[test]
fn a_list_of_cores_is_read_as_the_kernel_writes_it() {
    assert_eq!(parse_cores("6, 2 - 4,3,"), Ok([2, 3, 4, 6].into()));
    assert_eq!(parse_cores(""), Ok([].into()));
    for bad in ["4-2", "-1", "1-", "two", "0-99999999999", "1 2"] {
        assert!(parse_cores(bad).is_err_and(|why| why.contains(bad)), "{bad}");
    }
}
