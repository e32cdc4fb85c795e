//! The new files of a commit that is being prepared. No reader knows them before the commit.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use ottla_client::error::Outcome;
use ottla_rows::{DataFile, Rules};
use ottla_store::Call;

use crate::manifest::{Content, Entry, Form, Status, encode_stats};
use crate::period::Period;
use crate::store::{Part, TableStore, new_data_path, new_path};

pub(crate) struct Draft {
    pub(crate) store: TableStore,
    /// The version that the commit creates. It is also the snapshot's sequence number.
    pub(crate) version: i64,
    pub(crate) snapshot_id: i64,
    /// A folder for temporary files.
    pub(crate) scratch: PathBuf,
    rules: Rules,
    written: Vec<(Part, String)>,
    /// The write of the last file, which goes on while the next one is prepared.
    writing: Option<Call<()>>,
}

impl Draft {
    pub(crate) fn new(store: &TableStore, version: i64, rules: Rules, scratch: &Path) -> Draft {
        Draft {
            scratch: scratch.to_owned(),
            rules,
            store: store.clone(),
            version,
            // Programs that read JSON numbers as doubles keep every digit of such an id.
            snapshot_id: (u64::from_le_bytes(ottla_platform::random_bytes()) >> 12) as i64 + 1,
            written: Vec::new(),
            writing: None,
        }
    }

    /// Returns the location of a table as a URI, as Iceberg specifies it. A table that began with a
    /// plain path keeps it until it is rebuilt.
    pub(crate) fn location(&self, part: Part) -> String {
        match self.store.location(part) {
            path if path.starts_with('/') && self.rules == Rules::Full => format!("file://{path}"),
            location => location,
        }
    }

    pub(crate) fn form(&self) -> Form {
        if self.rules == Rules::Basic {
            Form::Short
        } else {
            Form::Long
        }
    }

    /// Writes a file, and returns its location.
    pub(crate) fn write(&mut self, part: Part, path: &str, bytes: Bytes) -> Outcome<String> {
        let location = self.start_write(part, path, bytes)?;
        self.finish_write().map(|()| location)
    }

    fn start_write(&mut self, part: Part, path: &str, bytes: Bytes) -> Outcome<String> {
        self.finish_write()?;
        self.written.push((part, path.to_owned()));
        self.writing = Some(self.store.start_write(part, path, bytes));
        Ok(format!("{}/{path}", self.location(part)))
    }

    fn finish_write(&mut self) -> Outcome {
        Ok(self.writing.take().map_or(Ok(()), Call::wait)?)
    }

    /// The file can be read only after the next write, which also reports its failure.
    pub(crate) fn write_parquet(
        &mut self,
        part: Part,
        content: Content,
        file: &DataFile,
        period: Period,
    ) -> Outcome<Entry> {
        let path = match content {
            Content::Data => new_data_path(self.version, &file.bytes),
            Content::PositionDeletes => new_path("data", self.version, "parquet"),
        };
        Ok(Entry {
            status: Status::Added,
            snapshot_id: self.snapshot_id,
            sequence_number: self.version,
            content,
            period,
            location: self.start_write(part, &path, file.bytes.clone())?,
            rows: file.rows,
            size_bytes: file.bytes.len() as u64,
            stats: encode_stats(file),
        })
    }

    /// Checks that the files exist. A mount may have been away while they were written.
    pub(crate) fn check(&mut self) -> Outcome {
        self.finish_write()?;
        let read =
            |(part, path): &(Part, String)| self.store.read_range(*part, path, 0..1).map(drop);
        self.written.iter().try_for_each(read)
    }

    /// Deletes the files of a commit that was never attempted. A sweep gets those that remain.
    pub(crate) fn discard(mut self) {
        let _is_deleted_anyway = self.finish_write();
        let delete = |(part, path): &(Part, String)| self.store.delete(*part, path);
        let _is_swept_later = self.written.iter().try_for_each(delete);
    }
}
