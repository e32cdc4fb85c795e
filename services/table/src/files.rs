//! The files of one Iceberg table at one snapshot, and the changes that a commit makes to them.

mod listing;

use std::collections::BTreeMap;

use ottla_client::error::Outcome;
use ottla_rows::{self as rows, DataFile};
use ottla_state::Offsets;

use crate::draft::Draft;
use crate::manifest::{Content, Entry, Manifest, Status};
use crate::metadata::Snapshot;
use crate::store::{Part, TableStore, relative};
use crate::{merging, unconvertible};
pub(crate) use listing::Listing;

/// A delete file is complete when it has this many positions.
const DELETES_PER_FILE: u64 = 2 << 20;

pub(crate) struct Files {
    pub(crate) part: Part,
    /// The data files by location, which orders them by age.
    pub(crate) data: BTreeMap<String, Data>,
    deletes: BTreeMap<String, Deletes>,
    /// The manifests, with the locations of their files.
    manifests: Vec<(Manifest, Vec<String>)>,
    /// The files that the next snapshot removes.
    removed: Vec<Entry>,
    /// The deleted rows that are in no delete file yet.
    pending: BTreeMap<String, Offsets>,
}

pub(crate) struct Data {
    pub(crate) entry: Entry,
    /// The records of the rows, in order. A log table does not keep them in memory.
    records: Vec<(i32, Offsets)>,
    /// The positions of the deleted rows.
    pub(crate) deleted: Offsets,
}

struct Deletes {
    entry: Entry,
    positions: Vec<(String, Offsets)>,
}

impl Data {
    fn live_rows(&self) -> u64 {
        self.entry.rows.saturating_sub(self.deleted.len())
    }

    /// Adds the records of the rows that are not deleted to `all`, which is indexed by partition.
    fn add_live_to(&self, all: &mut Vec<Offsets>) {
        let mut positions = 0..;
        for (partition, offsets) in &self.records {
            let rows = offsets.iter_from(0).zip(&mut positions);
            let live = rows.filter(|(_, position)| !self.deleted.contains(*position));
            all.resize_with(all.len().max(*partition as usize + 1), Offsets::default);
            all[*partition as usize] |= &Offsets::ascending(live.map(|(offset, _)| offset));
        }
    }
}

impl Files {
    pub(crate) fn empty(part: Part) -> Files {
        Files {
            part,
            data: BTreeMap::new(),
            deletes: BTreeMap::new(),
            manifests: Vec::new(),
            removed: Vec::new(),
            pending: BTreeMap::new(),
        }
    }

    /// Reads the manifests and the delete files of a snapshot.
    pub(crate) fn load(store: &TableStore, part: Part, snapshot: &Snapshot) -> Outcome<Files> {
        let mut files = Files::empty(part);
        for (manifest, entries) in Listing::read(store, part, snapshot)?.0 {
            let locations = entries.iter().map(|entry| entry.location.clone());
            files.manifests.push((manifest, locations.collect()));
            for entry in entries {
                if entry.content == Content::Data {
                    files.insert_data(entry, Vec::new());
                    continue;
                }
                let path = relative(&entry.location);
                let positions = rows::read_position_deletes(store.read(part, path)?)
                    .map_err(|error| store.damaged(part, path, error))?;
                let location = entry.location.clone();
                files.deletes.insert(location, Deletes { entry, positions });
            }
        }
        for (location, positions) in files.deletes.values().flat_map(|it| &it.positions) {
            if let Some(data) = files.data.get_mut(location) {
                data.deleted |= positions;
            }
        }
        Ok(files)
    }

    /// Reads which record each row of a state table has, and adds those of the live rows to `all`.
    pub(crate) fn load_records(
        &mut self,
        store: &TableStore,
        partitions: usize,
        all: &mut Vec<Offsets>,
    ) -> Outcome {
        for data in self.data.values_mut() {
            let records = &mut data.records;
            let mut last = (0, -1);
            let mut is_valid = true;
            each_record(store, self.part, &data.entry, |partition, offset| {
                is_valid &= last < (partition, offset) && (partition as usize) < partitions;
                last = (partition, offset);
                match records.last_mut() {
                    Some((known, offsets)) if *known == partition => offsets.insert(offset),
                    _ if is_valid => records.push((partition, Offsets::from_iter([offset]))),
                    _ => {}
                }
            })?;
            if !is_valid {
                let path = relative(&data.entry.location);
                return Err(store.damaged(self.part, path, "its offsets are not in order"));
            }
            data.add_live_to(all);
        }
        Ok(())
    }

    pub(crate) fn live_rows(&self) -> u64 {
        self.data.values().map(Data::live_rows).sum()
    }

    /// Writes a data file. With `is_indexed`, its rows can later be deleted by their records.
    pub(crate) fn add(&mut self, draft: &mut Draft, file: DataFile, is_indexed: bool) -> Outcome {
        let entry = draft.write_parquet(self.part, Content::Data, &file)?;
        self.insert_data(entry, if is_indexed { file.offsets } else { Vec::new() });
        Ok(())
    }

    fn insert_data(&mut self, entry: Entry, records: Vec<(i32, Offsets)>) {
        let data = Data {
            entry,
            records,
            deleted: Offsets::default(),
        };
        self.data.insert(data.entry.location.clone(), data);
    }

    fn remove_data(&mut self, location: &str) -> Option<Data> {
        let data = self.data.remove(location)?;
        self.removed.push(data.entry.clone());
        Some(data)
    }

    /// Deletes the rows of these records from a state table.
    pub(crate) fn delete_records(&mut self, records: &[Offsets]) {
        for (location, data) in &mut self.data {
            let mut first = 0;
            let mut positions = Offsets::default();
            for (partition, offsets) in &data.records {
                for offset in (offsets & &records[*partition as usize]).iter_from(0) {
                    positions.insert((first + offsets.rank(offset)) as i64);
                }
                first += offsets.len();
            }
            delete_rows(&mut self.pending, location, data, &positions);
        }
    }

    /// Deletes the rows of a log table from an offset on, in some partitions.
    pub(crate) fn truncate(&mut self, store: &TableStore, from: &BTreeMap<i32, i64>) -> Outcome {
        for (location, data) in &mut self.data {
            let mut position = 0;
            let mut positions = Offsets::default();
            each_record(store, self.part, &data.entry, |partition, offset| {
                if from.get(&partition).is_some_and(|from| offset >= *from) {
                    positions.insert(position);
                }
                position += 1;
            })?;
            delete_rows(&mut self.pending, location, data, &positions);
        }
        let empty = self.data.extract_if(.., |_, data| data.live_rows() == 0);
        self.removed.extend(empty.map(|(_, data)| data.entry));
        Ok(())
    }

    /// Removes the files of a state table that are mostly deleted, or small and many. It adds their
    /// live records to `again`, which the commit must write anew.
    pub(crate) fn remove_wasteful(&mut self, again: &mut Vec<Offsets>, file_bytes: usize) {
        let is_sparse = |data: &Data| data.live_rows() * 2 < data.entry.rows;
        let (sparse, dense): (Vec<_>, Vec<_>) = self.data.iter().partition(|it| is_sparse(it.1));
        let sizes = dense
            .into_iter()
            .map(|(at, data)| (at, data.entry.size_bytes));
        let mut chosen = merging::choose(sizes, file_bytes);
        chosen.extend(sparse.into_iter().map(|(location, _)| location.clone()));
        for data in chosen.iter().filter_map(|it| self.remove_data(it)) {
            data.add_live_to(again);
        }
    }

    /// Merges small files of a log table that were committed after version `since`. The log may no
    /// longer have their records. Returns false if there are too few.
    pub(crate) fn concatenate(&mut self, draft: &mut Draft, since: i64) -> Outcome<bool> {
        let fits = |data: &Data| data.deleted.is_empty() && data.entry.sequence_number > since;
        let all = self.data.iter().filter(|(_, data)| fits(data));
        let sizes = all.map(|(at, data)| (at, data.entry.size_bytes));
        let chosen = merging::choose(sizes, draft.store.file_bytes());
        if chosen.is_empty() {
            return Ok(false);
        }
        let read = |location: &String| {
            let store = &draft.store;
            let path = relative(location);
            let file = store.read(self.part, path)?;
            store.check_data(self.part, path, &file).map(|()| file)
        };
        let small = chosen.iter().map(read).collect::<Outcome<Vec<_>>>()?;
        let Some(file) = rows::concatenate(&small).map_err(unconvertible)? else {
            return Ok(false);
        };
        let removed = chosen.iter().filter_map(|it| self.remove_data(it));
        if removed.map(|data| data.entry.rows).sum::<u64>() != file.rows {
            let why = "it or a later small file has another number of rows than its manifest says";
            return Err(draft.store.damaged(self.part, relative(&chosen[0]), why));
        }
        self.add(draft, file, false).map(|()| true)
    }

    /// Writes the pending deletes, together with those of delete files that are small and many.
    pub(crate) fn write_deletes(&mut self, draft: &mut Draft) -> Outcome {
        let exists = |(location, _): &(String, Offsets)| self.data.contains_key(location);
        let unused = |_: &String, old: &mut Deletes| !old.positions.iter().any(exists);
        let unused = self.deletes.extract_if(.., unused);
        self.removed.extend(unused.map(|(_, old)| old.entry));
        let mut pending = std::mem::take(&mut self.pending);
        let sizes = self
            .deletes
            .iter()
            .map(|(at, it)| (at, it.entry.size_bytes));
        let chosen = merging::choose(sizes, draft.store.file_bytes());
        for old in chosen.iter().filter_map(|it| self.deletes.remove(it)) {
            self.removed.push(old.entry);
            for (location, positions) in old.positions {
                *pending.entry(location).or_default() |= &positions;
            }
        }
        let mut pending = pending.into_iter().filter(exists).peekable();
        while pending.peek().is_some() {
            let mut positions = Vec::new();
            let mut count = 0;
            while let Some(next) = pending.next_if(|_| count < DELETES_PER_FILE) {
                count += next.1.len();
                positions.push(next);
            }
            let borrowed = Vec::from_iter(positions.iter().map(|(at, rows)| (&at[..], rows)));
            let file = rows::position_deletes(&borrowed).map_err(unconvertible)?;
            let entry = draft.write_parquet(self.part, Content::PositionDeletes, &file)?;
            let location = entry.location.clone();
            self.deletes.insert(location, Deletes { entry, positions });
        }
        Ok(())
    }

    /// Returns the data files and the delete files.
    pub(crate) fn entries(&self) -> impl Iterator<Item = &Entry> {
        let deletes = self.deletes.values().map(|it| &it.entry);
        self.data.values().map(|it| &it.entry).chain(deletes)
    }

    /// Returns the operation that Iceberg's summary names for the changes of a draft.
    pub(crate) fn operation(&self, draft: &Draft) -> &'static str {
        let is_new = |entry: &&Entry| entry.sequence_number == draft.version;
        let adds = |content| {
            self.entries()
                .filter(is_new)
                .any(|it| it.content == content)
        };
        let deletes = adds(Content::PositionDeletes) || !self.removed.is_empty();
        match (adds(Content::Data), deletes) {
            (_, false) => "append",
            (true, true) => "overwrite",
            (false, true) => "delete",
        }
    }

    /// Returns the entries that a new manifest needs, apart from those of the files in `listed`.
    fn unlisted(
        &self,
        draft: &Draft,
        content: Content,
        listed: impl Fn(&str) -> bool,
    ) -> Vec<Entry> {
        let live = self.entries().filter(|entry| !listed(&entry.location));
        let live = live.map(|entry| Entry {
            status: match entry.sequence_number == draft.version {
                true => Status::Added,
                false => Status::Existing,
            },
            ..entry.clone()
        });
        let removed = self.removed.iter().map(|entry| Entry {
            status: Status::Deleted,
            snapshot_id: draft.snapshot_id,
            ..entry.clone()
        });
        let all = live.chain(removed);
        all.filter(|entry| entry.content == content).collect()
    }
}

fn delete_rows(
    pending: &mut BTreeMap<String, Offsets>,
    location: &str,
    data: &mut Data,
    positions: &Offsets,
) {
    let positions = positions - &data.deleted;
    if !positions.is_empty() {
        data.deleted |= &positions;
        *pending.entry(location.to_owned()).or_default() |= &positions;
    }
}

/// Visits the partition and the offset of each row of a data file. It downloads no other column.
fn each_record(
    store: &TableStore,
    part: Part,
    entry: &Entry,
    visit: impl FnMut(i32, i64),
) -> Outcome {
    let path = relative(&entry.location);
    let reader = store.clone();
    let owned_path = path.to_owned();
    let read = move |range| {
        let bytes = reader.read_range(part, &owned_path, range);
        bytes.map_err(|error| rows::Error(error.summary()))
    };
    let outcome = rows::read_positions(entry.size_bytes, read, visit);
    outcome.map_err(|error| store.damaged(part, path, error))
}
