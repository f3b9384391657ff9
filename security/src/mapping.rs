//! `ssl.principal.mapping.rules` (KIP-371): from a certificate's subject to a user's name.

use crate::java_regex::Substitution;

/// The rules, in their order; `None` is `DEFAULT`.
#[derive(Debug, Default)]
pub(crate) struct Rules(Vec<Option<Rule>>);

#[derive(Debug)]
struct Rule {
    /// As in Kafka, a rule applies if it matches the whole name, and then replaces every match.
    substitution: Substitution,
    case: fn(&str) -> String,
}

impl Rules {
    pub(crate) fn parse(mut text: &str) -> Result<Rules, String> {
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
            match (parts, word.trim()) {
                (None, "") => {}
                (None, "DEFAULT") => rules.push(None),
                (None, _) => return Err(wrong),
                (Some((pattern, (replacement, _))), flag) => rules.push(Some(Rule {
                    case: change_case(flag).ok_or(wrong)?,
                    substitution: Substitution::new(pattern, replacement)?,
                })),
            }
        }
        Ok(Rules(rules))
    }

    /// The user's name by the first rule that applies.
    pub(crate) fn apply(&self, subject: &str) -> Result<String, String> {
        for rule in &self.0 {
            let Some(Rule { substitution, case }) = rule else { return Ok(subject.into()) };
            if substitution.pattern.matches(subject)? {
                return Ok(case(&substitution.replace(subject, usize::MAX)?));
            }
        }
        Err(format!("none of ssl.principal.mapping.rules applies to {subject}"))
    }
}

/// The meaning of the flag at the end of a rule.
pub(crate) fn change_case(flag: &str) -> Option<fn(&str) -> String> {
    match flag {
        "" => Some(str::to_owned),
        "L" => Some(str::to_lowercase),
        "U" => Some(str::to_uppercase),
        _ => None,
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
