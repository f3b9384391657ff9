//! A reader of DER (X.690), for key stores and for the names in certificates. It verifies no signature:
//! rustls does that.

pub const BOOLEAN: u8 = 0x01;
pub const INTEGER: u8 = 0x02;
pub const BITS: u8 = 0x03;
pub const OCTETS: u8 = 0x04;
pub const SEQUENCE: u8 = 0x30;
pub const SET: u8 = 0x31;
pub const IMPLICIT_0: u8 = 0x80;
pub const EXPLICIT_0: u8 = 0xa0;
pub const EXPLICIT_3: u8 = 0xa3;
const OID: u8 = 0x06;

pub const MALFORMED: &str = "it is damaged, or not in DER";
type Result<T> = std::result::Result<T, &'static str>;

/// The elements that are still to be read.
#[derive(Clone, Copy)]
pub struct Der<'a>(pub &'a [u8]);

impl<'a> Der<'a> {
    /// The next element's tag and content.
    pub fn any(&mut self) -> Result<(u8, Der<'a>)> {
        let (&[tag, first], rest) = self.0.split_first_chunk().ok_or(MALFORMED)?;
        let (len, rest) = match usize::from(first) {
            len @ ..=0x7f => (len, rest),
            long @ 0x81..=0x84 => {
                let (len, rest) = rest.split_at_checked(long - 0x80).ok_or(MALFORMED)?;
                (big_endian(len) as usize, rest)
            }
            _ => return Err(MALFORMED),
        };
        let (content, rest) = rest.split_at_checked(len).ok_or(MALFORMED)?;
        self.0 = rest;
        Ok((tag, Der(content)))
    }

    /// The next element's content. With another tag nothing is consumed.
    pub fn take(&mut self, tag: u8) -> Result<Der<'a>> {
        if self.0.first() == Some(&tag) { Ok(self.any()?.1) } else { Err(MALFORMED) }
    }

    /// The contents of all remaining elements, which must have this tag.
    pub fn all(mut self, tag: u8) -> Result<Vec<Der<'a>>> {
        std::iter::from_fn(|| (!self.0.is_empty()).then(|| self.take(tag))).collect()
    }

    pub fn number(&mut self) -> Result<u32> {
        let bytes = self.take(INTEGER)?.0;
        if bytes.len() <= 4 { Ok(big_endian(bytes)) } else { Err(MALFORMED) }
    }

    /// An object identifier, with dots.
    pub fn oid(&mut self) -> Result<String> {
        let (mut text, mut arc) = (String::new(), 0u128);
        for byte in self.take(OID)?.0 {
            arc = arc.checked_mul(128).ok_or(MALFORMED)? | u128::from(byte & 0x7f);
            if byte & 0x80 == 0 {
                if text.is_empty() {
                    let top = (arc / 40).min(2);
                    (text, arc) = (top.to_string(), arc - top * 40);
                }
                text += &format!(".{}", std::mem::take(&mut arc));
            }
        }
        Ok(text)
    }
}

fn big_endian(bytes: &[u8]) -> u32 {
    bytes.iter().fold(0, |number, byte| number << 8 | u32::from(*byte))
}
