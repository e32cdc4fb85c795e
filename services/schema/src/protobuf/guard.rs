//! Rejects input before the libraries see it: input that would make them use unbounded stack or
//! memory, and errors that protoc detects but they do not.

use std::collections::{HashMap, HashSet};
use std::sync::LazyLock;

use prost_reflect::DescriptorPool;
use prost_reflect::prost_types::field_descriptor_proto::{Label, Type};
use prost_reflect::prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorProto,
    UninterpretedOption,
};
use regex::Regex;

use super::field::entry_name;
use super::{implicit, refuse};
use crate::Invalid;

/// The maximum length of a full name. Each field stores a copy of its message's full name.
pub(super) const MAX_NAME_BYTES: usize = 512;
/// The maximum nesting of brackets and number of parts in a name. Both nest the value of an option.
const MAX_DEPTH: usize = 40;
/// The maximum number of ranges in a message. Each field is checked against each range.
const MAX_RANGES: usize = 1000;
/// The maximum number of extensions. They are searched linearly for each custom option.
const MAX_EXTENSIONS: usize = 2000;
/// The limit on copied options. The options of an `extensions` statement are copied for each of its
/// ranges.
const MAX_COPIED_BYTES: usize = 1 << 20;

const EDITIONS: &str = "editions are not supported: use syntax \"proto3\" or \"proto2\"";

pub(super) static TOKEN: LazyLock<Regex> = LazyLock::new(|| {
    let comment = r"(?://|#).*|/\*(?s:.*?)(?:\*/|$)";
    let string = r#""(?:[^"\\\n]|\\.)*"?|'(?:[^'\\\n]|\\.)*'?"#;
    Regex::new(&format!(r"{comment}|{string}|[0-9A-Za-z_]+|[.,;=\[{{}}<>]"))
        .expect("a valid pattern")
});

pub(super) fn text(text: &str) -> Result<(), Invalid> {
    let mut depth = 0usize;
    let mut parts = 0;
    let mut name_bytes = 0;
    let mut copied = 0;
    // Inside an `extensions` statement: its depth, its number of commas, and whether its options
    // have started.
    let mut ranges: Option<(usize, usize, bool)> = None;
    let mut last = "";
    let tokens = TOKEN.find_iter(text).map(|token| token.as_str());
    for token in tokens.filter(|token| !token.starts_with(['/', '#'])) {
        match (token, &mut ranges) {
            (";", Some((at, ..))) if depth <= *at => ranges = None,
            (_, Some((_, commas, true))) => copied += *commas * token.len(),
            (",", Some((_, commas, _))) => *commas += 1,
            ("[", Some((.., in_options))) => *in_options = true,
            ("{" | "}" | "=", _) => ranges = None,
            ("extensions", _) => ranges = Some((depth, 0, false)),
            _ => {}
        }
        match token {
            "edition" if last.is_empty() => return refuse(EDITIONS),
            "{" | "<" => depth += 1,
            "}" | ">" => depth = depth.saturating_sub(1),
            "." => parts += 1,
            _ if token.starts_with(['"', '\'']) => {}
            _ if last == "." => name_bytes += token.len(),
            _ => (parts, name_bytes) = (0, token.len()),
        }
        if depth.max(parts) > MAX_DEPTH {
            return refuse(format!(
                "the schema is nested more than {MAX_DEPTH} levels deep"
            ));
        } else if name_bytes > MAX_NAME_BYTES {
            return too_long(token);
        } else if copied > MAX_COPIED_BYTES {
            return refuse("too many ranges of `extensions` share their options: use fewer");
        }
        last = token;
    }
    Ok(())
}

/// Escapes non-ASCII bytes in long lines. protox's lexer uses a stack frame for each such byte in a
/// string or comment, but none for the equivalent escape. Short lines are unchanged, so that errors
/// report the right column.
pub(super) fn with_long_lines_in_ascii(text: &str) -> String {
    let mut safe = String::with_capacity(text.len());
    for line in text.split_inclusive('\n') {
        if line.len() <= 500 {
            safe += line;
            continue;
        }
        for byte in line.bytes() {
            if byte.is_ascii() {
                safe.push(byte.into())
            } else {
                safe += &format!("\\{byte:03o}")
            }
        }
    }
    safe
}

/// Checks the number of extensions before `file` is added to `pool`.
pub(super) fn few_extensions(
    file: &FileDescriptorProto,
    pool: &DescriptorPool,
) -> Result<(), Invalid> {
    let own = implicit::extensions(file).len();
    if own + pool.all_extensions().len() > MAX_EXTENSIONS {
        return refuse(format!(
            "the schema and its imports have more than {MAX_EXTENSIONS} extensions"
        ));
    }
    Ok(())
}

pub(super) fn distinct_extensions(pool: &DescriptorPool) -> Result<(), Invalid> {
    let mut taken = HashSet::new();
    for one in pool.all_extensions() {
        let message = one.field_descriptor_proto().extendee();
        let number = one.number();
        if !taken.insert((message.to_owned(), number)) {
            return refuse(format!(
                "two extensions of {message} have the number {number}"
            ));
        }
    }
    Ok(())
}

fn too_long<T>(name: &str) -> Result<T, Invalid> {
    refuse(format!(
        "the full name of {name:.100} is longer than {MAX_NAME_BYTES} bytes"
    ))
}

/// Uninterpreted options, each with the kind of its owner, such as `Field` for `FieldOptions`.
pub(super) type Options<'a> = Vec<(&'static str, &'a mut UninterpretedOption)>;

macro_rules! options_of {
    ($owner:literal, $one:expr) => {
        $one.options
            .iter_mut()
            .flat_map(|options| &mut options.uninterpreted_option)
            .map(|option| ($owner, option))
    };
}

/// Validates a descriptor. Returns all of its options that are still uninterpreted.
pub(super) fn descriptor(file: &mut FileDescriptorProto) -> Result<Options<'_>, Invalid> {
    match file.syntax() {
        "" | "proto2" | "proto3" => {}
        "editions" => return refuse(EDITIONS),
        other => return refuse(format!("the syntax {other:?} is neither proto2 nor proto3")),
    }
    let mut imports = HashSet::new();
    if let Some(twice) = file.dependency.iter().find(|name| !imports.insert(*name)) {
        return refuse(format!("\"{twice}\" is imported twice"));
    }
    let scope = match file.package() {
        "" => 0,
        package if package.split('.').count() > MAX_DEPTH => {
            return refuse(format!("the package has more than {MAX_DEPTH} parts"));
        }
        package => package.split('.').try_fold(0, named)?,
    };
    let mut options: Options<'_> = options_of!("File", file).collect();
    for one in &mut file.message_type {
        if is_map_entry(one) {
            return no_map(one.name());
        }
        message(scope, one, &mut options)?;
    }
    enums(scope, &mut file.enum_type, &mut options)?;
    fields(scope, &mut file.extension, &mut options)?;
    for service in &mut file.service {
        let scope = named(scope, service.name())?;
        options.extend(options_of!("Service", service));
        for method in &mut service.method {
            named(scope, method.name())?;
            options.extend(options_of!("Method", method));
        }
    }
    Ok(options)
}

/// Validates a name and returns the length of the full name. A descriptor can contain any string as
/// a name, and names are printed as `.proto` text.
fn named(scope: usize, name: &str) -> Result<usize, Invalid> {
    if scope + name.len() > MAX_NAME_BYTES {
        return too_long(name);
    }
    let begins_well = name.starts_with(|c: char| !c.is_ascii_digit());
    if !begins_well || !name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_') {
        return refuse(format!(
            "{name:?} is not a valid name: use letters, digits and _"
        ));
    }
    Ok(scope + name.len() + 1)
}

fn message<'a>(
    scope: usize,
    one: &'a mut DescriptorProto,
    options: &mut Options<'a>,
) -> Result<(), Invalid> {
    let scope = named(scope, one.name())?;
    let reserved = one
        .reserved_range
        .iter()
        .map(|range| (range.start(), range.end()));
    let all = reserved.chain(
        one.extension_range
            .iter()
            .map(|range| (range.start(), range.end())),
    );
    ranges(
        one.name(),
        all.map(|(start, end)| (start.into(), i64::from(end) - 1))
            .collect(),
    )?;
    unreserved(
        &one.reserved_name,
        one.field.iter().map(|field| field.name()),
    )?;
    maps(one)?;
    options.extend(options_of!("Message", one));
    options.extend(
        one.extension_range
            .iter_mut()
            .flat_map(|range| options_of!("ExtensionRange", range)),
    );
    for oneof in &mut one.oneof_decl {
        named(scope, oneof.name())?;
        options.extend(options_of!("Oneof", oneof));
    }
    fields(scope, &mut one.field, options)?;
    fields(scope, &mut one.extension, options)?;
    enums(scope, &mut one.enum_type, options)?;
    one.nested_type
        .iter_mut()
        .try_for_each(|nested| message(scope, nested, options))
}

fn fields<'a>(
    scope: usize,
    all: &'a mut [FieldDescriptorProto],
    options: &mut Options<'a>,
) -> Result<(), Invalid> {
    for field in all {
        named(scope, field.name())?;
        options.extend(options_of!("Field", field));
    }
    Ok(())
}

fn enums<'a>(
    scope: usize,
    all: &'a mut [EnumDescriptorProto],
    options: &mut Options<'a>,
) -> Result<(), Invalid> {
    for one in all {
        named(scope, one.name())?;
        let reserved = one.reserved_range.iter();
        ranges(
            one.name(),
            reserved
                .map(|range| (range.start().into(), range.end().into()))
                .collect(),
        )?;
        unreserved(
            &one.reserved_name,
            one.value.iter().map(|value| value.name()),
        )?;
        options.extend(options_of!("Enum", one));
        for value in &mut one.value {
            named(scope, value.name())?;
            options.extend(options_of!("EnumValue", value));
        }
    }
    Ok(())
}

/// Validates number ranges, each given by its first and last number.
fn ranges(owner: &str, mut all: Vec<(i64, i64)>) -> Result<(), Invalid> {
    if all.len() > MAX_RANGES {
        return refuse(format!(
            "{owner} has more than {MAX_RANGES} ranges: join them with `to`"
        ));
    }
    all.sort_unstable();
    if all.iter().any(|(first, last)| first > last)
        || all.windows(2).any(|two| two[0].1 >= two[1].0)
    {
        return refuse(format!(
            "the number ranges in {owner} overlap or run backwards"
        ));
    }
    Ok(())
}

fn unreserved<'a>(
    reserved: &[String],
    mut names: impl Iterator<Item = &'a str>,
) -> Result<(), Invalid> {
    let reserved: HashSet<&str> = reserved.iter().map(String::as_str).collect();
    match names.find(|name| reserved.contains(name)) {
        Some(name) => refuse(format!("the name {name} is reserved: choose another")),
        None => Ok(()),
    }
}

/// Returns whether the message is a map entry. Java's serializer writes maps as messages with
/// `option map_entry = true`.
pub(super) fn is_map_entry(message: &DescriptorProto) -> bool {
    let says_so = |option: &UninterpretedOption| {
        matches!(&option.name[..], [name] if name.name_part == "map_entry" && !name.is_extension)
            && option.identifier_value() == "true"
    };
    let options = message.options.as_ref();
    options.is_some_and(|all| all.map_entry() || all.uninterpreted_option.iter().any(says_so))
}

fn maps(message: &DescriptorProto) -> Result<(), Invalid> {
    let repeated = message
        .field
        .iter()
        .filter(|field| field.label() == Label::Repeated);
    let types: HashMap<String, &str> = repeated
        .map(|field| (entry_name(field.name()), field.type_name()))
        .collect();
    let is = |field: &FieldDescriptorProto, number| {
        field.number() == number
            && field.label() == Label::Optional
            && field.r#type() != Type::Group
    };
    let is_key = |key: &FieldDescriptorProto| {
        key.type_name().is_empty()
            && !matches!(key.r#type(), Type::Float | Type::Double | Type::Bytes)
    };
    for entry in message
        .nested_type
        .iter()
        .filter(|nested| is_map_entry(nested))
    {
        let used = types
            .get(entry.name())
            .is_some_and(|name| name.ends_with(entry.name()));
        let pair =
            matches!(&entry.field[..], [key, value] if is(key, 1) && is_key(key) && is(value, 2));
        if !used || !pair || !entry.nested_type.is_empty() {
            return no_map(entry.name());
        }
    }
    Ok(())
}

pub(super) fn no_map<T>(name: &str) -> Result<T, Invalid> {
    refuse(format!(
        "{name:.500} is not the entry of one map: declare the field as map<key, value>"
    ))
}
