//! Prints a descriptor as `.proto` text, in the layout of Confluent's registry.
//!
//! A map or a group declares a field and a nested type at once. Records name a nested message by its index, so the
//! other nested messages are printed between those fields, at the places that keep their indexes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use prost_reflect::prost_types::field_descriptor_proto::{Label, Type};
use prost_reflect::prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorProto,
    ServiceDescriptorProto, UninterpretedOption,
};

use super::compile::Compiled;
use super::names::{Names, entry_name, join, json_name};
use super::options::{enclose, float, quote};

const FIELD_NUMBER_MAX: i32 = (1 << 29) - 1;

/// The options of a declaration. Each kind of declaration has a type of its own for them.
macro_rules! options {
    ($declaration:expr) => {
        $declaration.options.as_ref().map_or(&[][..], |it| &it.uninterpreted_option)
    };
}

/// Prints the result of [`super::descriptor::printable`].
pub(super) struct Printer<'a> {
    pub(super) schema: &'a Compiled,
    pub(super) names: &'a Names,
    /// Imports and options are sorted, and types have their full names.
    pub(super) is_normalized: bool,
}

/// A file or a message, while its declarations are printed.
struct Scope<'a> {
    name: &'a str,
    /// The messages that are not printed yet.
    pending: VecDeque<&'a DescriptorProto>,
    /// The types that a map or a group declares, by their names with a leading dot.
    inline: BTreeMap<String, &'a DescriptorProto>,
}

impl<'a> Scope<'a> {
    fn new(
        name: &'a str,
        messages: &'a [DescriptorProto],
        fields: [&[FieldDescriptorProto]; 2],
    ) -> Self {
        let groups = fields.into_iter().flatten().filter(|it| it.r#type() == Type::Group);
        let groups: BTreeSet<_> = groups.map(|it| it.type_name()).collect();
        let named = messages.iter().map(|it| (dotted(name, it), it));
        let inline = named.filter(|it| groups.contains(&*it.0)).collect();
        Scope { name, pending: messages.iter().collect(), inline }
    }
}

impl Printer<'_> {
    pub(super) fn file(&self, file: &FileDescriptorProto) -> Result<String, String> {
        let syntax = self.schema.declared.syntax.as_deref().unwrap_or("proto2");
        let mut head = format!("syntax = \"{syntax}\";\n");
        if !file.package().is_empty() {
            head += &format!("package {};\n", file.package());
        }
        let mut scope = Scope::new(file.package(), &file.message_type, [&file.extension, &[]]);
        let mut types = self.messages(&mut scope)?;
        types.extend(file.enum_type.iter().map(|it| self.enumeration(it)));
        let extensions =
            self.extensions(&file.extension, &mut scope)? + &self.messages(&mut scope)?;
        let services = file.service.iter().map(|it| self.service(it, file.package())).collect();
        Ok(sections([
            head,
            self.imports(file),
            self.statements(options!(file)),
            types,
            extensions,
            services,
        ]))
    }

    fn imports(&self, file: &FileDescriptorProto) -> String {
        let kind = |at| match at {
            _ if file.public_dependency.contains(&at) => "public ",
            _ if file.weak_dependency.contains(&at) => "weak ",
            _ => "",
        };
        let mut imports: Vec<_> = (0..).map(kind).zip(&file.dependency).collect();
        imports.sort_by_key(|&(kind, name)| (kind, self.is_normalized.then_some(name)));
        imports
            .iter()
            .map(|(kind, name)| format!("import {kind}{};\n", quote(name.as_bytes())))
            .collect()
    }

    /// Prints the pending messages up to the next one that a field declares.
    fn messages(&self, scope: &mut Scope<'_>) -> Result<String, String> {
        let mut text = String::new();
        while let Some(message) =
            scope.pending.pop_front_if(|it| !scope.inline.contains_key(&dotted(scope.name, it)))
        {
            text +=
                &block(&format!("message {}", message.name()), &self.body(message, scope.name)?);
        }
        Ok(text)
    }

    fn body(&self, message: &DescriptorProto, outer: &str) -> Result<String, String> {
        let name = join(outer, message.name());
        let mut scope =
            Scope::new(&name, &message.nested_type, [&message.field, &message.extension]);
        let entries = self.map_entries(message, &name);
        // The last entry types decide no index, so their maps may stand before a group.
        while scope.pending.pop_back_if(|it| entries.contains_key(&dotted(&name, it))).is_some() {}
        scope.inline.extend(entries);
        let is_set =
            options!(message).iter().any(|it| spelled(it) == ("message_set_wire_format", "true"));
        let max = if is_set { i32::MAX - 1 } else { FIELD_NUMBER_MAX };
        let ranges = message
            .reserved_range
            .iter()
            .map(|it| range(it.start(), it.end().saturating_sub(1), max));
        let reserved = reserved(ranges, &message.reserved_name);
        let [fields, oneofs] = self.fields(message, &mut scope)?;
        let extension_ranges = message.extension_range.iter().map(|it| {
            let mut range = range(it.start(), it.end().saturating_sub(1), max);
            // The parser takes no options behind a single number.
            if !range.contains(" to ") && !options!(it).is_empty() {
                range = format!("{range} to {range}");
            }
            format!("extensions {range}{};\n", brackets(self.assignments(options!(it))))
        });
        let extensions = self.extensions(&message.extension, &mut scope)?;
        let mut types = self.messages(&mut scope)?;
        types.extend(message.enum_type.iter().map(|it| self.enumeration(it)));
        let options = self.statements(options!(message));
        Ok(sections([
            reserved,
            options,
            fields,
            oneofs,
            extension_ranges.collect(),
            extensions,
            types,
        ]))
    }

    /// The entry types that are printed as `map<…>`.
    fn map_entries<'m>(
        &self,
        message: &'m DescriptorProto,
        scope: &str,
    ) -> BTreeMap<String, &'m DescriptorProto> {
        let mut maps = BTreeMap::new();
        for field in message.field.iter().filter(|it| is_map(it, scope)) {
            *maps.entry(field.type_name()).or_insert(0) += 1;
        }
        let (mut entries, mut precedes_message) = (BTreeMap::new(), false);
        for nested in message.nested_type.iter().rev() {
            let name = dotted(scope, nested);
            // A descriptor's entry types have an index, so one that precedes a message is written out.
            let is_written = !self.schema.implied.contains(&name[1..]);
            if maps.get(&*name) != Some(&1) || !is_plain_entry(nested) {
                precedes_message = true;
            } else if !is_written || !precedes_message {
                entries.insert(name, nested);
            }
        }
        entries
    }

    /// The plain fields, and the oneofs. If there are groups, the oneofs stay among the fields to keep their order.
    fn fields(
        &self,
        message: &DescriptorProto,
        scope: &mut Scope<'_>,
    ) -> Result<[String; 2], String> {
        let mut members = BTreeMap::<_, Vec<_>>::new();
        for field in &message.field {
            members.entry(field.oneof_index).or_default().push(field);
        }
        if let Some((_, oneof)) =
            (0..).zip(&message.oneof_decl).find(|it| !members.contains_key(&Some(it.0)))
        {
            return Err(format!("the oneof '{}' has no field", join(scope.name, oneof.name())));
        }
        let (mut fields, mut oneofs, keeps_order) =
            (String::new(), String::new(), has_groups(&message.field));
        for field in &message.field {
            let Some(at) = field.oneof_index.filter(|_| !field.proto3_optional()) else {
                fields += &self.messages_before(&[field], scope)?;
                fields += &self.field(field, scope)?;
                continue;
            };
            let Some(members) = members.remove(&Some(at)) else { continue };
            let oneof = &message.oneof_decl[at as usize];
            fields += &self.messages_before(&members, scope)?;
            let lines: Result<String, _> = members.iter().map(|it| self.field(it, scope)).collect();
            let body = sections([self.statements(options!(oneof)), lines?]);
            let section = if keeps_order { &mut fields } else { &mut oneofs };
            *section += &block(&format!("oneof {}", oneof.name()), &body);
        }
        Ok([fields, oneofs])
    }

    /// The messages that precede the types of these fields.
    fn messages_before(
        &self,
        fields: &[&FieldDescriptorProto],
        scope: &mut Scope<'_>,
    ) -> Result<String, String> {
        if fields.iter().any(|it| inline_type(it, scope).is_some()) {
            self.messages(scope)
        } else {
            Ok(String::new())
        }
    }

    fn extensions(
        &self,
        fields: &[FieldDescriptorProto],
        scope: &mut Scope<'_>,
    ) -> Result<String, String> {
        let mut text = String::new();
        // A message may stand between two groups, so each group begins a block.
        for fields in fields.chunk_by(|a, b| a.extendee == b.extendee && b.r#type() != Type::Group)
        {
            text += &self.messages_before(&[&fields[0]], scope)?;
            let lines: Result<String, _> = fields.iter().map(|it| self.field(it, scope)).collect();
            text += &block(
                &format!("extend {}", self.type_name(fields[0].extendee(), scope.name)),
                &lines?,
            );
        }
        Ok(text)
    }

    fn field(&self, field: &FieldDescriptorProto, scope: &mut Scope<'_>) -> Result<String, String> {
        let (name, is_proto2) = (field.name(), self.schema.declared.syntax() != "proto3");
        let label = match field.label() {
            Label::Repeated => "repeated ",
            Label::Required => "required ",
            Label::Optional if field.proto3_optional() => "optional ",
            Label::Optional if is_proto2 && field.oneof_index.is_none() => "optional ",
            Label::Optional => "",
        };
        let mut options = Vec::from_iter(default_value(field).map(|it| format!("default = {it}")));
        if field.json_name() != json_name(name) {
            options.push(format!("json_name = {}", quote(field.json_name().as_bytes())));
        }
        options.extend(self.assignments(options!(field)));
        let tail = format!("= {}{}", field.number(), brackets(options));
        let inline = inline_type(field, scope);
        let next =
            inline.filter(|it| scope.pending.contains(it)).and_then(|_| scope.pending.pop_front());
        match (field.r#type(), inline) {
            (Type::Group, Some(group)) if next == inline && group.name().to_lowercase() == name => {
                Ok(block(
                    &format!("{label}group {} {tail}", group.name()),
                    &self.body(group, scope.name)?,
                ))
            }
            (Type::Group, _) => Err(format!(
                "the group '{}' cannot be printed at its index",
                join(scope.name, name)
            )),
            (_, Some(entry)) => {
                let [key, value] = [0, 1].map(|at| self.field_type(&entry.field[at], scope.name));
                Ok(format!("map<{key}, {value}> {name} {tail};\n"))
            }
            (_, None) => {
                Ok(format!("{label}{} {name} {tail};\n", self.field_type(field, scope.name)))
            }
        }
    }

    fn field_type(&self, field: &FieldDescriptorProto, scope: &str) -> String {
        match field.type_name() {
            "" => field.r#type().as_str_name().trim_start_matches("TYPE_").to_lowercase(),
            name => self.type_name(name, scope),
        }
    }

    fn type_name(&self, dotted: &str, scope: &str) -> String {
        if self.is_normalized { dotted.into() } else { self.names.shortest(scope, dotted) }
    }

    fn enumeration(&self, kind: &EnumDescriptorProto) -> String {
        let ranges = kind.reserved_range.iter().map(|it| range(it.start(), it.end(), i32::MAX));
        let mut values = self.statements(options!(kind));
        for value in &kind.value {
            values += &format!(
                "{} = {}{};\n",
                value.name(),
                value.number(),
                brackets(self.assignments(options!(value)))
            );
        }
        block(
            &format!("enum {}", kind.name()),
            &sections([reserved(ranges, &kind.reserved_name), values]),
        )
    }

    fn service(&self, service: &ServiceDescriptorProto, package: &str) -> String {
        let methods = service.method.iter().map(|method| {
            // A method's name would hide a short name of the same spelling.
            let side = |name: &str, streams| {
                let short = self.type_name(name, package);
                let is_hidden = service.method.iter().any(|it| it.name() == short);
                format!(
                    "({}{})",
                    if streams { "stream " } else { "" },
                    if is_hidden { name } else { &short }
                )
            };
            let input = side(method.input_type(), method.client_streaming());
            let output = side(method.output_type(), method.server_streaming());
            let head = format!("rpc {} {input} returns {output}", method.name());
            match options!(method) {
                [] => head + ";\n",
                options => block(&head, &self.statements(options)),
            }
        });
        block(
            &format!("service {}", service.name()),
            &sections([self.statements(options!(service)), methods.collect()]),
        )
    }

    fn assignments(&self, options: &[UninterpretedOption]) -> Vec<String> {
        let mut options: Vec<_> = options.iter().map(spelled).collect();
        if self.is_normalized {
            options.sort_by_key(|it| it.0);
        }
        options.iter().map(|(name, value)| format!("{name} = {value}")).collect()
    }

    fn statements(&self, options: &[UninterpretedOption]) -> String {
        self.assignments(options).iter().map(|it| format!("option {it};\n")).collect()
    }
}

/// The name and the value of an option.
fn spelled(option: &UninterpretedOption) -> (&str, &str) {
    (&option.name[0].name_part, option.identifier_value())
}

fn dotted(scope: &str, message: &DescriptorProto) -> String {
    format!(".{}", join(scope, message.name()))
}

pub(super) fn has_groups(fields: &[FieldDescriptorProto]) -> bool {
    fields.iter().any(|it| it.r#type() == Type::Group)
}

/// The type that is printed as a part of this field. Other fields may refer to the same type by its name.
fn inline_type<'a>(field: &FieldDescriptorProto, scope: &Scope<'a>) -> Option<&'a DescriptorProto> {
    let kind = *scope.inline.get(field.type_name())?;
    let declares =
        field.r#type() == Type::Group || is_map(field, scope.name) && is_plain_entry(kind);
    declares.then_some(kind)
}

/// Whether a field has the label and the type's name that a compiler gives to a map.
fn is_map(field: &FieldDescriptorProto, scope: &str) -> bool {
    field.label() == Label::Repeated
        && field.extendee.is_none()
        && field.type_name() == format!(".{}", join(scope, &entry_name(field.name())))
}

/// Whether `map<…>` says all that this type does.
fn is_plain_entry(entry: &DescriptorProto) -> bool {
    let is_plain = |field: &FieldDescriptorProto, name, number| {
        (field.name(), field.json_name(), field.number(), field.label())
            == (name, name, number, Label::Optional)
            && options!(field).is_empty()
            && field.default_value.is_none()
    };
    let DescriptorProto { name, field, options, .. } = entry.clone();
    matches!(&field[..], [key, value] if is_plain(key, "key", 1) && is_plain(value, "value", 2))
        && matches!(options!(entry), [option] if spelled(option) == ("map_entry", "true"))
        && *entry == DescriptorProto { name, field, options, ..DescriptorProto::default() }
}

fn default_value(field: &FieldDescriptorProto) -> Option<String> {
    let value = field.default_value.as_deref()?;
    Some(match field.r#type() {
        Type::String => quote(value.as_bytes()),
        // A descriptor has the bytes with their escapes.
        Type::Bytes => format!("\"{value}\""),
        Type::Float => value.parse::<f32>().map_or(value.into(), float),
        Type::Double => value.parse::<f64>().map_or(value.into(), float),
        _ => value.into(),
    })
}

fn range(first: i32, last: i32, max: i32) -> String {
    match last {
        _ if last == first => first.to_string(),
        _ if last == max => format!("{first} to max"),
        _ => format!("{first} to {last}"),
    }
}

fn reserved(ranges: impl Iterator<Item = String>, names: &[String]) -> String {
    ranges
        .chain(names.iter().map(|it| quote(it.as_bytes())))
        .map(|it| format!("reserved {it};\n"))
        .collect()
}

fn brackets(options: Vec<String>) -> String {
    match &options[..] {
        [] => String::new(),
        [option] => format!(" [{option}]"),
        _ => format!(" {}", enclose('[', &options, ']')),
    }
}

fn block(head: &str, body: &str) -> String {
    if body.is_empty() {
        format!("{head} {{}}\n")
    } else {
        format!("{head} {{\n{}}}\n", indent(body))
    }
}

/// Puts an empty line between the texts that are not empty.
fn sections<const N: usize>(texts: [String; N]) -> String {
    texts.into_iter().filter(|it| !it.is_empty()).collect::<Vec<_>>().join("\n")
}

pub(super) fn indent(text: &str) -> String {
    text.lines()
        .map(|line| if line.is_empty() { "\n".into() } else { format!("  {line}\n") })
        .collect()
}
