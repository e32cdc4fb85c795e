//! Prints a schema exactly as Java's `Schema.toString()` does. That is the text found in a mirrored
//! `_schemas` topic, and a schema keeps its id only if it prints identically here.

use std::sync::Arc;

use super::parse::is_keyword;
use super::{Avro, Field, Id, Kind, Name, Properties, Type};
use crate::tree::{Quoted, Tree};

impl Avro {
    pub(crate) fn canonical(&self) -> String {
        self.print(self.first_own, false)
    }

    /// Prints with properties and aliases sorted. Fields, symbols and branches keep their order,
    /// because it determines the encoding.
    pub(crate) fn normalized(&self) -> String {
        self.print(self.first_own, true)
    }

    /// Prints with each referenced type defined where it is first used.
    pub(crate) fn resolved(&self) -> String {
        self.print(0, false)
    }

    /// Prints without recursion, because inlined references can nest as deeply as their chain is
    /// long.
    fn print(&self, first_to_define: Id, sorted: bool) -> String {
        let mut defined: Vec<_> = (0..self.types.len())
            .map(|id| id < first_to_define)
            .collect();
        let no_space = Arc::default();
        let mut text = String::new();
        let mut stack = vec![Piece::Type(self.root, &no_space)];
        while let Some(piece) = stack.pop() {
            match piece {
                Piece::Text(piece) => text += &piece,
                Piece::Type(id, space) if defined[id] && self.types[id].is_named() => {
                    let name = &self.types[id].name;
                    let local = self.named.get(&Name::new(&name.simple, space));
                    let hidden = local.is_some_and(|local| defined[*local]);
                    text += &Quoted(&relative(name, space, hidden)).to_string();
                }
                Piece::Type(id, space) => {
                    defined[id] = true;
                    let mut definition = Definition {
                        pieces: Vec::new(),
                        sorted,
                    };
                    definition.of(&self.types[id], space);
                    stack.extend(definition.pieces.into_iter().rev());
                }
            }
        }
        text
    }
}

/// Returns `name` as written inside namespace `space`. `hidden` means that the simple name alone
/// would resolve to a type in `space`.
fn relative(name: &Name, space: &Arc<str>, hidden: bool) -> String {
    if name.space == *space && !is_keyword(&name.simple) {
        name.simple.clone()
    } else if hidden && name.space.is_empty() && !space.is_empty() {
        format!(".{name}")
    } else {
        name.to_string()
    }
}

enum Piece<'a> {
    Text(String),
    /// A type that remains to be printed, with its enclosing namespace.
    Type(Id, &'a Arc<str>),
}

/// The text of one type, with placeholders for the types nested in it.
struct Definition<'a> {
    pieces: Vec<Piece<'a>>,
    sorted: bool,
}

impl<'a> Definition<'a> {
    fn text(&mut self, text: &str) {
        match self.pieces.last_mut() {
            Some(Piece::Text(last)) => last.push_str(text),
            _ => self.pieces.push(Piece::Text(text.to_owned())),
        }
    }

    fn gap(&mut self, before: &str, id: Id, space: &'a Arc<str>) {
        self.text(before);
        self.pieces.push(Piece::Type(id, space));
    }

    fn entry(&mut self, key: &str, value: &Tree) {
        let value = value.with_numbers(format_number_like_java);
        let value = if self.sorted { value.sorted() } else { value };
        self.text(&format!(",{}:{value}", Quoted(key)));
    }

    fn string(&mut self, key: &str, value: Option<&str>) {
        if let Some(value) = value {
            self.text(&format!(r#","{key}":{}"#, Quoted(value)));
        }
    }

    fn of(&mut self, one: &'a Type, space: &'a Arc<str>) {
        match &one.kind {
            Kind::Union(union) => {
                self.text("[");
                for (place, branch) in union.branches.iter().enumerate() {
                    self.gap(if place == 0 { "" } else { "," }, *branch, space);
                }
                self.text("]");
            }
            Kind::Array(_) | Kind::Map(_) => self.object(one, space),
            _ if one.is_named() || !one.properties.is_empty() => self.object(one, space),
            _ => self.text(&Quoted(one.keyword()).to_string()),
        }
    }

    fn object(&mut self, one: &'a Type, space: &'a Arc<str>) {
        let own_space = &one.name.space;
        self.text(&format!(r#"{{"type":"{}""#, one.keyword()));
        if one.is_named() {
            self.string("name", Some(&one.name.simple));
            self.string("namespace", (own_space != space).then_some(own_space));
            self.string("doc", one.doc.as_deref());
        }
        match &one.kind {
            Kind::Array(items) => self.gap(r#","items":"#, *items, space),
            Kind::Map(values) => self.gap(r#","values":"#, *values, space),
            Kind::Fixed(size) => self.text(&format!(r#","size":{size}"#)),
            Kind::Enum(enumeration) => {
                self.entry("symbols", &strings(enumeration.symbols.clone()));
                self.string("default", enumeration.default.as_deref());
            }
            Kind::Record(record) => {
                self.text(r#","fields":["#);
                for (place, field) in record.fields.iter().enumerate() {
                    self.text(if place == 0 { "" } else { "," });
                    self.field(field, own_space);
                }
                self.text("]");
            }
            _ => {}
        }
        self.properties(&one.properties);
        self.aliases(
            one.aliases
                .iter()
                .map(|alias| relative(alias, own_space, true))
                .collect(),
        );
        self.text("}");
    }

    fn field(&mut self, field: &Field, space: &'a Arc<str>) {
        self.gap(
            &format!(r#"{{"name":{},"type":"#, Quoted(&field.name)),
            field.of,
            space,
        );
        self.string("doc", field.doc.as_deref());
        if let Some(default) = &field.default {
            self.entry("default", default);
        }
        self.string("order", field.order.as_deref());
        self.aliases(field.aliases.clone());
        self.properties(&field.properties);
        self.text("}");
    }

    fn aliases(&mut self, mut aliases: Vec<String>) {
        if self.sorted {
            aliases.sort();
        }
        if !aliases.is_empty() {
            self.entry("aliases", &strings(aliases));
        }
    }

    fn properties(&mut self, properties: &Properties) {
        let mut properties: Vec<_> = properties.iter().collect();
        if self.sorted {
            properties.sort_by_key(|(key, _)| key);
        }
        for (key, value) in properties {
            self.entry(key, value);
        }
    }
}

fn strings(all: Vec<String>) -> Tree {
    Tree::Array(all.into_iter().map(Tree::String).collect())
}

/// Formats a number as Java does: integers are unchanged, and any other number is printed as a
/// double, so 1.50 becomes 1.5 and 1e7 becomes 1.0E7.
pub(super) fn format_number_like_java(text: &str) -> String {
    match text.parse::<f64>() {
        _ if text == "-0" => "0".to_owned(),
        _ if !text.contains(['.', 'e', 'E']) => text.to_owned(),
        Ok(n) if n == 0.0 || (1e-3..1e7).contains(&n.abs()) => format!("{n:?}"),
        Ok(n) if n.is_finite() => match format!("{n:E}") {
            shortest if shortest.contains('.') => shortest,
            _ => format!("{n:.1E}"),
        },
        _ => text.to_owned(),
    }
}
