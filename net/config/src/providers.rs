//! Replaces `${ALIAS:[PATH:]KEY}` in values (KIP-297, KIP-421). Kafka's three providers are built in,
//! under any alias that `config.providers` declares.
//!
//! Kafka keeps the text of a placeholder that it cannot resolve. Here that stops the start: the text
//! would become a directory's name, or a password that anybody can guess.

use std::collections::BTreeMap;
use std::path::Path;

use regex::Regex;
use security::Secret;
use security::zeroize::Zeroizing;

use super::behaviour::PROVIDERS;
use super::{Given, Layers, Problem, Source, properties, security_settings};

const PREFIX: &str = "config.providers.";
const PACKAGE: &str = "org.apache.kafka.common.config.provider.";

/// Each built-in class, and the alias that it usually has.
const CLASSES: [(&str, &str, Provider); 3] = [
    ("EnvVarConfigProvider", "env", Provider::Variable),
    ("FileConfigProvider", "file", Provider::File),
    ("DirectoryConfigProvider", "directory", Provider::Directory),
];

/// A shorter value is not hidden in messages: it would match their other words, and is no secret.
const HIDDEN_BYTES_MIN: usize = 4;

#[derive(Clone, Copy)]
enum Provider {
    Variable,
    File,
    Directory,
}

/// Whether a key configures one provider.
pub(super) fn owns(key: &str) -> bool {
    key.starts_with(PREFIX)
}

/// A value that a provider has supplied. Error messages show its placeholder instead.
pub(super) struct Supplied {
    source: Source,
    placeholder: String,
    value: Secret,
}

impl Supplied {
    pub(crate) fn hide_in(&self, problem: &mut Problem) {
        let value = self.value.expose_text().trim();
        if problem.source == self.source && value.len() >= HIDDEN_BYTES_MIN {
            problem.message = problem.message.replace(value, &self.placeholder);
        }
    }
}

struct Providers<'p> {
    aliases: Vec<String>,
    settings: &'p BTreeMap<String, Given>,
    variables: &'p [(String, String)],
    supplied: Vec<Supplied>,
    problems: Vec<Problem>,
}

impl Layers {
    /// Replaces the placeholders in all values that count.
    pub(super) fn resolve_placeholders(&mut self, variables: &[(String, String)]) {
        let aliases = self.text(PROVIDERS.name).split(',').map(str::trim);
        let mut providers = Providers {
            aliases: aliases.filter(|alias| !alias.is_empty()).map(String::from).collect(),
            settings: &self.providers,
            variables,
            supplied: Vec::new(),
            problems: Vec::new(),
        };
        // A value that stays unresolved is dropped, or its text would cause a second complaint.
        self.given.retain(|name, given| {
            let resolved = providers.resolve(name, &given.text, &given.source);
            resolved.map(|text| given.text = text.expose_text().to_owned()).is_some()
        });
        self.security.retain_mut(|(name, text, source)| {
            let resolved = providers.resolve(name, text.expose_text(), source);
            resolved.map(|resolved| *text = resolved).is_some()
        });
        self.problems.extend(providers.problems);
        self.supplied = providers.supplied;
    }
}

impl Providers<'_> {
    /// The value of the setting `name` without placeholders. `None`: a problem was noted.
    fn resolve(&mut self, name: &str, text: &str, source: &Source) -> Option<Secret> {
        let (mut resolved, mut rest) = (Zeroizing::new(String::new()), text);
        let mut has_changed = false;
        while let Some((before, after)) = rest.split_once("${")
            && let Some((inner, after)) = after.split_once('}')
        {
            let placeholder = format!("${{{inner}}}");
            resolved.push_str(before);
            rest = after;
            match self.look_up(inner) {
                Ok(None) => resolved.push_str(&placeholder),
                Ok(Some(value)) => {
                    resolved.push_str(value.expose_text());
                    self.supplied.push(Supplied { source: source.clone(), placeholder, value });
                    has_changed = true;
                }
                Err(why) => {
                    // In a secret, the text may only look like a placeholder.
                    let message = match security_settings::is_secret(
                        &name.to_lowercase().replace('_', "."),
                    ) {
                        true => format!("a placeholder in this secret is not resolved: {why}"),
                        false => format!("{name}: {placeholder} is not resolved: {why}"),
                    };
                    self.problems.push(Problem { source: source.clone(), message });
                    return None;
                }
            }
        }
        resolved.push_str(rest);
        // Kafka trims every value, and a file's content usually ends with a newline.
        Some(if has_changed { resolved.trim().into() } else { text.into() })
    }

    /// The value for the text between the braces. `None`: that text is no placeholder.
    fn look_up(&self, inner: &str) -> Result<Option<Secret>, String> {
        let Some((alias, rest)) = inner.split_once(':') else { return Ok(None) };
        let (path, key) = rest.split_once(':').unwrap_or(("", rest));
        let Some(provider) = self.provider(alias)? else { return Ok(None) };
        let value = match provider {
            Provider::Variable if !path.is_empty() => Err("a variable has no path".into()),
            Provider::Variable => self.variable(alias, key),
            _ if path.is_empty() => Err(format!("write ${{{alias}:PATH:KEY}}")),
            Provider::File => self.check_path(alias, path).and_then(|()| entry_of_file(path, key)),
            Provider::Directory => self.check_path(alias, path).and_then(|()| file_in(path, key)),
        };
        value.map(Some)
    }

    fn provider(&self, alias: &str) -> Result<Option<Provider>, String> {
        let usual_class = CLASSES.iter().find(|class| class.1 == alias).map(|class| class.0);
        let class_line =
            || format!("{PREFIX}{alias}.class={PACKAGE}{}", usual_class.unwrap_or("CLASS"));
        if !self.aliases.iter().any(|declared| declared == alias) {
            return match usual_class {
                Some(_) => {
                    Err(format!("add {alias} to config.providers, and set {}", class_line()))
                }
                None if self.aliases.is_empty() => Ok(None),
                None => Err(format!("config.providers has only {}", self.aliases.join(", "))),
            };
        }
        let class = self.setting(alias, "class").ok_or_else(|| format!("set {}", class_line()))?;
        let short = class.strip_prefix(PACKAGE).unwrap_or(class);
        match CLASSES.iter().find(|known| known.0 == short) {
            Some(known) => Ok(Some(known.2)),
            None => Err(format!(
                "this broker runs no Java, so it cannot use {class}; built in are Kafka's {}",
                CLASSES.map(|class| class.0).join(", ")
            )),
        }
    }

    fn setting(&self, alias: &str, name: &str) -> Option<&str> {
        let key = format!("{PREFIX}{alias}.{name}");
        // A variable's name cannot keep the case of an alias.
        let given = self.settings.get(&key).or_else(|| self.settings.get(&key.to_lowercase()));
        given.map(|given| given.text.trim()).filter(|text| !text.is_empty())
    }

    fn variable(&self, alias: &str, name: &str) -> Result<Secret, String> {
        const ALLOWED: &str = "param.allowlist.pattern";
        if let Some(pattern) = self.setting(alias, ALLOWED) {
            let whole = Regex::new(&format!("^(?:{pattern})$")).map_err(|_| {
                format!("{PREFIX}{alias}.{ALLOWED} is no regular expression without look-around")
            })?;
            if !whole.is_match(name) {
                return Err(format!("{PREFIX}{alias}.{ALLOWED} does not allow {name}"));
            }
        }
        let found = self.variables.iter().find(|variable| variable.0 == name);
        found.map(|it| it.1.as_str().into()).ok_or_else(|| format!("set the variable {name}"))
    }

    /// Checks `allowed.paths`. Neither `..` nor a symbolic link leads out of them.
    fn check_path(&self, alias: &str, path: &str) -> Result<(), String> {
        const ALLOWED: &str = "param.allowed.paths";
        let Some(allowed) = self.setting(alias, ALLOWED) else { return Ok(()) };
        let real = Path::new(path).canonicalize().map_err(|error| format!("{path}: {error}"))?;
        let mut roots = allowed.split(',').flat_map(|root| Path::new(root.trim()).canonicalize());
        match roots.any(|root| real.starts_with(root)) {
            true => Ok(()),
            false => Err(format!("{path} is outside {PREFIX}{alias}.{ALLOWED}")),
        }
    }
}

fn entry_of_file(path: &str, key: &str) -> Result<Secret, String> {
    let text = properties::read(Path::new(path)).map_err(|error| format!("{path}: {error}"))?;
    // The reason would quote the file.
    let entries = properties::parse(&Zeroizing::new(text))
        .map_err(|malformed| format!("{path}:{}: write a backslash twice", malformed.line))?;
    let mut values = entries.into_iter().map(|entry| (entry.key, Secret::from(entry.value)));
    let found = values.rfind(|entry| entry.0 == key);
    found.map(|entry| entry.1).ok_or_else(|| format!("{path} has no key {key}"))
}

fn file_in(dir: &str, name: &str) -> Result<Secret, String> {
    if name.contains('/') {
        return Err(format!("{name} is not the name of a file in {dir}"));
    }
    let path = Path::new(dir).join(name);
    properties::read(&path).map(Secret::from).map_err(|e| format!("{}: {e}", path.display()))
}
