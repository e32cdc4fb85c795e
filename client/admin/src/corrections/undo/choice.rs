//! Selects the writes of a period that are undone.

use ottla_client::error::{Error, Outcome};
use ottla_client::row;
use ottla_client::value_codec::ValueCodec;
use ottla_state::topic::{Entry, Pages, ResolvedCut};
use ottla_state::{At, Brokers, Offsets};
use serde::{Deserialize, Serialize};

use super::history::Undone;
use crate::fields::DEPTH_MAX;
use crate::filter::Filter;
use crate::version::Version;

/// The header of every record that an undo writes. Its value is the start of the undo's period.
pub(super) const UNDO_HEADER: &str = "ottla-undo";

/// A write is undone if it meets all of these conditions. The default selects every write.
#[derive(Clone, Debug, Default)]
pub struct Choice {
    pub prefix: Vec<u8>,
    /// The record has each of these headers.
    pub headers: Vec<Header>,
    /// One of these producers wrote the record.
    pub producer_ids: Vec<i64>,
    pub filter: Filter,
    /// Only the changes of these fields are undone.
    pub fields: Vec<FieldPath>,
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
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FieldPath(pub(super) Vec<String>);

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
        if self.headers.is_empty() && self.producer_ids.is_empty() {
            let what = "an undo without a header or a producer id needs the end of its period";
            return Err(Error::invalid_input(what).hint("add --to TIME, or --to latest"));
        }
        Ok(At::Latest)
    }

    /// Returns those of the `records` that meet the conditions on producers, headers and values.
    pub(super) fn among(
        &self,
        brokers: &mut dyn Brokers,
        codec: &mut dyn ValueCodec,
        cut: &ResolvedCut,
        mut records: Vec<Offsets>,
    ) -> Outcome<Vec<Offsets>> {
        let none = vec![Offsets::default(); records.len()];
        if !self.producer_ids.is_empty() {
            let mut theirs = none.clone();
            cut.origins(brokers, &records, |partition, origin| {
                if self.producer_ids.contains(&origin.producer_id) {
                    theirs[partition].insert_range(origin.offsets);
                }
            })?;
            records = records
                .iter()
                .zip(&theirs)
                .map(|(all, it)| all & it)
                .collect();
        }
        if self.headers.is_empty() && self.filter.is_empty() {
            return Ok(records);
        }
        let mut chosen = none;
        let mut pages = Pages::of(cut, &records);
        while let Some(page) = pages.next(brokers)? {
            let partition = page.partition;
            page.each(|record| -> Outcome {
                let has = |Header(name, value): &Header| {
                    (record.headers()).any(|it| it == (name.as_bytes(), Some(value.as_bytes())))
                };
                let mut passes = || {
                    let record = record.to_owned();
                    self.passes_filter(Entry { partition, record }, &cut.topic, codec)
                };
                if self.headers.iter().all(has) && (self.filter.is_empty() || passes()?) {
                    chosen[partition as usize].insert(record.offset.0);
                }
                Ok(())
            })?;
        }
        Ok(chosen)
    }

    /// A correction repeats the headers and the fields of another write. Choosing it by those would
    /// bring back what it has undone, so only [`UNDO_HEADER`] chooses it.
    pub(super) fn takes_kind_of(&self, version: &Version) -> bool {
        let takes_corrections = self.headers.iter().any(|it| it.0 == UNDO_HEADER);
        self.headers.is_empty() && self.filter.is_empty()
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
