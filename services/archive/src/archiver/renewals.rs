//! Tells the manifest writer which partitions a repair has copied into a new generation. The writer
//! lists no idle partition, so its backups would otherwise stay in the damaged generation.
//!
//! Brokers may overwrite each other's list. Each writes its own again while the damage lasts.

use ottla_client::error::Outcome;
use ottla_store::owner::Standing;

use super::{PartitionId, View};
use crate::backup::Goal;
use crate::catalog::Catalog;
use crate::format::{Manifest, SIZE_BYTES_MAX};

const PATH: &str = "keeper/renewed.json";

fn is_used(view: &View) -> bool {
    // A cluster owns its archive from feature level 2 on.
    matches!(view.standing, Standing::Owner { .. })
}

pub(super) fn write(view: &View, catalog: &Catalog, renewed: &[(PartitionId, u32)]) -> Outcome {
    if !is_used(view) {
        return Ok(());
    }
    let bytes = serde_json::to_vec(renewed).expect("numbers and ids always serialize to JSON");
    let path = catalog.own_path(PATH);
    // In a store that replaces no object, an idle partition stays damaged, and health says so.
    catalog.store.replace(&path, vec![bytes.into()])?;
    Ok(())
}

/// Moves the goal's partitions to the reported generations, unless `last` has them already.
pub(super) fn apply(view: &View, catalog: &Catalog, last: &Manifest, goal: &mut Goal) -> Outcome {
    if !is_used(view) {
        return Ok(());
    }
    let bytes = catalog.store.get(&catalog.own_path(PATH), SIZE_BYTES_MAX)?;
    let renewed: Vec<(PartitionId, u32)> =
        serde_json::from_slice(&bytes.unwrap_or_default()).unwrap_or_default();
    let before = last.partition_offsets();
    for (id, generation) in renewed {
        if before.get(&id).is_some_and(|it| it.generation < generation)
            && catalog.branch().generations().contains(&generation)
            && goal.tasks.iter().any(|task| task.of() == id)
        {
            goal.renewed.entry(id).or_insert(generation);
        }
    }
    Ok(())
}
