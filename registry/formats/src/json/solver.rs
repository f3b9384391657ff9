//! The verdict on all pairs of a reader's and a writer's subschemas, and the report.
//!
//! Recursive schemas make a verdict depend on itself, so this computes the greatest fixed point with a work list. A
//! pair counts as compatible until a rule refutes it, and then the pairs that relied on it are checked again. A pair is
//! refuted at most once, so the work is polynomial, and a long chain of `$ref`s takes no stack.

use std::collections::{HashMap, HashSet, VecDeque};

use indexmap::IndexMap;
use jsonschema::Validator;

use super::keywords::matcher;
use super::node::Node;
use super::rules::{Check, Finding};
use crate::Incompatibility;

const REPORTED_MAX: usize = 100;
/// Most pairs in one comparison, which bounds its memory. Two unions of n branches can take n² pairs.
pub(super) const PAIRS_MAX: usize = 500_000;

#[derive(Default)]
struct Verdict {
    is_refuted: bool,
    is_queued: bool,
    /// The indexes of the pairs that have taken this one for compatible.
    dependents: Vec<usize>,
}

#[derive(Default)]
pub(super) struct Solver<'a> {
    /// The key is the reader's node and the writer's.
    pairs: IndexMap<(Node<'a>, Node<'a>), Verdict>,
    queue: VecDeque<usize>,
    /// The index of the pair that is being checked.
    current: usize,
    pub(super) is_exhausted: bool,
    matchers: HashMap<&'a str, Option<Validator>>,
}

impl<'a> Solver<'a> {
    /// Whether `reader` can read `writer`, as far as is known yet.
    pub(super) fn reads(&mut self, reader: Node<'a>, writer: Node<'a>) -> bool {
        self.is_exhausted |= self.pairs.len() >= PAIRS_MAX;
        if self.is_exhausted {
            return true;
        }
        let entry = self.pairs.entry((reader, writer));
        let index = entry.index();
        let verdict = entry.or_insert_with(|| {
            self.queue.push_back(index);
            Verdict { is_queued: true, ..Verdict::default() }
        });
        if !verdict.is_refuted && verdict.dependents.last() != Some(&self.current) {
            verdict.dependents.push(self.current);
        }
        !verdict.is_refuted
    }

    /// Whether a key of `patternProperties` matches a name. A pattern that does not compile matches none.
    pub(super) fn matches(&mut self, pattern: &'a str, name: &str) -> bool {
        let matcher = self.matchers.entry(pattern).or_insert_with(|| matcher(pattern));
        matcher.as_ref().is_some_and(|it| it.is_valid(&name.into()))
    }

    fn solve(&mut self) {
        while !self.is_exhausted
            && let Some(index) = self.queue.pop_front()
        {
            self.current = index;
            self.pairs[index].is_queued = false;
            let (&(reader, writer), verdict) =
                self.pairs.get_index(index).expect("no pair is removed");
            if verdict.is_refuted || Check::run(self, reader, writer).is_empty() {
                continue;
            }
            self.pairs[index].is_refuted = true;
            for dependent in std::mem::take(&mut self.pairs[index].dependents) {
                if !self.pairs[dependent].is_queued {
                    self.pairs[dependent].is_queued = true;
                    self.queue.push_back(dependent);
                }
            }
        }
    }
}

/// A pair that several `$ref`s lead to is reported once, under the first of its paths.
pub(super) fn incompatibilities<'a>(
    reader: Node<'a>,
    writer: Node<'a>,
) -> Result<Vec<Incompatibility>, String> {
    let mut solver = Solver::default();
    solver.reads(reader, writer);
    solver.solve();
    let (mut reported, mut seen) = (Vec::new(), HashSet::new());
    let mut pending = vec![("#".to_owned(), Finding::Nested { reader, writer })];
    while reported.len() < REPORTED_MAX
        && let Some((path, finding)) = pending.pop()
    {
        match finding {
            Finding::Violation { kind, description } => {
                reported.push(Incompatibility { kind, path, description })
            }
            Finding::Nested { reader, writer } if seen.insert((reader, writer)) => {
                let findings = Check::run(&mut solver, reader, writer).into_iter().rev();
                pending.extend(findings.map(|(pointer, it)| (format!("{path}{pointer}"), it)));
            }
            Finding::Nested { .. } => {}
        }
    }
    if solver.is_exhausted {
        return Err(format!("the comparison takes more than {PAIRS_MAX} pairs of subschemas"));
    }
    Ok(reported)
}
