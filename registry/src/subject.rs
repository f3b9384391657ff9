//! The names of subjects. A *context* is a namespace with ids of its own, and `:.name:subject` is a subject in one.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// The context of all subjects that name none.
pub(crate) const DEFAULT_CONTEXT: &str = ".";
/// Its settings count wherever a context has none. It has no subjects.
pub(crate) const GLOBAL_CONTEXT: &str = ".__GLOBAL";

/// A subject with its context. With an empty name it stands for the whole context.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(from = "String")]
pub(crate) struct Subject(Arc<str>);

/// The context that a text names, and the rest of it.
fn split(text: &str) -> Option<(&str, &str)> {
    let qualified = text.strip_prefix(':').filter(|it| it.starts_with('.'))?;
    Some(qualified.split_once(':').unwrap_or((qualified, "")))
}

impl Subject {
    /// The subject that a text means within a context. The text may name another one.
    pub(crate) fn within(context: &str, text: &str) -> Subject {
        match split(text).unwrap_or((context, text)) {
            (DEFAULT_CONTEXT, name) if split(name).is_none() => Subject(name.into()),
            (context, name) => Subject(format!(":{context}:{name}").into()),
        }
    }

    pub(crate) fn context(&self) -> &str {
        split(&self.0).map_or(DEFAULT_CONTEXT, |it| it.0)
    }

    /// Its name without the context.
    pub(crate) fn name(&self) -> &str {
        split(&self.0).map_or(&self.0, |it| it.1)
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }

    /// The places whose settings count for it, the nearest first.
    pub(crate) fn scopes(&self) -> [Subject; 3] {
        [self.clone(), Subject::within(self.context(), ""), Subject::within(GLOBAL_CONTEXT, "")]
    }

    /// Whether it is this subject, or lies in this context.
    pub(crate) fn is_within(&self, scope: &Subject) -> bool {
        self == scope || scope.name().is_empty() && self.context() == scope.context()
    }
}

impl From<String> for Subject {
    fn from(text: String) -> Subject {
        Subject::within(DEFAULT_CONTEXT, &text)
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[test]
fn a_subject_has_one_spelling() {
    for (context, text, expected) in [
        (".", "a", ("a", ".", "a")),
        (".", ":.:a", ("a", ".", "a")),
        (".x", "a:b", (":.x:a:b", ".x", "a:b")),
        (".x", ":.y:a", (":.y:a", ".y", "a")),
        (".", ":.y", (":.y:", ".y", "")),
        (".", ":.::.y:a", (":.::.y:a", ".", ":.y:a")),
    ] {
        let subject = Subject::within(context, text);
        assert_eq!((subject.as_str(), subject.context(), subject.name()), expected);
    }
}
