//! `ottla install-scripts`: symbolic links to this program, with the names of Kafka's scripts.
//! An existing file is never replaced.

use std::io::ErrorKind;
use std::path::PathBuf;

use clap::Args;

use super::scripts;
use crate::fault::Outcome;
use crate::files::not_made;
use crate::output::notice;

#[derive(Debug, Args)]
pub(crate) struct InstallScriptsArgs {
    /// Directory for the links, created if missing; each script gets a link with and without .sh
    dir: PathBuf,
}

pub(crate) fn run(InstallScriptsArgs { dir }: &InstallScriptsArgs) -> Outcome {
    let program = std::env::current_exe().and_then(|program| program.canonicalize());
    let program = program.map_err(|error| not_made(dir, &error))?;
    std::fs::create_dir_all(dir).map_err(|error| not_made(dir, &error))?;
    let both = |name: String| [dir.join(format!("{name}.sh")), dir.join(name)];
    let mut links: Vec<PathBuf> = scripts::names().into_iter().flat_map(both).collect();
    let count = links.len();
    links.retain(|link| !link.canonicalize().is_ok_and(|target| target == program));
    if let Some(taken) = links.iter().find(|link| link.symlink_metadata().is_ok()) {
        return Err(not_made(taken, &ErrorKind::AlreadyExists.into()));
    }
    for link in &links {
        std::os::unix::fs::symlink(&program, link).map_err(|error| not_made(link, &error))?;
    }
    notice!(
        "{count} links in {} lead to {}",
        dir.display(),
        program.display()
    );
    Ok(())
}
