//! What a new user tries first: a librdkafka client, and a cluster that loses a leader.

use ottla_testkit::process::cache;
use ottla_testkit::require;

use crate::shell::Shell;

/// Checks a command that writes its input to the topic `numbers`, and reads it in a group.
fn check_round_trip(client: &str) {
    let read = Shell::new().run(&format!("seq 1000 | {client}"));
    let sent = Vec::from_iter((1..=1000).map(|number| number.to_string()));
    assert_eq!(read, sent.join("\n"));
}

fn check_wheel(environment: &str) {
    let python = cache().join(format!("clients/{environment}/bin/python"));
    let arguments = r#""$ROOT/cli/tests/first_run/client.py" $OTTLA_BOOTSTRAP"#;
    check_round_trip(&format!("'{}' {arguments}", python.display()));
}

/// CI has kcat, so its basic test never uses the wheel.
#[test]
fn the_wheel_of_librdkafka_writes_and_reads() {
    require!(PYTHON_CLIENTS);
    check_wheel("python");
}

#[test]
fn a_consumer_that_loses_the_leader_while_it_starts_tries_again() {
    let read = Shell::new().run(
        "ottla dev --memory --port 0 --fault api=ListOffsets,close -- \
         sh -c 'ottla produce orders tea >&2; ottla consume orders -n 1'",
    );
    assert_eq!(read, "tea");
}

/// These tests run in `scripts/test` without arguments, so they need only bash and coreutils.
mod basic {
    use std::process::Command;

    use ottla_testkit::dev::IGNORE_LOW_DISK;
    use ottla_testkit::needs::not_checked;
    use ottla_testkit::process::{is_installed, root, run_ok};

    use super::*;
    use crate::OTTLA;

    #[test]
    fn librdkafka_writes_and_reads() {
        if is_installed("kcat") {
            check_round_trip(
                "kcat -b $OTTLA_BOOTSTRAP -P -t numbers -z lz4 -X enable.idempotence=true
                 kcat -b $OTTLA_BOOTSTRAP -G readers -X auto.offset.reset=earliest -q -e numbers",
            );
        } else if cache().join("clients/wheel.installed").exists() {
            check_wheel("wheel");
        } else {
            not_checked("there is no librdkafka client (install kcat, or Python with venv)");
        }
    }

    #[test]
    fn three_brokers_keep_every_record_when_the_leader_is_killed() {
        let folder = tempfile::tempdir().unwrap();
        let mut cluster = Command::new(OTTLA);
        cluster
            .args(["dev", "--brokers", "3", "--port", "0", "--data", "data"])
            .args(["--faults", "--", "bash"])
            .arg(root().join("cli/tests/first_run/kill_leader.sh"))
            .envs([("OTTLA", OTTLA), IGNORE_LOW_DISK])
            .current_dir(&folder);
        let output = run_ok(&mut cluster, b"").unwrap();
        let sent = (1..=2000).map(|number| number.to_string());
        assert!(output.stdout.lines().eq(sent), "{}", output.all());
    }
}
