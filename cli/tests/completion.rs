//! Loads the output of `ottla completion bash` into a real bash.

use std::process::Command;

/// Returns the completions that bash offers for the last of `words`.
fn offered(words: &[&str]) -> Vec<String> {
    let script = r#"
        set -eu
        eval "$("$OTTLA" completion bash)"
        function=$(complete -p ottla | sed 's/.* -F \([^ ]*\) .*/\1/')
        COMP_WORDS=("$@")
        COMP_CWORD=$(($# - 1))
        "$function" ottla "${COMP_WORDS[COMP_CWORD]}" "${COMP_WORDS[COMP_CWORD - 1]}"
        printf '%s\n' "${COMPREPLY[@]}"
    "#;
    let output = Command::new("bash")
        .args(["-c", script, "bash"])
        .args(words)
        .env("OTTLA", env!("CARGO_BIN_EXE_ottla"))
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    let offered = String::from_utf8(output.stdout).unwrap();
    offered.lines().map(str::to_owned).collect()
}

#[test]
fn bash_completes_commands_options_and_values() {
    assert_eq!(offered(&["ottla", "prod"]), ["produce"]);
    assert_eq!(offered(&["ottla", "topic", "cre"]), ["create"]);
    assert_eq!(
        offered(&["ottla", "-b", "kafka1:9092", "t", "cre"]),
        ["create"]
    );
    assert_eq!(offered(&["ottla", "consume", "t", "--un"]), ["--until"]);
    let states = offered(&["ottla", "group", "list", "--state", "St"]);
    assert_eq!(states, ["Stable"]);
}

#[test]
fn bash_completes_every_command() {
    let mut below = std::collections::BTreeMap::new();
    for command in crate::tree::commands("") {
        let (noun, name) = command.rsplit_once(' ').unwrap_or(("", &command));
        let words = Vec::from_iter(
            ["ottla"]
                .into_iter()
                .chain(noun.split_whitespace())
                .chain([""]),
        );
        let names = below
            .entry(noun.to_owned())
            .or_insert_with(|| offered(&words));
        assert!(names.iter().any(|offered| offered == name), "{command}");
    }
    assert_eq!(offered(&["ottla", "kafka-topics", "--p"]), ["--partitions"]);
}

#[test]
fn zsh_and_fish_get_a_script_of_their_own() {
    for (shell, head) in [
        ("zsh", "#compdef ottla"),
        ("fish", "# Print an optspec for argparse"),
    ] {
        let output = Command::new(env!("CARGO_BIN_EXE_ottla"))
            .args(["completion", shell])
            .output()
            .unwrap();
        let script = String::from_utf8(output.stdout).unwrap();
        assert!(
            output.status.success() && script.starts_with(head),
            "{script}"
        );
    }
}
