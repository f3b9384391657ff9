//! Regular expressions in the dialect of `java.util.regex`, for the rules that map names to users.
//!
//! fancy-regex has Java's look-around, back-references and possessive quantifiers. This file rewrites the
//! escapes and flags that it lacks, or to which it gives another meaning.

use fancy_regex::Regex;

/// Java's classes by their escape or their name in `\p{…}`. Without the flag `U` they are ASCII.
const CLASSES: [(&str, &str, &str); 18] = [
    ("d", "0-9", r"\d"),
    ("w", "0-9A-Za-z_", r"\w"),
    ("s", r"\x20\t-\r", r"\s"),
    ("h", HORIZONTAL_SPACE, HORIZONTAL_SPACE),
    ("v", VERTICAL_SPACE, VERTICAL_SPACE),
    ("Lower", "a-z", r"\p{Lowercase}"),
    ("Upper", "A-Z", r"\p{Uppercase}"),
    ("Alpha", "A-Za-z", r"\p{Alphabetic}"),
    ("Digit", "0-9", r"\d"),
    ("Alnum", "0-9A-Za-z", r"\p{Alphabetic}\d"),
    ("Punct", r"\x21-\x2f\x3a-\x40\x5b-\x60\x7b-\x7e", r"\p{P}"),
    ("Graph", r"\x21-\x7e", r"[^\s\p{Cc}\p{Cn}]"),
    ("Print", r"\x20-\x7e", r"[^\p{Cc}\p{Cn}\p{Zl}\p{Zp}]"),
    ("Blank", r"\x20\t", r"\t\p{Zs}"),
    ("Cntrl", r"\x00-\x1f\x7f", r"\p{Cc}"),
    ("XDigit", "0-9A-Fa-f", r"\d\p{Hex_Digit}"),
    ("Space", r"\x20\t-\r", r"\s"),
    ("ASCII", r"\x00-\x7f", r"\x00-\x7f"),
];
const HORIZONTAL_SPACE: &str = r"\t\p{Zs}\x{180e}";
const VERTICAL_SPACE: &str = r"\n-\r\x{85}\x{2028}\x{2029}";

/// A compiled expression.
#[derive(Debug)]
pub(crate) struct Pattern {
    anywhere: Regex,
    whole: Regex,
}

/// A piece of a replacement.
#[derive(Debug)]
enum Piece {
    Char(char),
    Group(usize),
}

/// A pattern with the text that replaces its matches.
#[derive(Debug)]
pub(crate) struct Substitution {
    pub pattern: Pattern,
    replacement: Vec<Piece>,
}

impl Pattern {
    pub(crate) fn new(java: &str) -> Result<Pattern, String> {
        let compile = |text: &str| Regex::new(text).map_err(|why| format!("`{java}`: {why}"));
        let text = translate(java);
        Ok(Pattern { anywhere: compile(&text)?, whole: compile(&format!(r"\A(?:{text})\z"))? })
    }

    /// Whether it matches the whole text. An error means that it backtracked too long.
    pub(crate) fn matches(&self, text: &str) -> Result<bool, String> {
        self.whole.is_match(text).map_err(|why| why.to_string())
    }
}

impl Substitution {
    /// As in Kafka's rules for certificates, the number of a group that does not exist stays as it is.
    pub(crate) fn new(pattern: &str, mut java: &str) -> Result<Substitution, String> {
        let pattern = Pattern::new(pattern)?;
        let mut replacement = Vec::new();
        while let Some(c) = take_char(&mut java) {
            replacement.push(match c {
                '\\' => Piece::Char(take_char(&mut java).unwrap_or(c)),
                '$' => {
                    take_group(&mut java, &pattern.anywhere)?.map_or(Piece::Char(c), Piece::Group)
                }
                _ => Piece::Char(c),
            });
        }
        Ok(Substitution { pattern, replacement })
    }

    /// Replaces the first `count` matches. As in Java, an empty match may directly follow another match.
    pub(crate) fn replace(&self, text: &str, count: usize) -> Result<String, String> {
        let mut replaced = String::new();
        let mut copied = 0;
        let mut from = 0;
        for _ in 0..count {
            let groups = self.pattern.anywhere.captures_from_pos(text, from);
            let Some(groups) = groups.map_err(|why| why.to_string())? else { break };
            let Some(found) = groups.get(0).filter(|found| found.start() >= copied) else { break };
            replaced += &text[copied..found.start()];
            for piece in &self.replacement {
                match piece {
                    Piece::Char(c) => replaced.push(*c),
                    Piece::Group(at) => replaced += groups.get(*at).map_or("", |it| it.as_str()),
                }
            }
            copied = found.end();
            from = copied;
            if found.start() == found.end() {
                let Some(next) = text[copied..].chars().next() else { break };
                from += next.len_utf8();
            }
        }
        Ok(replaced + &text[copied..])
    }
}

fn take_char(text: &mut &str) -> Option<char> {
    let c = text.chars().next()?;
    *text = &text[c.len_utf8()..];
    Some(c)
}

/// Takes the `{name}` or the number behind a `$`. A number ends where no such group exists.
fn take_group(text: &mut &str, regex: &Regex) -> Result<Option<usize>, String> {
    if let Some((name, rest)) = text.strip_prefix('{').and_then(|it| it.split_once('}')) {
        *text = rest;
        let found = regex.capture_names().position(|it| it == Some(name)).or(name.parse().ok());
        return found.map(Some).ok_or_else(|| format!("there is no group {name}"));
    }
    let mut group = None;
    while let Some(digit) = text.chars().next().and_then(|c| c.to_digit(10))
        && let longer = group.unwrap_or(0) * 10 + digit as usize
        && longer < regex.captures_len()
    {
        *text = &text[1..];
        group = Some(longer);
    }
    Ok(group)
}

fn literal(c: char) -> String {
    format!(r"\x{{{:x}}}", u32::from(c))
}

/// The same expression in the dialect of fancy-regex.
pub(crate) fn translate(mut java: &str) -> String {
    let mut translated = String::new();
    let mut class_depth = 0usize;
    let mut is_unicode = false;
    while let Some(c) = take_char(&mut java) {
        match c {
            '\\' => translated += &take_escape(&mut java, is_unicode),
            '[' => {
                class_depth += 1;
                translated.push(c);
                if let Some(rest) = java.strip_prefix('^') {
                    java = rest;
                    translated.push('^');
                }
                if let Some(rest) = java.strip_prefix(']') {
                    java = rest;
                    translated += &literal(']');
                }
            }
            ']' if class_depth > 0 => {
                class_depth -= 1;
                translated.push(c);
            }
            // Java has no `[:alpha:]`. With a second colon it is a plain set here, too.
            ':' if class_depth > 0 && translated.ends_with('[') => translated += "::",
            // Java has no operator `~~`.
            '~' if class_depth > 0 => translated += &literal(c),
            '(' if class_depth == 0 && java.starts_with('?') => {
                let rest = java[1..].trim_start_matches(|c| "idmsuxU-".contains(c));
                let flags = &java[1..java.len() - rest.len()];
                if flags.is_empty() || !rest.starts_with([':', ')']) {
                    translated.push(c);
                    continue;
                }
                if let Some(at) = flags.find('U') {
                    is_unicode = !flags[..at].contains('-');
                }
                let shared = flags.replace(['d', 'u', 'U'], "");
                java = rest;
                match (shared.trim_end_matches('-'), rest.strip_prefix(')')) {
                    ("", Some(after)) => java = after,
                    (shared, _) => translated += &format!("(?{shared}"),
                }
            }
            _ => translated.push(c),
        }
    }
    translated
}

/// Takes the text behind a backslash.
fn take_escape(java: &mut &str, is_unicode: bool) -> String {
    let Some(c) = take_char(java) else { return "\\".into() };
    let class = |name: &str| {
        let (_, ascii, unicode) = CLASSES.iter().find(|class| class.0 == name)?;
        let not = if c.is_ascii_uppercase() { "^" } else { "" };
        Some(format!("[{not}{}]", if is_unicode { unicode } else { ascii }))
    };
    let unchanged = format!("\\{c}");
    match c {
        'Q' => {
            let quoted;
            (quoted, *java) = java.split_once(r"\E").unwrap_or((java, ""));
            quoted.chars().map(literal).collect()
        }
        'p' | 'P' => match java.strip_prefix('{').and_then(|it| it.split_once('}')) {
            Some((name, rest)) => {
                *java = rest;
                class(name).unwrap_or_else(|| format!("{unchanged}{{{name}}}"))
            }
            None => unchanged,
        },
        '0' => {
            let mut code = 0u8;
            for _ in 0..3 {
                let digit = java.chars().next().and_then(|c| c.to_digit(8));
                let Some(digit) = digit.filter(|_| code < 32) else { break };
                code = code * 8 + digit as u8;
                *java = &java[1..];
            }
            literal(code.into())
        }
        'c' => take_char(java).map_or(unchanged, |c| literal((c as u8 ^ 64).into())),
        _ if c.is_ascii_alphanumeric() => {
            class(&c.to_ascii_lowercase().to_string()).unwrap_or(unchanged)
        }
        _ => literal(c),
    }
}
