//! `ottla storage dump`: prints the content of the files in a data directory. It only reads and
//! takes no lock, so it works on a running broker's files, where the last batch may be partly
//! written.

mod journal;

use std::path::{Path, PathBuf};

use clap::Args;
use ottla_controller::kafka;
use ottla_controller::record::{ConfigResource, MetadataRecord, SecurityRecord, decode_batch};
use ottla_protocol::batch::{BatchHeader, TimestampType};
use ottla_protocol::types::Offset;
use ottla_storage::checkpoint::{LEADER_EPOCHS, parse_leader_epochs, parse_offsets};
use ottla_storage::disk::{Disk, DiskFile, read_file};
use ottla_storage::layout::SegmentFile;
use ottla_storage::log::inspect::dump::{self, Item};
use serde_json::{Value, json};

use super::directory::{disk_fault, open};
use crate::fault::{Exit, Fault, Outcome};
use crate::output::{OutputFormat, Table, cells, put};
use crate::record_format::json_text;

/// The size limit for files that are read whole. No derived file is larger.
const FILE_BYTES_MAX: u64 = 256 << 20;
/// A table is flushed at this many rows, because a segment may have millions.
const ROWS_MAX: usize = 1_000;

#[derive(Debug, Args)]
pub(crate) struct DumpArgs {
    /// Files in a data directory, or directories whose files are all dumped
    #[arg(required = true, value_name = "FILE|DIR")]
    paths: Vec<PathBuf>,
    /// Show the records of each batch with their keys, values and headers
    #[arg(short, long)]
    records: bool,
    /// Only batches and records from this offset on
    #[arg(long, value_name = "OFFSET", default_value_t = 0)]
    from: i64,
    /// At most this many batches or records per segment
    #[arg(short = 'n', long, value_name = "COUNT")]
    limit: Option<u64>,
}

pub(crate) fn run(args: &DumpArgs, output: OutputFormat) -> Outcome {
    let mut printer = Printer {
        output,
        documents: Vec::new(),
        file: String::new(),
        table: None,
        entries: Vec::new(),
    };
    let mut damaged = false;
    for path in &args.paths {
        let (root, name) = split(path)?;
        let disk = open(&root)?;
        journal::hint_at(&root);
        let files = match &name {
            Some(name) => vec![name.clone()],
            None => dump::files(&*disk, "").map_err(disk_fault)?,
        };
        for file in files {
            printer.begin(root.join(&file).display().to_string());
            damaged |= dump_file(args, &*disk, &file, name.is_some(), &mut printer)?;
        }
    }
    printer.finish();
    if damaged {
        let what = "a file contains unreadable data";
        Err(Fault::new("E1505", Exit::Unhealthy, what))
    } else {
        Ok(())
    }
}

/// Returns the directory to open and, if `path` is a file, its name.
fn split(path: &Path) -> Outcome<(PathBuf, Option<String>)> {
    if path.is_dir() {
        return Ok((path.to_owned(), None));
    }
    let name = path.file_name().filter(|_| path.exists());
    let Some(name) = name else {
        let what = format!("there is no file {}", path.display());
        return Err(Fault::new("E1501", Exit::NotFound, what));
    };
    let parent = path
        .parent()
        .filter(|parent| !parent.as_os_str().is_empty());
    let parent = parent.unwrap_or_else(|| Path::new(".")).to_owned();
    Ok((parent, Some(name.to_string_lossy().into_owned())))
}

/// Dumps one file, and returns whether it contains unreadable data. `named` means that the user
/// named this file explicitly.
fn dump_file(
    args: &DumpArgs,
    disk: &dyn Disk,
    path: &str,
    named: bool,
    printer: &mut Printer,
) -> Outcome<bool> {
    let name = path.rsplit('/').next().unwrap_or(path);
    let read = || read_file(disk, path, FILE_BYTES_MAX).map_err(disk_fault);
    match SegmentFile::parse(name) {
        Some((base, SegmentFile::Log)) => {
            let file = disk.open(path).map_err(disk_fault)?;
            return segment(args, &*file, base, printer);
        }
        Some((base, SegmentFile::OffsetIndex)) => {
            for (relative, position) in dump::offset_index(&read()?) {
                let offset = base.0 + i64::from(relative);
                printer.row(&["offset", "position"], cells![offset, position]);
            }
        }
        Some((base, SegmentFile::TimeIndex)) => {
            for (timestamp, relative) in dump::time_index(&read()?) {
                let offset = base.0 + i64::from(relative);
                printer.row(&["timestamp", "offset"], cells![timestamp, offset]);
            }
        }
        Some((_, SegmentFile::TransactionIndex)) => aborted(&read()?, printer),
        Some((offset, SegmentFile::ProducerSnapshot)) => {
            return Ok(!producers(&read()?, offset, printer));
        }
        None if journal::is_journal(name) => return journal::dump(args, disk, path, printer),
        None if dump::RECENT_TIMES_FILES.contains(&name) => {
            return Ok(!recent_times(args, &read()?, printer));
        }
        None if name.ends_with("-checkpoint") => return Ok(!checkpoint(name, &read()?, printer)),
        None if named || name == "partition.metadata" || name == "meta.properties" => {
            for line in String::from_utf8_lossy(&read()?).lines() {
                printer.row(&["line"], vec![json!(line)]);
            }
        }
        None => {}
    }
    Ok(false)
}

/// Dumps a checkpoint file. Returns false if it is damaged.
fn checkpoint(name: &str, bytes: &[u8], printer: &mut Printer) -> bool {
    if name == LEADER_EPOCHS {
        let Ok(entries) = parse_leader_epochs(bytes) else {
            return false;
        };
        for entry in entries {
            let cells = cells![entry.epoch.0, entry.start_offset.0];
            printer.row(&["leader_epoch", "start_offset"], cells);
        }
        return true;
    }
    let Ok(offsets) = parse_offsets(bytes) else {
        return false;
    };
    for (partition, offset) in offsets {
        let topic = json!(&*partition.topic);
        let index = json!(partition.partition);
        let columns = &["topic", "partition", "offset"];
        printer.row(columns, vec![topic, index, json!(offset.0)]);
    }
    true
}

const APPEND_TIME: &[&str] = &[
    "position",
    "topic_id",
    "partition",
    "leader_epoch",
    "start_offset",
    "end_offset",
    "append_time",
    "marker_skew_ms",
    "valid",
];

/// Dumps a log directory's recent append times, with one row for each range of offsets. Returns
/// false if the file is damaged.
fn recent_times(args: &DumpArgs, bytes: &[u8], printer: &mut Printer) -> bool {
    let mut left = args.limit.unwrap_or(u64::MAX);
    let damage = dump::recent_times(bytes, &mut |position, entry| {
        let (topic_id, partition) = entry.key;
        for span in &entry.spans {
            if left == 0 || (span.from.0 < args.from && span.end.0 <= args.from) {
                continue;
            }
            left -= 1;
            let cells = cells![
                position,
                topic_id.to_string(),
                partition,
                entry.last_epoch.0,
                span.from.0,
                span.end.0,
                span.time_ms,
                entry.marker_skew_ms,
                true
            ];
            printer.row(APPEND_TIME, cells);
        }
    });
    if let Some(position) = damage {
        let mut cells = vec![Value::Null; APPEND_TIME.len()];
        cells[0] = json!(position);
        cells[APPEND_TIME.len() - 1] = json!(false);
        printer.row(APPEND_TIME, cells);
    }
    damage.is_none()
}

fn aborted(bytes: &[u8], printer: &mut Printer) {
    for entry in dump::transaction_index(bytes) {
        let cells = cells![
            entry.producer_id.0,
            entry.first_offset.0,
            entry.last_offset.0,
            entry.last_stable_offset.0
        ];
        let columns = &[
            "producer_id",
            "first_offset",
            "last_offset",
            "last_stable_offset",
        ];
        printer.row(columns, cells);
    }
}

const PRODUCER: &[&str] = &[
    "producer_id",
    "producer_epoch",
    "coordinator_epoch",
    "last_timestamp",
    "transaction_first_offset",
    "last_sequence",
    "last_offset",
    "batches",
];

/// Dumps a producer snapshot. Returns false if it is damaged.
fn producers(bytes: &[u8], offset: Offset, printer: &mut Printer) -> bool {
    let Some(producers) = dump::producer_snapshot(bytes, offset) else {
        return false;
    };
    for (id, producer) in producers.iter() {
        let last = producer.batches().last();
        let transaction_start = producer.current_transaction_first_offset;
        let cells = cells![
            id.0,
            producer.epoch,
            producer.coordinator_epoch,
            producer.last_timestamp,
            transaction_start.map(|offset| offset.0),
            last.map(|batch| batch.last_sequence),
            last.map(|batch| batch.last_offset.0),
            producer.batches().len()
        ];
        printer.row(PRODUCER, cells);
    }
    true
}

fn segment(
    args: &DumpArgs,
    file: &dyn DiskFile,
    base: Offset,
    printer: &mut Printer,
) -> Outcome<bool> {
    let mut damaged = false;
    let mut left = args.limit.unwrap_or(u64::MAX);
    let mut failed = None;
    let walked = dump::segment(file, base, &mut |item| {
        let skipped = match item {
            Item::Batch { header, .. } => header.last_offset().0 < args.from,
            Item::Damage { .. } => false,
            // Trailing zeros are not part of the log.
            Item::Zeros { .. } => true,
        };
        if skipped {
            return true;
        }
        if left == 0 {
            return false;
        }
        match (item, args.records) {
            (
                Item::Batch {
                    position,
                    header,
                    crc_is_valid,
                },
                true,
            ) => {
                let mut row = |cells| printer.row(RECORD, cells);
                let rows = records(file, *position, header, args.from, &mut left, &mut row);
                damaged |= !crc_is_valid || matches!(rows, Ok(false));
                failed = rows.err().map(disk_fault);
            }
            _ => {
                left -= 1;
                damaged |= batch(item, printer);
            }
        }
        failed.is_none()
    });
    walked.map_err(disk_fault)?;
    failed.map_or(Ok(damaged), Err)
}

/// Whether a record value must be redacted. Dumps get pasted into bug reports, and the metadata log
/// contains password hashes and brokers' private keys.
fn holds_secret(value: &[u8]) -> bool {
    let is_secret = |record: &MetadataRecord| match record {
        MetadataRecord::Security(SecurityRecord::Scram(..)) => true,
        MetadataRecord::Config {
            resource: ConfigResource::Broker(_) | ConfigResource::BrokerDefault,
            name,
            ..
        } => ottla_config::broker_key(name).is_none_or(ottla_config::Key::is_sensitive),
        _ => false,
    };
    decode_batch(value).is_ok_and(|all| all.iter().any(is_secret)) || kafka::holds_credential(value)
}

const BATCH: &[&str] = &[
    "position",
    "base_offset",
    "last_offset",
    "records",
    "leader_epoch",
    "producer_id",
    "producer_epoch",
    "base_sequence",
    "codec",
    "base_timestamp",
    "max_timestamp",
    "timestamp_type",
    "flags",
    "size_bytes",
    "crc",
    "valid",
];

/// Prints the row for a batch. Returns true if the batch is damaged.
fn batch(item: &Item, printer: &mut Printer) -> bool {
    let cells = match item {
        Item::Batch {
            position,
            header,
            crc_is_valid,
        } => {
            let mut cells = vec![json!(position)];
            cells.extend(header_cells(header));
            cells.push(json!(crc_is_valid));
            cells
        }
        Item::Damage {
            position,
            until,
            fault,
        } => {
            let mut cells = vec![Value::Null; BATCH.len()];
            cells[0] = json!(position);
            cells[12] = json!([fault.to_string()]);
            cells[13] = json!(until - position);
            cells[15] = json!(false);
            cells
        }
        Item::Zeros { .. } => return false,
    };
    let valid = cells[BATCH.len() - 1] == json!(true);
    printer.row(BATCH, cells);
    !valid
}

fn header_cells(header: &BatchHeader) -> Vec<Value> {
    let codec = header.compression().map_or("unknown", |codec| codec.name());
    let kind = match header.timestamp_type() {
        TimestampType::CreateTime => "CreateTime",
        TimestampType::LogAppendTime => "LogAppendTime",
    };
    let flags = [
        (header.is_transactional(), "transactional"),
        (header.is_control(), "control"),
        (header.has_delete_horizon(), "delete-horizon"),
    ];
    let flags: Vec<&str> = flags
        .iter()
        .filter(|flag| flag.0)
        .map(|flag| flag.1)
        .collect();
    cells![
        header.base_offset.0,
        header.last_offset().0,
        header.record_count,
        header.leader_epoch.0,
        header.producer_id.0,
        header.producer_epoch,
        header.base_sequence,
        codec,
        header.base_timestamp,
        header.max_timestamp,
        kind,
        flags,
        header.size_bytes(),
        header.crc
    ]
}

const RECORD: &[&str] = &["offset", "timestamp", "control", "key", "value", "headers"];

/// Passes each record of a batch to `row`. Returns false if the records cannot be decoded.
fn records(
    file: &dyn DiskFile,
    position: u64,
    header: &BatchHeader,
    from: i64,
    left: &mut u64,
    row: &mut dyn FnMut(Vec<Value>),
) -> std::io::Result<bool> {
    let Ok(records) = dump::records(file, position, header)? else {
        return Ok(false);
    };
    for record in records.iter().filter(|record| record.offset.0 >= from) {
        if *left == 0 {
            break;
        }
        *left -= 1;
        let headers = record.headers.iter();
        let headers = headers.map(|(key, value)| {
            json!({ "key": json_text(Some(key)), "value": json_text(value.as_deref()) })
        });
        let cells = cells![
            record.offset.0,
            record.timestamp,
            header.is_control(),
            json_text(record.key.as_deref()),
            if record.value.as_deref().is_some_and(holds_secret) {
                json!("(secret)")
            } else {
                json_text(record.value.as_deref())
            },
            headers.collect::<Vec<_>>()
        ];
        row(cells);
    }
    Ok(true)
}

/// Prints one table per file. JSON output is a single document, a list of files with their entries.
/// NDJSON and CSV lines include the file name.
struct Printer {
    output: OutputFormat,
    documents: Vec<Value>,
    file: String,
    /// The rows not printed yet, with their column names and their count.
    table: Option<(Vec<&'static str>, Table, usize)>,
    entries: Vec<Value>,
}

impl Printer {
    fn begin(&mut self, file: String) {
        self.end_file();
        if self.output == OutputFormat::Table {
            put(&format!("# {file}\n"));
        }
        self.file = file;
    }

    fn row(&mut self, columns: &[&'static str], mut cells: Vec<Value>) {
        let named = matches!(self.output, OutputFormat::Ndjson | OutputFormat::Csv);
        let mut names = columns.to_vec();
        if named {
            names.insert(0, "file");
            cells.insert(0, json!(self.file));
        }
        let fits = |(known, _, rows): &(Vec<&'static str>, Table, usize)| {
            *known == names && *rows < ROWS_MAX
        };
        if !self.table.as_ref().is_some_and(fits) {
            self.flush();
            self.table = Some((names.clone(), Table::new(&names), 0));
        }
        if let Some((_, table, rows)) = &mut self.table {
            table.row(cells);
            *rows += 1;
        }
    }

    fn flush(&mut self) {
        let Some((_, table, _)) = self.table.take() else {
            return;
        };
        match self.output {
            OutputFormat::Json => self.entries.extend(table.objects()),
            other => table.print(other),
        }
    }

    fn end_file(&mut self) {
        self.flush();
        if self.output == OutputFormat::Json && !self.file.is_empty() {
            let entries = std::mem::take(&mut self.entries);
            self.documents
                .push(json!({ "file": self.file, "entries": entries }));
        }
    }

    fn finish(mut self) {
        self.end_file();
        if self.output == OutputFormat::Json {
            let text = serde_json::to_string_pretty(&self.documents).unwrap_or_default();
            put(&format!("{text}\n"));
        }
    }
}
