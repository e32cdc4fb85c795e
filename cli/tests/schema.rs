//! Tests the schema commands from a shell, against a fresh `ottla dev`. `http_login.sh` covers
//! authentication and HTTPS.

use ottla_testkit::require;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;
use std::sync::mpsc::{Receiver, channel};

use ottla_testkit::dev::Broker;

use crate::{OTTLA, free_port};

/// Shell helpers. `is` runs a command and checks its exit code. `has` and `prints` check its
/// output.
const PRELUDE: &str = r#"set -eEo pipefail
trap 'echo "line $LINENO: $BASH_COMMAND"; cat -v last out err' ERR
is() { local got=0; echo "$*" >last; ottla "${@:2}" >out 2>err || got=$?; [ $got = $1 ]; }
has() { grep -qaF -- "$1" out err; }
prints() { diff -a <(printf '%s\n' "$@") out; }
terminal() { script -qec "ottla $*" /dev/null </dev/null | tr -d '\r' >out; }
http() { curl -sf "$HTTP$1" "${@:2}" >out; }
echo '{"type": "record", "name": "Item", "doc": "Grüße",
  "fields": [{"name": "name", "type": "string"}, {"name": "n", "type": "long"}]}' >item.avsc
is 0 topic create t -p 1
"#;

fn run(script: &str) {
    let folder = tempfile::tempdir().unwrap();
    let broker = Broker::start_with(&folder.path().join("data"), free_port());
    let bin = Path::new(OTTLA).parent().unwrap().display();
    let output = Command::new("timeout")
        .args(["180", "bash", "-c", &format!("{PRELUDE}{script}")])
        .env("PATH", format!("{bin}:{}", std::env::var("PATH").unwrap()))
        .envs([("OTTLA_BOOTSTRAP", &broker.address), ("HTTP", &broker.http)])
        .env("XDG_CONFIG_HOME", folder.path())
        .current_dir(folder.path())
        .output()
        .unwrap();
    let said = [output.stdout, output.stderr].concat();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&said)
    );
}

#[test]
fn a_file_is_one_version_however_it_was_saved_and_each_refusal_has_its_exit_code() {
    require!(CURL, JQ);
    run(r#"
    is 0 schema check 'a/b c' item.avsc; has 'no version yet'
    is 0 schema create 'a/b c' item.avsc; has CREATED
    sed 's/$/\r/' item.avsc | iconv -f utf-8 -t utf-16 >windows.json
    is 0 schema create 'a/b c' windows.json; has EXISTS
    (printf '\xef\xbb\xbf'; ottla schema get 1) | is 0 schema create 'a/b c' -; has EXISTS
    iconv -f utf-8 -t latin1 item.avsc | is 2 schema create s -; has 'save it as UTF-8'
    is 2 schema create s /dev/null; has empty
    sed s/long/lung/ item.avsc >bad.avsc
    is 2 schema create s bad.avsc; has lung
    is 2 schema check s bad.avsc
    echo '{"name": "NoType", "fields": []}' | is 2 schema create s -
    is 3 schema get s
    is 0 schema create s item.avsc
    is 3 schema check s:2 item.avsc
    is 0 schema diff s windows.json --exit-code
    sed s/long/int/ item.avsc >int.avsc
    is 8 schema diff s int.avsc --exit-code; has '-    {"name":"n","type":"long"}'
    has 'backward: int.avsc cannot'; has 'forward: s:1 can read'
    is 8 schema check s int.avsc -o json; jq -e '.compatible == false and .reasons[0]' out
    is 8 schema create s int.avsc --compatibility full
    is 0 schema list s -o csv; has s,1,1,AVRO,BACKWARD
    is 0 schema create s --compatibility forward-transitive
    is 0 schema create s int.avsc
    is 2 schema delete s
    is 0 schema delete s:latest --permanent -y
    is 3 schema get 2
    is 0 schema list s -o csv; has s,1,1,AVRO,FORWARD_TRANSITIVE
    is 0 schema delete s -y
    is 0 schema delete s -y --permanent
    is 6 schema list --registry $HTTP; has 'end with /schema-registry'
    is 2 profile create p --registry http://me:secret@$HTTP
    is 0 profile create p --registry http://$HTTP/of-profile
    export OTTLA_REGISTRY=http://$HTTP/of-environment
    is 6 schema list; has of-environment
    is 6 schema list --profile p; has of-profile
    "#);
}

#[test]
fn check_warns_of_values_that_change_and_a_topic_can_ask_for_subjects_named_by_record() {
    require!(JQ);
    run(r#"
    echo '{"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2}' >two.avsc
    sed s/2/3/ two.avsc >three.avsc
    is 0 schema create price two.avsc
    is 0 schema check price two.avsc -o json; jq -e '.warnings == []' out
    is 0 schema check price three.avsc; prints compatible; has 'warning: values may be misread'
    is 0 schema diff price three.avsc; has 'warning: DECIMAL_MISMATCH'
    is 0 schema create price three.avsc

    is 0 schema create t-value item.avsc
    class=io.confluent.kafka.serializers.subject.RecordNameStrategy
    is 0 topic config t --set confluent.value.schema.validation=true
    is 0 topic config t --set confluent.value.subject.name.strategy=$class
    echo '{"name": "a", "n": 1}' >row
    ottla produce t --value-schema t-value <row >out 2>err && false; has '<record name>'
    is 0 schema create Item item.avsc
    is 0 produce t --value-schema Item <row
    "#);
}

#[test]
fn every_format_is_written_and_read_with_its_references_and_with_ids_in_headers() {
    require!(CURL, JQ);
    run(r#"
    echo 'syntax = "proto3"; message Money { int32 cents = 1; }' | is 0 schema create money.proto -
    echo 'syntax = "proto3"; import "money.proto"; message A { string a = 1; }
          message Bill { Money sum = 1; }' | is 0 schema create bill - -r money.proto
    ottla schema get bill | is 0 schema diff bill - --exit-code
    is 4 schema delete money.proto -y
    is 0 schema create item item.avsc
    echo '{"type": "array", "items": "Item"}' | is 0 schema create items - -r Item=item:1
    echo '{"properties": {"age": {"type": "integer"}}}' | is 0 schema create person -; has JSON
    bill='{"sum":{"cents":5}}'
    is 0 produce t --value-schema bill:1 --value-message Bill $bill
    for cents in '"x"' '"x" ' 1.5 true [] 99999999999; do
        is 1 produce t --value-schema bill --value-message Bill "{\"sum\": {\"cents\": $cents}}"
        has /sum/cents
    done
    is 0 produce t --value-schema 4 '[{"name": "x", "n": 9007199254740993}]'
    printf '{"age":3}\r\n\r\n{"age":"old"}\r\n' | is 7 produce t --value-schema person
    grep 'line 3 .*age' err
    is 0 consume t -n 1 -f '%v{hex}\n' --decode; prints 000000000202020a020805

    http /schema-registry/subjects/bill/versions/1
    id=$(echo 01$(jq -r .guid out)0202 | tr -d - | tr a-f A-F | basenc -d --base16 | base64)
    http /produce/t -d "$(jq -n --arg id $id '{base64: "CgIIBQ=="} as $bytes | {base64: $id} |
        {key: $bytes, value: $bytes, headers: {__key_schema_id: ., __value_schema_id: .}}')"
    all=($bill '[{"name":"x","n":9007199254740993}]' '{"age":3}' $bill)
    is 0 consume t -e --decode; prints "${all[@]}"
    is 0 state get t $bill --key-schema bill --key-message Bill --raw --decode; has $bill
    curl -sf "$HTTP/api/v1/topics/t/records?decode=text" | jq -r '.records[].value' >out
    prints "${all[@]}"
    "#);
}

#[test]
fn people_see_json_and_scripts_the_bytes_unless_they_ask() {
    require!(CURL, JQ);
    run(r#"
    is 0 schema create t-value item.avsc
    echo '"string"' | is 0 schema create t-key -
    one='{"name":"a","n":1}' two='{"name":"a","n":2}'
    is 0 produce t -k k1 --key-schema t-key --value-schema t-value $one $two
    ottla consume t -n 1 | cmp - <(printf '\0\0\0\0\1\2a\2\n')
    terminal consume t -e; prints $one $two
    terminal consume t -e --no-decode; has $'\2a\4'
    terminal state dump t; has $two
    is 0 state dump t; has '\u{1}\u{2}a\u{4}'
    is 0 consume t -e --decode -k k1 -m '"n":2' -o json; has '"key":"k1","value":'$two
    is 0 state history t k1 --key-schema t-key --decode -o csv; has '""n"":1'; has '""n"":2'
    is 3 state get t k2 --key-schema t-key; has '"k2"'
    terminal state dump t --to sqlite:raw.db; grep -qaF $'\2a\4' raw.db
    is 0 state dump t --to sqlite:json.db --decode; grep -qaF $two json.db
    is 0 state diff t --from 0:1 --decode -o json; has '{"field":".n","before":1,"after":2}'
    key=state/t/keys/AAAAAAIEazE
    for route in 'state/t?' "$key?base64" "$key/history?base64" 'state/t/diff?from=0:1' \
        'api/v1/topics/t/records?' 'api/v1/topics/t/stream?from=start&until=end'; do
        http "/$route"; has '"\u0000\u0000\u0000\u0000\u0001\u0002a\u0004"'
        http "/$route&decode"; has :$two; has '"key_schema_id":2'; jq empty out
    done
    http '/consume/t?group=g&timeout_ms=30000&decode=true'; has :$one

    terminal state revert t --at 0:1 --yes; has .n
    is 0 consume t --offset 2 -n 1 -f '%k{hex} %v{hex}\n'
    prints '0000000002046b31 0000000001026102'
    sed s/Grüße/other/ item.avsc | is 0 schema create t-value -
    is 0 produce t -k k1 --key-schema t-key --value-schema t-value $one
    is 0 state diff t --from 0:1 --decode -o csv; has schema,1,3

    # A long that the schema of values would take, an unknown id, and a record that is cut off.
    is 0 produce odd -f '%k{hex} %v{hex}' '0000000001026102 00000000630261' '00 000000000102'
    is 0 consume odd -e -o json --decode; sort out | diff - <(ottla consume odd -e -o json | sort)
    "#);
}

/// Starts a mock registry with a fixed response, to count the requests that it receives.
fn answering(status: u16, body: &'static str) -> (String, Receiver<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (address, (note, asked)) = (listener.local_addr().unwrap(), channel());
    std::thread::spawn(move || {
        for mut socket in listener.incoming().map(Result::unwrap) {
            BufReader::new(&socket)
                .lines()
                .find(|line| line.as_ref().unwrap().is_empty());
            note.send(()).unwrap();
            write!(
                socket,
                "HTTP/1.1 {status} No\r\nConnection: close\r\n\r\n{body}"
            )
            .unwrap();
        }
    });
    (address.to_string(), asked)
}

#[test]
fn unknown_ids_and_a_registry_that_is_away_cost_no_request_for_each_record() {
    require!(CURL, JQ);
    let (empty, asked_empty) = answering(404, r#"{"error_code": 40403}"#);
    let (away, asked_away) = answering(502, "");
    run(&format!(
        r#"
    printf '%010x00\n' $(seq 2000) | is 0 produce t -f '%v{{hex}}'
    is 0 consume t -e --registry {away}; mv out bytes
    is 0 consume t -e --registry {empty} --decode; cmp out bytes
    is 7 consume t -e --registry {away} --decode; cmp out bytes
    terminal consume t -e --registry {away}; has 'are not decoded'
    "#
    ));
    assert_eq!(asked_empty.try_iter().count(), 32);
    assert_eq!(asked_away.try_iter().count(), 2);
}
