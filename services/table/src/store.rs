//! The location of the tables, the names of their files, and the atomic step of a commit.
//!
//! A topic has a folder `TOPIC-ID` with two Iceberg tables, `rows` and `errors`. A commit creates
//! `rows/metadata/vN.metadata.json`, and fails if that file exists. The metadata of `errors` is
//! derived from that file, so both tables change together.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_protocol::batch::checksum;
use ottla_protocol::types::TopicId;
use ottla_store::{Call, Store, StoreError, Threads};
use uuid::Uuid;

use crate::metadata::{Metadata, VERSIONS_KEPT, summary};
use crate::{damaged, random_uuid};

/// The largest file that is read. The writer's files are much smaller.
const FILE_BYTES_MAX: u64 = 1 << 30;
const HINT: &str = "metadata/version-hint.text";

/// One of the two Iceberg tables of a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    Rows,
    Errors,
}

impl Part {
    pub const ALL: [Part; 2] = [Part::Rows, Part::Errors];

    pub(crate) fn folder(self) -> &'static str {
        match self {
            Part::Rows => "rows",
            Part::Errors => "errors",
        }
    }
}

/// The tables at one `ottla.table.url`. All calls block.
#[derive(Clone)]
pub struct Tables {
    pub(crate) store: Store,
    pub(crate) location: Arc<str>,
    /// The size at which a new data file is started. A file is built in memory.
    pub(crate) file_bytes: usize,
    on_request: Option<Arc<dyn Fn() + Send + Sync>>,
}

impl Tables {
    /// Opens the store without accessing it.
    pub fn open(url: &str, options: &[(String, String)]) -> Outcome<Tables> {
        let unusable = |error: StoreError| StoreError {
            what: "the store of the tables cannot be used".to_owned(),
            why: error.why.or_else(|| Some("it has no credentials".into())),
            ..error
        };
        // A table's metadata has absolute URLs, and engines spell those of Azure differently.
        if ottla_store::is_bucket(url) && !url.starts_with("s3:") {
            return Err(Error::invalid_input(
                "tables can be stored only in a directory or in s3://BUCKET/PREFIX".to_owned(),
            ));
        }
        let store = Store::open_readable_by_others(url, options).map_err(unusable)?;
        let location = match store.url() {
            url if url.starts_with("s3://") => url.to_owned(),
            path => std::path::absolute(path)
                .map(|path| path.to_string_lossy().into_owned())
                .map_err(|error| Error::invalid_input(format!("{path}: {error}")))?,
        };
        Ok(Tables::new(store, &location))
    }

    /// `location` is the absolute URL or path under which engines find the store's objects.
    pub fn new(store: Store, location: &str) -> Tables {
        let location = location.trim_end_matches('/').into();
        Tables {
            store,
            location,
            file_bytes: crate::merging::FILE_BYTES,
            on_request: None,
        }
    }

    #[must_use]
    pub fn with_file_bytes(self, file_bytes: usize) -> Tables {
        Tables { file_bytes, ..self }
    }

    /// Returns a clone with [a session](Store::session) of its own.
    #[must_use]
    pub fn session(&self, name: &str) -> Tables {
        Tables {
            store: self.store.session(name, Threads::default()),
            ..self.clone()
        }
    }

    /// Returns a clone that calls `on_request` before each request for a file of a table.
    pub(crate) fn watched_by(&self, on_request: impl Fn() + Send + Sync + 'static) -> Tables {
        Tables {
            on_request: Some(Arc::new(on_request)),
            ..self.clone()
        }
    }

    /// Returns the names of the folders in the store.
    pub fn folders(&self) -> Outcome<Vec<String>> {
        Ok(self.store.list("", None)?)
    }

    pub fn of(&self, topic: &str, id: TopicId) -> TableStore {
        // The name of a file has at most 255 bytes. A name that starts with a dot is hidden.
        let name = &topic[..topic.floor_char_boundary(200)];
        TableStore {
            tables: self.clone(),
            folder: format!("{}-{id}", name.trim_start_matches('.')),
        }
    }
}

/// The files of one topic's tables. Paths are relative to the folder of a [`Part`].
#[derive(Clone)]
pub struct TableStore {
    pub(crate) tables: Tables,
    pub folder: String,
}

/// The newest committed version of a topic's tables.
#[derive(Clone)]
pub struct Head {
    pub version: i64,
    pub metadata: Metadata,
}

/// Identifies a version. A table that replaces another one uses its numbers again.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct HeadId {
    pub(crate) version: i64,
    table: Uuid,
}

impl Head {
    pub(crate) fn id(&self) -> HeadId {
        HeadId {
            version: self.version,
            table: self.metadata.table_uuid,
        }
    }

    /// Returns how many records the first commit has yet to convert. Engines get the table
    /// only when that is 0.
    pub fn backlog(&self) -> u64 {
        let current = self.metadata.current();
        current
            .and_then(|it| it.get(summary::BACKLOG).parse().ok())
            .unwrap_or(0)
    }

    /// Returns the location of a table's metadata file, and its content.
    pub fn table(&self, part: Part) -> (String, Metadata) {
        let metadata = match part {
            Part::Rows => self.metadata.clone(),
            Part::Errors => self.metadata.of_errors(),
        };
        let location = format!("{}/{}", metadata.location, metadata_path(self.version));
        (location, metadata)
    }
}

impl TableStore {
    pub(crate) fn file_bytes(&self) -> usize {
        self.tables.file_bytes
    }

    /// Returns the location of a table, as engines name it.
    pub fn location(&self, part: Part) -> String {
        format!("{}/{}", self.folder_location(), part.folder())
    }

    pub(crate) fn folder_location(&self) -> String {
        format!("{}/{}", self.tables.location, self.folder)
    }

    /// Returns the newest version, or `None` before the first commit.
    pub fn head(&self) -> Outcome<Option<Head>> {
        let version = self.newest_version()?;
        version.map(|version| self.read_head(version)).transpose()
    }

    pub(crate) fn newest_version(&self) -> Outcome<Option<i64>> {
        Ok(self.versions(Part::Rows)?.into_iter().max())
    }

    pub(crate) fn read_head(&self, version: i64) -> Outcome<Head> {
        let path = metadata_path(version);
        let metadata: Metadata = serde_json::from_slice(&self.read(Part::Rows, &path)?)
            .map_err(|error| self.damaged(Part::Rows, &path, error))?;
        if metadata.current().is_none() {
            return Err(self.damaged(Part::Rows, &path, "it has no current snapshot"));
        }
        Ok(Head { version, metadata })
    }

    /// Returns whether the store has this version of this table, and not of one that replaced it.
    pub(crate) fn has(&self, head: HeadId) -> Outcome<bool> {
        // The id is at the beginning of the file.
        let start = self.read_range(Part::Rows, &metadata_path(head.version), 0..128)?;
        Ok(String::from_utf8_lossy(&start).contains(&head.table.to_string()))
    }

    pub(crate) fn check_marker(&self, id: &str) -> Outcome {
        self.tables.check_marker(id)
    }

    /// Fails if a table without a version has had one. A new table would delete its files.
    pub(crate) fn check_is_new(&self) -> Outcome {
        let is_later = |name: &String| version_of(name) > Some(1);
        for part in Part::ALL {
            let has_hint = self.objects().get(&self.path(part, HINT), 1)?.is_some();
            if has_hint || self.list(part, "data")?.iter().any(is_later) {
                let why = "the table's versions are missing, but other files of it exist";
                return Err(self.damaged(Part::Rows, "metadata", why));
            }
        }
        Ok(())
    }

    /// Fails if the table's folder has been moved away since `head` was read. A write would create
    /// the folder again, and its file would keep a new table from starting there.
    pub(crate) fn check_is_in_place(&self, head: &Head) -> Outcome {
        self.read_range(Part::Rows, &metadata_path(head.version), 0..1)
            .map(drop)
    }

    /// Fails if the table's files name another location, where engines would look for new files.
    pub(crate) fn check_location(&self, head: &Head) -> Outcome {
        let named = &head.metadata.location;
        let actual = self.location(Part::Rows);
        if without_file_scheme(named) == actual {
            return Ok(());
        }
        let what = format!("the table in {actual} was written for the location {named}");
        Err(Error::new(Reason::TableConflict, ErrorKind::Conflict, what)
            .why("Iceberg's paths are absolute")
            .hint("set ottla.table.url on every broker as it was"))
    }

    /// Returns the error of a log table that has stopped for good.
    pub(crate) fn stopped(&self, partition: i32) -> Error {
        let what = format!(
            "partition {partition} has lost its log or a compacted part of it, so the table has \
             stopped"
        );
        let folder = self.folder_location();
        Error::new(Reason::TableConflict, ErrorKind::Conflict, what)
            .why("it has the only copy of those records, and their offsets are used again")
            .hint(format!("move {folder} away to start a new table"))
    }

    /// Commits a version. Returns false if another committer was first. After an error, the
    /// version may or may not be committed.
    pub(crate) fn commit(&self, head: &Head) -> Outcome<bool> {
        let path = self.path(Part::Rows, &metadata_path(head.version));
        Ok(self
            .objects()
            .create(&path, vec![head.metadata.to_json()])?)
    }

    /// Writes the files that follow from a commit, unless they are current: the metadata of the
    /// errors, and the hints for engines that use no catalog. Deletes the old versions.
    pub(crate) fn publish(&self, head: &Head) -> Outcome {
        if head.backlog() > 0 {
            return Ok(());
        }
        let hint = Bytes::from(head.version.to_string());
        for part in [Part::Errors, Part::Rows] {
            match self.objects().get(&self.path(part, HINT), 32)? {
                Some(stored) if stored == hint => continue,
                Some(_) => {}
                None => self.check_is_in_place(head)?,
            }
            if part == Part::Errors {
                let json = head.metadata.of_errors().to_json();
                self.write(part, &metadata_path(head.version), json)?;
            }
            self.write(part, HINT, hint.clone())?;
            for version in self.versions(part)? {
                if version + (VERSIONS_KEPT as i64) < head.version {
                    self.delete(part, &metadata_path(version))?;
                }
            }
        }
        Ok(())
    }

    fn versions(&self, part: Part) -> Outcome<Vec<i64>> {
        let version = |name: &String| {
            let number = name.strip_prefix('v')?.strip_suffix(".metadata.json")?;
            number.parse::<u32>().ok().map(i64::from)
        };
        let names = self.list(part, "metadata")?;
        Ok(names.iter().filter_map(version).collect())
    }

    pub(crate) fn read(&self, part: Part, path: &str) -> Outcome<Bytes> {
        self.read_range(part, path, 0..FILE_BYTES_MAX)
    }

    pub(crate) fn read_if_exists(&self, part: Part, path: &str) -> Outcome<Option<Bytes>> {
        Ok(self.objects().get(&self.path(part, path), FILE_BYTES_MAX)?)
    }

    /// Fails if a file of rows has changed since it was written.
    pub(crate) fn check_data(&self, part: Part, path: &str, file: &[u8]) -> Outcome {
        let named = path.split('.').nth(1);
        let named = named.and_then(|digits| u32::from_str_radix(digits, 16).ok());
        match named.is_none_or(|named| named == checksum(file)) {
            true => Ok(()),
            false => Err(self.damaged(part, path, "its checksum is not the one in its name")),
        }
    }

    pub(crate) fn read_range(&self, part: Part, path: &str, range: Range<u64>) -> Outcome<Bytes> {
        let bytes = self.objects().get_range(&self.path(part, path), range)?;
        bytes.ok_or_else(|| self.damaged(part, path, "the file does not exist"))
    }

    pub(crate) fn write(&self, part: Part, path: &str, bytes: Bytes) -> Outcome {
        Ok(self.start_write(part, path, bytes).wait()?)
    }

    pub(crate) fn start_write(&self, part: Part, path: &str, bytes: Bytes) -> Call<()> {
        self.objects()
            .start_put(&self.path(part, path), vec![bytes])
    }

    pub(crate) fn list(&self, part: Part, folder: &str) -> Outcome<Vec<String>> {
        Ok(self.objects().list(&self.path(part, folder), None)?)
    }

    pub(crate) fn delete(&self, part: Part, path: &str) -> Outcome {
        Ok(self.objects().delete(&self.path(part, path))?)
    }

    pub(crate) fn damaged(&self, part: Part, path: &str, why: impl ToString) -> Error {
        damaged(&format!("{}/{path}", self.location(part)), why)
    }

    fn objects(&self) -> &Store {
        if let Some(on_request) = &self.tables.on_request {
            on_request();
        }
        &self.tables.store
    }

    fn path(&self, part: Part, path: &str) -> String {
        format!("{}/{}/{path}", self.folder, part.folder())
    }
}

pub(crate) fn without_file_scheme(location: &str) -> &str {
    location.strip_prefix("file://").unwrap_or(location)
}

pub(crate) fn metadata_path(version: i64) -> String {
    format!("metadata/v{version}.metadata.json")
}

/// Returns the path for a new file, which only the commit of `version` may use.
pub(crate) fn new_path(folder: &str, version: i64, extension: &str) -> String {
    format!("{folder}/{version:010}-{}.{extension}", random_uuid())
}

/// Like [`new_path`], for a file of rows. Its name has its CRC-32C, because Iceberg's manifests
/// have no checksums, and a log table may have the only copy of its rows.
pub(crate) fn new_data_path(version: i64, file: &[u8]) -> String {
    new_path("data", version, &format!("{:08x}.parquet", checksum(file)))
}

/// Returns the version for which a file was written, or `None` if the name is not one of ours.
pub(crate) fn version_of(name: &str) -> Option<i64> {
    let (version, rest) = name.split_once('-')?;
    Uuid::try_parse(rest.split_once('.')?.0).ok()?;
    version.parse().ok().filter(|_| version.len() == 10)
}

/// Returns the folder and the name at the end of a file's location.
pub(crate) fn relative(location: &str) -> &str {
    let slash = location.rmatch_indices('/').nth(1);
    slash.map_or(location, |(at, _)| &location[at + 1..])
}
