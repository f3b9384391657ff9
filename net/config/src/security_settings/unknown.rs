//! Decides whether an unknown key among the security settings stops the start. One that may be a misspelling does,
//! because the node would run with less protection than its operator believes.

use super::{PREFIX, Values, is_per_listener, keys};
use crate::settings::Setting;
use crate::{Source, nearest};

/// A variable of Kafka's images is a near miss within so many edits of a setting.
const EDITS_MAX: usize = 2;

/// The facts that an unknown key is held against.
pub(super) struct Known<'a> {
    pub listeners: &'a [String],
    pub keys: &'a [(String, Option<&'static Setting>)],
    pub values: &'a Values,
    /// A listener of the node has TLS or SASL.
    pub is_protected: bool,
}

/// The form in which keys and variables compare: in lower case, with one dot for each run of separators.
fn dotted(name: &str) -> String {
    let name = name.strip_prefix("RINGBOLT_").unwrap_or(name).to_ascii_lowercase();
    Vec::from_iter(name.split(['.', '_', '-']).filter(|word| !word.is_empty())).join(".")
}

impl Known<'_> {
    /// The warning for a key that can have no effect, or the error for one that should have had some.
    pub(super) fn check(&self, name: &str, source: &Source) -> Result<String, String> {
        let key = dotted(name);
        let (written, spelt) = match source {
            Source::Variable(variable) => (&**variable, &*key),
            _ => (name, name),
        };
        if self.is_of_absent_listener(&key) {
            return Ok(format!("{written} has no effect: this node has no such listener"));
        }
        let guess = nearest(spelt, self.keys.iter().map(|(key, _)| key.as_str()));
        let is_of_image = matches!(source, Source::Variable(it) if it.starts_with("KAFKA_"));
        match is_of_image && !self.is_near_miss(&key) {
            true => Ok(format!("it is no setting of this broker{guess}")),
            false => Err(format!("unknown setting or listener in {written}{guess}")),
        }
    }

    /// Whether it is a valid setting for a listener whose name resembles none of this node's.
    fn is_of_absent_listener(&self, key: &str) -> bool {
        let Some(rest) = key.strip_prefix(PREFIX) else { return false };
        let of_any = keys(&["x".to_owned()]);
        let endings = of_any.iter().filter_map(|(key, _)| key.strip_prefix("listener.name.x."));
        let names = endings.filter_map(|it| rest.strip_suffix(&format!(".{}", dotted(it))));
        let Some(listener) = names.min_by_key(|it| it.len()) else { return false };
        let own = Vec::from_iter(self.listeners.iter().map(|it| dotted(it)));
        // The rest of the name may be a misspelt mechanism.
        let begins_with_own = own.iter().any(|it| listener.starts_with(&format!("{it}.")));
        !begins_with_own && nearest(listener, own.iter().map(String::as_str)).is_empty()
    }

    /// Whether it resembles a setting that is not given, and that would have an effect.
    fn is_near_miss(&self, key: &str) -> bool {
        let rows = self.keys.iter().filter_map(|(known, row)| Some((known, (*row)?)));
        let mut missing = rows.filter(|(known, row)| {
            !self.values.contains_key(*known) && (self.is_protected || !is_per_listener(row.name))
        });
        missing.any(|(known, _)| {
            let known = dotted(known);
            let is_cut = known.rsplit_once('.').is_some_and(|(stem, _)| stem == key);
            is_cut || strsim::damerau_levenshtein(key, &known) <= EDITS_MAX
        })
    }
}
