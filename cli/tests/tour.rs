//! Runs the `console` blocks of the README and the manual as they are written there.
//!
//! Lines that begin with `$ ` are run by one shell against a fresh `ottla dev`. The lines below
//! them must be printed, where `...` is any text. A block whose first line is `# FILENAME` is
//! written to that file, and other blocks are not run. `py` is the Python environment that
//! `scripts/clients` makes.
//!
//! A command that ends in `# fails` must exit with an error. A line `<!-- test: COMMAND -->`
//! between two blocks is a step that readers do not see, such as a wait; it must print nothing.

use ottla_testkit::needs::{
    CURL, JQ, KCAT, Need, OPENSSL, PROMETHEUS, PYTHON_CLIENTS, S3_SERVER, SQLITE, have,
};
use std::path::{Path, PathBuf};
use std::process::Command;

use regex::Regex;

use ottla_testkit::dev::Broker;
use ottla_testkit::ports::free_ports;
use ottla_testkit::s3::{S3, SECRET};

use crate::{OTTLA, free_port};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

/// Declares a test for each page, and lists the pages in `RUN_HERE`.
macro_rules! pages {
    ($($test:ident: $page:literal $run:ident;)*) => {
        const RUN_HERE: &[&str] = &[$($page),*];
        $(#[test]
        fn $test() {
            $run(&steps($page));
        })*
    };
}

pages! {
    readme: "README.md" with_broker;
    operate_backup: "docs/operate/backup.md" with_broker;
    operate_disaster_recovery: "docs/operate/disaster-recovery.md" with_bucket;
    operate_disks: "docs/operate/disks.md" with_broker;
    operate_durability: "docs/operate/durability.md" with_broker;
    operate_links: "docs/operate/links.md" with_broker;
    operate_monitoring: "docs/operate/monitoring.md" with_broker;
    operate_restore: "docs/operate/restore.md" with_broker;
    operate_security: "docs/operate/security.md" with_broker;
    operate_security_quotas: "docs/operate/security/quotas.md" with_broker;
    operate_security_tls: "docs/operate/security/tls.md" with_broker;
    operate_security_users: "docs/operate/security/users.md" with_broker;
    operate_troubleshooting: "docs/operate/troubleshooting.md" with_broker;
    reference_columns: "docs/reference/columns.md" with_broker;
    reference_formats: "docs/reference/formats.md" with_broker;
    reference_state: "docs/reference/state.md" with_broker;
    start_from_kafka: "docs/start/from-kafka.md" with_broker;
    start_local_cluster: "docs/start/local-cluster.md" without_broker;
    start_tutorial: "docs/start/tutorial.md" with_broker;
    use_clients: "docs/use/clients.md" with_broker;
    use_command_line: "docs/use/command-line.md" with_broker;
    use_erase: "docs/use/erase.md" with_broker;
    use_faults: "docs/use/faults.md" without_broker;
    use_folds: "docs/use/folds.md" with_broker;
    use_queues: "docs/use/queues.md" with_broker;
    use_rewind: "docs/use/rewind.md" with_broker;
    use_schemas: "docs/use/schemas.md" with_broker;
    use_state: "docs/use/state.md" with_broker;
    use_undo: "docs/use/undo.md" with_broker;
    use_tables: "docs/use/tables.md" with_tables;
    use_testing: "docs/use/testing.md" without_broker;
}

const RUN_ELSEWHERE: &[&str] = &[
    // By `compat-tests/tests/operations.rs`, on a cluster.
    "docs/operate/operations.md",
    // By `cli/tests/http.rs`.
    "docs/reference/http.md",
    "docs/reference/schema-registry.md",
    "docs/use/http.md",
];

enum Step {
    /// A command and its expected output lines.
    Shell(String, Vec<String>),
    /// A file's name and text.
    Program(String, String),
}

fn steps(page: &str) -> Vec<Step> {
    let text = std::fs::read_to_string(Path::new(ROOT).join(page)).unwrap();
    let hidden = Regex::new("(?m)^<!-- test: (.*) -->$").unwrap();
    let text = hidden.replace_all(&text, "```console\n$$ ${1}\n```");
    let file_name = Regex::new(r"^# (\S+)\n").unwrap();
    let mut steps = Vec::new();
    for block in text.split("```").skip(1).step_by(2) {
        match block.split_once('\n').unwrap() {
            ("console", text) => steps.extend(commands(text)),
            ("python" | "yaml" | "toml" | "properties", text) => {
                let name = file_name.captures(text);
                steps.extend(name.map(|it| Step::Program(it[1].to_owned(), text.to_owned())));
            }
            _ => {}
        }
    }
    assert!(!steps.is_empty(), "{page} has no commands");
    steps
}

fn commands(text: &str) -> Vec<Step> {
    let mut steps = Vec::new();
    for line in text.lines().filter(|line| !line.trim().is_empty()) {
        match (line.strip_prefix("$ "), steps.last_mut()) {
            (Some(command), _) => steps.push(Step::Shell(command.to_owned(), Vec::new())),
            (None, Some(Step::Shell(_, expected))) => expected.push(line.trim().to_owned()),
            (None, _) => panic!("a command comes first: {line}"),
        }
    }
    steps
}

/// Returns the Python environment in which `scripts/clients` installs the clients.
fn python() -> PathBuf {
    ottla_testkit::process::cache().join("clients/python")
}

#[test]
fn every_page_with_a_console_block_is_run() {
    let mut grep = Command::new("grep");
    let grep = grep.args(["-rl", "^```console", "README.md", "docs"]);
    let found = String::from_utf8(grep.current_dir(ROOT).output().unwrap().stdout).unwrap();
    let mut found = Vec::from_iter(found.lines());
    let mut listed = [RUN_HERE, RUN_ELSEWHERE].concat();
    found.sort_unstable();
    listed.sort_unstable();
    assert_eq!(found, listed);
}

#[test]
fn every_command_has_an_example() {
    let mut commands = crate::tree::commands("");
    assert!(commands.len() > 50, "{commands:?}");
    for step in RUN_HERE
        .iter()
        .chain(RUN_ELSEWHERE)
        .flat_map(|it| steps(it))
    {
        if let Step::Shell(line, _) = step {
            let calls = |name: &String| [format!("ottla {name} "), format!("{name}.sh ")];
            commands.retain(|name| {
                !calls(name)
                    .iter()
                    .any(|call| format!("{line} ").contains(call))
            });
        }
    }
    assert!(
        commands.is_empty(),
        "no page has an example of: {commands:?}"
    );
}

/// Returns the external programs that the steps need.
fn needs(steps: &[Step]) -> Vec<Need> {
    let calls = |word: &str| {
        let in_step = |step: &Step| matches!(step, Step::Shell(line, _) if line.contains(word));
        steps.iter().any(in_step)
    };
    let all = [
        ("curl ", CURL),
        ("jq ", JQ),
        ("kcat ", KCAT),
        ("openssl ", OPENSSL),
        ("prometheus --", PROMETHEUS),
        ("py/bin/", PYTHON_CLIENTS),
        ("sqlite3 ", SQLITE),
    ];
    let called = all.into_iter().filter(|(word, _)| calls(word));
    called.map(|(_, need)| need).collect()
}

fn with_broker(steps: &[Step]) {
    with_settings(steps, &[]);
}

fn with_tables(steps: &[Step]) {
    let folder = tempfile::tempdir().unwrap();
    let url = format!("ottla.table.url={}/tables", folder.path().display());
    with_settings(steps, &[&url]);
}

/// Runs the steps against a broker with these configuration overrides.
fn with_settings(steps: &[Step], settings: &[&str]) {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    let broker = Broker::start_all(OTTLA.as_ref(), &data, "0", free_port(), settings);
    let [second, https, prometheus] = [(); 3].map(|()| format!("localhost:{}", free_port()));
    execute(steps, directory.path(), |text| {
        text.replace("localhost:9092", &broker.address)
            .replace("localhost:8080", &broker.http)
            .replace("localhost:9192", &second)
            .replace("localhost:8443", &https)
            .replace("localhost:9090", &prometheus)
    });
}

/// Runs a page that starts a cluster of three brokers itself.
fn without_broker(steps: &[Step]) {
    with_own_cluster(steps, str::to_owned);
}

/// Like `without_broker`, with an S3 server.
fn with_bucket(steps: &[Step]) {
    if !have(&[S3_SERVER, CURL]) {
        return;
    }
    let s3 = S3::begin().unwrap();
    s3.wait_until_ready().unwrap();
    with_own_cluster(steps, |text| {
        text.replace("localhost:8333", &format!("127.0.0.1:{}", s3.port))
            .replace("drill-secret", SECRET)
    });
}

fn with_own_cluster(steps: &[Step], adapt: impl Fn(&str) -> String) {
    let directory = tempfile::tempdir().unwrap();
    // A controller listens on the port after that of its broker.
    let port = free_ports(&[0, 1, 100, 101, 200, 201]).unwrap();
    let http = free_ports(&[0, 100, 200]).unwrap();
    let registry = free_ports(&[0, 100, 200]).unwrap();
    let start = "ottla dev --brokers 3";
    let on_ports = format!("{start} --port {port} --http-port {http} --registry-port {registry}");
    execute(steps, directory.path(), |text| {
        let mut text = adapt(text).replace(start, &on_ports);
        for (shown, used) in [(9092, port), (8080, http)] {
            for offset in [0, 100, 200] {
                let address = |first: u16| format!("localhost:{}", first + offset);
                text = text.replace(&address(shown), &address(used));
            }
        }
        text
    });
}

/// Runs the steps in `directory`. The function `here` replaces the ports of the manual, which may
/// be in use on this machine.
fn execute(steps: &[Step], directory: &Path, here: impl Fn(&str) -> String) {
    if !have(&needs(steps)) {
        return;
    }
    let file = |name: &str| directory.join(name);
    std::os::unix::fs::symlink(python(), file("py")).unwrap();
    let mut script = "trap 'kill $(jobs -p)' EXIT\n".to_owned();
    for (n, step) in steps.iter().enumerate() {
        script += &match step {
            Step::Shell(line, _) => {
                let not = if line.ends_with("# fails") { "! " } else { "" };
                format!("{{ {not}{line}\n}} >{n}.out 2>{n}.err || exit\n: >{n}.ok\n")
            }
            Step::Program(name, text) => format!("cat >{name} <<'END'\n{text}END\n"),
        };
    }
    let bin = Path::new(OTTLA).parent().unwrap().display();
    let path = std::env::var("PATH").unwrap();
    let tools = ottla_testkit::process::cache().join("prometheus/usr/bin");
    let bash = Command::new("timeout")
        .args(["400", "bash", "-c", &here(&script)])
        .env("PATH", format!("{bin}:{path}:{}", tools.display()))
        .env("OTTLA_BOOTSTRAP", here("localhost:9092"))
        .envs([ottla_testkit::dev::IGNORE_LOW_DISK])
        .env("XDG_CONFIG_HOME", directory)
        .current_dir(directory)
        .output()
        .unwrap();
    let ending = match bash.status.code() {
        Some(124) => "the page ran out of time in this step",
        _ => "this step failed",
    };
    for (n, step) in steps.iter().enumerate() {
        let Step::Shell(text, expected) = step else {
            continue;
        };
        let [said, talk] = ["out", "err"].map(|ending| lines(&file(&format!("{n}.{ending}"))));
        assert!(
            file(&format!("{n}.ok")).exists(),
            "{ending}: {text}\n{said:#?}{talk:#?}"
        );
        let expected = Vec::from_iter(expected.iter().map(|line| pattern(&here(line))));
        for wanted in &expected {
            let found = said.iter().chain(&talk).any(|line| wanted.is_match(line));
            assert!(found, "{text}\nwanted: {wanted}\ngot: {said:#?}{talk:#?}");
        }
        for line in &said {
            assert!(
                expected.iter().any(|shown| shown.is_match(line)),
                "{text}\nnot shown: {line}"
            );
        }
    }
}

fn pattern(line: &str) -> Regex {
    let pieces = Vec::from_iter(words(line).split("...").map(regex::escape));
    Regex::new(&format!("^{}$", pieces.join(".*"))).unwrap()
}

fn lines(file: &Path) -> Vec<String> {
    let text = std::fs::read_to_string(file).unwrap();
    text.lines()
        .map(words)
        .filter(|line| !line.is_empty())
        .collect()
}

/// Normalizes whitespace, because a column's width depends on the other rows.
fn words(line: &str) -> String {
    line.split_whitespace().collect::<Vec<_>>().join(" ")
}
