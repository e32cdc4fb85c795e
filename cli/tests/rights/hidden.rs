//! Tests that no plan, figure or verdict comes from a view that ACLs have filtered, and that the
//! audit log names what an operator did.

use serde_json::Value;

use super::*;

/// Starts a server on which `operator` may alter the cluster, and may read only the topic `open`.
fn server(more: &str) -> Server {
    let mut server = Server::begin(false, &["operator"], more);
    server.wait();
    server.add_acl("operator", "allow alter cluster");
    server.add_acl("operator", "allow read topic open");
    server.fill();
    server
}

/// Runs a command as `user`, and checks its exit code and words in its output. Returns the output.
#[track_caller]
fn says(server: &Server, user: &str, line: &str, code: i32, words: &str) -> String {
    let output = Command::new(OTTLA)
        .args(line.split(' '))
        .args([
            "-Xsecurity.protocol=SASL_PLAINTEXT",
            "-Xsasl.mechanism=PLAIN",
        ])
        .args(["-Xsasl.password=secret", &format!("-Xsasl.username={user}")])
        .args(["-b", &server.for_users])
        .current_dir(&server.folder)
        .output()
        .unwrap();
    let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    let is_right = output.status.code() == Some(code) && said.contains(words);
    assert!(is_right, "{line}: {}: {said}", output.status);
    said
}

/// Checks a user who may describe the cluster and no topic. It also runs against Apache Kafka.
pub(super) fn check_refusals(server: &Server, user: &str) {
    for line in ["balance", "drain 1", "decommission 1", "moves"] {
        let said = says(server, user, &format!("cluster {line}"), 5, "more topic(s)");
        assert!(!said.contains("hidden"), "{said}");
    }
    says(server, user, "cluster can-stop 1", 8, "more topic(s)");
}

#[test]
fn an_operator_from_whom_a_topic_is_hidden_is_refused_or_told() {
    let server = server("");
    let says = |line, code, words| says(&server, "operator", line, code, words);
    check_refusals(&server, "operator");
    assert!(!says("cluster health", 0, "healthy").contains("drained"));
    says("cluster moves -t open", 0, "no partition is being moved");
    says("topic move open -p 0 --to 1", 0, "started");
    says("topic alter open --replicas 1", 0, "ALTERED");
    server.add_acl("operator", "allow read group open");
    let partial = [
        "top",
        "topic deleted",
        "state cluster",
        "group lag open",
        "group seek open --to end --dry-run",
    ];
    for line in partial {
        says(line, 0, "covers only");
    }
    says("backup create archive", 7, "the backup lacks");

    for prefix in ["hidden", "_"] {
        server.add_acl("operator", &format!("allow describe topic {prefix}"));
    }
    for line in partial {
        assert!(!says(line, 0, "").contains("covers only"));
    }
    says("cluster balance", 0, "no move would improve");
    says("cluster drain 1", 7, "still leads");
}

#[test]
fn a_user_who_cannot_see_losses_is_not_told_that_there_are_none() {
    let mut server = Server::begin(false, &["ann"], "");
    server.wait();
    server.add_acl("ann", "allow read topic open");
    let words = "DESCRIBE and ALTER_CONFIGS on the cluster";
    says(&server, "ann", "cluster acknowledge-losses", 5, words);
}

#[test]
fn the_audit_log_names_the_action_and_its_object() {
    let server = server("ottla.audit.file=audit.log");
    for rule in [
        "describe topic hidden",
        "describe topic _",
        "all topic open",
    ] {
        server.add_acl("operator", &format!("allow {rule}"));
    }
    for (line, code, is_allowed, detail) in [
        ("cluster drain 1", 7, true, "drain broker 1"),
        ("cluster undrain 1", 0, true, "undrain broker 1"),
        (
            "topic move open -p 1 --to 1",
            0,
            true,
            "move open-1 to brokers 1",
        ),
        ("cluster voter remove 1", 4, true, "remove voter 1"),
        (
            "quota set producer_byte_rate=123456 --user ann",
            5,
            false,
            "change the quotas of user ann: producer_byte_rate",
        ),
        (
            "topic config open --set retention.ms=123456",
            0,
            true,
            "change the configuration of topic open: retention.ms",
        ),
        (
            "state snapshot open",
            0,
            true,
            "take a snapshot of topic open",
        ),
        (
            "topic delete open --purge --yes",
            0,
            true,
            "purge topic open",
        ),
    ] {
        says(&server, "operator", line, code, "");
        until(|| {
            let log = std::fs::read_to_string(server.folder.path().join("audit.log")).unwrap();
            assert!(!log.contains("123456"), "a value is in the log");
            let mut entries = log.lines().filter_map(|line| line.parse::<Value>().ok());
            entries.any(|entry| entry["detail"] == detail && entry["allowed"] == is_allowed)
        });
    }
}
