//! Protobuf in its JSON mapping, with the schema's own field names and with the fields that have their default.

use prost_reflect::prost::encoding::decode_varint;
use prost_reflect::{
    DescriptorPool, DynamicMessage, MessageDescriptor, ReflectMessage, SerializeOptions,
};

use super::compile::{Compiled, compile};
use super::lenient::Purpose;
use crate::{Bundle, Decoder};

/// The messages of a schema.
struct Messages {
    schema: Compiled,
    /// The same types, in which an `Any` is not opened.
    closed: DescriptorPool,
}

pub(crate) fn decoder(bundle: &Bundle) -> Result<Decoder, String> {
    let schema = compile(bundle, Purpose::Decode)?;
    let messages = Messages { closed: schema.with_closed_any()?, schema };
    Ok(Box::new(move |payload| messages.json(payload)))
}

/// The nested types that a serializer counts in the index of a message. They differ in the entry types of maps.
#[derive(Clone, Copy)]
enum Counted {
    /// Those that the registry's text declares, as in Java.
    Written,
    /// No entry type, even if the text declares it, as in JavaScript.
    NoEntries,
    /// All that the descriptor has, as in Python and Go.
    All,
}

impl Messages {
    fn json(&self, mut payload: &[u8]) -> Result<String, String> {
        const NONE: &str = "the bytes name none of its messages";
        let path = take_path(&mut payload).ok_or(NONE)?;
        let unfit = |error: &dyn std::error::Error| format!("the bytes do not fit it: {error}");
        let mut kinds = Vec::from_iter(
            [Counted::Written, Counted::NoEntries, Counted::All]
                .into_iter()
                .filter_map(|it| Some((self.find(&path, it)?, it))),
        );
        kinds.dedup_by(|a, b| a.0 == b.0);
        let readings = kinds
            .into_iter()
            .map(|(kind, counted)| (DynamicMessage::decode(kind, payload), counted));
        let (fitting, others): (Vec<_>, Vec<_>) = readings
            .partition(|(it, _)| it.as_ref().is_ok_and(|it| it.unknown_fields().next().is_none()));
        if let [(Ok(one), _), (Ok(other), Counted::NoEntries), ..] = &fitting[..] {
            let [one, other] = [one, other].map(|it| it.descriptor().full_name().to_owned());
            return Err(format!(
                "the bytes may be {one} or {other}, because serializers count the map before those differently"
            ));
        }
        let (message, _) = fitting.into_iter().chain(others).next().ok_or(NONE)?;
        let message = message.map_err(|error| unfit(&error))?;
        text(&message).or_else(|error| {
            // An `Any` may hold a type of another schema.
            let kind = self.closed.get_message_by_name(message.descriptor().full_name());
            let closed = kind.and_then(|kind| DynamicMessage::decode(kind, payload).ok());
            closed.and_then(|it| text(&it).ok()).ok_or_else(|| unfit(&error))
        })
    }

    fn find(&self, path: &[usize], counted: Counted) -> Option<MessageDescriptor> {
        let is_counted = |it: &MessageDescriptor| match counted {
            Counted::Written => !self.schema.implied.contains(it.full_name()),
            Counted::NoEntries => !it.is_map_entry(),
            Counted::All => true,
        };
        let mut kind = self.schema.file.messages().nth(path.first().copied().unwrap_or(0))?;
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
