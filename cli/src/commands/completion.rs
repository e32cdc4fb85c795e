//! `ottla completion`: prints a shell completion script for commands, options and their values.

use clap::{Args, Command};
use clap_complete::{Shell, generate};

use crate::fault::Outcome;
use crate::output::put;

#[derive(Debug, Args)]
pub(crate) struct CompletionArgs {
    /// The shell to generate the script for
    #[arg(value_enum)]
    shell: Shell,
}

pub(crate) fn run(args: &CompletionArgs, mut command: Command) -> Outcome {
    let mut script = Vec::new();
    generate(args.shell, &mut command, "ottla", &mut script);
    put(&String::from_utf8_lossy(&script));
    Ok(())
}
