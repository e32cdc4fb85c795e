//! One type for fields and extensions, which the library treats separately, and the text that
//! declares them.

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
    /// Returns the fields and extensions that are set in `message`.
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

    /// Returns the field's name in JSON and in option values.
    pub(super) fn key(&self) -> &str {
        match self {
            Field::Own(field) => field.name(),
            Field::Extension(field) => field.json_name(),
        }
    }

    /// Returns whether the field is encoded as a number, which includes bools and enums.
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

    /// Returns the containing oneof, ignoring the synthetic one that a descriptor creates for
    /// proto3's `optional`.
    pub(super) fn oneof(&self) -> Option<OneofDescriptor> {
        match self {
            Field::Own(field) if !self.proto().proto3_optional() => field.containing_oneof(),
            _ => None,
        }
    }

    /// Returns the label as it is written in `.proto` text.
    pub(super) fn label(&self) -> Option<&'static str> {
        let proto2 = !implicit::is_proto3(&either!(self, parent_file));
        match self.proto().label() {
            Label::Repeated => self.map_entry().is_none().then_some("repeated"),
            Label::Required => Some("required"),
            Label::Optional if self.oneof().is_some() => None,
            Label::Optional => (proto2 || self.proto().proto3_optional()).then_some("optional"),
        }
    }

    /// Returns the part of the declaration before the field's name.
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
            let key = entry.map_entry_key_field();
            let value = entry.map_entry_value_field();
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

/// Returns the name of the entry message that a map field declares.
pub(super) fn entry_name(field: &str) -> String {
    camel_case(&format!("_{field}Entry"))
}

/// Returns the default JSON name of a field.
pub(super) fn camel_case(name: &str) -> String {
    let mut words = name.split('_');
    let mut joined = words.next().unwrap_or_default().to_owned();
    for mut letters in words.map(str::chars) {
        joined.extend(letters.next().map(|first| first.to_ascii_uppercase()));
        joined.extend(letters);
    }
    joined
}
