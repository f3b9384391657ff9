//! PKCS12 stores (RFC 7292): finds their keys and certificates.

use cms::encrypted_data::EncryptedData;
use der::asn1::{AnyRef, ObjectIdentifier as Oid, OctetStringRef};
use der::{Decode, SliceReader};
use pkcs12::authenticated_safe::AuthenticatedSafe;
use pkcs12::cert_type::CertBag;
use pkcs12::pfx::Pfx;
use pkcs12::safe_bag::SafeContents;

use super::{Store, damaged, pbe};

/// The type of content that is not encrypted.
const DATA: Oid = Oid::new_unwrap("1.2.840.113549.1.7.1");
/// The attributes that make a certificate an entry: the id of its key, and Java's mark of trust.
const OF_ENTRIES: [Oid; 2] =
    [Oid::new_unwrap("1.2.840.113549.1.9.21"), Oid::new_unwrap("2.16.840.1.113894.746875.1.1")];

pub(super) fn read(bytes: &[u8], password: Option<&str>) -> Result<Store, String> {
    // Bytes behind the store do no harm.
    let pfx = SliceReader::new(bytes)
        .and_then(|mut reader| Pfx::decode(&mut reader))
        .map_err(|why| format!("it is neither PEM, nor JKS, nor PKCS12 in DER ({why})"))?;
    let safes =
        pfx.auth_safe.content.decode_as::<OctetStringRef<'_>>().map_err(damaged)?.as_bytes();
    if let (Some(mac), Some(password)) = (&pfx.mac_data, password) {
        pbe::verify(mac, safes, password)?;
    }
    let mut store = Store::default();
    for safe in AuthenticatedSafe::from_der(safes).map_err(damaged)? {
        if safe.content_type == DATA {
            read_bags(&mut store, safe.content.value()).map_err(damaged)?;
            continue;
        }
        let encrypted =
            safe.content.decode_as::<EncryptedData>().map_err(damaged)?.enc_content_info;
        if let Some(sealed) = encrypted.encrypted_content {
            let password = password.unwrap_or("");
            let bags = pbe::decrypt(&encrypted.content_enc_alg, sealed.as_bytes(), password)?;
            read_bags(&mut store, &bags).map_err(damaged)?;
        }
    }
    Ok(store)
}

fn read_bags(store: &mut Store, bags: &[u8]) -> der::Result<()> {
    for bag in SafeContents::from_der(bags)? {
        let value = AnyRef::from_der(&bag.bag_value)?.value();
        match bag.bag_id {
            pkcs12::PKCS_12_KEY_BAG_OID => store.keys.push((value.to_vec().into(), false)),
            pkcs12::PKCS_12_PKCS8_KEY_BAG_OID => store.keys.push((value.to_vec().into(), true)),
            pkcs12::PKCS_12_CERT_BAG_OID => {
                let der = CertBag::from_der(value)?.cert_value.as_bytes().to_vec();
                let mut attributes = bag.bag_attributes.iter().flat_map(|all| all.iter());
                let is_entry = attributes.any(|attribute| OF_ENTRIES.contains(&attribute.oid));
                store.certificates.push((der.into(), is_entry));
            }
            _ => {}
        }
    }
    Ok(())
}
