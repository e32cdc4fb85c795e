//! Profiles a running broker with `perf`: how often its threads wait, and where they spend their
//! time.

use anyhow::{Context as _, Result, ensure};
use std::io::{Read as _, Write as _};
use std::path::Path;
use std::process::{Command, Stdio};

use super::output;
use crate::peer::Peer;

/// FUTEX_WAIT and FUTEX_WAIT_BITSET, with FUTEX_PRIVATE_FLAG.
const WAITS: &str = "op==128||op==137";
/// A partition's lock is acquired and released inside the methods of this type, so their time is an
/// upper bound on how long the lock is held.
const PARTITION: &str = "ottla_replica::partition::Partition";
const CONTENDED: &str = "RawMutex::lock_slow";

/// Counts the broker's futex waits and context switches while `work` runs.
pub(super) fn waits<T>(peer: &Peer, work: impl FnOnce() -> Result<T>) -> Result<(T, f64, f64)> {
    let file = peer.folder().join("perf.csv");
    let stat = format!("stat -x, -e syscalls:sys_enter_futex --filter {WAITS} -e context-switches");
    let result = watch(peer, &stat, &file, work)?;
    let text = std::fs::read_to_string(file)?;
    let count = |event: &str| {
        let line = text.lines().find(|line| line.contains(event));
        let count = line.and_then(|line| line.split(',').next()?.parse().ok());
        count.with_context(|| format!("perf did not count {event}: {text}"))
    };
    Ok((result, count("futex")?, count("context-switches")?))
}

/// Returns the shares of the network threads' CPU time spent holding a partition lock and acquiring
/// any contended lock. The shares come from stack samples, so they include the kernel's part of a
/// write.
pub(super) fn lock_shares<T>(peer: &Peer, work: impl FnOnce() -> Result<T>) -> Result<(f64, f64)> {
    let file = peer.folder().join("perf.data");
    let record = "record -e cpu-clock -F 2999 --call-graph dwarf -m 8M --no-buildid --no-bpf-event";
    watch(peer, record, &file, work)?;
    let script = "script --no-inline --max-stack 64 --comms net -F comm,ip,sym -i";
    let text = output(Command::new("perf").args(script.split(' ')).arg(file))?;
    ensure!(
        text.contains(PARTITION),
        "perf saw no {PARTITION}: build with PROFILE=profiling"
    );
    let (mut all, mut holding, mut contending) = (0.0, 0.0, 0.0);
    for stack in text.split_terminator("\n\n") {
        all += 1.0;
        if stack.contains(CONTENDED) {
            contending += 1.0;
        } else if stack.contains(PARTITION) {
            holding += 1.0;
        }
    }
    Ok((holding / all, contending / all))
}

/// Runs perf during `work`. perf records while its command runs. That command is `cat`: its echo
/// signals that perf is ready, and closing its input stops both.
fn watch<T>(
    peer: &Peer,
    arguments: &str,
    file: &Path,
    work: impl FnOnce() -> Result<T>,
) -> Result<T> {
    let mut perf = Command::new("perf")
        .args(arguments.split(' '))
        .args(["-p", &peer.pid().to_string(), "-o"])
        .arg(file)
        .args(["--", "cat"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .context("cannot run perf (Debian: linux-perf)")?;
    let (input, echo) = perf
        .stdin
        .as_mut()
        .zip(perf.stdout.as_mut())
        .context("pipes")?;
    let ready = input
        .write_all(b"\n")
        .and_then(|()| echo.read_exact(&mut [0]));
    let result = ready.map_err(Into::into).and_then(|()| work());
    let done = perf.wait_with_output()?;
    let said = String::from_utf8_lossy(&done.stderr);
    ensure!(
        done.status.success(),
        "perf, which needs root here, failed: {said}"
    );
    result
}
