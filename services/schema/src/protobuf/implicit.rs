//! Implicit imports, which make the library compile the files that Confluent's registry accepts.
//! They are all added through one extra import at the end of the list, which is neither printed nor
//! served.
//!
//! - An option that a known file declares, such as `confluent.field_meta`, imports that file.
//! - Any other option is carried as text in a dedicated extension.
//! - The library rejects proto3 fields such as `deleted` and `__deleted` in the same message. Such
//!   a file is compiled as proto2, which reads the same records, and the name of the extra import
//!   records that it was proto3.

use std::collections::HashSet;

use prost_reflect::prost::encoding::{WireType, encode_key};
use prost_reflect::prost_types::uninterpreted_option::NamePart;
use prost_reflect::prost_types::{
    DescriptorProto, FieldDescriptorProto, FileDescriptorProto, UninterpretedOption,
};
use prost_reflect::{DescriptorPool, FileDescriptor, Syntax};

use super::options::{quoted, quoted_bytes};

pub(super) const FOLDER: &str = "ottla/implicit/";
const OF_PROTO3: &str = "ottla/implicit/proto3/";
pub(super) const META: &str = "confluent/meta.proto";
const META_NUMBER: u32 = 1088;
pub(super) const UNDECLARED: &str = "ottla/implicit/undeclared.proto";
const UNDECLARED_NUMBER: u32 = 536_870_088;
const OWNERS: [&str; 9] = [
    "File",
    "Message",
    "Field",
    "Oneof",
    "ExtensionRange",
    "Enum",
    "EnumValue",
    "Service",
    "Method",
];

/// The text of [`UNDECLARED`].
pub(super) fn undeclared_file() -> String {
    let extensions = OWNERS.map(|owner| {
        let field = format!("repeated string of{owner} = {UNDECLARED_NUMBER};");
        format!("extend google.protobuf.{owner}Options {{ {field} }}")
    });
    let head = "package ottla_undeclared; import 'google/protobuf/descriptor.proto';";
    format!("{head} {}", extensions.concat())
}

/// Returns the extra import for the file `name`, which re-exports the files in `needed`.
pub(super) fn import(name: &str, needed: Vec<String>, was_proto3: bool) -> FileDescriptorProto {
    let folder = if was_proto3 {
        OF_PROTO3
    } else {
        "ottla/implicit/plain/"
    };
    FileDescriptorProto {
        name: Some(format!("{folder}{name}")),
        public_dependency: (0..needed.len() as i32).collect(),
        dependency: needed,
        ..Default::default()
    }
}

/// Returns whether the author wrote the file as proto3.
pub(super) fn is_proto3(file: &FileDescriptor) -> bool {
    let last = file.file_descriptor_proto().dependency.last();
    file.syntax() == Syntax::Proto3 || last.is_some_and(|name| name.starts_with(OF_PROTO3))
}

pub(super) fn needs_proto2(file: &FileDescriptorProto) -> bool {
    fn has_similar_fields(message: &DescriptorProto) -> bool {
        let mut seen = HashSet::new();
        let mut names = message.field.iter().map(|field| field.name());
        names.any(|name| !seen.insert(name.replace('_', "").to_ascii_lowercase()))
            || message.nested_type.iter().any(has_similar_fields)
    }
    file.syntax() == "proto3" && file.message_type.iter().any(has_similar_fields)
}

/// Returns the extensions that the file itself declares.
pub(super) fn extensions(file: &FileDescriptorProto) -> Vec<&FieldDescriptorProto> {
    let mut all = Vec::from_iter(&file.extension);
    let mut left = Vec::from_iter(&file.message_type);
    while let Some(message) = left.pop() {
        all.extend(&message.extension);
        left.extend(&message.nested_type);
    }
    all
}

/// Returns the files needed for options that a descriptor may set without importing them. The check
/// searches the raw bytes for the field's key, and a false positive only costs time.
pub(super) fn for_descriptor(
    encoded: &[u8],
    file: &FileDescriptorProto,
    pool: &DescriptorPool,
) -> Vec<&'static str> {
    let own = extensions(file);
    let lacks = |number: u32| {
        let mut key = Vec::new();
        encode_key(number, WireType::LengthDelimited, &mut key);
        encoded.windows(key.len()).any(|bytes| bytes == key)
            && own.iter().all(|one| one.number() as u32 != number)
            && pool.all_extensions().all(|one| one.number() != number)
    };
    let all = [(META, META_NUMBER), (UNDECLARED, UNDECLARED_NUMBER)].into_iter();
    all.filter(|one| lacks(one.1)).map(|one| one.0).collect()
}

pub(super) fn is_meta(option: &str) -> bool {
    let name = option.trim_start_matches('.').strip_prefix("confluent.");
    let owner = name.and_then(|name| name.strip_suffix("_meta"));
    matches!(
        owner,
        Some("file" | "message" | "field" | "enum" | "enum_value")
    )
}

/// Returns whether `descriptor.proto` defines this option.
pub(super) fn is_standard(owner: &str, option: &str) -> bool {
    let options = format!("google.protobuf.{owner}Options");
    let options = DescriptorPool::global().get_message_by_name(&options);
    options.is_some_and(|all| all.get_field_by_name(option).is_some())
}

/// Converts an option to the [`UNDECLARED`] option that carries it as the text `name = value`.
pub(super) fn as_text(owner: &str, option: &UninterpretedOption) -> UninterpretedOption {
    let parts = option.name.iter().map(|part| {
        if part.is_extension {
            format!("({})", part.name_part)
        } else {
            part.name_part.clone()
        }
    });
    let text = |bytes: &Vec<u8>| str::from_utf8(bytes).map_or_else(|_| quoted_bytes(bytes), quoted);
    let value = (option.identifier_value.clone())
        .or_else(|| option.positive_int_value.map(|n| n.to_string()))
        .or_else(|| option.negative_int_value.map(|n| n.to_string()))
        .or_else(|| option.double_value.map(|n| format!("{n:?}").to_lowercase()))
        .or_else(|| option.string_value.as_ref().map(text))
        .unwrap_or_else(|| format!("{{{}}}", option.aggregate_value()));
    UninterpretedOption {
        name: vec![NamePart {
            name_part: format!(".ottla_undeclared.of{owner}"),
            is_extension: true,
        }],
        string_value: Some(format!("{} = {value}", Vec::from_iter(parts).join(".")).into()),
        ..Default::default()
    }
}
