//! Prints options and constants as `.proto` text. The library's text format is unsuitable: it
//! prints maps in a different order each time, and the text determines the schema id.

use std::cell::OnceCell;
use std::collections::{BTreeMap, HashSet};

use prost_reflect::prost_types::FileDescriptorProto;
use prost_reflect::{
    DynamicMessage, FileDescriptor, Kind, MessageDescriptor, ReflectMessage, Value,
};

use super::field::{Field, camel_case, map_value_kind};
use super::tags::{self, Retagged};
use super::{implicit, refuse};
use crate::{EntityKind, Invalid};

/// Prints the options of one file. Its methods return one `name = value` for each option.
pub(super) struct Options {
    file: FileDescriptor,
    retagged: Retagged,
    /// The names defined in any inner scope. A full name that starts with one of them may need its
    /// leading dot.
    inner_names: OnceCell<HashSet<String>>,
    /// The file as a dynamic message, which is the only way to access the options of an extension
    /// range.
    reflected: OnceCell<Option<DynamicMessage>>,
}

impl Options {
    pub(super) fn new(file: &FileDescriptor, retagged: Retagged) -> Options {
        Options {
            retagged,
            file: file.clone(),
            inner_names: OnceCell::new(),
            reflected: OnceCell::new(),
        }
    }

    pub(super) fn of(&self, options: &DynamicMessage) -> Result<Vec<String>, Invalid> {
        let mut all = Vec::new();
        for (field, value) in declared(options)? {
            let name = match &field {
                Field::Own(own) => own.name().to_owned(),
                Field::Extension(one) if one.parent_file().name() == implicit::UNDECLARED => {
                    let texts = value.as_list().unwrap_or_default().iter();
                    all.extend(texts.filter_map(Value::as_str).map(str::to_owned));
                    continue;
                }
                Field::Extension(custom) => self.custom(custom.full_name()),
            };
            let values = constants(value, &field.kind())?;
            all.extend(values.iter().map(|value| format!("{name} = {value}")));
        }
        Ok(all)
    }

    /// Prints the options of a message or a field, with its new tags if it has been retagged.
    pub(super) fn of_entity(
        &self,
        kind: EntityKind,
        full_name: &str,
        mut options: DynamicMessage,
    ) -> Result<Vec<String>, Invalid> {
        let new = self.retagged.get(full_name);
        let new = new.map(|new| tags::replace(&mut options, kind, new));
        Ok([self.of(&options)?, new.unwrap_or_default()].concat())
    }

    pub(super) fn of_field(&self, field: &Field) -> Result<Vec<String>, Invalid> {
        let proto = field.proto();
        let mut all = Vec::new();
        match (&proto.default_value, field.kind()) {
            (None, _) => {}
            (Some(name), Kind::Enum(_)) => all.push(format!("default = {name}")),
            (_, kind) => {
                let value = constants(&field.default_value(), &kind)?.concat();
                all.push(format!("default = {value}"));
            }
        }
        if matches!(field, Field::Own(_)) && proto.json_name() != camel_case(proto.name()) {
            all.push(format!("json_name = {}", quoted(proto.json_name())));
        }
        let is_packed = proto.options.as_ref().is_some_and(|all| all.packed());
        if is_packed && !(field.is_numeric() && field.label() == Some("repeated")) {
            let name = proto.name();
            return refuse(format!(
                "{name} cannot be packed: only repeated numbers can"
            ));
        }
        if proto.options.is_some() || !self.retagged.is_empty() {
            all.extend(self.of_entity(EntityKind::Field, field.full_name(), field.options())?);
        }
        Ok(all)
    }

    pub(super) fn of_range(
        &self,
        message: &MessageDescriptor,
        index: usize,
    ) -> Result<Vec<String>, Invalid> {
        const EXTENSION_RANGE: i32 = 5;
        const OPTIONS: i32 = 3;
        fn part(of: &DynamicMessage, number: i32) -> Option<&Value> {
            Some(
                of.fields()
                    .find(|(field, _)| field.number() == number as u32)?
                    .1,
            )
        }
        let reflect = || {
            let plain = FileDescriptorProto::default().descriptor();
            let extended = self
                .file
                .parent_pool()
                .get_message_by_name(plain.full_name());
            DynamicMessage::decode(extended.unwrap_or(plain), &*self.file.encode_to_vec()).ok()
        };
        let find = || {
            message.descriptor_proto().extension_range[index]
                .options
                .as_ref()?;
            let mut at = self.reflected.get_or_init(reflect).as_ref()?;
            for step in [message.path(), &[EXTENSION_RANGE, index as i32]]
                .concat()
                .chunks(2)
            {
                at = part(at, step[0])?
                    .as_list()?
                    .get(step[1] as usize)?
                    .as_message()?;
            }
            part(at, OPTIONS)?.as_message()
        };
        find().map_or_else(|| Ok(Vec::new()), |options| self.of(options))
    }

    /// Prints the name of a custom option. The leading dot is omitted where that is safe, because
    /// clients look options up by their spelling.
    fn custom(&self, full_name: &str) -> String {
        let inner_names = self.inner_names.get_or_init(|| {
            let pool = self.file.parent_pool();
            let mut names = HashSet::new();
            let mut add = |name: &str| names.extend(name.split('.').skip(1).map(str::to_owned));
            pool.files().for_each(|one| add(one.package_name()));
            pool.all_messages().for_each(|one| add(one.full_name()));
            pool.all_enums().for_each(|one| add(one.full_name()));
            pool.all_extensions().for_each(|one| add(one.full_name()));
            pool.services().for_each(|one| add(one.full_name()));
            names
        });
        let hidden = full_name
            .split('.')
            .next()
            .is_some_and(|first| inner_names.contains(first));
        format!("({}{full_name})", if hidden { "." } else { "" })
    }
}

fn declared(message: &DynamicMessage) -> Result<impl Iterator<Item = (Field, &Value)>, Invalid> {
    match message.unknown_fields().next() {
        None => Ok(Field::set_in(message)),
        Some(unknown) => refuse(format!(
            "an option sets field {} of {}, which no import declares: add the file that does to \
             the references, or leave the option out",
            unknown.number(),
            message.descriptor().full_name()
        )),
    }
}

/// Prints a value as constants: one for each element of a list or map, otherwise exactly one.
fn constants(value: &Value, kind: &Kind) -> Result<Vec<String>, Invalid> {
    let one = match value {
        Value::Bool(value) => value.to_string(),
        Value::I32(value) => value.to_string(),
        Value::I64(value) => value.to_string(),
        Value::U32(value) => value.to_string(),
        Value::U64(value) => value.to_string(),
        Value::F32(value) => format!("{value:?}").to_lowercase(),
        Value::F64(value) => format!("{value:?}").to_lowercase(),
        Value::String(text) => quoted(text),
        Value::Bytes(bytes) => quoted_bytes(bytes),
        Value::EnumNumber(number) => {
            let named = kind.as_enum().and_then(|values| values.get_value(*number));
            named.map_or_else(|| number.to_string(), |value| value.name().to_owned())
        }
        Value::Message(message) => braced(message)?,
        Value::List(values) => {
            return values
                .iter()
                .map(|one| Ok(constants(one, kind)?.concat()))
                .collect();
        }
        Value::Map(entries) => {
            let kind = map_value_kind(kind);
            let entries = BTreeMap::from_iter(entries)
                .into_iter()
                .map(|(key, value)| {
                    let key = constants(&key.clone().into(), &kind)?.concat();
                    let value = constants(value, &kind)?.concat();
                    Ok(format!("{{key: {key}, value: {value}}}"))
                });
            return entries.collect();
        }
    };
    Ok(vec![one])
}

fn braced(message: &DynamicMessage) -> Result<String, Invalid> {
    let mut parts = Vec::new();
    for (field, value) in declared(message)? {
        let group = field.group().filter(|_| matches!(field, Field::Own(_)));
        let name = group
            .as_ref()
            .map_or_else(|| field.key(), MessageDescriptor::name);
        let values = constants(value, &field.kind())?;
        // protobufjs, the parser that kafkajs uses, accepts only scalars between square brackets.
        if value.as_list().is_some() && field.kind().as_message().is_none() {
            parts.push(format!("{name}: [{}]", values.join(", ")));
        } else {
            parts.extend(values.iter().map(|value| format!("{name}: {value}")));
        }
    }
    Ok(format!("{{{}}}", parts.join(", ")))
}

pub(super) fn quoted(text: &str) -> String {
    let letter = |c: char| {
        if c.is_ascii() {
            escaped(c as u8)
        } else {
            c.to_string()
        }
    };
    format!("\"{}\"", text.chars().map(letter).collect::<String>())
}

pub(super) fn quoted_bytes(bytes: &[u8]) -> String {
    format!(
        "\"{}\"",
        bytes.iter().copied().map(escaped).collect::<String>()
    )
}

fn escaped(byte: u8) -> String {
    match byte {
        b'\'' => "'".to_owned(),
        b'\n' | b'\r' | b'\t' | b' '..=b'~' => byte.escape_ascii().to_string(),
        _ => format!("\\{byte:03o}"),
    }
}
