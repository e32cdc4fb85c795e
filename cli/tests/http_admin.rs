//! Tests what the administrative HTTP routes do to a broker, and `ottla dev --demo`. Each test runs
//! one function of `http_admin.sh`.

use ottla_testkit::require;
use std::process::Command;

use crate::{OTTLA, free_port};

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/http_admin.sh");

fn run(function: &str) {
    let folder = tempfile::tempdir().unwrap();
    let ports = ["KAFKA", "HTTP", "SOURCE_KAFKA", "SOURCE_HTTP"];
    let output = Command::new("timeout")
        .args(["180", "bash", SCRIPT, function])
        .env("OTTLA", OTTLA)
        .envs(ports.map(|name| (name, free_port().to_string())))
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

#[test]
fn records_are_encoded_with_their_schema_and_filtered_by_decoded_fields() {
    require!(CURL, JQ);
    run("schemas");
}

#[test]
fn a_revert_changes_only_the_keys_that_were_chosen_and_previewed() {
    require!(CURL, JQ);
    run("revert");
}

#[test]
fn a_trim_deletes_only_what_was_previewed_and_a_deleted_topic_comes_back() {
    require!(CURL, JQ);
    run("trim_and_undelete");
}

#[test]
fn every_route_that_changes_something_has_a_dry_run_or_refuses_it() {
    require!(CURL, JQ);
    run("dry_runs");
}

#[test]
fn the_topic_of_the_registry_is_protected_and_its_ids_survive_a_deletion() {
    require!(CURL, JQ);
    run("own_topics");
}

#[test]
fn an_open_transaction_is_listed_and_aborted() {
    require!(CURL, JQ);
    run("abort");
}

#[test]
fn backups_and_links_show_their_lag() {
    require!(CURL, JQ);
    run("copies");
}

#[test]
fn the_rates_of_a_chart_add_up_to_what_was_produced() {
    require!(CURL, JQ);
    run("charts");
}

#[test]
fn the_demo_has_orders_with_a_schema_and_accounts_and_a_lagging_group() {
    require!(CURL, JQ);
    run("demo");
}

#[test]
fn the_cursor_of_a_bounded_page_skips_no_record() {
    require!(CURL, JQ);
    run("bounded_pages");
}

#[test]
fn a_plan_names_the_settings_that_delete_sooner() {
    require!(CURL, JQ);
    run("later_deletions");
}

#[test]
fn a_plan_warns_of_the_first_and_the_last_acl_of_an_open_resource() {
    require!(CURL, JQ);
    run("only_acls");
}
