//! The kernel reports a failed write-back to the call that waits for it, and not to the next sync.
//! That sync must fail anyway.
//!
//! The test runs itself again in a child process under strace, which injects the failures.

use ottla_testkit::require;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use ottla_protocol::batch::BatchBuilder;
use ottla_protocol::types::{LeaderEpoch, Offset, TopicId};
use ottla_storage::disk::{Budget, RealDisk};
use ottla_storage::log::{AppendAt, Log, LogConfig, Origin};
use ottla_storage::scheduler::{Class, write_back};

const TEST: &str = "failed_write_back::a_write_back_that_failed_is_not_forgotten_by_the_next_sync";
/// The directory of the traced process, and whether its log must end up poisoned.
const ROOT: &str = "OTTLA_TEST_ROOT";
const POISONED: &str = "OTTLA_TEST_POISONED";

/// Appends a batch, writes it back, and syncs.
fn write_back_and_sync(root: &Path) -> Log {
    let disk = RealDisk::open(root, &Budget::new(10, 10)).unwrap();
    let config = LogConfig::default();
    let mut log = Log::create(Arc::new(disk), "t-0", TopicId::ZERO, config).unwrap();
    let at = AppendAt {
        leader_epoch: LeaderEpoch(0),
        now_ms: 1,
        origin: Origin::Coordinator,
    };
    let mut builder = BatchBuilder::new();
    builder.append(1, None, Some(&[7; 1_000_000]), &[]);
    log.append(builder.build().unwrap(), &at).unwrap();
    let written = write_back(Class::WriteBack, log.take_dirty(u64::MAX), None);
    assert!(written.is_err(), "strace lets it fail");
    let work = log.begin_flush();
    let result = work.run();
    log.finish_flush(work, result);
    log
}

/// `failure` is in strace's syntax. Waiting for a write-back takes two calls: one starts it, and
/// one waits.
fn traced(failure: &str, poisoned: bool) {
    let root = tempfile::tempdir().unwrap();
    let output = Command::new("strace")
        .args([
            "-f",
            "-qq",
            "-o",
            "/dev/null",
            "-e",
            "trace=sync_file_range",
        ])
        .args(["-e", &format!("inject=sync_file_range:error={failure}")])
        .arg(std::env::current_exe().unwrap())
        .args(["--exact", TEST, "--nocapture"])
        .env(ROOT, root.path())
        .env(POISONED, poisoned.to_string())
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&output.stdout);
    let has_passed = output.status.success() && said.contains(" 1 passed");
    assert!(has_passed, "{failure}: {output:?}");
}

#[test]
fn a_write_back_that_failed_is_not_forgotten_by_the_next_sync() {
    if let Some(root) = std::env::var_os(ROOT) {
        let poisoned = std::env::var(POISONED).unwrap() == "true";
        let log = write_back_and_sync(Path::new(&root));
        assert_eq!(log.poisoned(), poisoned);
        assert_eq!(log.recovery_point() > Offset(0), !poisoned);
        return;
    }
    require!(STRACE);
    traced("EIO:when=1", true);
    traced("EIO:when=2", true);
    traced("ENOSPC:when=2", true);
    // No data is lost if the call is unsupported, or if there is no memory to start the write-back.
    traced("ENOSYS", false);
    traced("ENOMEM:when=1", false);
}
