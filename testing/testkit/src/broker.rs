//! A broker under test: the built `ottla` binary with free ports and its own directory, or an
//! external broker.
//!
//! A broker that was started here is killed on drop. Its log goes to a file in its directory, and
//! every error includes the tail of that log.

use crate::ports::free_port;
use crate::process::{self, root};
use crate::wait::TIMEOUT;
use anyhow::{Context as _, Result, bail};
use std::fs::File;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

/// The environment variable that selects another broker to test: `host:port`, or `kafka` to run
/// Apache Kafka from its jars.
pub const OTHER_BROKER: &str = "OTTLA_COMPAT_BROKER";

/// The JVM options of Apache Kafka in tests. It runs for only seconds, so the optimising compiler,
/// a concurrent collector and the verification of its classes would cost more than they are worth.
pub const KAFKA_JVM_OPTIONS: (&str, &str) = (
    "KAFKA_JVM_PERFORMANCE_OPTS",
    "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC -XX:-UsePerfData -XX:+UnlockDiagnosticVMOptions \
     -XX:-BytecodeVerificationRemote",
);

/// Returns the path of the binary: `OTTLA_BIN` if set, else the binary that cargo built for this
/// test. Otherwise builds it now.
pub fn ottla_binary() -> Result<PathBuf> {
    static BUILT: std::sync::OnceLock<std::result::Result<PathBuf, String>> =
        std::sync::OnceLock::new();
    let named = ["OTTLA_BIN", "CARGO_BIN_EXE_ottla"].map(std::env::var_os);
    if let Some(binary) = named.into_iter().flatten().next() {
        return Ok(PathBuf::from(binary));
    }
    let built = BUILT.get_or_init(|| build_ottla().map_err(|error| format!("{error:#}")));
    built.clone().map_err(anyhow::Error::msg)
}

/// Returns `target/PROFILE` for the running test. Cargo puts the programs there.
pub fn profile_folder() -> Result<PathBuf> {
    let test = std::env::current_exe()?;
    let folder = test.ancestors().find(|it| it.join(".cargo-lock").exists());
    Ok(folder.context("the test is not in Cargo's folder")?.into())
}

fn build_ottla() -> Result<PathBuf> {
    let folder = profile_folder()?;
    let mut build = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    build.arg("build-ottla").current_dir(root());
    if let Some(profile) = folder.file_name().filter(|name| *name != "debug") {
        build.arg("--profile").arg(profile);
    }
    // Cargo sets these for a test. Build scripts that watch them would run again.
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            build.env_remove(&name);
        }
    }
    if !build.status().context("cannot run cargo")?.success() {
        bail!("the binary does not build");
    }
    Ok(folder.join("ottla"))
}

/// The settings for starting a broker.
#[derive(Clone, Debug)]
pub struct Settings {
    pub folder: PathBuf,
    /// The listen address. Use an address other than loopback only in an isolated network.
    pub host: String,
    pub port: u16,
    pub http_port: u16,
    /// Properties that are appended to the configuration file, and so override earlier lines.
    pub properties: Vec<(String, String)>,
    /// Environment variables of the process.
    pub environment: Vec<(String, String)>,
    /// Limits the number of descriptors of the process (`ulimit -n`).
    pub descriptors: Option<u32>,
    /// A wrapper program that starts the process, such as strace, with its arguments.
    pub starter: Vec<String>,
    /// Another release to run instead of the built binary.
    pub binary: Option<PathBuf>,
}

impl Settings {
    pub fn new(folder: &Path) -> Result<Settings> {
        Ok(Settings {
            folder: folder.to_path_buf(),
            host: "127.0.0.1".to_owned(),
            port: free_port()?,
            http_port: free_port()?,
            properties: Vec::new(),
            environment: Vec::new(),
            descriptors: None,
            starter: Vec::new(),
            binary: None,
        })
    }

    pub fn with(mut self, key: &str, value: impl ToString) -> Settings {
        self.properties.push((key.to_owned(), value.to_string()));
        self
    }

    /// Sets an environment variable of the process.
    pub fn with_env(mut self, key: &str, value: impl ToString) -> Settings {
        self.environment.push((key.to_owned(), value.to_string()));
        self
    }

    pub fn data(&self) -> PathBuf {
        self.folder.join("data")
    }

    fn log_path(&self) -> PathBuf {
        self.folder.join("broker.log")
    }

    fn write_config(&self) -> Result<PathBuf> {
        let host = &self.host;
        // Without the warning threshold, a test does not depend on the machine's free disk space:
        // a broker that is short of space is degraded, and purges deleted topics.
        let mut text = format!(
            "node.id=1\nlisteners=PLAINTEXT://{host}:{}\nottla.http.listeners=\
             http://{host}:{}\nlog.dirs={}\nottla.disk.warning.free.bytes=0\n",
            self.port,
            self.http_port,
            self.data().display()
        );
        for (key, value) in &self.properties {
            text.push_str(&format!("{key}={value}\n"));
        }
        let path = self.folder.join("server.properties");
        std::fs::write(&path, text)?;
        Ok(path)
    }

    /// Starts the process without waiting for it to be ready.
    pub fn spawn(&self) -> Result<Child> {
        let config = self.write_config()?;
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.log_path())?;
        let binary = self.binary.clone().map_or_else(ottla_binary, Ok)?;
        let mut command = match self.descriptors {
            None if !self.starter.is_empty() => {
                let mut command = Command::new(&self.starter[0]);
                command.args(&self.starter[1..]).arg(&binary);
                command
            }
            Some(limit) => {
                let mut shell = Command::new("sh");
                shell
                    .arg("-c")
                    .arg(format!("ulimit -n {limit}; exec \"$0\" \"$@\""))
                    .arg(&binary);
                shell
            }
            None => Command::new(&binary),
        };
        command.args(["server", "--config"]).arg(config);
        command.envs(self.environment.iter().map(|(key, value)| (key, value)));
        command
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log);
        command
            .spawn()
            .with_context(|| format!("cannot start {}", binary.display()))
    }

    /// Returns the broker's log, across all restarts.
    pub fn log_text(&self) -> String {
        let text = std::fs::read(self.log_path()).unwrap_or_default();
        String::from_utf8_lossy(&text).into_owned()
    }

    /// The last lines of the broker's log.
    pub fn log_tail(&self) -> String {
        let text = self.log_text();
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(40)..].join("\n")
    }
}

/// A running broker.
pub struct Broker {
    settings: Settings,
    child: Option<Child>,
    bootstrap: String,
    /// Keeps the broker's temporary directory, if it has one, until the broker is dropped.
    _folder: Option<tempfile::TempDir>,
}

impl Broker {
    /// Returns the broker that the environment selects. The default is a fresh Ottla broker with
    /// `change` applied to its settings.
    pub fn from_environment(change: impl FnOnce(Settings) -> Settings) -> Result<Broker> {
        match std::env::var(OTHER_BROKER) {
            Ok(bootstrap) if bootstrap != "kafka" => Broker::external(bootstrap),
            _ => Broker::start_fresh(change),
        }
    }

    fn external(bootstrap: String) -> Result<Broker> {
        Ok(Broker {
            settings: Settings::new(Path::new("/nonexistent"))?,
            child: None,
            bootstrap,
            _folder: None,
        })
    }

    /// Sends an ApiVersions request and waits for the first bytes of the answer.
    fn ping(&self) -> std::io::Result<()> {
        let mut stream = TcpStream::connect(&self.bootstrap)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.write_all(&[0, 0, 0, 10, 0, 18, 0, 0, 0, 0, 0, 1, 0, 0])?;
        stream.read_exact(&mut [0; 8])
    }

    /// Starts Ottla in a new temporary directory. If the environment selects Apache Kafka, starts
    /// that with the same properties instead, to validate the test itself.
    pub fn start_fresh(change: impl FnOnce(Settings) -> Settings) -> Result<Broker> {
        if std::env::var(OTHER_BROKER).is_ok_and(|kind| kind == "kafka") {
            let settings = change(Settings::new(Path::new("/nonexistent"))?);
            let properties = settings.properties.iter();
            // Ottla's own keys do not apply to Apache Kafka.
            let properties = properties.filter(|(key, _)| !key.starts_with("ottla."));
            return Broker::start_apache_kafka(&properties.cloned().collect::<Vec<_>>());
        }
        Broker::start_ours(change)
    }

    /// Starts Ottla in a new temporary directory, regardless of the environment.
    pub fn start_ours(change: impl FnOnce(Settings) -> Settings) -> Result<Broker> {
        let folder = tempfile::tempdir()?;
        let mut broker = Broker::start(change(Settings::new(folder.path())?))?;
        broker._folder = Some(folder);
        Ok(broker)
    }

    /// Starts Ottla with `settings` and waits until it is ready.
    pub fn start(settings: Settings) -> Result<Broker> {
        let mut broker = Broker::begin(settings)?;
        broker.wait_until_ready()?;
        Ok(broker)
    }

    /// Starts Ottla with `settings` without waiting until it is ready.
    pub fn begin(settings: Settings) -> Result<Broker> {
        let child = settings.spawn()?;
        let bootstrap = format!("{}:{}", settings.host, settings.port);
        Ok(Broker {
            settings,
            child: Some(child),
            bootstrap,
            _folder: None,
        })
    }

    /// Waits until the broker serves all its partitions.
    pub fn wait_until_ready(&mut self) -> Result<()> {
        self.wait_until(|broker| {
            broker
                .http_get("/ready")
                .is_ok_and(|(status, _)| status == 200)
        })
    }

    /// Apache Kafka from its jars, in a new temporary folder.
    pub fn start_apache_kafka(properties: &[(String, String)]) -> Result<Broker> {
        let folder = tempfile::tempdir()?;
        let settings = Settings::new(folder.path())?;
        let mut broker = Broker::start_apache_kafka_in(settings, properties)?;
        broker._folder = Some(folder);
        Ok(broker)
    }

    /// Starts Apache Kafka with the directory and port of `settings`. The directory outlives the
    /// broker.
    pub fn start_apache_kafka_in(
        settings: Settings,
        properties: &[(String, String)],
    ) -> Result<Broker> {
        let log = File::options()
            .create(true)
            .append(true)
            .open(settings.log_path())?;
        let mut command = Command::new(root().join("scripts/kafka-server"));
        command.envs([KAFKA_JVM_OPTIONS]);
        command.arg(&settings.folder).arg(settings.port.to_string());
        command.arg(settings.http_port.to_string());
        command.args(
            properties
                .iter()
                .map(|(key, value)| format!("{key}={value}")),
        );
        command
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log);
        let child = Some(command.spawn()?);
        let bootstrap = format!("127.0.0.1:{}", settings.port);
        let mut broker = Broker {
            settings,
            child,
            bootstrap,
            _folder: None,
        };
        broker.wait_until(|broker| broker.ping().is_ok())?;
        Ok(broker)
    }

    pub fn bootstrap(&self) -> &str {
        &self.bootstrap
    }

    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    pub fn is_external(&self) -> bool {
        self.child.is_none()
    }

    fn wait_until(&mut self, ready: impl Fn(&Broker) -> bool) -> Result<()> {
        let deadline = Instant::now() + TIMEOUT;
        while !ready(self) {
            if let Some(status) = self.exit_status() {
                bail!("the broker ended ({status}):\n{}", self.settings.log_tail());
            }
            if Instant::now() > deadline {
                bail!("not ready after {TIMEOUT:?}:\n{}", self.settings.log_tail());
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        Ok(())
    }

    /// Returns the exit status if the process has ended.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child
            .as_mut()
            .and_then(|child| child.try_wait().ok().flatten())
    }

    /// Fails with the tail of the broker's log if the process has ended.
    pub fn assert_alive(&mut self) -> Result<()> {
        match self.exit_status() {
            Some(status) => bail!("the broker ended ({status}):\n{}", self.settings.log_tail()),
            None => Ok(()),
        }
    }

    /// Kills the process with SIGKILL, so that no shutdown code runs.
    pub fn kill(mut self) -> Result<Settings> {
        if let Some(mut child) = self.child.take() {
            child.kill()?;
            child.wait()?;
        }
        Ok(self.settings.clone())
    }

    /// Shuts the broker down cleanly with SIGTERM, and returns its settings.
    pub fn stop(mut self) -> Result<Settings> {
        let mut child = self
            .child
            .take()
            .context("only a broker of ours is stopped")?;
        // A broker answers `/ready` a moment before it begins to handle the signal.
        crate::wait::until_true("the broker handles SIGTERM", || {
            Ok(child.try_wait()?.is_some() || process::handles_sigterm(child.id())?)
        })?;
        process::terminate(&child)?;
        match process::wait(&mut child, TIMEOUT) {
            Some(status) if status.success() => Ok(self.settings.clone()),
            Some(status) => bail!("shut down with {status}:\n{}", self.settings.log_tail()),
            None => {
                child.kill()?;
                bail!("it did not shut down:\n{}", self.settings.log_tail())
            }
        }
    }

    pub fn pid(&self) -> Result<u32> {
        let child = self.child.as_ref();
        Ok(child.context("only a broker of ours is measured")?.id())
    }

    /// Resident memory of the process, in bytes.
    pub fn resident_bytes(&self) -> Result<u64> {
        resident_bytes(self.pid()?)
    }

    /// The status and body of a GET on the HTTP listener.
    pub fn http_get(&self, path: &str) -> Result<(u16, String)> {
        crate::http::get(&self.http_address(), path)
    }

    pub fn http_address(&self) -> String {
        format!("{}:{}", self.settings.host, self.settings.http_port)
    }
}

/// Resident memory of a process, in bytes.
pub fn resident_bytes(pid: u32) -> Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find(|line| line.starts_with("VmRSS:"));
    let kib = line
        .and_then(|line| line.split_whitespace().nth(1))
        .context("no VmRSS")?;
    Ok(kib.parse::<u64>()? * 1024)
}

impl Drop for Broker {
    fn drop(&mut self) {
        if let Some(child) = &mut self.child {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}
