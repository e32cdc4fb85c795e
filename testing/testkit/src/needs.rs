//! Test prerequisites (tools and privileges), and the report of the tests skipped for lack of them.
//!
//! A test begins with `require!(KCAT, JAVA);`. If a prerequisite is missing, the test returns
//! early, and `scripts/test` lists it at the end. With `CI` set the test fails instead.

use crate::process::{cache, is_installed};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;

/// A prerequisite that a test has of the machine.
#[derive(Clone, Copy)]
pub struct Need {
    /// The message for the report, including how to meet the prerequisite.
    pub if_missing: &'static str,
    pub is_met: fn() -> bool,
}

macro_rules! programs {
    ($($name:ident = $program:literal;)*) => {
        $(pub const $name: Need = Need {
            if_missing: concat!($program, " is not installed (scripts/setup --all, as root)"),
            is_met: || is_installed($program),
        };)*
    };
}

programs! {
    CURL = "curl";
    DPKG = "dpkg-shlibdeps";
    GIT = "git";
    JQ = "jq";
    KCAT = "kcat";
    OPENSSL = "openssl";
    PYTHON3 = "python3";
    SQLITE = "sqlite3";
    SYSTEMD = "systemd-analyze";
    VALGRIND = "valgrind";
    XZ = "xz";
}

pub const JAVA: Need = Need {
    if_missing: "Apache Kafka's jars are not installed (scripts/clients, with a JDK and Maven)",
    is_met: || has_java() && is_cached("clients/java/installed"),
};
pub const JAVA_2_8: Need = Need {
    if_missing: "the Java client 2.8 is not installed (scripts/clients, with a JDK and Maven)",
    is_met: || has_java() && is_cached("clients/java-2.8/installed"),
};
pub const MIRROR_MAKER: Need = Need {
    if_missing: "MirrorMaker is not installed (scripts/clients, with a JDK and Maven)",
    is_met: || has_java() && is_cached("kafka/mirror"),
};
pub const PYTHON_CLIENTS: Need = Need {
    if_missing: "the Python clients are not installed (scripts/clients, with python3-venv)",
    is_met: || is_cached("clients/python.installed"),
};
pub const NODE_CLIENTS: Need = Need {
    if_missing: "the Node clients are not installed (scripts/clients, with npm)",
    is_met: || is_installed("node") && is_cached("clients/node.installed"),
};
pub const NODE: Need = Need {
    if_missing: "Node.js 26 or later is not installed",
    is_met: || {
        let check = "process.exit(parseInt(process.versions.node) >= 26 ? 0 : 1)";
        succeeds("node", &["-e", check])
    },
};
pub const GO_CLIENTS: Need = Need {
    if_missing: "the Go clients are not installed (scripts/clients, with Go 1.27)",
    is_met: || is_cached("clients/go.installed"),
};
pub const SCHEMATHESIS: Need = Need {
    if_missing: "schemathesis is not installed (scripts/clients, with python3-venv)",
    is_met: || is_cached("clients/schemathesis.installed"),
};
pub const S3_SERVER: Need = Need {
    if_missing: "SeaweedFS is not installed (scripts/clients, with micromamba or weed)",
    is_met: || is_cached("seaweedfs/bin/weed"),
};
pub const AZURITE: Need = Need {
    if_missing: "Azurite is not installed (scripts/clients, with npm)",
    is_met: || is_installed("node") && is_cached("azurite/installed"),
};
pub const TABLE_READERS_PYTHON: Need = Need {
    if_missing: "pyiceberg and DuckDB are not installed (scripts/clients, with python3-venv)",
    is_met: || is_cached("clients/tables/python.installed"),
};
pub const TABLE_READERS: Need = Need {
    if_missing: "the readers of tables are not installed (scripts/clients, with a JDK and Maven)",
    is_met: || {
        (TABLE_READERS_PYTHON.is_met)() && has_java() && is_cached("clients/tables/java.installed")
    },
};
pub const PROMETHEUS: Need = Need {
    if_missing: "Prometheus is not installed (scripts/setup --all)",
    is_met: || is_cached("prometheus/usr/bin/promtool"),
};
pub const BROWSER: Need = Need {
    if_missing: "Chromium, or Node.js 26 with npm, is not installed",
    is_met: || {
        let has_chromium = is_installed("chromium") || std::env::var_os("CHROMIUM").is_some();
        has_chromium && is_installed("npm") && (NODE.is_met)()
    },
};
pub const PROTO_IMPORTS: Need = Need {
    if_missing: "protoc or its standard imports are not installed (scripts/setup protoc, as root)",
    is_met: || {
        succeeds(
            "protoc",
            &["-o/dev/null", "google/protobuf/timestamp.proto"],
        )
    },
};
pub const KERBEROS: Need = Need {
    if_missing: "MIT Kerberos is not installed (scripts/setup --all, as root)",
    is_met: || is_installed("kinit") && Path::new("/usr/sbin/kadmin.local").exists(),
};
pub const FAKETIME: Need = Need {
    if_missing: "libfaketime is not installed (scripts/setup --all, as root)",
    is_met: || faketime_library().is_some(),
};
pub const STRACE: Need = Need {
    if_missing: "strace is not installed (scripts/setup --all, as root), or may not trace",
    is_met: || succeeds("strace", &["-o", "/dev/null", "true"]),
};
/// Permission to attach strace to a running process. Linux's Yama module lets only root trace a
/// process that is not the tracer's own child.
pub const STRACE_ATTACH: Need = Need {
    if_missing: "strace is not installed, or may not attach to a process (run as root)",
    is_met: || {
        let attach = "strace -qq -o /dev/null -p $$ & \
                      while kill -0 $! && grep -q 'TracerPid:.0$' /proc/$$/status; do :; done; \
                      ! grep -q 'TracerPid:.0$' /proc/$$/status";
        succeeds("sh", &["-c", attach])
    },
};
pub const NAMESPACES: Need = Need {
    if_missing: "this user may not create namespaces (run as root)",
    is_met: || succeeds("unshare", &["--mount", "--net", "--pid", "--fork", "true"]),
};
/// What the benchmark's model of a volume needs.
pub const LOOP_DEVICES: Need = Need {
    if_missing: "this machine has no FUSE or no loop device, or this user may not use them",
    is_met: || {
        let check = "true </dev/fuse && test -w \"$(losetup --find)\" -a -w /sys/block";
        is_installed("mkfs.ext4") && succeeds("unshare", &["--mount", "sh", "-c", check])
    },
};

/// Returns whether Java is installed. Panics if cargo-nextest runs the calling test outside the
/// group that limits the number of JVMs.
fn has_java() -> bool {
    if let Ok(group) = std::env::var("NEXTEST_TEST_GROUP") {
        assert!(
            group == "jvm",
            "this test starts a JVM: add it to the group `jvm` in .config/nextest.toml"
        );
    }
    is_installed("java")
}

fn is_cached(path: &str) -> bool {
    cache().join(path).exists()
}

fn succeeds(program: &str, arguments: &[&str]) -> bool {
    let output = Command::new(program).args(arguments).output();
    output.is_ok_and(|output| output.status.success())
}

/// Returns the path of libfaketime, which shifts the clocks of a process.
pub fn faketime_library() -> Option<PathBuf> {
    let folders = std::fs::read_dir("/usr/lib").ok()?.flatten();
    let mut paths = folders.map(|folder| folder.path().join("faketime/libfaketime.so.1"));
    paths.find(|path| path.is_file())
}

/// Returns true if all prerequisites are met. Otherwise reports the calling test as skipped.
pub fn have(needs: &[Need]) -> bool {
    have_for(&test_name(), needs)
}

/// Like `have`, for a test whose thread is not named after the test.
pub fn have_for(test: &str, needs: &[Need]) -> bool {
    let missing = needs.iter().filter(|need| !(need.is_met)());
    missing.map(|need| report(test, need.if_missing)).count() == 0
}

/// Reports that the calling test, or a part of it, did not run.
pub fn not_checked(why: &str) {
    report(&test_name(), why);
}

pub(crate) fn test_name() -> String {
    let thread = std::thread::current();
    let name = std::env::var("NEXTEST_TEST_NAME");
    name.unwrap_or_else(|_| thread.name().unwrap_or("a test").to_owned())
}

/// Adds a line to the file that `scripts/test` names, and panics if `CI` is set.
fn report(test: &str, why: &str) {
    // The test harness would capture what `eprintln!` prints.
    let _ = writeln!(std::io::stderr(), "NOT CHECKED: {test}: {why}");
    if let Some(list) = std::env::var_os("OTTLA_NOT_CHECKED") {
        let file = std::fs::File::options().append(true).open(list);
        let line = format!("{}\t{test}\n", why.replace('\n', " "));
        file.and_then(|mut file| file.write_all(line.as_bytes()))
            .expect("OTTLA_NOT_CHECKED names a file that can be written");
    }
    // scripts/env.sh renames the variable, so that Cargo does not see it.
    let ci = std::env::var_os("CI").or_else(|| std::env::var_os("OTTLA_CI"));
    let is_ci = ci.is_some_and(|ci| !ci.is_empty() && ci != "false");
    assert!(!is_ci, "CI is set, so every test must run: {why}");
}

/// The return value of a skipped test.
pub trait Skipped {
    fn skipped() -> Self;
}

impl Skipped for () {
    fn skipped() {}
}

impl<E> Skipped for Result<(), E> {
    fn skipped() -> Self {
        Ok(())
    }
}

/// Returns from the test unless these needs are met. The constants of [`crate::needs`] are in
/// scope in the arguments.
#[macro_export]
macro_rules! require {
    ($($need:expr),+) => {{
        use $crate::needs::*;
        if !have(&[$($need),+]) {
            return Skipped::skipped();
        }
    }};
}

#[cfg(test)]
mod tests {
    use super::*;

    const ABSENT: Need = Need {
        if_missing: "it is absent",
        is_met: || false,
    };

    #[test]
    fn a_missing_need_is_listed_and_fails_only_in_ci() {
        if std::env::var_os("OTTLA_CHILD").is_some() {
            require!(ABSENT);
            panic!("the test went on");
        }
        let name = test_name();
        for (ci, passes) in [("", true), ("false", true), ("true", false)] {
            let list = tempfile::NamedTempFile::new().unwrap();
            let output = Command::new(std::env::current_exe().unwrap())
                .args(["--exact", &name])
                .envs([("OTTLA_CHILD", "1"), ("CI", ci)])
                .env("OTTLA_NOT_CHECKED", list.path())
                .output()
                .unwrap();
            assert_eq!(output.status.success(), passes, "CI={ci}");
            let listed = std::fs::read_to_string(list.path()).unwrap();
            assert_eq!(listed, format!("it is absent\t{name}\n"));
        }
    }
}
