//! Tests that HTTP and the console of a secured broker use the users, ACLs and quotas of the Kafka
//! listeners.

use ottla_testkit::needs::{BROWSER, have};
use ottla_testkit::require;
use std::process::Command;

use crate::{OTTLA, free_port};

/// In the script, `is` checks the status that a user gets. `has` and `lacks` check the last
/// response body.
const SCRIPT: &str = include_str!("http_login.sh");

#[test]
fn every_route_has_the_rights_of_its_user() {
    require!(CURL, JQ, OPENSSL);
    run(SCRIPT, have(&[BROWSER]));
}

#[test]
fn http_takes_only_the_logins_that_a_kafka_listener_would() {
    require!(CURL, OPENSSL);
    run(include_str!("http_offers.sh"), false);
}

#[test]
fn a_record_names_the_user_of_its_sasl_or_http_login() {
    require!(CURL);
    run(include_str!("writer_logins.sh"), false);
}

fn run(script: &str, has_browser: bool) {
    let folder = tempfile::tempdir().unwrap();
    let output = Command::new("timeout")
        .args(["180", "bash", "-c", script])
        .envs([
            ("OTTLA", OTTLA),
            ("HAS_BROWSER", &has_browser.to_string()),
            ("ROOT", concat!(env!("CARGO_MANIFEST_DIR"), "/..")),
        ])
        .envs(["KAFKA", "HTTP", "HTTPS", "SCHEMAS"].map(|name| (name, free_port().to_string())))
        .current_dir(folder.path())
        .output()
        .unwrap();
    let said = [output.stdout, output.stderr].concat();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&said)
    );
}
