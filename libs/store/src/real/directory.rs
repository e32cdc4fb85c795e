//! Stores objects as files. By default only their owner can read them.
//!
//! object_store's local file system is not used: it takes file modes from the umask, and after a
//! mount is lost it would recreate the root directory on the underlying disk.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;

use ottla_storage::archive::BufferPool;

/// The folder that holds files until they are complete and synced.
const PARTIAL: &str = ".partial";
const ABANDONED_AFTER: Duration = Duration::from_secs(3600);
/// How often a write creates its folders again, which a deletion removes while they are empty.
const FOLDER_RETRIES: usize = 8;

/// The mode of new folders, before the umask is applied. Files are not executable.
#[derive(Clone, Copy)]
pub(super) enum Access {
    Owner = 0o700,
    Umask = 0o777,
}

/// What a write does if its file exists.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Existing {
    Replace,
    Keep,
}

pub(super) struct Directory {
    root: PathBuf,
}

impl Directory {
    pub(super) fn new(root: &str) -> Directory {
        Directory { root: root.into() }
    }

    pub(super) fn prepare(&self, access: Access) -> io::Result<()> {
        let root = std::path::absolute(&self.root)?;
        let missing = Vec::from_iter(root.ancestors().take_while(|folder| !folder.exists()));
        for folder in missing.into_iter().rev() {
            make_folder(folder, access)?;
        }
        for name in self.list(PARTIAL)? {
            let file = root.join(PARTIAL).join(name);
            let written = file.metadata().and_then(|about| about.modified());
            if written.is_ok_and(|at| at.elapsed().is_ok_and(|age| age > ABANDONED_AFTER)) {
                if_found(fs::remove_file(file))?;
            }
        }
        Ok(())
    }

    pub(super) fn get(
        &self,
        path: &str,
        range: &Range<u64>,
        buffers: &BufferPool,
    ) -> io::Result<Option<Bytes>> {
        let path = self.root.join(path);
        // Accept only regular files: opening a named pipe would block forever.
        let Some(about) = if_found(path.metadata())?.filter(|about| about.is_file()) else {
            return Ok(None);
        };
        let Some(mut file) = if_found(File::open(path))? else {
            return Ok(None);
        };
        let size_bytes = about.len().min(range.end).saturating_sub(range.start);
        let mut bytes = buffers.take(size_bytes as usize);
        file.seek(SeekFrom::Start(range.start))?;
        file.take(range.end - range.start).read_to_end(&mut bytes)?;
        Ok(Some(buffers.freeze(bytes)))
    }

    /// Returns false if the file exists and is kept.
    pub(super) fn put(
        &self,
        path: &str,
        chunks: &[Bytes],
        existing: Existing,
        access: Access,
    ) -> io::Result<bool> {
        let partial = self.root.join(PARTIAL);
        make_folder(&partial, access)?;
        let mode = Permissions::from_mode(access as u32 & 0o666);
        let mut file = tempfile::Builder::new()
            .permissions(mode)
            .tempfile_in(partial)?;
        for chunk in chunks {
            file.as_file_mut().write_all(chunk)?;
        }
        file.as_file().sync_all()?;
        let mut file = file.into_temp_path();
        let place = || self.place(&file, path, existing, access);
        let mut attempts = (0..FOLDER_RETRIES).map(|_| if_found(place()));
        let folder = match attempts.find_map(Result::transpose).unwrap_or_else(place) {
            Err(error)
                if existing == Existing::Keep && error.kind() == ErrorKind::AlreadyExists =>
            {
                return Ok(false);
            }
            folder => folder?,
        };
        file.disable_cleanup(existing == Existing::Replace);
        folder.sync_all().map(|()| true)
    }

    /// Gives a file the name `path`, and returns its new folder.
    fn place(
        &self,
        file: &Path,
        path: &str,
        existing: Existing,
        access: Access,
    ) -> io::Result<File> {
        let mut folder = self.root.clone();
        for name in Path::new(path).parent().into_iter().flatten() {
            folder.push(name);
            make_folder(&folder, access)?;
        }
        match existing {
            Existing::Replace => fs::rename(file, self.root.join(path))?,
            Existing::Keep => fs::hard_link(file, self.root.join(path))?,
        }
        File::open(folder)
    }

    /// Also removes the folders that become empty, because a bucket lists no empty folder either.
    pub(super) fn delete(&self, path: &str) -> io::Result<()> {
        if_found(fs::remove_file(self.root.join(path)))?;
        // A folder at the top stays: it may be a mount point or a link.
        let folders = Path::new(path).ancestors().skip(1);
        for folder in folders.take_while(|folder| folder.components().count() > 1) {
            if fs::remove_dir(self.root.join(folder)).is_err() {
                break;
            }
        }
        Ok(())
    }

    pub(super) fn list(&self, folder: &str) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in if_found(fs::read_dir(self.root.join(folder)))?
            .into_iter()
            .flatten()
        {
            names.push(entry?.file_name().to_string_lossy().into_owned());
        }
        names.retain(|name| name != PARTIAL && name != "lost+found");
        Ok(names)
    }
}

fn make_folder(folder: &Path, access: Access) -> io::Result<()> {
    // The lock keeps a thread from relying on a folder that another thread has created but not yet
    // synced.
    static MAKING: parking_lot::Mutex<()> = parking_lot::Mutex::new(());
    let _alone = MAKING.lock();
    match DirBuilder::new().mode(access as u32).create(folder) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
        made => made.and_then(|()| File::open(folder.join(".."))?.sync_all()),
    }
}

fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}
