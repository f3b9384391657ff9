//! Apache Avro, as Confluent's registry understands it through Apache's Java library.
//!
//! | module | holds |
//! |---|---|
//! | `schema` | the model of a schema with its references |
//! | `parse`, `print` | from text to the model, and back |
//! | `compatibility` | the rules of schema resolution |
//! | `decode`, `encode` | records as JSON |
//! | `scalar` | the binary form of values that hold no others |

use crate::{Bundle, Encoder, Incompatibility, Printed};

mod compatibility;
mod decode;
mod encode;
mod parse;
mod print;
mod scalar;
mod schema;
#[cfg(test)]
mod tests;

pub(crate) use decode::decoder;
use parse::{Strictness, parse};
use print::Style;

pub(crate) fn print(bundle: &Bundle) -> Result<Printed, String> {
    let schema = parse(bundle, Strictness::New)?;
    Ok(Printed {
        canonical: print::text(&schema, Style::Canonical)?,
        normalized: print::text(&schema, Style::Normalized)?,
    })
}

pub(crate) fn incompatibilities(
    reader: &Bundle,
    writer: &Bundle,
) -> Result<Vec<Incompatibility>, String> {
    let stored = |bundle, role| {
        parse(bundle, Strictness::Stored).map_err(|error| format!("the {role}'s schema: {error}"))
    };
    compatibility::check(&stored(reader, "reader")?, &stored(writer, "writer")?)
}

pub(crate) fn encoder(bundle: &Bundle) -> Result<Encoder, String> {
    let schema = parse(bundle, Strictness::Stored)?;
    Ok(Box::new(move |text| encode::encode(&schema, text)))
}
