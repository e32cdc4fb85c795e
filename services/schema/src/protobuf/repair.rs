//! Rewrites syntax that Confluent's registry accepts but our libraries do not, in files that
//! arrived as text. A file that the libraries accept is left unchanged.

use std::collections::{HashMap, HashSet};

use prost_reflect::prost_types::field_descriptor_proto::Label;
use prost_reflect::prost_types::{DescriptorProto, FileDescriptorProto};

use super::field::{camel_case, entry_name};
use super::guard::{TOKEN, is_map_entry};

/// protox accepts options only after a range, so `extensions 5 [..]` becomes
/// `extensions 5 to 5 [..]`.
pub(super) fn text(text: &str) -> String {
    let mut repaired = String::with_capacity(text.len());
    let mut copied = 0;
    let mut lists_ranges = false;
    let mut last = ["", ""];
    for token in TOKEN
        .find_iter(text)
        .filter(|token| !token.as_str().starts_with(['/', '#']))
    {
        let word = token.as_str();
        let is_number = |word: &str| word.starts_with(|c: char| c.is_ascii_digit());
        if lists_ranges && word == "[" && last[0] != "to" && is_number(last[1]) {
            repaired.extend([&text[copied..token.start()], " to ", last[1], " "]);
            copied = token.start();
        }
        lists_ranges =
            word == "extensions" || lists_ranges && (is_number(word) || matches!(word, "," | "to"));
        last = [last[1], word];
    }
    repaired + &text[copied..]
}

pub(super) fn file(file: &mut FileDescriptorProto) {
    import_once(file);
    file.message_type.iter_mut().for_each(message);
}

fn import_once(file: &mut FileDescriptorProto) {
    let mut first_places = HashMap::new();
    let mut places = Vec::new();
    file.dependency.retain(|name| {
        let next = first_places.len() as i32;
        let place = *first_places.entry(name.clone()).or_insert(next);
        places.push(place);
        place == next
    });
    for list in [&mut file.public_dependency, &mut file.weak_dependency] {
        let mut seen = HashSet::new();
        let moved = list.iter().filter_map(|at| places.get(*at as usize));
        *list = moved.copied().filter(|at| seen.insert(*at)).collect();
    }
}

fn message(one: &mut DescriptorProto) {
    name_map_entries(one);
    separate_json_names(one);
    one.nested_type.iter_mut().for_each(message);
}

/// Renames map entries as protoc does. For a field `tags`, Java uses `tagsEntry` where protoc uses
/// `TagsEntry`.
fn name_map_entries(message: &mut DescriptorProto) {
    let entries = message.nested_type.iter_mut();
    let mut entries: HashMap<String, _> = entries
        .filter(|nested| is_map_entry(nested))
        .map(|nested| (nested.name().to_owned(), nested))
        .collect();
    let fields = message.field.iter_mut();
    let mut fields: Vec<_> = fields
        .filter(|field| field.label() == Label::Repeated)
        .collect();
    fields.retain(|field| {
        let proper = entry_name(field.name());
        simple_name(field.type_name()) != proper || entries.remove(&proper).is_none()
    });
    for field in fields {
        let written = simple_name(field.type_name());
        if let Some(entry) = entries.remove(written) {
            let proper = entry_name(field.name());
            let scope = &field.type_name()[..field.type_name().len() - written.len()];
            field.type_name = Some(format!("{scope}{proper}"));
            entry.name = Some(proper);
        }
    }
}

fn simple_name(name: &str) -> &str {
    name.rsplit('.').next().unwrap_or(name)
}

/// Fields such as `user_id` and `userId` would get the same JSON name, so each uses its own name in
/// JSON instead.
fn separate_json_names(message: &mut DescriptorProto) {
    let mut users: HashMap<String, usize> = HashMap::new();
    for field in &message.field {
        let name = field.json_name.clone();
        *users
            .entry(name.unwrap_or_else(|| camel_case(field.name())))
            .or_default() += 1;
    }
    for field in &mut message.field {
        if field.json_name.is_none() && users[&camel_case(field.name())] > 1 {
            field.json_name = field.name.clone();
        }
    }
}
