//! Reads a schema from a file, detects its format and resolves its references.

use std::path::Path;

use clap::Args;
use ottla_registry::bodies::{Content, Reference};
use ottla_schema::Format;
use serde_json::Value;

use crate::fault::{Fault, Outcome};
use crate::files::read_text;
use crate::registry::Registry;
use crate::registry::named::Subject;

/// Values of `type` that JSON Schema does not have.
const AVRO_TYPES: [&str; 10] = [
    "record", "error", "enum", "fixed", "map", "int", "long", "float", "double", "bytes",
];

#[derive(Debug, Args)]
pub(super) struct FileArgs {
    /// avro, protobuf or json [default: detected from the file's extension or content]
    #[arg(long = "type", value_name = "FORMAT", value_parser = format_named)]
    format: Option<Format>,
    /// A referenced schema, by its Avro name, import path or $ref; may be repeated
    #[arg(short, long, value_name = "NAME=SUBJECT[:VERSION]", value_parser = reference)]
    reference: Vec<(String, Subject)>,
}

fn format_named(text: &str) -> Result<Format, &'static str> {
    let found = Format::ALL
        .into_iter()
        .find(|one| one.name().eq_ignore_ascii_case(text));
    found.ok_or("expected avro, protobuf or json")
}

/// Parses `NAME=SUBJECT[:VERSION]`. `NAME=` is optional, because serializers register an import
/// under its path.
fn reference(text: &str) -> Result<(String, Subject), String> {
    match text.rsplit_once('=') {
        Some((name, subject)) => Ok((name.to_owned(), subject.parse()?)),
        None => text
            .parse()
            .map(|subject: Subject| (subject.name.clone(), subject)),
    }
}

impl FileArgs {
    /// Reads the file at `path` as a version of `subject`.
    pub(super) fn read(&self, path: &Path, subject: &str, registry: &Registry) -> Outcome<Content> {
        // Normalize line endings, or a Windows checkout of the same file would register a new
        // version.
        let text = read_text(path)?.replace("\r\n", "\n").replace('\r', "\n");
        let unusable = |why| {
            Err(Fault::usage(format!("{} does not contain a schema", path.display())).why(why))
        };
        if text.trim().is_empty() {
            return unusable("the file is empty");
        }
        if text.contains('\0') {
            return unusable("the file is binary, or UTF-16 without a byte-order mark");
        }
        let mut references = Vec::new();
        for (name, used) in &self.reference {
            references.push(Reference {
                name: name.clone(),
                subject: used.name.clone(),
                version: registry.version(&used.clone().beside(subject))?.version,
            });
        }
        Ok(Content {
            schema_type: self.format.unwrap_or_else(|| format_of(path, &text)),
            schema: text.into(),
            references,
            ..Content::default()
        })
    }
}

/// Detects the schema format. Avro schemas are often saved as `.json`, so that extension decides
/// only if the content is valid in both formats.
fn format_of(path: &Path, text: &str) -> Format {
    let ending = path.extension().unwrap_or_default().to_ascii_lowercase();
    let is_json = ending == "json";
    match (ending.to_str(), serde_json::from_str::<Value>(text)) {
        (Some("avsc" | "avro"), _) => Format::Avro,
        (Some("proto"), _) => Format::Protobuf,
        (_, Ok(json)) if is_avro(&json, !is_json) => Format::Avro,
        (_, Err(_)) if !is_json && !text.trim_start().starts_with(['{', '[', '"']) => {
            Format::Protobuf
        }
        _ => Format::Json,
    }
}

fn is_avro(json: &Value, in_doubt: bool) -> bool {
    let Some(object) = json.as_object() else {
        return !json.is_boolean();
    };
    match json["type"].as_str() {
        _ if object.contains_key("$schema") => false,
        // Treat a malformed Avro record as Avro: as a JSON Schema it would silently allow
        // everything.
        _ if ["fields", "symbols", "logicalType"]
            .iter()
            .any(|key| object.contains_key(*key)) =>
        {
            true
        }
        Some("array") => object
            .get("items")
            .is_some_and(|items| is_avro(items, in_doubt)),
        Some("string" | "boolean" | "null") => in_doubt && object.len() == 1,
        kind => kind.is_some_and(|kind| AVRO_TYPES.contains(&kind)),
    }
}
