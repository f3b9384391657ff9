//! The rules for one pair of subschemas. They give Confluent's verdicts, which are not those of true inclusion.

use std::collections::HashSet;

use serde_json::Value;

use super::keywords::{excerpt, items};
use super::node::{Combination, Node, Shape};
use super::solver::{PAIRS_MAX, Solver};

pub(super) enum Finding<'a> {
    Violation {
        kind: String,
        description: String,
    },
    /// A pair of subschemas that is refuted, and has findings of its own.
    Nested {
        reader: Node<'a>,
        writer: Node<'a>,
    },
}

/// The check of one pair. It asks the solver for the verdicts on other pairs.
pub(super) struct Check<'s, 'a> {
    pub(super) solver: &'s mut Solver<'a>,
    pub(super) reader: Node<'a>,
    pub(super) writer: Node<'a>,
    findings: Vec<(String, Finding<'a>)>,
}

impl<'s, 'a> Check<'s, 'a> {
    /// The findings, each with its JSON pointer from the pair.
    pub(super) fn run(
        solver: &'s mut Solver<'a>,
        reader: Node<'a>,
        writer: Node<'a>,
    ) -> Vec<(String, Finding<'a>)> {
        let mut check = Check { solver, reader, writer, findings: Vec::new() };
        if reader.shape != Shape::Any && writer.shape != Shape::Never {
            match (reader.combination(), writer.combination()) {
                (Some(read), Some(written)) => check.combinations(&read, &written),
                (Some(read), None) if read.keyword != "allOf" || read.branches.len() == 1 => {
                    check
                        .any_of(read.branches.into_iter().map(|it| (it.0, it.1, writer)).collect());
                }
                (None, Some(written))
                    if written.keyword == "allOf" || written.branches.len() == 1 =>
                {
                    check.any_of(
                        written.branches.into_iter().map(|it| (it.0, reader, it.1)).collect(),
                    );
                }
                _ => check.shapes(),
            }
        }
        check.findings
    }

    pub(super) fn report(
        &mut self,
        pointer: &str,
        kind: impl Into<String>,
        description: impl Into<String>,
    ) {
        let finding = Finding::Violation { kind: kind.into(), description: description.into() };
        self.findings.push((pointer.into(), finding));
    }

    /// Requires that `reader` reads `writer`.
    pub(super) fn require(&mut self, pointer: &str, reader: Node<'a>, writer: Node<'a>) {
        if !self.solver.reads(reader, writer) {
            self.findings.push((pointer.into(), Finding::Nested { reader, writer }));
        }
    }

    fn shapes(&mut self) {
        use Shape::{Conditional, Const, Enum, Not, Type};
        let (reader, writer) = (self.reader, self.writer);
        match (reader.shape, writer.shape) {
            (Type("object"), Type("object")) => self.objects(),
            (Type("array"), Type("array")) => self.arrays(),
            (Type("string"), Type("string")) => self.strings(),
            (Type("number" | "integer"), Type("number" | "integer")) => self.numbers(),
            (Type(read), Type(written)) if read == written => {}
            (Enum | Const, Enum | Const) => self.enums(),
            (Not, Not) => {
                // A negation swaps the roles: the reader may exclude only values that the writer excludes too.
                if !self
                    .solver
                    .reads(writer.child(&writer.value["not"]), reader.child(&reader.value["not"]))
                {
                    self.report(
                        "/not",
                        "NOT_TYPE_EXTENDED",
                        "the reader excludes values that the writer allows",
                    );
                }
            }
            (Conditional, Conditional) => {}
            _ => self.type_changed(),
        }
    }

    fn type_changed(&mut self) {
        // Connect's converter writes bytes as a string, but a decimal, which is bytes too, as a string or a number.
        if [self.reader, self.writer].iter().any(|it| it.value["connect.type"] != "bytes") {
            let (read, written) = (self.reader.describe(), self.writer.describe());
            self.report(
                "",
                "TYPE_CHANGED",
                format!("the reader takes {read}, but the writer has {written}"),
            );
        }
    }

    /// Requires one compatible pair among pointers, readers and writers.
    fn any_of(&mut self, pairs: Vec<(String, Node<'a>, Node<'a>)>) {
        // Asking for all verdicts at once saves a round of the solver for each branch that is refuted.
        if pairs.iter().filter(|it| self.solver.reads(it.1, it.2)).count() == 0 {
            self.type_changed();
            self.explain(pairs);
        }
    }

    /// Adds the details to a finding, if just one of the refuted pairs has two nodes of one shape.
    fn explain(&mut self, mut pairs: Vec<(String, Node<'a>, Node<'a>)>) {
        pairs.retain(|it| it.1.shape == it.2.shape);
        if !self.findings.is_empty()
            && let [(pointer, reader, writer)] = &pairs[..]
        {
            self.require(pointer, *reader, *writer);
        }
    }

    fn combinations(&mut self, read: &Combination<'a>, written: &Combination<'a>) {
        let (keyword, old_keyword) = (read.keyword, written.keyword);
        let (readers, writers) = (read.branches.len(), written.branches.len());
        let (taken, had) = (self.reader.describe(), self.writer.describe());
        let contrast = format!("the reader takes {taken}, but the writer has {had}");
        let is_as_wide = keyword == old_keyword
            || keyword == "anyOf"
            || (writers == 1 && (readers == 1 || keyword == "oneOf"))
            || (readers == 1 && old_keyword == "allOf");
        if !is_as_wide {
            return self.report("", "COMBINED_TYPE_CHANGED", contrast);
        }
        if readers > writers && keyword == "allOf" {
            self.report("", "PRODUCT_TYPE_EXTENDED", format!("a constraint is added: {contrast}"));
        } else if readers < writers && old_keyword != "allOf" {
            self.report("", "SUM_TYPE_NARROWED", format!("an alternative is removed: {contrast}"));
        }
        // Branches mostly keep their order, and then no other pairs are needed.
        let mut in_order = read.branches.iter().zip(&written.branches);
        if in_order.all(|(reader, writer)| self.solver.reads(reader.1, writer.1)) {
            return;
        }
        if readers * writers > PAIRS_MAX {
            self.solver.is_exhausted = true;
            return;
        }
        let edges: Vec<Vec<usize>> = (written.branches.iter())
            .map(|writer| {
                (0..readers).filter(|&i| self.solver.reads(read.branches[i].1, writer.1)).collect()
            })
            .collect();
        let mut partners = vec![None; readers];
        let unmatched: Vec<_> = (0..writers)
            .filter(|&i| !augment(i, &edges, &mut partners, &mut vec![false; readers]))
            .collect();
        if writers - unmatched.len() < readers.min(writers) {
            let description =
                "the reader's branches do not each read a different one of the writer's";
            self.report("", "COMBINED_TYPE_SUBSCHEMAS_CHANGED", description);
            let free: Vec<_> = read
                .branches
                .iter()
                .zip(&partners)
                .filter(|it| it.1.is_none())
                .map(|it| it.0)
                .collect();
            for writer in unmatched {
                self.explain(
                    free.iter()
                        .map(|it| (it.0.clone(), it.1, written.branches[writer].1))
                        .collect(),
                );
            }
        }
    }

    fn enums(&mut self) {
        let values = |node: Node<'a>| match node.shape {
            Shape::Const => std::slice::from_ref(&node.value["const"]),
            _ => items(&node.value["enum"]),
        };
        let (read, written) = (values(self.reader), values(self.writer));
        let known: HashSet<_> = read.iter().collect();
        let lost: Vec<_> = written.iter().filter(|it| !known.contains(it)).cloned().collect();
        if !lost.is_empty() {
            let is_subset = known.is_subset(&written.iter().collect());
            let kind = if is_subset { "ENUM_ARRAY_NARROWED" } else { "ENUM_ARRAY_CHANGED" };
            let pointer = if self.reader.shape == Shape::Const { "/const" } else { "/enum" };
            self.report(
                pointer,
                kind,
                format!("the reader lacks the writer's values {}", excerpt(&lost.into())),
            );
        }
    }

    fn strings(&mut self) {
        self.bounds(&[("maxLength", "MAX_LENGTH"), ("minLength", "MIN_LENGTH")]);
        let (read, written) = self.values("pattern");
        if read.is_string() && read != written {
            self.tightened("pattern", "PATTERN", "CHANGED");
        }
    }

    fn numbers(&mut self) {
        self.bounds(&[("maximum", "MAXIMUM"), ("exclusiveMaximum", "EXCLUSIVE_MAXIMUM")]);
        self.bounds(&[("minimum", "MINIMUM"), ("exclusiveMinimum", "EXCLUSIVE_MINIMUM")]);
        let (read, written) = self.values("multipleOf");
        match (read.as_f64(), written.as_f64()) {
            (None, _) => {}
            (Some(read), Some(written)) if divides(read, written) => {}
            (Some(read), Some(written)) if divides(written, read) => {
                self.tightened("multipleOf", "MULTIPLE_OF", "EXPANDED")
            }
            _ => self.tightened("multipleOf", "MULTIPLE_OF", "CHANGED"),
        }
        if (self.reader.shape, self.writer.shape) == (Shape::Type("integer"), Shape::Type("number"))
        {
            self.report(
                "",
                "TYPE_NARROWED",
                "the reader takes only integers, but the writer has any number",
            );
        }
    }

    /// The reader's and the writer's value of a keyword, or null.
    pub(super) fn values(&self, keyword: &str) -> (&'a Value, &'a Value) {
        (&self.reader.value[keyword], &self.writer.value[keyword])
    }

    /// Checks upper and lower bounds, each given as its keyword and the stem of its rules' names.
    pub(super) fn bounds(&mut self, bounds: &[(&str, &str)]) {
        for &(keyword, stem) in bounds {
            let (read, written) = self.values(keyword);
            let (Some(read), written) = (read.as_f64(), written.as_f64()) else { continue };
            let is_upper = stem.contains("MAX");
            if written.is_none_or(|written| if is_upper { read < written } else { read > written })
            {
                self.tightened(keyword, stem, if is_upper { "DECREASED" } else { "INCREASED" });
            }
        }
    }

    /// Reports a keyword that the reader has added, or else has changed in the way that `change` names.
    pub(super) fn tightened(&mut self, keyword: &str, stem: &str, change: &str) {
        let (read, written) = self.values(keyword);
        let (change, written) =
            if written.is_null() { ("ADDED", "none".into()) } else { (change, excerpt(written)) };
        let description =
            format!("the reader has {keyword} {}, but the writer has {written}", excerpt(read));
        self.report(&format!("/{keyword}"), format!("{stem}_{change}"), description);
    }
}

/// Whether `multiple` is one of `divisor`, but for the rounding of decimal fractions.
fn divides(divisor: f64, multiple: f64) -> bool {
    let quotient = multiple / divisor;
    divisor == multiple
        || (quotient - quotient.round()).abs() <= quotient.abs() * 4.0 * f64::EPSILON
}

/// One step of Kuhn's bipartite matching: it finds a reader for `writer`, and may move other writers to free one.
fn augment(
    writer: usize,
    edges: &[Vec<usize>],
    partners: &mut [Option<usize>],
    visited: &mut [bool],
) -> bool {
    let free = edges[writer].iter().find(|&&reader| partners[reader].is_none());
    for &reader in free.into_iter().chain(&edges[writer]) {
        if !visited[reader] {
            visited[reader] = true;
            if partners[reader].is_none_or(|other| augment(other, edges, partners, visited)) {
                partners[reader] = Some(writer);
                return true;
            }
        }
    }
    false
}
