//! Checks that `docker/run` follows the conventions of Bitnami's, Confluent's and Wurstmeister's
//! images. Each case is a function in `other_images.sh`.

use std::path::Path;

use ottla_testkit::require;

use super::{root, shell};
use crate::{OTTLA, free_port};

fn check(case: &str) {
    let folder = tempfile::tempdir().unwrap();
    let program = Path::new(OTTLA).parent().unwrap();
    let output = shell(program, &folder.path().join("no.properties"), &Vec::new())
        .current_dir(folder.path())
        .arg(root().join("cli/tests/image/other_images.sh"))
        .arg(case)
        .args([(); 2].map(|()| free_port().to_string()))
        .output()
        .unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{errors}");
}

#[test]
fn bitnamis_variables_and_files_become_broker_keys() {
    check("keys");
}

#[test]
fn the_data_directory_is_the_one_with_data_or_else_on_the_mounted_volume() {
    check("directories");
}

#[test]
fn data_from_before_bitnamis_variables_were_read_is_still_served() {
    check("earlier_data");
}

#[test]
fn security_that_cannot_be_provided_stops_the_start() {
    check("refusals");
}

#[test]
fn bitnamis_users_log_in_and_its_default_user_does_not() {
    check("users");
}

#[test]
fn bitnamis_certificates_are_used_and_clients_need_one() {
    require!(OPENSSL);
    check("certificates");
}

#[test]
fn a_user_that_is_appended_to_confluents_script_logs_in() {
    check("appended_user");
}

#[test]
fn wurstmeisters_variables_set_the_address_and_create_topics_once() {
    check("initial_topics");
}
