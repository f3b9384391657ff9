//! Lists in a sentence.

use std::fmt::Display;

/// `a`, `a and b`, or `a, b and c`.
pub fn list(items: impl IntoIterator<Item = impl Display>) -> String {
    let items = Vec::from_iter(items.into_iter().map(|it| it.to_string()));
    match &items[..] {
        [others @ .., last] if !others.is_empty() => format!("{} and {last}", others.join(", ")),
        _ => items.concat(),
    }
}

/// Names `some` of a run's `count` ack modes.
pub fn modes(some: &[&str], count: usize) -> String {
    if some.len() == count && count > 1 { "every mode".into() } else { list(some) }
}
