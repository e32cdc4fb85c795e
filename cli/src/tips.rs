//! Rewrites the commands that messages suggest, so that the user can run them as shown. It adds the
//! path of this program if that is not on the PATH, and the flags for the cluster in use.
//!
//! Messages write commands as `` `ottla topic
//! list` ``. Code that prints a message passes it through [`runnable`] first.

use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use ottla_client::values::shell_word;

const COMMAND: &str = "`ottla ";
/// Commands that connect to no cluster, and therefore get no connection flags.
const LOCAL: [&str; 9] = [
    "error",
    "profile",
    "install-scripts",
    "dev",
    "server",
    "config",
    "storage",
    "completion",
    "produce --help",
];

/// The bootstrap addresses that the user gave for this invocation only.
static CLUSTER: OnceLock<String> = OnceLock::new();

/// Adds `-b addresses` to all commands suggested from now on.
pub(crate) fn use_cluster(addresses: &str) {
    CLUSTER.get_or_init(|| addresses.to_owned());
}

/// The `--command-config` flag for the file with the credentials that the cluster requires.
static FILE: OnceLock<String> = OnceLock::new();

pub(crate) fn use_file(path: &Path) {
    FILE.get_or_init(|| {
        format!(
            " --command-config {}",
            shell_word(&path.display().to_string())
        )
    });
}

/// The `--profile` flag. If set, it replaces `CLUSTER` and `FILE`.
static PROFILE: OnceLock<String> = OnceLock::new();

pub(crate) fn use_profile(name: &str) {
    PROFILE.get_or_init(|| format!("--profile {}", shell_word(name)));
}

static IS_STARTED_AS_SCRIPT: AtomicBool = AtomicBool::new(false);

/// Makes suggested commands use the real path of this program, because it was started through a
/// link with the name of one of Kafka's scripts.
pub(crate) fn use_real_path() {
    IS_STARTED_AS_SCRIPT.store(true, Ordering::Relaxed);
}

/// Returns `text` with its suggested commands rewritten for the current environment.
pub(crate) fn runnable(text: &str) -> String {
    if !text.contains(COMMAND) {
        return text.to_owned();
    }
    let file = FILE.get().map_or("", String::as_str);
    let cluster = CLUSTER
        .get()
        .map(|addresses| format!("-b {addresses}{file}"));
    let flags = PROFILE.get().or(cluster.as_ref());
    rewrite(text, &program(), flags.map(String::as_str))
}

/// Returns the command name or path with which the user can run this program again.
pub(crate) fn program() -> String {
    let mut started_as = PathBuf::from(std::env::args_os().next().unwrap_or_default());
    if IS_STARTED_AS_SCRIPT.load(Ordering::Relaxed) {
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
        shell_word(&started_as)
    }
}

fn rewrite(text: &str, program: &str, flags: Option<&str>) -> String {
    let mut parts = text.split(COMMAND);
    let mut rewritten = parts.next().unwrap_or_default().to_owned();
    for command in parts {
        rewritten.push_str(&format!("`{program} "));
        if let Some(flags) = flags
            // A command for another cluster has its own address.
            && !command.starts_with("-b ")
            && !LOCAL.iter().any(|local| command.starts_with(local))
        {
            rewritten.push_str(&format!("{flags} "));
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
            rewrite(text, "./ottla", Some("-b localhost:9392")),
            "`./ottla -b localhost:9392 topic list` shows it; `./ottla dev` starts one"
        );
        let other = "`ottla -b source:9092 topic list`";
        assert_eq!(rewrite(other, "ottla", Some("-b localhost:9392")), other);
        assert_eq!(shell_word("/my files/ottla"), "'/my files/ottla'");
    }
}
