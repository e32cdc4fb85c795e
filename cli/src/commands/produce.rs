//! `ottla produce`: writes records from standard input, arguments or files to a topic.
//!
//! A separate thread reads the input, so that a batch is sent after a short linger even if the next
//! line has not arrived. The producer is idempotent if the cluster supports it: a retry after a
//! lost response does not duplicate records. A line that cannot be produced is reported and does
//! not block other lines, except in an import.

mod csv_columns;
mod csv_input;
mod deletions;
pub(super) mod dumps;
mod import;
pub(super) mod input;
mod json_input;
mod limits;
pub(super) mod sender;
mod spool;
mod structured;
pub(super) mod tally;
mod warnings;

use ottla_registry::encoder::Encoder;
use std::cell::Cell;
use std::sync::mpsc::RecvTimeoutError;
use std::time::Duration;

use clap::{Args, ValueEnum};
use ottla_client::data_format::Formats;
use ottla_client::record::Record;
use ottla_client::values::key_value;
use ottla_protocol::batch::Compression;
use ottla_state::placement;

use crate::arguments::ClientArgs;
use crate::fault::{Exit, Fault, Outcome};
use crate::formats::FormatArgs;
use crate::output::{OutputFormat, log_notice, notice, table};
use crate::record_format::RecordFormat;
use crate::registry::encoding::{KeySchemaArgs, ValueSchemaArgs};
use input::{Line, LineEndings};
use sender::{Sender, SenderOptions};
use structured::{Form, InputArgs};
use tally::Tally;
use warnings::Warnings;

/// How long to wait for more input before sending the pending batches.
const LINGER: Duration = Duration::from_millis(5);

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Codec {
    None,
    Gzip,
    Snappy,
    Lz4,
    Zstd,
}

impl From<Codec> for Compression {
    fn from(codec: Codec) -> Compression {
        match codec {
            Codec::None => Compression::None,
            Codec::Gzip => Compression::Gzip,
            Codec::Snappy => Compression::Snappy,
            Codec::Lz4 => Compression::Lz4,
            Codec::Zstd => Compression::Zstd,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Acks {
    /// Do not wait for an acknowledgement
    #[value(name = "0")]
    None,
    /// Wait until the leader has the record
    #[value(name = "1")]
    Leader,
    /// Wait until all in-sync replicas have the record
    All,
}

/// The names are those of librdkafka's property `partitioner`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Partitioner {
    /// The default of the Java client, kafkajs, kafka-python and franz-go
    #[value(name = "murmur2_random", alias = "murmur2", alias = "java")]
    Murmur2,
    /// The default of librdkafka, and so of kcat and Confluent's other clients
    #[value(name = "consistent_random", alias = "consistent", alias = "librdkafka")]
    Crc32,
    /// The default of Sarama
    #[value(name = "fnv1a_random", alias = "fnv1a", alias = "sarama")]
    Fnv1a,
}

impl Partitioner {
    fn partition_of(self, key: &[u8], partition_count: i32) -> i32 {
        match self {
            Partitioner::Murmur2 => placement::partition_of_key(key, partition_count),
            Partitioner::Crc32 => placement::by_crc32(key, partition_count),
            Partitioner::Fnv1a => placement::by_fnv1a(key, partition_count),
        }
    }
}

#[derive(Debug, Args)]
pub(crate) struct ProduceArgs {
    /// Name of the topic
    topic: String,
    /// Values to produce; without any, one record per line of standard input
    values: Vec<String>,
    /// Key of every record
    #[arg(short, long)]
    key: Option<String>,
    /// Split each input line into key and value at this delimiter
    #[arg(short = 'K', long, value_name = "TEXT")]
    key_delimiter: Option<String>,
    /// Header of every record, may be repeated
    #[arg(short = 'H', long, value_name = "KEY=VALUE")]
    header: Vec<String>,
    /// Partition of every record
    #[arg(short, long)]
    partition: Option<i32>,
    /// How a key chooses its partition; use that of the topic's other producers
    #[arg(long, value_enum, default_value = "murmur2_random")]
    partitioner: Partitioner,
    /// Format of an input line, for example '%k:%v' (see `ottla consume --help` for the fields)
    #[arg(short, long, conflicts_with = "key_delimiter")]
    format: Option<String>,
    #[command(flatten)]
    input: InputArgs,
    #[command(flatten)]
    key_schema: KeySchemaArgs,
    #[command(flatten)]
    value_schema: ValueSchemaArgs,
    #[command(flatten)]
    formats: FormatArgs,
    /// Store unencoded keys and values as they are, without a warning, in a topic with a schema
    #[arg(long)]
    no_encode: bool,
    /// Compression of the batches
    #[arg(short = 'z', long, value_enum, default_value = "none")]
    compression: Codec,
    /// Which acknowledgements to wait for (the producer's acks setting)
    #[arg(short, long, value_enum, default_value = "all")]
    acks: Acks,
    /// Produce empty values as tombstones (null)
    #[arg(short = 'Z', long)]
    tombstone: bool,
    /// Produce all records in one transaction: read_committed consumers see all of them when it
    /// commits, or none
    #[arg(long, value_name = "ID")]
    transactional_id: Option<String>,
    /// Do not create a missing topic
    #[arg(long)]
    no_create: bool,
}

pub(crate) fn run(args: &ProduceArgs, client: &ClientArgs) -> Outcome {
    ottla_admin::own_topics::refuse("producing to", &args.topic)?;
    let template = RecordTemplate::of(args, client)?;
    if args.transactional_id.is_some() && args.acks != Acks::All {
        return Err(Fault::usage("a transaction needs --acks all"));
    }
    let cluster = client.connect()?;
    let unit = if matches!(args.input.input, Some(Form::Sqlite | Form::Parquet)) {
        "row"
    } else if args.values.is_empty() {
        "line"
    } else {
        "value"
    };
    let options = SenderOptions {
        topic: args.topic.clone(),
        codec: args.compression,
        acks: args.acks,
        partitioner: args.partitioner,
        create_missing: !args.no_create,
        transactional_id: args.transactional_id.clone(),
    };
    let mut sender = Sender::start(cluster, options, Tally::new(client.output, unit))?;
    if let Some(partition) = args.partition {
        let known = sender.check_partition(partition);
        known.map_err(|why| Fault::new("E1204", Exit::NotFound, why))?;
    }
    let mut warnings = Warnings::new(args, client);
    let fed = if let Some(form) = args.input.input {
        import::run(&mut sender, template, form, args, client)
    } else if args.values.is_empty() {
        from_lines(&mut sender, LineEndings::Lf, |sender, line| {
            take(&template, &mut warnings, sender, line)
        })
    } else {
        let values = (1..).zip(&args.values);
        let mut lines = values.map(|(number, value)| Line {
            number,
            content: Ok(value.clone().into_bytes()),
        });
        lines.try_for_each(|line| take(&template, &mut warnings, &mut sender, line))
    };
    let sent = fed.and_then(|()| sender.flush());
    sender.tally.clear();
    if args.transactional_id.is_some() {
        return end_transaction(&mut sender, sent, client.output);
    }
    report(&sender, client.output);
    if let Some(number) = sender.first_unconfirmed() {
        notice!("{unit} {number} is the first that was not confirmed");
    }
    sent.map_err(|fault| as_partial_failure(fault, sender.produced()))?;
    if sender.is_untouched() && client.output == OutputFormat::Table {
        log_notice("the input was empty, so nothing was produced");
    }
    sender.tally.outcome(sender.produced())
}

/// Commits the transaction if every record was produced, and aborts it otherwise.
fn end_transaction(sender: &mut Sender, sent: Outcome, output: OutputFormat) -> Outcome {
    let whole = sent.and_then(|()| sender.tally.outcome(sender.produced()));
    let Err(mut fault) = whole else {
        sender.end_transaction(true, None)?;
        report(sender, output);
        return Ok(());
    };
    // If this abort fails, the coordinator aborts the transaction when it times out.
    let _aborted_later = sender.end_transaction(false, None);
    fault.exit = Exit::Failed;
    log_notice("the transaction was aborted: none of its records were committed");
    Err(fault)
}

/// Marks the failure as partial if some records were already produced.
pub(super) fn as_partial_failure(mut fault: Fault, produced: u64) -> Fault {
    if produced > 0 {
        fault.exit = Exit::Partial;
    }
    fault
}

/// Calls `take` for each line of standard input, and flushes pending records whenever the input
/// pauses.
pub(super) fn from_lines(
    sender: &mut Sender,
    ends: LineEndings,
    mut take: impl FnMut(&mut Sender, Line) -> Outcome,
) -> Outcome {
    let chunks = input::lines_of_stdin(ends);
    loop {
        let chunk = match chunks.recv_timeout(LINGER) {
            Err(RecvTimeoutError::Timeout) => {
                sender.flush()?;
                // All records are sent, so block until the next line arrives.
                chunks.recv().ok()
            }
            received => received.ok(),
        };
        let Some(chunk) = chunk else {
            return Ok(());
        };
        match chunk {
            Ok(lines) => {
                let mut lines = lines.into_iter();
                lines.try_for_each(|line| take(sender, line))?;
            }
            // Send the lines that were read before the input failed.
            Err(fault) => return sender.flush().and(Err(fault)),
        }
    }
}

fn take(
    template: &RecordTemplate,
    warnings: &mut Warnings<'_>,
    sender: &mut Sender,
    line: Line,
) -> Outcome {
    warnings.check_line(&line)?;
    let number = line.number;
    let is_blank = |content: &Vec<u8>| content.trim_ascii().is_empty();
    let blank = line.content.as_ref().is_ok_and(is_blank);
    let is_quoted = line.content.as_ref().is_ok_and(|it| it.starts_with(b"\""));
    if is_quoted && template.warns_of_quotes.take() {
        notice!(
            "warning: line {number} looks like quoted CSV, but its quotes are treated as text; \
             use --input csv to parse them"
        );
    }
    match line.content.and_then(|content| template.record(&content)) {
        Ok(record) => {
            warnings.check_record(&record);
            sender.add(number, record)?;
        }
        Err(_) if blank => sender.tally.skip_blank(number),
        Err(why) => sender.tally.refuse(number, &why),
    }
    Ok(())
}

fn report(sender: &Sender, output: OutputFormat) {
    if output == OutputFormat::Table {
        for (partition, written) in sender.written() {
            let at = match written.last_offset {
                Some(last) => format!("up to offset {last}"),
                None => "unconfirmed (acks=0)".to_owned(),
            };
            let records = counted(written.records, "record");
            notice!("{records} to partition {partition}, {at}");
        }
        return;
    }
    let table = table! {
        for (partition, written) in sender.written();
        "topic" => sender.topic(),
        "partition" => partition,
        "records" => written.records,
        "last_offset" => written.last_offset,
    };
    table.print(output);
}

/// Formats a count with its noun: "1 record", "2 records".
pub(super) fn counted(count: u64, thing: &str) -> String {
    let plural = if count == 1 { "" } else { "s" };
    format!("{count} {thing}{plural}")
}

/// The settings for converting an input line to a record.
struct RecordTemplate {
    format: RecordFormat,
    key: Option<Vec<u8>>,
    partition: Option<i32>,
    headers: Vec<(Vec<u8>, Option<Vec<u8>>)>,
    tombstone: bool,
    /// The schema encoders for the key and the value.
    encoders: [Option<Encoder>; 2],
    formats: Formats,
    /// Lines are split at `,` or `;` like CSV, and the warning about quotes has not been printed
    /// yet.
    warns_of_quotes: Cell<bool>,
    has_warned_of_rest: Cell<bool>,
}

impl RecordTemplate {
    fn of(args: &ProduceArgs, client: &ClientArgs) -> Outcome<Self> {
        let format = match (&args.format, &args.key_delimiter) {
            (Some(format), _) => RecordFormat::for_reading(format)?,
            (None, Some(delimiter)) => {
                let plain = delimiter.replace('\\', "\\\\").replace('%', "%%");
                let plain = if delimiter == "\\t" {
                    "\\t".to_owned()
                } else {
                    plain
                };
                RecordFormat::for_reading(&format!("%k{plain}%v"))?
            }
            (None, None) => RecordFormat::for_reading("%v")?,
        };
        let mut headers = Vec::new();
        for header in &args.header {
            let (key, value) = key_value(header)?;
            headers.push((key.into_bytes(), Some(value.into_bytes())));
        }
        let splitter = args.format.as_ref().or(args.key_delimiter.as_ref());
        Ok(Self {
            format,
            warns_of_quotes: splitter.is_some_and(|it| it.contains([',', ';'])).into(),
            has_warned_of_rest: Cell::new(false),
            key: args.key.as_ref().map(|key| key.clone().into_bytes()),
            partition: args.partition,
            headers,
            tombstone: args.tombstone,
            formats: args.formats.get(),
            encoders: [
                args.key_schema.encoder(client)?,
                args.value_schema.encoder(client)?,
            ],
        })
    }

    fn record(&self, line: &[u8]) -> Result<Record, String> {
        let (record, rest) = self.format.read_start(line)?;
        if !rest.trim_ascii().is_empty() && !self.has_warned_of_rest.replace(true) {
            let rest = String::from_utf8_lossy(rest);
            notice!(
                "warning: text after the end of the format is ignored; first occurrence: \
                 \"{:.40}\"",
                rest.escape_debug().to_string()
            );
        }
        self.completed(record)
    }

    /// Applies the flags that affect every record: key, partition, tombstone, encoding and headers.
    fn completed(&self, mut record: Record) -> Result<Record, String> {
        if record.key.is_none() {
            record.key.clone_from(&self.key);
        }
        if let Some(partition) = self.partition {
            record.partition = partition;
        }
        if self.tombstone && record.value.as_ref().is_none_or(Vec::is_empty) {
            record.value = None;
        }
        for (encoder, part) in self
            .encoders
            .iter()
            .zip([&mut record.key, &mut record.value])
        {
            if let (Some(encoder), Some(json)) = (encoder, part) {
                *json = encoder.encode(json)?;
            }
        }
        for (format, part) in [
            (self.formats.key, &mut record.key),
            (self.formats.value, &mut record.value),
        ] {
            if let (Some(format), Some(typed)) = (format, part) {
                *typed = format.encode(typed)?;
            }
        }
        record.headers.extend(self.headers.iter().cloned());
        Ok(record)
    }
}
