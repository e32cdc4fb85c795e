//! Holds the checked records of an import until they are written: in memory, and beyond that in an
//! unnamed temporary file.

use std::io::{self, BufReader, BufWriter, Read, Seek as _, Write as _};

use ottla_client::record::Record;
use tempfile::SpooledTempFile;

use crate::fault::{Exit, Fault, Outcome};

const MEMORY_BYTES: usize = 32 << 20;

pub(super) struct Spool {
    file: BufWriter<SpooledTempFile>,
    count: u64,
    pub(super) size_bytes: u64,
}

impl Spool {
    pub(super) fn new() -> Spool {
        Spool {
            file: BufWriter::new(SpooledTempFile::new(MEMORY_BYTES)),
            count: 0,
            size_bytes: 0,
        }
    }

    /// `source` is the partition from which the record was exported, or -1.
    pub(super) fn push(&mut self, line: u64, source: i32, record: &Record) -> Outcome {
        self.count += 1;
        self.size_bytes += record.size_bytes() as u64;
        let mut put = |bytes: &[u8]| self.file.write_all(bytes).map_err(failed);
        let numbers = [
            line as i64,
            source.into(),
            record.headers.len() as i64,
            record.partition.into(),
            record.offset,
            record.timestamp_ms,
        ];
        put(numbers.map(i64::to_le_bytes).as_flattened())?;
        let headers = record
            .headers
            .iter()
            .flat_map(|(name, value)| [Some(name), value.as_ref()]);
        for part in [record.key.as_ref(), record.value.as_ref()]
            .into_iter()
            .chain(headers)
        {
            put(&part.map_or(-1, |it| it.len() as i64).to_le_bytes())?;
            put(part.map_or(&[], Vec::as_slice))?;
        }
        Ok(())
    }

    /// Returns the records with their line numbers and sources, in their order.
    pub(super) fn records(self) -> Outcome<impl Iterator<Item = Outcome<(u64, i32, Record)>>> {
        let mut file = self
            .file
            .into_inner()
            .map_err(|it| failed(it.into_error()))?;
        file.rewind().map_err(failed)?;
        let mut file = BufReader::new(file);
        Ok((0..self.count).map(move |_| record(&mut file).map_err(failed)))
    }
}

fn record(file: &mut impl Read) -> io::Result<(u64, i32, Record)> {
    let (line, source, header_count) = (number(file)?, number(file)?, number(file)?);
    let mut record = Record {
        partition: number(file)? as i32,
        offset: number(file)?,
        timestamp_ms: number(file)?,
        key: bytes(file)?,
        value: bytes(file)?,
        ..Record::default()
    };
    for _ in 0..header_count {
        record
            .headers
            .push((bytes(file)?.unwrap_or_default(), bytes(file)?));
    }
    Ok((line as u64, source as i32, record))
}

fn number(file: &mut impl Read) -> io::Result<i64> {
    let mut bytes = [0; 8];
    file.read_exact(&mut bytes)?;
    Ok(i64::from_le_bytes(bytes))
}

fn bytes(file: &mut impl Read) -> io::Result<Option<Vec<u8>>> {
    let Ok(length) = usize::try_from(number(file)?) else {
        return Ok(None);
    };
    let mut bytes = vec![0; length];
    file.read_exact(&mut bytes)?;
    Ok(Some(bytes))
}

fn failed(error: io::Error) -> Fault {
    Fault::new(
        "E1304",
        Exit::Failed,
        "cannot keep the input in a temporary file",
    )
    .why(error.to_string())
    .hint("set TMPDIR to a directory with room for the input, or use --stream")
}
