//! Takes from a Protobuf file what has no part in reading a record, and what a registry would not have checked.

use std::collections::BTreeSet;

use prost_reflect::prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorProto,
    UninterpretedOption,
};

/// The options that bear on reading.
const KEPT_OPTIONS: [&str; 2] = ["map_entry", "allow_alias"];

/// Removes services and options. Each field gets its own name as its name in JSON.
pub(super) fn strip(file: &mut FileDescriptorProto) {
    file.service.clear();
    file.options = None;
    file.source_code_info = None;
    file.extension.iter_mut().for_each(|field| field.options = None);
    file.enum_type.iter_mut().for_each(strip_enum);
    file.message_type.iter_mut().for_each(strip_message);
}

fn strip_message(message: &mut DescriptorProto) {
    message.options.iter_mut().for_each(|it| it.uninterpreted_option.retain(is_kept));
    message.oneof_decl.iter_mut().for_each(|it| it.options = None);
    message.extension_range.iter_mut().for_each(|it| it.options = None);
    message.extension.iter_mut().for_each(|it| it.options = None);
    message.enum_type.iter_mut().for_each(strip_enum);
    message.nested_type.iter_mut().for_each(strip_message);
    let mut names = BTreeSet::new();
    message.field.iter_mut().for_each(|field| strip_field(field, &mut names));
}

/// The compiler refuses names that differ only in case and underscores. `names` has those of the earlier fields.
fn strip_field(field: &mut FieldDescriptorProto, names: &mut BTreeSet<String>) {
    (field.options, field.json_name) = (None, field.name.clone());
    if !names.insert(field.name().replace('_', "").to_lowercase()) {
        field.name = Some(format!("ringbolt_field_{}", field.number()));
    }
}

fn strip_enum(kind: &mut EnumDescriptorProto) {
    kind.options.iter_mut().for_each(|it| it.uninterpreted_option.retain(is_kept));
    kind.value.iter_mut().for_each(|it| it.options = None);
}

fn is_kept(option: &UninterpretedOption) -> bool {
    matches!(&option.name[..], [name] if !name.is_extension && KEPT_OPTIONS.contains(&&*name.name_part))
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
