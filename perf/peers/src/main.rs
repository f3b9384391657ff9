//! Measures the library's engine beside okaywal, raft-engine and fjall, in turns, with every append synced.
//!
//! `cargo run --release --manifest-path perf/peers/Cargo.toml -- [ROUNDS] [LOAD…] [SYSTEM…]` writes below `TMPDIR`.

mod load;
mod systems;

use std::error::Error;

use load::{LOADS, Load};
use systems::{SYSTEMS, System};

type Outcome<T> = Result<T, Box<dyn Error + Send + Sync>>;

/// The items that `words` name, or all if they name none.
fn chosen<'a, T>(all: &'a [T], name: impl Fn(&T) -> &str, words: &[String]) -> Vec<&'a T> {
    let named = Vec::from_iter(all.iter().filter(|it| words.iter().any(|word| word == name(it))));
    if named.is_empty() { all.iter().collect() } else { named }
}

fn median(mut figures: Vec<f64>) -> f64 {
    figures.sort_by(f64::total_cmp);
    figures[figures.len() / 2]
}

/// One line of the table: each system's median and range, and the ratio of the first system to the best peer.
fn row(load: &Load, systems: &[&System], rounds: usize) -> Outcome<String> {
    let mut figures = vec![Vec::new(); systems.len()];
    for round in 0..rounds {
        for turn in 0..systems.len() {
            let at = (round + turn) % systems.len();
            let dir = tempfile::Builder::new().prefix("ringbolt-peers.").tempdir()?;
            figures[at].push(load.run(systems[at], dir.path())?);
            // The next turn must not wait for this one's writes.
            dir.close()?;
            nix::unistd::sync();
        }
    }
    let cells = figures.iter().map(|all| {
        let (low, high) =
            all.iter().fold((f64::MAX, 0.0_f64), |(low, high), it| (low.min(*it), high.max(*it)));
        format!("{:.0} ({low:.0}–{high:.0})", median(all.clone()))
    });
    let peers = systems.iter().zip(&figures).filter(|(system, _)| system.is_peer);
    let best = peers.map(|(_, all)| median(all.clone())).reduce(if load.is_latency() {
        f64::min
    } else {
        f64::max
    });
    let ratio = best.map_or("-".into(), |best| format!("{:.2}", median(figures[0].clone()) / best));
    Ok(format!("| {} | {} | {ratio} |", load.title, Vec::from_iter(cells).join(" | ")))
}

fn main() -> Outcome<()> {
    let words = Vec::from_iter(std::env::args().skip(1));
    let names =
        Vec::from_iter(LOADS.iter().map(|it| it.name).chain(SYSTEMS.iter().map(|it| it.name)));
    let count = |word: &String| word.parse::<usize>().ok().filter(|count| *count > 0);
    if let Some(word) =
        words.iter().find(|word| count(word).is_none() && !names.contains(&word.as_str()))
    {
        return Err(format!(
            "{word} is neither a number of rounds nor one of {}",
            names.join(", ")
        )
        .into());
    }
    let (systems, rounds) =
        (chosen(&SYSTEMS, |it| it.name, &words), words.iter().find_map(count).unwrap_or(5));
    let heads = Vec::from_iter(systems.iter().map(|it| it.name));
    println!(
        "| load | {} | ÷ the best peer |\n|---|{}",
        heads.join(" | "),
        "--:|".repeat(heads.len() + 1)
    );
    for load in chosen(&LOADS, |it| it.name, &words) {
        println!("{}", row(load, &systems, rounds)?);
    }
    Ok(())
}
