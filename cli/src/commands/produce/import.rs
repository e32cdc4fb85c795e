//! `ottla produce --input`: checks all records against the topic, and only then writes them.
//!
//! A pipe may never end, as with `ottla consume` without `--exit-at-end`. When it stays open, the
//! import says so, and from then on writes records as they arrive.

use std::fs::File;
use std::io::{self, IsTerminal as _};
use std::os::fd::AsFd as _;
use std::sync::mpsc::RecvTimeoutError;
use std::time::{Duration, Instant};

use ottla_admin::exported_partitions::{ExportedPartitions, ScatteredKeys, is_exported};
use ottla_client::record::Record;
use ottla_protocol::schema_id::Part;
use ottla_registry::import::{Applied, Rule, id_of};

use super::csv_input::CsvInput;
use super::deletions::Deletions;
use super::input::{Line, LineEndings, lines_of_stdin};
use super::json_input::JsonInput;
use super::limits::Limits;
use super::sender::Sender;
use super::spool::Spool;
use super::structured::{Form, Read, refuse_other_output};
use super::{LINGER, ProduceArgs, RecordTemplate, counted, dumps};
use crate::arguments::ClientArgs;
use crate::fault::{Exit, Fault, Outcome};
use crate::output::notice;
use crate::registry::subjects::RemoteSubjects;

/// A pipe counts as endless when the import has waited this long for it in total, from its first
/// line on, or when it has delivered this much.
const PIPE_WAIT: Duration = Duration::from_secs(5);
const PIPE_BYTES: u64 = 1 << 30;
/// The check ends at this many invalid records.
const INVALID_MAX: u64 = 20;
const PARTS: [Part; 2] = [Part::Key, Part::Value];

struct Import<'a> {
    args: &'a ProduceArgs,
    sender: &'a mut Sender,
    template: RecordTemplate,
    rules: [Rule<&'a RemoteSubjects<'a>>; 2],
    limits: Limits,
    /// The checked records. It is `None` once the import writes.
    spool: Option<Spool>,
    invalid: u64,
    partitions: ExportedPartitions,
    scattered: ScatteredKeys,
    deletions: Deletions,
    keeps_partitions: bool,
    /// Whether the newest records of the scattered keys were written last.
    is_ordered: bool,
    announced: Vec<(Part, std::mem::Discriminant<Applied>)>,
}

enum Parser<'a> {
    Csv(Box<CsvInput<'a>>),
    Json(JsonInput<'a>),
}

pub(super) fn run(
    sender: &mut Sender,
    mut template: RecordTemplate,
    form: Form,
    args: &ProduceArgs,
    client: &ClientArgs,
) -> Outcome {
    let subjects = RemoteSubjects::new(client);
    let formats = std::mem::take(&mut template.formats);
    let rules = PARTS.map(|part| {
        let named = template.encoders[part as usize].take();
        Rule::new(&subjects, &args.topic, part, named, "--no-encode").with_format(formats.of(part))
    });
    let mut import = Import {
        args,
        limits: Limits::fetch(sender, args.compression.into()),
        sender,
        template,
        rules,
        spool: (!args.input.stream && !io::stdin().is_terminal()).then(Spool::new),
        invalid: 0,
        partitions: ExportedPartitions::default(),
        scattered: ScatteredKeys::default(),
        deletions: Deletions::default(),
        keeps_partitions: true,
        is_ordered: true,
        announced: Vec::new(),
    };
    let read = match form {
        Form::Sqlite => dumps::read_sqlite(&args.input, |read| import.take(read)),
        Form::Parquet => dumps::read_parquet(&args.input, |read| import.take(read)),
        Form::Json => import.read_lines(Parser::Json(JsonInput::new(&args.input))),
        Form::Csv => {
            // A failed lookup is reported with the records that need it.
            let encoder = import.rules[Part::Value as usize].encoder(!args.no_encode);
            let input = CsvInput::new(&args.input, encoder.ok().flatten());
            import.read_lines(Parser::Csv(input.into()))
        }
    };
    read.or_else(|fault| import.sender.flush().and(Err(fault)))?;
    import.write_checked()?;
    if let Some(warning) = import.scattered.warning(import.is_ordered) {
        notice!("warning: {warning}");
    }
    if let count @ 1.. = import.deletions.count() {
        notice!(
            "the import deletes {}: a null value or an empty CSV cell is a tombstone",
            counted(count, "key")
        );
    }
    Ok(())
}

impl Import<'_> {
    fn read_lines(&mut self, mut parser: Parser<'_>) -> Outcome {
        let input = io::stdin().as_fd().try_clone_to_owned();
        let is_file = input
            .and_then(|it| File::from(it).metadata())
            .is_ok_and(|it| it.is_file());
        let chunks = lines_of_stdin(LineEndings::Kept);
        let mut waited = Duration::ZERO;
        let mut next = chunks.recv().ok();
        while let Some(lines) = next {
            for line in lines? {
                self.read_line(&mut parser, line)?;
            }
            next = loop {
                let patience = match &self.spool {
                    Some(_) if is_file => break chunks.recv().ok(),
                    Some(spool) if waited >= PIPE_WAIT || spool.size_bytes >= PIPE_BYTES => {
                        self.write_checked()?;
                        notice!(
                            "warning: the input has not ended, so further records are written as \
                             they arrive; a file is checked to its end first"
                        );
                        LINGER
                    }
                    Some(_) => PIPE_WAIT - waited,
                    None => LINGER,
                };
                let began = Instant::now();
                let received = chunks.recv_timeout(patience);
                waited += began.elapsed();
                match received {
                    Err(RecvTimeoutError::Timeout) if self.spool.is_some() => {}
                    Err(RecvTimeoutError::Timeout) => {
                        if let Parser::Csv(input) = &mut parser {
                            self.take_all(input.decide()?)?;
                        }
                        self.sender.flush()?;
                        break chunks.recv().ok();
                    }
                    received => break received.ok(),
                }
            };
        }
        self.take_all(match &mut parser {
            Parser::Csv(input) => input.finish()?,
            Parser::Json(input) => input.finish(),
        })
    }

    fn read_line(&mut self, parser: &mut Parser<'_>, line: Line) -> Outcome {
        // The first line of a JSON array has only its bracket.
        if let (1 | 2, Ok(content)) = (line.number, &line.content) {
            refuse_other_output(content, self.args.input.input)?;
        }
        self.take_all(match parser {
            Parser::Csv(input) => input.read(line)?,
            Parser::Json(input) => input.read(line),
        })
    }

    fn take_all(&mut self, all: Vec<Read>) -> Outcome {
        all.into_iter().try_for_each(|read| self.take(read))
    }

    fn take(&mut self, (number, record): Read) -> Outcome {
        let exported = record.as_ref().ok().filter(|it| is_exported(it));
        let source = exported.map_or(-1, |it| it.partition);
        let record = record.and_then(|record| self.checked(record));
        if let (Ok(record), 0..) = (&record, source) {
            self.scattered.note(record, source);
        }
        match (record, &mut self.spool) {
            (Ok(record), None) => {
                self.is_ordered = false;
                self.write(number, record)
            }
            (Ok(record), Some(spool)) => {
                self.partitions.note(&record, &self.args.topic);
                spool.push(number, source, &record)
            }
            (Err(why), spool) => {
                self.sender.tally.refuse(number, &why);
                self.invalid += 1;
                match spool.is_some() && self.invalid == INVALID_MAX {
                    true => Err(self.refusal()),
                    false => Ok(()),
                }
            }
        }
    }

    fn checked(&mut self, record: Record) -> Result<Record, String> {
        let mut record = self.template.completed(record)?;
        if self.args.partition.is_some() || self.args.input.keep_partitions {
            // Without an offset, the partition is an instruction.
            record.offset = -1;
        } else if !record.topic.is_empty() && record.topic != self.args.topic {
            record.partition = -1;
        }
        if !is_exported(&record) {
            self.sender.check_partition(record.partition)?;
        }
        // An unencoded record that returns to its own topic stays as it was.
        let is_own = record.topic == self.args.topic;
        for part in PARTS {
            let is_unchanged = is_own && id_of(&record, part).is_none();
            let rule = &mut self.rules[part as usize];
            let applied = rule.apply(&mut record, !self.args.no_encode && !is_unchanged)?;
            self.limits.check_schema_id(&record, part, rule)?;
            self.announce(part, applied);
        }
        self.limits.check(&record)?;
        Ok(record)
    }

    fn announce(&mut self, part: Part, applied: Applied) {
        let kind = (part, std::mem::discriminant(&applied));
        if self.announced.contains(&kind) {
            return;
        }
        self.announced.push(kind);
        let (name, subject) = (part.name(), part.subject(&self.args.topic));
        match applied {
            Applied::AsGiven => {}
            Applied::Latest(id) => {
                notice!("{name}s are encoded with schema {id}, the latest of {subject}")
            }
            Applied::Foreign(id) => notice!(
                "warning: {name}s keep schema id {id}, which is no version of {subject}; an \
                 export with --decode is encoded with that subject"
            ),
        }
    }

    /// Ends the check, and writes its records if all are valid.
    fn write_checked(&mut self) -> Outcome {
        let Some(spool) = self.spool.take() else {
            return Ok(());
        };
        if self.invalid > 0 {
            return Err(self.refusal());
        }
        self.keeps_partitions = self
            .partitions
            .fit(self.sender.cluster(), &self.args.topic)?;
        if !self.keeps_partitions {
            notice!(
                "the export seems to be from a topic with other partitions, so the keys choose \
                 the partitions; --keep-partitions prevents that"
            );
        }
        let mut last = Spool::new();
        for read in spool.records()? {
            let (number, source, record) = read?;
            // A partition that is kept also keeps its order.
            let is_moved = record.partition < 0
                || self.args.partition.is_some()
                || !self.keeps_partitions && is_exported(&record);
            let belongs_last = self.scattered.belongs_last(&record, source);
            if belongs_last && is_moved {
                last.push(number, source, &record)?;
            } else {
                self.is_ordered &= !belongs_last;
                self.write(number, record)?;
            }
        }
        for read in last.records()? {
            let (number, _, record) = read?;
            self.write(number, record)?;
        }
        Ok(())
    }

    fn write(&mut self, number: u64, mut record: Record) -> Outcome {
        if !self.keeps_partitions && is_exported(&record) {
            record.partition = -1;
        }
        self.deletions.note(&record);
        self.sender.add(number, record)
    }

    fn refusal(&self) -> Fault {
        let least = if self.invalid == INVALID_MAX {
            "at least "
        } else {
            ""
        };
        let invalid = counted(self.invalid, "invalid record");
        Fault::new("E1312", Exit::Failed, "nothing was imported")
            .why(format!("the input has {least}{invalid}, as reported above"))
            .hint("correct the input, or import only its valid records with --stream")
    }
}
