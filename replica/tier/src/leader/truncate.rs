//! Removes the records from the index that a failback has truncated from the log. The leader serves
//! nothing until that is committed.
//!
//! The removed objects stay for the backups that have them. Later records go to a new generation.

use std::collections::VecDeque;

use ottla_protocol::types::Offset;

use super::copy::Builder;
use super::{Edit, Leader};
use crate::TierError;
use crate::garbage::Garbage;
use crate::index::Entry;

impl Leader<'_> {
    pub(crate) async fn truncate(&mut self, Offset(end): Offset) -> Result<(), TierError> {
        if self.state.index.root.is_none() {
            return self.commit_same_index(Vec::new()).await;
        }
        let mut edit = self.edit().await?;
        self.dissolve_pages(&mut edit, end).await?;
        let root = &mut edit.root;
        self.choose_generation(root, end).await?;
        let removed = Vec::from_iter(root.recent.extract_if(.., |entry| entry.end() > end));
        root.start = root.start.min(end);
        root.end = root.end.min(end);
        // The source repeats the markers of the transactions that are open at the new end.
        root.open.clear();
        let mut epochs = root.epoch_history();
        epochs.truncate_from_end(Offset(end));
        root.set_epoch_history(&epochs);
        for entry in removed {
            edit.root.uncount(&entry);
            edit.garbage.push(Garbage::Unused(entry.name.name.clone()));
            if entry.from < end {
                self.keep_head(&mut edit, entry, end).await?;
            }
        }
        self.save(edit).await
    }

    /// Writes the records of an entry below `end` to a new object, and adds that to the index.
    async fn keep_head(
        &mut self,
        edit: &mut Edit,
        mut entry: Entry,
        end: i64,
    ) -> Result<(), TierError> {
        let size_bytes = 2 * entry.name.seal.size_bytes;
        let memory = self.reserve(size_bytes, &mut VecDeque::new(), edit).await?;
        let mut pieces = self.tier.read_object(self.of, &entry.name).await?;
        pieces.retain(|piece| piece.offsets.start < end);
        pieces.iter_mut().for_each(|piece| piece.trim(&(0..end)));
        entry.aborted.retain(|(_, first, _)| *first < end);
        let mut builder = Builder::new();
        builder.add_object(&entry, pieces, self.tier.nonce());
        let upload = self.upload(builder, &edit.root, memory)?;
        edit.root.insert(self.finish(upload).await?);
        Ok(())
    }
}
