//! A modelled cloud volume: a real file system on a loop device, whose requests `volume/model.c`
//! answers at the speed of the model. It needs root, `cc`, `/dev/fuse` and the file system's
//! `mkfs`.

use anyhow::{Context as _, Result, bail, ensure};
use std::fs::{self, File};
use std::io::Read as _;
use std::os::unix::fs::FileExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use tempfile::TempDir;

use crate::http::printed;
use crate::options::in_clone;

/// The default of a small gp3 volume.
const BYTES_PER_SECOND: f64 = 125e6;
const OPERATIONS_PER_SECOND: f64 = 3_000.0;
const LATENCY_SECONDS: f64 = 0.001;
const SIZE_BYTES: u64 = 64 << 30;
/// The device has 64 requests in flight, of at most 256 KiB.
const QUEUE: [(&str, &str); 3] = [
    ("max_sectors_kb", "256"),
    ("nr_requests", "64"),
    ("read_ahead_kb", "128"),
];
/// The position of the model's busy time in its shared file, after its three limits.
const BUSY_POSITION: u64 = 24;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum FileSystem {
    Ext4,
    Xfs,
}

/// Runs this program again in a mount namespace, unless it has one. No mount then outlives it.
pub(crate) fn enter_own_namespace() -> Result<()> {
    const MARK: &str = "OTTLA_BENCH_HAS_NAMESPACE";
    if std::env::var_os(MARK).is_some() {
        return Ok(());
    }
    let needs_root = "the modelled volume needs root";
    printed(Command::new("unshare").args(["--mount", "true"])).context(needs_root)?;
    let mut again = Command::new("unshare");
    again.arg("--mount").arg(std::env::current_exe()?);
    let again = again.args(std::env::args_os().skip(1)).env(MARK, "1");
    bail!("cannot run unshare: {}", again.exec())
}

pub(crate) struct Volume {
    speed: f64,
    shared: File,
    model: Child,
    /// The loop device's settings from before, which outlive its use.
    settings: Vec<(PathBuf, String)>,
    home: TempDir,
}

fn run(program: &str, words: &str, paths: &[&Path]) -> Result<String> {
    let mut command = Command::new(program);
    printed(command.args(words.split_whitespace()).args(paths))
}

impl Volume {
    /// Creates and mounts a volume. It has no limits until [`Volume::limit`] is called.
    pub(crate) fn create(parent: &Path, file_system: FileSystem, speed: f64) -> Result<Volume> {
        let home = TempDir::with_prefix_in("volume-", parent)?;
        let [program, file, shared] = ["model", "file", "shared"].map(|it| home.path().join(it));
        let source = in_clone("bench/src/volume/model.c");
        run(
            "cc",
            "-std=gnu23 -O2 -Wall -Werror -o",
            &[&program, &source],
        )?;
        fs::write(&file, "")?;
        fs::write(&shared, [0; 4096])?;
        let mut model = Command::new(program);
        model.args([&file, &shared]).arg(SIZE_BYTES.to_string());
        let mut volume = Volume {
            speed,
            shared: File::options().read(true).write(true).open(&shared)?,
            model: model.stdout(Stdio::piped()).spawn()?,
            settings: Vec::new(),
            home,
        };
        volume.unlimit()?;
        let said = volume.model.stdout.as_mut().context("a pipe")?;
        ensure!(said.read(&mut [0; 16])? > 0, "the model did not start");
        let device = run("losetup", "--find --show --direct-io=on", &[&file])?;
        let device = Path::new(device.trim());
        let mounted = volume.mount(device, file_system);
        // A mounted device is detached when it is unmounted.
        run("losetup", "--detach", &[device])?;
        mounted.map(|()| volume)
    }

    fn mount(&mut self, device: &Path, file_system: FileSystem) -> Result<()> {
        let block = Path::new("/sys/block").join(device.file_name().context("a device")?);
        let is_direct = fs::read_to_string(block.join("loop/dio"))? == "1\n";
        ensure!(is_direct, "the loop device has no direct I/O");
        for (key, value) in QUEUE {
            let path = block.join("queue").join(key);
            let before = fs::read_to_string(&path)?;
            fs::write(&path, value).with_context(|| path.display().to_string())?;
            self.settings.push((path, before));
        }
        let (mkfs, words, options) = match file_system {
            FileSystem::Ext4 => {
                let words = "-q -E nodiscard,assume_storage_prezeroed=1";
                ("mkfs.ext4", words, "-o noinit_itable")
            }
            FileSystem::Xfs => ("mkfs.xfs", "-qK", ""),
        };
        run(mkfs, words, &[device])?;
        fs::create_dir(self.path())?;
        run("mount", options, &[device, &self.path()]).map(drop)
    }

    pub(crate) fn path(&self) -> PathBuf {
        self.home.path().join("mount")
    }

    pub(crate) fn megabytes_per_second(&self) -> f64 {
        BYTES_PER_SECOND * self.speed / 1e6
    }

    fn set(&self, speed: f64, latency_seconds: f64) -> Result<()> {
        let (bytes, operations) = (BYTES_PER_SECOND * speed, OPERATIONS_PER_SECOND * speed);
        let limits = [bytes, operations, latency_seconds].map(f64::to_ne_bytes);
        Ok(self.shared.write_all_at(limits.as_flattened(), 0)?)
    }

    pub(crate) fn limit(&self) -> Result<()> {
        self.set(self.speed, LATENCY_SECONDS / self.speed)
    }

    pub(crate) fn set_latency(&self, latency: Duration) -> Result<()> {
        self.set(self.speed, latency.as_secs_f64())
    }

    pub(crate) fn unlimit(&self) -> Result<()> {
        self.set(1e6, 0.0)
    }

    /// Gives the memory of deleted files back, because the model keeps its content in memory.
    pub(crate) fn trim(&self) -> Result<()> {
        run("fstrim", "", &[&self.path()]).map(drop)
    }

    /// Returns the time for which the device has worked since its creation.
    pub(crate) fn busy_seconds(&self) -> Result<f64> {
        let mut bytes = [0; 8];
        self.shared.read_exact_at(&mut bytes, BUSY_POSITION)?;
        Ok(f64::from_ne_bytes(bytes))
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        let _ = self.unlimit();
        for (path, before) in &self.settings {
            let _ = fs::write(path, before);
        }
        let _ = run("umount", "", &[&self.path()]);
        let _ = run("umount", "--lazy", &[&self.home.path().join("file")]);
        let _ = self.model.kill();
        let _ = self.model.wait();
    }
}
