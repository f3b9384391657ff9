//! Protobuf in its JSON mapping, with the schema's own field names and with the fields that have their default.

use std::collections::{BTreeMap, BTreeSet};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use prost_reflect::prost::encoding::decode_varint;
use prost_reflect::prost_types::{DescriptorProto, FileDescriptorProto};
use prost_reflect::{
    DescriptorPool, DynamicMessage, FileDescriptor, MessageDescriptor, ReflectMessage,
    SerializeOptions,
};
use protox::Compiler;
use protox::file::{File, FileResolver, GoogleFileResolver};

use super::registry::Bundle;
use super::worker::Parser;

mod lenient;

/// The name of the schema among its imports.
const ROOT: &str = "ringbolt-schema.proto";

/// Imports that registries know without a reference, beside `google/protobuf`: the file, its package, and its types.
const BUILT_IN: [(&str, &str, &str); 9] = [
    (
        "confluent/meta.proto",
        "confluent",
        r#"import "google/protobuf/descriptor.proto";
        message Meta { string doc = 1; map<string, string> params = 2; repeated string tags = 3; }
        extend google.protobuf.FileOptions { Meta file_meta = 1088; }
        extend google.protobuf.MessageOptions { Meta message_meta = 1088; }
        extend google.protobuf.FieldOptions { Meta field_meta = 1088; }
        extend google.protobuf.EnumOptions { Meta enum_meta = 1088; }
        extend google.protobuf.EnumValueOptions { Meta enum_value_meta = 1088; }"#,
    ),
    ("confluent/type/decimal.proto", "confluent.type", DECIMAL),
    ("confluent/types/decimal.proto", "confluent.type", DECIMAL),
    (
        "google/type/date.proto",
        "google.type",
        "message Date { int32 year = 1; int32 month = 2; int32 day = 3; }",
    ),
    ("google/type/decimal.proto", "google.type", "message Decimal { string value = 1; }"),
    (
        "google/type/fraction.proto",
        "google.type",
        "message Fraction { int64 numerator = 1; int64 denominator = 2; }",
    ),
    (
        "google/type/latlng.proto",
        "google.type",
        "message LatLng { double latitude = 1; double longitude = 2; }",
    ),
    (
        "google/type/money.proto",
        "google.type",
        "message Money { string currency_code = 1; int64 units = 2; int32 nanos = 3; }",
    ),
    (
        "google/type/timeofday.proto",
        "google.type",
        "message TimeOfDay { int32 hours = 1; int32 minutes = 2; int32 seconds = 3; int32 nanos = 4; }",
    ),
];
const DECIMAL: &str = "message Decimal { bytes value = 1; uint32 precision = 2; int32 scale = 3; }";

/// The texts of a bundle by name. An import is one of these or built in, and never a file.
struct Imports(BTreeMap<String, String>);

impl FileResolver for Imports {
    fn open_file(&self, name: &str) -> Result<File, protox::Error> {
        if let Ok(file) = GoogleFileResolver::new().open_file(name) {
            return Ok(file);
        }
        let built_in = || {
            let (_, package, types) = BUILT_IN.iter().find(|it| it.0 == name)?;
            Some(format!("syntax = \"proto3\"; package {package}; {types}"))
        };
        let text = self.0.get(name).cloned().or_else(built_in);
        let (mut file, _) = parse(name, &text.ok_or_else(|| protox::Error::file_not_found(name))?)?;
        lenient::strip(&mut file);
        Ok(File::from_file_descriptor_proto(file))
    }
}

/// A file, and whether it has come as text. Clients register a serialized descriptor, and some registries hand it back as it is.
fn parse(name: &str, text: &str) -> Result<(FileDescriptorProto, bool), protox::Error> {
    let (file, is_text) = match BASE64_STANDARD.decode(text) {
        Ok(bytes) => {
            (File::decode_file_descriptor_proto(&bytes[..]).map_err(protox::Error::new)?, false)
        }
        Err(_) => (File::from_source(name, text)?, true),
    };
    let file =
        FileDescriptorProto { name: Some(name.into()), ..file.file_descriptor_proto().clone() };
    Ok((file, is_text))
}

/// The messages of a schema.
struct Messages {
    file: FileDescriptor,
    /// The full names of the types that the compiler has added for the maps of a text.
    implied: BTreeSet<String>,
    /// The same types, in which an `Any` is not opened.
    closed: DescriptorPool,
}

pub(super) fn compile(bundle: &Bundle) -> Result<Parser, String> {
    let texts = bundle.references.iter().cloned().chain([(ROOT.into(), bundle.text.clone())]);
    let mut compiler = Compiler::with_file_resolver(Imports(texts.collect()));
    compiler.open_file(ROOT).map_err(|error| error.to_string())?;
    let pool = compiler.descriptor_pool();
    let file = pool.get_file_by_name(ROOT).ok_or("it is empty")?;
    let mut implied = BTreeSet::new();
    if let (declared, true) = parse(ROOT, &bundle.text).map_err(|error| error.to_string())? {
        find_implied(&declared.message_type, file.messages().collect(), &mut implied);
    }
    let (mut files, mut closed) =
        (Vec::from_iter(pool.file_descriptor_protos().cloned()), DescriptorPool::new());
    files.iter_mut().for_each(lenient::close_any);
    closed.add_file_descriptor_protos(files).map_err(|error| error.to_string())?;
    let messages = Messages { file, implied, closed };
    Ok(Box::new(move |payload| messages.json(payload)))
}

/// The parser marks its own entry types at once. The option of one that the text declares is interpreted later.
fn find_implied(
    parsed: &[DescriptorProto],
    kinds: Vec<MessageDescriptor>,
    all: &mut BTreeSet<String>,
) {
    for (parsed, kind) in parsed.iter().zip(kinds) {
        if parsed.options.as_ref().is_some_and(|it| it.map_entry()) {
            all.insert(kind.full_name().into());
        }
        find_implied(&parsed.nested_type, kind.child_messages().collect(), all);
    }
}

impl Messages {
    fn json(&self, mut payload: &[u8]) -> Result<String, String> {
        const NONE: &str = "the bytes name none of its messages";
        let path = take_path(&mut payload).ok_or(NONE)?;
        let unfit = |error: &dyn std::error::Error| format!("the bytes do not fit it: {error}");
        // Confluent's clients count the nested messages as the registry's text has them. Some others count maps, too.
        let kinds =
            [false, true].into_iter().filter_map(|counts_maps| self.find(&path, counts_maps));
        let mut readings = kinds.map(|kind| DynamicMessage::decode(kind, payload));
        let fits = |it: &Result<DynamicMessage, _>| {
            it.as_ref().is_ok_and(|it| it.unknown_fields().next().is_none())
        };
        let first = readings.next().ok_or(NONE)?;
        let message = if fits(&first) { first } else { readings.find(fits).unwrap_or(first) };
        let message = message.map_err(|error| unfit(&error))?;
        text(&message).or_else(|error| {
            // An `Any` may hold a type of another schema.
            let kind = self.closed.get_message_by_name(message.descriptor().full_name());
            let closed = kind.and_then(|kind| DynamicMessage::decode(kind, payload).ok());
            closed.and_then(|it| text(&it).ok()).ok_or_else(|| unfit(&error))
        })
    }

    fn find(&self, path: &[usize], counts_maps: bool) -> Option<MessageDescriptor> {
        let is_counted =
            |it: &MessageDescriptor| counts_maps || !self.implied.contains(it.full_name());
        let mut kind = self.file.messages().nth(path.first().copied().unwrap_or(0))?;
        for at in path.iter().skip(1) {
            let child = kind.child_messages().filter(is_counted).nth(*at);
            kind = child.filter(|it| !it.is_map_entry())?;
        }
        Some(kind)
    }
}

fn text(message: &DynamicMessage) -> Result<String, serde_json::Error> {
    let options =
        SerializeOptions::new().skip_default_fields(false).stringify_64_bit_integers(false);
    let mut json = serde_json::Serializer::new(Vec::new());
    message.serialize_with_options(&mut json, &options)?;
    Ok(String::from_utf8(json.into_inner()).expect("JSON is text"))
}

/// Takes the path of the message from the payload: a count and that many indexes, in zigzag encoding. No index stands
/// for the first message.
fn take_path(payload: &mut &[u8]) -> Option<Vec<usize>> {
    let mut number = || {
        let zigzag = decode_varint(payload).ok().filter(|it| it % 2 == 0)?;
        usize::try_from(zigzag / 2).ok()
    };
    (0..number()?).map(|_| number()).collect()
}
