//! Repairs a tier from whatever the store and the local log still have. The objects are the truth:
//! an entry whose object is lost gets a copy of the same records from other objects, and an index
//! that is lost or has gaps is built again (`rebuild.rs`).
//!
//! Nothing here gives up a record. Only an operator's request makes a rebuild skip offsets.

use std::cmp::Reverse;
use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;

use ottla_protocol::tiering::{LostRange, RepairRequest, Repaired};
use ottla_protocol::types::Offset;
use ottla_storage::archive::{IndexName, Name, Piece, batches, checksum, folder};
use ottla_storage::log::EpochHistory;

use super::copy::{Builder, unlisted};
use super::lineage::Lineage;
use super::sweep::gaps;
use super::{Attempts, Edit, Leader};
use crate::TierError;
use crate::cache::Value;
use crate::index::{Entry, ObjectName, Root, after};
use crate::loader::Wanted;

/// What the store has of a tier now. No cache is used for it.
#[derive(Default)]
pub(super) struct Survey {
    /// `None` if the root is missing or damaged.
    pub(super) root: Option<Root>,
    /// Whether the root and all its pages can be read.
    is_whole: bool,
    /// The entries that can be read.
    pub(super) entries: Vec<Entry>,
    /// The records objects that are not marked as damaged.
    pub(super) objects: Vec<ObjectName>,
}

impl Survey {
    fn gaps(&self, offsets: Range<i64>) -> Vec<Range<i64>> {
        gaps(offsets, self.entries.iter().map(Entry::offsets))
    }

    /// Identifies the objects that have offsets of the gaps, or returns `None` if there are none.
    fn checksum_of_gaps(&self, offsets: Range<i64>) -> Option<u64> {
        let gaps = self.gaps(offsets);
        let names = self.objects.iter().map(|object| &object.name);
        let names = names.filter(|name| gaps.iter().any(|gap| overlap(gap, &name.offsets)));
        let text = String::from_iter(names.map(Name::to_string));
        (!text.is_empty()).then(|| checksum(text.as_bytes()))
    }
}

pub(super) fn overlap(a: &Range<i64>, b: &Range<i64>) -> bool {
    a.start.max(b.start) < a.end.min(b.end)
}

/// Finds the objects that have an offset. The offsets that are asked for must ascend.
pub(super) struct Candidates {
    /// The objects that begin after the last offset, the first one last.
    waiting: Vec<ObjectName>,
    begun: Vec<ObjectName>,
}

impl Candidates {
    pub(super) fn new(mut objects: Vec<ObjectName>) -> Candidates {
        objects.sort_by_key(|it| Reverse(it.name.offsets.start));
        Candidates {
            waiting: objects,
            begun: Vec::new(),
        }
    }

    /// Returns the objects of the newest generation first, and among them the longest.
    pub(super) fn at(&mut self, offset: i64) -> Vec<ObjectName> {
        while let Some(object) = self.waiting.pop_if(|it| it.name.offsets.start <= offset) {
            self.begun.push(object);
        }
        self.begun.retain(|it| it.name.offsets.end > offset);
        self.begun
            .sort_by_key(|it| Reverse((it.name.generation, it.name.offsets.end)));
        self.begun.clone()
    }

    /// Returns the first offset of the next object that begins after the last offset.
    pub(super) fn next_start(&self) -> i64 {
        let next = self.waiting.last();
        next.map_or(i64::MAX, |it| it.name.offsets.start)
    }
}

fn trim(pieces: &mut Vec<Piece>, offsets: &Range<i64>) {
    pieces.retain(|piece| overlap(&piece.offsets, offsets));
    pieces.iter_mut().for_each(|piece| piece.trim(offsets));
}

/// Whether two objects have the same batches, as far as both reach.
fn agree(one: &[Piece], other: &[Piece]) -> bool {
    let one = one.iter().flat_map(|piece| batches(&piece.batches));
    let other = other.iter().flat_map(|piece| batches(&piece.batches));
    one.zip(other).all(|(a, b)| a.bytes() == b.bytes())
}

pub(super) fn size_bytes(pieces: &[Piece]) -> u64 {
    pieces.iter().map(|piece| piece.batches.len() as u64).sum()
}

impl Leader<'_> {
    /// Repairs what can be repaired. Only with a request does the result list all lost offsets.
    pub(crate) async fn repair_tier(
        &mut self,
        request: Option<&RepairRequest>,
        attempts: &mut Attempts,
    ) -> Result<Repaired, TierError> {
        let Attempts { tried, scan } = attempts;
        let mut done = Repaired::default();
        if self.state.index.root.is_none() || self.tiered_offsets().is_empty() {
            return Ok(done);
        }
        self.check_mark().await?;
        let mut survey = self.survey().await?;
        if !survey.is_whole {
            self.rebuild(survey, None, scan).await?;
            done.is_index_rebuilt = true;
            survey = self.survey().await?;
            *tried = survey.checksum_of_gaps(self.released_offsets());
        }
        self.replace_lost(&survey, request.is_some(), &mut done)
            .await?;
        if !done.replaced.is_empty() {
            survey = self.survey().await?;
        }
        let gaps = survey.gaps(self.released_offsets());
        let skip = request.and_then(|it| it.skip.clone()).filter(|skip| {
            let mut lost = gaps.iter().chain(done.lost.iter().map(|it| &it.offsets));
            lost.any(|offsets| overlap(offsets, skip))
        });
        let in_gaps = survey.checksum_of_gaps(self.released_offsets());
        if skip.is_some() || in_gaps.is_some() && in_gaps != *tried {
            done.is_index_rebuilt |= skip.is_none();
            done.skipped = self.rebuild(survey, skip, scan).await?;
            survey = self.survey().await?;
            *tried = survey.checksum_of_gaps(self.released_offsets());
            let entries = &survey.entries;
            done.lost.retain(|lost| {
                let mut listed = after(entries, lost.offsets.start).iter().take(1);
                listed.any(|it| it.end() == lost.offsets.end)
                    && !done.skipped.iter().any(|it| overlap(it, &lost.offsets))
            });
        }
        let tiered = self.tiered_offsets();
        for gap in survey.gaps(self.released_offsets().end..tiered.end) {
            if self.repair(gap.clone()).await? {
                done.replaced.push(gap);
            }
        }
        let generation = survey.root.as_ref().map_or(0, |root| root.generation);
        for offsets in survey.gaps(self.released_offsets()) {
            done.lost.push(self.lost(offsets, generation)?);
        }
        Ok(done)
    }

    fn lost(&self, offsets: Range<i64>, generation: u32) -> Result<LostRange, TierError> {
        let epochs = self.partition.leader_epochs()?;
        Ok(LostRange {
            last_epoch: epochs.epoch_of(Offset(offsets.end - 1)),
            offsets,
            generation,
        })
    }

    /// Returns the offsets that the tier must have.
    pub(super) fn tiered_offsets(&self) -> Range<i64> {
        let start = self.state.start.max(self.view.marks.log_start_offset);
        start.0..self.state.index.end.max(self.view.local_start).0
    }

    /// Returns the offsets that only the tier has.
    pub(super) fn released_offsets(&self) -> Range<i64> {
        let start = self.tiered_offsets().start;
        start..self.view.local_start.0.max(start)
    }

    async fn survey(&self) -> Result<Survey, TierError> {
        let mut survey = Survey::default();
        let name = self.state.index.root.as_deref().and_then(IndexName::parse);
        if let Some(name) = name
            && let Some(Value::Root(root)) = self.stored_index(name).await?
        {
            survey.is_whole = true;
            for page in &root.pages {
                match self.stored_index(page.name).await? {
                    Some(Value::Page(page)) => {
                        let live = after(&page.entries, root.start);
                        survey.entries.extend_from_slice(live);
                    }
                    _ => survey.is_whole = false,
                }
            }
            survey.entries.extend_from_slice(&root.recent);
            survey.root = Some(Root::clone(&root));
        }
        let texts = self.tier.list(&folder(self.of), None).await?;
        // A mount that is gone lists no objects.
        self.tier.check_mark().await?;
        let names = Vec::from_iter(texts.iter().filter_map(|text| Name::parse(text)));
        let marked = BTreeSet::from_iter(names.iter().filter_map(Name::damaged_checksum));
        survey.objects = names.into_iter().filter_map(ObjectName::new).collect();
        survey
            .objects
            .retain(|it| !marked.contains(&it.seal.checksum));
        Ok(survey)
    }

    async fn stored_index(&self, name: IndexName) -> Result<Option<Value>, TierError> {
        let index = self.tier.download(self.of, &Wanted::Index(name)).await;
        match index.map_err(|error| error.unless_stale(self.partition)) {
            Err(TierError::Damaged(_)) => Ok(None),
            other => other.map(Some),
        }
    }

    /// Replaces the lost objects of a whole index. Unless `reports_all`, a suspect object is not
    /// read if nothing could replace it.
    async fn replace_lost(
        &mut self,
        survey: &Survey,
        reports_all: bool,
        done: &mut Repaired,
    ) -> Result<(), TierError> {
        let mut sound = BTreeSet::from_iter(survey.objects.iter().map(|it| it.seal.checksum));
        for checksum in self.tier.status.damaged_objects(self.of) {
            sound.remove(&checksum);
        }
        let mut objects = survey.objects.clone();
        objects.retain(|it| sound.contains(&it.seal.checksum));
        let mut candidates = Candidates::new(objects);
        let start = self.tiered_offsets().start;
        for entry in after(&survey.entries, start) {
            if sound.contains(&entry.name.seal.checksum) {
                continue;
            }
            let offsets = entry.from.max(start)..entry.end();
            let is_local = offsets.start >= self.view.local_start.0;
            let is_wanted = reports_all || is_local || !candidates.at(entry.from).is_empty();
            if !is_wanted || self.intact(&entry.name, entry.offsets()).await?.is_some() {
                continue;
            }
            if self.repair(entry.offsets()).await? || self.replace(entry, &mut candidates).await? {
                done.replaced.push(offsets);
            } else {
                done.lost
                    .push(self.lost(offsets, entry.name.name.generation)?);
            }
        }
        Ok(())
    }

    /// Copies an entry's records from other objects. They must have the log's leader epochs, and
    /// the size and the largest timestamp that the entry has recorded.
    async fn replace(
        &mut self,
        lost: &Entry,
        candidates: &mut Candidates,
    ) -> Result<bool, TierError> {
        let lineage = self.lineage().await?;
        let mut pieces = Vec::new();
        let mut next = lost.from;
        while next < lost.end() {
            let objects = candidates.at(next);
            let found = self.first_fit(&objects, next..lost.end(), &lineage).await?;
            let Some((_, found, end)) = found else {
                return Ok(false);
            };
            pieces.extend(found);
            next = end;
        }
        let found = self.entry_of(&lost.name, lost.from, &pieces)?;
        if size_bytes(&pieces) != lost.size_bytes()
            || found.largest_timestamp != lost.largest_timestamp
        {
            return Ok(false);
        }
        let mut edit = self.edit().await?;
        self.dissolve_pages(&mut edit, lost.from).await?;
        let copy = self.store_copy(lost, pieces, &mut edit).await?;
        edit.root.remove(&lost.offsets());
        edit.root.insert(copy);
        let garbage = unlisted(&edit.root, lost.name.name.clone());
        edit.garbage.push(garbage);
        self.save(edit).await?;
        tracing::warn!(
            partition = ?self.partition,
            lost = %lost.name.name,
            "replaced a lost object of the tier with the same records from other objects"
        );
        Ok(true)
    }

    /// Returns the first of `objects` that has the log's records from the start of `offsets`, with
    /// those records and the offset up to which it has them.
    pub(super) async fn first_fit(
        &self,
        objects: &[ObjectName],
        offsets: Range<i64>,
        lineage: &Lineage,
    ) -> Result<Option<(ObjectName, Vec<Piece>, i64)>, TierError> {
        for object in objects {
            let generation = object.name.generation;
            let end = object.name.offsets.end.min(offsets.end);
            let end = end.min(lineage.forks.end_of(generation));
            if end <= offsets.start {
                continue;
            }
            let Some(mut pieces) = self.intact(object, offsets.start..end).await? else {
                continue;
            };
            let end = lineage.first_foreign_offset(&pieces).unwrap_or(end);
            if end <= offsets.start {
                continue;
            }
            trim(&mut pieces, &(offsets.start..end));
            // If two clusters have written the same offsets, nothing tells which object is whose.
            let mut is_disputed = false;
            for other in objects {
                if lineage.forks.is_shared(generation)
                    && other != object
                    && other.name.generation == generation
                    && let Some(theirs) = self.intact(other, offsets.start..end).await?
                {
                    is_disputed |= !agree(&pieces, &theirs);
                }
            }
            if !is_disputed {
                return Ok(Some((object.clone(), pieces, end)));
            }
        }
        Ok(None)
    }

    /// Returns what an object has of `offsets`, or `None` if it is missing or damaged.
    pub(super) async fn intact(
        &self,
        object: &ObjectName,
        offsets: Range<i64>,
    ) -> Result<Option<Vec<Piece>>, TierError> {
        let mut pieces = match self.tier.read_object(self.of, object).await {
            Err(TierError::Damaged(_)) => return Ok(None),
            other => other?,
        };
        trim(&mut pieces, &offsets);
        let is_sound = |piece: &Piece| batches(&piece.batches).all(|batch| batch.crc_is_valid());
        Ok(pieces.iter().all(is_sound).then_some(pieces))
    }

    /// Returns an entry with the times of these pieces, and no aborted transactions.
    pub(super) fn entry_of(
        &self,
        object: &ObjectName,
        from: i64,
        pieces: &[Piece],
    ) -> Result<Entry, TierError> {
        let mut builder = Builder::new();
        for piece in pieces {
            self.describe(piece, &[], &mut builder)?;
        }
        let mut entry = builder.entry(object.clone(), from);
        entry.skipped_bytes = entry.size_bytes().saturating_sub(size_bytes(pieces));
        Ok(entry)
    }

    /// Writes the pieces as a new object. Its entry gets the times and transactions of `like`.
    pub(super) async fn store_copy(
        &mut self,
        like: &Entry,
        pieces: Vec<Piece>,
        edit: &mut Edit,
    ) -> Result<Entry, TierError> {
        let stored = self.store_pieces(pieces, edit).await?;
        Ok(Entry {
            name: stored.name,
            from: stored.from,
            skipped_bytes: 0,
            ..like.clone()
        })
    }

    /// Writes the pieces as a new object. Its entry has no times and no transactions.
    pub(super) async fn store_pieces(
        &mut self,
        pieces: Vec<Piece>,
        edit: &mut Edit,
    ) -> Result<Entry, TierError> {
        let size_bytes = size_bytes(&pieces).min(self.tier.config().tier.object_bytes);
        let mut uploads = VecDeque::new();
        let memory = self.reserve(size_bytes, &mut uploads, edit).await?;
        let mut builder = Builder::new();
        let nonce = self.tier.nonce();
        for piece in pieces {
            builder.push(piece, nonce);
        }
        let upload = self.upload(builder, &edit.root, memory)?;
        self.finish(upload).await
    }

    /// Returns the log's leader epochs below `end`.
    pub(super) fn epochs_below(&self, end: i64) -> Result<EpochHistory, TierError> {
        let mut epochs = self.partition.leader_epochs()?;
        epochs.truncate_from_end(Offset(end));
        Ok(epochs)
    }
}
