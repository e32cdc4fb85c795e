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
use parking_lot::Mutex;

use crate::backend::Answer;
use crate::pending::Completion;
use crate::{Operation, PARTIAL_FOLDER, Request, Response};

const ABANDONED_AFTER: Duration = Duration::from_secs(3600);
/// How often a write creates its folders again, which a deletion removes while they are empty.
const FOLDER_RETRIES: usize = 8;
/// For the deadline of a listing, each name counts as a transfer of this size.
const NAME_BYTES: u64 = 256;

/// The mode of new folders, before the umask is applied. Files are not executable.
#[derive(Clone, Copy)]
pub(super) enum Access {
    Owner = 0o700,
    Umask = 0o777,
}

/// What a write does if its file exists.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Existing {
    Replace,
    Keep,
}

pub(super) struct Directory {
    root: PathBuf,
    access: Access,
    /// The lock keeps a thread from relying on a folder that another thread has created but not yet
    /// synced.
    making_folder: Mutex<()>,
}

impl Directory {
    pub(super) fn new(root: &str, access: Access) -> Directory {
        Directory {
            root: root.into(),
            access,
            making_folder: Mutex::new(()),
        }
    }

    pub(super) fn execute(
        &self,
        request: &Request,
        buffers: &BufferPool,
        caller: &Completion<Answer>,
    ) -> io::Result<Response> {
        let path = &request.path;
        match &request.operation {
            Operation::Get(range) => self.get(path, range, buffers, caller).map(Response::Object),
            Operation::Put(chunks) => self.put(path, chunks, Existing::Replace, caller),
            Operation::Create(chunks) => self.put(path, chunks, Existing::Keep, caller),
            Operation::Delete => self.delete(path).map(|()| Response::Done),
            Operation::List { .. } => self.list(path, caller).map(Response::Names),
            Operation::Prepare => self.prepare(caller).map(|()| Response::Done),
        }
    }

    fn prepare(&self, caller: &Completion<Answer>) -> io::Result<()> {
        let root = std::path::absolute(&self.root)?;
        let missing = Vec::from_iter(root.ancestors().take_while(|folder| !folder.exists()));
        for folder in missing.into_iter().rev() {
            self.make_folder(folder)?;
        }
        for name in self.list(PARTIAL_FOLDER, caller)? {
            let file = root.join(PARTIAL_FOLDER).join(name);
            let written = file.metadata().and_then(|about| about.modified());
            if written.is_ok_and(|at| at.elapsed().is_ok_and(|age| age > ABANDONED_AFTER)) {
                if_found(fs::remove_file(file))?;
            }
        }
        Ok(())
    }

    fn get(
        &self,
        path: &str,
        range: &Range<u64>,
        buffers: &BufferPool,
        caller: &Completion<Answer>,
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
        caller.will_transfer(size_bytes);
        let mut bytes = buffers.take(size_bytes as usize);
        file.seek(SeekFrom::Start(range.start))?;
        file.take(range.end - range.start).read_to_end(&mut bytes)?;
        Ok(Some(buffers.freeze(bytes)))
    }

    fn put(
        &self,
        path: &str,
        chunks: &[Bytes],
        existing: Existing,
        caller: &Completion<Answer>,
    ) -> io::Result<Response> {
        let partial = self.root.join(PARTIAL_FOLDER);
        self.make_folder(&partial)?;
        let mode = Permissions::from_mode(self.access as u32 & 0o666);
        let mut file = tempfile::Builder::new()
            .permissions(mode)
            .tempfile_in(partial)?;
        for chunk in chunks {
            caller.will_transfer(chunk.len() as u64);
            file.as_file_mut().write_all(chunk)?;
        }
        file.as_file().sync_all()?;
        // A caller that has given up may have written a newer file of this name since then.
        let existing = match caller.is_abandoned() {
            true => Existing::Keep,
            false => existing,
        };
        let mut file = file.into_temp_path();
        let place = || self.place(&file, path, existing);
        let mut attempts = (0..FOLDER_RETRIES).map(|_| if_found(place()));
        let folder = match attempts.find_map(Result::transpose).unwrap_or_else(place) {
            Err(error)
                if existing == Existing::Keep && error.kind() == ErrorKind::AlreadyExists =>
            {
                return Ok(Response::Exists);
            }
            folder => folder?,
        };
        file.disable_cleanup(existing == Existing::Replace);
        folder.sync_all().map(|()| Response::Done)
    }

    /// Gives a file the name `path`, and returns its new folder.
    fn place(&self, file: &Path, path: &str, existing: Existing) -> io::Result<File> {
        let mut folder = self.root.clone();
        for name in Path::new(path).parent().into_iter().flatten() {
            folder.push(name);
            self.make_folder(&folder)?;
        }
        match existing {
            Existing::Replace => fs::rename(file, self.root.join(path))?,
            Existing::Keep => fs::hard_link(file, self.root.join(path))?,
        }
        File::open(folder)
    }

    /// Also removes the folders that become empty, because a bucket lists no empty folder either.
    fn delete(&self, path: &str) -> io::Result<()> {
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

    fn list(&self, folder: &str, caller: &Completion<Answer>) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in if_found(fs::read_dir(self.root.join(folder)))?
            .into_iter()
            .flatten()
        {
            names.push(entry?.file_name().to_string_lossy().into_owned());
            caller.will_transfer(NAME_BYTES);
        }
        names.retain(|name| name != PARTIAL_FOLDER && name != "lost+found");
        Ok(names)
    }

    fn make_folder(&self, folder: &Path) -> io::Result<()> {
        let _alone = self.making_folder.lock();
        match DirBuilder::new().mode(self.access as u32).create(folder) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
            made => made.and_then(|()| File::open(folder.join(".."))?.sync_all()),
        }
    }
}

fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

/// A test holds the lock on folders, so that every write hangs as it does on a hung mount.
#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tempfile::TempDir;

    use super::*;
    use crate::pending::Pending;
    use crate::real::{Medium, backend};
    use crate::{Store, StoreErrorKind, Threads};

    const LONG: Duration = Duration::from_secs(600);

    fn open(timeout: Duration) -> (Store, Arc<Directory>, TempDir) {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path().to_str().unwrap();
        let directory = Arc::new(Directory::new(root, Access::Owner));
        let backend = backend(Medium::Directory(Arc::clone(&directory)));
        (Store::new(root, backend, timeout), directory, folder)
    }

    #[test]
    fn a_write_to_a_directory_that_hangs_times_out() {
        let (store, directory, _folder) = open(Duration::from_millis(10));
        let _hung = directory.making_folder.lock();
        let error = store.put("a", vec!["x".into()]).unwrap_err();
        assert_eq!(error.kind, StoreErrorKind::TimedOut);
        assert_eq!(error.what, format!("cannot write {}/a", store.url()));
    }

    #[test]
    fn writes_that_hang_delay_neither_reads_nor_another_store() {
        let (store, directory, _folder) = open(LONG);
        let (other, _, _other_folder) = open(LONG);
        let threads = Threads {
            reads: 1,
            writes: 1,
        };
        let store = store.session("test", threads);
        store.put("f/a", vec!["x".into()]).unwrap();
        let hung = directory.making_folder.lock();
        let writes = ["f/b", "f/c"].map(|path| store.start_put(path, Vec::new()));
        other.put("f/a", vec!["y".into()]).unwrap();
        assert_eq!(store.get("f/a", 1).unwrap().unwrap(), "x");
        assert_eq!(store.get("f/a", 1 << 30).unwrap().unwrap(), "x");
        assert_eq!(store.list("f", None).unwrap(), ["a"]);
        drop(hung);
        for write in writes {
            write.wait().unwrap();
        }
        assert_eq!(store.list("f", None).unwrap(), ["a", "b", "c"]);
    }

    #[test]
    fn a_write_that_its_caller_has_given_up_does_not_replace_a_newer_file() {
        let (store, directory, _folder) = open(LONG);
        let abandoned = Pending::<Answer>::default().completion();
        store.put("a", vec!["new".into()]).unwrap();
        let late = directory.put("a", &["old".into()], Existing::Replace, &abandoned);
        assert!(matches!(late, Ok(Response::Exists)));
        assert_eq!(store.get("a", 9).unwrap().unwrap(), "new");
        assert!(store.list(PARTIAL_FOLDER, None).unwrap().is_empty());
    }
}
