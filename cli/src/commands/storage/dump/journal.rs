//! Dumps a write-ahead journal file for `ottla storage dump`, with one line per batch and per
//! release.

use std::io;
use std::path::Path;

use ottla_protocol::batch::{BatchHeader, RecordBatchView};
use ottla_storage::disk::Disk;
use ottla_storage::journal::{self, ALL_SEGMENTS, FILES, Record, SALVAGED_SUFFIX};
use ottla_storage::layout::SegmentFile;
use serde_json::{Value, json};

use super::super::directory::disk_fault;
use super::{DumpArgs, Printer};
use crate::fault::Outcome;
use crate::output::{cells, notice};

const ENTRY: &[&str] = &[
    "position",
    "entry",
    "partition",
    "segment",
    "segment_position",
    "base_offset",
    "last_offset",
    "records",
    "size_bytes",
];
const RECORD: &[&str] = &[
    "partition",
    "offset",
    "timestamp",
    "control",
    "key",
    "value",
    "headers",
];

pub(super) fn is_journal(name: &str) -> bool {
    FILES.contains(&name.strip_suffix(SALVAGED_SUFFIX).unwrap_or(name))
}

/// Prints a hint if `folder` is a partition directory next to a journal, because its segments are
/// dumped without replaying the journal.
pub(super) fn hint_at(folder: &Path) {
    let journal = folder.join("..").join(FILES[0]);
    if journal.exists() {
        notice!(
            "after a power cut the last records may be only in the journal, {}",
            journal.display()
        );
    }
}

/// Dumps a journal file, and returns whether it is damaged.
pub(super) fn dump(
    args: &DumpArgs,
    disk: &dyn Disk,
    path: &str,
    printer: &mut Printer,
) -> Outcome<bool> {
    let file = disk.open(path).map_err(disk_fault)?;
    let mut left = args.limit.unwrap_or(u64::MAX);
    let mut unreadable = false;
    let mut visit = |end: u64, record: Record<'_>| -> io::Result<()> {
        let (place, batches) = match record {
            Record::Append { place, batches } => (place, batches),
            Record::Release { .. } if args.records || left == 0 => return Ok(()),
            Record::Release { folder, below } => {
                let segments = if below == ALL_SEGMENTS {
                    "all".to_owned()
                } else {
                    format!("below {below}")
                };
                let cells = [
                    Value::Null,
                    json!("release"),
                    json!(folder),
                    json!(segments),
                ];
                printer.row(ENTRY, padded(cells));
                return Ok(());
            }
        };
        for (at, header) in headers(batches) {
            let position = end - (batches.len() - at) as u64;
            if left == 0 || header.last_offset().0 < args.from {
                continue;
            }
            if !args.records {
                left -= 1;
                printer.row(ENTRY, batch_cells(position, &place, at, &header));
                continue;
            }
            let mut row = |cells: Vec<Value>| {
                printer.row(RECORD, [vec![json!(place.folder)], cells].concat());
            };
            unreadable |=
                !super::records(&*file, position, &header, args.from, &mut left, &mut row)?;
        }
        Ok(())
    };
    let damaged = journal::records(disk, path, &mut visit).map_err(disk_fault)?;
    for (from, until) in damaged.iter().map(|block| block.bytes) {
        let mut cells = padded([json!(from), json!("damaged")]);
        cells[ENTRY.len() - 1] = json!(until - from);
        printer.row(ENTRY, cells);
    }
    Ok(unreadable || !damaged.is_empty())
}

fn padded(cells: impl IntoIterator<Item = Value>) -> Vec<Value> {
    let nulls = std::iter::repeat(Value::Null);
    cells.into_iter().chain(nulls).take(ENTRY.len()).collect()
}

/// Iterates over the batch headers in `batches`, each with its byte position.
fn headers(batches: &[u8]) -> impl Iterator<Item = (usize, BatchHeader)> {
    let mut next = 0;
    std::iter::from_fn(move || {
        let at = next;
        let batch = RecordBatchView::parse(&batches[next..]).ok()?;
        next += batch.size_bytes();
        Some((at, *batch.header()))
    })
}

fn batch_cells(
    position: u64,
    place: &journal::SegmentPosition<'_>,
    at: usize,
    header: &BatchHeader,
) -> Vec<Value> {
    cells![
        position,
        "batch",
        place.folder,
        SegmentFile::Log.name(place.base_offset),
        u64::from(place.position) + at as u64,
        header.base_offset.0,
        header.last_offset().0,
        header.record_count,
        header.size_bytes()
    ]
}
