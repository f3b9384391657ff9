//! Keeps secrets out of the messages about mistyped lines. A line that lacks its `=` is read as one long name, which
//! ends with the value or with a part of it.

use super::properties::Entry;
use super::{log, names, security_settings, settings};

/// The words with which the names of secrets end, also those of vendors and plug-ins.
const SECRET_ENDS: [&str; 11] = [
    ".key",
    "certificate.chain",
    "certificates",
    "credentials",
    "jaas.config",
    "key.id",
    "passphrase",
    "password",
    "secret",
    "token",
    "user.info",
];

/// The rest of words that only begin like `.key`.
const AFTER_KEY: [&str; 4] = ["factory.", "manager.", "store.", "tab"];

/// The part of a name that is safe to show, if the rest may be a secret.
pub fn before_secret(name: &str) -> Option<&str> {
    // A listener may be called KEYCLOAK.
    let skipped = match name.strip_prefix("listener.name.").and_then(|rest| rest.split_once('.')) {
        Some((_, rest)) => name.len() - rest.len() - 1,
        None => 0,
    };
    let is_rest_of_name = |word: &str, rest: &str| {
        let begins_word = rest.is_empty()
            || rest.starts_with('.')
            || word == ".key" && AFTER_KEY.iter().any(|it| rest.starts_with(it));
        let next_word = rest.trim_start_matches('.').split('.').next().unwrap_or_default();
        begins_word && next_word.bytes().all(|byte| byte.is_ascii_lowercase())
    };
    let ends = SECRET_ENDS.iter().flat_map(|word| {
        let ends =
            name[skipped..].match_indices(word).map(move |(at, _)| skipped + at + word.len());
        ends.filter(move |end| !is_rest_of_name(word, &name[*end..]))
    });
    ends.min().map(|end| &name[..end])
}

/// Whether a line is a single word that is no setting's name. Any part of it may be a secret.
pub fn is_bare_word(entry: &Entry) -> bool {
    let key = &*entry.key;
    let is_name = |name: &str| {
        key.strip_suffix(name)
            .is_some_and(|before| before.is_empty() || before.starts_with("listener.name."))
    };
    !entry.has_equals
        && entry.value.is_empty()
        && settings::find(key).is_none()
        && log::find(key).is_none()
        && !security_settings::rows().map(|row| row.name).chain(names::all_ignored()).any(is_name)
}
