//! Runs the tests of `compat-tests/clients/dev/`, which use `ottla dev` as an application's tests
//! do: through pytest, the wheel's plug-in and real clients.

use std::process::Command;

use ottla_testkit::process::{cache, root};
use ottla_testkit::require;

use crate::OTTLA;

fn pytest(file: &str) {
    require!(PYTHON_CLIENTS);
    let folder = tempfile::tempdir().unwrap();
    let status = Command::new(cache().join("clients/python/bin/python"))
        .args("-B -m pytest -x -p pytest_ottla.plugin -p no:cacheprovider".split(' '))
        .arg(root().join("compat-tests/clients/dev").join(file))
        .env("PYTHONPATH", root().join("packaging/python"))
        .env("OTTLA_BIN", OTTLA)
        .env("TMPDIR", folder.path())
        .current_dir(folder.path())
        .status();
    assert!(status.unwrap().success(), "see the output of pytest");
}

#[test]
fn a_command_gets_a_seeded_broker_and_nothing_is_left() {
    pytest("test_command.py");
}

#[test]
fn clients_see_the_faults_that_a_test_requests() {
    pytest("test_faults.py");
}

#[test]
fn a_suite_logs_in_cleans_up_and_resets() {
    pytest("test_suites.py");
}

#[test]
fn the_default_http_port_is_used_only_while_it_is_free() {
    require!(NAMESPACES);
    let script = r#"ip link set lo up
        "$0" dev --memory --port 9092 -- sh -c 'echo $OTTLA_HTTP
            "$0" dev --memory --port 9093 -- printenv OTTLA_HTTP
            ("$0" dev --memory --port 9094 -o json &) | head -n 1' "$0""#;
    let mut command = Command::new("unshare");
    let output = command.args(["--net", "sh", "-c", script, OTTLA]).output();
    let output = String::from_utf8(output.unwrap().stdout).unwrap();
    let [first, second, single] = Vec::from_iter(output.lines())[..] else {
        panic!("{output}");
    };
    assert_eq!(first, "http://127.0.0.1:8080");
    let single: serde_json::Value = serde_json::from_str(single).unwrap();
    for other in [second, single["http"].as_str().unwrap()] {
        assert!(other.starts_with("http://") && other != first, "{other}");
    }
}

#[test]
fn an_orphan_is_killed_if_the_session_began_outside_the_pid_namespace() {
    require!(NAMESPACES);
    // `timeout` starts a process group of its own.
    let command = "(env -i timeout 600 sh -c 'echo $$; exec sleep 600 >&-' 2>&- &) | head -n 1";
    let script = r#"pid=$("$0" dev --memory -- sh -c "$1") && [ "$pid" ] && ! kill -0 "$pid""#;
    let output = Command::new("unshare")
        .args(["--pid", "--fork", "--mount-proc"])
        .args(["sh", "-c", script, OTTLA, command])
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn commands_backups_and_links_log_in_to_hosted_kafka() {
    pytest("test_hosted.py");
}
