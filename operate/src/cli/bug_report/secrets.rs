//! Takes the passwords of the settings out of a report. No command prints them, but a log is free text.

use std::path::Path;

use client::admin::read_settings;
use config::{properties, security_settings, typos};

/// The secret values, the longest first.
pub(super) struct Secrets(Vec<String>);

impl Secrets {
    /// Those of these properties files, and of the environment. A file that cannot be read has none.
    pub(super) fn find<'p>(files: impl Iterator<Item = &'p Path>) -> Secrets {
        let entries = files.filter_map(|path| properties::parse(&read_settings(path).ok()?).ok());
        let entries = Vec::from_iter(entries.flatten());
        // The log of an older release may quote a line that lacks its `=`.
        let mistyped = entries
            .iter()
            .filter(|it| typos::is_bare_word(it) || typos::before_secret(&it.key).is_some());
        let mistyped = Vec::from_iter(mistyped.map(|it| it.key.clone()));
        let entries = entries.into_iter().map(|it| (it.key, it.value));
        let variables = std::env::vars_os().filter_map(|(name, value)| {
            Some((name.to_str()?.to_lowercase().replace('_', "."), value.into_string().ok()?))
        });
        Secrets::among(entries.chain(variables), mistyped)
    }

    /// Adds the secrets of `settings` to `all`.
    fn among(settings: impl Iterator<Item = (String, String)>, mut all: Vec<String>) -> Secrets {
        for (name, value) in settings {
            if name.ends_with(".jaas.config") {
                all.extend(of_login_module(&value).map(String::from));
            } else if name.ends_with(".user.info") {
                all.extend(value.split_once(':').map(|(_, password)| password.to_owned()));
            } else if security_settings::is_secret(&name) || name.ends_with(".token") {
                all.extend(value.lines().map(|line| line.trim().to_owned()));
            }
        }
        all.retain(|secret| !secret.is_empty());
        all.sort_by_key(|secret| std::cmp::Reverse(secret.len()));
        Secrets(all)
    }

    /// The text without them, and without the logins of URLs. A secret does not count where it is only a part of a word.
    pub(super) fn hide(&self, mut text: String) -> String {
        let is_of_word = |c: char| c.is_alphanumeric() || c == '_';
        for secret in &self.0 {
            let (mut hidden, mut copied) = (String::new(), 0);
            for (at, _) in text.match_indices(secret) {
                let end = at + secret.len();
                if !text[..at].ends_with(is_of_word) && !text[end..].starts_with(is_of_word) {
                    hidden.extend([&text[copied..at], "[hidden]"]);
                    copied = end;
                }
            }
            text = hidden + &text[copied..];
        }
        security_settings::hide_logins(&text)
    }
}

/// The values of the options of a JAAS entry that hold passwords.
fn of_login_module(entry: &str) -> impl Iterator<Item = &str> {
    entry.match_indices('=').filter_map(|(at, _)| {
        let name = entry[..at].split_whitespace().next_back()?.to_lowercase();
        let rest = entry[at + 1..].trim_start();
        let value = match rest.chars().next().filter(|first| matches!(first, '"' | '\'')) {
            Some(quote) => rest[1..].split(quote).next(),
            None => rest.split([' ', ';']).next(),
        };
        value.filter(|_| {
            name.starts_with("user_") || name.contains("password") || name.contains("secret")
        })
    })
}

#[test]
fn passwords_go_and_the_words_around_them_stay() {
    let settings = [
        ("sasl.jaas.config", r#"Module required username="node" password="a b=c" user_web=pw;"#),
        ("ssl.key.password", "s3cret"),
        ("basic.auth.user.info", "web:t0ken"),
        ("log.dirs", "/data"),
    ];
    let secrets =
        Secrets::among(settings.into_iter().map(|it| (it.0.into(), it.1.into())), Vec::new());
    assert_eq!(
        secrets.hide("node `a b=c` pw, upward s3cret /data web:t0ken".into()),
        "node `[hidden]` [hidden], upward [hidden] /data web:[hidden]"
    );
    assert_eq!(
        secrets.hide("`http://a:b/c@d@one:1/x,https://k:s@two` http://three/ me@four".into()),
        "`http://[hidden]@one:1/x,https://[hidden]@two` http://three/ me@four"
    );
}
