//! Installs and starts the packages that `scripts/package` builds from this test's binary.

use ottla_testkit::needs::{SYSTEMD, have};
use ottla_testkit::process::cache;
use ottla_testkit::require;
use std::ffi::OsStr;
use std::fs;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use ottla_testkit::dev::Broker;

use crate::OTTLA;

fn root() -> PathBuf {
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    here.parent().unwrap().to_owned()
}

fn done(command: &mut Command) -> String {
    let Output {
        status,
        stdout,
        stderr,
    } = command.output().unwrap();
    let said = String::from_utf8_lossy(&stdout).into_owned();
    let complaint = String::from_utf8_lossy(&stderr);
    assert!(status.success(), "{command:?}: {said}{complaint}");
    said
}

/// Builds the tarball, the Debian package, the wheel, the chart and the checksums in `folder`.
fn packages(folder: &Path) -> [PathBuf; 5] {
    let mut script = Command::new(root().join("scripts/package"));
    // Maximum compression of a debug build takes a minute.
    script.envs([("GZIP", "-1"), ("DPKG_DEB_COMPRESSOR_LEVEL", "1")]);
    script.env("OTTLA_WHEEL_COMPRESSION", "1");
    let built = done(script.args(["--binary", OTTLA]).arg(folder));
    Vec::from_iter(built.lines().map(PathBuf::from))
        .try_into()
        .unwrap()
}

#[test]
fn packages_install_start_and_leave_the_records_when_they_go() {
    require!(DPKG);
    let folder = tempfile::tempdir().unwrap();
    let [tarball, debian, wheel, chart, checksums] = packages(folder.path());
    let checked = done(
        Command::new("sha256sum")
            .current_dir(&folder)
            .arg("--check")
            .arg(checksums),
    );
    assert_eq!(checked.lines().count(), 4);
    let described = done(
        Command::new("tar")
            .arg("-xOf")
            .arg(chart)
            .arg("ottla/Chart.yaml"),
    );
    assert!(described.contains(concat!("\nversion: ", env!("CARGO_PKG_VERSION"))));
    the_wheel_runs_the_examples_of_the_manual(&wheel, &folder.path().join("venv"));
    the_tarball_runs_where_it_is_unpacked(&tarball, folder.path());
    the_debian_package_serves_as_its_user(&debian, folder.path());
}

fn the_wheel_runs_the_examples_of_the_manual(wheel: &Path, venv: &Path) {
    require!(PYTHON_CLIENTS);
    let clients = || Command::new(cache().join("clients/python/bin/python"));
    let python = venv.join("bin/python");
    done(clients().args(["-m", "venv", "--without-pip"]).arg(venv));
    let install = ["install", "--no-index"];
    done(
        clients()
            .args(["-m", "pip", "--python"])
            .arg(&python)
            .args(install)
            .arg(wheel),
    );
    // pytest and the client come from the cache. Neither Rust nor Ottla is on the path.
    let libraries = done(clients().args(["-c", "import site; print(site.getsitepackages()[0])"]));
    let mut examples = Command::new(python);
    examples.env_clear().env("PYTHONPATH", libraries.trim());
    done(
        examples
            .arg(root().join("compat-tests/clients/dev/manual.py"))
            .arg("pytest"),
    );
}

fn the_tarball_runs_where_it_is_unpacked(tarball: &Path, folder: &Path) {
    let unpack = ["--extract", "--strip-components=1", "--file"];
    let mut tar = Command::new("tar");
    done(tar.current_dir(folder).args(unpack).arg(tarball));
    let licences = fs::read_to_string(folder.join("third-party-licences")).unwrap();
    for linked in ["rocksdb", "lz4-sys", "zstd-sys", "tokio", "LevelDB"] {
        assert!(licences.contains(linked), "the licence of {linked}");
    }
    let program = folder.join("ottla");
    let broker = Broker::start_program(&program, &folder.join("data"), "0", 0);
    let client = |command: &str| {
        let mut shell = Command::new("sh");
        done(
            shell
                .current_dir(folder)
                .args(["-c", command])
                .env("OTTLA_BOOTSTRAP", &broker.address),
        )
    };
    client("echo hello | ./ottla produce greetings");
    assert_eq!(client("./ottla consume greetings -n 1"), "hello\n");
    let example = folder.join("server.properties");
    done(
        Command::new(&program)
            .args(["config", "check"])
            .arg(example),
    );
}

/// Installs the package in a copy of this machine's file system, which requires root.
fn the_debian_package_serves_as_its_user(package: &Path, folder: &Path) {
    let copy = folder.join("machine");
    fs::create_dir(&copy).unwrap();
    let own = ["--mount", "--net", "--pid", "--fork", "--kill-child"];
    require!(NAMESPACES);
    // The script verifies the unit file if it can.
    have(&[SYSTEMD]);
    let script = root().join("cli/tests/package/install.sh");
    let mut unshare = Command::new("unshare");
    done(unshare.args(own).arg(script).arg(package).arg(&copy));
}

/// Returns the first message that a broker with the packaged configuration sends to this socket.
fn told(systemd: &UnixDatagram, name: &OsStr) -> Vec<u8> {
    systemd
        .set_read_timeout(Some(Duration::from_secs(60)))
        .unwrap();
    let folder = tempfile::tempdir().unwrap();
    let data = format!("log.dirs={}", folder.path().display());
    let mut broker = Command::new(OTTLA)
        .arg("server")
        .arg("--config")
        .arg(root().join("packaging/server.properties"))
        .args(["--override", &data])
        .args(["--override", "listeners=PLAINTEXT://localhost:0"])
        .args(["--override", "ottla.http.listeners="])
        .env("NOTIFY_SOCKET", name)
        .spawn()
        .unwrap();
    let mut said = [0; 32];
    let length = systemd.recv(&mut said);
    broker.kill().unwrap();
    broker.wait().unwrap();
    said[..length.unwrap()].to_vec()
}

#[test]
fn systemd_is_told_when_the_broker_is_ready() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("notify");
    let systemd = UnixDatagram::bind(&path).unwrap();
    assert_eq!(told(&systemd, path.as_os_str()), b"READY=1");
    // An abstract socket name, which has no file system entry.
    let name = format!("ottla-{}", std::process::id());
    let address = SocketAddr::from_abstract_name(&name).unwrap();
    let systemd = UnixDatagram::bind_addr(&address).unwrap();
    assert_eq!(told(&systemd, format!("@{name}").as_ref()), b"READY=1");
}
