//! Protobuf in its JSON mapping, with the schema's own field names and with the fields that have their default.

use std::collections::BTreeMap;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use prost_reflect::prost::encoding::decode_varint;
use prost_reflect::{DynamicMessage, FileDescriptor, MessageDescriptor, SerializeOptions};
use protox::Compiler;
use protox::file::{File, FileResolver, GoogleFileResolver};

use super::registry::Bundle;
use super::worker::Parser;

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
        let Some(text) = self.0.get(name) else {
            let built_in = BUILT_IN.iter().find(|it| it.0 == name);
            let (_, package, types) =
                built_in.ok_or_else(|| protox::Error::file_not_found(name))?;
            return File::from_source(
                name,
                &format!("syntax = \"proto3\"; package {package}; {types}"),
            );
        };
        // Clients register a serialized descriptor, and some registries hand it back as it is.
        let Ok(bytes) = BASE64_STANDARD.decode(text) else { return File::from_source(name, text) };
        let file = File::decode_file_descriptor_proto(&bytes[..]).map_err(protox::Error::new)?;
        let mut descriptor = file.file_descriptor_proto().clone();
        descriptor.name = Some(name.into());
        Ok(File::from_file_descriptor_proto(descriptor))
    }
}

pub(super) fn compile(bundle: &Bundle) -> Result<Parser, String> {
    let texts = bundle.references.iter().cloned().chain([(ROOT.into(), bundle.text.clone())]);
    let mut compiler = Compiler::with_file_resolver(Imports(texts.collect()));
    compiler.open_file(ROOT).map_err(|error| error.to_string())?;
    let file = compiler.descriptor_pool().get_file_by_name(ROOT).ok_or("it is empty")?;
    let options = SerializeOptions::new()
        .use_proto_field_name(true)
        .skip_default_fields(false)
        .stringify_64_bit_integers(false);
    Ok(Box::new(move |mut payload| {
        let kind =
            message_type(&file, &mut payload).ok_or("the bytes name none of its messages")?;
        let unfit = |error: &dyn std::error::Error| format!("the bytes do not fit it: {error}");
        let message = DynamicMessage::decode(kind, payload).map_err(|error| unfit(&error))?;
        let mut json = serde_json::Serializer::new(Vec::new());
        message.serialize_with_options(&mut json, &options).map_err(|error| unfit(&error))?;
        String::from_utf8(json.into_inner()).map_err(|error| unfit(&error))
    }))
}

/// Takes the path of the message from the payload: a count and that many indexes, in zigzag encoding. No index stands
/// for the first message.
fn message_type(file: &FileDescriptor, payload: &mut &[u8]) -> Option<MessageDescriptor> {
    let mut number = || {
        let zigzag = decode_varint(payload).ok().filter(|it| it % 2 == 0)?;
        usize::try_from(zigzag / 2).ok()
    };
    let count = number()?;
    let mut kind = file.messages().nth(if count == 0 { 0 } else { number()? })?;
    for _ in 1..count {
        let at = number()?;
        // Some serializers count the types that stand for map entries, and others do not.
        let counted = kind.child_messages().nth(at).filter(|it| !it.is_map_entry());
        kind = counted.or_else(|| kind.child_messages().filter(|it| !it.is_map_entry()).nth(at))?;
    }
    Some(kind)
}
