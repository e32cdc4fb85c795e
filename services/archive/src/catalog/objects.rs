//! Listing and reading the objects of a partition.

use ottla_client::error::Outcome;
use ottla_protocol::batch::BatchHeader;
use ottla_protocol::types::TopicId;

use super::unless_damaged;
use super::{Catalog, Object, Part, arrange, folder};
use crate::format::{self, Name, Piece, Topic};

impl Catalog {
    /// Returns the partition's objects and holes from offset 0 to the end offset recorded in
    /// `topic`, and beyond it up to the first missing range.
    pub fn parts(&self, topic: &Topic, partition: i32) -> Outcome<Vec<Part>> {
        let marks = topic.offsets(partition);
        let of = (topic.id, partition);
        let mut parts = arrange(of, &self.names(of, None)?, marks.generation, 0..marks.end);
        let is_unfinished = |part: &Part| part.needs_copy() && part.offsets().start >= marks.end;
        parts.truncate(parts.iter().position(is_unfinished).unwrap_or(parts.len()));
        Ok(parts)
    }

    /// Lists the object names in a partition's folder. With `beyond` (a generation and an offset in
    /// it), only the names after that position are listed.
    pub(crate) fn names(
        &self,
        of: (TopicId, i32),
        beyond: Option<(u32, i64)>,
    ) -> Outcome<Vec<Name>> {
        let after = beyond.map(|(generation, end)| Name::behind(generation, end));
        let names = self.store.list(&folder(of), after.as_deref())?;
        Ok(names.iter().filter_map(|name| Name::parse(name)).collect())
    }

    pub fn read(&self, object: &Object) -> Outcome<Vec<Piece>> {
        // Read one extra byte to detect an object that is too long.
        let pieces = self.decoded(&object.path(), object.size_bytes + 1, |bytes| {
            format::decode(object.of(), &object.name, bytes)
        })?;
        Ok(trimmed(pieces, object))
    }

    /// Like `read`, but returns no pieces if the object is damaged or missing.
    pub(crate) fn read_intact(&self, object: &Object) -> Outcome<Vec<Piece>> {
        Ok(unless_damaged(self.read(object))?.unwrap_or_default())
    }

    /// Returns the object's pieces without their batches. Only the object's head is read.
    pub fn outline(&self, object: &Object) -> Outcome<Vec<Piece>> {
        Ok(trimmed(self.head(object)?.0, object))
    }

    /// Reads the object's head. Returns its pieces and the header of its last batch.
    pub(crate) fn head(&self, object: &Object) -> Outcome<(Vec<Piece>, Option<BatchHeader>)> {
        self.decoded(&object.path(), object.seal.head_bytes, |bytes| {
            let pieces = format::decode_head(object.of(), &object.name, bytes)?;
            Ok((pieces, format::last_batch(bytes)))
        })
    }
}

fn trimmed(mut pieces: Vec<Piece>, object: &Object) -> Vec<Piece> {
    if object.offsets != object.name.offsets {
        pieces
            .iter_mut()
            .for_each(|piece| piece.trim(&object.offsets));
        pieces.retain(|piece| !piece.offsets.is_empty());
    }
    pieces
}
