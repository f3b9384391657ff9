//! Compiles a schema with its imports, which are references or built in, and never files.

use std::collections::{BTreeMap, BTreeSet};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use prost_reflect::prost::Message as _;
use prost_reflect::prost_types::{DescriptorProto, FileDescriptorProto};
use prost_reflect::{Cardinality, DescriptorPool, FileDescriptor, Kind, MessageDescriptor};
use protox::Compiler;
use protox::file::{File, FileResolver, GoogleFileResolver};

use super::built_in;
use super::lenient::{self, Purpose};
use crate::Bundle;

/// The name of the schema among its imports.
const ROOT: &str = "ringbolt-schema.proto";
pub(super) const BYTE_ORDER_MARK: char = '\u{feff}';
const NO_EDITIONS: &str = "Protobuf editions are not supported; use proto2 or proto3";

/// A schema whose types are resolved.
pub(super) struct Compiled {
    /// The schema without the parts that [`lenient::strip`] removes.
    pub(super) file: FileDescriptor,
    /// The schema as it was parsed.
    pub(super) declared: FileDescriptorProto,
    /// The descriptor, if the schema has come as one. Only these bytes have its custom options.
    pub(super) serialized: Option<Vec<u8>>,
    /// The full names of the types that the compiler has added for the maps of a text.
    pub(super) implied: BTreeSet<String>,
}

pub(super) fn compile(bundle: &Bundle, purpose: Purpose) -> Result<Compiled, String> {
    let explain = |error: protox::Error| match purpose {
        // The debug form has the line and the column.
        Purpose::Print => {
            let text = format!("{error:?}");
            let own = text.strip_prefix(ROOT).map(|it| it.trim_start_matches([':', ' ']));
            // The parser has one message for these two errors.
            own.unwrap_or(&text)
                .trim_matches('"')
                .replace("group name", "group name or import path")
        }
        _ => error.to_string(),
    };
    let (declared, serialized) = parse(ROOT, &bundle.text).map_err(explain)?;
    let references = bundle.references.iter().cloned().collect();
    let imports = Imports { root: declared.clone(), references, purpose };
    let mut compiler = Compiler::with_file_resolver(imports);
    compiler.open_file(ROOT).map_err(explain)?;
    if purpose == Purpose::Print {
        // Connect uses these options without the import. A schema that defines the same names keeps its own.
        _ = compiler.open_file("confluent/meta.proto");
    }
    let pool = compiler.descriptor_pool();
    if purpose != Purpose::Decode {
        pool.all_messages().filter(|it| it.is_map_entry()).try_for_each(check_entry)?;
    }
    let file = pool.get_file_by_name(ROOT).ok_or("it is empty")?;
    let mut implied = BTreeSet::new();
    if serialized.is_none() {
        find_implied(&declared.message_type, file.messages().collect(), &mut implied);
    }
    Ok(Compiled { file, declared, serialized, implied })
}

impl Compiled {
    /// The same types, in which an `Any` is not opened.
    pub(super) fn with_closed_any(&self) -> Result<DescriptorPool, String> {
        let mut files = Vec::from_iter(self.file.parent_pool().file_descriptor_protos().cloned());
        files.iter_mut().for_each(lenient::close_any);
        let mut closed = DescriptorPool::new();
        closed.add_file_descriptor_protos(files).map_err(|error| error.to_string())?;
        Ok(closed)
    }
}

struct Imports {
    root: FileDescriptorProto,
    references: BTreeMap<String, String>,
    purpose: Purpose,
}

impl Imports {
    fn parse(&self, name: &str) -> Result<FileDescriptorProto, protox::Error> {
        let text = self.references.get(name).cloned().or_else(|| built_in::text(name));
        Ok(parse(name, &text.ok_or_else(|| protox::Error::file_not_found(name))?)?.0)
    }

    /// A file that also has the public imports of its public imports, because the compiler follows only one step.
    fn flattened(&self, name: &str) -> Result<FileDescriptorProto, protox::Error> {
        let public = |file: &FileDescriptorProto| -> Vec<String> {
            file.public_dependency
                .iter()
                .filter_map(|at| file.dependency.get(*at as usize).cloned())
                .collect()
        };
        let mut file = self.parse(name)?;
        let (mut queue, mut seen) = (public(&file), BTreeSet::new());
        file.public_dependency.clear();
        while let Some(import) = queue.pop() {
            if seen.insert(import.clone()) {
                queue.extend(self.parse(&import).iter().flat_map(public));
                let known = file.dependency.iter().position(|it| *it == import);
                file.public_dependency.push(known.unwrap_or(file.dependency.len()) as i32);
                if known.is_none() {
                    file.dependency.push(import);
                }
            }
        }
        Ok(file)
    }
}

impl FileResolver for Imports {
    fn open_file(&self, name: &str) -> Result<File, protox::Error> {
        if let Ok(file) = GoogleFileResolver::new().open_file(name) {
            return Ok(file);
        }
        let mut file = if name == ROOT { self.root.clone() } else { self.flattened(name)? };
        // The compiler refuses a repeated import, which Confluent's registry takes.
        let mut seen = BTreeSet::new();
        if file.public_dependency.is_empty() && file.weak_dependency.is_empty() {
            file.dependency.retain(|it| seen.insert(it.clone()));
        }
        lenient::strip(&mut file, self.purpose);
        Ok(File::from_file_descriptor_proto(file))
    }
}

/// A file, and its bytes if it has come as a descriptor. Clients register those, and some registries hand them back as they are.
fn parse(name: &str, text: &str) -> Result<(FileDescriptorProto, Option<Vec<u8>>), protox::Error> {
    let Ok(bytes) = BASE64_STANDARD.decode(text.trim()) else {
        return match File::from_source(name, text.strip_prefix(BYTE_ORDER_MARK).unwrap_or(text)) {
            Err(error) if error.to_string().ends_with("found 'edition'") => {
                Err(protox::Error::new(NO_EDITIONS))
            }
            file => Ok((file?.into(), None)),
        };
    };
    let file = FileDescriptorProto::decode(&bytes[..]).map_err(protox::Error::new)?;
    let syntax = match file.syntax() {
        "editions" => return Err(protox::Error::new(NO_EDITIONS)),
        "" | "proto2" => None,
        "proto3" => file.syntax.clone(),
        other => return Err(protox::Error::new(format!("the syntax '{other}' is unknown"))),
    };
    let name = Some(name.into());
    Ok((FileDescriptorProto { name, syntax, source_code_info: None, ..file }, Some(bytes)))
}

/// The parser marks its own entry types at once. The option of one that the text declares is interpreted later.
fn find_implied(
    parsed: &[DescriptorProto],
    kinds: Vec<MessageDescriptor>,
    all: &mut BTreeSet<String>,
) {
    for (parsed, kind) in parsed.iter().zip(kinds) {
        if parsed.options.as_ref().is_some_and(|it| it.map_entry()) {
            all.insert(kind.full_name().into());
        }
        find_implied(&parsed.nested_type, kind.child_messages().collect(), all);
    }
}

/// The compiler takes any message with the option `map_entry`, and the library panics on one without a valid key or value.
fn check_entry(entry: MessageDescriptor) -> Result<(), String> {
    let kind = |number| {
        entry
            .get_field(number)
            .filter(|it| it.cardinality() != Cardinality::Repeated)
            .map(|it| it.kind())
    };
    match (kind(1), kind(2)) {
        (
            None
            | Some(Kind::Float | Kind::Double | Kind::Bytes | Kind::Enum(_) | Kind::Message(_)),
            _,
        )
        | (_, None) => {
            Err(format!("the map entry '{}' needs a valid key and a value", entry.full_name()))
        }
        _ => Ok(()),
    }
}
