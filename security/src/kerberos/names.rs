//! `sasl.kerberos.principal.to.local.rules`: from `name/host@REALM` to a user's name.
//!
//! A rule is `DEFAULT`, or `RULE:[COMPONENTS:FORMAT](PATTERN)s/FROM/TO/g/L`. All behind `]` is optional.

use crate::java_regex::{Pattern, Substitution};
use crate::mapping::change_case;
use crate::sasl::quoted;
use crate::settings::items;

/// The rules, in their order; `None` is `DEFAULT`.
pub(crate) struct Rules(Vec<Option<Rule>>);

struct Rule {
    components: usize,
    /// `$0` is the realm; `$1` and `$2` are the components.
    format: String,
    filter: Option<Pattern>,
    /// With the number of matches that it replaces.
    substitution: Option<(Substitution, usize)>,
    case: fn(&str) -> String,
}

impl Rules {
    pub(crate) fn parse(text: &str) -> Result<Rules, String> {
        let rule = |text| (text != "DEFAULT").then(|| Rule::parse(text)).transpose();
        items(text).map(rule).collect::<Result<_, _>>().map(Rules)
    }

    /// The user's name by the first rule that applies.
    pub(crate) fn apply(&self, principal: &str, default_realm: &str) -> Result<String, String> {
        let refuse = |why: &str| format!("the principal {} {why}", quoted(principal));
        let (name, realm) = principal.split_once('@').unwrap_or((principal, default_realm));
        let parts: Vec<&str> = [realm].into_iter().chain(name.split('/')).collect();
        if parts.len() > 3 || realm.contains(['/', '@']) {
            return Err(refuse("is not NAME@REALM or NAME/HOST@REALM"));
        }
        for rule in &self.0 {
            let user = match rule {
                None => (realm == default_realm).then(|| parts[1].to_owned()),
                Some(rule) => rule.apply(&parts)?,
            };
            match user {
                Some(user) if user.contains(['/', '@']) => {
                    return Err(refuse("is mapped to a name with / or @"));
                }
                Some(user) => return Ok(user),
                None => {}
            }
        }
        Err(refuse("fits none of sasl.kerberos.principal.to.local.rules"))
    }
}

impl Rule {
    fn parse(text: &str) -> Result<Rule, String> {
        let wrong = || format!("`{text}` is not DEFAULT or RULE:[N:FORMAT](PATTERN)s/FROM/TO/");
        let head = text.strip_prefix("RULE:[").and_then(|rest| rest.split_once(']'));
        let (head, mut rest) = head.ok_or_else(wrong)?;
        let (components, format) = head.split_once(':').ok_or_else(wrong)?;
        let components = components.parse().map_err(|_| wrong())?;
        if !format.split('$').skip(1).all(|it| parameter(it).is_some_and(|it| it.0 <= components)) {
            return Err(format!("in `{text}`, each $ needs a number from 0 to {components}"));
        }
        let mut filter = None;
        if let Some(inside) = rest.strip_prefix('(') {
            let pattern;
            (pattern, rest) = inside.split_once(')').ok_or_else(wrong)?;
            filter = Some(Pattern::new(pattern)?);
        }
        let mut substitution = None;
        if let Some(inside) = rest.strip_prefix("s/") {
            let [from, to, flags] = inside.splitn(3, '/').collect::<Vec<_>>()[..] else {
                return Err(wrong());
            };
            let count = if flags.starts_with('g') { usize::MAX } else { 1 };
            rest = flags.strip_prefix('g').unwrap_or(flags);
            substitution = Some((Substitution::new(from, to)?, count));
        }
        let case = change_case(rest.strip_prefix('/').unwrap_or(rest)).ok_or_else(wrong)?;
        Ok(Rule { components, format: format.into(), filter, substitution, case })
    }

    /// `parts` are the realm and the components.
    fn apply(&self, parts: &[&str]) -> Result<Option<String>, String> {
        if parts.len() - 1 != self.components {
            return Ok(None);
        }
        let mut pieces = self.format.split('$');
        let mut name = pieces.next().unwrap_or("").to_owned();
        name.extend(pieces.filter_map(parameter).flat_map(|(at, text)| [parts[at], text]));
        if let Some(filter) = &self.filter
            && !filter.matches(&name)?
        {
            return Ok(None);
        }
        if let Some((substitution, count)) = &self.substitution {
            name = substitution.replace(&name, *count)?;
        }
        Ok(Some((self.case)(&name)))
    }
}

/// The number at the start of a text, and the rest.
fn parameter(text: &str) -> Option<(usize, &str)> {
    let rest = text.trim_start_matches(|c: char| c.is_ascii_digit());
    Some((text[..text.len() - rest.len()].parse().ok()?, rest))
}
