//! The integration tests of this crate, as one binary. Each file of this folder is a module.
#![allow(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    clippy::disallowed_types
)]

mod instructions;
mod parts;
mod runner;

use std::path::{Path, PathBuf};
use std::process::Command;

use ottla_bench::peer::Places;

const BENCH: &str = env!("CARGO_BIN_EXE_ottla-bench");

fn places(data: &Path) -> Places {
    let beside = || Path::new(BENCH).with_file_name("ottla");
    Places {
        ottla: std::env::var_os("OTTLA_BIN").map_or_else(beside, PathBuf::from),
        kafka_server: PathBuf::new(),
        data: data.to_owned(),
        ottla_settings: Vec::new(),
    }
}

/// Runs each part once, and returns the command's output and the page.
fn bench(folder: &Path, words: &str, succeeds: bool) -> (String, String) {
    let mut command = Command::new(BENCH);
    command.args(words.split(' ')).args(["--pairs", "1"]);
    let output = command.arg("--data").arg(folder).output().unwrap();
    let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(output.status.success(), succeeds, "{said}");
    let page = std::fs::read_to_string(folder.join("results.md")).unwrap();
    (said, page)
}
