//! The tags of messages and fields, which are stored in the options `confluent.message_meta` and
//! `field_meta`.

use std::collections::HashMap;

use prost_reflect::{DynamicMessage, ExtensionDescriptor, FileDescriptor, Value};

use super::compare::local_name;
use super::options::quoted;
use crate::Invalid;
use crate::tags::{Entity, EntityKind, Tagged, Visit};

/// The new tags, keyed by the full name of a message or field.
pub(super) type Retagged = HashMap<String, Vec<String>>;

pub(super) fn visit_all(file: &FileDescriptor, visit: &mut Visit<'_>) -> Result<Retagged, Invalid> {
    let mut retagged = Retagged::new();
    let mut offer = |kind, path, full_name: &str, other: Option<String>, options| {
        let tags = tags_in(&options, kind);
        let other_paths = other.into_iter().chain([full_name.to_owned()]).collect();
        let new = visit(Entity {
            tagged: Tagged { kind, path, tags },
            other_paths,
        })?;
        retagged.extend(new.map(|tags| (full_name.to_owned(), tags)));
        Ok::<_, Invalid>(())
    };
    for message in super::messages(file) {
        let name = local_name(&message);
        offer(
            EntityKind::Record,
            name.to_owned(),
            message.full_name(),
            None,
            message.options(),
        )?;
        for field in message.fields() {
            let in_oneof = field.containing_oneof();
            let in_oneof =
                in_oneof.map(|oneof| format!("{name}.{}.{}", oneof.name(), field.name()));
            let path = format!("{name}.{}", field.name());
            offer(
                EntityKind::Field,
                path,
                field.full_name(),
                in_oneof,
                field.options(),
            )?;
        }
    }
    Ok(retagged)
}

fn option_name(kind: EntityKind) -> &'static str {
    match kind {
        EntityKind::Record => "confluent.message_meta",
        EntityKind::Field => "confluent.field_meta",
    }
}

fn meta(
    options: &DynamicMessage,
    kind: EntityKind,
) -> Option<(ExtensionDescriptor, DynamicMessage)> {
    let mut all = options.extensions();
    let (extension, value) = all.find(|(one, _)| one.full_name() == option_name(kind))?;
    Some((extension, value.as_message()?.clone()))
}

fn tags_in(options: &DynamicMessage, kind: EntityKind) -> Vec<String> {
    let find = || {
        let (_, meta) = meta(options, kind)?;
        let tags = meta.get_field_by_name("tags")?;
        let texts = tags.as_list()?.iter().filter_map(Value::as_str);
        Some(texts.map(str::to_owned).collect())
    };
    find().unwrap_or_default()
}

/// Removes the old tags from `options`, and returns a `name = value` for each new tag.
pub(super) fn replace(
    options: &mut DynamicMessage,
    kind: EntityKind,
    tags: &[String],
) -> Vec<String> {
    if let Some((extension, mut meta)) = meta(options, kind) {
        meta.clear_field_by_name("tags");
        options.clear_extension(&extension);
        if meta.fields().next().is_some() {
            options.set_extension(&extension, Value::Message(meta));
        }
    }
    let line = |tag: &String| format!("({}).tags = {}", option_name(kind), quoted(tag));
    tags.iter().map(line).collect()
}
