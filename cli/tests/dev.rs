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
fn commands_backups_and_links_log_in_to_hosted_kafka() {
    pytest("test_hosted.py");
}
