//! Keys of the node's identity, the metadata quorum and the metadata log.

use std::path::PathBuf;

use super::why;
use crate::key::{Key, KeyType, boolean, int, list, long, unset};

pub(super) const KEYS: &[Key] = &[
    int(
        "broker.heartbeat.interval.ms",
        "2000",
        "Time between the heartbeats of a broker to the controller.",
    )
    .without_effect(why::PEERS),
    int("broker.id", "-1", "Older name of node.id.").combined(),
    unset(
        "broker.rack",
        KeyType::String,
        "Rack or availability zone of this broker, as reported to clients.",
    )
    .sets(|c, v| c.broker_rack = v.text_or_none()),
    int(
        "broker.session.timeout.ms",
        "9000",
        "Time without heartbeats after which the controller fences a broker. The default is 1500 \
         until feature level 3 is finalised.",
    )
    .at_least(1)
    .combined(),
    boolean(
        "controlled.shutdown.enable",
        "true",
        "Transfer partition leadership before stopping. Always enabled.",
    )
    .without_effect(why::SHUTDOWN),
    unset(
        "controller.listener.names",
        KeyType::List,
        "Names of the listeners that only controllers use; clients are not served on them.",
    )
    .combined(),
    int(
        "controller.quorum.append.linger.ms",
        "25",
        "Time to wait for more records before the metadata log is flushed.",
    )
    .at_least(0)
    .without_effect(why::RAFT),
    boolean(
        "controller.quorum.auto.join.enable",
        "false",
        "Whether a new controller joins the voters by itself.",
    )
    .without_effect(why::VOTERS),
    list(
        "controller.quorum.bootstrap.servers",
        "",
        "Controller addresses that are used to discover the metadata quorum.",
    )
    .combined(),
    int(
        "controller.quorum.election.backoff.max.ms",
        "1000",
        "Maximum backoff before another election is started.",
    )
    .without_effect(why::RAFT),
    int(
        "controller.quorum.election.timeout.ms",
        "1000",
        "Time without a leader after which a voter starts an election.",
    )
    .without_effect(why::RAFT),
    int(
        "controller.quorum.fetch.max.bytes",
        "1048576",
        "Maximum bytes of metadata records in one response to a follower.",
    )
    .at_least(1)
    .without_effect(why::RAFT),
    int(
        "controller.quorum.fetch.snapshot.max.bytes",
        "1048576",
        "Maximum bytes of a metadata snapshot in one response to a follower.",
    )
    .at_least(1)
    .without_effect(why::RAFT),
    int(
        "controller.quorum.fetch.timeout.ms",
        "2000",
        "Time without a response after which a follower considers the quorum's leader lost.",
    )
    .without_effect(why::RAFT),
    int(
        "controller.quorum.request.timeout.ms",
        "2000",
        "Timeout for requests between controllers.",
    )
    .without_effect(why::RAFT),
    int(
        "controller.quorum.retry.backoff.ms",
        "20",
        "Backoff before a failed request between controllers is retried.",
    )
    .without_effect(why::RAFT),
    list(
        "controller.quorum.voters",
        "",
        "Voters of the metadata quorum as id@host:port; empty on a single node.",
    )
    .combined(),
    int(
        "controller.socket.timeout.ms",
        "30000",
        "Timeout for a response from the controller.",
    )
    .without_effect(why::PEERS),
    int(
        "initial.broker.registration.timeout.ms",
        "60000",
        "Maximum time that a starting broker tries to register with the controller.",
    )
    .without_effect(why::PEERS),
    unset(
        "metadata.log.dir",
        KeyType::String,
        "Directory of the metadata log. If not set, the first data directory is used.",
    )
    .sets(|c, v| c.metadata_log_dir = v.text_or_none().map(PathBuf::from)),
    long(
        "metadata.log.max.record.bytes.between.snapshots",
        "20971520",
        "Bytes of metadata records after which a snapshot is taken.",
    )
    .at_least(1)
    .without_effect(why::RAFT),
    long(
        "metadata.log.max.snapshot.interval.ms",
        "3600000",
        "Maximum time between snapshots of the metadata; 0 disables time-based snapshots.",
    )
    .at_least(0)
    .without_effect(why::RAFT),
    int(
        "metadata.log.segment.bytes",
        "1073741824",
        "Segment size of the metadata log.",
    )
    .at_least(8_388_608)
    .without_effect(why::RAFT),
    long(
        "metadata.log.segment.ms",
        "604800000",
        "Time after which a new metadata log segment is rolled.",
    )
    .without_effect(why::RAFT),
    int(
        "metadata.max.idle.interval.ms",
        "500",
        "Time between the no-op records that an idle controller writes; 0 disables them.",
    )
    .at_least(0)
    .without_effect(why::RAFT),
    long(
        "metadata.max.retention.bytes",
        "104857600",
        "Total size of the metadata log and its snapshots above which the oldest are deleted.",
    )
    .without_effect(why::RAFT),
    long(
        "metadata.max.retention.ms",
        "604800000",
        "Age after which metadata segments and snapshots are deleted.",
    )
    .without_effect(why::RAFT),
    unset(
        "node.id",
        KeyType::Int,
        "Id of this node, unique in the cluster; 1 if not set.",
    )
    .at_least(0)
    .combined(),
    unset(
        "process.roles",
        KeyType::List,
        "Roles of this process: broker, controller, or both.",
    )
    .each_of(&["broker", "controller"])
    .combined(),
];
