//! Reads one segment or journal file in search of a key.

use std::io;

use ottla_protocol::batch::{BatchHeader, RecordBatchView};
use ottla_protocol::record::RecordLimits;
use ottla_state::key_search::{Finding, Search};
use ottla_storage::disk::Disk;
use ottla_storage::journal::{self, Record};

use super::files::{File, Kind, Owners};

const READ_BYTES: usize = 1 << 20;
/// A larger length in a header is taken for damage.
const BATCH_BYTES_MAX: usize = 128 << 20;

pub(super) struct Reader<'a> {
    pub(super) search: &'a Search,
    pub(super) owners: Owners<'a>,
    pub(super) limits: RecordLimits,
    pub(super) is_wanted: &'a dyn Fn() -> bool,
}

impl Reader<'_> {
    pub(super) fn file(&self, disk: &dyn Disk, file: &File) -> io::Result<Finding> {
        let mut finding = Finding::default();
        if file.kind == Kind::OldJournal {
            if self.journal(disk, &file.path, &mut finding)? {
                finding.add_doubt(format_args!("parts of {} cannot be read", file.path));
            }
            return Ok(finding);
        }
        // A pinned file stays the same when compaction gives its name to another one.
        let opened = disk.open(&file.path)?.pin()?;
        let len_bytes = opened.len_bytes()?;
        let mut buffer = vec![0; READ_BYTES];
        let mut position = 0;
        while position < len_bytes {
            self.check_is_wanted()?;
            let read = opened.read_at(position, &mut buffer)?;
            let mut whole = 0;
            while let Ok(batch) = RecordBatchView::parse(&buffer[whole..read]) {
                whole += batch.size_bytes();
            }
            let first_bytes = BatchHeader::parse(&buffer[..read]).map_or(0, |it| it.size_bytes());
            if read == 0 {
                break;
            } else if read == buffer.len() && (read + 1..=BATCH_BYTES_MAX).contains(&first_bytes) {
                buffer.resize(first_bytes, 0);
                continue;
            }
            let taken = if whole == 0 { read } else { whole };
            finding.read(self.search, &buffer[..taken], self.limits);
            position += taken as u64;
        }
        Ok(finding)
    }

    /// Returns whether the file also has bytes that cannot be read.
    pub(super) fn journal(
        &self,
        disk: &dyn Disk,
        path: &str,
        finding: &mut Finding,
    ) -> io::Result<bool> {
        journal::remains(disk, path, &mut |record| {
            if let Record::Append { place, batches } = record
                && self.owners.kind_of(place.folder).is_some()
            {
                self.check_is_wanted()?;
                finding.read(self.search, batches, self.limits);
            }
            Ok(())
        })
    }

    fn check_is_wanted(&self) -> io::Result<()> {
        match (self.is_wanted)() {
            true => Ok(()),
            false => Err(io::Error::other("the broker cancelled the query")),
        }
    }
}
