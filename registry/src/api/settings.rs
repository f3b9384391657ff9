//! The routes `/config` and `/mode`, for a subject or a whole context.

use serde_json::{Value, json};

use super::call::Call;
use super::candidate::is_unset;
use super::compatibility::{DEFAULT_LEVEL, LEVEL, LEVELS};
use super::error::{
    INVALID_LEVEL, INVALID_MODE, NO_OWN_CONFIG, NO_OWN_MODE, NOT_PERMITTED, Result,
};
use super::{Action, Error, Outcome};
use crate::record::{Change, Key, Kind, Settings};
use crate::state::State;
use crate::subject::Subject;

const MODE: &str = "mode";
/// In a context, it overrides the modes of the subjects. In the default one, it overrides all.
const OVERRIDE: &str = "READONLY_OVERRIDE";
const MODES: [&str; 4] = ["READWRITE", "READONLY", OVERRIDE, "IMPORT"];
/// The settings under `/config` that this registry follows.
const SUPPORTED: [&str; 4] = [LEVEL, "normalize", "alias", "compatibilityGroup"];

/// The changes that a subject takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    ReadWrite,
    ReadOnly,
    /// Versions keep the ids of another registry, and are not checked for compatibility.
    Import,
}

fn in_force(state: &State, kind: Kind, scope: &Subject) -> Settings {
    let mut settings = state.settings(kind, scope);
    let (name, default) =
        if kind == Kind::Mode { (MODE, MODES[0]) } else { (LEVEL, DEFAULT_LEVEL) };
    settings.entry(name).or_insert_with(|| default.into());
    let [_, context, global] = scope.scopes();
    let wider = [context, Subject::default(), global];
    let mut wider = wider.iter().filter_map(|it| state.own_settings(kind, it)?.get(MODE));
    if let Some(mode) = wider.find(|it| **it == OVERRIDE) {
        settings.insert(MODE.into(), mode.clone());
    }
    settings
}

pub(super) fn mode(call: &Call<'_>, subject: &Subject) -> Mode {
    match call.state(|state| in_force(state, Kind::Mode, subject))[MODE].as_str() {
        Some("READWRITE") => Mode::ReadWrite,
        Some("IMPORT") => Mode::Import,
        _ => Mode::ReadOnly,
    }
}

pub(super) fn ensure_writable(call: &Call<'_>, scope: &Subject) -> Result<()> {
    if mode(call, scope) != Mode::ReadOnly {
        return Ok(());
    }
    let name =
        if scope.name().is_empty() { "The registry".into() } else { format!("Subject '{scope}'") };
    Err(Error::new(NOT_PERMITTED, format!("{name} is in read-only mode.")))
}

/// Refuses settings that this registry would not follow. Another one may have stored them.
pub(super) fn ensure_supported(config: &Settings) -> Result<()> {
    match config.iter().find(|(name, value)| !SUPPORTED.contains(&&***name) && !is_unset(value)) {
        Some((name, _)) => Err(Error::unsupported(format!("the setting {name}"))),
        None => Ok(()),
    }
}

fn not_configured(kind: Kind, subject: &Subject) -> Error {
    let (code, name) =
        if kind == Kind::Mode { (NO_OWN_MODE, "mode") } else { (NO_OWN_CONFIG, "compatibility") };
    Error::new(code, format!("Subject '{subject}' does not have subject-level {name} configured."))
}

pub(super) fn show(call: &Call<'_>, kind: Kind, scope: &Subject) -> Result<Outcome> {
    // Each client needs the defaults.
    if !scope.name().is_empty() {
        call.authorize(Action::Read, scope)?;
    }
    call.state(|state| match state.own_settings(kind, scope) {
        None if !scope.as_str().is_empty() && !call.flag("defaultToGlobal") => {
            Err(not_configured(kind, scope))
        }
        _ => Outcome::of(in_force(state, kind, scope)),
    })
}

pub(super) fn change(call: &Call<'_>, kind: Kind, scope: &Subject) -> Result<Outcome> {
    call.authorize(Action::Configure, scope)?;
    let mut asked: Settings = call.body()?;
    asked.retain(|_, value| !value.is_null());
    let changed = match kind {
        Kind::Config => checked_config(call, scope, &asked)?,
        Kind::Mode => checked_mode(call, scope, &asked)?,
    };
    let old = call.state(|state| state.own_settings(kind, scope).cloned());
    let mut new = old.clone().unwrap_or_default();
    for name in ["compatibility", MODE] {
        let value = changed.get(if name == MODE { MODE } else { LEVEL });
        asked.extend(value.map(|it| (name.to_owned(), it.clone())));
    }
    new.extend(changed);
    new.retain(|_, value| *value != "");
    let is_change = old.unwrap_or_default() != new;
    let changes = Vec::from_iter(is_change.then(|| Change::Settings(kind, scope.clone(), new)));
    Outcome::after(changes, asked)
}

fn choice(value: Option<&Value>, choices: &[&str], code: u32, name: &str) -> Result<Value> {
    let text = value.and_then(Value::as_str).unwrap_or_default();
    let found = choices.iter().find(|it| it.eq_ignore_ascii_case(text));
    let why = || format!("Invalid {name} '{text}'. Valid values are {}.", choices.join(", "));
    found.map(|it| json!(it)).ok_or_else(|| Error::new(code, why()))
}

fn checked_config(call: &Call<'_>, scope: &Subject, asked: &Settings) -> Result<Settings> {
    let mut config = asked.clone();
    if let Some(level) = config.remove("compatibility").or_else(|| config.remove(LEVEL)) {
        config.insert(
            LEVEL.into(),
            choice(Some(&level), &LEVELS, INVALID_LEVEL, "compatibility level")?,
        );
    }
    ensure_supported(&config)?;
    config.retain(|name, _| SUPPORTED.contains(&&**name));
    for (name, value) in &config {
        let is_short_text = value.as_str().is_some_and(|it| it.len() <= 1_024);
        if !(if name == "normalize" { value.is_boolean() } else { is_short_text }) {
            return Err(Error::new(422, format!("The value of {name} is invalid.")));
        }
    }
    ensure_writable(call, scope).map(|()| config)
}

fn checked_mode(call: &Call<'_>, scope: &Subject, asked: &Settings) -> Result<Settings> {
    let new = choice(asked.get(MODE), &MODES, INVALID_MODE, MODE)?;
    if new == "IMPORT" && !call.flag("force") && mode(call, scope) != Mode::Import {
        let is_alive = |state: &State| {
            let mut all = state.versions().map(|it| &it.version);
            all.any(|it| !it.deleted && it.key.subject.is_within(scope))
        };
        if call.state(is_alive) {
            let why = "Cannot import since found existing subjects. Set force=true to import beside them.";
            return Err(Error::new(NOT_PERMITTED, why));
        }
    }
    Ok(Settings::from_iter([(MODE.into(), new)]))
}

/// Returns a scope to the settings of the wider one, and answers with the old ones.
pub(super) fn delete(call: &Call<'_>, kind: Kind, scope: &Subject) -> Result<Outcome> {
    call.authorize(Action::Configure, scope)?;
    let (is_set, old) = call
        .state(|state| (state.own_settings(kind, scope).is_some(), in_force(state, kind, scope)));
    if !is_set && !scope.name().is_empty() {
        return Err(Error::no_subject(scope));
    } else if kind == Kind::Config {
        ensure_writable(call, scope)?;
    }
    let tombstone = is_set.then(|| Change::Tombstone(Key::Settings(kind, scope.clone())));
    Outcome::after(Vec::from_iter(tombstone), old)
}
