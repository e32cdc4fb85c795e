//! Commands that texts tell people to type, in a form that works where they are read: with the path
//! this program was started by when it is not on the PATH, and with the cluster in use.
//!
//! Texts write them as `` `ottla topic list` ``; whoever prints a text asks [`runnable`] first.

use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use crate::commands::scripts;

const COMMAND: &str = "`ottla ";
/// Commands that ask no cluster.
const LOCAL: [&str; 9] = [
    "error",
    "profile",
    "links",
    "dev",
    "server",
    "config",
    "storage",
    "completion",
    "produce --help",
];

/// The addresses that a person gave to this command alone.
static CLUSTER: OnceLock<String> = OnceLock::new();

/// Tips repeat `-b addresses` from now on.
pub(crate) fn use_cluster(addresses: &str) {
    CLUSTER.get_or_init(|| addresses.to_owned());
}

/// The properties without which that cluster lets nobody in.
static FILE: OnceLock<String> = OnceLock::new();

pub(crate) fn use_file(path: &Path) {
    FILE.get_or_init(|| format!(" --command-config {}", quoted(path.display().to_string())));
}

/// `text` with its commands as they can be typed here.
pub(crate) fn runnable(text: &str) -> String {
    if !text.contains(COMMAND) {
        return text.to_owned();
    }
    let file = FILE.get().map_or("", String::as_str);
    let cluster = CLUSTER.get().map(|addresses| format!("{addresses}{file}"));
    rewrite(text, &program(), cluster.as_deref())
}

/// How this program can be started again.
pub(crate) fn program() -> String {
    let mut started_as = PathBuf::from(std::env::args_os().next().unwrap_or_default());
    if scripts::named(started_as.as_os_str()).is_some() {
        started_as = std::env::current_exe().unwrap_or_default();
    }
    let started_as = started_as.display().to_string();
    let path = std::env::var_os("PATH").unwrap_or_default();
    let same_file = |candidate: &Path| {
        let here = std::env::current_exe().and_then(|exe| exe.canonicalize());
        here.is_ok_and(|here| candidate.canonicalize().is_ok_and(|found| found == here))
    };
    let mut candidates = std::env::split_paths(&path).map(|folder| folder.join("ottla"));
    let found = candidates.find(|candidate| candidate.is_file());
    if started_as.is_empty() || found.is_some_and(|found| same_file(&found)) {
        "ottla".to_owned()
    } else {
        quoted(started_as)
    }
}

/// As one word of a shell.
fn quoted(word: String) -> String {
    let is_plain = |letter: char| letter.is_alphanumeric() || "/._-+~".contains(letter);
    if word.chars().all(is_plain) {
        return word;
    }
    format!("'{}'", word.replace('\'', "'\\''"))
}

fn rewrite(text: &str, program: &str, cluster: Option<&str>) -> String {
    let mut parts = text.split(COMMAND);
    let mut rewritten = parts.next().unwrap_or_default().to_owned();
    for command in parts {
        rewritten.push_str(&format!("`{program} "));
        if let Some(addresses) = cluster
            && !LOCAL.iter().any(|local| command.starts_with(local))
        {
            rewritten.push_str(&format!("-b {addresses} "));
        }
        rewritten.push_str(command);
    }
    rewritten
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_told_as_they_can_be_typed() {
        let text = "`ottla topic list` shows it; `ottla dev` starts one";
        assert_eq!(rewrite(text, "ottla", None), text);
        assert_eq!(
            rewrite(text, "./ottla", Some("localhost:9392")),
            "`./ottla -b localhost:9392 topic list` shows it; `./ottla dev` starts one"
        );
        assert_eq!(quoted("/my files/ottla".to_owned()), "'/my files/ottla'");
    }
}
