//! Takes from a Protobuf file what has no part in reading a record, and what a registry would not have checked.

use std::collections::BTreeSet;

use prost_reflect::prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FieldOptions, FileDescriptorProto,
    UninterpretedOption,
};

use super::names::json_name;

/// The options that bear on reading.
const KEPT_OPTIONS: [&str; 2] = ["map_entry", "allow_alias"];

/// The task for which a file is compiled.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Purpose {
    Decode,
    /// Fields also answer to their names in the JSON mapping.
    Encode,
    /// Two enums of one scope may have values of the same name, as in Java. The later values are renamed.
    Compare,
    /// Enums are taken as for `Compare`. Services stay, and so do the line numbers for errors.
    Print,
}

/// Removes services and options. Each field gets its own name as its name in JSON. [`Purpose`] has the exceptions.
pub(super) fn strip(file: &mut FileDescriptorProto, purpose: Purpose) {
    if purpose != Purpose::Print {
        file.service.clear();
        file.source_code_info = None;
    }
    for service in &mut file.service {
        service.options = None;
        service.method.iter_mut().for_each(|it| it.options = None);
    }
    file.options = None;
    file.extension.iter_mut().for_each(keep_packed);
    strip_enums(&mut file.enum_type, purpose);
    file.message_type.iter_mut().for_each(|it| strip_message(it, purpose));
}

fn strip_message(message: &mut DescriptorProto, purpose: Purpose) {
    message.options.iter_mut().for_each(|it| it.uninterpreted_option.retain(is_kept));
    message.oneof_decl.iter_mut().for_each(|it| it.options = None);
    message.extension_range.iter_mut().for_each(|it| it.options = None);
    message.extension.iter_mut().for_each(keep_packed);
    strip_enums(&mut message.enum_type, purpose);
    message.nested_type.iter_mut().for_each(|it| strip_message(it, purpose));
    strip_fields(&mut message.field, purpose);
}

/// The compiler refuses names that differ only in case and underscores, so the later field is renamed.
fn strip_fields(fields: &mut [FieldDescriptorProto], purpose: Purpose) {
    let mut folded = BTreeSet::new();
    let mut keys: BTreeSet<String> = fields.iter().map(|it| it.name().into()).collect();
    for field in fields {
        keep_packed(field);
        let mapped = field.json_name.take().unwrap_or_else(|| json_name(field.name()));
        field.json_name = field.name.clone();
        if !folded.insert(field.name().replace('_', "").to_lowercase()) {
            field.name = Some(format!("ringbolt_field_{}", field.number()));
        } else if purpose == Purpose::Encode && keys.insert(mapped.clone()) {
            field.json_name = Some(mapped);
        }
    }
}

/// The compiler heeds `packed` only if it is interpreted already.
fn keep_packed(field: &mut FieldDescriptorProto) {
    let Some(options) = field.options.take() else { return };
    let written = options.uninterpreted_option.iter().find(|it| is_named(it, "packed"));
    let packed = options.packed.or(written.map(|it| it.identifier_value() == "true"));
    field.options = Some(FieldOptions { packed, ..FieldOptions::default() });
}

fn strip_enums(kinds: &mut [EnumDescriptorProto], purpose: Purpose) {
    let mut earlier = BTreeSet::new();
    for (at, kind) in kinds.iter_mut().enumerate() {
        kind.options.iter_mut().for_each(|it| it.uninterpreted_option.retain(is_kept));
        for value in &mut kind.value {
            value.options = None;
            if matches!(purpose, Purpose::Compare | Purpose::Print) && earlier.contains(&value.name)
            {
                value.name = Some(format!("ringbolt_enum_{at}_{}", value.name()));
            }
        }
        earlier.extend(kind.value.iter().map(|it| it.name.clone()));
    }
}

fn is_kept(option: &UninterpretedOption) -> bool {
    KEPT_OPTIONS.iter().any(|name| is_named(option, name))
}

fn is_named(option: &UninterpretedOption, name: &str) -> bool {
    matches!(&option.name[..], [part] if !part.is_extension && part.name_part == name)
}

/// Makes `google.protobuf.Any` an ordinary message of its type and its bytes. The names of the fields' types are resolved.
pub(super) fn close_any(file: &mut FileDescriptorProto) {
    let is_any = file.name() == "google/protobuf/any.proto";
    for message in &mut file.message_type {
        if is_any {
            message.name = Some("ClosedAny".into());
            message.field[0].json_name = Some("@type".into());
        }
        point_to_closed(message);
    }
}

fn point_to_closed(message: &mut DescriptorProto) {
    for field in message.field.iter_mut().filter(|it| it.type_name() == ".google.protobuf.Any") {
        field.type_name = Some(".google.protobuf.ClosedAny".into());
    }
    message.nested_type.iter_mut().for_each(point_to_closed);
}
