//! Keeps topics whose names differ only in case apart, on a file system that ignores case.
//!
//! There the path `Orders-0` leads to the folder `orders-0`. A folder belongs to the partition
//! whose name the directory's listing spells exactly, and a replica that needs it too stays
//! offline. So that the listing is complete, every log gets its folder when it is created.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};

use ottla_storage::layout::FORMAT_STAMP;
use parking_lot::{Mutex, MutexGuard};

use super::LogDir;

/// How a log directory treats the case of names.
#[derive(Default)]
pub(super) struct CaseRules {
    is_ignored: AtomicBool,
    naming: Mutex<()>,
}

/// The spelling of each folder by its name in lower case. It is empty if the disk respects case.
#[derive(Default)]
pub(crate) struct FolderNames(Option<BTreeMap<String, String>>);

impl FolderNames {
    /// Fails if the path `folder` leads to the folder of another topic.
    pub(crate) fn check(&self, folder: &str) -> io::Result<()> {
        let owner = self
            .0
            .as_ref()
            .and_then(|names| names.get(&folder.to_ascii_lowercase()));
        match owner.filter(|owner| *owner != folder) {
            None => Ok(()),
            Some(owner) => Err(io::Error::other(format!(
                "the file system ignores case, so {folder} would use the folder of {owner}: \
                 delete one of the topics or move its replica, and restart the broker"
            ))),
        }
    }

    pub(crate) fn renamed(&mut self, from: &str, to: &str) {
        if let Some(names) = &mut self.0 {
            names.remove(&from.to_ascii_lowercase());
            names.insert(to.to_ascii_lowercase(), to.to_owned());
        }
    }
}

impl LogDir {
    /// Finds out whether the disk ignores case. Call it before any log is opened.
    pub(crate) fn probe_case(&self) -> io::Result<()> {
        let is_ignored = self.disk.exists(&FORMAT_STAMP.to_ascii_uppercase())?;
        self.case.is_ignored.store(is_ignored, Ordering::Release);
        Ok(())
    }

    pub fn ignores_case(&self) -> bool {
        self.case.is_ignored.load(Ordering::Acquire)
    }

    /// Returns the lock to hold from the check of a name until a folder has that name.
    pub(crate) fn lock_folder_names(&self) -> Option<MutexGuard<'_, ()>> {
        self.ignores_case().then(|| self.case.naming.lock())
    }

    /// Lists the directory if its disk ignores case.
    pub(crate) fn folder_names(&self) -> io::Result<FolderNames> {
        if !self.ignores_case() {
            return Ok(FolderNames(None));
        }
        let entries = self.disk.list("")?.into_iter();
        let names = entries.map(|entry| (entry.name.to_ascii_lowercase(), entry.name));
        Ok(FolderNames(Some(names.collect())))
    }

    /// Like [`FolderNames::check`], but lists the directory only if the path exists.
    pub(crate) fn check_folder_name(&self, folder: &str) -> io::Result<()> {
        if self.ignores_case() && self.disk.exists(folder)? {
            self.folder_names()?.check(folder)?;
        }
        Ok(())
    }
}
