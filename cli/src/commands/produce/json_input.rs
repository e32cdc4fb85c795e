//! `--input json`: objects that follow each other or are in an array, each on one line or indented.

use std::collections::BTreeMap;

use ottla_client::record::Record;
use ottla_client::record::from_json::Content;
use serde_json::value::RawValue;

use super::input::{LINE_SIZE_BYTES_MAX, Line};
use super::structured::{InputArgs, Read, is_field, is_field_of_history};

const UNCLOSED: &str = "the JSON object is not closed";

pub(super) struct JsonInput<'a> {
    args: &'a InputArgs,
    /// The line on which the open array began.
    array_line: Option<u64>,
    /// The open object, its first line, and the number of its open braces.
    object: Vec<u8>,
    object_line: u64,
    depth: usize,
}

impl<'a> JsonInput<'a> {
    pub(super) fn new(args: &'a InputArgs) -> Self {
        JsonInput {
            args,
            array_line: None,
            object: Vec::new(),
            object_line: 0,
            depth: 0,
        }
    }

    pub(super) fn read(&mut self, Line { number, content }: Line) -> Vec<Read> {
        let mut all = Vec::new();
        // Nested objects are indented, so a damaged line does not hide the following ones.
        let is_new = !content.as_ref().is_ok_and(|line| !line.starts_with(b"{"));
        if is_new || self.object.len() > LINE_SIZE_BYTES_MAX {
            all.extend(self.abandon());
        }
        if let Err(why) = content.and_then(|line| self.split(number, &line, &mut all)) {
            all.push((number, Err(why)));
        }
        all
    }

    pub(super) fn finish(&mut self) -> Vec<Read> {
        let why = "the JSON array is not closed, so the input may be incomplete";
        let array = self.array_line.map(|line| (line, Err(why.to_owned())));
        self.abandon().into_iter().chain(array).collect()
    }

    fn abandon(&mut self) -> Option<Read> {
        self.object.clear();
        (std::mem::take(&mut self.depth) > 0).then(|| (self.object_line, Err(UNCLOSED.to_owned())))
    }

    fn split(&mut self, number: u64, line: &[u8], all: &mut Vec<Read>) -> Result<(), String> {
        let (mut is_in_string, mut is_escaped) = (false, false);
        let mut start = 0;
        for (at, byte) in line.iter().enumerate() {
            match (self.depth, byte) {
                _ if is_in_string => {
                    is_in_string = is_escaped || *byte != b'"';
                    is_escaped = !is_escaped && *byte == b'\\';
                }
                (0, b'{') => (start, self.object_line, self.depth) = (at, number, 1),
                (0, b'[') if self.array_line.is_none() => self.array_line = Some(number),
                (0, b']') if self.array_line.is_some() => self.array_line = None,
                (0, b',' | b' ' | b'\t' | b'\r' | b'\n') => {}
                (0, _) => {
                    self.array_line.take_if(|line| *line == number);
                    let why = "the line is not a JSON object; without --input, each line is \
                               produced as a value";
                    return Err(why.to_owned());
                }
                (_, b'"') => is_in_string = true,
                (_, b'{') => self.depth += 1,
                (1, b'}') => {
                    self.object.extend_from_slice(&line[start..=at]);
                    all.push((self.object_line, self.record()));
                    self.object.clear();
                    self.depth = 0;
                }
                (_, b'}') => self.depth -= 1,
                _ => {}
            }
        }
        if self.depth > 0 {
            self.object.extend_from_slice(&line[start..]);
        }
        Ok(())
    }

    fn record(&self) -> Result<Record, String> {
        let fields: BTreeMap<String, &RawValue> = serde_json::from_slice(&self.object)
            .map_err(|why| format!("the object is not valid JSON ({why})"))?;
        let is_export = fields.contains_key("offset");
        let is_known = |name| is_field(name) || (is_export && is_field_of_history(name));
        if let Some(name) = fields.keys().find(|name| !is_known(name)) {
            return Err(format!(
                "unknown record field {name:?}; without --input, each line is produced as a value"
            ));
        }
        let get = |name: &str| fields.get(name).copied();
        let given = |name: &str| get(name).filter(|json| json.get() != "null");
        let content = Content {
            key: get("key"),
            value: get("value")
                .ok_or("the field \"value\" is missing; use null for a tombstone")?,
            headers: given("headers"),
            key_schema_id: given("key_schema_id"),
            key_bytes: given("key_bytes"),
            value_schema_id: given("value_schema_id"),
            value_message: given("value_message"),
        };
        let text = |name: &str| Some(get(name)?.get().trim_matches('"').to_owned());
        self.args.with_position(content.record()?, text)
    }
}
