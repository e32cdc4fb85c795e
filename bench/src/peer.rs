//! Brokers that are started fresh for a measurement and stopped after it.

use crate::http::printed;
use crate::process::Meter;
use crate::wire::Client;
use anyhow::{Context as _, Result, bail, ensure};
pub use ottla_testkit::ports::free_port;
use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use tempfile::{NamedTempFile, TempDir};

/// The broker implementation to start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Kind {
    Ottla,
    #[value(name = "kafka")]
    ApacheKafka,
}

impl Kind {
    pub fn name(self) -> &'static str {
        match self {
            Kind::Ottla => "Ottla",
            Kind::ApacheKafka => "Apache Kafka",
        }
    }
}

/// The paths and settings needed to start brokers.
#[derive(Clone, Debug)]
pub struct Places {
    /// The path of the `ottla` binary.
    pub ottla: PathBuf,
    /// The path of `scripts/kafka-server` in this repository.
    pub kafka_server: PathBuf,
    /// The parent of the brokers' data directories. It should be on a real disk.
    pub data: PathBuf,
    /// Further settings of every Ottla broker.
    pub ottla_settings: Vec<String>,
}

impl Places {
    /// Returns the folder of Kafka's jars, which are fetched if they are missing.
    pub fn kafka_jars(&self) -> Result<String> {
        let script = self.kafka_server.with_file_name("kafka-jars");
        Ok(printed(&mut Command::new(script))?.trim().to_owned())
    }

    /// Returns Kafka's version, taken from the name of its jar.
    pub fn kafka_version(&self) -> Result<String> {
        let jars = fs::read_dir(self.kafka_jars()?)?;
        let version = jars.flatten().find_map(|jar| {
            let name = jar.file_name().into_string().ok()?;
            Some(
                name.strip_prefix("kafka_2.13-")?
                    .strip_suffix(".jar")?
                    .to_owned(),
            )
        });
        version.context("scripts/kafka-jars names a folder without Apache Kafka")
    }
}

/// A running broker.
pub struct Peer {
    pub kind: Kind,
    pub bootstrap: String,
    /// The time from the process start until all partitions were served.
    pub ready: Duration,
    /// The file with the broker's TLS key, which must exist as long as the broker.
    pub key_store: Option<NamedTempFile>,
    child: Child,
    port: u16,
    /// Ottla's HTTP port, or Kafka's controller port.
    second_port: u16,
    folder: TempDir,
    places: Places,
    /// Broker settings in addition to the required ones.
    settings: Vec<String>,
}

impl Peer {
    /// Starts a broker on an empty folder and waits until it serves.
    pub fn start(kind: Kind, places: &Places) -> Result<Peer> {
        Peer::start_with(kind, places, &[])
    }

    /// Like `start`, with additional lines of `server.properties`.
    pub fn start_with(kind: Kind, places: &Places, settings: &[&str]) -> Result<Peer> {
        let settings = settings.iter().map(|line| (*line).to_owned()).collect();
        Peer::start_at(kind, places, free_port()?, free_port()?, settings)
    }

    /// Like `start_with`, on ports that were chosen in advance.
    pub fn start_at(
        kind: Kind,
        places: &Places,
        port: u16,
        second_port: u16,
        settings: Vec<String>,
    ) -> Result<Peer> {
        fs::create_dir_all(&places.data)?;
        let folder = TempDir::with_prefix_in("bench-", &places.data)?;
        let started = Instant::now();
        let child = spawn(kind, places, folder.path(), port, second_port, &settings)?;
        let mut peer = Peer {
            kind,
            bootstrap: format!("127.0.0.1:{port}"),
            ready: Duration::ZERO,
            key_store: None,
            child,
            port,
            second_port,
            folder,
            places: places.clone(),
            settings,
        };
        peer.ready = peer.wait_until_ready(started)?;
        Ok(peer)
    }

    /// Starts the process again on the same folder and port.
    pub fn start_again(&mut self) -> Result<Duration> {
        ensure!(self.child.try_wait()?.is_some(), "it is still running");
        let started = Instant::now();
        self.child = spawn(
            self.kind,
            &self.places,
            self.folder.path(),
            self.port,
            self.second_port,
            &self.settings,
        )?;
        self.ready = self.wait_until_ready(started)?;
        Ok(self.ready)
    }

    fn wait_until_ready(&mut self, mut started: Instant) -> Result<Duration> {
        let deadline = started + Duration::from_secs(300);
        loop {
            // Kafka's script formats the directory and then execs the JVM. The startup time is
            // measured from there.
            if self.kind == Kind::ApacheKafka
                && fs::read(format!("/proc/{}/comm", self.pid()))? != b"java\n"
            {
                started = Instant::now();
            }
            let answered = Client::connect(&self.bootstrap).and_then(|mut c| c.api_versions());
            if answered.is_ok() && self.serves_everything() {
                return Ok(started.elapsed());
            }
            if let Some(status) = self.child.try_wait()? {
                bail!(
                    "{} ended ({status}):\n{}",
                    self.kind.name(),
                    self.log_tail()
                );
            }
            ensure!(Instant::now() < deadline, "not ready:\n{}", self.log_tail());
            // Back off, because polling takes CPU time from a broker that needs seconds to start.
            std::thread::sleep(Duration::from_millis(1).max(started.elapsed() / 200));
        }
    }

    /// Whether all logs are open. Ottla responds to clients before that, Kafka only afterwards.
    fn serves_everything(&self) -> bool {
        if self.kind == Kind::ApacheKafka {
            return true;
        }
        let ask = || -> Result<bool> {
            let mut stream = TcpStream::connect(("127.0.0.1", self.second_port))?;
            stream.write_all(b"GET /ready HTTP/1.0\r\n\r\n")?;
            let mut status = [0; 12];
            stream.read_exact(&mut status)?;
            Ok(status.ends_with(b" 200"))
        };
        ask().unwrap_or(false)
    }

    /// Returns Ottla's HTTP address.
    pub fn http(&self) -> String {
        format!("127.0.0.1:{}", self.second_port)
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    pub fn client(&self) -> Result<Client> {
        Client::connect(&self.bootstrap)
    }

    /// Returns the `ottla` command with this broker's address.
    pub fn ottla(&self) -> Command {
        let mut command = Command::new(&self.places.ottla);
        command.args(["-b", &self.bootstrap]);
        command
    }

    /// Returns the directory that holds the broker's data.
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// Kills the broker with SIGKILL.
    pub fn kill(&mut self) -> Result<()> {
        self.child.kill()?;
        self.child.wait()?;
        Ok(())
    }

    /// Shuts the broker down cleanly, and returns how long that took.
    pub fn stop(&mut self) -> Result<Duration> {
        let started = Instant::now();
        let pid = rustix::process::Pid::from_child(&self.child);
        rustix::process::kill_process(pid, rustix::process::Signal::TERM)?;
        while self.child.try_wait()?.is_none() {
            ensure!(
                started.elapsed() < Duration::from_secs(300),
                "it does not shut down"
            );
            std::thread::sleep(Duration::from_millis(1));
        }
        Ok(started.elapsed())
    }

    /// CPU-seconds that the broker uses while `work` runs, and that this process uses.
    pub fn cpu_of<T>(&self, work: impl FnOnce() -> Result<T>) -> Result<(T, f64, f64)> {
        let broker = Meter::start(&[self.pid()])?;
        let own = Meter::start(&[std::process::id()])?;
        let result = work().with_context(|| self.log_tail())?;
        Ok((result, broker.seconds()?, own.seconds()?))
    }

    pub(crate) fn log_tail(&self) -> String {
        let text = fs::read(self.folder.path().join("log")).unwrap_or_default();
        let text = String::from_utf8_lossy(&text).into_owned();
        let lines: Vec<&str> = text.lines().collect();
        let tail = &lines[lines.len().saturating_sub(20)..];
        format!("{} said last:\n{}", self.kind.name(), tail.join("\n"))
    }
}

impl Drop for Peer {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn spawn(
    kind: Kind,
    places: &Places,
    folder: &Path,
    port: u16,
    second_port: u16,
    settings: &[String],
) -> Result<Child> {
    let log = File::options()
        .create(true)
        .append(true)
        .open(folder.join("log"))?;
    let mut command = match kind {
        Kind::Ottla => {
            let config = folder.join("server.properties");
            let text = format!(
                "node.id=1\nlisteners=PLAINTEXT://127.0.0.1:{port}\n\
                 ottla.http.listeners=http://127.0.0.1:{second_port}\nlog.dirs={}\n{}\n",
                folder.join("data").display(),
                [settings, &places.ottla_settings].concat().join("\n"),
            );
            fs::write(&config, text)?;
            let mut command = Command::new(&places.ottla);
            command.args(["server", "--config"]).arg(config);
            command
        }
        Kind::ApacheKafka => {
            let mut command = Command::new(&places.kafka_server);
            command
                .arg(folder)
                .arg(port.to_string())
                .arg(second_port.to_string())
                .args(settings);
            command
        }
    };
    command
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log);
    command
        .spawn()
        .with_context(|| format!("cannot start {}: {command:?}", kind.name()))
}
