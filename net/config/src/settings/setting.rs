//! One row of the table of settings: its allowed values, and how a value is checked and stored.

use std::str::FromStr;
use std::time::Duration;

use engine::config::Kind;

use crate::BrokerConfig;

/// One setting of the broker.
pub struct Setting {
    /// Its name in files and responses: Kafka's, if Kafka has the setting.
    pub name: &'static str,
    /// An older name for the same thing, also accepted.
    pub alias: Option<&'static str>,
    /// Its allowed values.
    pub values: Values,
    /// Its default; empty for none.
    pub default: &'static str,
    /// Its unit; empty for none.
    pub unit: &'static str,
    /// Its description, in one sentence.
    pub sentence: &'static str,
    /// Fills the field.
    pub(crate) apply: Apply,
}

/// How a row fills its field.
pub(crate) enum Apply {
    /// With a number in its range.
    Number(fn(&mut BrokerConfig, i64)),
    /// With yes or no.
    Flag(fn(&mut BrokerConfig, bool)),
    /// With text that has the allowed values, and may still be refused.
    Text(fn(&mut BrokerConfig, &str) -> Result<(), String>),
    /// Together with others ([`super::listeners`]).
    Together,
}

/// The allowed values of a setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Values {
    /// `true` or `false`.
    Flag,
    /// A whole number from the first to the second, both included.
    Number(i64, i64),
    /// Any text.
    Text,
    /// Items separated by commas.
    List,
}

impl Values {
    /// The type that DescribeConfigs gives it.
    pub fn kind(&self) -> Kind {
        match self {
            Values::Flag => Kind::Boolean,
            Values::Number(_, max) if *max <= I32_MAX => Kind::Int,
            Values::Number(..) => Kind::Long,
            Values::Text => Kind::String,
            Values::List => Kind::List,
        }
    }

    /// Describes the allowed values in words.
    pub fn describe(&self) -> String {
        match self {
            Values::Flag => "true or false".into(),
            Values::Number(min, i64::MAX) => format!("{min} or more"),
            Values::Number(min, max) => format!("{min} to {max}"),
            Values::Text => "text".into(),
            Values::List => "a list separated by commas".into(),
        }
    }
}

impl Setting {
    /// Checks `text` and fills the field.
    pub(crate) fn apply(&self, config: &mut BrokerConfig, text: &str) -> Result<(), String> {
        let text = text.trim();
        match (&self.apply, self.values) {
            (Apply::Number(fill), Values::Number(min, max)) => {
                fill(config, number_within(text, min, max)?);
            }
            (Apply::Flag(fill), Values::Flag) => fill(config, flag(text)?),
            (Apply::Text(fill), values) => {
                if let Values::Number(min, max) = values {
                    number_within(text, min, max)?;
                }
                fill(config, text)?;
            }
            (Apply::Together, _) => (),
            _ => unreachable!("{} fills its field with another kind of value", self.name),
        }
        Ok(())
    }
}

fn number_within(text: &str, min: i64, max: i64) -> Result<i64, String> {
    match number::<i64>(text)? {
        number if (min..=max).contains(&number) => Ok(number),
        number => Err(format!("{number} is out of range; {}", Values::Number(min, max).describe())),
    }
}

/// A whole number.
pub(crate) fn number<T: FromStr>(text: &str) -> Result<T, String> {
    text.parse().map_err(|_| format!("`{text}` is not a whole number"))
}

/// A whole number of milliseconds.
pub(crate) fn duration(text: &str) -> Result<Duration, String> {
    number(text).map(Duration::from_millis)
}

/// `true` or `false`, in any case, as Kafka reads them.
pub(crate) fn flag(text: &str) -> Result<bool, String> {
    match text.to_ascii_lowercase().as_str() {
        "true" => Ok(true),
        "false" => Ok(false),
        _ => Err(format!("`{text}` is neither true nor false")),
    }
}

pub(super) const I32_MAX: i64 = i32::MAX as i64;

pub(crate) const fn row(
    name: &'static str,
    values: Values,
    default: &'static str,
    unit: &'static str,
    sentence: &'static str,
    apply: Apply,
) -> Setting {
    Setting { name, alias: None, values, default, unit, sentence, apply }
}

impl Setting {
    pub(super) const fn or(self, alias: &'static str) -> Setting {
        Setting { alias: Some(alias), ..self }
    }
}

/// Declares a part of [`BrokerConfig`] and its rows together. Each entry gives the row's constant, the field with its type and
/// parser, and then the name, values, default, unit and description. The field takes its default and its documentation from those.
macro_rules! section {
    ($(#[$attribute:meta])* pub struct $section:ident in $place:ident {$(
        $row:ident => $field:ident: $type:ty = $parse:expr,
            $name:expr, $values:expr, $default:literal, $unit:literal, $sentence:literal;
    )*}) => {
        $(#[$attribute])*
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub struct $section {
            $(#[doc = $sentence] pub $field: $type,)*
        }

        impl Default for $section {
            fn default() -> $section {
                $section { $($field: $parse($default).expect("a default is valid"),)* }
            }
        }

        $(pub(super) const $row: $crate::settings::Setting = $crate::settings::row(
            $name,
            $values,
            $default,
            $unit,
            $sentence,
            $crate::settings::Apply::Text(|config, text| {
                config.$place.$field = $parse(text)?;
                Ok(())
            }),
        );)*
    };
}
pub(crate) use section;
