//! `ssl.principal.mapping.rules` (KIP-371): from a certificate's subject to a user's name.

use regex::Regex;

/// The rules, in their order; `None` is `DEFAULT`.
#[derive(Debug, Default)]
pub struct Rules(Vec<Option<Rule>>);

#[derive(Debug)]
struct Rule {
    /// As in Kafka, a rule applies if it matches the whole name, and then replaces every match.
    whole: Regex,
    pattern: Regex,
    replacement: String,
    case: fn(&str) -> String,
}

impl Rules {
    pub fn parse(mut text: &str) -> Result<Rules, String> {
        let mut rules = Vec::new();
        while !text.trim().is_empty() {
            let wrong = format!("`{text}` is not DEFAULT or RULE:pattern/replacement/[L or U]");
            let parts = text.trim_start().strip_prefix("RULE:").and_then(|rest| {
                let (pattern, rest) = until_slash(rest)?;
                Some((pattern, until_slash(rest)?))
            });
            let rest = parts.map_or(text, |(_, (_, rest))| rest);
            let word;
            (word, text) = rest.split_once(',').unwrap_or((rest, ""));
            rules.push(match (parts, word.trim()) {
                (None, "DEFAULT") => None,
                (Some((pattern, (replacement, _))), case @ ("" | "L" | "U")) => {
                    Some(Rule::new(pattern, replacement, case).map_err(|why| why.to_string())?)
                }
                _ => return Err(wrong),
            });
        }
        Ok(Rules(rules))
    }

    /// The user's name by the first rule that applies.
    pub fn apply(&self, subject: &str) -> Result<String, String> {
        let user = self.0.iter().find_map(|rule| match rule {
            None => Some(subject.to_owned()),
            Some(Rule { whole, pattern, replacement, case }) => {
                whole.is_match(subject).then(|| case(&pattern.replace_all(subject, replacement)))
            }
        });
        user.ok_or_else(|| format!("none of ssl.principal.mapping.rules applies to {subject}"))
    }
}

impl Rule {
    fn new(pattern: &str, java: &str, case: &str) -> Result<Rule, regex::Error> {
        let (pattern, whole) = (Regex::new(pattern)?, Regex::new(&format!(r"\A(?:{pattern})\z"))?);
        // Java escapes by a backslash, and ends a group's number where no such group exists.
        let (mut replacement, mut chars) = (String::new(), java.chars().peekable());
        while let Some(c) = chars.next() {
            let mut group = None;
            while c == '$'
                && let Some(digit) = chars.peek().and_then(|c| c.to_digit(10))
                && let longer = group.unwrap_or(0) * 10 + digit as usize
                && longer < pattern.captures_len()
            {
                group = chars.next().and(Some(longer));
            }
            match (if c == '\\' { chars.next().unwrap_or(c) } else { c }, group) {
                (_, Some(group)) => replacement += &format!("${{{group}}}"),
                ('$', _) if c == '\\' || chars.peek() != Some(&'{') => replacement += "$$",
                (c, _) => replacement.push(c),
            }
        }
        let case = match case {
            "L" => str::to_lowercase,
            "U" => str::to_uppercase,
            _ => str::to_owned,
        };
        Ok(Rule { whole, pattern, replacement, case })
    }
}

/// Splits at the first slash that no backslash escapes.
fn until_slash(text: &str) -> Option<(&str, &str)> {
    let mut is_escaped = false;
    text.split_once(|c| {
        let ends = c == '/' && !is_escaped;
        is_escaped = c == '\\' && !is_escaped;
        ends
    })
}
