//! The names and dates of an X.509 certificate (RFC 5280 §4.1).

use crate::der::{
    BITS, BOOLEAN, Der, EXPLICIT_0, EXPLICIT_3, INTEGER, MALFORMED, OCTETS, SEQUENCE, SET,
};

/// The parts of a certificate that people read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate {
    /// Its owner, as Java's `X500Principal.getName()` writes it (RFC 2253).
    pub subject: String,
    /// Its signer, in the same form.
    pub issuer: String,
    /// The start of its validity, in seconds since 1970.
    pub not_before: i64,
    /// The end of its validity, in seconds since 1970.
    pub not_after: i64,
    /// Whether it has version 1, which rustls accepts only from an authority.
    pub(crate) is_v1: bool,
    /// Whether it may sign certificates: its extensions say so, or it is a root of version 1.
    pub is_authority: bool,
}

impl Certificate {
    pub(crate) fn parse(der: &[u8]) -> Result<Certificate, &'static str> {
        let mut fields = Der(der).take(SEQUENCE)?.take(SEQUENCE)?;
        let is_v1 = fields.take(EXPLICIT_0).is_err();
        fields.take(INTEGER)?;
        fields.take(SEQUENCE)?;
        let issuer = name(fields.take(SEQUENCE)?)?;
        let mut validity = fields.take(SEQUENCE)?;
        let (not_before, not_after) = (time(&mut validity)?, time(&mut validity)?);
        let subject = name(fields.take(SEQUENCE)?)?;
        let is_authority = (is_v1 && issuer == subject) || may_sign(fields).unwrap_or(false);
        Ok(Certificate { subject, issuer, not_before, not_after, is_v1, is_authority })
    }

    /// Whether `seconds` since 1970 lie within its validity.
    pub fn is_valid_at(&self, seconds: i64) -> bool {
        (self.not_before..=self.not_after).contains(&seconds)
    }
}

/// Whether the extensions among `fields` have `CA:TRUE`, and no key usage without `keyCertSign`.
fn may_sign(mut fields: Der<'_>) -> Result<bool, &'static str> {
    const BASIC_CONSTRAINTS: &str = "2.5.29.19";
    const KEY_USAGE: &str = "2.5.29.15";
    const KEY_CERT_SIGN: u8 = 0x04;
    let mut extensions = loop {
        if let (EXPLICIT_3, extensions) = fields.any()? {
            break extensions;
        }
    };
    let mut is_ca = false;
    for mut extension in extensions.take(SEQUENCE)?.all(SEQUENCE)? {
        let (oid, _critical) = (extension.oid()?, extension.take(BOOLEAN));
        let mut value = extension.take(OCTETS)?;
        if oid == BASIC_CONSTRAINTS {
            is_ca = value.take(SEQUENCE)?.take(BOOLEAN).is_ok_and(|Der(ca)| ca != [0]);
        } else if oid == KEY_USAGE
            && value.take(BITS)?.0.get(1).is_none_or(|usage| usage & KEY_CERT_SIGN == 0)
        {
            return Ok(false);
        }
    }
    Ok(is_ca)
}

fn time(der: &mut Der<'_>) -> Result<i64, &'static str> {
    const UTC_TIME: u8 = 0x17;
    let (tag, Der(text)) = der.any()?;
    let century = match (tag, text.first()) {
        (UTC_TIME, Some(b'5'..)) => "19",
        (UTC_TIME, _) => "20",
        _ => "",
    };
    let text = format!("{century}{}", String::from_utf8_lossy(text));
    let time = chrono::NaiveDateTime::parse_from_str(&text, "%Y%m%d%H%M%SZ");
    Ok(time.map_err(|_| MALFORMED)?.and_utc().timestamp())
}

fn name(der: Der<'_>) -> Result<String, &'static str> {
    let mut parts = Vec::new();
    for set in der.all(SET)?.into_iter().rev() {
        let attributes: Result<Vec<_>, _> = set.all(SEQUENCE)?.into_iter().map(attribute).collect();
        parts.push(attributes?.join("+"));
    }
    Ok(parts.join(","))
}

fn attribute(mut der: Der<'_>) -> Result<String, &'static str> {
    let oid = der.oid()?;
    let hex: String = der.0.iter().map(|byte| format!("{byte:02x}")).collect();
    let keyword = match oid.as_str() {
        "2.5.4.3" => "CN",
        "2.5.4.6" => "C",
        "2.5.4.7" => "L",
        "2.5.4.8" => "ST",
        "2.5.4.9" => "STREET",
        "2.5.4.10" => "O",
        "2.5.4.11" => "OU",
        "0.9.2342.19200300.100.1.1" => "UID",
        "0.9.2342.19200300.100.1.25" => "DC",
        _ => return Ok(format!("{oid}=#{hex}")),
    };
    let (tag, Der(bytes)) = der.any()?;
    let text = match (tag, bytes.as_chunks()) {
        // UTF8String, PrintableString, IA5String, GeneralString; TeletexString; BMPString.
        (0x0c | 0x13 | 0x16 | 0x1b, _) => String::from_utf8(bytes.to_vec()).ok(),
        (0x14, _) => Some(bytes.iter().copied().map(char::from).collect()),
        (0x1e, (pairs, [])) => {
            let units = pairs.iter().copied().map(u16::from_be_bytes);
            char::decode_utf16(units).map(Result::ok).collect()
        }
        _ => None,
    };
    let Some(text) = text else { return Ok(format!("{keyword}=#{hex}")) };
    let blank = [' ', '\r'];
    let inner =
        text.len() - text.trim_start_matches(blank).len()..text.trim_end_matches(blank).len();
    let mut written = format!("{keyword}=");
    for (at, c) in text.char_indices() {
        match c {
            '\0' => written.push_str("\\00"),
            _ if ",=+<>#;\"\\".contains(c) || !inner.contains(&at) => written.extend(['\\', c]),
            _ => written.push(c),
        }
    }
    Ok(written)
}
