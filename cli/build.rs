//! Finds the commit that `--version` prints. A build outside a git clone, such as that of the
//! container image, takes it from the environment variable `OTTLA_COMMIT`.
//!
//! A build with debug assertions does not ask git, because each commit would compile it again.

use std::path::Path;
use std::process::Command;

fn main() {
    println!("cargo::rerun-if-env-changed=OTTLA_COMMIT");
    let given = std::env::var("OTTLA_COMMIT").ok();
    let commit = given.filter(|it| !it.is_empty()).or_else(commit_of_clone);
    let commit = commit.as_deref().unwrap_or("unknown");
    println!("cargo::rustc-env=OTTLA_COMMIT={commit}");
}

fn commit_of_clone() -> Option<String> {
    if std::env::var_os("CARGO_CFG_DEBUG_ASSERTIONS").is_some() {
        return None;
    }
    // Unpacked sources may lie inside the clone of another project.
    if !Path::new("../.git").exists() {
        return None;
    }
    // Git appends to `logs/HEAD` whenever the commit changes. Cargo would run this script for each
    // build if a listed file did not exist.
    for name in ["HEAD", "logs/HEAD"] {
        let path = git(&["rev-parse", "--git-path", name])?;
        if Path::new(&path).exists() {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    git(&["rev-parse", "--short=8", "HEAD"])
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}
