//! Confluent's rules of compatibility. Messages are matched by their names within the package, and fields by number.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use prost_reflect::{Cardinality, FieldDescriptor, Kind, MessageDescriptor, OneofDescriptor};

use super::compile::compile;
use super::lenient::Purpose;
use crate::{Bundle, Incompatibility};

const FOUND_MAX: usize = 100;

pub(crate) fn incompatibilities(
    reader: &Bundle,
    writer: &Bundle,
) -> Result<Vec<Incompatibility>, String> {
    let (reader, writer) =
        (compile(reader, Purpose::Compare)?.file, compile(writer, Purpose::Compare)?.file);
    let mut comparison = Comparison::default();
    let (new, old) = (reader.package_name(), writer.package_name());
    if new != old {
        comparison.report(
            "PACKAGE_CHANGED",
            "package",
            format!("the reader's package is '{new}', and the writer's is '{old}'"),
        );
    }
    comparison.declared(reader.messages(), writer.messages());
    while let Some((reader, writer)) = comparison.queue.pop_front()
        && comparison.found.len() < FOUND_MAX
    {
        comparison.message(&reader, &writer);
    }
    comparison.found.truncate(FOUND_MAX);
    Ok(comparison.found)
}

#[derive(Default)]
struct Comparison {
    /// The reader's and the writer's messages that are still to compare.
    queue: VecDeque<(MessageDescriptor, MessageDescriptor)>,
    /// The full names of all pairs that were queued, so that each is compared once.
    seen: BTreeSet<(String, String)>,
    found: Vec<Incompatibility>,
}

impl Comparison {
    fn report(&mut self, kind: &str, path: &str, description: String) {
        self.found.push(Incompatibility { kind: kind.into(), path: path.into(), description });
    }

    fn enqueue(&mut self, reader: MessageDescriptor, writer: MessageDescriptor) {
        if self.seen.insert((reader.full_name().into(), writer.full_name().into())) {
            self.queue.push_back((reader, writer));
        }
    }

    /// Matches the messages that two files or two messages declare.
    fn declared(
        &mut self,
        readers: impl Iterator<Item = MessageDescriptor>,
        writers: impl Iterator<Item = MessageDescriptor>,
    ) {
        let mut readers: BTreeMap<_, _> = readers.map(|it| (it.name().to_owned(), it)).collect();
        for writer in writers.filter(|it| !it.is_map_entry() && !is_group(it)) {
            match readers.remove(writer.name()) {
                Some(reader) => self.enqueue(reader, writer),
                None => self.report(
                    "MESSAGE_REMOVED",
                    local_name(&writer),
                    "the reader lacks this message of the writer".into(),
                ),
            }
        }
    }

    fn message(&mut self, reader: &MessageDescriptor, writer: &MessageDescriptor) {
        let is_required = |it: &FieldDescriptor| it.cardinality() == Cardinality::Required;
        for field in reader.fields() {
            match writer.get_field(field.number()) {
                Some(written) => self.field(&path(&field), &field, &written),
                None if is_required(&field) => {
                    let description = format!(
                        "the reader requires field {}, which the writer lacks",
                        field.number()
                    );
                    self.report("REQUIRED_FIELD_ADDED", &path(&field), description);
                }
                None => {}
            }
        }
        let oneofs: BTreeSet<_> = reader.oneofs().map(|it| it.name().to_owned()).collect();
        for field in writer.fields() {
            let (number, read) = (field.number(), reader.get_field(field.number()));
            if read.is_none() && is_required(&field) {
                let description =
                    format!("the writer requires field {number}, which the reader lacks");
                self.report("REQUIRED_FIELD_REMOVED", &path(&field), description);
            }
            if let Some(name) = oneof(&field)
                && oneofs.contains(&name)
                && read.and_then(|it| oneof(&it)).as_ref() != Some(&name)
            {
                let description =
                    format!("the reader's oneof '{name}' lacks the writer's field {number}");
                self.report("ONEOF_FIELD_REMOVED", &path(&field), description);
            }
        }
        reader.oneofs().for_each(|it| self.moves(&it, writer));
        self.declared(reader.child_messages(), writer.child_messages());
    }

    /// A writer may set several fields of which the reader's oneof keeps only one.
    fn moves(&mut self, reader: &OneofDescriptor, writer: &MessageDescriptor) {
        let written = reader.fields().filter_map(|it| writer.get_field(it.number()));
        let (moved, existing): (Vec<_>, Vec<_>) = written.partition(|it| oneof(it).is_none());
        let kind = match moved.len() {
            2.. => "MULTIPLE_FIELDS_MOVED_TO_ONEOF",
            1 if !existing.is_empty() => "FIELD_MOVED_TO_EXISTING_ONEOF",
            _ => return,
        };
        let names: Vec<_> = moved.iter().chain(&existing).map(|it| it.json_name()).collect();
        let description = format!(
            "the reader keeps only one of {}, and the writer may set several",
            names.join(", ")
        );
        self.report(kind, &format!("{}.{}", local_name(writer), reader.name()), description);
    }

    fn field(&mut self, path: &str, reader: &FieldDescriptor, writer: &FieldDescriptor) {
        let shape = |it: &FieldDescriptor| (it.is_map(), it.is_group());
        let kind = match (reader.kind(), writer.kind()) {
            _ if shape(reader) != shape(writer) => "FIELD_KIND_CHANGED",
            (Kind::Message(new), Kind::Message(old)) if reader.is_map() => {
                // An entry type that is written out could be its own value.
                if self.seen.insert((reader.full_name().into(), writer.full_name().into())) {
                    self.field(path, &new.map_entry_key_field(), &old.map_entry_key_field());
                    self.field(path, &new.map_entry_value_field(), &old.map_entry_value_field());
                }
                return;
            }
            (Kind::Message(new), Kind::Message(old)) if local_name(&new) == local_name(&old) => {
                return self.enqueue(new, old);
            }
            (Kind::Message(_), Kind::Message(_)) => "FIELD_NAMED_TYPE_CHANGED",
            (Kind::Message(_), _) | (_, Kind::Message(_)) => "FIELD_KIND_CHANGED",
            (new, old) if family(&new) != family(&old) => "FIELD_SCALAR_KIND_CHANGED",
            (Kind::String | Kind::Bytes, _) => return,
            _ => match (label(reader), label(writer)) {
                (Some(new), Some(old)) if new != old => "FIELD_NUMERIC_LABEL_CHANGED",
                _ => return,
            },
        };
        let description = format!(
            "the reader has {} where the writer has {}",
            describe(reader),
            describe(writer)
        );
        self.report(kind, path, description);
    }
}

/// One type for all scalar types that have the same encoding.
fn family(kind: &Kind) -> Kind {
    match kind {
        Kind::Int32 | Kind::Uint32 | Kind::Uint64 | Kind::Bool | Kind::Enum(_) => Kind::Int64,
        Kind::Sint32 => Kind::Sint64,
        Kind::Sfixed32 => Kind::Fixed32,
        Kind::Sfixed64 => Kind::Fixed64,
        Kind::String => Kind::Bytes,
        other => other.clone(),
    }
}

/// The label that a field has in text.
fn label(field: &FieldDescriptor) -> Option<&'static str> {
    match field.cardinality() {
        _ if field.parent_message().is_map_entry() || oneof(field).is_some() => None,
        Cardinality::Repeated => Some("repeated "),
        Cardinality::Required => Some("required "),
        Cardinality::Optional if field.kind().as_message().is_some() => None,
        Cardinality::Optional => field.supports_presence().then_some("optional "),
    }
}

fn describe(field: &FieldDescriptor) -> String {
    match field.kind() {
        _ if field.is_map() => "a map".into(),
        kind if field.is_group() => format!("the group {kind:?}"),
        kind => format!("{}{kind:?}", label(field).unwrap_or_default()),
    }
}

/// The name of a field's oneof, unless the compiler has added that for the label `optional`.
fn oneof(field: &FieldDescriptor) -> Option<String> {
    let oneof =
        field.containing_oneof().filter(|_| !field.field_descriptor_proto().proto3_optional());
    oneof.map(|it| it.name().into())
}

fn is_group(kind: &MessageDescriptor) -> bool {
    let field =
        kind.parent_message().and_then(|it| it.get_field_by_name(&kind.name().to_lowercase()));
    field.is_some_and(|it| it.is_group())
}

fn local_name(kind: &MessageDescriptor) -> &str {
    kind.full_name()[kind.package_name().len()..].trim_start_matches('.')
}

/// The compiled field has its declared name as its name in JSON.
fn path(field: &FieldDescriptor) -> String {
    format!("{}.{}", local_name(field.parent_message()), field.json_name())
}
