//! Adopts the processes of the user's command whose parents have exited, so that none is missed at
//! the end, and none stays a zombie in a container without an init process. This needs Linux.

use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process, waitpid};

const CHILDREN: &str = "/proc/thread-self/children";
const REAP_INTERVAL: Duration = Duration::from_millis(50);

/// Runs `work`, and then kills the orphans of this session. `work` gets a thread of its own,
/// because the kernel gives orphans to the main thread, which then has no other children.
pub(super) fn adopt_during<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    // A shell that has become this process by `exec` may have left it children of its own.
    if !Path::new(CHILDREN).exists() || !orphans().is_empty() || !ottla_os::adopt_orphans() {
        return work();
    }
    let (running, ended) = mpsc::channel::<()>();
    let result = std::thread::scope(|scope| {
        let worker = scope.spawn(move || {
            let _running = running;
            work()
        });
        while ended.recv_timeout(REAP_INTERVAL) == Err(RecvTimeoutError::Timeout) {
            for orphan in orphans() {
                let _ = waitpid(Some(orphan), WaitOptions::NOHANG);
            }
        }
        worker.join()
    });
    // The children of a killed orphan become orphans.
    while orphans().into_iter().filter(|it| kill(*it)).count() > 0 {}
    result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Spares other sessions, because a daemon such as Gradle's also serves other commands.
fn kill(orphan: Pid) -> bool {
    session_of(orphan) == session_of(getpid())
        && kill_process(orphan, Signal::KILL).is_ok()
        && waitpid(Some(orphan), WaitOptions::empty()).is_ok()
}

/// The session is 0 if its leader is outside this PID namespace, which `rustix::process::getsid`
/// cannot return.
fn session_of(pid: Pid) -> Option<String> {
    let stat = ottla_os::kernel_file(Path::new(&format!("/proc/{}/stat", pid.as_raw_pid())));
    // The state, the parent and the group come between the program's name and the session.
    let (_, fields) = stat.rsplit_once(')')?;
    fields.split_whitespace().nth(3).map(str::to_owned)
}

fn orphans() -> Vec<Pid> {
    let pids = ottla_os::kernel_file(Path::new(CHILDREN));
    let pids = pids.split_whitespace();
    pids.filter_map(|it| Pid::from_raw(it.parse().ok()?))
        .collect()
}
