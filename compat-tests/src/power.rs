//! Simulates power failures on a real file system: an ext4 image on a loop device is shut down
//! without writing its journal. Unsynced data is then lost, as after a power failure or a kernel
//! crash. Freezing the file system simulates a stalled disk.
//!
//! Needs root and a kernel that can mount images; see [`MOUNTS`]. The image is unmounted on drop.

use anyhow::{Context as _, Result, ensure};
use ottla_testkit::needs::Need;
use std::path::{Path, PathBuf};
use std::process::Command;

const IMAGE_BYTES: u64 = 400 << 20;

/// A C program that shuts down the file system of a directory with `EXT4_IOC_SHUTDOWN`, without
/// flushing the journal. It first freezes the processes given as further arguments, so that they
/// cannot see their system calls return. An `fdatasync` that races with the shutdown can return 0
/// although its extents were never converted, which no real power failure could cause.
const SHUTDOWN: &str = r#"
#include <dirent.h>
#include <fcntl.h>
#include <signal.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>

/* A thread that was told to stop is stopped, or sleeps in a call that it will not return from. */
static int runs(const char *pid, const char *thread) {
    char path[300], line[512];
    snprintf(path, sizeof path, "/proc/%s/task/%s/stat", pid, thread);
    FILE *file = fopen(path, "r");
    if (file == NULL) return 0;
    char *name_end = fgets(line, sizeof line, file) ? strrchr(line, ')') : NULL;
    fclose(file);
    return name_end == NULL || strchr("TDtZX", name_end[2]) == NULL;
}

static int await_stop(const char *pid) {
    char path[100];
    snprintf(path, sizeof path, "/proc/%s/task", pid);
    DIR *threads = opendir(path);
    if (threads == NULL) return -1;
    for (struct dirent *entry; (entry = readdir(threads)) != NULL;)
        while (entry->d_name[0] != '.' && runs(pid, entry->d_name)) {}
    return 0;
}

int main(int count, char **words) {
    uint32_t without_log = 2;
    int fd = count >= 2 ? open(words[1], O_RDONLY) : -1;
    int failed = fd < 0;
    for (int at = 2; at < count; at++) failed |= kill(atoi(words[at]), SIGSTOP);
    for (int at = 2; at < count; at++) failed |= await_stop(words[at]);
    if (failed || ioctl(fd, _IOR('X', 125, uint32_t), &without_log) != 0) {
        perror("shutdown");
        return 1;
    }
    return 0;
}
"#;

/// The prerequisite of a test that uses a [`Disk`].
pub const MOUNTS: Need = Need {
    if_missing: "file system images cannot be mounted (this needs root, loop devices and mkfs.ext4)",
    is_met: || try_a_power_cut().is_ok(),
};

fn try_a_power_cut() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let mut disk = Disk::new(folder.path())?;
    disk.cut(None)?;
    disk.restore()
}

fn run(command: &mut Command) -> Result<()> {
    let output = command
        .output()
        .with_context(|| format!("cannot run {command:?}"))?;
    ensure!(
        output.status.success(),
        "{command:?}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(())
}

/// A file system on which a power failure can be simulated.
pub struct Disk {
    image: PathBuf,
    mount: PathBuf,
    shutdown: PathBuf,
    mounted: bool,
}

impl Disk {
    /// Creates a file system image in `folder` and mounts it.
    pub fn new(folder: &Path) -> Result<Disk> {
        let mut disk = Disk {
            image: folder.join("disk.img"),
            mount: folder.join("disk"),
            shutdown: folder.join("shutdown"),
            mounted: false,
        };
        let source = folder.join("shutdown.c");
        std::fs::write(&source, SHUTDOWN)?;
        run(Command::new("cc")
            .arg("-o")
            .arg(&disk.shutdown)
            .arg(&source))?;
        std::fs::File::create(&disk.image)?.set_len(IMAGE_BYTES)?;
        run(Command::new("mkfs.ext4")
            .args(["-q", "-F"])
            .arg(&disk.image))?;
        std::fs::create_dir(&disk.mount)?;
        disk.mount()?;
        Ok(disk)
    }

    /// Returns the mount point.
    pub fn path(&self) -> &Path {
        &self.mount
    }

    fn mount(&mut self) -> Result<()> {
        let mut mount = Command::new("mount");
        run(mount.args(["-o", "loop"]).arg(&self.image).arg(&self.mount))?;
        self.mounted = true;
        Ok(())
    }

    /// Cuts the power: no more writes reach the disk. The processes in `frozen` are frozen at the
    /// same moment, and can afterwards only be killed.
    pub fn cut(&self, frozen: impl IntoIterator<Item = u32>) -> Result<()> {
        let mut shutdown = Command::new(&self.shutdown);
        shutdown.arg(&self.mount);
        shutdown.args(frozen.into_iter().map(|pid| pid.to_string()));
        run(&mut shutdown)
    }

    /// Blocks all writes and syncs, like a stalled disk, until the returned guard is dropped.
    pub fn freeze(&self) -> Result<Frozen> {
        run(Command::new("fsfreeze").arg("-f").arg(&self.mount))?;
        Ok(Frozen(self.mount.clone()))
    }

    /// Restores the power by remounting the file system. No process may have a file open on it.
    pub fn restore(&mut self) -> Result<()> {
        run(Command::new("umount").arg(&self.mount))?;
        self.mounted = false;
        self.mount()
    }
}

/// A guard that thaws a frozen file system on drop.
pub struct Frozen(PathBuf);

impl Drop for Frozen {
    fn drop(&mut self) {
        let _ = Command::new("fsfreeze").arg("-u").arg(&self.0).output();
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        if self.mounted {
            let _ = Command::new("umount").arg("-l").arg(&self.mount).output();
        }
    }
}
