//! Checks whether two logs have the same history, given that each side applies compaction and
//! retention independently.

use bytes::Bytes;
use ottla_protocol::batch::{BatchHeader, RecordBatchView};
use ottla_protocol::continuity::Comparison;
use ottla_protocol::record::{RecordLimits, Records};

/// The size of the base offset, length and leader epoch at the start of a batch.
const AFTER_EPOCH: usize = 16;

pub struct Batch {
    header: BatchHeader,
    bytes: Bytes,
}

/// Iterates over the batches that have records. An empty batch only represents a gap.
pub fn batches(mut bytes: Bytes) -> impl Iterator<Item = Batch> {
    let all = std::iter::from_fn(move || {
        let header = *RecordBatchView::parse(&bytes).ok()?.header();
        let bytes = bytes.split_to(header.size_bytes());
        Some(Batch { header, bytes })
    });
    all.filter(|batch| batch.header.record_count > 0)
}

impl Batch {
    pub(crate) fn start(&self) -> i64 {
        self.header.base_offset.0
    }

    pub(crate) fn end(&self) -> i64 {
        self.header.last_offset().0.saturating_add(1)
    }

    fn records(&self) -> Option<Records<'_>> {
        Records::open(
            RecordBatchView::parse(&self.bytes).ok()?,
            RecordLimits::default(),
        )
        .ok()
    }

    pub(crate) fn compare(&self, other: &Batch) -> Comparison {
        match self.is_same(other) {
            Some(true) => Comparison::Same,
            Some(false) => Comparison::Different,
            None => Comparison::NotCompared,
        }
    }

    /// Returns whether both batches come from the same append, or `None` if they have no offset in
    /// common to compare.
    fn is_same(&self, other: &Batch) -> Option<bool> {
        if self.end() <= other.start() || other.end() <= self.start() {
            return None;
        }
        // The header fields that compaction does not change. The base offset is not among them,
        // because a copy has only the end of a batch whose first records it has missed.
        let origin = |one: &Batch| {
            let header = &one.header;
            (one.end(), header.producer_id, header.base_sequence)
        };
        if origin(self) != origin(other) {
            return Some(false);
        }
        if self.bytes[AFTER_EPOCH..] == other.bytes[AFTER_EPOCH..] {
            return Some(true);
        }
        let mut others = other.records()?.map_while(Result::ok).peekable();
        let mut verdict = None;
        for record in self.records()?.map_while(Result::ok) {
            while others.next_if(|next| next.offset < record.offset).is_some() {}
            match others.next_if(|next| next.offset == record.offset) {
                Some(twin) if twin != record => return Some(false),
                Some(_) => verdict = Some(true),
                None => {}
            }
        }
        verdict
    }
}

/// Returns the first offset from which the records of `ours` cannot be shown to have been in
/// `theirs`, or `None` if `ours` is a prefix. A batch that `theirs` lacks counts as removed there
/// only if a later batch is in both logs.
pub fn divergence<E>(
    ours: impl Iterator<Item = Result<Batch, E>>,
    mut theirs: impl Iterator<Item = Result<Batch, E>>,
) -> Result<Option<i64>, E> {
    let mut unproven = None;
    let mut other = theirs.next().transpose()?;
    for batch in ours {
        let batch = batch?;
        unproven.get_or_insert_with(|| batch.start());
        while other.as_ref().is_some_and(|one| one.end() <= batch.start()) {
            other = theirs.next().transpose()?;
        }
        match other.as_ref().map(|other| batch.is_same(other)) {
            Some(Some(true)) => unproven = None,
            Some(None) => {}
            Some(Some(false)) | None => break,
        }
    }
    Ok(unproven)
}
