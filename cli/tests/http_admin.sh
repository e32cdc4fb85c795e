# shellcheck shell=bash
# Run by http_admin.rs in an empty folder, with the name of one function and with the ports KAFKA,
# HTTP, SOURCE_KAFKA and SOURCE_HTTP.
set -eEo pipefail
trap 'echo "line $LINENO, called from ${BASH_LINENO[*]}"; cat body; tail -n 20 ./*.log' ERR
trap 'kill $(jobs -p) 2>/dev/null || :; wait' EXIT

# start ARGUMENT...: starts `ottla dev`, and waits until it is ready.
start() {
    "$OTTLA" dev --data "data-$KAFKA" --port "$KAFKA" --http-port "$HTTP" --registry-port 0 \
        --override ottla.disk.warning.free.bytes=0 "$@" >"$KAFKA.log" 2>&1 </dev/null &
    until curl -sf "localhost:$HTTP/ready" >body; do kill -0 $!; sleep 0.05; done
}
ottla() { "$OTTLA" -b "localhost:$KAFKA" "$@"; }

# is STATUS PATH ARGUMENT...: sends a request. `holds FILTER` checks its response with jq.
is() {
    local got
    got=$(curl -s -m 30 -o body -w '%{http_code}' "localhost:$HTTP$2" "${@:3}")
    [ "$got" = "$1" ] || { echo "$got: $*" && false; }
}
holds() { jq -se "length == 1 and (.[0] | $1)" body >/dev/null; }
eventually() {
    local end=$((SECONDS + 90))
    until is 200 "$1" >/dev/null && holds "$2"; do
        [ "$SECONDS" -lt "$end" ]
        sleep 0.1
    done
}

# put TOPIC KEY=VALUE...: produces records. An empty value is a tombstone.
put() {
    is 200 "/produce/$1" -d "$(printf '%s\n' "${@:2}" |
        jq -Rc 'split("=") | {key: .[0], value: (if .[1] == "" then null else .[1] end)}')"
}
state_is() {
    is 200 "/state/$1"
    [ "$(jq -rs 'map("\(.key)=\(.value)") | sort | join(" ")' body)" = "$2" ]
}
values_are() {
    is 200 "/api/v1/topics/$1/records"
    holds "[.records[].value] | join(\" \") == \"$2\""
}

schemas() {
    start
    local orders=/api/v1/topics/orders/records encoded='/produce/orders?value_schema=latest'
    is 201 /admin/topics -d '{"name": "orders", "partitions": 1}'
    is 404 "$encoded" -d '{"value": {"item": "Tea", "cents": 450}}'
    ottla schema create orders-value - <<<'{"type": "record", "name": "Order", "fields": [
        {"name": "item", "type": "string"}, {"name": "cents", "type": "long"}]}'
    is 200 "$encoded" -d '{"messages": [
        {"key": "a", "value": {"item": "Tea", "cents": 450}, "headers": {"source": "web"}},
        {"key": "b", "value": "{\"item\": \"Mug\", \"cents\": 1200}"},
        {"key": "c", "value": null}]}'
    is 400 "$encoded" -d '{"messages": [
        {"value": {"item": "Pot", "cents": 1}}, {"value": {"item": "Lid", "cents": "one"}}]}'
    holds '.detail | test("message 2.*cents")'
    is 200 "$orders?decode=json"
    holds '[.records[].value] == [{item: "Tea", cents: 450}, {item: "Mug", cents: 1200}, null]'
    # The magic byte, the schema id, and the Avro encoding of the two fields.
    [ "$(ottla consume orders -n 1 -f %s | od -An -tx1 | tr -d ' ')" = 0000000001065465618407 ]

    finds() {
        is 200 "$orders?decode=json" -G --data-urlencode "filter=$1"
        holds "[.records[].key] | join(\"\") == \"$2\""
    }
    finds item=tea a
    finds 'cents>999' b
    finds 'cents>=450 item~U' b
    finds header.source=web a
    finds 'key!=a' bc
    finds item=pot ''
    is 400 "$orders" -G --data-urlencode 'filter=item="tea'
}

revert() {
    start
    local revert=/state/accounts/revert good seen
    is 201 /admin/topics -d '{"name": "accounts", "partitions": 3,
        "config": {"cleanup.policy": "compact"}}'
    put accounts a=1 b=1 c=1 d=1
    is 200 /state/accounts/digest
    good=$(jq .cut body)
    put accounts a=2 b=2 c= e=2
    eventually '/state/accounts/activity?intervals=7' '.appended | length == 7 and add == 8'
    is 200 "/state/accounts/activity?from_ms=$(($(date +%s%3N) + 60000))"
    holds '.from_ms == .to_ms'

    is 200 $revert -d '{"at": '"$good"', "keys": ["a", "d"]}'
    holds '[.added, .changed, .removed] == [0, 1, 0] and .concurrent == [] and .warnings == []'
    state_is accounts 'a=1 b=2 d=1 e=2'
    is 200 $revert -d '{"at": '"$good"', "keys": []}'
    state_is accounts 'a=1 b=2 d=1 e=2'

    is 200 $revert -d '{"at": '"$good"', "dry_run": true}'
    holds '[.added, .changed, .removed] == [1, 1, 1] and [.changes[].key] - ["b", "c", "e"] == []'
    seen=$(jq .latest body)
    state_is accounts 'a=1 b=2 d=1 e=2'
    put accounts b=3 f=3
    is 200 $revert -d '{"at": '"$good"', "seen": '"$seen"'}'
    holds '[.added, .changed, .removed, .skipped] == [1, 0, 1, 2]'
    seen=$(jq .latest body)
    state_is accounts 'a=1 b=3 c=1 d=1 f=3'

    # A revert to the `latest` of a revert undoes it.
    is 200 $revert -d '{"at": '"$seen"'}'
    state_is accounts 'a=1 b=3 d=1 e=2 f=3'
}

trim_and_undelete() {
    start --override ottla.deleted.topics.retention.ms=3600000
    local before
    is 201 /admin/topics -d '{"name": "events", "partitions": 1}'
    put events a=1 b=2
    is 200 /admin/topics/events/trim -d '{"dry_run": true}'
    holds '.records == 2'
    before=$(jq .before body)
    put events c=3
    values_are events '1 2 3'
    is 200 /admin/topics/events/trim -d '{"before": '"$before"'}'
    holds '.records == 2 and .refused == []'
    values_are events 3

    is 204 /admin/topics/events -X DELETE
    eventually /admin/deleted-topics '[.topics[].name] == ["events"]'
    is 404 /admin/topics/events
    is 204 /admin/topics/events/undelete -d '{}'
    eventually /api/v1/topics/events/records '[.records[].value] == ["3"]'
    is 404 /admin/topics/events/undelete -d '{}'
    is 204 /admin/topics/events/partitions -d '{"total": 2}'
    eventually /admin/topics/events '.partitions | length == 2'
}

# Prints everything that the dry runs below could change.
everything() {
    local path
    for path in /admin/topics/{t,c}{,/config} /admin/{deleted-topics,users,quotas,moves} \
        /admin/consumer-groups/q/config /api/v1/log-levels /state/c; do
        is 200 "$path"
        cat body
    done
    is 200 /admin/consumer-groups
    jq -c '.groups | map([.group, .members, .lag])' body
    ottla topic list
}

# dry METHOD PATH [BODY]: a dry run succeeds and says so, in the query and in the body.
dry() {
    is 200 "$2?dry_run=true" -X "$1" -d "${3:-}"
    holds '.dry_run'
    is 200 "$2" -X "$1" -d "$(jq -c '.dry_run = true' <<<"${3:-null}")"
    holds '.dry_run'
    is 400 "$2?dry-run=true" -X "$1" -d "${3:-}"
}

dry_runs() {
    # The worker keeps its records, and stays in its group, however slow the machine is.
    start --override ottla.deleted.topics.retention.ms=3600000 \
        --override group.share.record.lock.duration.ms=3600000 \
        --override group.share.max.record.lock.duration.ms=3600000
    is 201 /admin/topics -d '{"name": "t", "partitions": 1}'
    is 201 '/admin/topics?name=c&partitions=1' -d '{"config": {"cleanup.policy": "compact"}}'
    put t a=1 b=2 c=3
    put c a=1 b=2
    put gone a=1
    is 204 /admin/topics/gone -X DELETE
    ottla group seek idle -t t --to start
    is 200 '/consume/t?group=busy&consumer=me&timeout_ms=30000'
    is 200 /consumers/busy/me/offsets -d '{"offsets": [{"partition": 0, "offset": 1}]}'
    is 200 '/queues/q/t?from=start'
    local receipts before
    receipts=$(jq -c '{accept: [.messages[].receipt]}' body)
    is 204 /admin/users -d '{"name": "ann", "password": "correct horse"}'
    before=$(everything)

    dry POST /admin/topics '{"name": "new"}'
    dry DELETE /admin/topics/t
    dry POST /admin/topics/t/trim
    dry POST /admin/topics/t/partitions '{"total": 2}'
    dry PATCH /admin/topics/t/config '{"retention.ms": 1}'
    dry POST /admin/topics/c/compact
    dry POST /admin/topics/gone/undelete
    dry POST /state/c/revert '{"at": "0:0"}'
    dry POST /admin/consumer-groups/idle/reset '{"to": "end"}'
    dry DELETE /admin/consumer-groups/idle/offsets/t
    dry DELETE /admin/consumer-groups/idle
    dry PATCH /admin/consumer-groups/q/config '{"share.delivery.count.limit": 3}'
    dry POST /consumers/busy/me/offsets
    dry DELETE /consumers/busy/me
    dry POST /queues/q/t "$receipts"
    dry DELETE /queues/q/t
    dry POST /admin/users '{"name": "bob", "password": "battery staple"}'
    dry DELETE /admin/users/ann
    dry PATCH /admin/quotas '{"user": "ann", "key": "producer_byte_rate", "value": 1}'
    dry POST /admin/moves '{"moves": [{"topic": "t", "partition": 0, "from": [1], "to": [1]}]}'
    dry DELETE /admin/moves
    dry POST /admin/brokers/1/drain
    dry DELETE /admin/brokers/1/drain
    dry PUT /api/v1/log-levels '{"raft": "TRACE"}'
    dry DELETE /api/v1/session

    # A dry run fails where the real request would.
    is 404 '/admin/topics/missing?dry_run' -X DELETE
    is 409 '/admin/topics/c/trim?dry_run' -X POST
    is 409 '/admin/consumer-groups/busy?dry_run' -X DELETE
    is 409 '/admin/consumer-groups/busy/offsets/t?dry_run' -X DELETE
    is 200 '/admin/consumer-groups/busy/reset?dry_run&to=end' -X POST
    holds '.obstacle | contains("has members")'
    is 409 '/admin/users?dry_run' -d '{"name": "ann", "password": "another one"}'
    is 409 '/admin/brokers/1/decommission?dry_run' -X DELETE
    is 404 '/admin/brokers/9/drain?dry_run' -X DELETE
    is 400 '/admin/topics/t/config?dry_run&retention.ms=soon' -X PATCH
    is 400 '/admin/moves?dry_run' \
        -d '{"moves": [{"topic": "t", "partition": 0, "from": [1], "to": [9]}]}'
    is 400 '/admin/topics/t/trim?dry_run=true' -d '{"dry_run": false}'
    is 400 '/admin/topics/t/trim?before=0:1,0:2' -X POST
    is 400 '/admin/topics/t/trim?before_offset=1' -X POST
    is 400 '/produce/t?dry_run=true' -d '{"value": "d"}'
    is 400 '/schema-registry/subjects/s?dry_run=true' -X DELETE
    register 200 int
    is 400 /schema-registry/subjects/int -X DELETE -d '{"dry_run": true}'
    is 400 /schema-registry/subjects/int -X DELETE -d dry_run=true
    is 400 /schema-registry/config -X PUT -d '{"compatibility": "NONE", "dryRun": true}'
    is 400 /schema-registry/subjects/s/versions -d '{"schema": "\"int\"", "dry_run": true}'
    is 200 /schema-registry/subjects
    holds '. == ["int"]'
    is 200 /schema-registry/config
    holds '.compatibilityLevel == "BACKWARD"'
    is 200 /schema-registry/subjects/int -X DELETE -d '{"dry_run": false}'
    diff <(echo "$before") <(everything)

    is 200 /queues/q/t -d "$receipts"
    is 200 '/admin/topics/t/trim?before=0:1&trace=abc' -X POST
    values_are t "2 3"
    is 200 /admin/topics/t/trim -X POST
    holds '.records == 2 and .dry_run == null'
}

bounded_pages() {
    start
    is 201 /admin/topics -d '{"name": "t", "partitions": 1}'
    for _ in 1 2 3; do put t k={0..9}; done
    for bound in until=10 before=0:10 'until=10&key=other'; do
        is 200 "/api/v1/topics/t/records?$bound"
        holds '.done and .cursor == "0:10"'
    done
    is 200 '/api/v1/topics/t/records?until=15'
    holds '.cursor == "0:15"'
    is 200 '/api/v1/topics/t/records?until=10&cursor=0:20'
    holds '.records == [] and .cursor == "0:20"'
}

later_deletions() {
    start
    is 201 '/admin/topics?name=c&partitions=1' -d '{"config": {"cleanup.policy": "compact"}}'
    put t a=1
    for setting in max.compaction.lag.ms=60000 segment.ms=60000 segment.bytes=2000000 \
        min.cleanable.dirty.ratio=0.01 ottla.compact.to=0:1; do
        is 200 "/admin/topics/c/config?dry_run&$setting" -X PATCH
        holds '.plan.deletes | any(contains("replaced values may be deleted sooner"))'
    done
    is 200 '/admin/topics/c/config?dry_run&min.cleanable.dirty.ratio=0.9' -X PATCH
    holds '.plan.deletes == []'
    is 200 '/admin/topics/t/config?dry_run&segment.ms=60000&retention.ms=3600000' -X PATCH
    holds '.plan.deletes == []'
    holds '.plan.warnings | any(contains("may be gone in 1 hour"))'
}

only_acls() {
    start --override allow.everyone.if.no.acl.found=true \
        --override authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
    local rule='/admin/acls?principal=ann&operation=READ&resource=TOPIC'
    is 200 "$rule&name=pay&dry_run" -X POST
    holds '.warnings[0] | contains("locked out")'
    is 204 "$rule&name=pay" -X POST
    is 200 "$rule&name=pay&dry_run" -X DELETE
    holds '.warnings[0] | contains("opens to everyone")'
    for wider in 'name=*' 'name=pay&pattern=PREFIXED'; do
        is 200 "$rule&$wider&dry_run" -X POST
        holds '.warnings[0] | contains("each TOPIC")'
    done
    is 204 "$rule&name=p&pattern=PREFIXED" -X POST
    is 200 "$rule&name=pay&dry_run" -X DELETE
    holds '.warnings == []'
    is 200 "$rule&name=post&dry_run" -X POST
    holds '.warnings == []'
}

# register STATUS TYPE: registers a schema of a primitive type under a subject of that name.
register() {
    is "$1" "/schema-registry/subjects/$2/versions" -d "{\"schema\": \"\\\"$2\\\"\"}"
}
# refused ARGUMENT...: the command fails because its topic is internal.
refused() {
    if ottla "$@" 2>body; then false; fi
    grep -q 'is internal' body
}
# script_refused SCRIPT ARGUMENT...: the same for the replacement of one of Kafka's scripts.
script_refused() {
    if "$OTTLA" "$@" --bootstrap-server "localhost:$KAFKA" >body 2>&1 </dev/null; then false; fi
    grep -q 'is internal' body
}

own_topics() {
    start
    register 200 int
    put _mine a=1
    ottla group seek g -t _mine --to start
    ottla topic delete -e '_.*' --yes
    [ -z "$(ottla topic list -o ndjson)" ]
    put other a=1
    "$OTTLA" kafka-topics --bootstrap-server "localhost:$KAFKA" --delete --topic '_.*'
    local topic
    for topic in _schemas __consumer_offsets; do
        refused topic trim $topic --before end --yes
        refused topic alter $topic --partitions 99
        refused topic config $topic --set cleanup.policy=delete
        refused topic config $topic --reset cleanup.policy
        refused state revert $topic --at 0:0 --yes
        refused produce $topic value
        refused topic copy other $topic
        script_refused kafka-console-producer --topic $topic
        script_refused kafka-topics --alter --topic $topic --partitions 99
        script_refused kafka-configs --alter --topic $topic --add-config cleanup.policy=delete
        is 400 /admin/topics/$topic -X DELETE
        is 400 /admin/topics/$topic/trim -X POST
        is 400 /admin/topics/$topic/partitions -d '{"total": 99}'
        is 400 /admin/topics/$topic/config -X PATCH -d '{"cleanup.policy": "compact,delete"}'
        is 400 /state/$topic/revert -d '{"at": "0:0"}'
        is 400 /produce/$topic -d '{"key": "k", "value": null}'
        is 200 /admin/topics/$topic
        holds .internal
        is 200 "/api/v1/session?topic=$topic"
        holds .topic_holds
    done

    # This is Kafka's request, and deleted topics are not kept by default.
    ottla topic delete _schemas --yes
    register 422 long
    kill $!
    wait
    start
    register 422 long
    is 200 /health
    holds '.problems | any(.id == "schemas_deleted" and (.next | contains("undelete")))'
    refused topic create _schemas -p 2
    refused topic create _schemas -c cleanup.policy=delete
    ottla topic create _schemas
    is 200 /admin/topics/_schemas/config
    holds '.config | any(.key == "cleanup.policy" and .value == "compact")'
    ottla topic copy other _schemas
    register 422 long
    ottla topic delete _schemas --purge --yes
    ottla topic undelete _schemas
    register 200 long
    holds '.id == 2'
    eventually /health '.status == "ok"'
}

abort() {
    start
    mkfifo input
    "$OTTLA" -b "localhost:$KAFKA" produce events -p 0 --transactional-id slow <input \
        >producer.log 2>&1 &
    exec 3>input
    echo open >&3
    eventually '/api/v1/topics/events/records?isolation=read_uncommitted' '.records | length == 1'
    is 200 /admin/transactions
    holds '[.transactions[] | [.transactional_id, .partitions]] == [["slow", ["events:0"]]]'
    is 200 /produce/events -d '{"value": "behind", "partition": 0}'
    values_are events ''

    is 204 /admin/transactions/slow -X DELETE
    eventually /admin/transactions '.transactions == []'
    eventually /api/v1/topics/events/records '[.records[].value] == ["behind"]'
    is 409 /admin/transactions/slow -X DELETE
    # The producer is fenced, so it cannot commit.
    exec 3>&-
    if wait $!; then false; fi
    values_are events behind
}

copies() {
    mkdir archive
    KAFKA=$SOURCE_KAFKA HTTP=$SOURCE_HTTP start --override "ottla.archive.url=$PWD/archive" \
        --override ottla.archive.interval.ms=200
    local source=$! began
    began=$(date +%s%3N)
    HTTP=$SOURCE_HTTP put events a=1 b=2
    HTTP=$SOURCE_HTTP eventually /admin/backups ".enabled and .interval_ms == 200 and
        .newest_ms > $began and .lag_records == 0 and .missing_brokers == []"

    start
    ottla link create old --from "localhost:$SOURCE_KAFKA" --topics events >body 2>&1
    eventually /api/v1/topics/events/records '.records | length == 2'
    eventually /admin/links '[.links[] | [.name, .state, .error,
        (.topics[] | .topic, .lag_records)]] == [["old", "following", null, "events", 0]]'
    eventually /state/events/activity ".oldest_ms > $began - 1000 and (.appended | add) == 2"
    kill "$source"
    eventually /admin/links '.links[0].error != null'
}

charts() {
    start
    # A sample's rate is over the time since the previous sample, so the first one is skipped.
    eventually /api/v1/charts '.samples != []'
    local late_ms written_ms least most
    late_ms=$(jq 'now * 1000 - .samples[0].time_ms' body)
    put events $(seq -f 'k%g=v' 500)
    written_ms=$(jq -n 'now * 1000')
    is 200 '/consume/events?group=billing&consumer=c&timeout_ms=20000'
    is 204 /consumers/billing/c -X DELETE
    is 200 /admin/consumer-groups/billing/reset -d '{"to": "start", "topic": "events"}'
    local total='([.samples[].records_in] | add // 0) * .interval_ms / 1000'
    eventually '/api/v1/charts?topic=events' ".samples[-1].time_ms > $written_ms"
    # A late sample lengthens its own interval and shortens the next. Each was taken between its
    # `time_ms` and the moment it was seen here. On time, the total must be from 459 to 549.
    late_ms=$(jq "[900, $late_ms, now * 1000 - .samples[1].time_ms] | max" body)
    least=$(jq "500 * .interval_ms / (.interval_ms + $late_ms)" body)
    most=$(jq "500 * .interval_ms / ([.interval_ms - $late_ms, 1] | max)" body)
    holds "$total | . > $least and . < $most"
    is 200 /api/v1/charts
    holds "($total > $least) and .missing_brokers == [] and any(.samples[]; .produce_p99_ms > 0)"
    eventually '/api/v1/charts?group=billing' '.samples[-1].lag == 500'
    is 400 '/api/v1/charts?group=billing&topic=events'
}

demo() {
    start --demo
    eventually '/api/v1/topics/demo-orders/records?decode=json' \
        '.records | length == 100 and all(.value.cents > 0)'
    is 200 /state/demo-accounts
    [ "$(wc -l <body)" = 40 ]
    eventually /admin/consumer-groups '[.groups[] | {(.group): .lag}] | add |
        .["demo-shipping"] > 100 and (.["demo-billing"] | . != null and . < 20)'
    eventually '/api/v1/topics/demo-accounts/records?filter=credit_limit=0' \
        '.records | length >= 14'
    local undo='/state/demo-accounts/undo?from=0:0,1:0,2:0&headers=source=limit-job'
    is 200 "$undo&dry_run" -X POST
    holds '.keys == 14 and .conflicts == 0 and all(.changes[]; .field == ".credit_limit")'
}

"$1"
