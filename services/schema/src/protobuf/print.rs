//! Prints a descriptor as `.proto` text. Records identify their message by index, and a map or a
//! group also declares a message, so the text is ordered to give each message the same index when
//! it is compiled again.

use std::collections::{BTreeMap, HashSet, VecDeque};

use prost_reflect::{
    DynamicMessage, EnumDescriptor, ExtensionDescriptor, FileDescriptor, MessageDescriptor,
    ServiceDescriptor,
};

use super::field::Field;
use super::options::{Options, quoted};
use super::tags::Retagged;
use super::{guard, implicit, refuse};
use crate::{EntityKind, Invalid};

const MAX_FIELD_NUMBER: i32 = (1 << 29) - 1;

/// How to order the declarations whose order has no meaning.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Order {
    Declared,
    /// As Confluent's library prints a file: oneofs after the other fields, public imports last.
    Grouped,
    Sorted,
}

struct Statement {
    text: String,
    /// The index of the first message that the statement declares.
    index: Option<i32>,
}

struct Printer {
    order: Order,
    options: Options,
}

/// The messages of one scope that have not been printed yet, keyed by their paths.
type Unprinted = BTreeMap<Vec<i32>, MessageDescriptor>;

pub(super) fn file(file: &FileDescriptor, order: Order) -> Result<String, Invalid> {
    with_tags(file, order, Retagged::new())
}

pub(super) fn with_tags(
    file: &FileDescriptor,
    order: Order,
    retagged: Retagged,
) -> Result<String, Invalid> {
    let printer = Printer {
        order,
        options: Options::new(file, retagged),
    };
    let syntax = if implicit::is_proto3(file) { 3 } else { 2 };
    let mut head = format!("syntax = \"proto{syntax}\";\n");
    if !file.package_name().is_empty() {
        head += &format!("package {};\n", file.package_name());
    }
    let mut parts = vec![
        head,
        printer.imports(file),
        printer.option_lines(&file.options())?,
    ];
    let types = printer.types(unprinted(file.messages()), file.extensions(), file.enums())?;
    parts.extend(types.into_iter().map(|statement| statement.text));
    for service in printer.ordered(file.services(), |service| service.name().to_owned()) {
        parts.push(printer.service(&service)?);
    }
    parts.retain(|part| !part.is_empty());
    Ok(parts.join("\n"))
}

impl Printer {
    fn ordered<T, K: Ord>(&self, all: impl Iterator<Item = T>, key: impl Fn(&T) -> K) -> Vec<T> {
        let mut all: Vec<T> = all.collect();
        if self.order == Order::Sorted {
            all.sort_by_cached_key(key);
        }
        all
    }

    fn imports(&self, file: &FileDescriptor) -> String {
        let proto = file.file_descriptor_proto();
        let written = proto
            .dependency
            .iter()
            .filter(|name| !name.starts_with(implicit::FOLDER));
        let lines = written.zip(0..).map(|(name, at)| {
            let how = match (
                proto.public_dependency.contains(&at),
                proto.weak_dependency.contains(&at),
            ) {
                (true, _) => "public ",
                (_, true) => "weak ",
                _ => "",
            };
            format!("import {how}{};\n", quoted(name))
        });
        let mut lines = self.ordered(lines, String::clone);
        if self.order == Order::Grouped {
            lines.sort_by_key(|line| line.starts_with("import public"));
        }
        lines.concat()
    }

    fn option_lines(&self, options: &DynamicMessage) -> Result<String, Invalid> {
        Ok(option_statements(&self.options.of(options)?))
    }

    /// Prints the declarations that both a file and a message can contain: messages, extensions and
    /// enums.
    fn types(
        &self,
        mut messages: Unprinted,
        extensions: impl Iterator<Item = ExtensionDescriptor>,
        enums: impl Iterator<Item = EnumDescriptor>,
    ) -> Result<Vec<Statement>, Invalid> {
        let mut extends = Vec::new();
        let mut types = Vec::new();
        for field in self.ordered_fields(extensions.map(Field::Extension).collect()) {
            let Statement { text, index } = self.field(&field, &mut messages)?;
            let text = block(&format!("extend {}", field.proto().extendee()), &text);
            extends.push(Statement { text, index });
        }
        for (path, message) in messages {
            if message.is_map_entry() {
                return guard::no_map(message.name());
            }
            let text = block(
                &format!("message {}", message.name()),
                &self.body(&message)?,
            );
            types.push(Statement {
                text,
                index: path.last().copied(),
            });
        }
        for one in self.ordered(enums, |one| one.name().to_owned()) {
            types.push(Statement {
                text: self.enumeration(&one)?,
                index: None,
            });
        }
        Ok(interleaved(types, extends))
    }

    fn ordered_fields(&self, mut fields: Vec<Field>) -> Vec<Field> {
        if fields.iter().any(|field| field.group().is_some()) {
            return fields;
        }
        if self.order == Order::Grouped {
            fields.sort_by_key(|field| field.oneof().is_some());
        }
        self.ordered(fields.into_iter(), |field| {
            (field.proto().extendee.clone(), field.proto().number)
        })
    }

    fn body(&self, message: &MessageDescriptor) -> Result<String, Invalid> {
        let proto = message.descriptor_proto();
        let name = message.full_name();
        let options = message.options();
        let mut text =
            option_statements(&self.options.of_entity(EntityKind::Record, name, options)?);
        let reserved = proto
            .reserved_range
            .iter()
            .map(|range| (range.start(), range.end() - 1));
        text += &self.reserved(reserved, MAX_FIELD_NUMBER, &proto.reserved_name);
        for (at, one) in self.ordered(proto.extension_range.iter().enumerate(), |(_, one)| {
            one.start
        }) {
            let mut numbers = range(one.start(), one.end() - 1, MAX_FIELD_NUMBER);
            let options = bracketed(&self.options.of_range(message, at)?);
            // protox does not accept options after a single number.
            if !options.is_empty() && one.start() == one.end() - 1 {
                numbers = format!("{numbers} to {numbers}");
            }
            text += &format!("extensions {numbers}{options};\n");
        }
        let mut nested = unprinted(message.child_messages());
        let fields = self.fields(message, &mut nested)?;
        let types = self.types(nested, message.child_extensions(), message.child_enums())?;
        text.extend(
            interleaved(fields, types)
                .into_iter()
                .map(|statement| statement.text),
        );
        Ok(text)
    }

    fn fields(
        &self,
        message: &MessageDescriptor,
        nested: &mut Unprinted,
    ) -> Result<Vec<Statement>, Invalid> {
        let declared = message.descriptor_proto().field.iter();
        let declared = declared.filter_map(|field| message.get_field_by_name(field.name()));
        let mut statements = Vec::new();
        let mut oneofs = HashSet::new();
        // No record refers to a map entry by index, so map entries may swap indexes.
        let mut of_maps = message
            .child_messages()
            .zip(0..)
            .filter(|(one, _)| one.is_map_entry());
        for field in self.ordered_fields(declared.map(Field::Own).collect()) {
            let Some(oneof) = field.oneof() else {
                let mut statement = self.field(&field, nested)?;
                if field.map_entry().is_some() {
                    statement.index = of_maps.next().map(|(_, index)| index);
                }
                statements.push(statement);
                continue;
            };
            if oneofs.insert(field.proto().oneof_index) {
                let mut text = self.option_lines(&oneof.options())?;
                let mut index = None;
                for member in self.ordered_fields(oneof.fields().map(Field::Own).collect()) {
                    let statement = self.field(&member, nested)?;
                    text += &statement.text;
                    index = index.or(statement.index);
                }
                statements.push(Statement {
                    text: block(&format!("oneof {}", oneof.name()), &text),
                    index,
                });
            }
        }
        Ok(statements)
    }

    fn field(&self, field: &Field, scope: &mut Unprinted) -> Result<Statement, Invalid> {
        let name = field.proto().name();
        let number = field.proto().number();
        if let Some(own) = field.group().or_else(|| field.map_entry())
            && scope.remove(own.path()).as_ref() != Some(&own)
        {
            return refuse(format!(
                "{name} uses {}, which belongs to another field",
                own.full_name()
            ));
        }
        let kind = field.declaration();
        let options = bracketed(&self.options.of_field(field)?);
        Ok(match field.group() {
            Some(group) => Statement {
                text: block(&format!("{kind} = {number}{options}"), &self.body(&group)?),
                index: group.path().last().copied(),
            },
            None => Statement {
                text: format!("{kind} {name} = {number}{options};\n"),
                index: None,
            },
        })
    }

    fn reserved(
        &self,
        ranges: impl Iterator<Item = (i32, i32)>,
        max: i32,
        names: &[String],
    ) -> String {
        let ranges = self.ordered(ranges, |range| *range).into_iter();
        let ranges: Vec<String> = ranges
            .map(|(first, last)| range(first, last, max))
            .collect();
        let names = self.ordered(names.iter().map(|name| quoted(name)), String::clone);
        let lists = [ranges, names].into_iter().filter(|list| !list.is_empty());
        lists
            .map(|list| format!("reserved {};\n", list.join(", ")))
            .collect()
    }

    fn enumeration(&self, one: &EnumDescriptor) -> Result<String, Invalid> {
        let proto = one.enum_descriptor_proto();
        let mut text = self.option_lines(&one.options())?;
        let reserved = proto
            .reserved_range
            .iter()
            .map(|range| (range.start(), range.end()));
        text += &self.reserved(reserved, i32::MAX, &proto.reserved_name);
        let values = proto
            .value
            .iter()
            .filter_map(|value| one.get_value_by_name(value.name()));
        // The first value is the default, so it must stay first.
        for (_, value) in self.ordered(values.enumerate(), |(at, value)| (*at > 0, value.number()))
        {
            let options = bracketed(&self.options.of(&value.options())?);
            text += &format!("{} = {}{options};\n", value.name(), value.number());
        }
        Ok(block(&format!("enum {}", one.name()), &text))
    }

    fn service(&self, service: &ServiceDescriptor) -> Result<String, Invalid> {
        let mut text = self.option_lines(&service.options())?;
        let side = |streams, message: MessageDescriptor| {
            format!(
                "({}.{})",
                if streams { "stream " } else { "" },
                message.full_name()
            )
        };
        for method in self.ordered(service.methods(), |method| method.name().to_owned()) {
            let input = side(method.is_client_streaming(), method.input());
            let output = side(method.is_server_streaming(), method.output());
            let head = format!("rpc {}{input} returns {output}", method.name());
            let options = self.option_lines(&method.options())?;
            text += &if options.is_empty() {
                head + ";\n"
            } else {
                block(&head, &options)
            };
        }
        Ok(block(&format!("service {}", service.name()), &text))
    }
}

fn unprinted(messages: impl Iterator<Item = MessageDescriptor>) -> Unprinted {
    messages
        .map(|message| (message.path().to_vec(), message))
        .collect()
}

/// Returns `first` followed by `second`, moving statements of `second` forward only as far as the
/// message indexes require.
fn interleaved(first: Vec<Statement>, second: Vec<Statement>) -> Vec<Statement> {
    let mut waiting: VecDeque<i32> = second
        .iter()
        .filter_map(|statement| statement.index)
        .collect();
    let mut all = Vec::new();
    let mut second = second.into_iter();
    for statement in first {
        while waiting
            .front()
            .is_some_and(|index| Some(*index) < statement.index)
            && let Some(earlier) = second.next()
        {
            if earlier.index.is_some() {
                waiting.pop_front();
            }
            all.push(earlier);
        }
        all.push(statement);
    }
    all.extend(second);
    all
}

fn block(head: &str, body: &str) -> String {
    if body.is_empty() {
        return format!("{head} {{}}\n");
    }
    let body: String = body
        .split_inclusive('\n')
        .flat_map(|line| ["  ", line])
        .collect();
    format!("{head} {{\n{body}}}\n")
}

fn option_statements(options: &[String]) -> String {
    options
        .iter()
        .map(|one| format!("option {one};\n"))
        .collect()
}

fn bracketed(options: &[String]) -> String {
    if options.is_empty() {
        String::new()
    } else {
        format!(" [{}]", options.join(", "))
    }
}

fn range(first: i32, last: i32, max: i32) -> String {
    match last {
        _ if last == first => first.to_string(),
        _ if last >= max => format!("{first} to max"),
        _ => format!("{first} to {last}"),
    }
}
