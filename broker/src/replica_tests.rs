//! Tests of the replica manager that need requests, groups or a complete broker.

mod assignments;
mod base_offsets;
mod compacted_offsets;
mod failures;
mod first_batches;
mod ignored_case;
mod journal;
mod leftovers;
mod maintenance;
mod mover;
mod recovery;
mod strays;
mod undelete;
