//! Reads and writes the manifests that list a snapshot's files.

use std::collections::BTreeSet;

use ottla_client::error::Outcome;

use super::Files;
use crate::draft::Draft;
use crate::manifest::{self, Content, Entry, Form, Manifest, Status};
use crate::metadata::{Schema, Snapshot};
use crate::store::{Part, TableStore, new_path, relative};

/// A manifest with this many files is kept as it is until one of them is removed. The files of
/// smaller manifests are listed again with the new ones, so that a snapshot has few manifests.
const MANIFEST_FILES: usize = 256;

/// The manifests of a snapshot, each with the files that are part of the snapshot.
pub(crate) struct Listing(pub(crate) Vec<(Manifest, Vec<Entry>)>);

impl Listing {
    pub(crate) fn read(store: &TableStore, part: Part, snapshot: &Snapshot) -> Outcome<Listing> {
        let path = relative(&snapshot.manifest_list);
        let manifests = manifest::read_list(&store.read(part, path)?)
            .ok_or_else(|| store.damaged(part, path, "it is not a manifest list of Ottla"))?;
        let with_entries = |manifest: Manifest| {
            let path = relative(&manifest.location);
            let mut entries =
                manifest::read_manifest(&store.read(part, path)?, manifest.partitioning)
                    .ok_or_else(|| store.damaged(part, path, "it is not a manifest of Ottla"))?;
            entries.retain(|entry| entry.status != Status::Deleted);
            if entries.len() as u64 != manifest.live_files() {
                let why = "it has another number of files than its manifest list says";
                return Err(store.damaged(part, path, why));
            }
            Ok((manifest, entries))
        };
        let all = manifests.into_iter().map(with_entries);
        all.collect::<Outcome<_>>().map(Listing)
    }
}

impl Files {
    /// Has the next snapshot list all data files as its own. ClickHouse takes a file's schema from
    /// the snapshot in its entry, and cannot select a struct's field if that schema is older. The
    /// entries keep their status and sequence numbers, so incremental readers skip them.
    pub(crate) fn list_again(&mut self, draft: &Draft) {
        self.manifests.retain(|it| it.0.content != Content::Data);
        for data in self.data.values_mut() {
            data.entry.snapshot_id = draft.snapshot_id;
        }
    }

    /// Writes the manifests that have changed, and the snapshot's manifest list.
    pub(crate) fn write_manifests(
        &mut self,
        draft: &mut Draft,
        snapshot: &Snapshot,
        schema: &Schema,
    ) -> Outcome {
        // No snapshot has had the files that this commit has written and then replaced.
        self.removed
            .retain(|it| it.sequence_number != draft.version);
        for content in [Content::Data, Content::PositionDeletes] {
            let new = self
                .entries()
                .filter(|it| it.sequence_number == draft.version);
            let has_changed = new.chain(&self.removed).any(|it| it.content == content);
            if !has_changed && self.manifests.iter().any(|it| it.0.content == content) {
                let is_needed =
                    |it: &Manifest| it.content != content || it.live_files() > 0 || it.is_empty();
                self.manifests.retain(|(manifest, _)| is_needed(manifest));
                continue;
            }
            let removed = BTreeSet::from_iter(self.removed.iter().map(|it| &it.location));
            self.manifests.retain(|(manifest, files)| {
                let is_unchanged = || !files.iter().any(|file| removed.contains(file));
                manifest.content != content || files.len() >= MANIFEST_FILES && is_unchanged()
            });
            let listed = self.manifests.iter().flat_map(|(_, files)| files);
            let listed = BTreeSet::from_iter(listed.map(String::as_str));
            let unlisted = self.unlisted(draft, content, |file| listed.contains(file));
            let of_specs = unlisted.chunk_by(|a, b| a.period.by == b.period.by);
            for entries in of_specs.flat_map(|all| all.chunks(2 * MANIFEST_FILES)) {
                self.write_manifest(draft, snapshot, schema, content, entries)?;
            }
        }
        // pyiceberg cannot show the files of a snapshot without a manifest.
        if self.manifests.is_empty() && draft.form() == Form::Long {
            self.write_manifest(draft, snapshot, schema, Content::Data, &[])?;
        }
        self.removed.clear();
        let manifests = Vec::from_iter(self.manifests.iter().map(|it| it.0.clone()));
        let list = manifest::write_list(draft.form(), snapshot, &manifests);
        draft.write(self.part, relative(&snapshot.manifest_list), list)?;
        Ok(())
    }

    fn write_manifest(
        &mut self,
        draft: &mut Draft,
        snapshot: &Snapshot,
        schema: &Schema,
        content: Content,
        entries: &[Entry],
    ) -> Outcome {
        let bytes = manifest::write_manifest(draft.form(), schema, content, entries);
        let size_bytes = bytes.len() as u64;
        let path = new_path("manifests", draft.version, "avro");
        let location = draft.write(self.part, &path, bytes)?;
        let manifest = Manifest::new(location, size_bytes, content, snapshot, entries);
        let live = entries.iter().filter(|it| it.status != Status::Deleted);
        let files = live.map(|entry| entry.location.clone());
        self.manifests.push((manifest, files.collect()));
        Ok(())
    }
}
