//! Bounds the work of a test by counting instructions, which does not depend on the machine's
//! speed or load.

use crate::needs::{VALGRIND, have, not_checked};
use std::process::Command;

const COUNTED: &str = "OTTLA_COUNTED";

/// Runs the calling test again under valgrind, and panics if it fails there or executes more than
/// `millions` million instructions. Without valgrind, `work` runs without being counted.
pub fn at_most(millions: u64, work: impl FnOnce()) {
    if std::env::var_os(COUNTED).is_some() || !have(&[VALGRIND]) {
        return work();
    }
    let binary = std::env::current_exe().expect("the test has a binary");
    if crate::broker::profile_folder().is_ok_and(|it| it.ends_with("debug")) {
        not_checked("instructions are counted only in optimised code (--profile ci)");
        return work();
    }
    let thread = std::thread::current();
    let test = thread.name().expect("the thread has the name of its test");
    let output = Command::new("valgrind")
        .args(["--tool=cachegrind", "--cache-sim=no"])
        .arg("--cachegrind-out-file=/dev/null")
        .arg(binary)
        .args(["--exact", test, "--nocapture"])
        .env(COUNTED, "1")
        .output()
        .expect("valgrind starts");
    let [stdout, stderr] = [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
    let has_passed = output.status.success() && stdout.contains(" 1 passed");
    assert!(has_passed, "{stdout}{stderr}");
    let (_, total) = stderr.rsplit_once(" refs:").expect("valgrind's total");
    let total = total.split_whitespace().next().unwrap_or_default();
    let counted = total.replace(',', "").parse::<u64>().expect("a number") / 1_000_000;
    println!("{counted} million instructions");
    assert!(counted <= millions, "{counted} million instructions");
}
