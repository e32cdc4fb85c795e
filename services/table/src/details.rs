//! What belongs to a snapshot but is too large for the metadata, which every commit writes and
//! every query loads: the schemas of its rows, and the offsets of many partitions.

use ottla_client::error::Outcome;
use ottla_rows::{Columns, History};

use crate::avro;
use crate::draft::Draft;
use crate::metadata::{Snapshot, summary};
use crate::store::{Part, TableStore, new_path, relative};

/// The keys of the summary that have a number for each partition.
pub(crate) const LISTS: [&str; 3] = [summary::CUT, summary::AT, summary::START];
const LIST_BYTES_MAX: usize = 100;

impl Snapshot {
    /// Removes long lists from the summary. The header of the manifest list must have them.
    pub(crate) fn shorten(&mut self) {
        if self.get(summary::CUT).len() > LIST_BYTES_MAX {
            self.summary.retain(|key, _| !LISTS.contains(&key.as_str()));
        }
    }
}

impl TableStore {
    /// Returns a snapshot with its whole summary.
    pub fn with_lists(&self, snapshot: &Snapshot) -> Outcome<Snapshot> {
        let mut whole = snapshot.clone();
        if !whole.summary.contains_key(summary::CUT) {
            let path = relative(&snapshot.manifest_list);
            let header = avro::header(&self.read(Part::Rows, path)?);
            let header = header.filter(|it| it.contains_key(summary::CUT));
            let header = header.ok_or_else(|| self.damaged(Part::Rows, path, "it has no cut"))?;
            whole.summary.extend(
                header
                    .into_iter()
                    .filter(|it| LISTS.contains(&it.0.as_str())),
            );
        }
        Ok(whole)
    }

    /// Returns the columns of a snapshot with their history, if it has stored them.
    pub(crate) fn columns_of(&self, snapshot: &Snapshot) -> Outcome<Option<Columns>> {
        let Some(path) = snapshot.summary.get(summary::SCHEMAS) else {
            return Ok(None);
        };
        let file = self.read(Part::Rows, relative(path))?;
        let parsed = serde_json::from_slice::<(Columns, History)>(&file);
        let (mut columns, history) = parsed.map_err(|why| self.damaged(Part::Rows, path, why))?;
        columns.history = history;
        Ok(Some(columns))
    }
}

impl Draft {
    /// Returns the path of the new file.
    pub(crate) fn write_columns(&mut self, columns: &Columns) -> Outcome<String> {
        let json = serde_json::to_vec(&(columns, &columns.history));
        let json = json.expect("plain data can always be written as JSON");
        let path = new_path("manifests", self.version, "schemas.json");
        self.write(Part::Rows, &path, json.into()).map(|_| path)
    }
}
