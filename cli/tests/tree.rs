//! Finds every command of the binary by walking its help output.

use std::process::Command;

/// Returns a command's output without trailing whitespace on its lines.
pub(crate) fn printed(arguments: &str) -> String {
    let output = Command::new(env!("CARGO_BIN_EXE_ottla"))
        .args(arguments.split_whitespace())
        .env_clear()
        .env("COLUMNS", "100")
        .output()
        .unwrap();
    assert!(output.status.success(), "{arguments}: {output:?}");
    let text = String::from_utf8(output.stdout).unwrap();
    text.lines()
        .map(|line| format!("{}\n", line.trim_end()))
        .collect()
}

/// Returns the leaf commands under `command`, such as "topic create".
pub(crate) fn commands(command: &str) -> Vec<String> {
    let help = printed(&format!("{command} --help"));
    let is_list = |part: &&str| part.starts_with("Commands:") || part.starts_with("With the flags");
    let lines = help.split("\n\n").filter(is_list).flat_map(str::lines);
    let names = lines.filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    let names = names.filter(|name| !["", "help"].contains(name));
    let below = Vec::from_iter(names.flat_map(|name| commands(format!("{command} {name}").trim())));
    if below.is_empty() {
        vec![command.to_owned()]
    } else {
        below
    }
}
