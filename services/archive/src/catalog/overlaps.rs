//! Chooses between overlapping objects of a compacted log.
//!
//! A writer that was frozen, or that has listed a partition below a lost mount, stores offsets that
//! the archive already has, and so may a tier. The log may have been compacted in between, or have
//! got a link's gap, which counts as a compaction. The earlier backups then need the first copy.
//! Only the heads of the objects tell the two copies apart.

use std::collections::{BTreeMap, BTreeSet};

use ottla_client::error::Outcome;
use ottla_protocol::types::TopicId;
use ottla_storage::log::WindowBound;

use super::{Catalog, Object, Part, arrange, unless_damaged, within};
use crate::format::Name;
use crate::parallel::in_parallel;

/// The last compaction before each object was copied, by the object's checksum. The value is `None`
/// if the object is damaged or gone.
type Compactions = BTreeMap<u64, Option<WindowBound>>;

impl Catalog {
    /// Replaces the compacted offsets in `parts` with objects that were copied before that
    /// compaction, as far as they are below `end`. It reads nothing unless objects overlap.
    pub(super) fn prefer_less_compacted(
        &self,
        of: (TopicId, i32),
        names: &[Name],
        generation: u32,
        end: i64,
        mut parts: Vec<Part>,
    ) -> Outcome<Vec<Part>> {
        let names = Vec::from_iter(names.iter().filter(|name| name.generation == generation));
        let overlapping = overlapping(of, &names);
        let chosen = Vec::from_iter(parts.iter().filter_map(|part| match part {
            Part::Object(it) if overlapping.contains(&it.seal.checksum) => Some(it.clone()),
            Part::Object(_) | Part::Hole(_) => None,
        }));
        let mut compactions = Compactions::new();
        self.read_compactions(chosen.clone(), &mut compactions)?;
        let mut replaced_to = 0;
        for object in chosen {
            let Some(compaction) = compactions[&object.seal.checksum] else {
                continue;
            };
            let offsets = object.offsets.start.max(replaced_to)..compaction.below.0.min(end);
            if offsets.is_empty() {
                continue;
            }
            let mut others = Vec::from_iter(names.iter().copied().cloned());
            others.retain(|it| it.offsets.start < offsets.end && offsets.start < it.offsets.end);
            let objects = others.iter().filter_map(|name| Object::named(of, name));
            self.read_compactions(objects.collect(), &mut compactions)?;
            others.retain(|name| {
                Object::named(of, name).is_none_or(|other| {
                    compactions[&other.seal.checksum].is_some_and(|it| {
                        (it.cut, it.time_ms) < (compaction.cut, compaction.time_ms)
                    })
                })
            });
            let mut earlier = arrange(of, &others, generation, offsets.clone());
            earlier.retain(|part| part.offsets().start < offsets.end);
            // A prune may have removed the first objects. After them the earlier copy must have
            // every compacted offset that is read, or its values could outlive expired tombstones.
            let pruned = earlier.iter().take_while(|it| is_hole(it)).count();
            let earlier = earlier.split_off(pruned);
            let Some((first, last)) = earlier.first().zip(earlier.last()) else {
                continue;
            };
            if !earlier.iter().any(is_hole) {
                replaced_to = last.offsets().end;
                let before = within(parts.iter().cloned(), &(0..first.offsets().start));
                let all = before.into_iter().chain(earlier).chain(parts);
                parts = within(all, &(0..i64::MAX));
            }
        }
        Ok(parts)
    }

    fn read_compactions(&self, mut objects: Vec<Object>, known: &mut Compactions) -> Outcome {
        objects.retain(|object| !known.contains_key(&object.seal.checksum));
        if objects.is_empty() {
            return Ok(());
        }
        known.extend(in_parallel(&objects, |object| {
            let compaction = unless_damaged(self.head(object))?
                .flatten()
                .map(|(pieces, _)| {
                    let all = pieces.into_iter().filter_map(|piece| piece.append_metadata);
                    all.fold(WindowBound::default(), |last, metadata| WindowBound {
                        below: last.below.max(metadata.compaction.below),
                        cut: last.cut.max(metadata.compaction.cut),
                        time_ms: last.time_ms.max(metadata.compaction.time_ms),
                    })
                });
            Ok((object.seal.checksum, compaction))
        })?);
        Ok(())
    }
}

fn is_hole(part: &Part) -> bool {
    matches!(part, Part::Hole(_))
}

/// Returns the checksums of the objects that share an offset with another one.
fn overlapping(of: (TopicId, i32), names: &[&Name]) -> BTreeSet<u64> {
    let mut objects = Vec::from_iter(names.iter().filter_map(|name| Object::named(of, name)));
    objects.sort_unstable_by_key(|object| object.offsets.start);
    let mut checksums = BTreeSet::new();
    let mut furthest: Option<&Object> = None;
    for object in &objects {
        if let Some(before) = furthest.filter(|it| object.offsets.start < it.offsets.end) {
            checksums.extend([before.seal.checksum, object.seal.checksum]);
        }
        if furthest.is_none_or(|it| it.offsets.end < object.offsets.end) {
            furthest = Some(object);
        }
    }
    checksums
}
