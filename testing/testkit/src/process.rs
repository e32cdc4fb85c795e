//! Runs programs to completion with a timeout, and manages processes that must not outlive a test.

use anyhow::{Context as _, Result, bail};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

/// A client program that runs longer than this is considered stuck.
pub const TIME_LIMIT: Duration = Duration::from_secs(90);

/// Returns the root of the repository in which this test or program runs. It is looked up at run
/// time, because a binary may be shared between clones.
pub fn root() -> PathBuf {
    let here = std::env::current_dir().expect("the working directory exists");
    let mut folders = here.ancestors();
    let root = folders.find(|folder| folder.join("Cargo.lock").exists());
    root.expect("the working directory is in the repository")
        .to_path_buf()
}

/// Returns the cache directory, outside the clone, into which `scripts/clients` installs.
pub fn cache() -> PathBuf {
    if let Some(cache) = std::env::var_os("OTTLA_CACHE") {
        return PathBuf::from(cache);
    }
    let home = std::env::var_os("HOME").unwrap_or_default();
    PathBuf::from(home).join(".cache/ottla")
}

/// Whether a program of this name is on the path.
pub fn is_installed(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|folder| folder.join(program).is_file())
}

/// The exit status and output of a finished program.
pub struct Output {
    pub status: ExitStatus,
    pub stdout: String,
    pub stderr: String,
}

impl Output {
    /// Returns stdout and stderr together, for a failure message.
    pub fn all(&self) -> String {
        format!("{}\n{}", self.stdout.trim_end(), self.stderr.trim_end())
    }
}

/// Runs `command` with `input` on its standard input; fails when it takes too long.
pub fn run(command: &mut Command, input: &[u8]) -> Result<Output> {
    // Capture the output in files, because a full pipe would block the program.
    let folder = tempfile::tempdir()?;
    let (stdout, stderr) = (folder.path().join("stdout"), folder.path().join("stderr"));
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(std::fs::File::create(&stdout)?)
        .stderr(std::fs::File::create(&stderr)?)
        .spawn()
        .with_context(|| format!("cannot start {command:?}"))?;
    let mut stdin = child.stdin.take().context("standard input was asked for")?;
    let input = input.to_vec();
    // A program that exits early causes a broken pipe. Ignore that: the exit status reports the
    // failure.
    let writer = std::thread::spawn(move || stdin.write_all(&input).is_ok());
    let status = wait(&mut child, TIME_LIMIT);
    if status.is_none() {
        let _ = child.kill();
        let _ = child.wait();
    }
    let _ = writer.join();
    let text =
        |path: &Path| std::fs::read(path).map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    let (stdout, stderr) = (text(&stdout)?, text(&stderr)?);
    match status {
        Some(status) => Ok(Output {
            status,
            stdout,
            stderr,
        }),
        None => bail!("no end after {TIME_LIMIT:?}: {command:?}\n{stdout}\n{stderr}"),
    }
}

/// Runs `command` and fails unless it ends with success.
pub fn run_ok(command: &mut Command, input: &[u8]) -> Result<Output> {
    let output = run(command, input)?;
    if !output.status.success() {
        bail!("{}: {command:?}\n{}", output.status, output.all());
    }
    Ok(output)
}

/// Waits for `child` to exit. Returns `None` on timeout.
pub fn wait(child: &mut Child, limit: Duration) -> Option<ExitStatus> {
    let deadline = Instant::now() + limit;
    loop {
        match child.try_wait() {
            Ok(Some(status)) => return Some(status),
            Ok(None) if Instant::now() < deadline => std::thread::sleep(Duration::from_millis(5)),
            _ => return None,
        }
    }
}

/// Returns the ID of the process that traces `thread` (a process or thread ID), if any.
pub fn tracer_of(thread: u32) -> Result<Option<u32>> {
    let status = std::fs::read_to_string(format!("/proc/{thread}/status"))?;
    let line = status.lines().find_map(|it| it.strip_prefix("TracerPid:"));
    let tracer: u32 = line.context("no TracerPid")?.trim().parse()?;
    Ok((tracer != 0).then_some(tracer))
}

/// Whether a process has a handler for SIGTERM, which is signal 15.
pub fn handles_sigterm(pid: u32) -> Result<bool> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let caught = status.lines().find_map(|it| it.strip_prefix("SigCgt:"));
    Ok(u64::from_str_radix(caught.context("no SigCgt")?.trim(), 16)? & (1 << 14) != 0)
}

/// The ids of the threads of a process.
pub fn threads_of(pid: u32) -> Result<Vec<u32>> {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task"))?;
    let ids = threads.map(|thread| Ok(thread?.file_name().to_string_lossy().parse()?));
    ids.collect()
}

/// Sends SIGTERM to a child process, as a service manager would.
pub fn terminate(child: &Child) -> Result<()> {
    run_ok(
        Command::new("kill")
            .arg("-TERM")
            .arg(child.id().to_string()),
        b"",
    )?;
    Ok(())
}
