//! Tests of `scripts/setup`, and of the long tier's records, on a copy of the scripts.

use std::process::Command;

use ottla_testkit::process::{root, run_ok};

/// Runs a shell script beside the copy, and returns its output.
fn shell(script: &str) -> String {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let mut bash = Command::new("bash");
    let start = r#"exec 2>&1; mkdir clone; cd clone; cp -R "$0/scripts" ."#;
    bash.args(["-ec", &format!("{start}\n{script}")])
        .arg(root())
        .env("OTTLA_CACHE", folder.path().join("cache"))
        .env_remove("CARGO_TARGET_DIR")
        .env_remove("CI")
        .env_remove("OTTLA_CI")
        .current_dir(&folder);
    run_ok(&mut bash, b"").expect("the script succeeds").stdout
}

#[test]
fn on_an_unknown_system_setup_names_what_is_missing_and_needs_only_a_compiler() {
    let output = shell(
        r#"mkdir bin
        for it in bash cargo dirname false id mktemp rm true; do ln -s "$(type -P $it)" bin; done
        # On some systems /usr/sbin has every program.
        echo "PATH='$PWD/bin'" >>scripts/env.sh
        for CXX in true false absent; do CXX=$CXX scripts/setup kcat && echo builds || :; done"#,
    );
    let lines = output.lines().filter(|it| !it.contains("package manager"));
    let expected = [
        "setup: missing: kcat",
        "builds",
        "setup: missing: a C++20 compiler, kcat",
        "builds",
        "setup: missing: a C++20 compiler, kcat",
        "setup: the build needs absent; CXX selects another compiler",
    ];
    assert_eq!(Vec::from_iter(lines), expected);
}

#[test]
fn the_long_tier_resumes_after_the_parts_that_have_passed_with_these_files() {
    ottla_testkit::require!(GIT);
    let output = shell(
        r#"echo 'long_parts=(a b); run_long_part() { echo $1 >>../ran; check $1 ${!1:-true}; }' \
            >>scripts/parts/long.sh
        export CXX=true GIT_CONFIG_GLOBAL=/dev/null
        commit() { git add .; git -c user.name=test -c user.email=test@localhost commit -qm test; }
        run() {
            : >../ran
            scripts/test --long "${@:2}" >/dev/null 2>&1 || echo FAILED >>../ran
            echo "$1:" $(cat ../ran)
        }
        git init -q -b main; commit
        b=false run "b fails"
        b="not_checked what why" run "b cannot run"
        run "b passes"
        run "all have passed"
        a=false run "a fails when it is named" a
        run "a passes"
        touch new; run "a file has changed"
        commit; b="touch newer" run "a file changes during b"
        rm newer; run "the change is undone""#,
    );
    let expected = [
        "b fails: a b FAILED",
        "b cannot run: b",
        "b passes: b",
        "all have passed:",
        "a fails when it is named: a FAILED",
        "a passes: a",
        "a file has changed: a b",
        "a file changes during b: a b",
        "the change is undone: b",
    ];
    assert_eq!(Vec::from_iter(output.lines()), expected);
}

#[test]
fn the_help_of_a_script_needs_no_build() {
    for (command, line) in [
        ("run --memory --help", "scripts/run --release"),
        ("test lint --help", "scripts/test --all"),
        ("build --help", "scripts/build --quick"),
        ("setup --help", "scripts/setup --all"),
    ] {
        let help = shell(&format!("CXX=absent scripts/{command}"));
        assert!(help.contains(line), "{command}: {help}");
    }
}

#[test]
fn the_workflows_run_every_part() {
    for (workflow, flags) in [("ci.yml", "--list"), ("long.yml", "--list --long")] {
        let text = std::fs::read_to_string(root().join(".github/workflows").join(workflow));
        let text = text.expect("the workflow exists");
        let jobs = text.lines().filter_map(|it| it.split_once("- parts: "));
        let words = Vec::from_iter(jobs.flat_map(|(_, parts)| parts.split(' ')));
        let list = shell(&format!("scripts/test {flags}"));
        let parts = Vec::from_iter(list.lines().filter_map(|line| line.split(' ').next()));
        assert!(parts.contains(&"lint"), "{list}");
        for part in &parts {
            let group = part.split('-').next().filter(|it| !parts.contains(it));
            let is_run = words.iter().any(|it| it == part || Some(*it) == group);
            assert!(is_run, "{workflow} does not run {part}");
        }
    }
}
