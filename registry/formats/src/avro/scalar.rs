//! The binary form of the values that hold no others, with their logical types.

use apache_avro::{BigDecimal, Uuid};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use prost_reflect::prost::encoding::encode_varint;

use super::schema::{Kind, Type};
use crate::ordered::Json;

/// Most digits of a number, and its largest exponent. Arithmetic on a longer one takes long.
const DIGITS_MAX: u32 = 10_000;

/// The two ways in which JSON stands for a value.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Notation {
    /// As the decoder prints it.
    Plain,
    /// As a field's default has it: each character is a byte, and logical types do not count.
    Default,
}

/// Whether the decoder prints a value as it was given. The better fit is the lesser.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fit {
    Exact,
    /// It means the same, as `1.0` does for `1`.
    Converted,
}

impl Fit {
    fn exact_if(is_exact: bool) -> Fit {
        if is_exact { Fit::Exact } else { Fit::Converted }
    }
}

pub(super) fn put_long(out: &mut Vec<u8>, value: i64) {
    encode_varint(((value << 1) ^ (value >> 63)).cast_unsigned(), out);
}

pub(super) fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_long(out, bytes.len() as i64);
    out.extend(bytes);
}

/// Appends a value. An error says what was expected instead.
pub(super) fn put(
    out: &mut Vec<u8>,
    this: &Type,
    value: &Json,
    notation: Notation,
) -> Result<Fit, String> {
    match &this.kind {
        Kind::Primitive("null") if value.is_null() => {}
        Kind::Primitive("boolean") => {
            out.push(value.literal::<bool>().ok_or("true or false")?.into());
        }
        Kind::Primitive("int") => {
            put_long(out, value.literal::<i32>().ok_or("a whole number of 32 bits")?.into());
        }
        Kind::Primitive("long") => {
            put_long(out, value.literal().ok_or("a whole number of 64 bits")?)
        }
        Kind::Primitive(keyword @ ("float" | "double")) => {
            return put_float(out, keyword, value, notation)
                .ok_or_else(|| format!("a number within the range and precision of a {keyword}"));
        }
        Kind::Enum { symbols, .. } => {
            let at = value.as_str().and_then(|it| symbols.get_index_of(it));
            put_long(out, at.ok_or_else(|| format!("a symbol of {}", this.label()))? as i64);
        }
        Kind::Primitive("string" | "bytes") => {
            let (bytes, fit) = content(this, value, notation)?;
            put_bytes(out, &bytes);
            return Ok(fit);
        }
        Kind::Fixed(size) => {
            let (bytes, fit) = content(this, value, notation)?;
            if bytes.len() != *size {
                return Err(format!("a value of {size} bytes"));
            }
            out.extend(bytes);
            return Ok(fit);
        }
        _ => return Err(this.keyword().into()),
    }
    Ok(Fit::Exact)
}

/// The bytes of a string, of bytes or of a fixed.
fn content(this: &Type, value: &Json, notation: Notation) -> Result<(Vec<u8>, Fit), String> {
    let is_string = this.keyword() == "string";
    let text = value.as_str();
    let bytes = match this.logical_type().filter(|_| notation == Notation::Plain) {
        Some("decimal" | "big-decimal") => return decimal(this, value),
        Some("duration") => duration(value).ok_or("an object of months, days and milliseconds")?,
        Some("uuid") => {
            let uuid = text.and_then(|it| Uuid::try_parse(it).ok()).ok_or("a UUID")?;
            let printed = uuid.to_string();
            let bytes = if is_string { printed.as_bytes() } else { uuid.as_bytes() };
            return Ok((bytes.into(), Fit::exact_if(text == Some(&printed))));
        }
        _ if is_string => text.ok_or("a string")?.into(),
        _ if notation == Notation::Default => {
            let bytes = text.and_then(|it| it.chars().map(|it| u8::try_from(it).ok()).collect());
            bytes.ok_or("a string of the characters up to U+00FF")?
        }
        _ => text.and_then(|it| BASE64_STANDARD.decode(it).ok()).ok_or("bytes in Base64")?,
    };
    Ok((bytes, Fit::Exact))
}

fn duration(value: &Json) -> Option<Vec<u8>> {
    let part = |key| Some(value.entry(key)?.literal::<u32>()?.to_le_bytes());
    let bytes = [part("months")?, part("days")?, part("milliseconds")?].concat();
    matches!(value, Json::Object(entries) if entries.len() == 3).then_some(bytes)
}

fn exact_number(text: &str) -> Option<BigDecimal> {
    let exponent = text.split_once(['e', 'E']).map_or(Some(0), |it| it.1.parse::<i32>().ok())?;
    let is_short = text.len() <= DIGITS_MAX as usize && exponent.unsigned_abs() <= DIGITS_MAX;
    if is_short && !text.contains('_') { text.parse().ok() } else { None }
}

/// A decimal may be a string or a number. It is never rounded.
fn decimal(this: &Type, value: &Json) -> Result<(Vec<u8>, Fit), String> {
    let text = value.as_str().map(String::from).or_else(|| value.literal());
    let mut number = text.as_deref().and_then(exact_number).ok_or("a decimal number")?;
    let mut bytes = Vec::new();
    if let (Some("decimal"), Some((precision, scale))) = (this.logical_type(), this.decimal()) {
        let scaled = (scale <= DIGITS_MAX).then(|| number.with_scale(scale.into()));
        number = scaled.filter(|it| *it == number && it.digits() <= precision.into()).ok_or_else(
            || format!("a decimal of at most {precision} digits, {scale} of them behind the point"),
        )?;
        let unscaled = number.as_bigint_and_exponent().0.to_signed_bytes_be();
        if let Kind::Fixed(size) = this.kind {
            let sign = if unscaled[0] < 0x80 { 0 } else { 0xff };
            bytes.resize(size.saturating_sub(unscaled.len()), sign);
        }
        bytes.extend(unscaled);
    } else {
        let (unscaled, scale) = number.as_bigint_and_exponent();
        put_bytes(&mut bytes, &unscaled.to_signed_bytes_be());
        put_long(&mut bytes, scale);
    }
    Ok((bytes, Fit::exact_if(value.as_str() == Some(&number.to_plain_string()))))
}

/// A number loses no precision if the nearest float has all its digits. Only a default may be rounded further.
fn put_float(out: &mut Vec<u8>, keyword: &str, value: &Json, notation: Notation) -> Option<Fit> {
    let special = value
        .as_str()
        .filter(|it| matches!(*it, "NaN" | "inf" | "-inf" | "Infinity" | "-Infinity"));
    let text = special.map(String::from).or_else(|| value.literal())?;
    let (nearest, printed) = if keyword == "float" {
        let single = text.parse::<f32>().ok()?;
        out.extend(single.to_le_bytes());
        (single.into(), format!("{single:?}"))
    } else {
        let double = text.parse::<f64>().ok()?;
        out.extend(double.to_le_bytes());
        (double, format!("{double:?}"))
    };
    if printed == text || notation == Notation::Default {
        return Some(Fit::Exact);
    }
    if special.is_some() {
        return Some(Fit::Converted);
    }
    let given = exact_number(&text)?;
    let places = given.normalized().digits() as usize - 1;
    let forms = [printed, format!("{nearest:.places$e}")];
    forms.iter().any(|it| exact_number(it).as_ref() == Some(&given)).then_some(Fit::Converted)
}
