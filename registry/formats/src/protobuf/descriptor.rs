//! Completes a schema's descriptor as `protoc` would: with full type names, JSON names and interpreted options.
//!
//! The descriptor is a dynamic message here, because the generated types drop custom options.

use prost_reflect::prost::Message as _;
use prost_reflect::prost_types::FileDescriptorProto;
use prost_reflect::{DescriptorPool, DynamicMessage, ReflectMessage, Value};

use super::compile::Compiled;
use super::names::{Names, is_identifier, join, json_name};
use super::options;

/// The fields of a descriptor that list its declarations.
const CHILDREN: [&str; 10] = [
    "message_type",
    "nested_type",
    "enum_type",
    "value",
    "field",
    "extension",
    "oneof_decl",
    "extension_range",
    "service",
    "method",
];
/// The fields that the compiler has resolved.
const RESOLVED: [&str; 6] =
    ["type", "type_name", "extendee", "input_type", "output_type", "dependency"];

/// The schema's whole descriptor, without comments.
pub(super) fn resolve(schema: &Compiled) -> Result<DynamicMessage, String> {
    let bytes = schema.serialized.clone().unwrap_or_else(|| schema.declared.encode_to_vec());
    let mut file = DynamicMessage::decode(schema.declared.descriptor(), &bytes[..])
        .map_err(|error| error.to_string())?;
    file.clear_field_by_name("source_code_info");
    file.clear_field_by_name("edition");
    // Confluent's registry gives each schema this name, and clients replace it.
    file.set_field_by_name("name", Value::String("default".into()));
    let package = schema.file.package_name();
    if !package.is_empty() && !package.split('.').all(is_identifier) {
        return Err(format!("'{package}' is not a valid name for a package"));
    }
    let compiled = schema.file.file_descriptor_proto().transcode_to_dynamic();
    complete(&mut file, &compiled, package, schema.file.parent_pool())?;
    Ok(file)
}

/// Moves the entry types that a text implies behind its messages, which so keep their indexes in the descriptor.
pub(super) fn put_implied_last(part: &mut DynamicMessage, scope: &str, schema: &Compiled) {
    for list in ["message_type", "nested_type"] {
        let Some(all) = part.get_field_by_name_mut(list).and_then(Value::as_list_mut) else {
            continue;
        };
        for message in all.iter_mut().filter_map(Value::as_message_mut) {
            put_implied_last(message, &scope_of(message, scope), schema);
        }
        all.sort_by_cached_key(|it| {
            it.as_message().is_some_and(|it| schema.implied.contains(&scope_of(it, scope)))
        });
    }
}

/// Completes one declaration and all within it. `scope` is its full name, and `compiled` is its stripped counterpart.
fn complete(
    part: &mut DynamicMessage,
    compiled: &DynamicMessage,
    scope: &str,
    pool: &DescriptorPool,
) -> Result<(), String> {
    if let Some(unknown) = part.unknown_fields().next() {
        return Err(format!(
            "the descriptor of '{scope}' has the unknown field {}",
            unknown.number()
        ));
    }
    for field in RESOLVED.into_iter().filter(|it| compiled.has_field_by_name(it)) {
        part.set_field_by_name(
            field,
            compiled.get_field_by_name(field).expect("it is set").into_owned(),
        );
    }
    if part.descriptor().name() == "FieldDescriptorProto" && !part.has_field_by_name("json_name") {
        part.set_field_by_name(
            "json_name",
            Value::String(json_name(&name(part).unwrap_or_default())),
        );
    }
    if let Some(options) = options_of(part) {
        options::interpret(options, scope, pool)?;
    }
    for list in CHILDREN {
        let Some(counterparts) = compiled.get_field_by_name(list) else { continue };
        let counterparts =
            counterparts.as_list().into_iter().flatten().filter_map(Value::as_message);
        for (child, counterpart) in children(part, list).zip(counterparts) {
            let inner = scope_of(child, scope);
            if name(child).is_some_and(|it| !is_identifier(&it)) {
                return Err(format!("'{inner}' is not a valid name"));
            }
            complete(child, counterpart, &inner, pool)?;
        }
    }
    Ok(())
}

/// A resolved descriptor whose options are all spelled out, as [`options::spell`] leaves them.
pub(super) fn printable(
    mut file: DynamicMessage,
    names: &Names,
) -> Result<FileDescriptorProto, String> {
    fn spell(part: &mut DynamicMessage, scope: &str, names: &Names) -> Result<(), String> {
        if let Some(options) = options_of(part) {
            options::spell(options, scope, names).map_err(|error| format!("'{scope}' {error}"))?;
        }
        for list in CHILDREN {
            for child in children(part, list) {
                spell(child, &scope_of(child, scope), names)?;
            }
        }
        Ok(())
    }
    spell(&mut file, &names.package, names)?;
    file.transcode_to().map_err(|error| error.to_string())
}

/// The name of a declaration. A range of extensions has none.
fn name(part: &DynamicMessage) -> Option<String> {
    Some(part.get_field_by_name("name")?.as_str()?.into())
}

fn scope_of(part: &DynamicMessage, outer: &str) -> String {
    name(part).map_or_else(|| outer.into(), |name| join(outer, &name))
}

fn options_of(part: &mut DynamicMessage) -> Option<&mut DynamicMessage> {
    if !part.has_field_by_name("options") {
        return None;
    }
    part.get_field_by_name_mut("options")?.as_message_mut()
}

fn children<'a>(
    part: &'a mut DynamicMessage,
    list: &str,
) -> impl Iterator<Item = &'a mut DynamicMessage> + use<'a> {
    let list = part.get_field_by_name_mut(list).and_then(Value::as_list_mut);
    list.into_iter().flatten().filter_map(Value::as_message_mut)
}
