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

    /// Kills the shell's own process group, and the tree of a process that is named later.
    pub(super) fn kill_processes() -> io::Result<Cleanup> {
        Cleanup::start(
            &format!("{TREE}; kill -s KILL -- ${{pid:+$(tree $pid) -$pid}} 0"),
            "".as_ref(),
        )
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
