//! Subscriptions by regular expression (KIP-848, in RE2's dialect).
//!
//! Matching an expression against all topic names may take seconds. So a group never does that
//! itself, and uses results computed elsewhere
//! ([`Topics::matching`](super::topics::Topics::matching)). A request with an unresolved expression
//! fails ([`super::Fault::PatternUnknown`]); the caller then runs a [`Search`] and retries. When
//! topics are created, each expression in use is resolved again once, however many groups use it.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::time::Duration;

use regex_automata::meta::Regex;

use crate::re2;

/// Most memory that one compiled expression may take, in bytes. A client can easily exceed it:
/// `(a{1000}){1000}`.
pub const COMPILED_BYTES_MAX: usize = 128 << 10;

/// Longest expression, in bytes; it is part of a key in the log.
pub const PATTERN_BYTES_MAX: usize = 4096;

/// Most classes in an expression that may be slow to compile: those of Unicode (`\p`) and, where case is
/// ignored, all others. A wide one takes 12 ms to fold, however little of it is left in the end.
pub const SLOW_CLASSES_MAX: usize = 16;

/// Bytes of names that a search looks at in one step, and one name more: a hundred names of topics. The
/// worst expression takes milliseconds for one of those, and longer for what is not a topic's name.
const STEP_BYTES_MAX: usize = 25_000;

/// Least time between two searches for new topics that match expressions. Kafka's
/// `REGEX_BATCH_REFRESH_MIN_INTERVAL_MS`.
pub const LOOK_PAUSE: Duration = Duration::from_secs(10);

/// A count of expressions and of the names that they match.
#[derive(Clone, Copy, Default, Debug, PartialEq, Eq)]
pub struct Amount {
    /// Expressions.
    pub patterns: usize,
    /// Topic names, counted once per matching expression.
    pub names: usize,
}

/// Most that one group may use. All of it is looked at when a member joins.
pub const GROUP_MAX: Amount = Amount { patterns: 20, names: 50_000 };

/// Most that the groups of one partition of `__consumer_offsets` may use.
pub const MACHINE_MAX: Amount = Amount { patterns: 1_000, names: 1_000_000 };

/// The topics that an expression matches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    /// The version of the topics in which it was looked for ([`super::topics::Topics::version`]).
    pub version: i64,
    /// Their names, or why the expression is invalid.
    pub topics: Result<Arc<BTreeSet<String>>, String>,
}

/// One request compares no further expression of its group once it has compared so many matches. Each may
/// cost a check of ACLs, and a client need not be allowed to see any of them.
pub const COMPARED_MAX: usize = 20_000;

/// The version in which topics last changed, and the number of searches for all expressions.
pub(super) type Seen = (i64, u64);

/// When a group last compared each expression with its matches. It has hashes, because nothing counts its memory.
#[derive(Clone, Debug, Default)]
pub(super) struct Compared(Vec<(u64, Seen)>);

impl Compared {
    fn hash(text: &str) -> u64 {
        BuildHasherDefault::<DefaultHasher>::new().hash_one(text)
    }

    pub(super) fn at(&self, text: &str) -> Option<Seen> {
        let hash = Compared::hash(text);
        self.0.iter().find(|it| it.0 == hash).map(|it| it.1)
    }

    pub(super) fn note(&mut self, text: &str, seen: Seen) {
        let hash = Compared::hash(text);
        self.0.retain(|it| it.0 != hash);
        self.0.insert(0, (hash, seen));
        self.0.truncate(GROUP_MAX.patterns);
    }
}

/// A search for the names that an expression stands for, step by step.
#[derive(Debug)]
pub struct Search {
    pattern: Regex,
    names: BTreeSet<String>,
    /// How many names were looked at.
    seen: usize,
}

impl Search {
    /// Starts a search. The error explains why the expression is invalid.
    pub fn new(text: &str) -> Result<Search, String> {
        Ok(Search { pattern: compile(text)?, names: BTreeSet::new(), seen: 0 })
    }

    /// Matches some more of these names, which must be the same at each step. Returns whether the
    /// search is done. It goes on while it `has_time`, because finding its place again takes long.
    pub fn step<'n>(
        &mut self,
        names: impl Iterator<Item = &'n str>,
        has_time: impl Fn() -> bool,
    ) -> bool {
        let mut left = STEP_BYTES_MAX;
        for name in names.skip(self.seen) {
            if left == 0 {
                if !has_time() {
                    return false;
                }
                left = STEP_BYTES_MAX;
            }
            self.seen += 1;
            left = left.saturating_sub(name.len().max(1));
            if self.pattern.is_match(name) {
                self.names.insert(name.to_owned());
            }
        }
        true
    }

    /// The names that were found.
    pub fn into_names(self) -> Arc<BTreeSet<String>> {
        Arc::new(self.names)
    }
}

/// How many classes count towards [`SLOW_CLASSES_MAX`]. An upper bound, because escapes are
/// ignored.
fn slow_classes(text: &str) -> usize {
    let count = |signs: &[&str]| signs.iter().map(|sign| text.matches(sign).count()).sum::<usize>();
    let sets_i =
        |flags: &str| flags.trim_start_matches(['m', 's', 'u', 'x', 'R', 'U']).starts_with('i');
    let ignores_case = text.split('?').skip(1).any(sets_i);
    count(&[r"\p", r"\P"]) + if ignores_case { count(&["[", "&&", "--", "~~"]) } else { 0 }
}

/// Compiles an expression that has to match whole names. The error says in words what is wrong.
fn compile(text: &str) -> Result<Regex, String> {
    if text.len() > PATTERN_BYTES_MAX {
        return Err(format!("longer than {PATTERN_BYTES_MAX} bytes"));
    }
    if slow_classes(text) > SLOW_CLASSES_MAX {
        return Err(format!("more than {SLOW_CLASSES_MAX} classes of Unicode or that ignore case"));
    }
    re2::compile(text, COMPILED_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn matches(text: &str, name: &str) -> bool {
        compile(text).expect("valid").is_match(name)
    }

    #[test]
    fn whole_names_are_matched() {
        assert!(matches("foo.*", "foo-1"));
        assert!(!matches("foo", "foo-1"));
        assert!(!matches("oo", "foo"));
        assert!(matches("a|b", "b"));
        assert!(!matches("a|b", "ab"));
        assert!(matches(r"[a-z]+\d", "x9"));
        assert!(matches("(?i)FOO", "foo"));
    }

    #[test]
    fn a_step_is_as_long_as_its_names() {
        let names = ["a".repeat(STEP_BYTES_MAX), "b".into(), "a".into()];
        let mut search = Search::new("a+").expect("valid");
        assert!(!search.step(names.iter().map(String::as_str), || false));
        assert_eq!(search.seen, 1);
        assert!(search.step(names.iter().map(String::as_str), || false));
        assert_eq!(search.into_names().len(), 2);
    }

    #[test]
    fn what_is_no_expression_or_too_large_is_refused() {
        for text in ["(", "a)(b", "[", "*", "(?<=a)b", r"(a)\1", "(a{1000}){1000}"] {
            assert!(compile(text).is_err(), "{text}");
        }
        assert!(compile(&"a".repeat(PATTERN_BYTES_MAX + 1)).is_err());
        assert!(compile(&"a".repeat(1_000)).is_ok());
    }

    #[test]
    fn classes_that_are_slow_to_compile_have_a_limit() {
        for (flags, class) in [("(?i)", r"\p{Greek}{0}"), ("", r"\PL{0}"), ("(?x)( ?si)", "[a-z]")]
        {
            let with = |count| compile(&format!("{flags}{}", class.repeat(count)));
            assert!(with(SLOW_CLASSES_MAX).is_ok(), "{class}");
            assert!(with(SLOW_CLASSES_MAX + 1).is_err(), "{class}");
        }
        assert!(compile(&format!("(?i)[a{}]", "~~b".repeat(SLOW_CLASSES_MAX))).is_err());
        assert!(compile(&"[a-z]".repeat(100)).is_ok());
    }
}
