//! The Kafka wire protocol: frames, headers, messages and record batches. This crate has no I/O and
//! no clock.
//!
//! Bytes from a peer or a disk are untrusted throughout: no input causes a panic, and memory use is
//! bounded by the size of the frame. `docs/contributing/architecture.md` has an overview.
#![cfg_attr(
    test,
    allow(
        clippy::unwrap_used,
        clippy::disallowed_methods,
        clippy::disallowed_types
    )
)]

pub mod api;
pub mod append_times;
pub mod batch;
pub mod consumer_protocol;
pub mod continuity;
pub mod disk_usage;
pub mod error;
pub mod fetch_stream;
pub mod fetch_view;
pub mod fetch_writer;
pub mod frame;
pub mod guard;
pub mod header;
pub mod health;
pub mod lag;
pub mod leader_hint;
pub mod link;
pub mod loss;
pub mod messages;
pub mod metadata_view;
pub mod mirror;
pub mod owner;
pub mod private_tags;
pub mod produce_view;
pub mod produce_writer;
pub mod record;
pub mod request_topics;
pub mod schema_id;
pub mod tiering;
pub mod topic_name;
pub mod types;
pub mod wire;
pub mod writers;

pub use batch::{BatchBuilder, BatchError, BatchHeader, Compression, RecordBatch, RecordBatchView};
pub use error::{DecodeError, EncodeError, ErrorCode};
pub use frame::{Body, Piece};
pub use header::RequestHeader;
pub use messages::StrBytes;
pub use types::{BrokerId, LeaderEpoch, Offset, ProducerId, TopicId, TopicPartition};
