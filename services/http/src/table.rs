//! `ROUTES` has one row per method and path. The router, `/openapi.json` and the reference page are
//! generated from it. A test runs the examples in row order against one new broker.
//!
//! `post`, `put`, `patch` and `delete` compile only with a handler that takes a
//! [`crate::change::Change`]. A route that only adds something may use `add` and
//! `without_dry_run` instead.

use axum::Json;
use axum::http::HeaderMap;
use axum::response::{IntoResponse as _, Response};
use ottla_security::acl::Operation;
use schemars::SchemaGenerator;
use serde_json::Value;

use crate::change::{NoInputs, delete, patch, post, put};
use crate::guard::Access;
use crate::message::Message;
use crate::methods::{get, post as add};
use crate::problem::{PROBLEM_JSON, Problem};
use crate::route::{Api, JSON, Route, route};
use crate::routes::{
    acls, brokers, charts, cluster, configs, consume, copies, groups, health, logs, metrics, moves,
    produce, queues, quotas, records, session, state, tables, time, topics, transactions, users,
};
use crate::scan::Selection;
use crate::{console, openapi};

pub(crate) static API: Api = Api {
    title: "Ottla",
    address: "localhost:8080",
    routes: ROUTES,
    answers_of_all: &ANSWERS_OF_ALL,
    error_media: PROBLEM_JSON,
    error: SchemaGenerator::subschema_for::<Problem>,
    refuse: Problem::into_response,
};

pub(crate) const ANSWERS_OF_ALL: [(u16, &str); 9] = [
    (400, "the request is malformed or invalid"),
    (401, "credentials are missing or wrong"),
    (
        403,
        "the user lacks a permission, or the request is cross-site or uses an unknown host name",
    ),
    (404, "the requested resource does not exist"),
    (408, "the body did not arrive within 30 s"),
    (413, "the body or a record is too large"),
    (429, "too many requests are in progress"),
    (502, "a broker failed"),
    (
        503,
        "this broker is starting or stopping, or a required broker is offline",
    ),
];

const ANSWERS_WITH_FOLDS: &[(u16, &str)] = &[
    ANSWERS_AT_A_CUT[0],
    (
        410,
        "the cut is older than the topic's state window, and `oldest` is the oldest cut that can \
         be rebuilt; or events of a fold have been removed",
    ),
    (422, "a record cannot be folded or filtered"),
];
const ANSWERS_AT_A_CUT: &[(u16, &str)] = &[
    (
        200,
        "the header `Ottla-At` names the cut, and `Ottla-Cut` its offsets",
    ),
    (
        410,
        "the cut is older than the topic's state window; `oldest` is the oldest cut that can be \
         rebuilt",
    ),
];

async fn index(headers: HeaderMap) -> Response {
    console::index(&headers, API.routes)
}

async fn openapi() -> Json<Value> {
    Json(openapi::document(&API))
}

const RECORD_OF_STATE: &str =
    r#"{"partition":0,"offset":0,"timestamp":...,"key":"order123","value":"paid","headers":[]}"#;
const SNAPSHOTS: &str = r#"{"topic":"events","snapshots":[{"partition":0,"offset":1,...}]}"#;

const RULE: &str = "principal=ann&operation=READ&resource=TOPIC&name=events";
const NO_AUTHORIZER: (u16, &str) = (409, "the broker has no authorizer");
const WITHOUT_AUTHORIZER: &str = r#"{..."detail":"the broker has no authorizer, ...}"#;
const NODE_REFUSED: (u16, &str) = (409, "the change is not possible or not safe now");

pub(crate) const ROUTES: &[Route] = &[
    route("POST", "/admin/topics", || post(topics::create))
        .help("Creates a topic.")
        .body::<topics::NewTopic>(r#"{"name": "events", "partitions": 3, "replication_factor": 2}"#)
        .answers(&[(201, "the topic was created"), (409, "the topic already exists")])
        .result::<topics::Created>(
            r#"{"name":"events","partitions":3,"replication_factor":1,"note":"...lowered..."}"#,
        ),
    route("POST", "/produce/{topic}", || add(produce::produce))
        .without_dry_run()
        .help(
            "Writes messages, and responds when all in-sync replicas have them. A missing topic \
             is created if `auto.create.topics.enable` allows it. After any error except \
             504, nothing is stored or the transaction is aborted.",
        )
        .header(
            produce::IDEMPOTENCY_KEY,
            "A request that is repeated with the same key gets the first response, and writes \
             nothing.",
        )
        .query::<produce::ProduceOptions>("")
        .body::<Message<'_>>(r#"{"key": "order123", "value": "paid", "partition": 0}"#)
        .large()
        .answers(&[
            (200, "all messages are stored"),
            (207, "some messages are stored; the others have an `error` in `offsets`"),
            (409, "another request has taken over the transaction id"),
            (422, "the idempotency key belongs to another request"),
            (504, "the leader did not respond in time, so the messages may or may not be stored"),
        ])
        .result::<produce::Produced<'_>>(
            r#"{"topic":"events",..."offsets":[{"partition":0,"offset":0}]}"#,
        ),
    route("POST", "/produce/{topic}/plan", || add(produce::plan::plan))
        .without_dry_run()
        .help(
            "Checks one message, finds the partition that has its key, and compares it with the \
             key's last record. This writes nothing. The search needs `READ` on the topic.",
        )
        .query::<produce::ProduceOptions>("")
        .body::<Message<'_>>(r#"{"key": "order123", "value": "sent"}"#)
        .large()
        .result::<produce::plan::WritePlan>(
            r#"{"partition":0,"chosen_by":"key","last":{..."value":"paid"...},...}"#,
        ),
    route("GET", "/api/v1/time", || get(time::parse))
        .help("Parses a time or a cut as the command line does.")
        .query::<time::Typed>("text=2026-12-18T04:00&zone=Europe/Berlin")
        .result::<time::Parsed>(r#"{"cut":"2026-12-18T03:00:00...Z","time_ms":1797562800000}"#),
    route("GET", "/api/v1/topics/{topic}/records", || get(records::page))
        .help("A page of records. Without parameters, the first 100.")
        .query::<Selection>("match=paid")
        .result::<records::Page>(
            r#"{"records":[{..."value":"paid"...}],"cursor":"0:1,1:0,2:0","done":true,...}"#,
        ),
    route("GET", "/api/v1/topics/{topic}/stream", || get(records::stream))
        .help(
            "Streams records as they arrive, starting at the end unless `from` is given. Sends \
             one record per line or, with `Accept: text/event-stream`, server-sent events \
             whose ids are cursors. A failure during the stream is reported as a last line \
             with `error`, or as a `problem` event.",
        )
        .header(records::LAST_EVENT_ID, "The same as `cursor`.")
        .query::<Selection>("from=start&until=end")
        .media(&[records::NDJSON, records::EVENTS])
        .prints(r#"{"topic":"events","partition":0,"offset":0,..."value":"paid","headers":[]}"#),
    route("GET", "/state/{topic}", || get(state::list))
        .help(
            "The last record of each key at a cut, one per line, ordered by partition and offset. \
             The header `Ottla-Next` is present if more records follow.",
        )
        .query::<state::params::Listing>("prefix=order&limit=100")
        .answers(ANSWERS_WITH_FOLDS)
        .media(&[records::NDJSON])
        .prints(RECORD_OF_STATE),
    route("GET", "/state/{topic}/keys/{key}", || get(state::key))
        .help("The record of one key at a cut, or 404 if the key is absent at that cut. The key \
             may be empty.")
        .query::<state::params::Lookup>("offsets=0:1,1:0,2:0")
        .answers(ANSWERS_WITH_FOLDS)
        .prints(RECORD_OF_STATE),
    route("GET", "/state/{topic}/keys/{key}/history", || get(state::history))
        .help(
            "The records of one key up to a cut, oldest first. A tombstone has the value `null`. \
             `since` is the earliest time at which the state contains the record. `user` and \
             `client_id` name its writer, and are `null` if that is unknown.",
        )
        .query::<state::params::OfKey>("")
        .answers(ANSWERS_AT_A_CUT)
        .media(&[records::NDJSON])
        .prints(r#"{"partition":0,"offset":0,..."value":"paid","headers":[],"since":...,"client_id":...}"#),
    route("GET", "/state/{topic}/keys/{key}/blame", || get(state::blame::blame))
        .help("For each field of one key's value, the record that last changed it.")
        .query::<state::blame::Asked>("")
        .answers(ANSWERS_AT_A_CUT)
        .result::<state::blame::Blame>(r#"{"at":"...","fields":[{..."value":"paid"...}"#),
    route("GET", "/state/{topic}/writers", || get(state::writers::writers))
        .help("The users and client ids that wrote in a period, with the keys and fields they changed.")
        .query::<state::writers::Period>("from=0:0,1:0,2:0")
        .result::<state::writers::Writers>(r#"{..."writers":[{..."writes":1,"keys":1,...}],...}"#),
    route("GET", "/state/{topic}/diff", || get(state::diff))
        .help("The keys that were `added`, `changed` or `removed` between two cuts, with values.")
        .query::<state::params::Between>("from=0:0,1:0,2:0&to=latest")
        .answers(ANSWERS_AT_A_CUT)
        .media(&[records::NDJSON])
        .prints(r#"{"key":"order123","change":"added","before":null,"after":"paid"}"#),
    route("GET", "/state/{topic}/digest", || get(state::digest))
        .help("The digest of each partition's state at a cut, and their sum.")
        .query::<state::params::When>("")
        .answers(ANSWERS_AT_A_CUT)
        .result::<state::Digests>(
            r#"{..."cut":"0:1,1:0,2:0","partitions":[{..."offset":1,"keys":1,"digest":"..."}],...}"#,
        ),
    route("GET", "/state/{topic}/window", || get(state::window))
        .help("The range of cuts that can be rebuilt exactly.")
        .result::<state::Window>(
            r#"{"from":"0:0,1:0,2:0","to":"0:1,1:0,2:0","from_time":"...","to_time":"..."}"#,
        ),
    route("POST", "/state/{topic}/snapshots", || add(state::take_snapshots))
        .without_dry_run()
        .help("Makes every in-sync replica take a snapshot of the latest state, and waits for them.")
        .result::<state::Snapshots>(SNAPSHOTS),
    route("GET", "/state/{topic}/snapshots", || get(state::snapshots))
        .help("The snapshots of the in-sync replicas.")
        .result::<state::Snapshots>(SNAPSHOTS),
    route("GET", "/state/{topic}/activity", || get(state::activity::activity))
        .help("The number of records that were appended in each interval of the topic's window.")
        .query::<state::activity::Period>("intervals=1")
        .result::<state::activity::Activity>(r#"{"from_ms":...,"appended":[1]}"#),
    route("POST", "/state/{topic}/undo", || post(state::undo::undo))
        .help(
            "Undoes the chosen writes of a period field by field, and keeps all other changes. \
             Without `live`, it is one transaction, and needs the rights of a revert.",
        )
        .body::<state::undo::Writes>(r#"{"from": "0:0,1:0,2:0", "to": "latest", "dry_run": true}"#)
        .answers(&[
            (200, "the changes that were made, or would be in a dry run"),
            (409, "nothing was undone: a key has a newer record, or the plan has changed"),
            (410, "needed records or writers are gone; `live` or `partial` corrects the other keys"),
            (504, "the commit was not confirmed"),
        ])
        .result::<state::undo::Undone>(
            r#"{..."keys":1,..."changes":[{"action":"undo","key":"order123",...}"#,
        ),
    route("POST", "/state/{topic}/revert", || post(state::revert::revert))
        .help(
            "Appends, in one transaction, the records that give keys their values of an earlier \
             cut. Other producers are not blocked. It needs `READ` and `WRITE` on the topic, \
             and `WRITE` on the transactional id `ottla-state-revert-TOPIC`.",
        )
        .body::<state::revert::Wanted>(r#"{"at": "0:0,1:0,2:0", "dry_run": true}"#)
        .answers(&[
            (200, "the changes that were made, or would be in a dry run"),
            (409, "another revert has begun, or the topic has fewer partitions than it had"),
            (410, "the cut is older than the topic's state window"),
            (504, "the commit was not confirmed"),
        ])
        .result::<state::revert::Reverted>(
            r#"{..."removed":1,..."changes":[{"key":"order123","change":"removed",...}"#,
        ),
    route("POST", "/consumers/{group}", || add(consume::join))
        .without_dry_run()
        .help(
            "Joins a group. Partitions are shared among all its members, whether they use HTTP or \
             the Kafka protocol. The consumer exists only on this broker.",
        )
        .body::<consume::Join>(r#"{"consumer_id": "consumer1", "topics": ["events"]}"#)
        .answers(&[(200, "the consumer has joined"), (409, "the group uses an unknown assignor")])
        .result::<consume::Joined>(
            r#"{"group":"billing",..."assignment":[{"topic":"events","partition":0,...}]}"#,
        ),
    route("GET", "/consume/{topic}", || get(consume::consume))
        .help(
            "The consumer's next records. This commits nothing: after a rebalance, uncommitted \
             records are delivered again.",
        )
        .access(Access::ChangingGet)
        .query::<consume::Poll>("group=billing&consumer=consumer1")
        .answers(&[
            (200, "the records, or none if the wait timed out"),
            (409, "the consumer is not subscribed to this topic"),
        ])
        .result::<consume::Consumed>(
            r#"{"group":"billing",..."messages":[{..."key":"order123","value":"paid"...}]}"#,
        ),
    route("POST", "/consumers/{group}/{consumer}/offsets", || post(consume::commit))
        .help("Commits offsets.")
        .body::<consume::Commit>(r#"{"offsets": [{"partition": 0, "offset": 1}]}"#)
        .answers(&[(200, "the offsets are committed"), (409, "a partition is not, or no longer, assigned to the consumer")])
        .result::<consume::Committed>(
            r#"{"committed":[{"topic":"events","partition":0,"offset":1}]}"#,
        ),
    route("DELETE", "/consumers/{group}/{consumer}", || delete(consume::leave))
        .help("Leaves the group without committing.")
        .answers(&[(204, "the consumer has left")]),
    route("GET", "/queues/{share_group}/{topic}", || get(queues::take))
        .help(
            "Takes records from a share group. Each record is locked for the caller until it is \
             acknowledged or `lock_ms` has passed. The first request joins the group.",
        )
        .access(Access::ChangingGet)
        .query::<queues::Take>("from=start")
        .pipeline("CURL | tee taken.json")
        .answers(&[
            (200, "the records, or none if the wait timed out"),
            (409, "the group is not a share group, or the worker belongs to another topic"),
        ])
        .result::<queues::Taken>(
            r#"{"messages":[{"receipt":"0-0-...","lock_ms":...,"value":"paid",...}]}"#,
        ),
    route("POST", "/queues/{share_group}/{topic}", || post(queues::acknowledge))
        .help("Acknowledges records that were taken on this broker, and responds once that is stored.")
        .query::<queues::OfWorker>("")
        .body::<queues::Receipts>(r#"{"accept": ["0-0-83712"]}"#)
        .pipeline("jq '{accept: [.messages[].receipt]}' taken.json | CURL")
        .answers(&[
            (200, "all acknowledgements are confirmed"),
            (207, "some acknowledgements have an `error` in `results`"),
            (409, "the records are already acknowledged, or their locks have expired"),
        ])
        .result::<queues::Acknowledged>(r#"{"results":[{"receipt":"0-0-..."}]}"#),
    route("DELETE", "/queues/{share_group}/{topic}", || delete(queues::leave))
        .help("Makes the worker leave its share group at once, and releases its records.")
        .query::<queues::OfWorker>("")
        .answers(&[(204, "the worker has left"), (409, "the worker belongs to another topic")]),
    route("GET", "/admin/consumer-groups", || get(groups::list))
        .help("The groups of all types with their lag, 100 at a time.")
        .query::<groups::Listing>("")
        .result::<groups::Groups>(
            r#"{"groups":[{"group":"billing","state":"Empty",..."lag":0,...}],"more":0}"#,
        ),
    route("GET", "/admin/consumer-groups/{group}", || get(groups::describe))
        .help("The state, members, offsets and lag of a group. The group's coordinator also \
             reports the last rebalance.")
        .access(Access::AnyName)
        .result::<groups::Group>(
            r#"{..."offsets":[{..."committed":1,"end":1,"lag":0,"lag_seconds":0.0,...}],...}"#,
        ),
    route("GET", "/admin/consumer-groups/{group}/config", || get(configs::of_group))
        .help("Every configuration key of a group, which need not exist yet.")
        .result::<configs::Configuration>(
            r#"{"config":[...{"key":"share.delivery.count.limit","value":"5",...}]}"#,
        ),
    route("PATCH", "/admin/consumer-groups/{group}/config", || patch(configs::change_group))
        .help("Sets the given keys atomically. A dry run returns its `plan`.")
        .body::<configs::Settings>(r#"{"share.delivery.count.limit": 3}"#)
        .keys(configs::group_keys)
        .result::<configs::Configured>(
            r#"{"config":[...{"key":"share.delivery.count.limit","value":"3",...}]}"#,
        ),
    route("POST", "/admin/consumer-groups/{group}/reset", || post(groups::reset))
        .help("Resets the offsets of a group that has no members. A share group also forgets \
             which records it has delivered or finished. A dry run also works while the group \
             has members, and then says in `obstacle` that the reset would be refused.")
        .body::<groups::Reset>(r#"{"to": "start"}"#)
        .large()
        .answers(&[(200, "the offsets that were changed, or would be in a dry run"), (409, "the group has members")])
        .result::<groups::Moves>(
            r#"{"moved":true,"offsets":[{"topic":"events","partition":0,"from":1,"to":0}]}"#,
        ),
    route("DELETE", "/admin/consumer-groups/{group}/offsets/{topic}", || {
        delete(groups::delete_offsets)
    })
        .help("Deletes the committed offsets or the start offsets that a group has in a topic.")
        .answers(&[
            (204, "the offsets are deleted"),
            (409, "the group is subscribed to the topic"),
        ]),
    route("DELETE", "/admin/consumer-groups/{group}", || delete(groups::delete))
        .help("Deletes a group with its committed offsets.")
        .answers(&[(204, "the group is deleted"), (409, "the group has members")]),
    route("GET", "/admin/topics", || get(topics::list))
        .help("All topics, with their sizes.")
        .result::<topics::Topics>(
            r#"{"topics":[...{"name":"events","partitions":3,..."records":1,...}]}"#,
        ),
    route("GET", "/admin/topics/{topic}", || get(topics::describe))
        .help("Leader, replicas, offsets and size of each partition.")
        .result::<topics::Described>(
            r#"{"name":"events",..."leader":1,..."start_offset":0,"end_offset":1,...}"#,
        ),
    route("POST", "/admin/topics/{topic}/trim", || post(topics::change::trim))
        .help("Deletes the records of a topic, and keeps the topic. This cannot be undone.")
        .body::<topics::change::Trim>(r#"{"dry_run": true}"#)
        .answers(&[
            (200, "the records are deleted, or would be in a dry run"),
            (409, "the topic's `cleanup.policy` lacks `delete`, or it has another id"),
        ])
        .result::<topics::change::Trimmed>(r#"{"records":1,"before":"0:1,1:0,2:0",...}"#),
    route("GET", "/admin/topics/{topic}/config", || get(configs::of_topic))
        .help("Every configuration key of a topic, with its value, source and documentation.")
        .result::<configs::Configuration>(
            r#"{"config":[{"key":"cleanup.policy","value":"delete","source":"default",...}]}"#,
        ),
    route("PATCH", "/admin/topics/{topic}/config", || patch(topics::config::change))
        .help(
            "Sets the given keys atomically. A dry run returns the unchanged configuration, and a \
             `plan` that says what the change would delete.",
        )
        .body::<configs::Settings>(r#"{"cleanup.policy": "compact", "segment.ms": "1h"}"#)
        .keys(configs::topic_keys)
        .result::<configs::Configured>(
            r#"{"config":[...{"key":"segment.ms","value":"3600000","source":"topic",...}]}"#,
        ),
    route("GET", "/admin/topics/{topic}/table", || get(tables::describe))
        .help("The columns and the newest snapshots of a topic's table. It needs `READ`.")
        .result::<tables::Table>(r#"{..."detail":"topic \"events\" has no table",...}"#),
    route("POST", "/admin/topics/{topic}/compact", || post(topics::compact))
        .help(
            "Schedules compaction of this broker's replicas of a topic, regardless of \
             `min.cleanable.dirty.ratio`. A dry run returns `compacted_to`: for each partition, \
             the offset up to which the replica is compacted.",
        )
        .access(Access::AnyName)
        .answers(&[
            (202, "accepted; the body has the number of the topic's partitions on this broker"),
            (409, "the topic has no `cleanup.policy=compact`, or the cleaner is off"),
        ])
        .prints(r#"{"partitions":3,"status":"accepted","topic":"events"}"#),
    route("POST", "/admin/topics/{topic}/partitions", || post(topics::change::add_partitions))
        .help("Adds partitions to a topic. This cannot be undone.")
        .body::<topics::change::Partitions>(r#"{"total": 4}"#)
        .answers(&[(204, "the partitions are added"), (409, "the number is too large")]),
    route("GET", "/admin/transactions", || get(transactions::list))
        .help("The open transactions whose ids the user may describe.")
        .result::<transactions::Transactions>(r#"{"transactions":[],"more":0}"#),
    route("DELETE", "/admin/transactions/{transaction}", || delete(transactions::abort))
        .help("Aborts the open transaction of a transactional id, and fences its producer.")
        .query::<transactions::Seen>("")
        .answers(&[
            (204, "the transaction is aborted"),
            (409, "the id has no open transaction, or another one than `started_ms` names"),
        ])
        .prints(r#"{..."detail":"there is no transactional id \"payments-1\"",...}"#),
    route("POST", "/admin/users", || post(users::create))
        .needs(Operation::Alter)
        .help("Creates a SCRAM user, or replaces its password.")
        .body::<users::NewUser>(r#"{"name": "ann", "password": "correct horse"}"#)
        .answers(&[(204, "the user is stored"), (409, "the user exists")]),
    route("GET", "/admin/users", || get(users::list))
        .needs(Operation::Describe)
        .help("The SCRAM users.")
        .result::<users::Users>(r#"{"users":[{"name":"ann","mechanisms":["SCRAM-SHA-256",...]}]}"#),
    route("DELETE", "/admin/users/{user}", || delete(users::delete))
        .needs(Operation::Alter)
        .help("Deletes a SCRAM user, and ends its sessions. Its ACLs, quotas and tokens remain.")
        .answers(&[(204, "the user is deleted")]),
    route("POST", "/admin/acls", || post(acls::create))
        .needs(Operation::Alter)
        .help("Creates an ACL.")
        .body::<acls::Rule>(
            r#"{"principal": "ann", "operation": "READ", "resource": "TOPIC", "name": "events"}"#,
        )
        .answers(&[(204, "the ACL exists"), NO_AUTHORIZER])
        .prints(WITHOUT_AUTHORIZER),
    route("GET", "/admin/acls", || get(acls::list))
        .needs(Operation::Describe)
        .help("All ACLs.")
        .answers(&[(200, "the ACLs"), NO_AUTHORIZER])
        .result::<acls::Rules>(WITHOUT_AUTHORIZER),
    route("GET", "/admin/acls/check", || get(acls::check))
        .needs(Operation::Describe)
        .help("Whether this broker lets a principal perform an operation, and by which rule.")
        .query::<acls::Check>(RULE)
        .result::<acls::Decision>(r#"{"allowed":true,"rule":"the broker has no authorizer"}"#),
    route("DELETE", "/admin/acls", || delete(acls::delete))
        .needs(Operation::Alter)
        .help("Deletes exactly one ACL.")
        .query::<acls::Rule>(RULE)
        .answers(&[(204, "the ACL is deleted"), NO_AUTHORIZER])
        .prints(WITHOUT_AUTHORIZER),
    route("PATCH", "/admin/quotas", || patch(quotas::set))
        .needs(Operation::AlterConfigs)
        .help("Sets or deletes one quota.")
        .body::<quotas::Limit>(r#"{"user": "ann", "key": "producer_byte_rate", "value": 1048576}"#)
        .answers(&[(204, "the quota is set or deleted")]),
    route("GET", "/admin/quotas", || get(quotas::list))
        .needs(Operation::DescribeConfigs)
        .help("All client quotas.")
        .result::<quotas::Limits>(r#"{"quotas":[{"user":"ann",..."value":1048576.0}]}"#),
    route("GET", "/admin/balance", || get(moves::plan))
        .needs(Operation::Describe)
        .help("A plan that evens out replicas, leaders and bytes. `POST /admin/moves` starts it.")
        .result::<moves::Planned>(r#"{"brokers":[{"broker":1,...}],"moves":[],"bytes_to_copy":0}"#),
    route("POST", "/admin/moves", || post(moves::start))
        .needs(Operation::Alter)
        .help("Starts moves of replicas, at the rate of `ottla.move.max.bytes.per.second`.")
        .body::<moves::Wanted>(
            r#"{"moves": [{"topic": "events", "partition": 0, "from": [1], "to": [1]}]}"#,
        )
        .large()
        .answers(&[
            (200, "the moves have started, except those in `refused`"),
            (409, "a partition's replicas differ from its `from`, and nothing was moved"),
        ])
        .result::<moves::Changed>(r#"{"partitions":1,"refused":[]}"#),
    route("GET", "/admin/moves", || get(moves::progress))
        .needs(Operation::Describe)
        .help("The moves in progress, the brokers that are drained or leaving, and any stalls.")
        .result::<moves::Progress>(r#"{"moves":[],"nodes":[],"stalls":[]}"#),
    route("DELETE", "/admin/moves", || delete(moves::cancel))
        .needs(Operation::Alter)
        .help("Cancels all moves in progress. A decommission starts its moves again.")
        .result::<moves::Changed>(r#"{"partitions":0,"refused":[]}"#),
    route("POST", "/admin/brokers/{broker}/drain", || post(brokers::drain))
        .needs(Operation::Alter)
        .help("Hands over the partitions that a broker leads, until it is undrained.")
        .body::<NoInputs>(r#"{"dry_run": true}"#)
        .answers(&[(200, "the broker is drained, or would be in a dry run"), NODE_REFUSED])
        .result::<brokers::Drained>(r#"{"led":...,"kept":[..."events-0",...],"dry_run":true}"#),
    route("DELETE", "/admin/brokers/{broker}/drain", || delete(brokers::undrain))
        .needs(Operation::Alter)
        .help("Lets a drained broker lead partitions again.")
        .answers(&[(204, "the broker is not drained"), NODE_REFUSED]),
    route("POST", "/admin/brokers/{broker}/decommission", || post(brokers::decommission))
        .needs(Operation::Alter)
        .help(
            "Moves a node's replicas away, removes its vote and unregisters it. The cluster does \
             the work, and `GET /admin/moves` shows the progress.",
        )
        .body::<brokers::Decommission>(r#"{"dry_run": true}"#)
        .answers(&[
            (200, "the plan of the decommission, which has started unless this is a dry run"),
            NODE_REFUSED,
        ])
        .result::<brokers::Leaving>(r#"{..."detail":"node 1 cannot be decommissioned: ...}"#),
    route("DELETE", "/admin/brokers/{broker}/decommission", || delete(brokers::cancel_decommission))
        .needs(Operation::Alter)
        .help("Ends a decommission. Moves in progress are cancelled; finished ones are not undone.")
        .answers(&[(204, "the decommission has ended"), NODE_REFUSED])
        .prints(r#"{..."detail":"...node 1 is not being decommissioned",...}"#),
    route("GET", "/admin/backups", || get(copies::backups))
        .needs(Operation::Describe)
        .help("The age and the lag of continuous archiving.")
        .result::<copies::Backups>(r#"{"enabled":false,...}"#),
    route("GET", "/admin/links", || get(copies::links))
        .needs(Operation::DescribeConfigs)
        .help("The cluster links, with the lag of each topic that they copy.")
        .result::<copies::Links>(r#"{"links":[]}"#),
    route("GET", "/api/v1/charts", || get(charts::chart))
        .help(
            "Rates, latency and lag of the last hour, in steps of 10 s, added over all brokers. It \
             needs `DESCRIBE` on the topic, on the group, or else on the cluster.",
        )
        .query::<charts::Of>("topic=events")
        .result::<charts::Chart>(r#"{"interval_ms":10000,"missing_brokers":[],"samples":[...]}"#),
    route("POST", "/api/v1/session", || add(session::log_in))
        .without_dry_run()
        .open()
        .access(Access::Guarded)
        .help(
            "Logs in. The response sets a cookie, which this broker accepts instead of an \
             `Authorization` header for 12 hours. A broker without users sets none.",
        )
        .body::<session::Credentials>(r#"{"user": "ann", "password": "correct horse"}"#)
        .answers(&[(204, "the user is logged in")]),
    route("GET", "/api/v1/session", || get(session::describe))
        .help("The user of this request, with the operations that they may perform.")
        .query::<session::Resources>("")
        .result::<session::Session>(r#"{"user":null,..."cluster":["ALL",...}"#),
    route("DELETE", "/api/v1/session", || delete(session::log_out))
        .open()
        .access(Access::Guarded)
        .help("Logs out: the request's cookie is no longer accepted.")
        .answers(&[(204, "the session has ended")]),
    route("GET", "/api/v1/cluster", || get(cluster::overview))
        .needs(Operation::Describe)
        .help("The health of the whole cluster with its reasons, and the brokers.")
        .result::<cluster::Overview>(
            r#"{"verdict":"healthy","reasons":[],..."brokers":[{"id":1,..."alive":true,...}"#,
        ),
    route("GET", "/api/v1/brokers/{broker}/config", || get(configs::of_broker))
        .help("Every configuration key of a broker, with its value, source and documentation.")
        .result::<configs::Configuration>(r#"{"config":[...{"key":"node.id","value":"1",...}]}"#),
    route("GET", "/api/v1/clients", || get(cluster::connected))
        .needs(Operation::Describe)
        .help("The Kafka clients that are connected to this broker.")
        .result::<cluster::Clients>(r#"{"node_id":1,"clients":[{..."client_id":"ottla-http"...}]}"#),
    route("GET", "/live", || get(health::live))
        .help("Whether the process is running and responding, even while it starts or stops.")
        .open()
        .prints(r#"{"status":"live"}"#),
    route("GET", "/ready", || get(health::ready))
        .help(
            "Whether Kafka clients are served, the progress of startup, and the state of each log \
             directory.",
        )
        .open()
        .query::<health::ReadyOptions>("")
        .answers(&[
            (200, "clients are served"),
            (503, "the broker is starting or stopping, or `awaited_replicas` are not yet in sync"),
        ])
        .prints(r#"{"log_dirs":[{..."state":"online"...}],"phase":"ready",..."status":"ready"}"#),
    route("GET", "/health", || get(health::health))
        .help(
            "Like `/ready`, with the problems that this node knows of in itself and in the \
             cluster. If there are `reasons`, the status is `degraded`. `problems` is \
             omitted if empty, and gives the id, the cause and the next step for each reason \
             and remark.",
        )
        .query::<health::Options>("")
        .open()
        .answers(&[(200, "clients are served, even if the status is `degraded`"), (503, "clients are not served")])
        .prints(r#"{"phase":"ready","reasons":[],"status":"ok"}"#),
    route("GET", "/metrics", || get(metrics::scrape))
        .help(
            "Metrics for Prometheus, available even during startup: plain text, or OpenMetrics if \
             the request accepts it. If HTTP requires a login, series that name a topic or a \
             group require a user with `DESCRIBE` on the cluster.",
        )
        .open_in_part(Operation::Describe)
        .query::<metrics::Scrape>("")
        .media(&["text/plain", "application/openmetrics-text"])
        .prints("...\ncommitlog_messages_produced_total{topic=\"events\",partition=\"0\"} 1\n..."),
    route("GET", "/api/v1/log-levels", || get(logs::levels))
        .needs(Operation::DescribeConfigs)
        .help("The loggers with their levels. Each logger inherits from its parent, and \
             ultimately from `root`.")
        .access(Access::AnyName)
        .result::<logs::Levels>(r#"{"ottla":"WARN",..."root":"WARN"}"#),
    route("PUT", "/api/v1/log-levels", || put(logs::set_levels))
        .needs(Operation::AlterConfigs)
        .help(
            "Sets the given log levels atomically, until the broker stops: `OFF`, `ERROR`, \
             `WARN`, `INFO`, `DEBUG`, `TRACE`, or `null` to inherit the level.",
        )
        .access(Access::AnyName)
        .body::<logs::WantedLevels>(r#"{"ottla_broker::net": "DEBUG"}"#)
        .keys(logs::loggers)
        .result::<logs::Levels>(r#"{..."ottla_broker::net":"DEBUG",...}"#),
    route("DELETE", "/admin/topics/{topic}", || delete(topics::delete))
        .help("Deletes a topic with all its records, unless it is one of the cluster's own.")
        .answers(&[(204, "the topic is deleted")]),
    route("GET", "/admin/deleted-topics", || get(topics::deleted::list))
        .needs(Operation::Describe)
        .help("The deleted topics that `ottla.deleted.topics.retention.ms` still keeps.")
        .result::<topics::deleted::DeletedTopics>(r#"{"topics":[]}"#),
    route("POST", "/admin/topics/{topic}/undelete", || post(topics::deleted::undelete))
        .needs(Operation::Describe)
        .help("Brings back a deleted topic with its records, settings and committed offsets.")
        .body::<topics::deleted::Undelete>("{}")
        .answers(&[(204, "the topic is back"), (409, "another topic has the name")])
        .prints(r#"{..."detail":"no deleted topic \"events\" is kept",...}"#),
    route("GET", "/api/v1/logs", || get(logs::lines))
        .needs(Operation::DescribeConfigs)
        .help("The last lines of this broker's log.")
        .media(&["text/plain"])
        .prints(r#"{"level":"WARN","msg":"...}"#),
    route("GET", "/", || get(index))
        .help("The console for a browser. Other clients get the broker's name, version and paths.")
        .open()
        .media(&[JSON, console::HTML])
        .prints(r#"{"name":"ottla","paths":[..."/live",...],"version":"..."}"#),
    route("GET", "/console/{file}", || get(console::file))
        .help("A file of the console.")
        .open()
        .media(&[console::SCRIPT, console::STYLE, console::PICTURE])
        .prints("<svg ...</svg>"),
    route("GET", "/openapi.json", || get(openapi))
        .help("These routes in OpenAPI 3.1.")
        .open()
        .prints(r#"{..."openapi":"3.1.0","paths":{...},"security":[...]}"#),
    route("GET", "/docs", || get(console::page))
        .help("The documentation of these routes, for a browser.")
        .open()
        .media(&[console::HTML])
        .prints("<!doctype html>..."),
];
