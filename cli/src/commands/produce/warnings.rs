//! The warnings of `ottla produce` without `--input`, which stores its lines as they are.

use ottla_client::record::Record;
use ottla_protocol::schema_id::Part;
use ottla_registry::import::{bytes_of, id_of};

use super::ProduceArgs;
use super::input::Line;
use super::structured::{form_of, refuse_other_output};
use crate::arguments::ClientArgs;
use crate::fault::Outcome;
use crate::output::notice;
use crate::registry::subjects::RemoteSubjects;

pub(super) struct Warnings<'a> {
    topic: &'a str,
    subjects: RemoteSubjects<'a>,
    /// The parts that have not had unencoded bytes yet.
    watched: Vec<Part>,
    /// The user has not said what the lines of standard input are.
    may_be_export: bool,
}

impl<'a> Warnings<'a> {
    pub(super) fn new(args: &'a ProduceArgs, client: &'a ClientArgs) -> Self {
        Warnings {
            topic: &args.topic,
            subjects: RemoteSubjects::for_warnings(client),
            watched: if args.no_encode {
                Vec::new()
            } else {
                vec![Part::Key, Part::Value]
            },
            may_be_export: args.values.is_empty() && args.format.is_none(),
        }
    }

    /// Warns of an export in a text format, and refuses an output whose lines mean nothing.
    pub(super) fn check_line(&mut self, line: &Line) -> Outcome {
        let (true, Ok(content)) = (self.may_be_export, &line.content) else {
            return Ok(());
        };
        self.may_be_export = content == b"[";
        refuse_other_output(content, None)?;
        if let Some(form) = form_of(content) {
            notice!(
                "warning: the input looks like an export, but each line is stored as a value; {} \
                 restores its records",
                form.flag()
            );
        }
        Ok(())
    }

    pub(super) fn check_record(&mut self, record: &Record) {
        let is_plain =
            |part: &mut Part| bytes_of(record, *part).is_some() && id_of(record, *part).is_none();
        for part in self.watched.extract_if(.., is_plain) {
            let (name, subject) = (part.name(), part.subject(self.topic));
            if let Ok(Some(_)) = self.subjects.latest_id(&subject) {
                notice!(
                    "warning: the topic has a schema, but {name}s are written unencoded, so its \
                     consumers may fail; add --{name}-schema {subject}, or --no-encode"
                );
            }
        }
    }
}
