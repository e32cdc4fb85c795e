//! The disk implementation on a real file system, using rustix calls relative to the root's
//! descriptor.
//!
//! A registry of the files in use ensures that one path maps to one [`RealFile`] however often it
//! is opened, and that open files follow a renamed directory. Descriptors of idle files are closed
//! when the [`Budget`] requires it, or after a while if very many are open, and are reopened at the
//! next use.
//!
//! The root directory may be moved while it is open. No other process may write below it.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::os::fd::{AsFd as _, OwnedFd};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Weak};

use ottla_os::FileSystem;
use rustix::fs::{AtFlags, CWD, Dev, Dir, FileType, Mode, OFlags, Timespec, Timestamps};
use rustix::io::Errno;

use super::budget::Budget;
use super::{
    DirEntry, Disk, DiskFile, NoMemoryToOpen, UnsyncedPermit, check_path, is_out_of_descriptors,
};
use crate::scheduler::Scheduler;
use crate::sync::Mutex;

mod file;
mod idle;
mod syncfs;

use file::{OpenFile, RealFile};
use idle::Sweeps;
use syncfs::Syncfs;

/// The number of idle files to close when the process runs out of descriptors.
const EMERGENCY_CLOSE_COUNT: usize = 16;

/// `syncfs` also waits for other programs' writes, so this many folders are synced one by one.
const FOLDERS_SINGLY_MAX: usize = 16;

/// One log directory of a file system.
pub struct RealDisk {
    shared: Arc<Shared>,
}

struct Shared {
    root: OwnedFd,
    /// The number of the root's device.
    device: Dev,
    honours_syncfs: bool,
    /// Whether the file system has no disk, so that no sync has anything to write.
    is_in_memory: bool,
    /// Every `syncfs` of `root` goes through it, because each call consumes an error.
    syncfs: Syncfs,
    /// Without `syncfs`, this descriptor is given up to sync a directory when no other is left.
    spare: Mutex<Option<OwnedFd>>,
    budget: Arc<Budget>,
    /// The files by their current path. The lock is held across every change of names, so that a
    /// file is always reopened under the right path.
    registry: Mutex<BTreeMap<String, Weak<RealFile>>>,
    sweeps: parking_lot::Mutex<Sweeps>,
    /// See [`Disk::open_files_exceeded`].
    exceeded: AtomicU64,
    scheduler: Scheduler,
}

impl RealDisk {
    /// Opens a log directory, creating it (and its parents) if it is missing.
    pub fn open(root: &Path, budget: &Arc<Budget>) -> io::Result<RealDisk> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let open = || rustix::fs::openat(CWD, root, flags, Mode::empty());
        let descriptor = match open() {
            Err(Errno::NOENT) => {
                std::fs::create_dir_all(root)?;
                open()?
            }
            other => other?,
        };
        let FileSystem {
            honours_syncfs,
            is_in_memory,
        } = ottla_os::file_system(descriptor.as_fd());
        let spare = (!honours_syncfs).then(|| descriptor.try_clone());
        let shared = Shared {
            device: rustix::fs::fstat(&descriptor)?.st_dev,
            root: descriptor,
            honours_syncfs,
            is_in_memory,
            syncfs: Syncfs::new(honours_syncfs),
            spare: Mutex::new(spare.transpose()?),
            budget: Arc::clone(budget),
            registry: Mutex::default(),
            sweeps: parking_lot::Mutex::default(),
            exceeded: AtomicU64::new(0),
            scheduler: Scheduler::default(),
        };
        Ok(RealDisk {
            shared: Arc::new(shared),
        })
    }

    fn subtree(registry: &BTreeMap<String, Weak<RealFile>>, dir: &str) -> Vec<String> {
        // '0' is the character after '/': the range holds exactly the names below `dir`.
        let from = format!("{dir}/");
        let to = format!("{dir}0");
        registry
            .range(from..to)
            .map(|(path, _)| path.clone())
            .collect()
    }
}

impl Shared {
    fn at<'a>(&self, path: &'a str) -> &'a str {
        if path.is_empty() { "." } else { path }
    }

    fn open_file(&self, path: &str, flags: OFlags) -> io::Result<OwnedFd> {
        let flags = flags | OFlags::CLOEXEC;
        let mode = Mode::RUSR | Mode::WUSR | Mode::RGRP | Mode::ROTH;
        rustix::fs::openat(&self.root, path, flags, mode).map_err(error_of_open)
    }

    fn open_dir(&self, path: &str) -> io::Result<OwnedFd> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let opened = rustix::fs::openat(&self.root, self.at(path), flags, Mode::empty());
        opened.map_err(error_of_open)
    }

    /// Runs `open`, closing idle files and retrying if the process is out of descriptors. The
    /// caller must hold no lock: `open` takes the locks it needs, and may be called twice.
    fn with_eviction_retry<T>(&self, open: impl Fn() -> io::Result<T>) -> io::Result<T> {
        let opened = open();
        let scarce = opened.as_ref().err().is_some_and(is_out_of_descriptors);
        if scarce && self.budget.files.make_room(EMERGENCY_CLOSE_COUNT) > 0 {
            open()
        } else {
            opened
        }
    }

    /// Whether no folder in the root is a mount point, or a link to another file system.
    fn is_one_file_system(&self) -> io::Result<bool> {
        for entry in Dir::new(self.open_dir("")?)? {
            let entry = entry?;
            let stat = rustix::fs::statat(&self.root, entry.file_name(), AtFlags::empty());
            if entry.file_name() != c".." && stat.is_ok_and(|stat| stat.st_dev != self.device) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Syncs a directory. If no descriptor is available, syncs the whole file system through the
    /// root's descriptor instead, or uses the spare descriptor.
    fn sync_dir(&self, path: &str) -> io::Result<()> {
        match self.open_dir(path) {
            Ok(dir) => ottla_os::sync_folder(dir.as_fd()),
            Err(error) if is_out_of_descriptors(&error) && !self.honours_syncfs => {
                let mut spare = self.spare.lock();
                drop(spare.take());
                let dir = self.open_dir(path);
                let synced = dir.and_then(|dir| ottla_os::sync_folder(dir.as_fd()));
                *spare = self.root.try_clone().ok();
                synced
            }
            Err(error) if is_out_of_descriptors(&error) => {
                // A missing directory must be an error on this path too.
                rustix::fs::statat(&self.root, self.at(path), AtFlags::empty())?;
                self.syncfs.run(&self.root)
            }
            Err(error) => Err(error),
        }
    }
}

fn error_of_open(error: Errno) -> io::Error {
    match error {
        Errno::NOMEM => io::Error::new(ErrorKind::OutOfMemory, NoMemoryToOpen),
        error => error.into(),
    }
}

impl Disk for RealDisk {
    fn create(&self, path: &str) -> io::Result<Arc<dyn DiskFile>> {
        check_path(path)?;
        self.shared.with_eviction_retry(|| {
            let file = RealFile::new(&self.shared, path);
            let permit = file.permit();
            let mut registry = self.shared.registry.lock();
            let flags = OFlags::RDWR | OFlags::CREATE | OFlags::EXCL;
            let descriptor = self.shared.open_file(path, flags)?;
            file.set_open(OpenFile::new(descriptor, true, permit));
            file.set_synced();
            registry.insert(path.to_owned(), Arc::downgrade(&file));
            Ok(file as Arc<dyn DiskFile>)
        })
    }

    fn open(&self, path: &str) -> io::Result<Arc<dyn DiskFile>> {
        check_path(path)?;
        let known = |registry: &BTreeMap<String, Weak<RealFile>>| {
            registry.get(path).and_then(Weak::upgrade)
        };
        if let Some(file) = known(&self.shared.registry.lock()) {
            return Ok(file);
        }
        self.shared.with_eviction_retry(|| {
            let file = RealFile::new(&self.shared, path);
            let permit = file.permit();
            let mut registry = self.shared.registry.lock();
            if let Some(file) = known(&registry) {
                return Ok(file as Arc<dyn DiskFile>);
            }
            file.set_open(OpenFile::open(&self.shared, path, permit)?);
            registry.insert(path.to_owned(), Arc::downgrade(&file));
            Ok(file as Arc<dyn DiskFile>)
        })
    }

    fn exists(&self, path: &str) -> io::Result<bool> {
        check_path(path)?;
        let at = self.shared.at(path);
        match rustix::fs::statat(&self.shared.root, at, AtFlags::empty()) {
            Ok(_) => Ok(true),
            Err(Errno::NOENT) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    fn create_dir(&self, path: &str) -> io::Result<()> {
        check_path(path)?;
        if path.is_empty() {
            return Ok(());
        }
        let mode = Mode::RWXU | Mode::RGRP | Mode::XGRP | Mode::ROTH | Mode::XOTH;
        match rustix::fs::mkdirat(&self.shared.root, path, mode) {
            Ok(()) => Ok(()),
            Err(Errno::EXIST) => {
                let stat = rustix::fs::statat(&self.shared.root, path, AtFlags::empty())?;
                match FileType::from_raw_mode(stat.st_mode) {
                    FileType::Directory => Ok(()),
                    _ => Err(Errno::NOTDIR.into()),
                }
            }
            Err(error) => Err(error.into()),
        }
    }

    fn list(&self, dir: &str) -> io::Result<Vec<DirEntry>> {
        check_path(dir)?;
        let descriptor = self
            .shared
            .with_eviction_retry(|| self.shared.open_dir(dir))?;
        let mut names = Dir::new(descriptor)?;
        let mut entries = Vec::new();
        while let Some(entry) = names.read() {
            let entry = entry?;
            // Ottla writes only UTF-8 names, so skip any other.
            let Ok(name) = entry.file_name().to_str() else {
                continue;
            };
            if name == "." || name == ".." {
                continue;
            }
            let stat = match rustix::fs::statat(names.fd()?, name, AtFlags::empty()) {
                Ok(stat) => stat,
                Err(Errno::NOENT) => continue, // removed meanwhile, or a dangling link
                Err(error) => return Err(error.into()),
            };
            let is_dir = FileType::from_raw_mode(stat.st_mode) == FileType::Directory;
            let len_bytes = if is_dir {
                0
            } else {
                u64::try_from(stat.st_size).unwrap_or(0)
            };
            entries.push(DirEntry {
                name: name.to_owned(),
                is_dir,
                len_bytes,
            });
        }
        entries.sort();
        Ok(entries)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        check_path(from)?;
        check_path(to)?;
        // Declared first so that it outlives the lock: dropping a file's last handle locks the
        // registry.
        let mut handles = Vec::new();
        let mut registry = self.shared.registry.lock();
        rustix::fs::renameat(&self.shared.root, from, &self.shared.root, to)?;
        if from == to {
            return Ok(());
        }
        if let Some(replaced) = registry.remove(to).and_then(|file| file.upgrade()) {
            replaced.set_removed();
        }
        let mut moved = RealDisk::subtree(&registry, from);
        moved.push(from.to_owned());
        for path in moved {
            if let Some(file) = registry.remove(&path) {
                let path = format!("{to}{}", &path[from.len()..]);
                if let Some(file) = file.upgrade() {
                    file.set_path(&path);
                    handles.push(file);
                }
                registry.insert(path, file);
            }
        }
        Ok(())
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        check_path(path)?;
        let mut registry = self.shared.registry.lock();
        rustix::fs::unlinkat(&self.shared.root, path, AtFlags::empty())?;
        if let Some(file) = registry.remove(path).and_then(|file| file.upgrade()) {
            file.set_removed();
        }
        Ok(())
    }

    fn remove_dir_all(&self, path: &str) -> io::Result<()> {
        check_path(path)?;
        if path.is_empty() {
            return Err(ErrorKind::InvalidInput.into());
        }
        super::remove_entries(self, path)?;
        rustix::fs::unlinkat(&self.shared.root, path, AtFlags::REMOVEDIR)?;
        Ok(())
    }

    fn sync_dir(&self, path: &str) -> io::Result<()> {
        check_path(path)?;
        self.shared.sync_dir(path)
    }

    /// One call for the whole file system, however many files there are.
    fn sync_all(&self) -> io::Result<()> {
        if !(self.shared.honours_syncfs && self.shared.is_one_file_system()?) {
            return Err(ErrorKind::Unsupported.into());
        }
        self.shared.syncfs.run(&self.shared.root)
    }

    fn sync_folders(&self, folders: &[&str]) -> io::Result<()> {
        if !self.shared.honours_syncfs || folders.len() <= FOLDERS_SINGLY_MAX {
            return Err(ErrorKind::Unsupported.into());
        }
        let root = &self.shared.root;
        let device = rustix::fs::fstat(root)?.st_dev;
        for folder in folders {
            check_path(folder)?;
            match rustix::fs::statat(root, *folder, AtFlags::empty()) {
                // The folder is a mount point, or a link to another file system.
                Ok(stat) if stat.st_dev != device => return Err(ErrorKind::Unsupported.into()),
                Ok(_) | Err(Errno::NOENT) => {}
                Err(error) => return Err(error.into()),
            }
        }
        self.shared.syncfs.run(root)
    }

    fn modified_ms(&self, path: &str) -> io::Result<Option<i64>> {
        check_path(path)?;
        let stat = rustix::fs::statat(&self.shared.root, self.shared.at(path), AtFlags::empty())?;
        let nanoseconds = stat.st_mtime_nsec as i64;
        Ok(Some(stat.st_mtime * 1_000 + nanoseconds / 1_000_000))
    }

    fn set_modified_ms(&self, path: &str, modified_ms: i64) -> io::Result<()> {
        check_path(path)?;
        let time = Timespec {
            tv_sec: modified_ms.div_euclid(1_000),
            tv_nsec: modified_ms.rem_euclid(1_000) * 1_000_000,
        };
        let times = Timestamps {
            last_access: time,
            last_modification: time,
        };
        let root = &self.shared.root;
        Ok(rustix::fs::utimensat(root, path, &times, AtFlags::empty())?)
    }

    fn close_idle(&self) {
        self.shared.close_idle();
    }

    /// There is no limit where unsynced files can be closed. That begins only when the permits run
    /// out, because a later sync of such a file has to wait for the whole file system.
    fn permit_unsynced(&self) -> Option<UnsyncedPermit> {
        let permit = self.shared.budget.unsynced.take();
        if permit.is_none() && !self.shared.syncfs.rely_on() {
            self.shared.exceeded.fetch_add(1, Relaxed);
            return None;
        }
        Some(Arc::new(permit))
    }

    fn open_files_exceeded(&self) -> u64 {
        self.shared.exceeded.load(Relaxed)
    }

    fn free_bytes(&self) -> io::Result<u64> {
        let stat = rustix::fs::fstatvfs(&self.shared.root)?;
        Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
    }

    fn total_bytes(&self) -> io::Result<u64> {
        let stat = rustix::fs::fstatvfs(&self.shared.root)?;
        Ok(stat.f_blocks.saturating_mul(stat.f_frsize))
    }

    fn scheduler(&self) -> &Scheduler {
        &self.shared.scheduler
    }
}
