//! `kafka-console-producer`. As in Kafka, a line that lacks a required separator is a fatal error.

use clap::{Args, ValueEnum};
use memchr::memmem;
use ottla_client::record::Record;

use super::{API_TIMEOUT_MS, Connect, line_properties, open, unsupported, value};
use crate::access::Properties;
use crate::commands::produce::input::LineEndings;
use crate::commands::produce::sender::{Sender, SenderOptions};
use crate::commands::produce::tally::Tally;
use crate::commands::produce::{Acks, Codec, from_lines};
use crate::fault::{Fault, Outcome};
use crate::output::OutputFormat;

const READER: [(&str, &str); 8] = [
    ("parse.key", "false"),
    ("parse.headers", "false"),
    ("ignore.error", "false"),
    ("key.separator", "\t"),
    ("headers.delimiter", "\t"),
    ("headers.separator", ","),
    ("headers.key.separator", ":"),
    // The default never matches, because no line contains a newline.
    ("null.marker", "\n"),
];

#[derive(Debug, Args)]
pub(super) struct ProducerArgs {
    #[command(flatten)]
    connect: Connect,
    /// Name of the topic
    #[arg(long)]
    topic: String,
    /// A line reader property: parse.key, key.separator, parse.headers, headers.delimiter,
    /// headers.separator, headers.key.separator, null.marker or ignore.error
    #[arg(long, visible_alias = "property", value_name = "KEY=VALUE")]
    reader_property: Vec<String>,
    /// A producer property: acks, compression.type or client.id
    #[arg(long, visible_alias = "producer-property", value_name = "KEY=VALUE")]
    command_property: Vec<String>,
    /// The compression codec: none, gzip, snappy, lz4 or zstd
    #[arg(long, num_args = 0..=1, default_missing_value = "gzip")]
    compression_codec: Option<String>,
    /// The producer's acks setting: 0, 1, all or -1
    #[arg(long, allow_hyphen_values = true)]
    request_required_acks: Option<String>,
    /// Wait for the acknowledgement of each line before sending the next
    #[arg(long)]
    sync: bool,
}

pub(super) fn run(args: &ProducerArgs) -> Outcome {
    ottla_admin::own_topics::refuse("producing to", &args.topic)?;
    let lines = Lines::of(&args.reader_property)?;
    let client = args
        .connect
        .properties(&args.command_property, &["acks", "compression.type"])?;
    let acks = args
        .request_required_acks
        .as_ref()
        .or_else(|| client.get("acks"));
    let acks = acks
        .filter(|acks| *acks != "-1")
        .map_or("all", String::as_str);
    let codec = args
        .compression_codec
        .as_ref()
        .or_else(|| client.get("compression.type"));
    let codec = codec.map_or("none", String::as_str);
    let options = SenderOptions {
        acks: Acks::from_str(acks, true).map_err(|_| unsupported(&format!("acks={acks}")))?,
        codec: Codec::from_str(codec, true).map_err(|_| unsupported(&format!("codec {codec}")))?,
        create_missing: true,
        ..SenderOptions::to(&args.topic)
    };
    let tally = Tally::new(OutputFormat::Table, "line").with_progress(false);
    let mut sender = Sender::start(open(&client, API_TIMEOUT_MS)?, options, tally)?;
    from_lines(&mut sender, LineEndings::Any, |sender, line| {
        match line.content.and_then(|content| lines.record(&content)) {
            Ok(record) => sender.add(line.number, record)?,
            Err(why) => {
                sender.flush()?;
                let what = format!(
                    "line {} and the following lines were not produced",
                    line.number
                );
                return Err(Fault::usage(what)
                    .why(why)
                    .hint("correct the line, or add --reader-property ignore.error=true"));
            }
        }
        if args.sync { sender.flush() } else { Ok(()) }
    })?;
    sender.flush()?;
    sender.tally.outcome(sender.produced())
}

/// Parses a line into a record: headers, key and value, in that order.
struct Lines {
    has_headers: bool,
    has_key: bool,
    is_lenient: bool,
    properties: Properties,
}

impl Lines {
    fn of(pairs: &[String]) -> Outcome<Self> {
        let properties = line_properties(pairs, &READER)?;
        if properties["headers.separator"].is_empty() {
            return Err(unsupported("an empty headers.separator"));
        }
        Ok(Self {
            has_headers: value(&properties, "parse.headers", false)?,
            has_key: value(&properties, "parse.key", false)?,
            is_lenient: value(&properties, "ignore.error", false)?,
            properties,
        })
    }

    fn record(&self, mut rest: &[u8]) -> Result<Record, String> {
        let mut record = Record::new(None, None);
        if self.has_headers
            && let Some(all) = self.field(&mut rest, "headers.delimiter")?
        {
            let mut all = &all[..];
            while !all.is_empty() {
                let mut pair = self
                    .cut(&mut all, "headers.separator")
                    .unwrap_or_else(|| std::mem::take(&mut all));
                record
                    .headers
                    .push(match self.field(&mut pair, "headers.key.separator")? {
                        Some(key) => (key, self.nullable(pair)),
                        None => (pair.to_vec(), None),
                    });
            }
        }
        if self.has_key {
            record.key = self.field(&mut rest, "key.separator")?;
        }
        record.value = self.nullable(rest);
        Ok(record)
    }

    /// Returns the bytes before the separator that the property `mark` defines, and advances `rest`
    /// past the separator.
    fn cut<'a>(&self, rest: &mut &'a [u8], mark: &str) -> Option<&'a [u8]> {
        let mark = self.properties[mark].as_bytes();
        let (before, behind) = rest.split_at(memmem::find(rest, mark)?);
        *rest = &behind[mark.len()..];
        Some(before)
    }

    fn field(&self, rest: &mut &[u8], mark: &str) -> Result<Option<Vec<u8>>, String> {
        match self.cut(rest, mark) {
            None if !self.is_lenient => Err(format!(
                "the line does not contain the {mark} {:?}",
                self.properties[mark]
            )),
            field => Ok(field.and_then(|field| self.nullable(field))),
        }
    }

    fn nullable(&self, field: &[u8]) -> Option<Vec<u8>> {
        (field != self.properties["null.marker"].as_bytes()).then(|| field.to_vec())
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn a_line_that_is_read_has_lost_nothing_but_separators() {
        let pairs = ["parse.key=true", "parse.headers=true", "ignore.error=true"];
        let lines = Lines::of(&pairs.map(str::to_owned)).unwrap();
        let letters =
            |bytes: Vec<u8>| Vec::from_iter(bytes.into_iter().filter(|byte| *byte >= b'a'));
        let mut chance = StdRng::seed_from_u64(1);
        for length in (0..20).cycle().take(5_000) {
            let line =
                Vec::from_iter((0..length).map(|_| b"ab\xff\t,:"[chance.random_range(0..6)]));
            let record = lines.record(&line).unwrap();
            let headers = record
                .headers
                .into_iter()
                .flat_map(|(key, value)| [Some(key), value]);
            let parts = headers
                .chain([record.key, record.value])
                .flatten()
                .flatten();
            assert_eq!(letters(parts.collect()), letters(line));
        }
    }
}
