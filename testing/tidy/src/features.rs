//! Checks that every usual cargo command gives a crate the same features, so that it is compiled
//! once. `testing/features/src/lib.rs` explains how.

use std::collections::BTreeSet;
use std::process::Command;

use ottla_testkit::process::{root, run_ok};

use crate::expect_none;

/// Returns the crates of a build, each with its version and features.
fn crates(selection: &str) -> BTreeSet<String> {
    let mut cargo = Command::new(env!("CARGO"));
    cargo
        .args(["tree", "--locked", "--color=never", "--prefix=none"])
        .args(["--format", "{p} [{f}]"])
        .args(selection.split(' '))
        .current_dir(root());
    let tree = run_ok(&mut cargo, b"").expect("cargo lists the crates");
    let lines = tree.stdout.lines().filter(|line| !line.is_empty());
    lines.map(|line| line.replace(" (*)", "")).collect()
}

#[test]
fn the_binary_and_the_tests_of_each_crate_share_their_dependencies() {
    let workspace = crates("--workspace");
    // This is the selection of `cargo build-ottla`.
    let mut selections = vec!["--workspace -e no-dev --features ottla-replica/testing".to_owned()];
    let names = workspace.iter().filter_map(|line| line.split(' ').next());
    let ours = names.filter(|name| name.starts_with("ottla"));
    selections.extend(ours.map(|name| format!("-p {name}")));
    assert!(selections.len() > 30, "{selections:?}");
    let linked = |selection: &str| crates(&format!("{selection} -e no-build,no-proc-macro"));
    let linked_in_workspace = linked("--workspace");
    let mut different = Vec::new();
    for selection in selections {
        let all = crates(&selection);
        // Cargo compiles a crate with other settings if only build scripts and macros use it.
        for found in (&all & &linked_in_workspace).difference(&linked(&selection)) {
            different.push(format!("{selection}: {found} is only a build dependency"));
        }
        for found in all.difference(&workspace) {
            // The unit tests of this crate get the code of its feature through `cfg(test)`.
            if !(selection == "-p ottla-replica" && found.starts_with("ottla-replica ")) {
                different.push(format!("{selection}: only {found}"));
            }
        }
    }
    expect_none(
        &different,
        "Add the crate, or the workspace's other features of it, to testing/features/Cargo.toml",
    );
}
