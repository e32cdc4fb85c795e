//! Compiles text or base64 to a descriptor with resolved names. Files are added one by one, each
//! after its imports, because protox's own compiler would recurse along a chain of imports.

use std::collections::{BTreeSet, HashMap, HashSet};

use base64::prelude::{BASE64_STANDARD_NO_PAD, Engine};
use prost_reflect::prost::Message;
use prost_reflect::prost_types::{FileDescriptorProto, SourceCodeInfo};
use prost_reflect::{DescriptorError, DescriptorPool, FileDescriptor};

use super::{built_in, guard, implicit, refuse, repair};
use crate::{Invalid, Referenced};

/// The file name given to schema text, which has none. Clients know this name from Confluent's
/// registry.
const NAME: &str = "default";
/// Field numbers in a `FileDescriptorProto`.
const DEPENDENCY: u32 = 3;
const SOURCE_CODE_INFO: u32 = 9;
const SYNTAX: u32 = 12;
/// The limit on source positions, because the library searches all of them for each error and each
/// option.
const MAX_POSITIONS: usize = 20_000;
/// The limit on `import public` paths. The library walks every path, and their number can double
/// with each file.
const MAX_PUBLIC_PATHS: usize = 2000;

struct Source {
    file: FileDescriptorProto,
    /// The client's descriptor as received, because `file` cannot hold its custom options.
    encoded: Option<Vec<u8>>,
    positions: Option<SourceCodeInfo>,
}

impl Source {
    fn read(text: &str) -> Result<Source, Invalid> {
        let text = text.trim_start_matches('\u{feff}');
        let bare = text.trim().trim_end_matches('=');
        if bare.is_empty() {
            return refuse("the schema is empty");
        }
        if bare
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"+/\r\n".contains(&byte))
        {
            let neither =
                || Invalid("neither .proto text nor a FileDescriptorProto in base64".into());
            let bytes = BASE64_STANDARD_NO_PAD.decode(bare.replace(['\r', '\n'], ""));
            let bytes = bytes.map_err(|_| neither())?;
            let file = FileDescriptorProto::decode(&*bytes).map_err(|_| neither())?;
            let encoded = without(&bytes, |number, _| number == SOURCE_CODE_INFO);
            let encoded = Some(encoded.ok_or_else(neither)?);
            return Ok(Source {
                file,
                encoded,
                positions: None,
            });
        }
        guard::text(text)?;
        let text = &guard::with_long_lines_in_ascii(&repair::text(text));
        let mut file: FileDescriptorProto = protox::file::File::from_source(NAME, text)
            .map_err(located)?
            .into();
        repair::file(&mut file);
        let positions = file.source_code_info.take();
        Ok(Source {
            file,
            encoded: None,
            positions,
        })
    }
}

/// Removes fields from an encoded message. `is_dropped` selects them by field number and bytes.
fn without(mut rest: &[u8], is_dropped: impl Fn(u32, &[u8]) -> bool) -> Option<Vec<u8>> {
    use prost_reflect::prost::encoding::{DecodeContext, decode_key, skip_field};
    let mut kept = Vec::new();
    while !rest.is_empty() {
        let before = rest;
        let (number, wire_type) = decode_key(&mut rest).ok()?;
        skip_field(wire_type, number, &mut rest, DecodeContext::default()).ok()?;
        let field = &before[..before.len() - rest.len()];
        if !is_dropped(number, field) {
            kept.extend(field);
        }
    }
    Some(kept)
}

/// Encodes the descriptor with the imports and the syntax that its author wrote.
pub(super) fn encoded(file: &FileDescriptor) -> Vec<u8> {
    let bytes = file.encode_to_vec();
    let last = file.file_descriptor_proto().dependency.last();
    let Some(added) = last.filter(|name| name.starts_with(implicit::FOLDER)) else {
        return bytes;
    };
    let [added, written] = [
        FileDescriptorProto {
            dependency: vec![added.clone()],
            ..Default::default()
        },
        FileDescriptorProto {
            syntax: implicit::is_proto3(file).then(|| "proto3".to_owned()),
            ..Default::default()
        },
    ]
    .map(|part| part.encode_to_vec());
    let is_added =
        |number, field: &[u8]| number == SYNTAX || number == DEPENDENCY && field == added;
    [
        without(&bytes, is_added).expect("the descriptor was just encoded"),
        written,
    ]
    .concat()
}

/// Converts a library error. Both libraries report the position only in `Debug`, as
/// `file:line:column: what`.
fn located(error: impl std::fmt::Debug) -> Invalid {
    let message = format!("{error:?}");
    let message = message
        .strip_prefix(NAME)
        .unwrap_or(&message)
        .trim_start_matches([':', ' ']);
    let line = if message.starts_with(|c: char| c.is_ascii_digit()) {
        "line "
    } else {
        ""
    };
    Invalid(format!("{line}{message:.1000}"))
}

#[derive(Clone, Default)]
pub(super) struct Imports {
    pool: DescriptorPool,
    public_paths: HashMap<String, usize>,
}

impl Imports {
    pub(super) fn of(referenced: &[Referenced<'_>]) -> Result<Imports, Invalid> {
        let mut imports = Imports::default();
        // The library relies on the exact definitions of the well-known types, so its own versions
        // replace any referenced copies.
        for one in referenced
            .iter()
            .filter(|one| built_in::well_known(one.name).is_none())
        {
            if one.name == NAME || one.name.len() > guard::MAX_NAME_BYTES {
                return refuse(format!("a reference cannot be named \"{:.100}\"", one.name));
            }
            Source::read(one.text)
                .and_then(|source| imports.add(one.name, source))
                .map_err(|why| Invalid(format!("in the reference \"{}\": {why}", one.name)))?;
        }
        Ok(imports)
    }

    pub(super) fn compile(mut self, text: &str) -> Result<FileDescriptor, Invalid> {
        self.add(NAME, Source::read(text)?)?;
        guard::distinct_extensions(&self.pool)?;
        Ok(self
            .pool
            .get_file_by_name(NAME)
            .expect("the file was just added"))
    }

    fn add(&mut self, name: &str, source: Source) -> Result<(), Invalid> {
        let Source {
            mut file,
            encoded,
            positions,
        } = source;
        for import in &file.dependency {
            if import.starts_with(implicit::FOLDER) {
                return refuse(format!("imports below {} are reserved", implicit::FOLDER));
            }
            self.need(import)?;
        }
        guard::few_extensions(&file, &self.pool)?;
        let own = implicit::extensions(&file).into_iter();
        let own = own.map(|one| one.name().to_owned()).collect();
        let is_standard = file.package() == "google.protobuf";
        let mut options = guard::descriptor(&mut file)?;
        if encoded.is_some() && !options.is_empty() {
            return refuse("the descriptor has uninterpreted options: send the .proto text");
        }
        // A newer `descriptor.proto` declares the options that it uses.
        options
            .retain(|(_, option)| !is_standard || option.name.iter().any(|part| part.is_extension));
        let mut needed = self.declare(options, &own)?;
        for import in encoded
            .iter()
            .flat_map(|bytes| implicit::for_descriptor(bytes, &file, &self.pool))
            .collect::<Vec<_>>()
        {
            self.need(import)?;
        }
        for import in &file.dependency {
            needed.remove(import);
        }
        let mut more = self.amendment(name, &file)?;
        let needs_proto2 = implicit::needs_proto2(&file);
        if needs_proto2 || !needed.is_empty() {
            let import = implicit::import(name, Vec::from_iter(needed), needs_proto2);
            more.dependency.extend(import.name.clone());
            more.syntax = needs_proto2.then(|| "proto2".to_owned()).or(more.syntax);
            self.pool
                .add_file_descriptor_proto(import)
                .map_err(located)?;
        }
        // Fields that are appended to an encoded message are merged into it.
        let mut bytes = encoded.unwrap_or_else(|| file.encode_to_vec());
        bytes.extend(more.encode_to_vec());
        let Err(error) = self.pool.decode_file_descriptor_proto(&*bytes) else {
            return Ok(());
        };
        file.source_code_info = positions.filter(|all| all.location.len() <= MAX_POSITIONS);
        file.dependency.extend(more.dependency);
        file.syntax = more.syntax.or_else(|| file.syntax.take());
        Err(located(self.error_with_line(file).unwrap_or(error)))
    }

    /// Adds the file again to get an error with a line number. Uses a new pool, because a pool that
    /// has rejected a file cannot be reused.
    fn error_with_line(&self, file: FileDescriptorProto) -> Option<DescriptorError> {
        file.source_code_info.as_ref()?;
        let mut pool = DescriptorPool::decode(&*self.pool.encode_to_vec()).ok()?;
        pool.add_file_descriptor_proto(file).err()
    }

    /// Rewrites the options so that the library knows all of them, and returns the files that
    /// declare them. `own` has the names of the file's own extensions.
    fn declare(
        &mut self,
        options: guard::Options<'_>,
        own: &HashSet<String>,
    ) -> Result<BTreeSet<String>, Invalid> {
        let mut needed = BTreeSet::new();
        for (owner, option) in options {
            let Some(first) = option.name.first() else {
                continue;
            };
            let name = first.name_part.as_str();
            let is_known = if !first.is_extension {
                implicit::is_standard(owner, name)
            } else if name
                .rsplit('.')
                .next()
                .is_some_and(|last| own.contains(last))
            {
                true
            } else {
                if implicit::is_meta(name) && self.declaring(name).is_none() {
                    self.need(implicit::META)?;
                }
                self.declaring(name)
                    .map(|file| needed.insert(file))
                    .is_some()
            };
            if !is_known {
                self.need(implicit::UNDECLARED)?;
                needed.insert(implicit::UNDECLARED.to_owned());
                *option = implicit::as_text(owner, option);
            }
            // Java writes `(confluent.field_meta)` without a leading dot even inside a package such
            // as `io.confluent`.
            for part in &mut option.name {
                let is_qualified = part.name_part.find('.').is_some_and(|dot| dot > 0);
                if is_qualified && self.pool.get_extension_by_name(&part.name_part).is_some() {
                    part.name_part.insert(0, '.');
                }
            }
        }
        Ok(needed)
    }

    /// Returns the file that declares an extension whose full name equals or ends with `name`.
    fn declaring(&self, name: &str) -> Option<String> {
        let ending = format!(".{name}");
        let found = self.pool.get_extension_by_name(name).or_else(|| {
            self.pool
                .all_extensions()
                .find(|one| one.full_name().ends_with(&ending))
        });
        Some(found?.parent_file().name().to_owned())
    }

    /// Returns the fields to merge into the file, starting with its name. The library follows only
    /// one level of `import public`, so an imported file must also repeat the public imports of the
    /// files that it re-exports.
    fn amendment(
        &mut self,
        name: &str,
        file: &FileDescriptorProto,
    ) -> Result<FileDescriptorProto, Invalid> {
        let mut more = FileDescriptorProto {
            name: Some(name.to_owned()),
            ..Default::default()
        };
        if file.syntax.as_deref() == Some("") {
            more.syntax = Some("proto2".to_owned());
        }
        if name == NAME {
            return Ok(more);
        }
        let direct: BTreeSet<&String> = file
            .public_dependency
            .iter()
            .filter_map(|at| file.dependency.get(*at as usize))
            .collect();
        let mut further = BTreeSet::new();
        for import in direct
            .iter()
            .filter_map(|name| self.pool.get_file_by_name(name))
        {
            further.extend(
                import
                    .public_dependencies()
                    .map(|file| file.name().to_owned()),
            );
        }
        further.retain(|name| !direct.contains(name));
        let all = direct.into_iter().chain(&further);
        let paths = 1 + all
            .filter_map(|name| self.public_paths.get(name))
            .sum::<usize>();
        if paths > MAX_PUBLIC_PATHS {
            return refuse(
                "too many files are re-exported by `import public`: import them directly",
            );
        }
        self.public_paths.insert(name.to_owned(), paths);
        more.public_dependency = (file.dependency.len() as i32..)
            .take(further.len())
            .collect();
        more.dependency = further.into_iter().collect();
        Ok(more)
    }

    fn need(&mut self, import: &str) -> Result<(), Invalid> {
        if self.pool.get_file_by_name(import).is_some() {
            Ok(())
        } else if let Some(file) = built_in::well_known(import) {
            self.add(
                import,
                Source {
                    file,
                    encoded: None,
                    positions: None,
                },
            )
        } else if let Some(text) = built_in::text(import) {
            self.add(import, Source::read(&text)?)
        } else {
            refuse(format!(
                "the import \"{import:.500}\" is not among the references: register that file \
                 and refer to it by this name"
            ))
        }
    }
}
