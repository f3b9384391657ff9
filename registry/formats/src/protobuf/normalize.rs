//! Sorts the declarations whose order has no meaning. The printer sorts imports and options itself.

use prost_reflect::prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorProto,
};

use super::text::has_groups;

pub(super) fn sort(file: &mut FileDescriptorProto) {
    sort_extensions(&mut file.extension);
    file.enum_type.iter_mut().for_each(sort_enum);
    file.message_type.iter_mut().for_each(sort_message);
}

fn sort_message(message: &mut DescriptorProto) {
    // A group is also a nested message, and records name those by their order.
    if !has_groups(&message.field) {
        message.field.sort_by_key(|it| it.number);
    }
    sort_extensions(&mut message.extension);
    message.reserved_range.sort_by_key(|it| (it.start, it.end));
    message.reserved_name.sort();
    message.extension_range.sort_by_key(|it| it.start);
    message.enum_type.iter_mut().for_each(sort_enum);
    message.nested_type.iter_mut().for_each(sort_message);
}

fn sort_extensions(fields: &mut [FieldDescriptorProto]) {
    if !has_groups(fields) {
        fields.sort_by_key(|it| (it.extendee.clone(), it.number));
    }
}

/// The first value stays first, because it is the default.
fn sort_enum(kind: &mut EnumDescriptorProto) {
    if let [_, others @ ..] = &mut kind.value[..] {
        others.sort_by_key(|it| it.number);
    }
    kind.reserved_range.sort_by_key(|it| (it.start, it.end));
    kind.reserved_name.sort();
}
