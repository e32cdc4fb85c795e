//! The replica manager through the eyes of clients: tests that need requests, groups or a whole
//! broker around it.

mod assignments;
mod compacted_offsets;
mod failures;
mod journal;
mod mover;
mod recovery;
mod strays;
