//! The lead of the first system over each other one, or theirs over it.

use std::collections::BTreeSet;

use super::evidence::{Doubt, difference};
use super::words::{list, modes};
use crate::acks::promise::{DEFAULTS, label};
use crate::figure::Metric;
use crate::recording::{Recording, SystemFacts};
use crate::summary::{Cell, Spread};
use crate::units;

/// A paragraph for each pair.
pub fn all(run: &Recording, cells: &[Cell<'_>]) -> Vec<String> {
    match &run.systems[..] {
        [] | [_] => vec!["Only one system was measured, so none is ahead.".into()],
        [first, others @ ..] => {
            others.iter().map(|other| pair(run, cells, [first, other])).collect()
        }
    }
}

/// The modes with which one system is ahead in a metric, and by how many times.
#[derive(Default)]
struct Lead<'r> {
    modes: Vec<&'r str>,
    times: Vec<f64>,
}

impl Lead<'_> {
    fn text(&self, system: &str, mode_count: usize) -> Option<String> {
        let times = Spread::of(&self.times)?;
        let [least, most] = [times.min, times.max].map(units::three_digits);
        let times = if least == most { least } else { format!("{least} to {most}") };
        Some(format!(
            "{system} is ahead by a factor of {times} with {}",
            modes(&self.modes, mode_count)
        ))
    }
}

fn pair(run: &Recording, cells: &[Cell<'_>], systems: [&SystemFacts; 2]) -> String {
    let names = systems.map(|it| it.name.as_str());
    let (mut sentences, mut doubts) = (Vec::new(), BTreeSet::<Doubt>::new());
    for metric in Metric::ALL {
        let mut leads = <[Lead<'_>; 2]>::default();
        for promise in run.promises_by_strength() {
            match difference(run, cells, metric, names.map(|name| (name, &*promise.name))) {
                Some(Ok([first, other])) => {
                    let times = metric.times_worse(other, first);
                    let lead = &mut leads[usize::from(times < 1.0)];
                    lead.modes.push(label(&promise.name));
                    lead.times.push(times.max(1.0 / times));
                }
                Some(Err(doubt)) => _ = doubts.insert(doubt),
                None => {}
            }
        }
        let clauses =
            leads.iter().zip(names).filter_map(|(lead, name)| lead.text(name, run.promises.len()));
        let clauses = Vec::from_iter(clauses).join("; ");
        if !clauses.is_empty() {
            sentences.push(format!("In the {}, {clauses}.", metric.name()));
        }
    }
    let [first, other] = names;
    if sentences.is_empty() {
        return format!(
            "Neither {first} nor {other} is shown to be ahead, since {}.",
            list(doubts)
        );
    } else if !doubts.is_empty() {
        sentences.push(format!("No other lead is established, since {}.", list(doubts)));
    }
    sentences.extend(unequal_terms(run, systems));
    let lead_in = if run.systems.len() > 2 {
        format!("This compares {first} with {other}. ")
    } else {
        String::new()
    };
    lead_in + &sentences.join(" ")
}

/// The differences between two systems that make a lead mean less.
fn unequal_terms(run: &Recording, [one, other]: [&SystemFacts; 2]) -> Vec<String> {
    let (Some(ours), Some(theirs)) = (&one.layout, &other.layout) else { return Vec::new() };
    let mut all = Vec::new();
    if (ours.brokers.len(), ours.replicas) != (theirs.brokers.len(), theirs.replicas) {
        all.push("The two differ in their numbers of brokers or replicas.".into());
    }
    if let (Some(syncs), Some(they_sync)) = (ours.syncs_by_default, theirs.syncs_by_default)
        && syncs != they_sync
        && run.promises.iter().any(|it| it.name == DEFAULTS.name)
    {
        all.push(format!(
            "With {}, only {} syncs.",
            DEFAULTS.label,
            if syncs { &one.name } else { &other.name }
        ));
    }
    all
}
