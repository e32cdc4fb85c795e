//! Keys of listeners, sockets, connections and requests.

use super::why;
use crate::key::{Key, KeyType, int, list, long, text, unset};

/// Converts a socket buffer size. -1 becomes `None`, which keeps the operating system's default.
fn buffer_size(bytes: i64) -> Option<u32> {
    u32::try_from(bytes).ok()
}

pub(super) const KEYS: &[Key] = &[
    unset(
        "advertised.listeners",
        KeyType::List,
        "Addresses that are advertised to clients, one per listener. If not set, the value of \
         listeners is used.",
    )
    .combined(),
    int(
        "connection.failed.authentication.delay.ms",
        "100",
        "Delay before a connection is closed after failed authentication.",
    )
    .at_least(0)
    .sets(|config, value| config.sasl.failure_delay_ms = value.u32().into()),
    long(
        "connections.max.idle.ms",
        "600000",
        "Idle connections are closed after this time. A negative value keeps them open.",
    )
    .sets(|c, v| c.connections_max_idle_ms = u64::try_from(v.integer()).ok()),
    long(
        "connections.max.reauth.ms",
        "0",
        "Maximum time until a SASL connection must re-authenticate; 0 disables re-authentication.",
    )
    .combined(),
    unset(
        "early.start.listeners",
        KeyType::List,
        "Listeners that open before the broker has finished starting.",
    )
    .without_effect("listeners open when the broker is ready"),
    int(
        "fetch.max.bytes",
        "57671680",
        "Maximum bytes of records in one Fetch response. \
         The default shrinks with ottla.memory.bytes.",
    )
    .at_least(1024)
    .sets(|c, v| c.fetch_max_bytes = v.u32()),
    unset(
        "inter.broker.listener.name",
        KeyType::String,
        "Name of the listener used for replication between brokers. If not set, the first \
         listener with the protocol security.inter.broker.protocol is used, or else the \
         first listener.",
    )
    .combined(),
    text(
        "listener.security.protocol.map",
        "SASL_SSL:SASL_SSL,PLAINTEXT:PLAINTEXT,SSL:SSL,SASL_PLAINTEXT:SASL_PLAINTEXT",
        "Security protocol of each listener name, as NAME:PROTOCOL pairs.",
    )
    .per_broker()
    .combined(),
    list(
        "listeners",
        "PLAINTEXT://127.0.0.1:9092",
        "Addresses on which Kafka clients are served, as NAME://host:port. An empty host means \
         all interfaces.",
    )
    .per_broker()
    .combined(),
    int(
        "max.connection.creation.rate",
        "2147483647",
        "Maximum number of new connections per second.",
    )
    .at_least(0)
    .cluster_wide()
    .sets(|c, v| c.max_connections.creation_rate = v.u32()),
    int(
        "max.connections",
        "2147483647",
        "Maximum number of open connections.",
    )
    .at_least(0)
    .cluster_wide()
    .sets(|c, v| c.max_connections.in_all = v.u32()),
    int(
        "max.connections.per.ip",
        "2147483647",
        "Maximum number of open connections from one IP address.",
    )
    .at_least(0)
    .cluster_wide()
    .sets(|c, v| c.max_connections.per_ip = v.u32()),
    text(
        "max.connections.per.ip.overrides",
        "",
        "Per-address overrides of max.connections.per.ip, as address:number pairs.",
    )
    .cluster_wide()
    .combined(),
    int(
        "max.incremental.fetch.session.cache.slots",
        "1000",
        "Maximum number of cached incremental fetch sessions. The broker keeps as many implicit \
         sessions for the connections of consumers that use none.",
    )
    .at_least(0)
    .sets(|c, v| c.fetch_session_cache_slots = v.usize()),
    int(
        "max.request.partition.size.limit",
        "2000",
        "Maximum number of partitions in one DescribeTopicPartitions response.",
    )
    .at_least(1)
    .sets(|c, v| c.max_request_partition_size_limit = v.u32()),
    int("num.io.threads", "8", "Threads that handle requests.")
        .at_least(1)
        .cluster_wide()
        .without_effect(why::THREADS),
    int(
        "num.network.threads",
        "3",
        "Threads that read and write sockets, per listener.",
    )
    .at_least(1)
    .cluster_wide()
    .without_effect(why::THREADS),
    long(
        "queued.max.request.bytes",
        "-1",
        "Maximum total bytes of requests that are being received or validated, over all \
         connections; -1 for an eighth of ottla.memory.bytes, at most 1 GiB.",
    )
    .sets(|c, v| c.queued_max_request_bytes = u64::try_from(v.integer()).ok().filter(|n| *n > 0)),
    int(
        "queued.max.requests",
        "500",
        "Maximum number of requests that wait for a request thread.",
    )
    .at_least(1)
    .without_effect("requests are handled by the thread that reads them, without a queue"),
    int(
        "request.timeout.ms",
        "30000",
        "Timeout for requests between brokers.",
    )
    .without_effect(why::PEERS),
    long(
        "socket.connection.setup.timeout.max.ms",
        "30000",
        "Maximum timeout for connecting to another broker after repeated failures.",
    )
    .without_effect(why::PEERS),
    long(
        "socket.connection.setup.timeout.ms",
        "10000",
        "Timeout for connecting to another broker.",
    )
    .without_effect(why::PEERS),
    int(
        "socket.listen.backlog.size",
        "50",
        "Maximum number of connections that wait to be accepted. The operating system may lower \
         it.",
    )
    .at_least(1)
    .sets(|c, v| c.socket_listen_backlog_size = v.u32()),
    int(
        "socket.receive.buffer.bytes",
        "-1",
        "Receive buffer size of client sockets; -1 lets the operating system tune it.",
    )
    .at_least(-1)
    .sets(|c, v| c.socket_receive_buffer_bytes = buffer_size(v.integer())),
    int(
        "socket.request.max.bytes",
        "104857600",
        "Maximum size of a request in bytes. A connection that announces a larger request is \
         closed. The default shrinks with ottla.memory.bytes.",
    )
    .at_least(1)
    .sets(|c, v| c.socket_request_max_bytes = v.u32()),
    int(
        "socket.send.buffer.bytes",
        "-1",
        "Send buffer size of client sockets; -1 lets the operating system tune it.",
    )
    .at_least(-1)
    .sets(|c, v| c.socket_send_buffer_bytes = buffer_size(v.integer())),
];
