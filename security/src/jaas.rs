//! `sasl.jaas.config` (KIP-85): `MODULE required name="value" … ;`. No error quotes the text.

use crate::Secret;
use crate::settings::Properties;

const FORM: &str = "write one module, as in: PlainLoginModule required name=\"value\";";

/// The options of the one login module.
pub fn parse(mut text: &str) -> Result<Properties, String> {
    let module = word(&mut text)?;
    let class = module.expose_text();
    let class = match class.strip_prefix("org.apache.kafka.common.security.") {
        Some(rest) => rest.rsplit('.').next().unwrap_or(rest),
        None => class,
    };
    if !["PlainLoginModule", "ScramLoginModule", "OAuthBearerLoginModule"].contains(&class) {
        return Err("the module must be Kafka's PlainLoginModule, ScramLoginModule or \
                    OAuthBearerLoginModule"
            .into());
    }
    let flag = word(&mut text)?.expose_text().to_ascii_lowercase();
    if !["required", "requisite", "sufficient", "optional"].contains(&&*flag) {
        return Err(FORM.into());
    }
    let mut options = Properties::new();
    while text.trim() != ";" {
        let name = word(&mut text)?;
        text = text.trim_start().strip_prefix('=').ok_or(FORM)?;
        options.insert(name.expose_text().into(), word(&mut text)?);
    }
    Ok(options)
}

/// Takes a word, or a text in quotes.
fn word(text: &mut &str) -> Result<Secret, &'static str> {
    let start = text.trim_start();
    let mut chars = start.chars();
    let Some(quote @ ('"' | '\'')) = chars.next() else {
        let end = start.find(|c: char| c.is_whitespace() || "=;".contains(c));
        let word;
        (word, *text) = start.split_at(end.filter(|end| *end > 0).ok_or(FORM)?);
        return Ok(word.into());
    };
    let mut word = Secret::from(String::with_capacity(start.len().min(256)));
    loop {
        word.0.push(match chars.next().ok_or(FORM)? {
            '\\' => match chars.next().ok_or(FORM)? {
                'n' => '\n',
                'r' => '\r',
                't' => '\t',
                c => c,
            },
            c if c == quote => break,
            c => c,
        });
    }
    *text = chars.as_str();
    Ok(word)
}
