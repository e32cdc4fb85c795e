//! Reads a state from a file: a dump, or lines of `{"key": ..., "value": ...}` written by an
//! application. Only hashes are kept per key, which suffices to detect duplicate keys and
//! differences from a topic.

use ottla_client::record::brief::quoted;
use std::collections::HashMap;
use std::hash::{Hash as _, Hasher as _};
use std::io::BufReader;
use std::path::Path;

use ottla_client::record::from_json;
use ottla_client::row::{Headers, Row};
use ottla_state::Digest;
use serde::Deserialize;
use serde_json::value::RawValue;
use twox_hash::{XxHash3_64, XxHash3_128};

use crate::commands::produce::input::{Line, Lines};
use crate::fault::{Exit, Fault, Outcome};
use crate::files;

#[derive(Deserialize)]
struct Written<'a> {
    #[serde(borrow)]
    key: &'a RawValue,
    #[serde(borrow)]
    value: &'a RawValue,
    #[serde(borrow)]
    headers: Option<&'a RawValue>,
}

struct KeyHashes {
    line: u64,
    /// The hash of the value. `None` if the line marks the key as absent.
    value: Option<u64>,
    headers: u64,
}

#[derive(Default)]
pub(super) struct StateFile {
    pub(super) digest: Digest,
    /// At least one line has a `headers` field, so headers are included in the comparison.
    pub(super) has_headers: bool,
    keys: HashMap<u128, KeyHashes>,
}

impl StateFile {
    pub(super) fn read(path: &Path) -> Outcome<StateFile> {
        let mut lines = Lines::new(BufReader::with_capacity(1 << 18, files::open(path)?));
        let mut file = StateFile::default();
        while let Some(Line { number, content }) = lines.next()? {
            content
                .and_then(|line| file.add(number, line.trim_ascii()))
                .map_err(|why| {
                    let what = format!(
                        "line {number} of {} is not a valid state record",
                        path.display()
                    );
                    Fault::new("E1722", Exit::Usage, what).why(why)
                })?;
        }
        Ok(file)
    }

    fn add(&mut self, number: u64, line: &[u8]) -> Result<(), String> {
        let line = match std::str::from_utf8(line) {
            Ok("") => return Ok(()),
            Ok(line) if !line.contains('\0') => line,
            _ => {
                return Err(
                    "the line is neither UTF-8, nor UTF-16 with a byte-order mark".to_owned(),
                );
            }
        };
        if !line.starts_with('{') {
            return Err("the line is not a JSON object; write a dump with -o ndjson".to_owned());
        }
        let written: Written<'_> = serde_json::from_str(line)
            .map_err(|why| why.to_string().replace(" line 1 column", " column"))?;
        let key = from_json::bytes(Some(written.key))?.ok_or("the key must not be null")?;
        let value = from_json::bytes(Some(written.value))?;
        let headers = written.headers.map(from_json::headers).transpose()?;
        self.has_headers |= headers.is_some();
        let headers = headers
            .iter()
            .flatten()
            .map(|(key, value)| (&key[..], value.as_deref()));
        let seen = KeyHashes {
            line: number,
            value: value.as_deref().map(XxHash3_64::oneshot),
            headers: hash(headers.clone()),
        };
        if let Some(KeyHashes { line, .. }) = self.keys.insert(XxHash3_128::oneshot(&key), seen) {
            return Err(format!("key {} is on line {line} already", quoted(&key)));
        }
        if let Some(value) = value {
            self.digest.add(&key, &value, headers);
        }
        Ok(())
    }

    /// Removes the key of a topic's record from the file's keys. Returns an error that describes
    /// the difference if the file does not match the record.
    pub(super) fn check_and_remove<'a>(
        &mut self,
        row: Row<'a, impl Headers<'a>>,
    ) -> Result<(), String> {
        let how = match self.keys.remove(&XxHash3_128::oneshot(row.key)) {
            None => "is missing in the file".to_owned(),
            Some(seen) if seen.value != row.value.map(XxHash3_64::oneshot) => {
                format!("has another value on line {}", seen.line)
            }
            Some(seen) if self.has_headers && seen.headers != hash(row.headers) => {
                format!("has other headers on line {}", seen.line)
            }
            Some(_) => return Ok(()),
        };
        Err(format!("key {} {how}", quoted(row.key)))
    }

    /// Returns the first line that has a value and whose key `check_and_remove` has not removed.
    pub(super) fn first_unmatched_line(&self) -> Option<u64> {
        self.keys
            .values()
            .filter_map(|seen| seen.value.and(Some(seen.line)))
            .min()
    }
}

fn hash<'a>(headers: impl Headers<'a>) -> u64 {
    let mut hasher = std::hash::DefaultHasher::new();
    headers.for_each(|header| header.hash(&mut hasher));
    hasher.finish()
}
