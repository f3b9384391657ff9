//! Regular expressions in RE2's dialect, which Kafka takes from clients.
//!
//! The dialect of `regex-syntax` differs: its `\w`, `\d`, `\s` and `\b` follow Unicode, its classes nest and have
//! operators, and it has no `\Q…\E`, no octal escapes, and no literal `{`. So an expression is translated first.

use regex_automata::meta::Regex;
use regex_syntax::hir::{
    Capture, Class, ClassBytes, ClassBytesRange, ClassUnicode, Hir, HirKind, Look, Repetition,
};

/// Compiles an expression that has to match whole names, into at most so many bytes.
pub(crate) fn compile(text: &str, bytes_max: usize) -> Result<Regex, String> {
    let parsed = regex_syntax::parse(&translate(text)).map_err(|error| match error {
        // Without the expression, which is no longer the client's.
        regex_syntax::Error::Parse(error) => error.kind().to_string(),
        regex_syntax::Error::Translate(error) => error.kind().to_string(),
        other => other.to_string(),
    })?;
    let whole = Hir::concat(vec![Hir::look(Look::Start), shrink(parsed), Hir::look(Look::End)]);
    let config = Regex::config().nfa_size_limit(Some(bytes_max)).hybrid_cache_capacity(bytes_max);
    Regex::builder().configure(config).build_from_hir(&whole).map_err(|error| {
        match error.size_limit() {
            Some(limit) => format!("it needs more than {limit} bytes when it is compiled"),
            None => error.to_string(),
        }
    })
}

/// One character or class, in the dialect of `regex-syntax`.
struct Item {
    text: String,
    /// It is one character, so a range may begin with it.
    is_single: bool,
}

impl Item {
    fn literal(char: char) -> Item {
        Item { text: regex_syntax::escape(&char.to_string()), is_single: true }
    }

    fn class(text: impl Into<String>) -> Item {
        Item { text: text.into(), is_single: false }
    }
}

/// Text that is invalid in RE2 passes unchanged where it can, so that the parser reports it.
fn translate(mut rest: &str) -> String {
    let mut out = String::new();
    while let Some(char) = next(&mut rest) {
        match char {
            '\\' if skip(&mut rest, "Q") => {
                let quoted;
                (quoted, rest) = rest.split_once(r"\E").unwrap_or((rest, ""));
                out += &regex_syntax::escape(quoted);
            }
            '\\' if skip(&mut rest, "b") => out += r"(?-u:\b)",
            '\\' if skip(&mut rest, "B") => out += r"(?-u:\B)",
            '\\' => out += &escape(&mut rest).text,
            '[' => class(&mut rest, &mut out),
            '{' if !is_repetition(rest) => out += r"\{",
            char => out.push(char),
        }
    }
    out
}

fn next(rest: &mut &str) -> Option<char> {
    let char = rest.chars().next()?;
    *rest = &rest[char.len_utf8()..];
    Some(char)
}

fn skip(rest: &mut &str, prefix: &str) -> bool {
    rest.strip_prefix(prefix).map(|behind| *rest = behind).is_some()
}

/// Whether the text behind a `{` is `n}`, `n,}` or `n,m}`.
fn is_repetition(rest: &str) -> bool {
    let is_digit = |char: char| char.is_ascii_digit();
    let behind = rest.trim_start_matches(is_digit);
    let end = behind.strip_prefix(',').map_or(behind, |max| max.trim_start_matches(is_digit));
    behind.len() < rest.len() && end.starts_with('}')
}

/// The argument of an escape: `{…}`, or so many characters.
fn argument<'t>(rest: &mut &'t str, chars: usize) -> &'t str {
    let len = match rest.starts_with('{') {
        true => rest.find('}').map(|end| end + 1),
        false => rest.char_indices().nth(chars).map(|(at, _)| at),
    };
    let argument;
    (argument, *rest) = rest.split_at(len.unwrap_or(rest.len()));
    argument
}

/// Translates what follows a backslash.
fn escape(rest: &mut &str) -> Item {
    let octal = rest.bytes().take(3).take_while(|byte| (b'0'..=b'7').contains(byte)).count();
    // One digit but 0 would be a backreference.
    if octal > 1 || rest.starts_with('0') {
        let code = u32::from_str_radix(argument(rest, octal), 8).expect("they are octal digits");
        return Item { text: format!(r"\x{{{code:x}}}"), is_single: true };
    }
    match next(rest) {
        None => Item::class(r"\"),
        Some('d') => Item::class("[0-9]"),
        Some('D') => Item::class("[^0-9]"),
        Some('s') => Item::class(r"[\t\n\f\r\x20]"),
        Some('S') => Item::class(r"[^\t\n\f\r\x20]"),
        Some('w') => Item::class("[0-9A-Za-z_]"),
        Some('W') => Item::class("[^0-9A-Za-z_]"),
        Some(sign @ ('p' | 'P')) => {
            let name = argument(rest, 1);
            Item::class(match name.strip_prefix("{^") {
                Some(name) if sign == 'p' => format!(r"\P{{{name}"),
                Some(name) => format!(r"\p{{{name}"),
                None => format!(r"\{sign}{name}"),
            })
        }
        Some('x') => Item { text: format!(r"\x{}", argument(rest, 2)), is_single: true },
        Some(sign) if sign.is_ascii_alphanumeric() => {
            Item { text: format!(r"\{sign}"), is_single: true }
        }
        Some(sign) => Item::literal(sign),
    }
}

/// Translates what follows a `[`.
fn class(rest: &mut &str, out: &mut String) {
    *out += if skip(rest, "^") { "[^" } else { "[" };
    let mut is_first = true;
    while std::mem::take(&mut is_first) || !skip(rest, "]") {
        let Some(item) = class_item(rest) else { return };
        *out += &item.text;
        if item.is_single && !rest.starts_with("-]") && skip(rest, "-") {
            out.push('-');
            out.extend(class_item(rest).map(|end| end.text));
        }
    }
    out.push(']');
}

fn class_item(rest: &mut &str) -> Option<Item> {
    let posix = rest.strip_prefix("[:").and_then(|it| it.split_once(":]"));
    let is_name = |name: &str| name.bytes().all(|it| it == b'^' || it.is_ascii_lowercase());
    if let Some((name, behind)) = posix.filter(|(name, _)| is_name(name)) {
        *rest = behind;
        return Some(Item::class(format!("[:{name}:]")));
    }
    Some(match next(rest)? {
        '\\' => escape(rest),
        char => Item::literal(char),
    })
}

/// Rewrites `.` and negated classes to take a tenth of the memory. The parser has bounded the depth.
fn shrink(hir: Hir) -> Hir {
    let boxed = |sub: Box<Hir>| Box::new(shrink(*sub));
    match hir.into_kind() {
        HirKind::Class(Class::Unicode(class)) => shrink_class(class),
        HirKind::Class(class) => Hir::class(class),
        HirKind::Empty => Hir::empty(),
        HirKind::Literal(literal) => Hir::literal(literal.0),
        HirKind::Look(look) => Hir::look(look),
        HirKind::Repetition(it) => Hir::repetition(Repetition { sub: boxed(it.sub), ..it }),
        HirKind::Capture(it) => Hir::capture(Capture { sub: boxed(it.sub), ..it }),
        HirKind::Concat(all) => Hir::concat(all.into_iter().map(shrink).collect()),
        HirKind::Alternation(all) => Hir::alternation(all.into_iter().map(shrink).collect()),
    }
}

/// Names are valid UTF-8. So in them, any character beyond ASCII is a leading byte and its continuation bytes.
fn shrink_class(class: ClassUnicode) -> Hir {
    let last = class.ranges().last();
    if !last.is_some_and(|it| it.start() <= '\u{80}' && it.end() == char::MAX) {
        return Hir::class(Class::Unicode(class));
    }
    let bytes = |ranges: Vec<ClassBytesRange>| Hir::class(Class::Bytes(ClassBytes::new(ranges)));
    let ascii = class.iter().filter(|it| it.start().is_ascii());
    let ascii = ascii.map(|it| ClassBytesRange::new(it.start() as u8, it.end().min('\x7f') as u8));
    let first = bytes(ascii.chain([ClassBytesRange::new(0xc0, 0xff)]).collect());
    let sub = Box::new(bytes(vec![ClassBytesRange::new(0x80, 0xbf)]));
    Hir::concat(vec![first, Hir::repetition(Repetition { min: 0, max: None, greedy: true, sub })])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::group::consumer::patterns::COMPILED_BYTES_MAX;

    #[test]
    fn expressions_mean_what_they_do_in_re2() {
        for (text, matched, unmatched) in [
            (r"\w+\.\w+\.\w+", "a.b_.C9", "a.b.é"),
            (r"t-\w{8}-\w{4}-\w{4}-\w{4}-\w{12}", "t-01234567-89ab-cdef-0123-456789abcdef", "t-0"),
            (r"\d\s\D\S\W", "1 ٣\u{b}é", "٣ abc"),
            (r"a\b.", "aé", "ab"),
            (r"o.{1,249}", "o€", "o"),
            (r".{2}", "é€", "€"),
            (r"[^a]{3}", "é\n😀", "éa😀"),
            (r"(?s).", "\n", ""),
            (r"\Qa.\E.*\Q(", "a.b(", "ab("),
            (r"[\w-.]+", "a-.", ","),
            (r"[+-.]+", "+,-.", "/"),
            (r"[]a-]+", "]-a", "b"),
            (r"[^]]", "a", "]"),
            (r"[[a]+", "[a", "]"),
            (r"[a&&b~~]+", "a&b~", "c"),
            (r"[[:digit:][:^alpha:]]+", "1-", "a"),
            (r"[^\W\d]", "a", "1"),
            (r"a{,2}{x}{", "a{,2}{x}{", "aa"),
            (r"a{2,}}", "aaa}", "a}"),
            (r"\101\0\x42\x{43}[\x44-\106]", "A\0BCE", "A0BCE"),
            (r"\<\_\>", "<_>", "_"),
            (r"\pL\p{^Greek}\P{^Greek}", "éaα", "ééé"),
            (r"(?i)(?P<n>ab)|c", "AB", "abc"),
        ] {
            let regex = compile(text, COMPILED_BYTES_MAX).expect(text);
            assert_eq!(
                [regex.is_match(matched), regex.is_match(unmatched)],
                [true, false],
                "{text}"
            );
        }
    }

    #[test]
    fn invalid_expressions_are_refused() {
        for text in [r"\", "[]", "[a-", "[z-a]", r"[a-\d]", r"(a)\1", r"\p", r"\x{", r"\q", "{2}"] {
            assert!(compile(text, COMPILED_BYTES_MAX).is_err(), "{text}");
        }
    }

    #[test]
    fn shrinking_changes_no_match() {
        use engine::env::sim::{Random, Stream};
        let random = Random::new(1, Stream::Workload, 0);
        let some = |parts: &[&str], count| {
            let picked = (0..count).map(|_| parts[random.below(parts.len() as u64) as usize]);
            String::from_iter(picked)
        };
        let parts = [".", ".?", ".*", "[^a]", r"\W", "a", "é", "[^é]", "|", "(.a)+", r"\b", r"\B"];
        for _ in 0..300 {
            let text = some(&parts, 1 + random.below(4));
            let plain = Regex::new(&format!(r"\A(?:{})\z", translate(&text))).unwrap();
            let shrunk = compile(&text, COMPILED_BYTES_MAX).unwrap();
            for _ in 0..30 {
                let name = some(&["a", "b", "é", "€", "😀", "\n"], random.below(4));
                assert_eq!(shrunk.is_match(&name), plain.is_match(&name), "{text} on {name:?}");
            }
        }
    }
}
