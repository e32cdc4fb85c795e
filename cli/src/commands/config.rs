//! `ottla config check`: reports how Ottla interprets a configuration file, without starting a
//! broker.

use std::path::PathBuf;

use clap::Subcommand;
use ottla_config::Notice;
use ottla_config::check::{self, KeyStatus};

use crate::fault::{Exit, Fault, Outcome};
use crate::output::{OutputFormat, Table, cells, notice};

#[derive(Debug, Subcommand)]
pub(crate) enum ConfigCommand {
    /// Report for each key of a server.properties whether it is used, has no effect, is unknown or
    /// is invalid
    Check {
        /// The properties file to check
        file: PathBuf,
    },
}

pub(crate) fn run(command: &ConfigCommand, output: OutputFormat) -> Outcome {
    let ConfigCommand::Check { file } = command;
    let report = check::report(file).map_err(|error| {
        let exit = if error.is_not_found() {
            Exit::NotFound
        } else {
            Exit::Usage
        };
        let what = format!("{} cannot be checked", file.display());
        Fault::new("E1401", exit, what).why(error.to_string())
    })?;
    let mut table = Table::new(&["line", "key", "value", "verdict", "remark"]);
    let mut unknown = 0;
    for key in &report.keys {
        let (verdict, mut remarks) = match &key.verdict {
            KeyStatus::Used => ("used", Vec::new()),
            KeyStatus::WithoutEffect(why) => ("no effect", vec![(*why).to_owned()]),
            KeyStatus::Removed(why) => ("removed", vec![(*why).to_owned()]),
            KeyStatus::Invalid(error) => ("INVALID", vec![error.problem.to_string()]),
            KeyStatus::Unknown { suggestion } => {
                unknown += 1;
                (
                    "unknown",
                    suggestion
                        .iter()
                        .map(|key| format!("did you mean {key}?"))
                        .collect(),
                )
            }
        };
        remarks.extend(key.remarks.iter().map(without_location));
        table.row(cells![
            (key.line > 0).then_some(key.line),
            key.key,
            key.value,
            verdict,
            remarks.join("; ")
        ]);
    }
    table.print(output);
    if !report.is_valid() {
        let what = "a broker would not start with this file";
        return Err(
            Fault::new("E1402", Exit::Usage, what).hint("see the lines marked INVALID for details")
        );
    }
    if unknown > 0 && output == OutputFormat::Table {
        notice!("{unknown} unknown keys: they are ignored, with a warning at start");
    }
    Ok(())
}

/// Returns the remark without its `file:line` prefix, which the table already shows.
fn without_location(remark: &Notice) -> String {
    let text = remark.to_string();
    let place = remark.origin().map(|origin| format!("{origin}: "));
    let rest = place.and_then(|place| text.strip_prefix(&place).map(str::to_owned));
    rest.unwrap_or(text)
}
