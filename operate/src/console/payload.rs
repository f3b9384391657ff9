//! Shows the bytes of a key, a value or a header as JSON, text or hex.

/// Most bytes of one field that a page shows.
pub(super) const SHOWN_BYTES_MAX: usize = 8 << 10;
/// Most bytes in the one line of a closed row.
const LINE_BYTES_MAX: usize = 160;
/// Deeper JSON is not indented further.
const INDENT_LEVELS_MAX: usize = 8;

/// Resolves the wanted format to `json`, `text` or `hex`. Only valid JSON is shown as JSON.
pub(super) fn format(bytes: &[u8], wanted: &str) -> &'static str {
    match wanted {
        "hex" => "hex",
        "text" => "text",
        _ if serde_json::from_slice::<serde::de::IgnoredAny>(bytes).is_ok() => "json",
        _ if str::from_utf8(bytes).is_ok_and(|text| !text.contains(is_unprintable)) => "text",
        _ => "hex",
    }
}

/// The beginning, for one line.
pub(super) fn line(bytes: &[u8], wanted: &str) -> String {
    let format = format(bytes, wanted);
    let start = beginning(bytes, LINE_BYTES_MAX, format);
    let line = if format == "hex" { hex(start) } else { text(start) };
    if start.len() < bytes.len() { line + "…" } else { line }
}

/// Up to [`SHOWN_BYTES_MAX`] in a format that [`format()`] has chosen.
pub(super) fn whole(bytes: &[u8], format: &str) -> String {
    let bytes = beginning(bytes, SHOWN_BYTES_MAX, format);
    let row = |(at, row): (usize, &[u8])| {
        let letters = row.iter().map(|it| if (32..127).contains(it) { *it as char } else { '.' });
        format!("{:04x}  {:48} {}\n", at * 16, hex(row), String::from_iter(letters))
    };
    match format {
        "hex" => bytes.chunks(16).enumerate().map(row).collect(),
        "json" => indented(&text(bytes)),
        _ => text(bytes),
    }
}

/// At most `len` bytes. Text is cut between two characters.
fn beginning<'b>(bytes: &'b [u8], len: usize, format: &str) -> &'b [u8] {
    let splits =
        |end: &usize| format != "hex" && bytes.get(*end).is_some_and(|it| it & 0xc0 == 0x80);
    // A character has at most four bytes.
    let end = (len.saturating_sub(3)..=len).rfind(|end| !splits(end)).unwrap_or(len);
    &bytes[..bytes.len().min(end)]
}

/// Reads two hex digits for each byte, with any white space.
pub(super) fn parse_hex(text: &str) -> Option<Vec<u8>> {
    let compact = String::from_iter(text.split_whitespace());
    let digit = |byte: &u8| Some(char::from(*byte).to_digit(16)? as u8);
    let byte = |pair: &[u8]| Some(digit(&pair[0])? * 16 + digit(pair.get(1)?)?);
    compact.as_bytes().chunks(2).map(byte).collect()
}

/// Control characters, and those that reorder the text around them.
fn is_unprintable(c: char) -> bool {
    c.is_control() && !c.is_ascii_whitespace()
        || matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).replace(is_unprintable, "\u{fffd}")
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x} ")).collect()
}

/// Changes white space only. A parser would round large numbers, sort keys and drop doubled ones.
pub(crate) fn indented(json: &str) -> String {
    let (mut out, mut depth, mut in_string, mut chars) =
        (String::new(), 0usize, false, json.chars());
    let new_line = |depth: usize| format!("\n{}", "  ".repeat(depth.min(INDENT_LEVELS_MAX)));
    while let Some(c) = chars.next() {
        in_string ^= c == '"';
        match c {
            '\\' => out.extend([c].into_iter().chain(chars.next())),
            _ if in_string => out.push(c),
            '{' | '[' | ',' => {
                depth += usize::from(c != ',');
                out += &format!("{c}{}", new_line(depth));
            }
            '}' | ']' => {
                depth = depth.saturating_sub(1);
                out.truncate(out.trim_end().len());
                out.extend((!out.ends_with(['{', '['])).then(|| new_line(depth)));
                out.push(c);
            }
            ':' => out += ": ",
            _ => out.extend((!c.is_whitespace()).then_some(c)),
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_are_shown_faithfully_and_within_bounds() {
        let show = |bytes: &[u8]| whole(bytes, format(bytes, ""));
        assert_eq!(
            show(br#"{"z":123456789012345678901.10, "a\", {":[ ]}"#),
            "{\n  \"z\": 123456789012345678901.10,\n  \"a\\\", {\": []\n}"
        );
        assert_eq!(show(b"{not, json"), "{not, json");
        assert!(show(b"\0A").starts_with("0000  00 41 ") && show(b"\xffA").ends_with(" .A\n"));
        assert_eq!(whole("a\u{202e}".as_bytes(), "text"), "a\u{fffd}");
        let deep = ["[", "]"].map(|it| it.repeat(100_000)).concat();
        assert!(show(deep.as_bytes()).len() <= SHOWN_BYTES_MAX * (2 + 2 * INDENT_LEVELS_MAX));
        assert_eq!(line(deep.as_bytes(), "").chars().count(), LINE_BYTES_MAX + 1);
    }
}
