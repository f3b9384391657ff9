//! Protobuf's scoping rules, and the names that it derives from a field's name.

use std::collections::BTreeSet;

use prost_reflect::{DescriptorPool, ExtensionDescriptor, FileDescriptor};

/// A type's name cannot begin with one of these words, since a parser would take it for the keyword.
const KEYWORDS: &str = "bool bytes double enum extend extensions fixed32 fixed64 float group int32 int64 map message \
    oneof option optional repeated required reserved sfixed32 sfixed64 sint32 sint64 stream string uint32 uint64";

/// The names that a file can see.
pub(super) struct Names {
    pub(super) pool: DescriptorPool,
    pub(super) package: String,
    /// The full names of all packages, types, services and extensions.
    symbols: BTreeSet<String>,
}

impl Names {
    pub(super) fn new(file: &FileDescriptor) -> Names {
        let pool = file.parent_pool().clone();
        let mut symbols = BTreeSet::new();
        pool.files().for_each(|it| symbols.extend(scopes(it.package_name()).map(String::from)));
        symbols.extend(pool.all_messages().map(|it| it.full_name().into()));
        symbols.extend(pool.all_enums().map(|it| it.full_name().into()));
        symbols.extend(pool.services().map(|it| it.full_name().into()));
        symbols.extend(pool.all_extensions().map(|it| it.full_name().into()));
        Names { pool, package: file.package_name().into(), symbols }
    }

    /// The shortest name of a type in `scope`. A type of another package keeps its package. `dotted` begins with a dot.
    pub(super) fn shortest(&self, scope: &str, dotted: &str) -> String {
        let full = dotted.trim_start_matches('.');
        let file = self.pool.get_message_by_name(full).map(|it| it.parent_file());
        let file = file.or_else(|| Some(self.pool.get_enum_by_name(full)?.parent_file()));
        let is_local = file.is_some_and(|it| it.package_name() == self.package);
        let dots = full.rmatch_indices('.').filter(|it| is_local && it.0 >= self.package.len());
        let mut suffixes = dots.map(|it| &full[it.0 + 1..]);
        let short = suffixes.find(|name| self.means(scope, name, full));
        short.map_or_else(|| self.qualified(scope, full), String::from)
    }

    /// The full name, with a leading dot if an inner name hides it in `scope`.
    pub(super) fn qualified(&self, scope: &str, full: &str) -> String {
        if self.means(scope, full, full) { full.into() } else { format!(".{full}") }
    }

    /// The innermost scope that has the first part of a name decides its meaning.
    fn means(&self, scope: &str, name: &str, full: &str) -> bool {
        let first = name.split('.').next().unwrap_or(name);
        let found = scopes(scope).find(|it| self.symbols.contains(&join(it, first)));
        found.is_some_and(|it| join(it, name) == full) && !KEYWORDS.split(' ').any(|it| it == first)
    }
}

/// The extension that an option names in `scope`.
pub(super) fn extension(
    pool: &DescriptorPool,
    scope: &str,
    name: &str,
) -> Option<ExtensionDescriptor> {
    match name.strip_prefix('.') {
        Some(full) => pool.get_extension_by_name(full),
        None => scopes(scope).find_map(|it| pool.get_extension_by_name(&join(it, name))),
    }
}

/// A scope and all around it, from the inside out.
fn scopes(scope: &str) -> impl Iterator<Item = &str> {
    let outer = scope.rmatch_indices('.').map(|it| &scope[..it.0]);
    [scope].into_iter().chain(outer).chain([""])
}

pub(super) fn join(scope: &str, name: &str) -> String {
    if scope.is_empty() { name.into() } else { format!("{scope}.{name}") }
}

pub(super) fn is_identifier(name: &str) -> bool {
    name.starts_with(|it: char| !it.is_ascii_digit())
        && name.chars().all(|it| it.is_ascii_alphanumeric() || it == '_')
}

/// The name of a field in JSON, unless the option `json_name` gives another.
pub(super) fn json_name(field: &str) -> String {
    let mut words = field.split('_');
    let mut name = String::from(words.next().unwrap_or_default());
    for mut letters in words.map(str::chars) {
        name.extend(letters.next().map(|it| it.to_ascii_uppercase()));
        name.extend(letters);
    }
    name
}

/// The name of the type that a compiler adds for a map field.
pub(super) fn entry_name(field: &str) -> String {
    json_name(&format!("_{field}_entry"))
}
