//! A field or an extension, which the library keeps apart, and the words that declare it.

use prost_reflect::prost_types::FieldDescriptorProto;
use prost_reflect::prost_types::field_descriptor_proto::{Label, Type};
use prost_reflect::{
    DynamicMessage, ExtensionDescriptor, FieldDescriptor, Kind, MessageDescriptor, OneofDescriptor,
    Value,
};

use super::implicit;

pub(super) enum Field {
    Own(FieldDescriptor),
    Extension(ExtensionDescriptor),
}

macro_rules! either {
    ($field:expr, $method:ident) => {
        match $field {
            Field::Own(field) => field.$method(),
            Field::Extension(field) => field.$method(),
        }
    };
}

impl Field {
    /// Those that have a value in `message`.
    pub(super) fn set_in(message: &DynamicMessage) -> impl Iterator<Item = (Field, &Value)> {
        let own = message
            .fields()
            .map(|(field, value)| (Field::Own(field), value));
        own.chain(
            message
                .extensions()
                .map(|(field, value)| (Field::Extension(field), value)),
        )
    }

    pub(super) fn proto(&self) -> &FieldDescriptorProto {
        either!(self, field_descriptor_proto)
    }

    pub(super) fn full_name(&self) -> &str {
        either!(self, full_name)
    }

    pub(super) fn kind(&self) -> Kind {
        either!(self, kind)
    }

    pub(super) fn options(&self) -> DynamicMessage {
        either!(self, options)
    }

    pub(super) fn default_value(&self) -> Value {
        either!(self, default_value)
    }

    /// Its name in JSON and in the value of an option.
    pub(super) fn key(&self) -> &str {
        match self {
            Field::Own(field) => field.name(),
            Field::Extension(field) => field.json_name(),
        }
    }

    /// Bools and enums are numbers on the wire.
    pub(super) fn is_numeric(&self) -> bool {
        !matches!(self.kind(), Kind::String | Kind::Bytes | Kind::Message(_))
    }

    pub(super) fn group(&self) -> Option<MessageDescriptor> {
        self.kind()
            .as_message()
            .filter(|_| self.proto().r#type() == Type::Group)
            .cloned()
    }

    pub(super) fn map_entry(&self) -> Option<MessageDescriptor> {
        self.kind()
            .as_message()
            .filter(|message| message.is_map_entry())
            .cloned()
    }

    /// Not the one that a descriptor wraps around proto3's `optional`.
    pub(super) fn oneof(&self) -> Option<OneofDescriptor> {
        match self {
            Field::Own(field) if !self.proto().proto3_optional() => field.containing_oneof(),
            _ => None,
        }
    }

    /// As it stands in the text.
    pub(super) fn label(&self) -> Option<&'static str> {
        let proto2 = !implicit::is_proto3(&either!(self, parent_file));
        match self.proto().label() {
            Label::Repeated => self.map_entry().is_none().then_some("repeated"),
            Label::Required => Some("required"),
            Label::Optional if self.oneof().is_some() => None,
            Label::Optional => (proto2 || self.proto().proto3_optional()).then_some("optional"),
        }
    }

    /// All that stands before its name.
    pub(super) fn declaration(&self) -> String {
        match self.label() {
            Some(label) => format!("{label} {}", self.type_name()),
            None => self.type_name(),
        }
    }

    fn type_name(&self) -> String {
        let name = |kind: Kind| match kind {
            Kind::Message(message) => format!(".{}", message.full_name()),
            Kind::Enum(values) => format!(".{}", values.full_name()),
            scalar => format!("{scalar:?}"),
        };
        if let Some(entry) = self.map_entry() {
            let (key, value) = (entry.map_entry_key_field(), entry.map_entry_value_field());
            format!("map<{}, {}>", name(key.kind()), name(value.kind()))
        } else if let Some(group) = self.group() {
            format!("group {}", group.name())
        } else {
            name(self.kind())
        }
    }
}

pub(super) fn map_value_kind(map: &Kind) -> Kind {
    let entry = map.as_message().expect("a map has entries");
    entry.map_entry_value_field().kind()
}

/// Of the message that a map declares.
pub(super) fn entry_name(field: &str) -> String {
    camel_case(&format!("_{field}Entry"))
}

/// The JSON name of a field that chooses none.
pub(super) fn camel_case(name: &str) -> String {
    let mut words = name.split('_');
    let mut joined = words.next().unwrap_or_default().to_owned();
    for mut letters in words.map(str::chars) {
        joined.extend(letters.next().map(|first| first.to_ascii_uppercase()));
        joined.extend(letters);
    }
    joined
}
