//! `ottla schema create`, `check` and `delete`.

use std::path::PathBuf;

use clap::Args;
use ottla_registry::bodies::{Config, Level, Registered, Verdict, Version};
use ottla_schema::Schema;
use serde_json::{Value, json};

use super::file::FileArgs;
use super::show::{level, put_document};
use crate::commands::may_delete;
use crate::fault::{Fault, Outcome};
use crate::output::{OutputFormat, notice, put, table};
use crate::registry::named::Subject;
use crate::registry::{Registry, incompatible, optional};

#[derive(Debug, Args)]
pub(crate) struct CreateArgs {
    /// Name of the subject; serializers look for TOPIC-value and TOPIC-key
    subject: Subject,
    /// The schema file; - reads standard input
    #[arg(required_unless_present = "compatibility")]
    file: Option<PathBuf>,
    #[command(flatten)]
    reading: FileArgs,
    /// Set the subject's compatibility level: none, backward, forward, full, or one of the last
    /// three with _transitive
    #[arg(long, value_name = "LEVEL", value_parser = level_named)]
    compatibility: Option<Level>,
    /// Normalize the schema, so that insignificant ordering does not create a new version
    #[arg(long)]
    normalize: bool,
}

#[derive(Debug, Args)]
pub(crate) struct CheckArgs {
    /// SUBJECT, to check against the versions that its compatibility level requires, or
    /// SUBJECT:VERSION, to check against one version
    subject: Subject,
    /// The schema file; - reads standard input
    file: PathBuf,
    #[command(flatten)]
    reading: FileArgs,
}

#[derive(Debug, Args)]
pub(crate) struct DeleteArgs {
    /// SUBJECT for all its versions, or SUBJECT:VERSION
    subject: Subject,
    /// Delete permanently: records written with the schema can no longer be decoded
    #[arg(long)]
    permanent: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
}

fn level_named(text: &str) -> Result<Level, String> {
    text.replace('-', "_")
        .parse::<Level>()
        .map_err(|error| error.message)
}

pub(super) fn create(args: &CreateArgs, registry: &Registry, output: OutputFormat) -> Outcome {
    let subject = &args.subject;
    if subject.version.is_some() {
        return Err(Fault::usage(
            "a version cannot be specified: the registry assigns version numbers",
        )
        .hint("pass the subject name without a version"));
    }
    let content = args
        .file
        .as_ref()
        .map(|path| args.reading.read(path, &subject.name, registry));
    let content = content.transpose()?;
    let work = || {
        content
            .as_ref()
            .map(|content| register(args, &json!(content), registry))
            .transpose()
    };
    let made = match args.compatibility {
        Some(level) => with_level(subject, level, registry, work)?,
        None => work()?,
    };
    let table = table! {
        "subject" => subject.name,
        "version" => made.as_ref().map(|(one, _)| one.version),
        "id" => made.as_ref().map(|(one, _)| one.id),
        "type" => content.map(|content| content.schema_type),
        "compatibility" => level(subject, registry),
        "status" => made.map_or("CONFIGURED", |(_, status)| status),
    };
    table.print(output);
    Ok(())
}

fn register(
    args: &CreateArgs,
    schema: &Value,
    registry: &Registry,
) -> Outcome<(Registered, &'static str)> {
    let query = if args.normalize {
        "?normalize=true"
    } else {
        ""
    };
    let post = |path: String| registry.ask::<Registered>("POST", &(path + query), Some(schema));
    if let Some(known) = optional(post(args.subject.path()))? {
        return Ok((known, "EXISTS"));
    }
    match post(args.subject.versions_path())? {
        // Older registries return only the id.
        Registered { version: 0, .. } => Ok((post(args.subject.path())?, "CREATED")),
        made => Ok((made, "CREATED")),
    }
}

/// Sets the compatibility level and runs `work`, so that the new version is checked at the new
/// level. Restores the previous level if `work` fails.
fn with_level<T>(
    subject: &Subject,
    level: Level,
    registry: &Registry,
    work: impl FnOnce() -> Outcome<T>,
) -> Outcome<T> {
    let path = subject.config_path();
    let set = |level| registry.ask::<Value>("PUT", &path, Some(&json!({ "compatibility": level })));
    let before = optional(registry.get::<Config>(&path))?;
    set(level)?;
    work().inspect_err(|_| {
        let is_undone = match before {
            Some(config) => config
                .compatibility_level
                .is_some_and(|level| set(level).is_ok()),
            None => registry.ask::<Value>("DELETE", &path, None).is_ok(),
        };
        if !is_undone {
            notice!("the subject's compatibility level could not be restored and is still {level}");
        }
    })
}

pub(super) fn check(args: &CheckArgs, registry: &Registry, output: OutputFormat) -> Outcome {
    let Subject { name, version } = &args.subject;
    let content = args.reading.read(&args.file, name, registry)?;
    // Parse locally first: some registries report an invalid schema as merely incompatible, and
    // some do not validate a subject's first version.
    let schema = registry.parsed(&content, name)?;
    let (path, old) = match (version, registry.version(&args.subject)) {
        (Some(_), found) => (args.subject.version_path(), Some(found?)),
        (None, found) => (args.subject.versions_path(), optional(found)?),
    };
    let is_first = old.is_none();
    let Verdict {
        is_compatible,
        messages,
    } = if is_first {
        Verdict {
            is_compatible: true,
            messages: None,
        }
    } else {
        registry.ask(
            "POST",
            &format!("/compatibility{path}?verbose=true"),
            Some(&json!(content)),
        )?
    };
    let reasons = messages.unwrap_or_default();
    let warnings = old
        .map(|old| decoding_warnings(&schema, &old, registry))
        .unwrap_or_default();
    if output != OutputFormat::Table {
        let verdict = json!({
            "subject": name, "compatible": is_compatible, "first": is_first, "reasons": reasons,
            "warnings": warnings,
        });
        put_document(&verdict, output)?;
    } else if is_first {
        put(&format!("compatible: \"{name}\" has no version yet\n"));
    } else if is_compatible {
        put("compatible\n");
    }
    for warning in &warnings {
        notice!("warning: values may be misread: {warning}");
    }
    match is_compatible {
        true => Ok(()),
        false if reasons.is_empty() => Err(incompatible()),
        false => Err(incompatible().why(reasons.join("\n"))),
    }
}

/// Returns warnings about changes that the registry accepts as compatible but that alter decoded
/// values, in the directions that the subject's level covers.
fn decoding_warnings(new: &Schema, old: &Registered, registry: &Registry) -> Vec<String> {
    // Another registry may hold a schema that Ottla cannot parse. Its compatibility result is still
    // valid.
    let Ok(parsed) = registry.parsed(&old.content, &old.subject) else {
        return Vec::new();
    };
    let name = format!("version {}", old.version);
    let new = (new, "the new schema");
    let earlier = (&parsed, name.as_str());
    let pairs = match level(&Subject::whole(&old.subject), registry) {
        Some(Level::Forward | Level::ForwardTransitive) => vec![(earlier, new)],
        Some(Level::Full | Level::FullTransitive) => vec![(new, earlier), (earlier, new)],
        _ => vec![(new, earlier)],
    };
    let mut all = Vec::new();
    for ((reader, reads), (writer, writes)) in pairs {
        let found = reader.misreads(writer).into_iter();
        all.extend(found.map(|one| format!("{one} (reader: {reads}, writer: {writes})")));
    }
    all
}

pub(super) fn delete(args: &DeleteArgs, registry: &Registry, output: OutputFormat) -> Outcome {
    let name = &args.subject.name;
    let number = match args.subject.version {
        // Resolve "latest" first: after the soft delete, it would refer to another version.
        Some(Version::Latest) => Some(registry.version(&args.subject)?.version),
        Some(Version::Number(number)) => Some(number),
        None => None,
    };
    let (path, what) = match number {
        Some(number) => (
            Subject::at(name, number).version_path(),
            format!("version {number}"),
        ),
        None => (args.subject.path(), "all versions".to_owned()),
    };
    let how = if args.permanent { " permanently" } else { "" };
    may_delete(&format!("{what} of \"{name}\"{how}"), args.yes)?;
    let mut deleted = registry.ask::<Value>("DELETE", &path, None);
    if args.permanent {
        optional(deleted)?;
        deleted = registry.ask("DELETE", &(path + "?permanent=true"), None);
    }
    let deleted = deleted?;
    let table = table! {
        "subject" => name,
        "versions" => number.map_or(deleted, |number| json!([number])),
        "status" => format!("deleted{how}").to_uppercase(),
    };
    table.print(output);
    Ok(())
}
