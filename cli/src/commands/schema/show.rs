//! `ottla schema list` and `get`.

use ottla_registry::bodies::{Config, Level};
use serde_json::{Value, json};

use super::lines::pretty_print;
use crate::fault::{Fault, Outcome};
use crate::output::{OutputFormat, Table, cells, notice, put};
use crate::registry::named::{Named, Subject};
use crate::registry::{FORBIDDEN, Registry, optional};

pub(super) fn list(subject: Option<&str>, registry: &Registry, output: OutputFormat) -> Outcome {
    let all: Vec<Subject> = match subject {
        Some(name) => {
            let versions: Vec<i32> = registry.get(&Subject::whole(name).versions_path())?;
            versions
                .into_iter()
                .map(|version| Subject::at(name, version))
                .collect()
        }
        None => {
            let mut names: Vec<String> = registry.get("/subjects")?;
            names.sort_unstable();
            names.iter().map(|name| Subject::whole(name)).collect()
        }
    };
    let mut table = Table::new(&["subject", "version", "id", "type", "compatibility"]);
    let of_all = subject.map(|name| level(&Subject::whole(name), registry));
    for subject in all {
        // The subject may have been deleted in the meantime, or the user may be allowed to list it
        // but not to read it.
        let one = match optional(registry.version(&subject)) {
            Err(fault) if fault.id == FORBIDDEN => None,
            one => one?,
        };
        table.row(cells![
            subject.name,
            one.as_ref().map(|one| one.version),
            one.as_ref().map(|one| one.id),
            one.map(|one| one.content.schema_type),
            of_all.unwrap_or_else(|| level(&subject, registry))
        ]);
    }
    let if_empty = "no subjects yet; `ottla schema create TOPIC-value FILE` creates one";
    table.print_or(output, if_empty);
    Ok(())
}

/// Returns the subject's effective compatibility level, or `None` if the registry does not reveal
/// it to this user.
pub(super) fn level(subject: &Subject, registry: &Registry) -> Option<Level> {
    let config = registry.get::<Config>(&(subject.config_path() + "?defaultToGlobal=true"));
    config.ok()?.compatibility_level
}

pub(super) fn get(named: &Named, registry: &Registry, output: OutputFormat) -> Outcome {
    let one = registry.named(named)?;
    let content = &one.content;
    let has_subject = matches!(named, Named::Subject(_));
    if output == OutputFormat::Table {
        put(&pretty_print(content.schema_type, &content.schema));
        for used in &content.references {
            notice!(
                "with --reference {}={}:{}",
                used.name,
                used.subject,
                used.version
            );
        }
        return Ok(());
    }
    let document = json!({
        "subject": has_subject.then_some(&one.subject),
        "version": has_subject.then_some(one.version),
        "id": one.id,
        "type": content.schema_type,
        "references": content.references,
        "schema": content.schema,
    });
    put_document(&document, output)
}

pub(super) fn put_document(document: &Value, output: OutputFormat) -> Outcome {
    match output {
        OutputFormat::Csv => {
            return Err(Fault::usage("this output cannot be shown as CSV").hint("use -o json"));
        }
        OutputFormat::Ndjson => put(&format!("{document}\n")),
        OutputFormat::Json | OutputFormat::Table => put(&format!("{document:#}\n")),
    };
    Ok(())
}
