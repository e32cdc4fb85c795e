//! Tests of compaction against a model of every record ever written. The last record of each key is
//! kept, removed records never reappear, tombstones are removed by the rules, and the producer
//! state is unchanged.

mod checks;
mod crashes;
mod gaps;
mod histories;
mod readers;
mod rules;
mod world;
