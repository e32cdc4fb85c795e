//! `ottla schema`: manages the subjects of a schema registry, either Ottla's or another.

mod change;
mod diff;
mod file;
mod lines;
mod show;

use clap::Subcommand;

use crate::arguments::ClientArgs;
use crate::fault::Outcome;
use crate::registry::Registry;
use crate::registry::named::Named;

#[derive(Debug, Subcommand)]
pub(crate) enum SchemaCommand {
    /// List subjects with their latest versions, or all versions of one subject
    #[command(visible_alias = "ls")]
    List {
        /// Name of the subject
        subject: Option<String>,
    },
    /// Print a schema
    Get {
        /// SUBJECT, SUBJECT:VERSION or an id
        schema: Named,
    },
    /// Register a file as the next version of a subject, or set the subject's compatibility level
    Create(change::CreateArgs),
    /// Check whether a file is compatible as the next version of a subject; exit code 8 if not
    Check(change::CheckArgs),
    /// Show how two schemas differ, and whether each can read the other's records
    Diff(diff::DiffArgs),
    /// Delete a subject or one version; records that were written with it can still be read
    #[command(visible_alias = "rm")]
    Delete(change::DeleteArgs),
}

pub(crate) fn run(command: &SchemaCommand, client: &ClientArgs) -> Outcome {
    let registry = &Registry::find(client, client.timeout)?;
    let output = client.output;
    match command {
        SchemaCommand::List { subject } => show::list(subject.as_deref(), registry, output),
        SchemaCommand::Get { schema } => show::get(schema, registry, output),
        SchemaCommand::Create(args) => change::create(args, registry, output),
        SchemaCommand::Check(args) => change::check(args, registry, output),
        SchemaCommand::Diff(args) => diff::run(args, registry, output),
        SchemaCommand::Delete(args) => change::delete(args, registry, output),
    }
}
