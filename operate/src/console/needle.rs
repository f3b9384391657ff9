//! The text that a visitor searches for. It matches a field as it is stored, and as a page shows it. Pure.

/// A wanted text, with its other readings.
pub(super) struct Needle<'a> {
    text: &'a str,
    /// The bytes that it spells in hex.
    hex: Option<Vec<u8>>,
    /// Its [`compact`] forms as a part of JSON, which may begin outside or inside a string.
    json: [String; 2],
}

impl<'a> Needle<'a> {
    pub(super) fn new(text: &'a str) -> Needle<'a> {
        let hex = super::payload::parse_hex(text).filter(|bytes| !bytes.is_empty());
        Needle { text, hex, json: [false, true].map(|in_string| compact(text, in_string)) }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.text.is_empty()
    }

    /// Whether it is the whole field. A string in JSON needs no quotes.
    pub(super) fn is(&self, field: &[u8], format: &str) -> bool {
        let is_json =
            |json: String| json == self.json[0] || json == format!("\"{}\"", self.json[1]);
        field == self.text.as_bytes()
            || self.hex_in(field, format).is_some_and(|bytes| bytes == field)
            || compact_field(field).is_some_and(is_json)
    }

    /// Whether it is a part of the field.
    pub(super) fn is_in(&self, field: &[u8], format: &str) -> bool {
        let is_in = |json: String| self.json.iter().any(|it| !it.is_empty() && json.contains(it));
        // In place: a lossy copy of hostile bytes is three times as large.
        field.utf8_chunks().any(|chunk| chunk.valid().contains(self.text))
            || self
                .hex_in(field, format)
                .is_some_and(|it| field.windows(it.len()).any(|part| part == it))
            || compact_field(field).is_some_and(is_in)
    }

    /// Its bytes, if the page shows this field in hex. Otherwise `41` would find each `A`.
    fn hex_in(&self, field: &[u8], format: &str) -> Option<&[u8]> {
        self.hex.as_deref().filter(|_| super::payload::format(field, format) == "hex")
    }
}

/// The [`compact`] form of a field that looks like JSON.
fn compact_field(field: &[u8]) -> Option<String> {
    let is_json = matches!(field.trim_ascii_start().first(), Some(b'{' | b'[' | b'"'));
    Some(compact(str::from_utf8(field).ok().filter(|_| is_json)?, false))
}

/// A part of JSON without white space outside of strings, and with `\uXXXX` and `\/` as the characters that they stand for.
fn compact(mut json: &str, mut in_string: bool) -> String {
    let mut out = String::with_capacity(json.len());
    while let Some(c) = json.chars().next() {
        let mut units = Vec::new();
        while let Some(digits) = json.strip_prefix("\\u").and_then(|rest| rest.get(..4))
            && let Ok(unit) = u16::from_str_radix(digits, 16)
        {
            units.push(unit);
            json = &json[6..];
        }
        if !units.is_empty() {
            out.extend(
                char::decode_utf16(units).map(|it| it.unwrap_or(char::REPLACEMENT_CHARACTER)),
            );
            continue;
        }
        let len = match json.as_bytes() {
            [b'\\', b'/', ..] => {
                json = &json[1..];
                1
            }
            [b'\\', b'\\' | b'"', ..] => 2,
            _ => c.len_utf8(),
        };
        in_string ^= c == '"';
        if in_string || !c.is_whitespace() {
            out.push_str(&json[..len]);
        }
        json = &json[len..];
    }
    out
}

#[test]
fn a_text_is_found_as_it_is_stored_and_as_it_is_shown() {
    let stored = br#"{"name":"M\u00fcller \ud83d\ude00","url":"a\/b","q":"\"x\\", "n":[1,2]}"#;
    let is_in = |text, field: &[u8]| Needle::new(text).is_in(field, "");
    for text in [
        "Müller 😀",
        r#""name": "Müller"#,
        r#"ller 😀",   "url": "a/b""#,
        r#""n": [ 1, 2 ]"#,
        "u00fc",
    ] {
        assert!(is_in(text, stored), "{text}");
    }
    assert!(is_in(r"M\u00fcller", r#"{"a":"Müller"}"#.as_bytes()) && is_in("00 ff", b"a\0\xff"));
    assert!(!is_in("Muller", stored) && !is_in("41", b"A") && !is_in("\t", stored));
    let is = |text, field: &[u8]| Needle::new(text).is(field, "");
    assert!(is("00 00 00 2a ", &42u32.to_be_bytes()) && is("a b", br#""a b""#) && is("{ }", b"{}"));
    assert!(!is("00 2a", &42u32.to_be_bytes()) && !is("a", b"ab"));
}
