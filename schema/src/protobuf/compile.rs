//! From text or base64 to a descriptor whose names are resolved. Files are added one by one, each
//! after its imports: protox's own compiler would recurse along a chain of them.

use std::collections::{BTreeSet, HashMap};

use base64::prelude::{BASE64_STANDARD_NO_PAD, Engine};
use prost_reflect::prost::Message;
use prost_reflect::prost_types::{FileDescriptorProto, SourceCodeInfo};
use prost_reflect::{DescriptorPool, FileDescriptor};

use super::{built_in, guard, refuse};
use crate::{Invalid, Referenced};

/// Text has no file name. Clients know this one from Confluent's registry.
const NAME: &str = "default";
/// The library searches all positions for each error and each option.
const MAX_POSITIONS: usize = 20_000;
/// The library walks every path of `import public`, and their number can double with each file.
const MAX_PUBLIC_PATHS: usize = 2000;

struct Source {
    file: FileDescriptorProto,
    /// A client's descriptor as it came: `file` has no room for its custom options.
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
            let encoded = Some(without_positions(&bytes).ok_or_else(neither)?);
            return Ok(Source {
                file,
                encoded,
                positions: None,
            });
        }
        guard::text(text)?;
        let text = &guard::with_long_lines_in_ascii(text);
        let mut file: FileDescriptorProto = protox::file::File::from_source(NAME, text)
            .map_err(located)?
            .into();
        let positions = file.source_code_info.take();
        Ok(Source {
            file,
            encoded: None,
            positions,
        })
    }
}

fn without_positions(mut rest: &[u8]) -> Option<Vec<u8>> {
    use prost_reflect::prost::encoding::{DecodeContext, decode_key, skip_field};
    const SOURCE_CODE_INFO: u32 = 9;
    let mut kept = Vec::new();
    while !rest.is_empty() {
        let before = rest;
        let (number, wire_type) = decode_key(&mut rest).ok()?;
        skip_field(wire_type, number, &mut rest, DecodeContext::default()).ok()?;
        if number != SOURCE_CODE_INFO {
            kept.extend(&before[..before.len() - rest.len()]);
        }
    }
    Some(kept)
}

/// Both libraries tell the place only in `Debug`, as `file:line:column: what`.
fn located(error: impl std::fmt::Debug) -> Invalid {
    let told = format!("{error:?}");
    let told = told
        .strip_prefix(NAME)
        .unwrap_or(&told)
        .trim_start_matches([':', ' ']);
    let line = if told.starts_with(|c: char| c.is_ascii_digit()) {
        "line "
    } else {
        ""
    };
    Invalid(format!("{line}{told:.1000}"))
}

#[derive(Clone, Default)]
pub(super) struct Imports {
    pool: DescriptorPool,
    public_paths: HashMap<String, usize>,
}

impl Imports {
    pub(super) fn of(referenced: &[Referenced<'_>]) -> Result<Imports, Invalid> {
        let mut imports = Imports::default();
        // The library relies on the shape of the well-known types, so its own stand in for copies.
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
        Ok(self.pool.get_file_by_name(NAME).expect("it was just added"))
    }

    fn add(&mut self, name: &str, source: Source) -> Result<(), Invalid> {
        let Source {
            mut file,
            encoded,
            positions,
        } = source;
        for import in &file.dependency {
            self.need(import)?;
        }
        guard::few_extensions(&file, &self.pool)?;
        let options = guard::descriptor(&mut file)?;
        if encoded.is_some() && !options.is_empty() {
            return refuse("the descriptor has uninterpreted options: send the .proto text");
        }
        // Java writes `(confluent.field_meta)` also inside of a package like `io.confluent`.
        for part in options.into_iter().flat_map(|option| &mut option.name) {
            let is_qualified = part.name_part.find('.').is_some_and(|dot| dot > 0);
            if is_qualified && self.pool.get_extension_by_name(&part.name_part).is_some() {
                part.name_part.insert(0, '.');
            }
        }
        // What is appended to an encoded message is merged into it.
        let mut bytes = encoded.unwrap_or_else(|| file.encode_to_vec());
        bytes.extend(self.amendment(name, &file)?.encode_to_vec());
        let Err(error) = self.pool.decode_file_descriptor_proto(&*bytes) else {
            return Ok(());
        };
        // Once more, for the line. A pool that has refused a file is not fit for another.
        let source_code_info = positions.filter(|all| all.location.len() <= MAX_POSITIONS);
        let again = source_code_info.and_then(|positions| {
            file.source_code_info = Some(positions);
            DescriptorPool::decode(&*self.pool.encode_to_vec())
                .ok()?
                .add_file_descriptor_proto(file)
                .err()
        });
        Err(located(again.unwrap_or(error)))
    }

    /// The file's name; and since the library sees through only one `import public`, a file that
    /// is imported repeats those of the files that it passes on.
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
            return refuse("too many files are passed on by `import public`: import them directly");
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
