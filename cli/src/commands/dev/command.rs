//! The user's command in `ottla dev -- COMMAND`.

use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::process::{Child, Command};
use std::time::{Duration, Instant, UNIX_EPOCH};

use rustix::process::{Pid, Signal, getpgid, kill_process_group};

use super::addresses::Addresses;
use super::cleanup::{Cleanup, RUN_VARIABLE, signal_tree};

/// The time that the command has to end after SIGTERM.
const GRACE: Duration = Duration::from_secs(10);

/// Dropping this kills what is left of the command.
pub(super) struct UserCommand {
    child: Child,
    /// A command that may read from the terminal must stay in the terminal's process group.
    has_own_group: bool,
    kill_at: Option<Instant>,
    cleanup: Cleanup,
}

impl UserCommand {
    pub(super) fn start(
        program: &OsString,
        arguments: &[OsString],
        addresses: &Addresses,
    ) -> io::Result<UserCommand> {
        let mut command = Command::new(program);
        addresses.pass_to(command.args(arguments));
        // A password prompt reads from the terminal even if standard input is a pipe.
        let has_own_group = File::open("/dev/tty").is_err();
        let started = UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos();
        let run_id = format!("{}-{started}", std::process::id());
        command.env(RUN_VARIABLE, &run_id);
        // The cleanup exists first, so that the command never runs without it.
        let mut cleanup = Cleanup::kill_processes(&run_id)?;
        if has_own_group {
            command.process_group(cleanup.group().as_raw_pid());
        }
        let child = command.spawn()?;
        cleanup.name_process(&child);
        Ok(UserCommand {
            child,
            has_own_group,
            kill_at: None,
            cleanup,
        })
    }

    /// Passes on a signal that this process has received.
    pub(super) fn forward(&mut self, signal: Signal) {
        let pid = Pid::from_child(&self.child);
        if signal == Signal::TERM {
            self.kill_at.get_or_insert_with(|| Instant::now() + GRACE);
        }
        if self.has_own_group {
            // The command may have started another group.
            let _ = getpgid(Some(pid)).and_then(|group| kill_process_group(group, signal));
        } else if signal != Signal::INT {
            // The terminal sends Ctrl-C to the command too, and a second one would abort its
            // cleanup.
            signal_tree(&self.child, signal);
        }
    }

    /// Returns the exit code as a shell reports it, once the command has ended.
    pub(super) fn exit_code(&mut self) -> Option<i32> {
        if self.kill_at.is_some_and(|at| at <= Instant::now()) {
            signal_tree(&self.child, Signal::KILL);
        }
        let Ok(status) = self.child.try_wait().transpose()? else {
            return Some(1);
        };
        status.code().or_else(|| Some(128 + status.signal()?))
    }
}

impl Drop for UserCommand {
    fn drop(&mut self) {
        self.cleanup.run();
        // The command may have killed the cleanup's shell.
        for group in [self.cleanup.group(), Pid::from_child(&self.child)] {
            let _ = kill_process_group(group, Signal::KILL);
        }
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
