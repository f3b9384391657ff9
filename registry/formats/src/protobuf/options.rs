//! Turns options from text into values and back, so that all spellings of an option are printed alike.
//!
//! Confluent's registry takes options that nothing defines, and values that do not fit. These stay as they were written.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use prost_reflect::prost::Message as _;
use prost_reflect::prost_types::UninterpretedOption;
use prost_reflect::prost_types::uninterpreted_option::NamePart;
use prost_reflect::{
    DescriptorPool, DynamicMessage, Kind, MessageDescriptor, ReflectMessage, Value,
};

use super::names::{self, Names};
use super::text::indent;

const UNINTERPRETED: &str = "uninterpreted_option";

/// Interprets the options of the declaration `scope`, as far as their definitions allow it.
pub(super) fn interpret(
    options: &mut DynamicMessage,
    scope: &str,
    pool: &DescriptorPool,
) -> Result<(), String> {
    let kind = with_extensions(options, pool);
    let (mut kept, mut seen) = (Vec::new(), BTreeSet::new());
    for option in take_uninterpreted(options) {
        let parse = |times| {
            let text = as_text_format(&option, times, scope, pool)?;
            DynamicMessage::parse_text_format(kind.clone(), &text).ok()
        };
        let Some(value) = parse(1) else {
            kept.push(option);
            continue;
        };
        // Only a repeated option can be parsed with two values.
        if !seen.insert(written_name(&option)) && parse(2).is_none() {
            return Err(format!("'{scope}' has the option {} twice", written_name(&option)));
        }
        options.merge(&value.encode_to_vec()[..]).map_err(|error| error.to_string())?;
    }
    set_uninterpreted(options, kept);
    Ok(())
}

/// Replaces all options by uninterpreted ones, whose only name part and whose `identifier_value` are the text to print.
pub(super) fn spell(
    options: &mut DynamicMessage,
    scope: &str,
    names: &Names,
) -> Result<(), String> {
    let kept = take_uninterpreted(options);
    let values =
        DynamicMessage::decode(with_extensions(options, &names.pool), &options.encode_to_vec()[..]);
    let values = values.map_err(|error| format!("has an invalid option: {error}"))?;
    let mut all = Vec::new();
    for (name, texts, _) in members(&values, &|full| format!("({})", names.qualified(scope, full)))?
    {
        all.extend(texts.into_iter().map(|text| (name.clone(), text)));
    }
    all.extend(kept.iter().map(|it| (written_name(it), written_value(it))));
    let spelled = all.into_iter().map(|(name_part, value)| UninterpretedOption {
        name: vec![NamePart { name_part, is_extension: false }],
        // The parser takes `-inf` only as a default value.
        identifier_value: Some(if value == "-inf" { "-1e999".into() } else { value }),
        ..UninterpretedOption::default()
    });
    options.clear();
    set_uninterpreted(options, spelled.collect());
    Ok(())
}

/// The type of `options` that knows the schema's extensions.
fn with_extensions(options: &DynamicMessage, pool: &DescriptorPool) -> MessageDescriptor {
    pool.get_message_by_name(options.descriptor().full_name()).unwrap_or(options.descriptor())
}

fn take_uninterpreted(options: &mut DynamicMessage) -> Vec<UninterpretedOption> {
    let Some(Value::List(list)) = options.take_field_by_name(UNINTERPRETED) else {
        return Vec::new();
    };
    let typed = |it: &DynamicMessage| it.transcode_to().expect("it has this type");
    list.iter().filter_map(Value::as_message).map(typed).collect()
}

fn set_uninterpreted(options: &mut DynamicMessage, list: Vec<UninterpretedOption>) {
    let list = list.iter().map(|it| Value::Message(it.transcode_to_dynamic()));
    options.set_field_by_name(UNINTERPRETED, Value::List(list.collect()));
}

/// The option `(a).b = 1` as `[a] { b: 1 }`, with the innermost field set so many `times`.
fn as_text_format(
    option: &UninterpretedOption,
    times: usize,
    scope: &str,
    pool: &DescriptorPool,
) -> Option<String> {
    let key = |part: &NamePart| match part.is_extension {
        true => Some(format!("[{}]", names::extension(pool, scope, &part.name_part)?.full_name())),
        false => Some(part.name_part.clone()),
    };
    let (last, outer) = option.name.split_last()?;
    let inner = format!("{}: {} ", key(last)?, written_value(option)).repeat(times);
    outer.iter().rev().try_fold(inner, |inner, part| Some(format!("{} {{ {inner} }}", key(part)?)))
}

fn written_name(option: &UninterpretedOption) -> String {
    let part = |it: &NamePart| match it.is_extension {
        true => format!("({})", it.name_part),
        false => it.name_part.clone(),
    };
    option.name.iter().map(part).collect::<Vec<_>>().join(".")
}

fn written_value(option: &UninterpretedOption) -> String {
    (option.identifier_value.clone())
        .or(option.positive_int_value.map(|it| it.to_string()))
        .or(option.negative_int_value.map(|it| it.to_string()))
        .or(option.double_value.map(float))
        .or(option.string_value.as_deref().map(quote))
        .unwrap_or_else(|| format!("{{ {} }}", option.aggregate_value()))
}

/// The name of a field, the text of each of its values, and whether it is repeated.
type Member = (String, Vec<String>, bool);

/// The fields and then the extensions that are set, each in the order of their numbers.
fn members(
    message: &DynamicMessage,
    extension_name: &dyn Fn(&str) -> String,
) -> Result<Vec<Member>, String> {
    if let Some(unknown) = message.unknown_fields().next() {
        let kind = message.descriptor();
        return Err(format!(
            "sets the field {} of {}, which no import defines",
            unknown.number(),
            kind.full_name()
        ));
    }
    let fields = message.fields().map(|(field, value)| match field.kind() {
        Kind::Message(group) if field.is_group() => (group.name().into(), field.kind(), value),
        kind => (field.name().into(), kind, value),
    });
    let extensions =
        message.extensions().map(|(it, value)| (extension_name(it.full_name()), it.kind(), value));
    let member = |(name, kind, value): (String, Kind, &Value)| {
        Ok((name, texts(value, &kind)?, matches!(value, Value::List(_) | Value::Map(_))))
    };
    fields.chain(extensions).map(member).collect()
}

/// The text of a value, or of each item of a list or a map.
fn texts(value: &Value, kind: &Kind) -> Result<Vec<String>, String> {
    Ok(vec![match value {
        Value::Bool(it) => it.to_string(),
        Value::I32(it) => it.to_string(),
        Value::I64(it) => it.to_string(),
        Value::U32(it) => it.to_string(),
        Value::U64(it) => it.to_string(),
        Value::F32(it) => float(it),
        Value::F64(it) => float(it),
        Value::String(it) => quote(it.as_bytes()),
        Value::Bytes(it) => format!("\"{}\"", it.escape_ascii()),
        Value::EnumNumber(number) => {
            let value = kind.as_enum().and_then(|it| it.get_value(*number));
            value.map_or_else(|| number.to_string(), |it| it.name().into())
        }
        Value::Message(message) => {
            let members = members(message, &|full| format!("[{full}]"))?;
            let lines = members.into_iter().map(|(name, texts, is_repeated)| match is_repeated {
                true => format!("{name}: {}", enclose('[', &texts, ']')),
                false => format!("{name}: {}", texts.concat()),
            });
            enclose('{', &lines.collect::<Vec<_>>(), '}')
        }
        Value::List(items) => {
            let items = items.iter().map(|it| texts(it, kind)).collect::<Result<Vec<_>, _>>()?;
            return Ok(items.concat());
        }
        Value::Map(entries) => {
            let mut items = Vec::new();
            for (key, value) in entries.iter().collect::<BTreeMap<_, _>>() {
                let mut entry =
                    DynamicMessage::new(kind.as_message().expect("it is a map").clone());
                entry.set_field_by_number(1, key.clone().into());
                entry.set_field_by_number(2, value.clone());
                items.push(Value::Message(entry));
            }
            return texts(&Value::List(items), kind);
        }
    }])
}

/// Items in brackets, one on each line.
pub(super) fn enclose(open: char, items: &[String], close: char) -> String {
    if items.is_empty() {
        return format!("{open}{close}");
    }
    format!("{open}\n{}{close}", indent(&items.join(",\n")))
}

/// The shortest text that is read as the same number.
pub(super) fn float(number: impl std::fmt::Debug) -> String {
    format!("{number:?}").to_lowercase()
}

/// A string literal. Control characters and bytes that are not UTF-8 are escaped.
pub(super) fn quote(bytes: &[u8]) -> String {
    let mut text = String::from('"');
    for chunk in bytes.utf8_chunks() {
        for letter in chunk.valid().chars() {
            if letter.is_ascii() && letter != '\'' {
                _ = write!(text, "{}", (letter as u8).escape_ascii());
            } else {
                text.push(letter);
            }
        }
        _ = write!(text, "{}", chunk.invalid().escape_ascii());
    }
    text + "\""
}
