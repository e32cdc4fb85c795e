//! Selects the writes of a period that are undone.

use std::collections::BTreeSet;
use std::fmt;

use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_client::row;
use ottla_client::value_codec::ValueCodec;
use ottla_state::query::Writer;
use ottla_state::topic::Entry;
use ottla_state::{At, Brokers, Offsets};
use serde::{Deserialize, Serialize};

use super::history::Undone;
use super::records::Records;
use crate::fields::{DEPTH_MAX, child_path};
use crate::filter::Filter;
use crate::version::Version;

/// The header of every record that an undo writes. Its value is the start of the undo's period.
pub(super) const UNDO_HEADER: &str = "ottla-undo";

/// A write is undone if it meets all of these conditions. The default selects every write.
#[derive(Clone, Debug, Default)]
pub struct Choice {
    pub prefix: Vec<u8>,
    /// The record has one of these keys.
    pub keys: BTreeSet<Vec<u8>>,
    /// The record has each of these headers.
    pub headers: Vec<Header>,
    /// One of these producers wrote the record.
    pub producer_ids: Vec<i64>,
    /// A client with one of these ids wrote the record.
    pub client_ids: Vec<String>,
    /// One of these users wrote the record. Each is a principal, with or without `User:`.
    pub users: Vec<String>,
    pub filter: Filter,
    /// Only the changes of these fields are undone.
    pub fields: Vec<FieldPath>,
}

/// The records of a period that meet the conditions, by partition.
pub(super) struct Chosen {
    pub(super) certain: Vec<Offsets>,
    /// These meet all conditions but that on the writer, who is unknown.
    pub(super) of_unknown_writers: Vec<Offsets>,
    /// These may meet the conditions, but are in open transactions.
    pub(super) open: Vec<Offsets>,
}

impl Chosen {
    pub(super) fn unknown_count(&self) -> u64 {
        self.of_unknown_writers.iter().map(Offsets::len).sum()
    }
}

#[derive(Clone, Debug)]
pub struct Header(String, String);

impl std::str::FromStr for Header {
    type Err = String;

    fn from_str(text: &str) -> Result<Header, String> {
        let header = text.split_once('=');
        let header = header.map(|(name, value)| Header(name.to_owned(), value.to_owned()));
        header.ok_or_else(|| format!("the header {text:?} is not NAME=VALUE"))
    }
}

/// The names that lead to a field. It is written as `address.city`, or as a diff shows it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct FieldPath(pub(super) Vec<String>);

impl FieldPath {
    /// Whether this is the field `outer`, or a field inside it.
    pub(super) fn is_in(&self, outer: &FieldPath) -> bool {
        self.0.starts_with(&outer.0)
    }

    /// Whether the field that a plan shows as `shown` is this one, or is inside it. The path
    /// `value` also names a whole value.
    pub(super) fn contains(&self, shown: &str) -> bool {
        if shown.is_empty() {
            return self.0 == ["value"];
        }
        let rest = shown.strip_prefix(&self.to_string());
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
    }
}

impl fmt::Display for FieldPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut names = self.0.iter();
        names.try_for_each(|name| f.write_str(&child_path("", name)))
    }
}

impl std::str::FromStr for FieldPath {
    type Err = String;

    fn from_str(text: &str) -> Result<FieldPath, String> {
        let invalid = || format!("{text:?} is not a field such as address.city or .\"e-mail\"");
        let mut names = Vec::new();
        let mut rest = text.strip_prefix('.').unwrap_or(text);
        while names.len() < DEPTH_MAX {
            let end = if rest.starts_with('"') {
                let mut strings = serde_json::Deserializer::from_str(rest).into_iter::<String>();
                names.push(strings.next().and_then(Result::ok).ok_or_else(invalid)?);
                strings.byte_offset()
            } else {
                let name = rest
                    .split(['.', '['])
                    .next()
                    .filter(|name| !name.is_empty());
                let name = name.ok_or_else(invalid)?;
                names.push(name.to_owned());
                name.len()
            };
            match rest.as_bytes().get(end) {
                None => return Ok(FieldPath(names)),
                Some(b'.') => rest = &rest[end + 1..],
                Some(b'[') => return Err(format!("{text:?} is in an array; name the whole array")),
                Some(_) => return Err(invalid()),
            }
        }
        Err(format!("{text:?} has more than {DEPTH_MAX} levels"))
    }
}

impl Choice {
    /// Returns the end of a period for which the user has named none. Unless the writer is named, a
    /// second run up to the present would undo the good writes since the first.
    pub fn default_end(&self) -> Outcome<At> {
        if !self.names_writer() {
            let what = "an undo that names no writer and no header needs the end of its period";
            return Err(Error::invalid_input(what).hint("add --to TIME, or --to latest"));
        }
        Ok(At::Latest)
    }

    pub(super) fn names_writer(&self) -> bool {
        !self.headers.is_empty() || !self.producer_ids.is_empty() || self.names_client()
    }

    pub(super) fn names_client(&self) -> bool {
        !self.client_ids.is_empty() || !self.users.is_empty()
    }

    pub(super) fn takes_key(&self, key: &[u8]) -> bool {
        key.starts_with(&self.prefix) && (self.keys.is_empty() || self.keys.contains(key))
    }

    fn takes_writer(&self, writer: &Writer) -> bool {
        let principal: &str = &writer.principal;
        let is_user =
            |user: &String| user == principal || principal.strip_prefix("User:") == Some(user);
        let is_client = |id: &String| **id == *writer.client_id;
        (self.users.is_empty() || self.users.iter().any(is_user))
            && (self.client_ids.is_empty() || self.client_ids.iter().any(is_client))
    }

    /// Returns the records of the period that meet the conditions on writers, headers and values.
    pub(super) fn among(
        &self,
        brokers: &mut dyn Brokers,
        codec: &mut dyn ValueCodec,
        records: &Records,
        includes_open: bool,
    ) -> Outcome<Chosen> {
        let mut offsets = records.of_period.clone();
        if includes_open {
            let pairs = offsets.iter_mut().zip(&records.open_at_end);
            pairs.for_each(|(all, open)| *all |= open);
        }
        let mut unknown = vec![Offsets::default(); offsets.len()];
        if !self.producer_ids.is_empty() || self.names_client() {
            offsets = self.by_origin(brokers, records, &offsets, &mut unknown)?;
        }
        if !self.headers.is_empty() || !self.filter.is_empty() {
            offsets = self.by_content(brokers, codec, records, &offsets)?;
        }
        let mut open = Vec::new();
        for (all, of_period) in offsets.iter_mut().zip(&records.of_period) {
            open.push(&*all - of_period);
            *all = &*all & of_period;
        }
        let pairs = || offsets.iter().zip(&unknown);
        Ok(Chosen {
            open,
            certain: pairs().map(|(all, unknown)| all - unknown).collect(),
            of_unknown_writers: pairs().map(|(all, unknown)| all & unknown).collect(),
        })
    }

    /// The result includes the records whose writer matters but is `unknown`.
    fn by_origin(
        &self,
        brokers: &mut dyn Brokers,
        records: &Records,
        offsets: &[Offsets],
        unknown: &mut [Offsets],
    ) -> Outcome<Vec<Offsets>> {
        let mut theirs = vec![Offsets::default(); unknown.len()];
        let mut knows_any = None;
        (records.source).origins(brokers, offsets, |partition, origin| {
            *knows_any.get_or_insert(false) |= origin.writer.is_some();
            if (self.producer_ids.is_empty() || self.producer_ids.contains(&origin.producer_id))
                && (origin.writer.as_ref()).is_none_or(|writer| self.takes_writer(writer))
            {
                theirs[partition].insert_range(origin.offsets.clone());
                if origin.writer.is_none() && self.names_client() {
                    unknown[partition].insert_range(origin.offsets);
                }
            }
        })?;
        if self.names_client() && knows_any == Some(false) {
            let topic = &records.latest.cut.topic;
            let what = format!("no write of the period in \"{topic}\" has a known writer");
            return Err(Error::new(Reason::WriterUnknown, ErrorKind::NotFound, what)
                .why("writers are kept from feature level 3, for as long as the topic's window")
                .hint("choose the writes by their period, producer id, headers or values"));
        }
        let pairs = offsets.iter().zip(&theirs);
        Ok(pairs.map(|(all, theirs)| all & theirs).collect())
    }

    fn by_content(
        &self,
        brokers: &mut dyn Brokers,
        codec: &mut dyn ValueCodec,
        records: &Records,
        offsets: &[Offsets],
    ) -> Outcome<Vec<Offsets>> {
        let mut chosen = vec![Offsets::default(); offsets.len()];
        let topic = &records.latest.cut.topic;
        (records.source).records(brokers, offsets, |partition, record| {
            let has = |Header(name, value): &Header| {
                (record.headers()).any(|it| it == (name.as_bytes(), Some(value.as_bytes())))
            };
            let mut passes = || {
                let record = record.to_owned();
                self.passes_filter(Entry { partition, record }, topic, codec)
            };
            if self.headers.iter().all(has) && (self.filter.is_empty() || passes()?) {
                chosen[partition as usize].insert(record.offset.0);
            }
            Ok(())
        })?;
        Ok(chosen)
    }

    /// A correction repeats the headers and the fields of another write, and may have its user.
    /// Choosing it by those would bring back what it has undone, so it needs [`UNDO_HEADER`].
    pub(super) fn takes_kind_of(&self, version: &Version) -> bool {
        let takes_corrections = self.headers.iter().any(|it| it.0 == UNDO_HEADER);
        self.headers.is_empty() && self.filter.is_empty() && !self.names_client()
            || Undone::of_record(&version.entry.record).is_some() == takes_corrections
    }

    fn passes_filter(
        &self,
        entry: Entry,
        topic: &str,
        codec: &mut dyn ValueCodec,
    ) -> Outcome<bool> {
        let mut record = row::of_entry(&entry).into_record();
        record.decoded = codec.decoded(topic, &entry);
        if record.decoded.value.is_none() {
            // This fails if the cause is a registry that does not answer.
            Version::of(entry, topic, codec)?;
        }
        self.filter
            .check_times(&record)
            .map_err(Error::invalid_input)?;
        Ok(self.filter.passes(&record))
    }
}
