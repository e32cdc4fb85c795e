//! Looks for keys in record batches.

use std::collections::BTreeSet;

use ottla_protocol::batch::RecordBatchView;
use ottla_protocol::record::{RecordError, RecordLimits, RecordRef, Records};
use ottla_protocol::schema_id::Part;

use super::observations::sample;
use super::{FORGET_HEADER, Gone, Hit, KeyNumber, KeyOffsets, Observations, Place, Search, Status};

/// What some files have of the keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Finding {
    pub values: u64,
    /// The keys that have those values.
    pub keys: BTreeSet<KeyNumber>,
    pub last_values: KeyOffsets,
    /// The last tombstones with [`FORGET_HEADER`] outside transactions.
    pub tombstones: KeyOffsets,
    /// The largest timestamp of the records of all keys.
    pub newest_ms: i64,
    /// Why there may be further values.
    pub doubt: Option<String>,
    pub observations: Observations,
}

fn raise(offsets: &mut KeyOffsets, key: usize, offset: i64) {
    let last = offsets.entry(key).or_insert(offset);
    *last = offset.max(*last);
}

impl Finding {
    pub fn is_clean(&self) -> bool {
        self.values == 0 && self.doubt.is_none()
    }

    pub fn add_doubt(&mut self, why: impl ToString) {
        self.doubt.get_or_insert_with(|| why.to_string());
    }

    pub fn add(&mut self, other: &Finding) {
        self.values += other.values;
        self.keys.extend(&other.keys);
        self.observations.add(&other.observations);
        self.newest_ms = self.newest_ms.max(other.newest_ms);
        other.doubt.iter().for_each(|why| self.add_doubt(why));
        for (key, offset) in &other.last_values {
            raise(&mut self.last_values, *key, *offset);
        }
        for (key, offset) in &other.tombstones {
            raise(&mut self.tombstones, *key, *offset);
        }
    }

    /// Searches whole batches, which may be followed by zeros.
    pub fn read(&mut self, search: &Search, mut bytes: &[u8], limits: RecordLimits) {
        while let Ok(batch) = RecordBatchView::parse(bytes) {
            bytes = &bytes[batch.size_bytes()..];
            if let Err(error) = self.read_batch(search, batch, limits) {
                let offset = batch.base_offset().0;
                self.add_doubt(format_args!(
                    "the batch at offset {offset} cannot be read: {error}"
                ));
            }
        }
        if bytes.iter().any(|byte| *byte != 0) {
            self.add_doubt("some bytes are not part of a whole batch");
        }
    }

    fn read_batch(
        &mut self,
        search: &Search,
        batch: RecordBatchView<'_>,
        limits: RecordLimits,
    ) -> Result<(), RecordError> {
        let batch = batch.check()?;
        self.newest_ms = self.newest_ms.max(batch.header().max_timestamp);
        if batch.is_control() {
            return Ok(());
        }
        let mut records = Records::of(batch, limits)?;
        while let Some(record) = records.next_ref() {
            let record = record?;
            self.read_headers(search, &record);
            match (record.key(), record.value()) {
                (Some(key), Some(_)) => self.read_value(search, key, &record),
                (Some(key), None) => {
                    self.read_tombstone(search, key, &record, batch.is_transactional());
                }
                (None, _) => {}
            }
        }
        Ok(())
    }

    fn read_value(&mut self, search: &Search, key: &[u8], record: &RecordRef<'_>) {
        let header = id_header(record);
        let seen = &mut self.observations;
        let form = search.form_of(key, header);
        seen.forms.entry(form).or_insert_with(|| sample(key));
        let encodings = search.encodings(key).iter();
        let mut meant = encodings
            .filter(|it| search.is_meant(**it, header))
            .peekable();
        if meant.peek().is_some() {
            self.values += 1;
            for index in meant {
                self.keys.insert(search.key_number(*index));
                raise(&mut self.last_values, *index, record.offset.0);
            }
            return;
        }
        for number in search.with_window(key) {
            seen.add_window(number, key);
        }
        let numbers = search.spelled_as(key, header);
        if !numbers.is_empty() && !search.is_same_in_json(key) {
            for number in numbers {
                let spelling = seen.other_spellings.entry(number);
                spelling.or_insert_with(|| sample(key));
            }
        }
        if self.doubt.is_none() {
            self.doubt = search.other_encoding(key, header);
        }
    }

    fn read_tombstone(
        &mut self,
        search: &Search,
        key: &[u8],
        record: &RecordRef<'_>,
        is_transactional: bool,
    ) {
        let own_headers = [FORGET_HEADER, Part::Key.header()].map(str::as_bytes);
        self.observations.deleted.extend(search.with_window(key));
        for index in search.encodings(key) {
            if !is_transactional && record.headers().any(|it| it.0 == FORGET_HEADER.as_bytes()) {
                raise(&mut self.tombstones, *index, record.offset.0);
            }
            let number = search.key_number(*index);
            self.observations.deleted.insert(number);
            if record.headers().any(|it| !own_headers.contains(&it.0)) {
                self.observations.deleted_with_headers.insert(number);
            }
        }
    }

    fn read_headers(&mut self, search: &Search, record: &RecordRef<'_>) {
        let texts = record.headers().filter_map(|it| str::from_utf8(it.1?).ok());
        for number in texts.flat_map(|text| search.keys_with_id(text)) {
            let own = record.key().map_or(&[][..], |key| search.encodings(key));
            if own.iter().all(|it| search.key_number(*it) != *number) {
                self.observations.in_headers.insert(*number);
            }
        }
    }

    /// Returns where tombstones must be to remove the values, if none below `lowest` does.
    pub fn needs(&self, lowest: i64) -> KeyOffsets {
        let all = self.last_values.iter();
        all.map(|(key, offset)| (*key, lowest.max(offset.saturating_add(1))))
            .collect()
    }

    /// Returns a hit for the values, if there are any, and another if the search was incomplete.
    pub fn hits(&self, place: Place, location: &str, gone: Gone, note: &str) -> Vec<Hit> {
        let has = (self.values > 0).then(|| Hit {
            gone,
            keys: self.keys.clone(),
            ..Hit::new(place, location, Status::Has(self.values), note)
        });
        let doubt = self
            .doubt
            .iter()
            .map(|why| Hit::new(place, location, Status::MayHave, why));
        has.into_iter().chain(doubt).collect()
    }
}

fn id_header<'r>(record: &RecordRef<'r>) -> Option<&'r [u8]> {
    let name = Part::Key.header().as_bytes();
    record.headers().filter(|it| it.0 == name).last()?.1
}

#[cfg(test)]
mod tests {
    use ottla_protocol::batch::{BatchBuilder, Compression};

    use super::*;

    fn batch(mut builder: BatchBuilder, key: &[u8]) -> Vec<u8> {
        builder.append(1, Some(key), Some(b"secret"), &[]);
        builder.append(2, Some(key), None, &[(FORGET_HEADER.as_bytes(), None)]);
        builder.build().unwrap().bytes().to_vec()
    }

    fn find(key: &[u8], schema_ids: Option<&[i32]>, bytes: &[u8]) -> Finding {
        let search = Search {
            keys: vec![key.to_vec()],
            schema_ids: schema_ids.map(|ids| ids.iter().copied().collect()),
            ..Search::default()
        };
        let mut finding = Finding::default();
        finding.read(&search, bytes, RecordLimits::default());
        finding
    }

    #[test]
    fn no_changed_or_missing_byte_hides_a_value() {
        for codec in Compression::ALL {
            let bytes = batch(BatchBuilder::new().compression(codec), b"k");
            let padded = [&bytes[..], &[0; 100]].concat();
            assert!(find(b"other", None, &padded).is_clean());
            assert_eq!(find(b"k", None, &padded).needs(0), [(0, 1)].into());
            for at in 0..bytes.len() {
                for bit in 0..8 {
                    let mut changed = bytes.clone();
                    changed[at] ^= 1 << bit;
                    assert!(!find(b"k", None, &changed).is_clean());
                }
                assert!(at < 12 || !find(b"k", None, &bytes[..at]).is_clean());
            }
        }
    }

    #[test]
    fn each_of_several_keys_has_its_own_values_spellings_and_remains() {
        let typed = ["1", "2", "3", "4", "5"];
        let search = Search {
            keys: typed.map(Vec::from).into(),
            key_numbers: (0..5).collect(),
            typed: typed.map(String::from).into(),
            schema_ids: Some([].into()),
            ..Search::default()
        };
        let long = 2_i64.to_be_bytes();
        let mut batch = BatchBuilder::new();
        batch.append(1, Some(b"1"), Some(b"v"), &[(b"customer", Some(b"1"))]);
        batch.append(1, Some(&long), Some(b"v"), &[]);
        batch.append(1, Some(b"3"), None, &[(b"name", Some(b"Anna"))]);
        batch.append(1, Some(b"4"), None, &[(FORGET_HEADER.as_bytes(), None)]);
        batch.append(1, None, Some(b"v"), &[(b"customer", Some(b"5"))]);
        let mut finding = Finding::default();
        let batch = batch.build().unwrap();
        finding.read(&search, batch.bytes(), RecordLimits::default());
        assert_eq!(finding.keys, [0].into());
        assert!(finding.doubt.is_some());
        let seen = finding.observations;
        assert_eq!(seen.other_spellings, [(1, long.to_vec())].into());
        assert_eq!(seen.deleted, [2, 3].into());
        assert_eq!(seen.deleted_with_headers, [2].into());
        assert_eq!(seen.in_headers, [4].into());
    }

    #[test]
    fn a_tombstone_that_may_be_aborted_does_not_count() {
        for (is_transactional, count) in [(false, 1), (true, 0)] {
            let bytes = batch(BatchBuilder::new().transactional(is_transactional), b"k");
            let finding = find(b"k", None, &bytes);
            assert_eq!((finding.values, finding.tombstones.len()), (1, count));
        }
    }

    #[test]
    fn a_key_that_may_have_another_encoding_is_a_doubt() {
        let encoded = batch(BatchBuilder::new(), b"\0\0\0\0\x07\x02k");
        assert!(!find(b"k", Some(&[6]), &encoded).is_clean());
        assert!(find(b"k", Some(&[7]), &encoded).is_clean());
        assert!(find(b"k", None, &encoded).is_clean());
        let spaced = batch(BatchBuilder::new(), br#"{"id": 1}"#);
        assert!(!find(br#"{"id":1}"#, Some(&[]), &spaced).is_clean());
        assert!(find(br#"{"id":2}"#, Some(&[]), &spaced).is_clean());
        for (typed, stored) in [
            (r#"{"a":"ü","b":1}"#, r#"{"b":1,"a":"\u00fc"}"#),
            ("anna", r#""anna""#),
            ("anna", r#"{"schema":{},"payload":"anna"}"#),
        ] {
            let bytes = batch(BatchBuilder::new(), stored.as_bytes());
            let finding = find(typed.as_bytes(), Some(&[]), &bytes);
            assert!(finding.values == 0 && finding.doubt.is_some(), "{stored}");
        }
    }

    #[test]
    fn another_encoding_of_a_protobuf_key_is_a_doubt() {
        let with_id = |rest: &[u8]| [b"\0\0\0\0\x01", rest].concat();
        let search = Search {
            keys: vec![with_id(b"\0\x08\x01\x12\x02us")],
            bare_from: Some(1),
            schema_ids: Some([1].into()),
            has_protobuf: true,
            ..Search::default()
        };
        for (stored, is_same) in [
            (&b"\0\x12\x02us\x08\x01"[..], true),
            (b"\x02\0\x08\x01\x12\x02us", true),
            (b"\0\x08\x01\x12\x02us\x18\0", true),
            (b"\0\x08\x02\x12\x02us", false),
            (b"\x02\x02\x08\x01\x12\x02us", false),
        ] {
            let doubt = search.other_encoding(&with_id(stored), None);
            assert_eq!(doubt.is_some(), is_same, "{stored:?}");
        }
    }

    #[test]
    fn the_same_bytes_with_another_schema_are_another_key() {
        // Schema 2 has the fields of schema 1 in reverse order.
        let search = Search {
            keys: [&b"\0\0\0\0\x01ab"[..], b"\0\0\0\0\x02ba", b"ab", b"ba"]
                .map(Vec::from)
                .into(),
            bare_from: Some(2),
            schema_ids: Some([1, 2].into()),
            ..Search::default()
        };
        assert!(search.other_encoding(b"ab", None).is_some());
        assert!(search.other_encoding(b"ac", None).is_none());
        for (id, expected) in [
            (&[0, 0, 0, 0, 1][..], (1, false)),
            (&[0, 0, 0, 0, 2], (0, false)),
            (&[0, 0, 0, 0, 3], (0, true)),
            (&[1; 17], (0, true)),
        ] {
            let mut batch = BatchBuilder::new();
            let header = (Part::Key.header().as_bytes(), Some(id));
            batch.append(1, Some(b"ab"), Some(b"secret"), &[header]);
            let mut finding = Finding::default();
            finding.read(
                &search,
                batch.build().unwrap().bytes(),
                RecordLimits::default(),
            );
            assert_eq!(
                (finding.values, finding.doubt.is_some()),
                expected,
                "{id:?}"
            );
        }
    }
}
