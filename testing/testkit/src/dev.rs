//! Starts a fresh `ottla dev` on its own ports, and runs CLI commands against it.

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};

use crate::broker::ottla_binary;

/// The environment variable that keeps a broker from depending on the machine's free disk space.
pub const IGNORE_LOW_DISK: (&str, &str) = ("KAFKA_OTTLA_DISK_WARNING_FREE_BYTES", "0");

/// A running `ottla dev` process, which is killed on drop.
pub struct Broker {
    pub process: Child,
    /// The address of the Kafka listener.
    pub address: String,
    /// The address of the HTTP listener.
    pub http: String,
}

impl Drop for Broker {
    fn drop(&mut self) {
        let _already_gone = self.process.kill();
        let _reaped = self.process.wait();
    }
}

fn binary() -> PathBuf {
    ottla_binary().expect("the binary is built")
}

impl Broker {
    /// Starts a broker on free ports, which are read from its banner.
    pub fn start(data: &Path) -> Broker {
        Broker::start_with(data, 0)
    }

    /// Starts a broker with a fixed HTTP port, for tests that put the port in a configuration.
    pub fn start_with(data: &Path, http_port: u16) -> Broker {
        Broker::start_program(&binary(), data, "0", http_port)
    }

    /// Starts a broker with a fixed Kafka port, for example to restart it.
    pub fn start_on(data: &Path, port: &str, http_port: u16) -> Broker {
        Broker::start_program(&binary(), data, port, http_port)
    }

    /// Starts a broker with configuration overrides, each as `key=value`.
    pub fn start_set(data: &Path, settings: &[&str]) -> Broker {
        Broker::start_all(&binary(), data, "0", 0, settings)
    }

    /// Starts a broker from another copy of the binary.
    pub fn start_program(program: &Path, data: &Path, port: &str, http_port: u16) -> Broker {
        Broker::start_all(program, data, port, http_port, &[])
    }

    pub fn start_all(
        program: &Path,
        data: &Path,
        port: &str,
        http_port: u16,
        settings: &[&str],
    ) -> Broker {
        let http_port = http_port.to_string();
        let mut process = Command::new(program)
            .args(["dev", "--port", port, "--http-port", &http_port, "--data"])
            .arg(data)
            .args(settings.iter().flat_map(|setting| ["--override", setting]))
            .envs([IGNORE_LOW_DISK])
            .stderr(Stdio::piped())
            .spawn()
            .expect("the binary starts");
        let banner = BufReader::new(process.stderr.take().expect("it is piped"));
        let mut lines = banner.lines().map_while(Result::ok);
        let mut last_word_of = |name: &str| {
            let line = lines.find(|line| line.trim_start().starts_with(name));
            line.expect("a banner")
                .split_whitespace()
                .nth(1)
                .expect("an address")
                .to_owned()
        };
        let address = last_word_of("Kafka");
        let http = last_word_of("HTTP").replace("http://", "");
        // Discard the remaining output: the pipe must stay open.
        std::thread::spawn(move || lines.for_each(drop));
        Broker {
            process,
            address,
            http,
        }
    }

    /// Runs `ottla` with these arguments.
    pub fn ottla(&self, arguments: &[&str]) -> Output {
        Command::new(binary())
            .args(arguments)
            .env("OTTLA_BOOTSTRAP", &self.address)
            .output()
            .expect("the binary starts")
    }
}
