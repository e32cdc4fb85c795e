//! Gives up the inherited offsets that no kept backup needs. The branch that has their objects can
//! then delete them.

use ottla_client::error::Outcome;
use ottla_protocol::types::TopicId;

use super::Needs;
use crate::catalog::{Catalog, folder};
use crate::format::{Kind, Name};

/// Raises the start of each note of inheritance among `names`, in the store and in `names`.
pub(super) fn shorten_notes(
    catalog: &Catalog,
    of: (TopicId, i32),
    needs: &Needs,
    names: &mut Vec<Name>,
) -> Outcome {
    let Some(last) = needs.last.as_ref().filter(|_| needs.exists) else {
        return Ok(());
    };
    let path = |name: &Name| format!("{}/{name}", folder(of));
    let is_reached = |name: &&Name| name.source().is_some() && name.generation <= last.generation;
    for note in Vec::from_iter(names.iter().filter(is_reached).cloned()) {
        let kept = needs.earlier.iter().chain([last]);
        let kept = kept.filter(|marks| marks.generation == note.generation);
        let start = kept.map(|marks| marks.start).min();
        let Some(start) = start.filter(|start| *start > note.offsets.start) else {
            continue;
        };
        let end = note.offsets.end;
        // An inherited object may begin before its note.
        let removed = Name {
            generation: note.generation,
            offsets: 0..start.min(end),
            kind: Kind::Removed,
        };
        let rest = Name {
            offsets: start..end,
            ..note.clone()
        };
        for name in [removed, rest] {
            if !name.offsets.is_empty() && !names.contains(&name) {
                catalog.store.put(&path(&name), Vec::new())?;
                names.push(name);
            }
        }
        catalog.store.delete(&path(&note))?;
        names.retain(|name| *name != note);
    }
    Ok(())
}
