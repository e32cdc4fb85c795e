//! The keys of an erasure request, and their division into as few searches as possible.

use std::collections::{BTreeMap, BTreeSet};

use ottla_client::data_format::DataFormat;
use ottla_state::key_search::{ENCODINGS_MAX, KeyForm, MANY_KEYS_LEVEL, Search};

/// The keys of one search stay below the size limit of a state query.
const SEARCH_BYTES_MAX: usize = 3 << 20;

/// One key that is to be forgotten.
#[derive(Clone, Debug)]
pub struct Key {
    /// The key as the user wrote it.
    pub typed: String,
    pub form: KeyForm,
    /// The user has named the format or the schema.
    pub has_named_format: bool,
    /// Each stored key that is an encoding followed by a window of Kafka Streams counts too.
    pub is_windowed: bool,
    pub encodings: Vec<Vec<u8>>,
    /// The encodings for records that have the schema id in a header.
    pub bare_encodings: Vec<Vec<u8>>,
    /// See [`Search::schema_ids`].
    pub schema_ids: Option<BTreeSet<i32>>,
}

impl Key {
    /// Encodes a key without a schema. Without a format, it is text.
    pub fn new(typed: &str, format: Option<DataFormat>) -> Result<Key, String> {
        let bytes = format
            .unwrap_or(DataFormat::String)
            .encode(typed.as_bytes())?;
        // The bytes of a number may happen to be text.
        let form = match format {
            Some(DataFormat::Long | DataFormat::Double) => KeyForm::EightBytes,
            Some(DataFormat::Integer | DataFormat::Float) => KeyForm::FourBytes,
            Some(DataFormat::Short) => KeyForm::TwoBytes,
            _ => KeyForm::of(&bytes),
        };
        let number = format.filter(|_| !form.is_text());
        let number = number.and_then(|it| it.decode(&bytes));
        Ok(Key {
            typed: match format {
                Some(DataFormat::Bytes) => typed.to_owned(),
                _ => number.unwrap_or_else(|| typed.to_owned()),
            },
            form,
            has_named_format: format.is_some(),
            is_windowed: false,
            encodings: vec![bytes],
            bare_encodings: Vec::new(),
            schema_ids: (format != Some(DataFormat::Bytes)).then(BTreeSet::new),
        })
    }

    fn encoding_count(&self) -> usize {
        self.encodings.len() + self.bare_encodings.len()
    }

    /// Returns an upper bound on its size in a request, where a byte may take two.
    fn size_bytes(&self) -> usize {
        let all = self.encodings.iter().chain(&self.bare_encodings);
        self.typed.len() + 5 + all.map(|it| 2 * it.len() + 10).sum::<usize>()
    }
}

/// Returns the positions of the keys for each search. Below [`MANY_KEYS_LEVEL`], a broker would
/// take all encodings of a search for those of one key.
pub(super) fn batches(keys: &[Key], level: i16) -> Vec<Vec<usize>> {
    let mut by_schemas = BTreeMap::<_, Vec<usize>>::new();
    for (at, key) in keys.iter().enumerate() {
        by_schemas.entry(&key.schema_ids).or_default().push(at);
    }
    let mut batches = Vec::new();
    for same in by_schemas.into_values() {
        let (mut batch, mut count, mut size_bytes) = (Vec::new(), 0, 0);
        for at in same {
            let key = &keys[at];
            let fits = level >= MANY_KEYS_LEVEL
                && count + key.encoding_count() <= ENCODINGS_MAX
                && size_bytes + key.size_bytes() <= SEARCH_BYTES_MAX;
            if !fits && !batch.is_empty() {
                batches.push(std::mem::take(&mut batch));
                (count, size_bytes) = (0, 0);
            }
            batch.push(at);
            count += key.encoding_count();
            size_bytes += key.size_bytes();
        }
        batches.push(batch);
    }
    batches
}

/// Adds the keys of one batch to an empty search.
pub(super) fn search_for(keys: &[&Key], mut search: Search) -> Search {
    for (number, key) in keys.iter().enumerate() {
        search.typed.push(key.typed.clone());
        search.keys.extend_from_slice(&key.encodings);
        search.key_numbers.resize(search.keys.len(), number);
    }
    let with_ids = search.keys.len();
    for (number, key) in keys.iter().enumerate() {
        search.keys.extend_from_slice(&key.bare_encodings);
        search.key_numbers.resize(search.keys.len(), number);
    }
    search.bare_from = (search.keys.len() > with_ids).then_some(with_ids);
    search.schema_ids = keys.first().and_then(|it| it.schema_ids.clone());
    search.has_long_keys = keys.iter().all(|it| it.form == KeyForm::EightBytes);
    search
}

#[cfg(test)]
mod tests {
    use ottla_state::query::encode;

    use super::*;

    fn keys(count: usize, width: usize) -> Vec<Key> {
        let typed = (0..count).map(|number| format!("{number:ä>width$}"));
        typed.map(|it| Key::new(&it, None).unwrap()).collect()
    }

    #[test]
    fn older_brokers_get_one_key_in_each_search() {
        assert_eq!(batches(&keys(3, 1), 2), [[0], [1], [2]]);
        assert_eq!(batches(&keys(3, 1), 3), [[0, 1, 2]]);
    }

    #[test]
    fn every_key_is_in_one_search_that_a_broker_accepts() {
        for (count, width) in [(120_000, 1), (2_000, 500)] {
            let keys = keys(count, width);
            let batches = batches(&keys, 3);
            assert_eq!(batches.concat(), Vec::from_iter(0..count));
            assert_eq!(batches.len(), 2);
            for batch in batches {
                let batch = Vec::from_iter(batch.iter().map(|at| &keys[*at]));
                let search = search_for(&batch, Search::default());
                assert!(search.keys.len() <= ENCODINGS_MAX);
                assert!(encode(&search, 0).len() <= SEARCH_BYTES_MAX);
            }
        }
    }
}
