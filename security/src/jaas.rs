//! The options of login modules, from `sasl.jaas.config` (KIP-85) or from a JAAS file. No error quotes
//! the text.
//!
//! ```text
//! KafkaServer { MODULE required name="value" … ; MODULE … ; };
//! ```

use crate::Secret;
use crate::java_options::{self, JAAS_FILE};
use crate::keystore::read_file;
use crate::sasl::Mechanism;
use crate::settings::{JAAS, Properties, Scope, Wrong};

const FORM: &str = "write one module, as in: PlainLoginModule required name=\"value\";";
const FILE_FORM: &str = "write KafkaServer { PlainLoginModule required name=\"value\"; };";
const KERBEROS: &str = "Krb5LoginModule";

/// A login module with its options.
pub(crate) struct Module {
    /// Without its package; `None` if it is none that Kafka's mechanisms use.
    class: Option<&'static str>,
    pub options: Properties,
}

impl Module {
    /// The text that [`parse`] reads as this module.
    pub(crate) fn text(&self) -> Secret {
        let quote = |word: &str| word.replace('\\', "\\\\").replace('"', "\\\"");
        let mut text = Secret::from(format!("{} required", self.class.unwrap_or_default()));
        for (name, value) in &self.options {
            text.0.push_str(&format!(" \"{}\"=\"{}\"", quote(name), quote(value.expose_text())));
        }
        text.0.push(';');
        text
    }
}

/// The options that count for one mechanism, and where they came from.
pub(crate) struct Entry {
    pub options: Properties,
    /// Whether they are those of a `Krb5LoginModule`.
    pub is_kerberos: bool,
    key: String,
    place: String,
}

impl Entry {
    /// As in Kafka, a listener takes a setting with its prefix, then the file's `LISTENER.KafkaServer`,
    /// then its `KafkaServer`; a client takes the setting, then `KafkaClient`. A node's setting without a
    /// prefix, which Kafka ignores, comes last. `scope` is that of the mechanism.
    pub(crate) fn find(scope: &Scope<'_>, mechanism: Mechanism) -> Result<Entry, Wrong> {
        let key = scope.wrong(JAAS, "").key;
        let is_first = scope.listener.is_none() || key.starts_with("listener.name.");
        if !(is_first && scope.text(JAAS).is_some())
            && let Some(entry) = Entry::of_file(scope, mechanism)?
        {
            return Ok(entry);
        }
        let module = scope.parse(JAAS, parse)?;
        let is_kerberos = module.as_ref().is_some_and(|module| module.class == Some(KERBEROS));
        let options = module.map(|module| module.options).unwrap_or_default();
        Ok(Entry { options, is_kerberos, key, place: String::new() })
    }

    fn of_file(scope: &Scope<'_>, mechanism: Mechanism) -> Result<Option<Entry>, Wrong> {
        let Some(path) = file(scope) else { return Ok(None) };
        let wrong = |why: String| Wrong { key: JAAS_FILE.into(), why: format!("{path}: {why}") };
        let bytes = read_file(path.as_ref()).map_err(wrong)?;
        let mut sections = parse_file(&String::from_utf8_lossy(&bytes)).map_err(wrong)?;
        let names = match &scope.listener {
            Some(listener) => vec![format!("{listener}.KafkaServer"), "KafkaServer".into()],
            None => vec!["KafkaClient".into()],
        };
        let found = names.iter().find_map(|name| sections.iter().position(|it| it.0 == *name));
        let Some((name, modules)) = found.map(|at| sections.swap_remove(at)) else {
            return Ok(None);
        };
        let mut entry = Entry {
            options: Properties::new(),
            is_kerberos: false,
            key: JAAS_FILE.into(),
            place: format!("{path}, section {name}: "),
        };
        if modules.iter().any(|module| module.class.is_none()) {
            return Err(entry.wrong(UNKNOWN_MODULE));
        }
        let is_own = |module: &&Module| module.class == Some(class_of(mechanism));
        entry.is_kerberos = mechanism == Mechanism::Gssapi && modules.iter().any(|it| is_own(&it));
        let mut options: Vec<_> =
            modules.iter().filter(is_own).flat_map(|it| &it.options).collect();
        // In Java, PLAIN and SCRAM log in with the name and password of any module.
        if matches!(mechanism, Mechanism::Plain | Mechanism::Scram(_))
            && let Some(other) = modules.iter().find(|it| it.options.contains_key("username"))
        {
            let is_login = |name: &str| ["username", "password", "tokenauth"].contains(&name);
            if !options.iter().any(|(name, _)| *name == "username") {
                options.extend(other.options.iter().filter(|(name, _)| is_login(name)));
            }
        }
        for (name, value) in options {
            let value = expand(value, scope.all).map_err(|why| entry.wrong(why))?;
            entry.options.entry(name.clone()).or_insert(value);
        }
        Ok(Some(entry))
    }

    /// The value of an option.
    pub(crate) fn text(&self, name: &str) -> Option<&str> {
        self.options.get(name).map(Secret::expose_text)
    }

    /// Whether an option is `true`.
    pub(crate) fn is_on(&self, name: &str) -> bool {
        self.text(name).is_some_and(|text| text.eq_ignore_ascii_case("true"))
    }

    pub(crate) fn wrong(&self, why: impl AsRef<str>) -> Wrong {
        Wrong { key: self.key.clone(), why: format!("{}{}", self.place, why.as_ref()) }
    }
}

/// The path of the JAAS file, if one is named.
pub(crate) fn file<'a>(scope: &Scope<'a>) -> Option<&'a str> {
    let path = scope.text(JAAS_FILE).or(java_options::property(scope.all, JAAS_FILE))?;
    // Java also takes a URL, and a second `=` that means "only this file".
    let path = path.trim_start_matches('=');
    Some(path.strip_prefix("file:").unwrap_or(path))
}

const UNKNOWN_MODULE: &str = "the module must be Kafka's PlainLoginModule, ScramLoginModule or \
                              OAuthBearerLoginModule, or Java's Krb5LoginModule";

fn class_of(mechanism: Mechanism) -> &'static str {
    match mechanism {
        Mechanism::Plain => "PlainLoginModule",
        Mechanism::Scram(_) => "ScramLoginModule",
        Mechanism::OauthBearer => "OAuthBearerLoginModule",
        Mechanism::Gssapi => KERBEROS,
    }
}

/// Replaces each `${name}` by that system property, as Java does in a file.
fn expand(value: &Secret, all: &Properties) -> Result<Secret, &'static str> {
    let mut rest = value.expose_text();
    let mut expanded = Secret::from(String::with_capacity(rest.len()));
    while let Some((before, after)) = rest.split_once("${")
        && let Some((name, after)) = after.split_once('}')
    {
        let home = std::env::var("HOME").ok().filter(|_| name == "user.home");
        let value = java_options::property(all, name).or(home.as_deref());
        let value = value.or(["/", "file.separator"].contains(&name).then_some("/"));
        expanded.0.push_str(before);
        expanded.0.push_str(value.ok_or("an option has a ${NAME}, and KAFKA_OPTS no -DNAME")?);
        rest = after;
    }
    expanded.0.push_str(rest);
    Ok(expanded)
}

/// The one login module of `sasl.jaas.config`.
pub(crate) fn parse(text: &str) -> Result<Module, String> {
    let mut reader = Reader { rest: text, delimiters: "=;" };
    let module = reader.module().filter(|_| reader.is_at_end()).ok_or(FORM)?;
    if module.class.is_none() { Err(UNKNOWN_MODULE.into()) } else { Ok(module) }
}

/// The sections of a file, with their names.
pub(crate) fn parse_file(text: &str) -> Result<Vec<(String, Vec<Module>)>, String> {
    let mut reader = Reader { rest: text, delimiters: "=;{}" };
    let mut sections: Vec<(String, Vec<Module>)> = Vec::new();
    while !reader.is_at_end() {
        let section = reader.section();
        let line = || text[..text.len() - reader.rest.len()].matches('\n').count() + 1;
        match section {
            None => return Err(format!("line {}: {FILE_FORM}", line())),
            Some((name, _)) if sections.iter().any(|it| it.0 == name) => {
                return Err(format!("line {}: an earlier section has the same name", line()));
            }
            Some(section) => sections.push(section),
        }
    }
    Ok(sections)
}

struct Reader<'a> {
    rest: &'a str,
    /// The characters, besides blanks, that end a word without quotes.
    delimiters: &'static str,
}

impl Reader<'_> {
    fn section(&mut self) -> Option<(String, Vec<Module>)> {
        let name = self.word()?.expose_text().to_owned();
        self.take('{')?;
        let mut modules = Vec::new();
        while self.take('}').is_none() {
            modules.push(self.module()?);
        }
        self.take(';')?;
        Some((name, modules))
    }

    fn module(&mut self) -> Option<Module> {
        let packages = ["org.apache.kafka.common.security.", "com.sun.security."];
        let name = self.word()?;
        let mut name = name.expose_text();
        if packages.iter().any(|package| name.starts_with(package)) {
            name = name.rsplit('.').next()?;
        }
        let class = Mechanism::ALL.map(class_of).into_iter().find(|class| *class == name);
        let flag = self.word()?.expose_text().to_ascii_lowercase();
        if !["required", "requisite", "sufficient", "optional"].contains(&&*flag) {
            return None;
        }
        let mut options = Properties::new();
        while self.take(';').is_none() {
            let name = self.word()?;
            self.take('=')?;
            // A password may begin like a comment.
            self.rest = self.rest.trim_start();
            options.insert(name.expose_text().into(), self.word_here()?);
        }
        Some(Module { class, options })
    }

    fn skip_comments(&mut self) {
        loop {
            self.rest = self.rest.trim_start();
            self.rest = if self.rest.starts_with("//") {
                self.rest.trim_start_matches(|c| c != '\n' && c != '\r')
            } else if let Some(comment) = self.rest.strip_prefix("/*") {
                comment.split_once("*/").map_or("", |(_, rest)| rest)
            } else {
                return;
            };
        }
    }

    fn is_at_end(&mut self) -> bool {
        self.skip_comments();
        self.rest.is_empty()
    }

    fn take(&mut self, c: char) -> Option<()> {
        self.skip_comments();
        self.rest = self.rest.strip_prefix(c)?;
        Some(())
    }

    fn word(&mut self) -> Option<Secret> {
        self.skip_comments();
        self.word_here()
    }

    /// Takes a word, or a text in quotes.
    fn word_here(&mut self) -> Option<Secret> {
        let mut chars = self.rest.chars();
        let Some(quote @ ('"' | '\'')) = chars.next() else {
            let end = self.rest.find(|c: char| c.is_whitespace() || self.delimiters.contains(c));
            let word;
            (word, self.rest) = self.rest.split_at(end.filter(|end| *end > 0)?);
            return Some(word.into());
        };
        let mut word = Secret::from(String::with_capacity(self.rest.len().min(256)));
        loop {
            word.0.push(match chars.next()? {
                '\\' => match chars.next()? {
                    'n' => '\n',
                    'r' => '\r',
                    't' => '\t',
                    c => c,
                },
                c if c == quote => break,
                c => c,
            });
        }
        self.rest = chars.as_str();
        Some(word)
    }
}
