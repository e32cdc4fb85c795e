//! Lists the entries of one file in a log directory for inspection, whatever state it is in.
//!
//! Nothing is rejected here. Entries are reported as they are. Unreadable bytes are reported as
//! damage with their position, and reading continues after them.

use std::io;

use bytes::Bytes;
use ottla_protocol::batch::{BatchHeader, RecordBatch};
use ottla_protocol::record::{Record, RecordError, RecordLimits, Records};
use ottla_protocol::types::Offset;
use ottla_protocol::wire::Reader;

use crate::disk::{Disk, DiskFile, read_exact_at};
use crate::log::AbortedTransaction;
use crate::log::error::Fault;
pub use crate::log::history::{RECENT_TIMES_FILES, RecentEntry};
use crate::log::index::{aborted_entry, be_i64, be_u32};
use crate::log::producers::{Producers, snapshot};
use crate::log::scan::{Scan, ScanError, WALK_BYTES};

/// One item in a segment file.
#[derive(Clone, Debug)]
pub enum Item {
    Batch {
        position: u64,
        header: BatchHeader,
        crc_is_valid: bool,
    },
    /// A range of bytes that is not a batch.
    Damage {
        position: u64,
        until: u64,
        fault: Fault,
    },
    /// Zeros up to the end of the file. They were written ahead of the data and are not damage.
    Zeros { position: u64, until: u64 },
}

/// Calls `visit` for each item in a segment, until it returns false.
pub fn segment(
    file: &dyn DiskFile,
    base: Offset,
    visit: &mut dyn FnMut(&Item) -> bool,
) -> io::Result<()> {
    let size = file.len_bytes()?;
    let mut buffer = vec![0; WALK_BYTES];
    let mut scan = Scan::new(file, 0, size, base, &mut buffer);
    loop {
        let item = match scan.next() {
            Ok(None) => return Ok(()),
            Ok(Some(found)) => Item::Batch {
                position: found.position,
                header: found.header,
                crc_is_valid: scan.crc_is_valid(&found)?,
            },
            Err(ScanError::Io(error)) => return Err(error),
            Err(ScanError::Bad { position, .. }) if scan.is_zero_from(position)? => {
                visit(&Item::Zeros {
                    position,
                    until: size,
                });
                return Ok(());
            }
            Err(ScanError::Bad { position, fault }) => {
                let found = scan.find_valid(position + 1)?;
                let until = found.map_or(size, |found| found.position);
                scan.position = until;
                Item::Damage {
                    position,
                    until,
                    fault,
                }
            }
        };
        if !visit(&item) {
            return Ok(());
        }
    }
}

/// Reads and decodes the records of the batch at a position. The walk has reported whether its CRC
/// matches; a dump also shows what is left of a damaged batch.
pub fn records(
    file: &dyn DiskFile,
    position: u64,
    header: &BatchHeader,
) -> io::Result<Result<Vec<Record>, RecordError>> {
    let end = position + header.size_bytes() as u64;
    let bytes: Bytes = read_exact_at(file, position..end)?;
    Ok(open_records(&bytes))
}

fn open_records(bytes: &[u8]) -> Result<Vec<Record>, RecordError> {
    let batch = RecordBatch::with_new_crc(bytes.into())?;
    let mut records = Records::of(batch.checked(), RecordLimits::default())?;
    let mut all = Vec::new();
    while let Some(record) = records.next_ref() {
        all.push(record?.to_owned());
    }
    Ok(all)
}

/// Returns the relative offset and position of each entry in an offset index.
pub fn offset_index(bytes: &[u8]) -> Vec<(u32, u32)> {
    let (entries, _) = bytes.as_chunks::<8>();
    entries
        .iter()
        .map(|entry| (be_u32(entry, 0), be_u32(entry, 4)))
        .collect()
}

/// Returns the timestamp and relative offset of each entry in a time index.
pub fn time_index(bytes: &[u8]) -> Vec<(i64, u32)> {
    let (entries, _) = bytes.as_chunks::<12>();
    entries
        .iter()
        .map(|entry| (be_i64(entry, 0), be_u32(entry, 8)))
        .collect()
}

pub fn transaction_index(bytes: &[u8]) -> Vec<AbortedTransaction> {
    let (entries, _) = bytes.as_chunks::<34>();
    entries.iter().map(aborted_entry).collect()
}

/// The producers in a snapshot of `offset`; `None` when it is damaged.
pub fn producer_snapshot(bytes: &[u8], offset: Offset) -> Option<Producers> {
    snapshot::decode(bytes, offset)
}

/// Calls `visit` with the position of each entry in a file of recent append times. Like a startup,
/// it ends at the first invalid entry, and returns its position unless only zeros are left.
pub fn recent_times(bytes: &[u8], visit: &mut dyn FnMut(usize, &RecentEntry)) -> Option<usize> {
    let mut reader = Reader::new(bytes);
    let mut position = 0;
    while let Some(entry) = RecentEntry::read(&mut reader) {
        visit(position, &entry);
        position = reader.position();
    }
    let is_damaged = bytes[position..].iter().any(|byte| *byte != 0);
    is_damaged.then_some(position)
}

/// Returns every file under a directory, ordered by name. Descends only one level from the root,
/// into partition folders.
pub fn files(disk: &dyn Disk, dir: &str) -> io::Result<Vec<String>> {
    let join = |name: &str| match dir {
        "" => name.to_owned(),
        dir => format!("{dir}/{name}"),
    };
    let mut found = Vec::new();
    for entry in disk.list(dir)? {
        match entry.is_dir {
            false => found.push(join(&entry.name)),
            true if dir.is_empty() => found.extend(files(disk, &entry.name)?),
            true => {}
        }
    }
    Ok(found)
}
