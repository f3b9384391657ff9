//! Avro as plain JSON: a union is its value, bytes are Base64, and a decimal is a string.

use std::collections::BTreeMap;

use apache_avro::reader::datum::GenericDatumReader;
use apache_avro::schema::{NamesRef, ResolvedSchema};
use apache_avro::types::Value;
use apache_avro::validator::{self, EnumSymbolNameValidator, RecordFieldNameValidator};
use apache_avro::validator::{SchemaNameValidator, SchemaNamespaceValidator};
use apache_avro::{AvroResult, BigDecimal, Schema, util};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::json;

use super::{Strictness, print};
use crate::{Bundle, Decoder};

/// The deepest value, of which the main thread's stack takes several times as much.
const DEPTH_MAX: usize = 400;

/// The attributes that have no part in reading with the writer's schema. Registries do not check them.
const IGNORED: [&str; 4] = ["default", "doc", "aliases", "order"];

/// Takes any name, such as a namespace that Debezium has made of a topic prefix with a hyphen.
struct AnyName;

impl SchemaNameValidator for AnyName {
    fn validate(&self, name: &str) -> AvroResult<usize> {
        Ok(name.rfind('.').map_or(0, |at| at + 1))
    }
}

impl SchemaNamespaceValidator for AnyName {
    fn validate(&self, _: &str) -> AvroResult<()> {
        Ok(())
    }
}

impl RecordFieldNameValidator for AnyName {
    fn validate(&self, _: &str) -> AvroResult<()> {
        Ok(())
    }
}

impl EnumSymbolNameValidator for AnyName {
    fn validate(&self, _: &str) -> AvroResult<()> {
        Ok(())
    }
}

/// Sets the library up for this process. Only the first call has an effect.
fn configure() {
    util::max_decode_recursion_depth(DEPTH_MAX);
    _ = validator::set_schema_name_validator(Box::new(AnyName));
    _ = validator::set_schema_namespace_validator(Box::new(AnyName));
    _ = validator::set_record_field_name_validator(Box::new(AnyName));
    _ = validator::set_enum_symbol_name_validator(Box::new(AnyName));
}

fn strip(schema: &mut serde_json::Value) {
    if let Some(attributes) = schema.as_object_mut() {
        attributes.retain(|name, _| !IGNORED.contains(&&**name));
        // Any text may stand in such a string, as a default often does.
        if attributes.get("type").is_some_and(|it| it == "string") {
            attributes.remove("logicalType");
        }
        attributes.values_mut().for_each(strip);
    }
    schema.as_array_mut().into_iter().flatten().for_each(strip);
}

/// Puts Avro's length before bytes. The serializers leave it out if the whole schema is `bytes`.
fn with_length(bytes: &[u8]) -> Vec<u8> {
    let mut all = Vec::new();
    prost_reflect::prost::encoding::encode_varint(2 * bytes.len() as u64, &mut all);
    [&all, bytes].concat()
}

/// The texts of the references, and then the schema's. The library refuses a name that is defined twice, which a
/// registry's texts may have, so it gets them printed anew. If that fails, the library has the last word.
fn texts(bundle: &Bundle) -> Vec<String> {
    let printed = super::parse(bundle, Strictness::Stored).and_then(|it| print::portable(&it));
    printed.unwrap_or_else(|_| {
        bundle.references.iter().map(|it| &it.1).chain([&bundle.text]).cloned().collect()
    })
}

/// The schema goes into a record whose first field defines its references, in an array that is always empty. That way
/// a schema may also be a bare name, or a union of names.
pub(crate) fn decoder(bundle: &Bundle) -> Result<Decoder, String> {
    configure();
    let parse = |text: &str| {
        let mut schema =
            serde_json::from_str(text).map_err(|error| format!("it is no JSON: {error}"))?;
        strip(&mut schema);
        Ok::<_, String>(schema)
    };
    let texts = texts(bundle);
    let (own, references) = texts.split_last().expect("the schema has a text");
    let own = parse(own)?;
    let is_bare = own == "bytes" || own["type"] == "bytes";
    let mut fields = Vec::new();
    for (at, text) in references.iter().enumerate() {
        fields.push(json!({ "name": format!("reference{at}"), "type": parse(text)? }));
    }
    let references = json!({ "type": "record", "name": "RingboltReferences", "fields": fields });
    let whole = json!({ "type": "record", "name": "RingboltRecord", "fields": [
        { "name": "references", "type": { "type": "array", "items": references } },
        { "name": "value", "type": own },
    ] });
    let whole = Schema::parse_str(&whole.to_string()).map_err(|error| error.to_string())?;
    Ok(Box::new(move |payload| {
        let sized = is_bare.then(|| with_length(payload));
        let mut payload = sized.as_deref().unwrap_or(payload);
        let Schema::Record(record) = &whole else { unreachable!("it was parsed from a record") };
        let schema = &record.fields[1].schema;
        let resolved = ResolvedSchema::new(&whole).map_err(|error| error.to_string())?;
        let names = resolved.get_names().clone();
        let reader = GenericDatumReader::builder(schema).resolved_writer_schemata(resolved).build();
        let value = reader.and_then(|reader| reader.read_value(&mut payload));
        match value.map_err(|error| format!("the bytes do not fit it: {error}"))? {
            _ if !payload.is_empty() => {
                Err(format!("{} bytes are left behind the value", payload.len()))
            }
            value => text(value, schema, &names),
        }
    }))
}

/// The JSON of a value, with the fields in their order. Only the schema knows the scale of a decimal.
fn text(value: Value, schema: &Schema, names: &NamesRef<'_>) -> Result<String, String> {
    Ok(match (value, schema) {
        (value, Schema::Ref { name }) => {
            text(value, names.get(name).ok_or_else(|| format!("it lacks {name}"))?, names)?
        }
        (Value::Union(at, value), Schema::Union(union)) => {
            text(*value, &union.variants()[at as usize], names)?
        }
        (Value::Array(items), Schema::Array(array)) => {
            let items = items.into_iter().map(|item| text(item, &array.items, names));
            format!("[{}]", items.collect::<Result<Vec<_>, _>>()?.join(","))
        }
        (Value::Map(entries), Schema::Map(map)) => {
            let sorted = BTreeMap::from_iter(entries).into_iter();
            object(&mut sorted.map(|(name, value)| (name, value, &*map.types)), names)?
        }
        (Value::Record(fields), Schema::Record(record)) => {
            let fields = fields.into_iter().zip(&record.fields);
            object(&mut fields.map(|((name, value), field)| (name, value, &field.schema)), names)?
        }
        (Value::Decimal(digits), Schema::Decimal(decimal)) => {
            let scale = i64::try_from(decimal.scale).map_err(|error| error.to_string())?;
            json!(BigDecimal::new(digits.into(), scale).to_plain_string()).to_string()
        }
        (Value::BigDecimal(number), _) => json!(number.to_plain_string()).to_string(),
        (Value::Float(number), _) => float(format!("{number:?}"), number.is_finite()),
        (Value::Double(number), _) => float(format!("{number:?}"), number.is_finite()),
        (Value::Bytes(bytes) | Value::Fixed(_, bytes), _) => {
            json!(BASE64_STANDARD.encode(bytes)).to_string()
        }
        (Value::Duration(it), _) => format!(
            r#"{{"months":{},"days":{},"milliseconds":{}}}"#,
            u32::from(it.months()),
            u32::from(it.days()),
            u32::from(it.millis())
        ),
        (plain, _) => {
            serde_json::Value::try_from(plain).map_err(|error| error.to_string())?.to_string()
        }
    })
}

fn object(
    entries: &mut dyn Iterator<Item = (String, Value, &Schema)>,
    names: &NamesRef<'_>,
) -> Result<String, String> {
    let entries = entries.map(|(name, value, schema)| {
        Ok(format!("{}:{}", json!(name), text(value, schema, names)?))
    });
    Ok(format!("{{{}}}", entries.collect::<Result<Vec<_>, String>>()?.join(",")))
}

/// JSON has no number for infinity or NaN.
fn float(text: String, is_finite: bool) -> String {
    if is_finite { text } else { json!(text).to_string() }
}
