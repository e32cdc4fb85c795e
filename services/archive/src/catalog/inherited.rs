//! The objects that a generation inherits from an earlier branch, so that a new branch need not
//! copy its tiered history. A note in the partition's folder names their generation and offsets.
//!
//! A note always names the generation that has the objects, so there are no chains. It names no
//! single object, because a tier that still writes that generation may merge them.

use std::ops::Range;

use ottla_client::error::Outcome;
use ottla_protocol::types::TopicId;

use super::{Catalog, folder};
use crate::format::Name;

/// The names of one request.
const PAGE_NAMES: usize = 999;

impl Catalog {
    /// Returns `own`, preceded by the names that its notes inherit. The notes of `generation` are
    /// followed only for the `wanted` offsets.
    pub(crate) fn with_inherited(
        &self,
        of: (TopicId, i32),
        own: Vec<Name>,
        generation: u32,
        wanted: &Range<i64>,
    ) -> Outcome<Vec<Name>> {
        let mut names = Vec::new();
        for note in &own {
            let Some(source) = note.source() else {
                continue;
            };
            let mut offsets = note.offsets.clone();
            if note.generation == generation {
                offsets = offsets.start.max(wanted.start)..offsets.end.min(wanted.end);
            }
            if offsets.is_empty() {
                continue;
            }
            let listed = self.names_within(of, source, &offsets)?;
            names.extend(listed.into_iter().filter(|name| note.inherits(name)));
        }
        names.sort_by_cached_key(Name::to_string);
        names.dedup();
        names.extend(own);
        Ok(names)
    }

    /// Lists at least the names of a generation that overlap `offsets`, without going through the
    /// rest of the folder.
    pub(crate) fn names_within(
        &self,
        of: (TopicId, i32),
        generation: u32,
        offsets: &Range<i64>,
    ) -> Outcome<Vec<Name>> {
        let mut names: Vec<Name> = Vec::new();
        let mut cursor = Name::behind(generation, offsets.start);
        let is_past = |it: &Name| it.generation != generation || it.offsets.start >= offsets.end;
        loop {
            let listing = self
                .store
                .start_list(&folder(of), Some(&cursor), PAGE_NAMES);
            let texts = listing.wait()?;
            names.extend(texts.iter().filter_map(|text| Name::parse(text)));
            match texts.get(PAGE_NAMES - 1) {
                Some(last) if !names.last().is_some_and(is_past) => cursor.clone_from(last),
                _ => return Ok(names),
            }
        }
    }

    /// Lists this branch's own names, except those that a later branch inherits. Whatever deletes
    /// objects must choose among these.
    pub(crate) fn deletable_names(&self, of: (TopicId, i32)) -> Outcome<Vec<Name>> {
        let own = self.branch().generations();
        let (mut names, mut later): (Vec<Name>, Vec<Name>) = self
            .names_from(of, None)?
            .into_iter()
            .partition(|name| own.contains(&name.generation));
        later.retain(|name| name.source().is_some());
        names.retain(|name| !later.iter().any(|note| note.inherits(name)));
        Ok(names)
    }
}
