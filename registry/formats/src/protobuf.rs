//! Protocol Buffers, as `.proto` text or as a `FileDescriptorProto` in Base64. Editions are refused.
//!
//! Both forms become one resolved descriptor, and the stored texts are printed from it. So a text and the descriptor
//! that `protoc` makes of it are the same schema, unless a nested message follows a map.
//!
//! A record names a nested message by its index. A descriptor counts the entry types of maps, and a text counts only
//! the messages that are written in it. All forms of a schema keep the indexes with which it has come: the entry
//! types that a text implies are last in its descriptor, and those before a descriptor's messages are written out.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use prost_reflect::prost::Message as _;

use crate::{Bundle, Printed};
use compile::{BYTE_ORDER_MARK, compile};
use lenient::Purpose;
use names::Names;
use text::Printer;

mod built_in;
mod compatibility;
mod compile;
mod decode;
mod descriptor;
mod encode;
mod lenient;
mod names;
mod normalize;
mod options;
#[cfg(test)]
mod tests;
mod text;

pub(crate) use compatibility::incompatibilities;
pub(crate) use decode::decoder;
pub(crate) use encode::encoder;

pub(crate) fn serialized(bundle: &Bundle) -> Result<String, String> {
    let schema = compile(bundle, Purpose::Print)?;
    let mut file = descriptor::resolve(&schema)?;
    descriptor::put_implied_last(&mut file, schema.file.package_name(), &schema);
    Ok(BASE64_STANDARD.encode(file.encode_to_vec()))
}

pub(crate) fn print(bundle: &Bundle) -> Result<Printed, String> {
    if bundle.text.trim_start_matches(BYTE_ORDER_MARK).trim().is_empty() {
        return Err("it is empty".into());
    }
    let schema = compile(bundle, Purpose::Print)?;
    let names = Names::new(&schema.file);
    let mut file = descriptor::printable(descriptor::resolve(&schema)?, &names)?;
    let canonical = Printer { schema: &schema, names: &names, is_normalized: false }.file(&file)?;
    if schema.serialized.is_some() {
        // The parser checks rules that the compiler does not, and settles the spelling of default values.
        let text = Bundle { text: canonical, ..bundle.clone() };
        return print(&text)
            .map_err(|error| format!("the descriptor is not valid as text: {error}"));
    }
    normalize::sort(&mut file);
    let normalized = Printer { schema: &schema, names: &names, is_normalized: true }.file(&file)?;
    Ok(Printed { canonical, normalized })
}
