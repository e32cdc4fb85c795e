//! Tests `ottla server` as a user runs it: with a file saved by a Windows editor, through a clean
//! shutdown, and with the errors that prevent a start.

use std::io::{BufRead as _, BufReader, Lines};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Output, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

const OTTLA: &str = env!("CARGO_BIN_EXE_ottla");

/// Writes a `server.properties` in UTF-16, with a byte-order mark and CR LF line endings.
fn file(folder: &Path, lines: &[&str]) -> PathBuf {
    let path = folder.join("server.properties");
    let data = format!("log.dirs={}", folder.join("data").display());
    let mut text = format!("\u{feff}node.id=7\r\nprocess.roles=broker,controller\r\n{data}\r\n");
    for line in lines {
        text += &format!("{line}\r\n");
    }
    let bytes: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    std::fs::write(&path, bytes).unwrap();
    path
}

struct Server {
    process: Child,
    log: Lines<BufReader<ChildStdout>>,
}

impl Drop for Server {
    fn drop(&mut self) {
        let _already_gone = self.process.kill();
        let _reaped = self.process.wait();
    }
}

impl Server {
    fn start(arguments: &[&str]) -> Server {
        let mut process = Command::new(OTTLA)
            .arg("server")
            .args(arguments)
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let log = BufReader::new(process.stdout.take().unwrap()).lines();
        Server { process, log }
    }

    /// Returns the log up to the line that container tooling waits for.
    fn until_it_runs(&mut self) -> Vec<String> {
        let mut lines = Vec::new();
        for line in self.log.by_ref().map_while(Result::ok) {
            let runs =
                line.contains("Transitioning from RECOVERY to RUNNING (Kafka Server started)");
            lines.push(line);
            if runs {
                return lines;
            }
        }
        panic!("it never ran: {lines:?}");
    }

    /// Sends SIGTERM, and returns the rest of the log.
    fn stop(mut self) -> Vec<String> {
        kill_process(Pid::from_child(&self.process), Signal::TERM).unwrap();
        let rest = self.log.by_ref().map_while(Result::ok).collect();
        assert!(self.process.wait().unwrap().success());
        rest
    }
}

#[test]
fn the_log_names_what_runs_where_from_the_start_to_the_end() {
    let folder = tempfile::tempdir().unwrap();
    let file = file(
        folder.path(),
        &[
            "listeners=PLAINTEXT://127.0.0.1:1",
            "ottla.http.listeners=http://127.0.0.1:0",
        ],
    );
    let file = file.to_str().unwrap();
    let port = "listeners=PLAINTEXT://127.0.0.1:0";
    let data = folder.path().join("data").display().to_string();

    // The same arguments as for Kafka's start script.
    let mut server = Server::start(&[file, "--override", port]);
    let mut log = server.until_it_runs();
    log.extend(server.stop());
    let log: Vec<Value> = log
        .iter()
        .map(|line| serde_json::from_str(line).unwrap_or_else(|_| panic!("no JSON: {line}")))
        .collect();
    let line = |message: &str| {
        let mut lines = log.iter();
        let found = lines.find(|line| line["msg"].as_str().unwrap().starts_with(message));
        found.unwrap_or_else(|| panic!("{message}: {log:?}"))
    };
    for message in ["the broker starts", "Transitioning from"] {
        let line = line(message);
        assert_eq!(line["version"], env!("CARGO_PKG_VERSION"), "{line}");
        assert_eq!(line["log_dirs"], *data, "{line}");
        assert_eq!(line["node_id"], 7, "{line}");
    }
    let names_slow_build = log.iter().any(|it| it.to_string().contains("slow build"));
    assert_eq!(names_slow_build, cfg!(debug_assertions), "{log:?}");
    let runs = line("Transitioning from");
    let starts_with = |key: &str, text| runs[key].as_str().unwrap().starts_with(text);
    assert!(starts_with("listeners", "PLAINTEXT://127.0.0.1:"), "{runs}");
    assert!(starts_with("http", "http://127.0.0.1:"), "{runs}");
    assert_eq!(log[log.len() - 2]["msg"], "the broker stops");
    assert_eq!(log[log.len() - 1]["msg"], "the broker has stopped");

    let text = "ottla.log.format=text";
    let mut server = Server::start(&["--config", file, "--override", port, "--override", text]);
    let log = server.until_it_runs();
    let starts = log.iter().find(|line| line.contains("the broker starts"));
    assert!(
        starts.unwrap().ends_with(&format!("log_dirs={data}")),
        "{log:?}"
    );
    assert!(server.stop().last().unwrap().contains("INFO"));
}

/// Runs a server that must not start, and returns its exit code and standard error. Standard output
/// is reserved for the log.
fn refused(arguments: &[&str]) -> (Option<i32>, String) {
    let arguments = [&["server"], arguments].concat();
    let Output { status, stderr, .. } = Command::new(OTTLA).args(arguments).output().unwrap();
    (status.code(), String::from_utf8(stderr).unwrap())
}

#[test]
fn a_taken_port_is_told_with_the_flag_that_chooses_another() {
    let other = TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = other.local_addr().unwrap().port().to_string();
    for (flag, [kafka, http]) in [("--port", [&*taken, "0"]), ("--http-port", ["0", &*taken])] {
        let ports = ["dev", "--memory", "--port", kafka, "--http-port", http];
        let Output { status, stderr, .. } = Command::new(OTTLA).args(ports).output().unwrap();
        let said = String::from_utf8(stderr).unwrap();
        assert_eq!(status.code(), Some(4), "{said}");
        assert!(
            said.contains(&format!("choose another port with {flag}\n")),
            "{said}"
        );
    }
}

#[test]
fn why_it_does_not_start_is_a_line_of_the_log_and_an_exit_code() {
    let folder = tempfile::tempdir().unwrap();
    let other = TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = other.local_addr().unwrap();
    let http = format!("ottla.http.listeners=http://{taken}");
    let kafka = format!("listeners=PLAINTEXT://{taken}");
    let file = file(folder.path(), &["listeners=PLAINTEXT://127.0.0.1:0", &http]);
    let file = file.to_str().unwrap();
    let cases: &[(&[&str], i32, &str)] = &[
        (&["/no/server.properties"], 3, "/no/server.properties"),
        (
            &[file, "--override", "ottla.log.level=chatty"],
            2,
            "off, error, warn, info, debug",
        ),
        (
            &[file, "--override", "ottla.durability=some"],
            2,
            "commit, interval, memory",
        ),
        (
            &[file, "--override", &kafka],
            4,
            "with --override listeners=",
        ),
        (&[file], 4, "change ottla.http.listeners, which is set by"),
        (
            &[file, "--override", &http],
            4,
            "with --override ottla.http.listeners=",
        ),
    ];
    for (arguments, code, names) in cases {
        let (exit, said) = refused(arguments);
        assert_eq!(exit, Some(*code), "{arguments:?}: {said}");
        let line: Value = serde_json::from_str(&said).unwrap_or_else(|_| panic!("{said}"));
        assert_eq!(line["level"], "ERROR", "{said}");
        let told = format!("{} {}", line["why"], line["hint"]);
        assert!(told.contains(names), "{arguments:?}: {said}");

        let text = ["--override", "ottla.log.format=text"];
        let (exit, said) = refused(&[arguments, &text[..]].concat());
        assert_eq!(exit, Some(*code), "{arguments:?}: {said}");
        let is_text = said.lines().count() == 1 && said.contains(" ERROR ");
        assert!(
            is_text || said.contains("key=value"),
            "{arguments:?}: {said}"
        );
    }
}

/// Kafka reads non-ASCII characters as Latin-1, so its data is in a directory with a differently
/// spelled name.
#[test]
fn no_empty_folder_is_begun_beside_the_one_that_kafka_made_of_its_name() {
    let folder = tempfile::tempdir().unwrap();
    let file = file(folder.path(), &["listeners=PLAINTEXT://127.0.0.1:0"]);
    let kafkas = folder.path().join("f\u{c3}\u{bc}r");
    std::fs::create_dir(&kafkas).unwrap();
    let identity = "version=1\ncluster.id=c\nnode.id=7\ndirectory.id=AAAAAAAAQAAAAAAAAAAAAQ\n";
    std::fs::write(kafkas.join("meta.properties"), identity).unwrap();
    let meant = folder.path().join("f\u{fc}r");
    let data = format!("log.dirs={}", meant.display());
    let (exit, said) = refused(&[file.to_str().unwrap(), "--override", &data]);
    assert_eq!(exit, Some(4), "{said}");
    assert!(said.contains(kafkas.to_str().unwrap()), "{said}");
    assert!(!meant.exists());
    std::fs::rename(&kafkas, &meant).unwrap();
    let (exit, said) = refused(&[file.to_str().unwrap(), "--override", &data]);
    assert_eq!(exit, Some(1), "{said}");
    let adopt = format!("ottla storage adopt {}", meant.display());
    assert!(said.contains(&adopt), "{said}");
}

#[test]
fn the_version_names_the_commit_and_the_feature_level() {
    let output = Command::new(OTTLA).arg("--version").output().unwrap();
    let commit = env!("OTTLA_COMMIT");
    assert_eq!(
        String::from_utf8(output.stdout).unwrap(),
        format!(
            "ottla 0.5.0 (commit {commit}, feature level 3)
"
        )
    );
}

#[test]
fn only_a_build_without_debug_assertions_depends_on_the_commit() {
    let (root, folder) = (ottla_testkit::process::root(), tempfile::tempdir().unwrap());
    let mut shell = Command::new("sh");
    shell
        .current_dir(root.join("cli"))
        .env_remove("OTTLA_COMMIT");
    let script = r#"rustc --edition 2024 build.rs -o "$0"
        CARGO_CFG_DEBUG_ASSERTIONS= "$0"; echo; "$0""#;
    shell.args(["-ec", script]).arg(folder.path().join("build"));
    let output = ottla_testkit::process::run_ok(&mut shell, b"").unwrap();
    let (debug, release) = output.stdout.split_once("\n\n").unwrap();
    assert!(
        debug.ends_with("=unknown") && !debug.contains("HEAD"),
        "{debug}"
    );
    let (_, commit) = release.trim().rsplit_once('=').unwrap();
    let is_hash = commit.len() >= 8 && commit.bytes().all(|it| it.is_ascii_hexdigit());
    assert_eq!(is_hash, root.join(".git").exists(), "{release}");
}
