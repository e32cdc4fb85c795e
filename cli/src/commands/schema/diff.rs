//! `ottla schema diff`: shows a line diff of two schemas in normalized layout, and whether each can
//! read the other's records.

use std::path::Path;

use clap::Args;
use ottla_registry::bodies::Registered;
use ottla_schema::Schema;
use serde_json::json;

use super::file::FileArgs;
use super::lines::{difference, pretty_print};
use super::show::put_document;
use crate::fault::{Exit, Fault, Outcome};
use crate::output::{OutputFormat, put};
use crate::registry::named::{Named, Subject};
use crate::registry::{ABSENT, Registry};

#[derive(Debug, Args)]
pub(crate) struct DiffArgs {
    /// SUBJECT, SUBJECT:VERSION or an id; without NEW, it is compared with its previous version
    old: Named,
    /// A second schema, or a file; without --reference, a file uses the references of OLD
    new: Option<String>,
    #[command(flatten)]
    reading: FileArgs,
    /// Exit with code 8 if the schemas differ
    #[arg(long)]
    exit_code: bool,
}

struct Side {
    name: String,
    schema: Schema,
    text: String,
}

impl Side {
    fn of(one: &Registered, file: Option<&str>, registry: &Registry) -> Outcome<Side> {
        let schema = registry.parsed(&one.content, &one.subject)?;
        let mut text = pretty_print(schema.format(), &schema.canonical());
        for used in &one.content.references {
            text += &format!(
                "reference {}={}:{}\n",
                used.name, used.subject, used.version
            );
        }
        let name = match file {
            Some(file) => file.to_owned(),
            None if one.subject.is_empty() => one.id.to_string(),
            None => format!("{}:{}", one.subject, one.version),
        };
        Ok(Side { name, schema, text })
    }

    fn cannot_read(&self, writer: &Side) -> Vec<String> {
        self.schema
            .cannot_read(&writer.schema)
            .iter()
            .map(ToString::to_string)
            .collect()
    }
}

fn put_compatibility(way: &str, reader: &Side, writer: &Side) {
    let reasons = reader.cannot_read(writer);
    let can = if reasons.is_empty() { "can" } else { "cannot" };
    put(&format!(
        "{way}: {} {can} read the records of {}\n",
        reader.name, writer.name
    ));
    for reason in reasons {
        put(&format!("  {reason}\n"));
    }
    for warning in reader.schema.misreads(&writer.schema) {
        put(&format!("  warning: {warning}\n"));
    }
}

pub(super) fn run(args: &DiffArgs, registry: &Registry, output: OutputFormat) -> Outcome {
    let first = registry.named(&args.old)?;
    let is_file =
        |text: &&str| *text == "-" || Path::new(text).metadata().is_ok_and(|one| !one.is_dir());
    let file = args.new.as_deref().filter(is_file);
    let (old, new) = match (&args.new, file) {
        (_, Some(file)) => {
            let mut content = args
                .reading
                .read(Path::new(file), &first.subject, registry)?;
            if content.references.is_empty() && content.schema_type == first.content.schema_type {
                content.references.clone_from(&first.content.references);
            }
            (first.clone(), Registered { content, ..first })
        }
        (Some(named), None) => (
            first,
            registry.named(&named.parse().map_err(Fault::usage)?)?,
        ),
        (None, None) => (before(&first, registry)?, first),
    };
    let old = Side::of(&old, None, registry)?;
    let new = Side::of(&new, file, registry)?;
    let lines = difference(&old.text, &new.text);
    if output != OutputFormat::Table {
        let document = json!({
            "old": old.name, "new": new.name, "lines": lines,
            "backward": new.cannot_read(&old), "forward": old.cannot_read(&new),
        });
        put_document(&document, output)?;
    } else if lines.is_empty() {
        put("no difference\n");
    } else {
        put(&format!(
            "--- {}\n+++ {}\n{}\n\n",
            old.name,
            new.name,
            lines.join("\n")
        ));
        for (way, reader, writer) in [("backward", &new, &old), ("forward", &old, &new)] {
            put_compatibility(way, reader, writer);
        }
    }
    if args.exit_code && !lines.is_empty() {
        Err(Fault::new("E1909", Exit::Unhealthy, "the schemas differ"))
    } else {
        Ok(())
    }
}

fn before(one: &Registered, registry: &Registry) -> Outcome<Registered> {
    let versions: Vec<i32> = match one.subject.as_str() {
        "" => Vec::new(),
        name => registry.get(&Subject::whole(name).versions_path())?,
    };
    match versions
        .into_iter()
        .filter(|version| *version < one.version)
        .max()
    {
        Some(version) => registry.version(&Subject::at(&one.subject, version)),
        None => Err(Fault::new(
            ABSENT,
            Exit::NotFound,
            "the schema has no previous version to compare with",
        )
        .hint("pass a second schema, or a file")),
    }
}
