//! Handlers for topics, their partitions and the log directories of replicas.

pub mod alter_replica_log_dirs;
pub mod create_partitions;
pub mod create_topics;
pub mod delete_topics;
pub mod describe_log_dirs;
pub mod describe_topic_partitions;
pub mod metadata;
