//! The files of one Iceberg table at one snapshot, and the changes that a commit makes to them.

mod listing;

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_client::error::Outcome;
use ottla_rows::{self as rows, DataFile};
use ottla_state::Offsets;

use crate::draft::Draft;
use crate::manifest::{Content, Entry, Manifest, NO_STATS, Status};
use crate::metadata::Snapshot;
use crate::period::Period;
use crate::store::{Part, TableStore, new_data_path, relative};
use crate::{merging, unconvertible};
pub(crate) use listing::Listing;

/// New deletes of a data file replace an earlier delete file unless that has more than this many
/// positions, and this many times as many. So the files are few, and a commit stays small.
const SMALL_DELETES: u64 = 1_024;
const DELETES_GROWTH: u64 = 4;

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

#[derive(Clone)]
pub(crate) struct Data {
    pub(crate) entry: Entry,
    /// See [`Entry::times_ms`].
    pub(crate) times_ms: Option<[i64; 2]>,
    /// The records of the rows, in order. A log table does not keep them in memory.
    pub(crate) records: Arc<[(i32, Offsets)]>,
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
        for (partition, offsets) in self.records.iter() {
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
            let mut records = Vec::<(i32, Offsets)>::new();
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
            data.records = records.into();
            data.add_live_to(all);
        }
        Ok(())
    }

    pub(crate) fn live_rows(&self) -> u64 {
        self.data.values().map(Data::live_rows).sum()
    }

    /// Writes a data file. With `is_indexed`, its rows can later be deleted by their records.
    pub(crate) fn add(
        &mut self,
        draft: &mut Draft,
        file: DataFile,
        period: Period,
        is_indexed: bool,
    ) -> Outcome {
        let entry = draft.write_parquet(self.part, Content::Data, &file, period)?;
        self.insert_data(entry, if is_indexed { file.offsets } else { Vec::new() });
        Ok(())
    }

    fn insert_data(&mut self, entry: Entry, records: Vec<(i32, Offsets)>) {
        let data = Data {
            times_ms: entry.times_ms(),
            entry,
            records: records.into(),
            deleted: Offsets::default(),
        };
        self.data.insert(data.entry.location.clone(), data);
    }

    fn remove_data(&mut self, location: &str) -> Option<Data> {
        let data = self.data.remove(location)?;
        self.removed.push(data.entry.clone());
        Some(data)
    }

    pub(crate) fn remove_if(&mut self, is_chosen: impl Fn(&Data) -> bool) -> Vec<Data> {
        let chosen = Vec::from_iter(
            self.data
                .extract_if(.., |_, it| is_chosen(it))
                .map(|it| it.1),
        );
        self.removed
            .extend(chosen.iter().map(|it| it.entry.clone()));
        chosen
    }

    /// Copies the files, which are in the folder of another topic, into that of the draft.
    pub(crate) fn copy_from(&mut self, store: &TableStore, draft: &mut Draft) -> Outcome {
        let part = self.part;
        for mut data in std::mem::replace(self, Files::empty(part))
            .data
            .into_values()
        {
            let path = relative(&data.entry.location);
            let file = store.read(part, path)?;
            store.check_data(part, path, &file)?;
            let location = draft.write(part, &new_data_path(draft.version, &file), file)?;
            data.entry = Entry {
                snapshot_id: draft.snapshot_id,
                sequence_number: draft.version,
                location: location.clone(),
                ..data.entry
            };
            if !data.deleted.is_empty() {
                self.pending.insert(location.clone(), data.deleted.clone());
            }
            self.data.insert(location, data);
        }
        Ok(())
    }

    /// Deletes the rows of these records from a state table.
    pub(crate) fn delete_records(&mut self, records: &[Offsets]) {
        for (location, data) in &mut self.data {
            let mut first = 0;
            let mut positions = Offsets::default();
            for (partition, offsets) in data.records.iter() {
                let deleted = records.get(*partition as usize).map(|it| offsets & it);
                for offset in deleted.unwrap_or_default().iter_from(0) {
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
        self.remove_if(|data| data.live_rows() == 0);
        Ok(())
    }

    /// Removes the files of a state table that are mostly deleted, or small and many. It adds their
    /// live records to `again`, which the commit must write anew. `must_purge` removes those with
    /// a deleted row.
    pub(crate) fn remove_wasteful(
        &mut self,
        again: &mut Vec<Offsets>,
        file_bytes: usize,
        must_purge: bool,
    ) {
        let is_sparse = |data: &Data| {
            data.live_rows() * 2 < data.entry.rows || must_purge && !data.deleted.is_empty()
        };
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
        let mut sizes = BTreeMap::<Period, Vec<_>>::new();
        for (at, Data { entry, .. }) in self.data.iter().filter(|(_, data)| fits(data)) {
            sizes
                .entry(entry.period)
                .or_default()
                .push((at, entry.size_bytes));
        }
        let file_bytes = draft.store.file_bytes();
        let choices = sizes
            .into_iter()
            .map(|(period, all)| (period, merging::choose(all.into_iter(), file_bytes)));
        let choices = Vec::from_iter(choices.filter(|it| !it.1.is_empty()));
        let mut has_merged = false;
        for (period, chosen) in choices {
            has_merged |= self.concatenate_files(draft, period, &chosen)?;
        }
        Ok(has_merged)
    }

    fn concatenate_files(
        &mut self,
        draft: &mut Draft,
        period: Period,
        chosen: &[String],
    ) -> Outcome<bool> {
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
        self.add(draft, file, period, false).map(|()| true)
    }

    /// Writes the pending deletes. A delete file covers one data file and leaves with it, because
    /// ClickHouse misreads others, and several engines count rows by the totals of the files.
    pub(crate) fn write_deletes(&mut self, draft: &mut Draft) -> Outcome {
        let mut pending = std::mem::take(&mut self.pending);
        let mut smallest_first = Vec::from_iter(std::mem::take(&mut self.deletes));
        smallest_first.sort_by_key(|it| it.1.entry.rows);
        for (location, old) in smallest_first {
            let is_outgrown =
                |new: &Offsets| old.entry.rows <= SMALL_DELETES.max(DELETES_GROWTH * new.len());
            if let [(data, _)] = &old.positions[..]
                && self.data.contains_key(data)
                && !pending.get(data).is_some_and(is_outgrown)
            {
                self.deletes.insert(location, old);
                continue;
            }
            self.removed.push(old.entry);
            for (data, positions) in old.positions {
                *pending.entry(data).or_default() |= &positions;
            }
        }
        for (location, positions) in pending {
            let Some(data) = self.data.get(&location) else {
                continue;
            };
            let file = rows::position_deletes(&[(&location, &positions)]).map_err(unconvertible)?;
            let entry = draft.write_parquet(
                self.part,
                Content::PositionDeletes,
                &file,
                data.entry.period,
            )?;
            let positions = vec![(location, positions)];
            self.deletes
                .insert(entry.location.clone(), Deletes { entry, positions });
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
        let deletes = adds(Content::PositionDeletes) || self.removed.iter().any(|it| !is_new(&it));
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
            stats: NO_STATS.into(),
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
pub(crate) fn each_record(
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
