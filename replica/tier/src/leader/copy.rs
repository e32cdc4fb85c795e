//! Copies stable records from the leader's log to objects. If a backup has already written an
//! object with the next records, that object is compared with the log and used instead.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;

use ottla_protocol::record::inspect;
use ottla_protocol::types::Offset;
use ottla_replica::partition::TierView;
use ottla_storage::archive::{Draft, Name, Piece, batches, folder};
use ottla_storage::log::AbortedTransaction;

use super::{Edit, Leader};
use crate::TierError;
use crate::garbage::Garbage;
use crate::index::{Entry, ObjectName, Open, Root};
use crate::jobs::until;
use crate::memory::{Purpose, Reservation};
use crate::store::Call;

/// The number of objects for each commit, and how many of them are uploaded at a time.
const STEP_OBJECTS: usize = 16;
const PARALLEL: usize = 4;
/// A batch whose header is this much older than its append is opened to find its true age. Some
/// clients write a wrong timestamp into the header.
const HEADER_AGE_TRUSTED_MS: i64 = 60_000;

/// An object under construction, and what its entry says about it.
pub(super) struct Builder {
    draft: Draft,
    largest_timestamp: i64,
    youngest_ms: i64,
    appended_ms: i64,
    aborted: Vec<(i64, i64, i64)>,
    /// The producers that have a marker in the object.
    ended: BTreeSet<i64>,
    /// The transactions that have records in the object, but no marker.
    open: BTreeMap<i64, Open>,
    /// The end of the offsets that count as compacted, as those before a link's gap do.
    compacted_to: i64,
}

impl Builder {
    pub(super) fn new() -> Builder {
        Builder {
            draft: Draft::default(),
            largest_timestamp: -1,
            youngest_ms: -1,
            appended_ms: -1,
            aborted: Vec::new(),
            ended: BTreeSet::new(),
            open: BTreeMap::new(),
            compacted_to: 0,
        }
    }

    /// Adds the records of another object, as a merge does.
    pub(super) fn add_object(&mut self, entry: &Entry, pieces: Vec<Piece>, nonce: u64) {
        self.largest_timestamp = self.largest_timestamp.max(entry.largest_timestamp);
        self.youngest_ms = self.youngest_ms.max(entry.youngest_ms);
        self.appended_ms = self.appended_ms.max(entry.appended_ms);
        // After an unclean election, a marker beyond the object may be at another offset.
        let within = |&(id, first, last): &(i64, i64, i64)| (id, first, last.min(entry.end() - 1));
        self.aborted.extend(entry.aborted.iter().map(within));
        for mut piece in pieces {
            piece.trim(&entry.offsets());
            if !piece.offsets.is_empty() {
                self.push(piece, nonce);
            }
        }
    }

    /// A negative log start offset means "unknown" to readers, so that field carries the nonce.
    pub(super) fn push(&mut self, mut piece: Piece, nonce: u64) {
        if self.draft.size_bytes() == 0 {
            piece.log_start = (nonce | 1 << 63) as i64;
        }
        if let Some(metadata) = &piece.append_metadata {
            let compacted_to = metadata.compaction.below.0.min(piece.offsets.end);
            self.compacted_to = self.compacted_to.max(compacted_to);
        }
        self.draft.push(&piece);
    }

    /// Updates the open transactions of a root whose next object this is.
    pub(super) fn note_transactions(&self, root: &mut Root) {
        root.open.retain(|id, _| !self.ended.contains(id));
        for (&producer_id, &open) in &self.open {
            root.open.entry(producer_id).or_insert(open);
        }
    }

    pub(super) fn entry(&mut self, name: ObjectName, from: i64) -> Entry {
        self.aborted
            .sort_unstable_by_key(|&(_, first, last)| (first, Reverse(last)));
        self.aborted.dedup_by_key(|&mut (_, first, _)| first);
        Entry {
            name,
            from,
            skipped_bytes: 0,
            largest_timestamp: self.largest_timestamp,
            youngest_ms: self.youngest_ms,
            appended_ms: self.appended_ms,
            aborted: std::mem::take(&mut self.aborted),
        }
    }
}

/// An object that is being written.
pub(super) struct Upload<'a> {
    entry: Entry,
    path: String,
    call: Call<'a, ()>,
}

impl<'a> Leader<'a> {
    /// Returns the end of the next object from `from`, if one is due. `sealed_to` is the end of the
    /// segments that are due. A full object is copied even from the active segment.
    pub(crate) fn next_copy(
        view: &TierView,
        from: Offset,
        left_bytes: u64,
        sealed_to: Offset,
        object_bytes: u64,
    ) -> Option<Offset> {
        let config = &view.config;
        let is_prompt = config.copy_lag_ms() == Some(0) || config.copy_lag_bytes() == Some(0);
        let end = match is_prompt && left_bytes >= object_bytes {
            // An open transaction would otherwise cause a small object in every round.
            true if view.marks.last_stable_offset - from > 0
                && 2 * (view.marks.last_stable_offset - from)
                    > view.marks.log_end_offset - from =>
            {
                view.marks.last_stable_offset
            }
            _ => sealed_to.min(view.marks.last_stable_offset),
        };
        (config.tiering.copies() && from < end).then_some(end)
    }

    /// Copies some of the records that are due. Returns false if none were.
    pub(crate) async fn copy(&mut self, sealed_to: Offset) -> Result<bool, TierError> {
        let object_bytes = self.tier.config().tier.object_bytes;
        let mut from = self.view.copy_from();
        let mut left_bytes = self.view.uncopied.about_bytes;
        if Leader::next_copy(&self.view, from, left_bytes, sealed_to, object_bytes).is_none() {
            return Ok(false);
        }
        let mut edit = self.edit().await?;
        if from.0 > edit.root.end.max(edit.root.start) {
            edit.root.complete_from = from.0;
        }
        if from.0 > edit.root.end {
            edit.root.open.clear();
        }
        if !self.state.has_records() {
            // After an unclean election, the next records may have older epochs than the last ones.
            edit.root.epochs.clear();
        }
        let others = self.choose_generation(&mut edit.root, from.0).await?;
        if others.is_new_generation {
            // A leader that has been replaced unnoticed also differs from its successor's objects.
            self.commit_same_index(Vec::new()).await?;
            tracing::warn!(
                partition = ?self.partition,
                from = from.0,
                "the log differs from its backups, so the archive gets a new copy of it"
            );
        }
        // A log that began at the tier's boundary counts as compacted up to there.
        if self.view.compacted_to > self.view.local_start {
            edit.root.complete_from = edit.root.complete_from.max(self.view.compacted_to.0);
        }
        let mut uploads = VecDeque::new();
        for _ in 0..STEP_OBJECTS {
            let next = Leader::next_copy(&self.view, from, left_bytes, sealed_to, object_bytes);
            let next = next.map(|end| end.min(others.listed_to));
            let Some(end) = next.filter(|end| from < *end) else {
                break;
            };
            let size_bytes = left_bytes.clamp(object_bytes / 16, object_bytes);
            let memory = self.reserve(size_bytes, &mut uploads, &mut edit).await?;
            let entry = match self.adopt(&others.objects, from.0).await? {
                Some((entry, builder)) => {
                    builder.note_transactions(&mut edit.root);
                    edit.root.insert(entry.clone());
                    entry
                }
                None => {
                    let (builder, _) = self.read(from.0..end.0, object_bytes, None)?;
                    builder.note_transactions(&mut edit.root);
                    // Earlier backups cannot use this copy of compacted offsets instead of theirs.
                    edit.root.complete_from = edit.root.complete_from.max(builder.compacted_to);
                    let upload = self.upload(builder, &edit.root, memory)?;
                    let entry = upload.entry.clone();
                    uploads.push_back(upload);
                    entry
                }
            };
            left_bytes = left_bytes.saturating_sub(entry.size_bytes());
            from = Offset(entry.end());
        }
        for upload in uploads {
            edit.root.insert(self.finish(upload).await?);
        }
        self.note_epochs(&mut edit.root)?;
        let root = &edit.root;
        let is_listed = |name: &Name| root.recent.iter().any(|entry| entry.name.name == *name);
        let passed = others.objects.into_iter().map(|other| other.name);
        let passed = passed.filter(|name| name.offsets.end <= root.end && !is_listed(name));
        edit.garbage.extend(passed.map(|name| unlisted(root, name)));
        self.save(edit).await?;
        Ok(true)
    }

    /// Copies local offsets again whose object is missing or damaged, or that never had one.
    pub(crate) async fn repair(&mut self, offsets: Range<i64>) -> Result<bool, TierError> {
        let from = offsets.start.max(self.view.marks.log_start_offset.0);
        if from < self.view.local_start.0 || from >= offsets.end {
            return Ok(false);
        }
        let mut edit = self.edit().await?;
        self.dissolve_pages(&mut edit, offsets.start).await?;
        let object_bytes = self.tier.config().tier.object_bytes;
        let replaced = edit.root.remove(&offsets);
        let mut uploads = VecDeque::new();
        let mut next = from;
        while next < offsets.end {
            let memory = self.reserve(object_bytes, &mut uploads, &mut edit).await?;
            let (builder, _) = self.read(next..offsets.end, object_bytes, None)?;
            let upload = self.upload(builder, &edit.root, memory)?;
            next = upload.entry.end();
            uploads.push_back(upload);
        }
        for upload in uploads {
            edit.root.insert(self.finish(upload).await?);
        }
        let garbage = replaced.into_iter().map(|entry| entry.name.name);
        let root = &edit.root;
        edit.garbage
            .extend(garbage.map(|name| unlisted(root, name)));
        self.save(edit).await?;
        let partition = self.partition;
        tracing::warn!(
            ?partition,
            from,
            end = offsets.end,
            "copied records to the tier again"
        );
        Ok(true)
    }

    /// Waits for the quota and for memory. Uploads that end meanwhile are added to the index.
    pub(super) async fn reserve(
        &self,
        size_bytes: u64,
        uploads: &mut VecDeque<Upload<'a>>,
        edit: &mut Edit,
    ) -> Result<Reservation, TierError> {
        let tier = self.tier;
        let attempt = || {
            let now = tier.clock.now();
            let rate = tier.config().tier.copy_bytes_per_second;
            if rate.is_some_and(|rate| tier.copy_quota.wait(rate, 0, now).is_some()) {
                return None;
            }
            let mut cache = tier.cache.lock();
            cache.reserve(&tier.memory, Purpose::Copy, size_bytes, now)
        };
        loop {
            if let Some(memory) = (uploads.len() < PARALLEL).then(attempt).flatten() {
                return Ok(memory);
            }
            match uploads.pop_front() {
                Some(upload) => edit.root.insert(self.finish(upload).await?),
                None => return Ok(until(attempt).await),
            }
        }
    }

    /// Reads the log from the start of `offsets` until the object has `max_bytes`. With `expected`,
    /// it also returns whether the log has exactly those batches.
    pub(super) fn read(
        &self,
        offsets: Range<i64>,
        max_bytes: u64,
        expected: Option<&[Piece]>,
    ) -> Result<(Builder, bool), TierError> {
        let config = self.tier.config();
        let piece_bytes = (config.tier.object_bytes / 16) as u32;
        let mut builder = Builder::new();
        let nonce = self.tier.nonce();
        let others = expected.into_iter().flatten();
        let mut others = others.flat_map(|piece| batches(&piece.batches));
        let mut is_equal = true;
        let mut next = offsets.start;
        let mut size_bytes = 0;
        while next < offsets.end && size_bytes < max_bytes {
            let wanted = Offset(next)..Offset(offsets.end);
            let (piece, aborted) = self.partition.read_for_tier(wanted, piece_bytes)?;
            self.describe(&piece, &aborted, &mut builder)?;
            next = piece.offsets.end;
            size_bytes += piece.batches.len() as u64;
            if expected.is_none() {
                builder.push(piece, nonce);
                continue;
            }
            for batch in batches(&piece.batches) {
                is_equal &= others.next().is_some_and(|it| it.bytes() == batch.bytes());
            }
        }
        Ok((builder, is_equal && others.next().is_none()))
    }

    /// Verifies the batches of a piece, and adds their times and aborted transactions.
    pub(super) fn describe(
        &self,
        piece: &Piece,
        aborted: &[AbortedTransaction],
        builder: &mut Builder,
    ) -> Result<(), TierError> {
        let spans = piece.append_metadata.iter().flat_map(|it| &it.spans);
        let appended_ms = spans.map(|span| span.time_ms).max();
        let written_ms = appended_ms.unwrap_or_else(|| self.tier.clock.wall_ms());
        let limits = self.tier.config().record_limits;
        let mut youngest_ms = -1;
        let mut largest = -1;
        for batch in batches(&piece.batches) {
            if self.partition.check_crc(batch).is_err() {
                let offset = batch.base_offset();
                let text = format!("the local batch at offset {offset} has a wrong checksum");
                return Err(TierError::Log(text.into()));
            }
            if batch.header().record_count > 0 {
                largest = largest.max(batch.header().max_timestamp);
            }
            let header = batch.header();
            let producer_id = header.producer_id.0;
            if header.is_transactional() && header.is_control() {
                builder.open.remove(&producer_id);
                builder.ended.insert(producer_id);
            } else if header.is_transactional() {
                let covers = |it: &AbortedTransaction| {
                    it.producer_id == header.producer_id
                        && (it.first_offset..=it.last_offset).contains(&header.base_offset)
                };
                builder.open.entry(producer_id).or_insert_with(|| Open {
                    producer_epoch: header.producer_epoch,
                    is_committed: !aborted.iter().any(covers),
                    first_offset: header.base_offset.0,
                });
            }
        }
        if largest < written_ms.saturating_sub(HEADER_AGE_TRUSTED_MS) {
            for batch in batches(&piece.batches) {
                // The header's timestamp counts for records that cannot be read.
                let _ = inspect(batch, limits, |it| {
                    youngest_ms = it.timestamp.max(youngest_ms)
                });
            }
        }
        let youngest_ms = Some(youngest_ms.max(largest)).filter(|ms| *ms >= 0);
        builder.youngest_ms = builder.youngest_ms.max(youngest_ms.unwrap_or(written_ms));
        builder.largest_timestamp = builder.largest_timestamp.max(largest);
        builder.appended_ms = builder.appended_ms.max(appended_ms.unwrap_or(-1));
        let triple =
            |it: &AbortedTransaction| (it.producer_id.0, it.first_offset.0, it.last_offset.0);
        builder.aborted.extend(aborted.iter().map(triple));
        Ok(())
    }

    pub(super) fn upload(
        &mut self,
        mut builder: Builder,
        root: &Root,
        memory: Reservation,
    ) -> Result<Upload<'a>, TierError> {
        let sealed = builder.draft.take().seal(self.of, root.generation);
        let sealed = sealed.and_then(|(name, chunks)| Some((ObjectName::new(name)?, chunks)));
        let empty = || TierError::superseded("there are no records to copy");
        let (name, mut chunks) = sealed.ok_or_else(empty)?;
        // The memory counts for as long as the store holds the object, even after a timeout.
        chunks[0] = memory.attach(std::mem::take(&mut chunks[0]));
        if let Some(rate) = self.tier.config().tier.copy_bytes_per_second {
            let now = self.tier.clock.now();
            self.tier.copy_quota.spend(rate, name.seal.size_bytes, now);
        }
        let path = format!("{}/{}", folder(self.of), name.name);
        let from = name.name.offsets.start;
        self.has_written = true;
        Ok(Upload {
            entry: builder.entry(name, from),
            call: self.tier.put(&path, chunks),
            path,
        })
    }

    pub(super) async fn finish(&self, upload: Upload<'_>) -> Result<Entry, TierError> {
        upload.call.result().await?;
        let size_bytes = upload.entry.name.seal.size_bytes;
        self.confirm(&upload.path, size_bytes).await?;
        Ok(upload.entry)
    }

    /// Returns an entry for an existing object that has the log's records from `from` on. A small
    /// object is not used: it is cheaper to copy many of them again as one.
    async fn adopt(
        &self,
        others: &[ObjectName],
        from: i64,
    ) -> Result<Option<(Entry, Builder)>, TierError> {
        let object_bytes = self.tier.config().tier.object_bytes;
        let ends = self.state.index.swept_to.0 + 1..=self.view.marks.last_stable_offset.0;
        let fits = |it: &&ObjectName| {
            it.name.offsets.contains(&from)
                && ends.contains(&it.name.offsets.end)
                && (object_bytes / 4..=object_bytes * 2).contains(&it.seal.size_bytes)
        };
        let best = others.iter().rfind(fits);
        // A prune may be deleting the objects of a topic that is no longer backed up.
        let Some(best) = best.filter(|_| self.tier.hold.is_archived(&self.partition.topic)) else {
            return Ok(None);
        };
        let mut pieces = match self.tier.read_object(self.of, best).await {
            Err(TierError::Damaged(_)) => return Ok(None),
            other => other?,
        };
        let offsets = from..best.name.offsets.end;
        pieces.retain(|piece| piece.offsets.end > from);
        pieces.iter_mut().for_each(|piece| piece.trim(&offsets));
        let (mut builder, is_equal) = self.read(offsets, u64::MAX, Some(&pieces))?;
        let mut entry = builder.entry(best.clone(), from);
        let used_bytes: u64 = pieces.iter().map(|it| it.batches.len() as u64).sum();
        entry.skipped_bytes = entry.size_bytes() - used_bytes;
        Ok(is_equal.then_some((entry, builder)))
    }

    /// Adds the leader epochs of the copied records to the index.
    fn note_epochs(&self, root: &mut Root) -> Result<(), TierError> {
        let mut epochs = root.epoch_history();
        let known_to = self.state.index.end;
        let mut local = self.partition.leader_epochs()?;
        local.truncate_from_end(Offset(root.end));
        local.truncate_from_start(known_to);
        for entry in local.entries() {
            epochs.assign(entry.epoch, entry.start_offset);
        }
        root.set_epoch_history(&epochs);
        Ok(())
    }
}

/// Classifies a records object that the index does not list and that ends within it.
pub(super) fn unlisted(root: &Root, name: Name) -> Garbage {
    let complete_from = root.complete_from.max(root.start);
    if name.generation == root.generation && name.offsets.start >= complete_from {
        Garbage::Duplicate(name)
    } else {
        Garbage::Unused(name)
    }
}
