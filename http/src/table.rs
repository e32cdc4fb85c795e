//! `ROUTES`: one row per method and path. A row says what is asked, what is answered, and who
//! answers; the router and the reference page are made from it.

use std::sync::Arc;

use axum::routing::{MethodRouter, get, post, put};

use super::{HttpState, routes};

/// One row.
pub(crate) struct Route {
    pub(crate) method: &'static str,
    pub(crate) path: &'static str,
    pub(crate) help: &'static str,
    /// What can be said in the path, behind it, or in the body.
    pub(crate) parameters: &'static [(&'static str, &'static str)],
    /// Status and what it means; beside these there are those that every route has.
    pub(crate) answers: &'static [(u16, &'static str)],
    /// What curl is told beside the address, and what it prints.
    pub(crate) example: (&'static str, &'static str),
    pub(super) served_by: fn() -> MethodRouter<Arc<HttpState>>,
}

const LOG_LEVELS: &str =
    r#"{"ottla":"INFO","ottla_broker":"INFO", ..., "raft":"INFO","root":"INFO"}"#;

pub(crate) const ROUTES: &[Route] = &[
    Route {
        method: "GET",
        path: "/",
        help: "Name and version of the broker, and the paths below.",
        parameters: &[],
        answers: &[(200, "always")],
        example: (
            "",
            r#"{"name":"ottla","paths":["/live", ...],"version":"0.1.0"}"#,
        ),
        served_by: || get(routes::index),
    },
    Route {
        method: "GET",
        path: "/live",
        help: "Whether the process runs and answers, nothing more: for who restarts it if not.",
        parameters: &[],
        answers: &[(200, "it does, also while it starts or stops")],
        example: ("", r#"{"status":"live"}"#),
        served_by: || get(routes::live),
    },
    Route {
        method: "GET",
        path: "/ready",
        help: "Whether Kafka clients are served, how far a start has come, and the state of each log \
               directory.",
        parameters: &[],
        answers: &[(200, "they are"), (503, "it starts or stops")],
        example: (
            "",
            r#"{"log_dirs":[{"free_bytes":52061290496,"partitions":1,"path":"/var/lib/ottla",
"reason":null,"state":"online","total_bytes":105089261568}],"phase":"ready","recovery":
{"logs_recovered":1,"logs_total":1,"scanned_bytes":0},"status":"ready"}"#,
        ),
        served_by: || get(routes::ready),
    },
    Route {
        method: "GET",
        path: "/health",
        help: "As `/ready`, with reasons to worry: offline partitions and log directories, little room \
               on a disk, damaged segments. With reasons the status is `degraded`.",
        parameters: &[],
        answers: &[
            (200, "clients are served, with or without reasons to worry"),
            (503, "they are not"),
        ],
        example: ("", r#"{"phase":"ready","reasons":[],"status":"ok"}"#),
        served_by: || get(routes::health),
    },
    Route {
        method: "GET",
        path: "/metrics",
        help: "[Metrics](metrics.md) for Prometheus: plain text, or OpenMetrics if the request accepts \
               it.",
        parameters: &[(
            "`?detail=partition`",
            "every partition and group one by one, however many there are",
        )],
        answers: &[
            (200, "the metrics, also while the broker starts"),
            (400, "another detail"),
        ],
        example: (
            "",
            "# HELP commitlog_messages_produced_total Records appended by producers. ...\n\
             # TYPE commitlog_messages_produced_total counter\n\
             commitlog_messages_produced_total{topic=\"greetings\",partition=\"0\"} 1\n...",
        ),
        served_by: || get(routes::metrics_text),
    },
    Route {
        method: "GET",
        path: "/admin/consumer-groups/{group}",
        help: "State, members, offsets, lag and last rebalance of a group that this broker coordinates.",
        parameters: &[("`{group}`", "the group's id")],
        answers: &[
            (200, "the group"),
            (404, "this broker coordinates no such group"),
            (503, "the broker starts"),
        ],
        example: (
            "",
            r#"{"cluster_id":"WUn8C32dRNanT7Xxo2_t_A","node_id":1,"group":"billing","type":"classic",
"state":"Empty","protocol_type":"consumer","assignor":"","members":[],"offsets":
[{"topic":"greetings","partition":0,"committed":2,"end":3,"lag":1,"lag_seconds":17.074,
"member_id":null}],"lag":1,"lag_seconds":17.074,"last_rebalance":
{"at_ms":1797613840221,"cause":"member_left","reason":"..."}}"#,
        ),
        served_by: || get(routes::consumer_group),
    },
    Route {
        method: "GET",
        path: "/api/v1/log-levels",
        help: "The loggers with their levels. Those of our modules inherit from the one above them, and \
               all from `root`.",
        parameters: &[],
        answers: &[(200, "the levels")],
        example: ("", LOG_LEVELS),
        served_by: || get(routes::log_levels),
    },
    Route {
        method: "PUT",
        path: "/api/v1/log-levels",
        help: "Sets levels until the broker ends: all that are named, or none.",
        parameters: &[(
            "body",
            "JSON: logger to level (`OFF`, `ERROR`, `WARN`, `INFO`, `DEBUG`, `TRACE`), or to `null` for \
             the level it inherits",
        )],
        answers: &[
            (200, "the levels as they are now"),
            (400, "an unknown logger or level, or no JSON"),
            (415, "the content type is not `application/json`"),
            (422, "JSON of another form"),
        ],
        example: (
            "-X PUT -H 'content-type: application/json' -d '{\"ottla_broker::net\":\"DEBUG\"}'",
            LOG_LEVELS,
        ),
        served_by: || put(routes::set_log_levels),
    },
    Route {
        method: "POST",
        path: "/admin/topics/{topic}/compact",
        help: "Has a topic compacted soon, whatever its `min.cleanable.dirty.ratio`.",
        parameters: &[("`{topic}`", "the topic's name")],
        answers: &[
            (202, "accepted, with how many of its partitions are here"),
            (404, "there is no such topic"),
            (
                409,
                "the topic has no `cleanup.policy=compact`, or the cleaner is off",
            ),
            (503, "the broker starts or stops"),
        ],
        example: (
            "-X POST",
            r#"{"partitions":1,"status":"accepted","topic":"greetings"}"#,
        ),
        served_by: || post(routes::compact),
    },
];
