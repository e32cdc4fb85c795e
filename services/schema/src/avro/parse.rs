//! Parses a schema's text into its types. Any schema that a Java registry has stored must parse
//! here, so comments are allowed, and namespaces, aliases and field defaults are not validated. A
//! name may be used before its definition, and may be defined again identically.

use std::collections::{HashMap, HashSet};
use std::hash::Hash;
use std::sync::Arc;

use super::{Avro, Decimal, Enum, Field, Id, Kind, Logical, MAX_DEPTH, Name, PathError};
use super::{Properties, Record, Type, Union, brief};
use crate::tree::Tree;
use crate::{Invalid, Referenced};

const MAX_NAME_BYTES: usize = 1000;
/// Java drops these keys from a type that does not use them, such as the `doc` of a string.
const TYPE_KEYS: [&str; 10] = [
    "type",
    "name",
    "namespace",
    "doc",
    "aliases",
    "fields",
    "symbols",
    "items",
    "values",
    "size",
];
const FIELD_KEYS: [&str; 6] = ["name", "type", "doc", "default", "order", "aliases"];

impl Avro {
    pub(crate) fn parse(text: &str, referenced: &[Referenced<'_>]) -> Result<Avro, Invalid> {
        let mut avro = Avro::default();
        // The same schema may be referenced several times, under the name of each type in it.
        let mut seen = HashSet::new();
        for Referenced { name, text } in referenced.iter().filter(|one| seen.insert(one.text)) {
            avro.add_text(text)
                .map_err(|e| Invalid(format!("the reference {name}: {e}")))?;
        }
        avro.first_own = avro.types.len();
        let (root, is_reordered) = avro.add_text(text)?;
        avro.root = root;
        // The stored text defines each type where it is first used, which can nest types more
        // deeply than the input did.
        if is_reordered {
            Tree::parse_within(&avro.canonical(), MAX_DEPTH).map_err(|why| {
                Invalid(format!(
                    "with each type defined where it is first used, {why}"
                ))
            })?;
        }
        Ok(avro)
    }

    /// Parses one text. Returns its root type, and whether a name was used before its definition.
    fn add_text(&mut self, text: &str) -> Result<(Id, bool), Invalid> {
        let tree = Tree::parse_within(&without_comments(text), MAX_DEPTH)?;
        let mut parser = Parser {
            avro: self,
            definitions: HashMap::new(),
            early: HashMap::new(),
            open: Vec::new(),
        };
        parser.note_definitions(&tree, &Arc::default());
        Ok((
            parser.add(&tree, &Arc::default())?,
            !parser.early.is_empty(),
        ))
    }
}

/// The parser for one schema text.
struct Parser<'a> {
    avro: &'a mut Avro,
    /// The first definition of each name, wherever it appears.
    definitions: HashMap<Name, &'a Tree>,
    /// The types that were used before their definition.
    early: HashMap<Name, Id>,
    /// The records whose fields are currently being parsed.
    open: Vec<Id>,
}

impl<'a> Parser<'a> {
    /// Collects the named definitions. Errors are ignored here and reported by `add`.
    fn note_definitions(&mut self, tree: &'a Tree, space: &Arc<str>) {
        let (inner, space) = match text(tree, "type") {
            Ok("array") => (Vec::from_iter(tree.get("items")), space.clone()),
            Ok("map") => (Vec::from_iter(tree.get("values")), space.clone()),
            Ok(keyword @ ("record" | "error" | "enum" | "fixed")) => {
                let Ok(name) = defined_name(tree, space) else {
                    return;
                };
                let fields = tree
                    .get("fields")
                    .filter(|_| matches!(keyword, "record" | "error"));
                let fields = fields.and_then(Tree::as_array).unwrap_or_default();
                self.definitions.entry(name.clone()).or_insert(tree);
                (
                    fields
                        .iter()
                        .filter_map(|field| field.get("type"))
                        .collect(),
                    name.space,
                )
            }
            _ => (
                Vec::from_iter(tree.as_array().unwrap_or_default()),
                space.clone(),
            ),
        };
        for one in inner {
            self.note_definitions(one, &space);
        }
    }

    fn add(&mut self, tree: &Tree, space: &Arc<str>) -> Result<Id, PathError> {
        let keyword = match tree {
            Tree::String(keyword) => keyword,
            Tree::Object(_) => text(tree, "type")?,
            Tree::Array(branches) => {
                let union = self.union(branches, space)?;
                return Ok(self.push(Kind::Union(union), "union", tree));
            }
            _ => return Err("a type must be a name in quotes, an object or an array".into()),
        };
        let kind = match (primitive(keyword), keyword, tree) {
            (Some(kind), ..) => kind,
            (_, "array", Tree::Object(_)) => {
                Kind::Array(self.add(required(tree, "items")?, space)?)
            }
            (_, "map", Tree::Object(_)) => Kind::Map(self.add(required(tree, "values")?, space)?),
            (_, "record" | "error" | "enum" | "fixed", Tree::Object(_)) => {
                return self.define(keyword, tree, space);
            }
            _ => return self.find(keyword, space),
        };
        Ok(self.push(kind, keyword, tree))
    }

    fn push(&mut self, kind: Kind, keyword: &str, tree: &Tree) -> Id {
        let mut properties = properties(tree, &TYPE_KEYS);
        properties.retain(|(key, _)| keyword != "enum" || key != "default");
        let logical = match (tree.get("logicalType").and_then(Tree::as_str), &kind) {
            (Some("decimal"), Kind::Bytes) => Decimal::of(tree, None).map(Logical::Decimal),
            (Some("decimal"), Kind::Fixed(n)) => Decimal::of(tree, Some(*n)).map(Logical::Decimal),
            (Some("uuid"), Kind::Fixed(16)) => Some(Logical::Uuid),
            _ => None,
        };
        let name = Name::new(keyword, &Arc::default());
        self.avro.types.push(Type {
            kind,
            name,
            aliases: Vec::new(),
            doc: None,
            properties,
            logical,
            meaning: optional_text(tree, "logicalType")
                .or_else(|| optional_text(tree, "connect.name")),
        });
        self.avro.types.len() - 1
    }

    fn find(&mut self, written: &str, space: &Arc<str>) -> Result<Id, PathError> {
        let names = [space, &Arc::default()].map(|space| Name::new(written, space));
        if let Some(id) = names.iter().find_map(|name| self.avro.named.get(name)) {
            return Ok(*id);
        }
        let below = |name: Name| Some((*self.definitions.get(&name)?, name));
        let Some((tree, name)) = names.into_iter().find_map(below) else {
            let hint = if is_keyword(written) && written != "union" {
                format!(r#"write "type": {{"type": "{written}", ...}}"#)
            } else {
                "define it, or add a reference to it".to_owned()
            };
            return Err(format!("the type {:?} is unknown: {hint}", brief(written)).into());
        };
        if !self.early.contains_key(&name) {
            let id = self.declare(name.clone(), tree)?;
            self.early.insert(name.clone(), id);
        }
        Ok(self.early[&name])
    }

    /// Creates a named type, complete except for its fields.
    fn declare(&mut self, name: Name, tree: &Tree) -> Result<Id, PathError> {
        let keyword = text(tree, "type")?;
        let kind = match keyword {
            "enum" => Kind::Enum(enumeration(tree)?),
            "fixed" => Kind::Fixed(count(tree, "size").ok_or("`size` must be a number of bytes")?),
            _ => Kind::Record(Record::default()),
        };
        let id = self.push(kind, keyword, tree);
        let declared = &mut self.avro.types[id];
        declared.aliases = distinct(
            aliases(tree)?
                .iter()
                .map(|alias| Name::new(alias, &name.space)),
        );
        declared.name = name;
        declared.doc = optional_text(tree, "doc");
        Ok(id)
    }

    fn define(&mut self, keyword: &str, tree: &Tree, space: &Arc<str>) -> Result<Id, PathError> {
        let name = defined_name(tree, space)?;
        let first = self.avro.named.get(&name).copied();
        let id = match self.early.get(&name).filter(|_| first.is_none()) {
            Some(id) => *id,
            None => self.declare(name.clone(), tree)?,
        };
        // Register the name before parsing the fields, which may refer to it.
        let first = *self.avro.named.entry(name.clone()).or_insert(id);
        if matches!(self.avro.types[id].kind, Kind::Record(_)) {
            self.open.push(id);
            let record = self.record(tree, &name.space, keyword == "error")?;
            self.avro.types[id].kind = Kind::Record(record);
            self.open.pop();
        }
        if first != id && (self.open.contains(&first) || !self.avro.is_equivalent(first, id)) {
            let advice = "write only its name here, or give this type another name";
            return Err(format!("{name} is defined twice, and differently: {advice}").into());
        }
        Ok(first)
    }

    fn record(
        &mut self,
        tree: &Tree,
        space: &Arc<str>,
        is_error: bool,
    ) -> Result<Record, PathError> {
        let mut fields = Vec::new();
        for field in required(tree, "fields")?
            .as_array()
            .ok_or("`fields` must be an array")?
        {
            let name = text(field, "name").map_err(|_| "a field has no `name`")?;
            fields.push(self.field(name, field, space).map_err(|e| e.within(name))?);
        }
        let places = places("field", fields.iter().map(|field| &field.name))?;
        Ok(Record {
            fields,
            places,
            is_error,
        })
    }

    fn field(&mut self, name: &str, tree: &Tree, space: &Arc<str>) -> Result<Field, PathError> {
        let of = self.add(required(tree, "type")?, space)?;
        let order = optional_text(tree, "order").map(|order| order.to_lowercase());
        if !matches!(
            order.as_deref(),
            None | Some("ascending" | "descending" | "ignore")
        ) {
            return Err("`order` must be ascending, descending or ignore".into());
        }
        let mut default = tree.get("default").cloned();
        // Java parses the string "1.5" as a number here, and stores it as one.
        if let (Kind::Float | Kind::Double, Some(Tree::String(text))) =
            (&self.avro.types[of].kind, &default)
            && let Some(number) = text.parse().ok().filter(|number: &f64| number.is_finite())
        {
            default = Some(Tree::Number(format!("{number:?}")));
        }
        Ok(Field {
            name: name.to_owned(),
            of,
            doc: optional_text(tree, "doc"),
            default,
            order: order.filter(|order| order != "ascending"),
            aliases: distinct(aliases(tree)?.into_iter()),
            properties: properties(tree, &FIELD_KEYS),
        })
    }

    fn union(&mut self, branches: &[Tree], space: &Arc<str>) -> Result<Union, PathError> {
        let mut union = Union::default();
        for (place, branch) in branches.iter().enumerate() {
            if branch.as_array().is_some() {
                return Err("a union cannot be a branch of a union".into());
            }
            let id = self.add(branch, space)?;
            let branch = &self.avro.types[id];
            if union.places.insert(branch.name.clone(), place).is_some() {
                return Err(format!("the union has {} twice", branch.name).into());
            }
            union.shapes.entry(branch.shape()).or_default().push(place);
            union.branches.push(id);
        }
        Ok(union)
    }
}

fn defined_name(tree: &Tree, space: &Arc<str>) -> Result<Name, PathError> {
    let declared = tree.get("namespace").and_then(Tree::as_str).map(Arc::from);
    let name = Name::new(text(tree, "name")?, declared.as_ref().unwrap_or(space));
    check_name(&name.simple)?;
    check_length(&name.space)?;
    if name.space.is_empty() && primitive(&name.simple).is_some() {
        return Err(format!("{name} is the name of a primitive type").into());
    }
    Ok(name)
}

fn primitive(keyword: &str) -> Option<Kind> {
    Some(match keyword {
        "null" => Kind::Null,
        "boolean" => Kind::Boolean,
        "int" => Kind::Int,
        "long" => Kind::Long,
        "float" => Kind::Float,
        "double" => Kind::Double,
        "bytes" => Kind::Bytes,
        "string" => Kind::String,
        _ => return None,
    })
}

pub(super) fn is_keyword(word: &str) -> bool {
    primitive(word).is_some()
        || ["record", "enum", "fixed", "array", "map", "union"].contains(&word)
}

fn enumeration(tree: &Tree) -> Result<Enum, PathError> {
    let symbols = texts(tree, "symbols")?;
    let places = places("symbol", symbols.iter())?;
    match optional_text(tree, "default") {
        Some(default) if !places.contains_key(&default) => Err(format!(
            "the default {:?} is not a symbol of the enum",
            brief(&default)
        )
        .into()),
        default => Ok(Enum {
            symbols,
            places,
            default,
        }),
    }
}

fn places<'a>(
    what: &str,
    names: impl Iterator<Item = &'a String>,
) -> Result<HashMap<String, usize>, PathError> {
    let mut places = HashMap::new();
    for (place, name) in names.enumerate() {
        check_name(name)?;
        if places.insert(name.clone(), place).is_some() {
            return Err(format!("the {what} {name} appears twice").into());
        }
    }
    Ok(places)
}

/// Validates a name. The specification allows only ASCII letters, but Java accepts letters of every
/// script.
fn check_name(name: &str) -> Result<(), PathError> {
    let begins_well = name.starts_with(|c: char| c.is_alphabetic() || c == '_');
    if !begins_well || name.contains(|c: char| !c.is_alphanumeric() && c != '_') {
        let rule = "use letters, digits and _, and do not start with a digit";
        return Err(format!("{:?} is not a valid name: {rule}", brief(name)).into());
    }
    check_length(name)
}

fn check_length(name: &str) -> Result<(), PathError> {
    if name.len() > MAX_NAME_BYTES {
        return Err(format!("{:?} is longer than {MAX_NAME_BYTES} bytes", brief(name)).into());
    }
    Ok(())
}

fn required<'a>(tree: &'a Tree, key: &str) -> Result<&'a Tree, PathError> {
    tree.get(key)
        .ok_or_else(|| format!("`{key}` is missing").into())
}

fn text<'a>(tree: &'a Tree, key: &str) -> Result<&'a str, PathError> {
    required(tree, key)?
        .as_str()
        .ok_or_else(|| format!("`{key}` must be a string").into())
}

fn optional_text(tree: &Tree, key: &str) -> Option<String> {
    tree.get(key)?.as_str().map(str::to_owned)
}

fn texts(tree: &Tree, key: &str) -> Result<Vec<String>, PathError> {
    let items = required(tree, key)?.as_array();
    let texts = items.and_then(|all| {
        all.iter()
            .map(|one| one.as_str().map(String::from))
            .collect()
    });
    texts.ok_or_else(|| format!("`{key}` must be an array of strings").into())
}

pub(super) fn count(tree: &Tree, key: &str) -> Option<usize> {
    match tree.get(key)? {
        Tree::Number(number) => number.parse::<i32>().ok()?.try_into().ok(),
        _ => None,
    }
}

fn aliases(tree: &Tree) -> Result<Vec<String>, PathError> {
    let aliases = tree
        .get("aliases")
        .map(|_| texts(tree, "aliases"))
        .transpose()?
        .unwrap_or_default();
    aliases.iter().try_for_each(|alias| check_length(alias))?;
    Ok(aliases)
}

fn distinct<T: Clone + Eq + Hash>(all: impl Iterator<Item = T>) -> Vec<T> {
    let mut seen = HashSet::new();
    all.filter(|one| seen.insert(one.clone())).collect()
}

fn properties(tree: &Tree, reserved: &[&str]) -> Properties {
    let entries = tree.as_object().unwrap_or_default().iter();
    entries
        .filter(|(key, _)| !reserved.contains(&key.as_str()))
        .cloned()
        .collect()
}

/// Replaces comments with spaces, so that the line and column of errors stay correct.
fn without_comments(text: &str) -> String {
    let mut kept = String::with_capacity(text.len());
    let mut rest = text;
    let mut quoted = false;
    let mut escaped = false;
    while let Some(next) = rest.chars().next() {
        if next == '/' && !quoted {
            let length = match rest.get(..2) {
                Some("//") => Some(rest.find(['\r', '\n']).unwrap_or(rest.len())),
                Some("/*") => rest[2..].find("*/").map(|inside| inside + 4),
                _ => None,
            };
            let Some(length) = length else { break };
            kept.extend(
                rest[..length]
                    .chars()
                    .map(|c| if c == '\n' { c } else { ' ' }),
            );
            rest = &rest[length..];
            continue;
        }
        quoted ^= next == '"' && !escaped;
        escaped = next == '\\' && !escaped;
        kept.push(next);
        rest = &rest[next.len_utf8()..];
    }
    kept + rest
}
