//! The names, dates and key of an X.509 certificate (RFC 5280 §4.1). Nothing here verifies one.
//!
//! Names and extensions stay undecoded until they are needed. `x509_cert::Certificate` would reorder the
//! parts of a name, which changes a principal, and refuse object identifiers that are made from a UUID.

use der::asn1::{AnyRef, BitStringRef, ObjectIdentifier as Oid, OctetStringRef};
use der::{Decode, Encode, Reader, Sequence, SliceReader, Tag, Tagged};
use rustls::pki_types::alg_id;
use x509_cert::spki::{AlgorithmIdentifierRef, SubjectPublicKeyInfoRef};
use x509_cert::time::Validity;

const KEY_USAGE: Oid = Oid::new_unwrap("2.5.29.15");
const SUBJECT_ALT_NAME: Oid = Oid::new_unwrap("2.5.29.17");
const BASIC_CONSTRAINTS: Oid = Oid::new_unwrap("2.5.29.19");
const NAME_CONSTRAINTS: Oid = Oid::new_unwrap("2.5.29.30");
/// The tags of a GeneralName that is a dNSName, and an iPAddress.
const DNS_NAME: u8 = 2;
const IP_ADDRESS: u8 = 7;
/// RSA, in its current and in its older form; ECDSA; DSA.
const SHA1_SIGNATURES: [&str; 4] =
    ["1.2.840.113549.1.1.5", "1.3.14.3.2.29", "1.2.840.10045.4.1", "1.2.840.10040.4.3"];

#[derive(Sequence)]
struct Signed<'a> {
    body: Body<'a>,
    algorithm: AlgorithmIdentifierRef<'a>,
    signature: AnyRef<'a>,
}

/// TBSCertificate.
#[derive(Sequence)]
struct Body<'a> {
    #[asn1(context_specific = "0", optional = "true")]
    version: Option<u8>,
    serial_number: AnyRef<'a>,
    algorithm: AnyRef<'a>,
    issuer: Vec<AnyRef<'a>>,
    validity: Validity,
    subject: Vec<AnyRef<'a>>,
    public_key: SubjectPublicKeyInfoRef<'a>,
    #[asn1(context_specific = "1", tag_mode = "IMPLICIT", optional = "true")]
    issuer_id: Option<BitStringRef<'a>>,
    #[asn1(context_specific = "2", tag_mode = "IMPLICIT", optional = "true")]
    subject_id: Option<BitStringRef<'a>>,
    #[asn1(context_specific = "3", optional = "true")]
    extensions: Option<Vec<Extension<'a>>>,
}

#[derive(Sequence)]
struct Extension<'a> {
    id: AnyRef<'a>,
    critical: Option<bool>,
    value: OctetStringRef<'a>,
}

/// AttributeTypeAndValue.
#[derive(Sequence)]
struct Attribute<'a> {
    kind: Oid,
    value: AnyRef<'a>,
}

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
    /// Whether it may sign certificates: its extensions say so, or it is a root of version 1.
    pub is_authority: bool,
    /// Whether an issuer has signed it with SHA-1. A root's signature on itself does not count.
    pub relies_on_sha1: bool,
    /// Whether it has version 1, which rustls accepts only from an authority.
    pub(crate) is_v1: bool,
    /// Whether its basic constraints say `CA:TRUE`, which rustls accepts only from an issuer.
    pub(crate) is_ca: bool,
    /// Whether its subjectAltName has a DNS name. Without one, the CN names the host.
    pub(crate) has_dns_name: bool,
    /// Whether it constrains names other than DNS names and IP addresses.
    pub(crate) has_opaque_constraint: bool,
    pub(crate) is_p521: bool,
    /// Its SubjectPublicKeyInfo, in DER.
    pub(crate) public_key: Vec<u8>,
}

impl Certificate {
    pub(crate) fn parse(der: &[u8]) -> Result<Certificate, &'static str> {
        Certificate::decode(der).map_err(|_| "it is damaged, or not in DER")
    }

    fn decode(der: &[u8]) -> der::Result<Certificate> {
        const KEY_CERT_SIGN: usize = 5;
        let Signed { body, algorithm, .. } = Signed::from_der(der)?;
        let extension = |id: Oid| {
            let found = body.extensions.iter().flatten().find(|it| it.id.value() == id.as_bytes());
            found.map(|it| it.value.as_bytes())
        };
        let elements = |id| extension(id).map_or(Ok(Vec::new()), Vec::<AnyRef<'_>>::from_der);
        let is_ca = elements(BASIC_CONSTRAINTS).is_ok_and(|fields| {
            fields.first().is_some_and(|ca| ca.tag() == Tag::Boolean && ca.value() != [0])
        });
        let may_sign = extension(KEY_USAGE).is_none_or(|usage| {
            BitStringRef::from_der(usage)
                .is_ok_and(|usage| usage.bits().nth(KEY_CERT_SIGN) == Some(true))
        });
        // Names that cannot be read must not make the CN count.
        let has_dns_name = elements(SUBJECT_ALT_NAME).ok().is_none_or(|names| {
            let mut tags = names.iter().map(Tagged::tag);
            tags.any(|tag| tag.is_context_specific() && tag.number().value() == DNS_NAME)
        });
        let (subject, issuer) = (name(&body.subject)?, name(&body.issuer)?);
        let is_v1 = body.version.unwrap_or(0) == 0;
        let is_sha1 = SHA1_SIGNATURES.contains(&algorithm.oid.to_string().as_str());
        Ok(Certificate {
            is_authority: (is_v1 && issuer == subject) || (is_ca && may_sign),
            relies_on_sha1: is_sha1 && issuer != subject,
            subject,
            issuer,
            not_before: body.validity.not_before.to_unix_duration().as_secs() as i64,
            not_after: body.validity.not_after.to_unix_duration().as_secs() as i64,
            is_v1,
            is_ca,
            has_dns_name,
            has_opaque_constraint: elements(NAME_CONSTRAINTS)
                .and_then(|lists| constrained_tags(&lists))
                .is_ok_and(|tags| tags.iter().any(|tag| ![DNS_NAME, IP_ADDRESS].contains(tag))),
            is_p521: body.public_key.algorithm.to_der()?.ends_with(&alg_id::ECDSA_P521),
            public_key: body.public_key.to_der()?,
        })
    }

    /// Whether `seconds` since 1970 lie within its validity.
    pub fn is_valid_at(&self, seconds: i64) -> bool {
        (self.not_before..=self.not_after).contains(&seconds)
    }
}

/// The kinds of GeneralName in the permitted and excluded subtrees.
fn constrained_tags(lists: &[AnyRef<'_>]) -> der::Result<Vec<u8>> {
    let mut tags = Vec::new();
    for list in lists {
        let mut subtrees = SliceReader::new(list.value())?;
        while !subtrees.is_finished() {
            let subtree: Vec<AnyRef<'_>> = subtrees.decode()?;
            tags.extend(subtree.first().map(|base| base.tag().number().value()));
        }
    }
    Ok(tags)
}

fn name(sets: &[AnyRef<'_>]) -> der::Result<String> {
    let mut parts = Vec::new();
    for set in sets.iter().rev() {
        set.tag().assert_eq(Tag::Set)?;
        let mut reader = SliceReader::new(set.value())?;
        let mut attributes = Vec::new();
        while !reader.is_finished() {
            attributes.push(attribute(reader.decode()?)?);
        }
        parts.push(attributes.join("+"));
    }
    Ok(parts.join(","))
}

fn attribute(Attribute { kind, value }: Attribute<'_>) -> der::Result<String> {
    let oid = kind.to_string();
    let hex: String = value.to_der()?.iter().map(|byte| format!("{byte:02x}")).collect();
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
    let bytes = value.value();
    let text = match (value.tag(), bytes.as_chunks()) {
        (Tag::Utf8String | Tag::PrintableString | Tag::Ia5String, _) => {
            String::from_utf8(bytes.to_vec()).ok()
        }
        (Tag::TeletexString, _) => Some(bytes.iter().copied().map(char::from).collect()),
        (Tag::BmpString, (pairs, [])) => {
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
