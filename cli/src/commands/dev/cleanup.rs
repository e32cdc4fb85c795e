//! Cleans up after `ottla dev` even if it is killed. A shell waits until a pipe from this process
//! ends. It has its own process group and another name, so that it is not killed along with it.

use std::ffi::OsStr;
use std::io::{self, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal};

/// A shell function that lists a process and its descendants.
const TREE: &str = "tree() { echo $1; for child in $(pgrep -P $1); do tree $child; done; }";

/// This variable identifies the processes of one command, even after their parent has exited.
pub(super) const RUN_VARIABLE: &str = "OTTLA_DEV_RUN";

/// A shell function that lists the processes with an environment entry, where `/proc` exists. It
/// leaves out other sessions, because a daemon such as Gradle's also serves other commands.
const MARKED: &str = r#"
    session() { read -r stat < /proc/$1/stat && set -- ${stat##*) } && echo $4; }
    marked() {
        for found in $(grep -lF "$1" /proc/[0-9]*/environ | cut -d / -f 3); do
            [ "$(session $found)" = "$(session $$)" ] && tree $found
        done
    }"#;

/// Signals a process that has no process group of its own, and its descendants.
pub(super) fn signal_tree(process: &Child, signal: Signal) {
    let script = format!("{TREE}; kill -{} $(tree {})", signal.as_raw(), process.id());
    let _ = shell(&script).status();
}

fn shell(script: &str) -> Command {
    let path = std::env::var("PATH").unwrap_or_default();
    let mut shell = Command::new("/bin/sh");
    shell
        .args(["-c", script])
        .env_clear()
        .env("PATH", format!("/usr/bin:/bin:{path}"));
    shell.stdout(Stdio::null()).stderr(Stdio::null());
    shell
}

/// Dropping this cancels the cleanup.
pub(super) struct Cleanup(Child);

impl Cleanup {
    pub(super) fn remove_folder(folder: &Path) -> io::Result<Cleanup> {
        // The brokers end at the same moment, and may create a last file.
        Cleanup::start(r#"rm -rf "$1"; sleep 1; rm -rf "$1""#, folder.as_os_str())
    }

    /// Lets a paused broker continue, so that it notices the end of its standard input.
    pub(super) fn resume(process: &Child) -> io::Result<Cleanup> {
        Cleanup::start("kill -s CONT $1", process.id().to_string().as_ref())
    }

    /// Kills the shell's own process group, the tree of a process that is named later, and the
    /// processes that have `run_id` in [`RUN_VARIABLE`].
    pub(super) fn kill_processes(run_id: &str) -> io::Result<Cleanup> {
        let targets = format!("${{pid:+$(tree $pid) -$pid}} $(marked {RUN_VARIABLE}=$1) 0");
        let script = format!("{TREE}; {MARKED}; kill -s KILL -- {targets}");
        Cleanup::start(&script, run_id.as_ref())
    }

    /// Cleans up now, and waits until that is done.
    pub(super) fn run(&mut self) {
        // Waiting closes the pipe.
        let _ = self.0.wait();
    }

    pub(super) fn group(&self) -> Pid {
        Pid::from_child(&self.0)
    }

    pub(super) fn name_process(&mut self, process: &Child) {
        if let Some(pipe) = &mut self.0.stdin {
            // Without a newline, the shell goes on reading.
            let _ = write!(pipe, "{}", process.id());
        }
    }

    fn start(script: &str, argument: &OsStr) -> io::Result<Cleanup> {
        // The argument is not on the command line, where `pkill -f ottla` would match it.
        let script = format!(r#"trap "" HUP INT TERM; read -r pid; set -- "$TARGET"; {script}"#);
        let mut shell = shell(&script);
        shell.env("TARGET", argument).process_group(0);
        shell.stdin(Stdio::piped()).spawn().map(Cleanup)
    }
}

impl Drop for Cleanup {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
