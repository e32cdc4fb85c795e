//! Avro's container format without compression, and the few types that manifests use.

use std::collections::BTreeMap;

use bytes::Bytes;

const MAGIC: &[u8] = b"Obj\x01";
const SYNC_BYTES: usize = 16;

#[derive(Default)]
pub(crate) struct Encoder(pub(crate) Vec<u8>);

impl Encoder {
    pub(crate) fn long(&mut self, number: i64) {
        let mut zigzag = ((number << 1) ^ (number >> 63)) as u64;
        while zigzag >= 0x80 {
            self.0.push(zigzag as u8 | 0x80);
            zigzag >>= 7;
        }
        self.0.push(zigzag as u8);
    }

    /// Writes the second branch of `["null", "long"]`.
    pub(crate) fn some_long(&mut self, number: i64) {
        self.long(1);
        self.long(number);
    }

    pub(crate) fn bytes(&mut self, bytes: &[u8]) {
        self.long(bytes.len() as i64);
        self.0.extend_from_slice(bytes);
    }

    /// Writes an array or a map as one block.
    pub(crate) fn block<T>(&mut self, items: &[T], put: impl Fn(&mut Encoder, &T)) {
        if !items.is_empty() {
            self.long(items.len() as i64);
            items.iter().for_each(|item| put(self, item));
        }
        self.long(0);
    }
}

/// Reads what [`Encoder`] wrote. Every method returns `None` for other bytes.
pub(crate) struct Decoder<'a>(pub(crate) &'a [u8]);

impl<'a> Decoder<'a> {
    pub(crate) fn long(&mut self) -> Option<i64> {
        let mut zigzag = 0_u64;
        for shift in (0..64).step_by(7) {
            let byte = *self.0.split_off_first()?;
            zigzag |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some((zigzag >> 1) as i64 ^ -((zigzag & 1) as i64));
            }
        }
        None
    }

    /// Reads a count or a size, which is small enough to be added to others.
    pub(crate) fn count(&mut self) -> Option<u64> {
        u64::try_from(self.long()?).ok().filter(|it| *it < 1 << 40)
    }

    pub(crate) fn some_long(&mut self) -> Option<i64> {
        (self.long()? == 1).then(|| self.long())?
    }

    pub(crate) fn bytes(&mut self) -> Option<&'a [u8]> {
        let length = self.count()? as usize;
        self.0.split_off(..length)
    }

    pub(crate) fn text(&mut self) -> Option<String> {
        String::from_utf8(self.bytes()?.to_vec()).ok()
    }

    /// Calls `item` for each item of an array or a map. `item` must consume at least one byte.
    pub(crate) fn block(&mut self, mut item: impl FnMut(&mut Self) -> Option<()>) -> Option<()> {
        loop {
            match self.count()? {
                0 => return Some(()),
                count => (0..count).try_for_each(|_| item(self))?,
            }
        }
    }
}

/// Builds a container with one block.
pub(crate) fn write<T>(
    schema: &str,
    properties: &[(&str, String)],
    records: &[T],
    put: impl Fn(&mut Encoder, &T),
) -> Bytes {
    let sync = *crate::random_uuid().as_bytes();
    let mut header = vec![("avro.schema", schema), ("avro.codec", "null")];
    header.extend(properties.iter().map(|(key, value)| (*key, &value[..])));
    let mut file = Encoder(MAGIC.to_vec());
    file.block(&header, |file, (key, value)| {
        file.bytes(key.as_bytes());
        file.bytes(value.as_bytes());
    });
    file.0.extend(sync);
    if !records.is_empty() {
        let mut block = Encoder::default();
        records.iter().for_each(|record| put(&mut block, record));
        file.long(records.len() as i64);
        file.bytes(&block.0);
        file.0.extend(sync);
    }
    file.0.into()
}

/// Returns the properties of a container.
pub(crate) fn header(file: &[u8]) -> Option<BTreeMap<String, String>> {
    let mut all = BTreeMap::new();
    Decoder(file.strip_prefix(MAGIC)?).block(|file| {
        all.insert(file.text()?, file.text()?);
        Some(())
    })?;
    Some(all)
}

/// Reads a container that [`write`] built with the same schema.
pub(crate) fn read<T>(
    schema: &str,
    file: &[u8],
    take: impl Fn(&mut Decoder<'_>) -> Option<T>,
) -> Option<Vec<T>> {
    let mut file = Decoder(file.strip_prefix(MAGIC)?);
    let mut has_schema = false;
    file.block(|file| {
        has_schema |= (file.bytes()?, file.bytes()?) == (b"avro.schema", schema.as_bytes());
        Some(())
    })?;
    let sync = file.0.split_off(..SYNC_BYTES).filter(|_| has_schema)?;
    if file.0.is_empty() {
        return Some(Vec::new());
    }
    let count = file.count()?;
    let mut block = Decoder(file.bytes()?);
    let records = (0..count).map(|_| take(&mut block));
    let records = records.collect::<Option<_>>()?;
    (block.0.is_empty() && file.0 == sync).then_some(records)
}
