//! Tests that each export is imported to equal records, or is refused before anything is written.

use std::time::SystemTime;

use ottla_client::record::{Record, put_json};
use ottla_client::values::epoch_ms;
use ottla_testkit::require;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::shell::Shell;

/// `exports TOPIC [decode]` writes each output of the log and of the state to a file whose
/// extension is its format. `download` runs the console's own code.
const VERBS: &str = r#"
export OTTLA_REGISTRY=http://$HTTP/schema-registry
set -E; trap 'echo "failed for $file: $BASH_COMMAND" >&2; cat err >&2' ERR
content() { jq -c "del(.topic, .offset${1:+, $1})" | sort; }
log() { ottla consume $1 -e -o json | content $2; }
post() { curl -sS --fail-with-body "$HTTP/produce/$1" --data-binary @- >err; }
download() {
    curl -sSf "$HTTP/$2" | node --input-type=module -e '
        import { readFileSync, writeFileSync } from "node:fs";
        const forms = await import(`${process.env.ROOT}/services/http/console/download.js`);
        const all = readFileSync(0, "utf8").trim().split("\n").map((line) => JSON.parse(line));
        for (const it of ["csv", "json"]) writeFileSync(`${process.argv[1]}.${it}`, forms[it](all));
    ' $1
}
exports() {
    for form in json csv; do
        ottla consume $1 -e ${2:+--decode} -o $form >log-consume.$form
        ottla state dump $1 ${2:+--decode} -o $form >state-dump.$form
    done
    ottla state dump $1 ${2:+--decode} --to sqlite:state-dump.sqlite
    ottla state dump $1 --no-decode --to parquet:state-dump.parquet
    stream="api/v1/topics/$1/stream?from=start&until=end"
    curl -sSf "$HTTP/$stream&decode=json" >log-all.json
    curl -sSf "$HTTP/state/$1?decode=json" >state-all.json
    download log-console "$stream&decode=text"; download state-console "state/$1?decode=text"
    ottla consume $1 -e -o json >log; ottla state dump $1 -o json >state
}
import() { ottla produce $1 -i ${file##*.} "${@:2}" <$file 2>err; }
equal() { diff <(content $2 <${file%%-*}) <(log $1 $2); }
placed() {
    ottla consume $1 -e -f '%K %k{hex} %p\n' | grep -v ^-1 | sort -u >places
    [ -z "$(comm -23 places places$2)" ]
}
said() { grep -qF -- "$1" err; }
refused() {
    if ottla produce "${@:2}" 2>err; then false; fi
    said "$1"; [ -z "$(log $2)" ]
}
record() { echo '{"type": "record", "name": "R", "fields": ['"$1"']}'; }
register() { ottla schema create $1 - >/dev/null; }
"#;

/// The pieces of keys, values and headers that a format could misread, separated by `|`.
const PIECES: &[u8] = b"a|7|-.5|-1e999|=1|+|@|'|\"|,|;|\t|\r|\n|\r\n| |# |\\|\0|\xff|\xc3\xa9|\
    \xef\xbb\xbf|\xc2\x85|null|base64:AA==|{\"base64\":\"AA==\"}|{\"n\":1.10}|{|]";

fn run(script: &str) {
    require!(CURL, JQ);
    Shell::new().run(&format!("{VERBS}{script}"));
}

fn seeded_records() -> Vec<u8> {
    let mut random = StdRng::seed_from_u64(1);
    let pieces = Vec::from_iter(PIECES.split(|byte| *byte == b'|'));
    let mut bytes = || {
        let count = random.random_range(0..5_usize).checked_sub(1)?;
        let chosen = (0..count).map(|_| pieces[random.random_range(0..pieces.len())]);
        Some(Vec::from_iter(chosen).concat())
    };
    let now_ms = epoch_ms(SystemTime::now());
    let mut lines = Vec::new();
    for index in 0..400 {
        let record = Record {
            timestamp_ms: now_ms - index * 7_919 % 100_000,
            headers: Vec::from_iter((0..index % 3).map(|_| (b"h".to_vec(), bytes()))),
            ..Record::new(bytes(), bytes())
        };
        put_json(&record, &mut lines);
    }
    lines
}

#[test]
fn seeded_records_return_from_every_export_into_any_number_of_partitions() {
    require!(CURL, JQ, NODE);
    let shell = Shell::new();
    std::fs::write(shell.folder.path().join("seeded"), seeded_records()).unwrap();
    let script = r#"
    for count in 2 3 5; do
        create t$count -p $count; jq -c 'del(.partition, .offset)' seeded | post t$count
        ottla consume t$count -e -f '%K %k{hex} %p\n' | sort -u >places$count
    done
    diff <(content .partition <seeded) <(log t3 .partition)
    exports t3; jq -s . log >log-indented.json

    for file in log-* state-*; do
        create $file -p 3; import $file --keep-partitions; equal $file
        count=$((count == 2 ? 5 : 2)); to=$file$count; create $to -p $count
        import $to; equal $to .partition; placed $to $count
    done

    for file in *.json; do
        to=http-$file; create $to -p 2; post $to <$file; equal $to .partition; placed $to 2
    done
    file=log-consume.json
    pattern='%p,%d,%k{json},%v{json},%h{json}\n'; create pattern -p 3
    ottla consume t3 -e -f $pattern | ottla produce pattern -f $pattern; equal pattern
    ottla topic delete t3 --yes; create t3 -p 5; import t3; placed t3 5
    "#;
    // Each paragraph has its own time limit.
    for paragraph in script.split("\n\n") {
        shell.run(&format!("{VERBS}{paragraph}"));
    }
}

#[test]
fn a_key_in_two_partitions_keeps_its_newest_value_or_is_reported() {
    run(r#"
    for topic in t copy kept; do create $topic -p 2; done
    put t -p 1 k=old; put t -p 0 k=new; file=log.json
    ottla consume t -e -o json | jq -sc 'sort_by(.partition)[]' >$file
    import copy; [ "$(ottla consume copy -e | paste -sd' ')" = 'old new' ]
    import kept --keep-partitions; said 'an older value may now count'
    post kept <$file; said 'an older value may now count'
    "#);
}

#[test]
fn the_dump_of_a_grown_topic_is_hashed_for_the_target() {
    run(r#"
    create t5 -p 5; put t5 k{1..200}=v; file=state.json
    ottla consume t5 -e -f '%K %k{hex} %p\n' | sort -u >places5
    for count in 1 2; do
        create t$count -p $count; put t$count k{1..100}=v
        curl -sSf $HTTP/admin/topics/t$count/partitions -d '{"total": '$((count + 1))'}'
        put t$count k{90..200}=w; ottla state dump t$count -o json >$file
        create copy$count -p 5; import copy$count; said 'the keys choose'; placed copy$count 5
    done
    create chosen -p 2; put chosen -p 1 k{1..200}=v; ottla state dump chosen -o json >$file
    create kept -p 5; import kept; [ "$(ottla consume kept -e -f '%p\n' | uniq)" = 1 ]
    "#);
}

#[test]
fn an_export_returns_to_its_own_topic_unchanged() {
    run(r#"
    create t -p 4; put t -p 0 {a,b,c}=text
    file=state.json; ottla state dump t -o json >$file; import t
    record '' | register t-value
    file=log.json; ottla consume t -e -o json >$file; import t; post t <$file
    [ "$(ottla consume t -e -f '%p %v\n' | uniq -c | xargs)" = '18 0 text' ]
    "#);
}

#[test]
fn decoded_exports_of_all_schema_formats_return_to_the_same_bytes() {
    require!(NODE);
    run(r#"
    record '{"name": "n", "type": "long"}, {"name": "b", "type": ["null", "bytes"]}' | register a
    echo 'syntax = "proto3"; message A { int64 n = 1; } message B { int64 n = 2; }' | register p
    echo '{"properties": {"n": {"type": "number"}}}' | register t-key
    echo '["null", "string"]' | register s
    create t -p 1
    ottla produce t -K = --value-schema a 'a={"n": 9007199254740993, "b": "\u00ff\n"}'
    ottla produce t -K = --value-schema p 'first={"n": 5}' 'empty={}'
    ottla produce t -K = --value-schema p --value-message B 'second={"n": 5}'
    ottla produce t -K = --value-schema s 'null=null' 'text="=1,\"x\""'
    printf '\0\0\0\0\3{"n": 1}={"n": 1.10}' | ottla produce t -K = --value-schema t-key
    put t 'plain={"n": 1}' gone=
    guid=01$(curl -sf $HTTP/schema-registry/subjects/p/versions/1 | jq -r .guid | tr -d -)
    ottla produce t -f '%k %v{hex} %h{hex}' "header 1005 __value_schema_id=${guid}0202" \
        "guid ${guid}02021005 "
    exports t decode
    [ $(grep -c '"value_schema_id"' log-consume.json) = 9 ]
    for file in log-* state-*; do create $file -p 1; import $file; equal $file; done
    for file in *.json; do create http-$file -p 1; post http-$file <$file; equal http-$file; done
    sed -n 's/"key":{"n":1}/"key":{"n":2}/p' log-consume.json | ottla produce edited -i json
    [ $(ottla consume edited -e --decode -f %k) = '{"n":2}' ]
    "#);
}

#[test]
fn a_topic_with_a_schema_gets_encoded_records_or_a_warning() {
    require!(NODE);
    run(r#"
    old='{"name": "n", "type": "int"}'; new=$old', {"name": "m", "type": "int", "default": 7}'
    checked() { create $1 -p 1 -c confluent.value.schema.validation=true; }
    values() { [ "$(ottla consume $1 -e --decode | paste -sd' ')" = "$2" ]; }
    record "$old" | register t-value; record "$new" | register t-value; checked t
    put t --value-schema t-value:1 'a={"n":1}'; put t --value-schema t-value 'b={"n":2,"m":3}'
    exports t decode; rm *.parquet
    sed '1s/_/ /g; s/,$/.0,/' log-consume.csv >log-saved.csv
    for file in log-* state-*; do
        checked $file; record "$new" | register $file-value
        import $file; values $file '{"n":1,"m":7} {"n":2,"m":3}'
        import t
    done
    diff <(content <log) <(log t | uniq)

    checked u; record "$new" | register u-value
    refused --value-schema u -i json <log
    printf 'key,value\na,{"n":1}\nb,text' | refused --no-encode u -i csv
    ottla produce u -i json --value-schema u-value <log
    put plain 'c={"n":4}'; ottla consume plain -e -o json >exported
    ottla produce u -i json <exported; post u <exported
    values u '{"n":1,"m":7} {"n":2,"m":3} {"n":4,"m":7} {"n":4,"m":7}'

    create w -p 1; record "$new" | register w-value
    ottla produce w x y 2>err; [ $(grep -c 'written unencoded' err) = 1 ]
    { ottla produce w z --no-encode; ottla produce plain x; ottla produce w -i json --no-encode
      ottla produce w --value-schema w-value '{"n":1}'; } <exported 2>err
    if said warning; then false; fi
    post 'w?encode=false' <exported; values w 'x y z {"n":4} {"n":1,"m":7} {"n":4}'
    ottla produce w -i json <log 2>err; said 'keep schema id 1'
    "#);
}

#[test]
fn the_schema_gives_the_columns_of_a_table_their_types() {
    run(r#"
    record '{"name": "zip", "type": "string"}, {"name": "n", "type": "int", "default": 1},
        {"name": "paid", "type": ["null", "boolean"]}' | register avro-value
    echo 'syntax = "proto3"; message A { string zip = 1; int32 n = 2; bool paid = 3; }' |
        register proto-value
    echo '{"type": "object", "properties": {"zip": {"type": "string"}, "n": {"type": "integer"},
        "paid": {"type": "boolean"}}}' | register json-value
    gives() {
        create $1 -p 1
        printf 'zip;n;paid\n1;1.000;' | refused thousands $1 -i csv
        printf 'zip;n;paid\n1;2;\n1;1,5;' | refused 'line 3' $1 -i csv
        printf 'id;ZIP;n;paid\na;123;4;TRUE\nb;007;;' | ottla produce $1 -i csv --key-column id
        diff <(ottla consume $1 -e --decode) <(printf '%s\n' "${@:2}")
    }
    gives avro '{"zip":"123","n":4,"paid":true}' '{"zip":"007","n":1,"paid":null}'
    gives proto '{"zip":"123","n":4,"paid":true}' '{"zip":"007"}'
    gives json '{"id":"a","zip":"123","n":4,"paid":true}' '{"id":"b","zip":"007"}'
    "#);
}

#[test]
fn comments_titles_and_extra_columns_are_not_stored() {
    run(r##"
    gives() {
        file=$1; n=$((n + 1)); create t$n -p 1
        printf "$1" | ottla produce t$n -i csv "${@:4}" 2>err; said "$2"
        [ "$(ottla consume t$n -e -f '%k=%v ')" = "$3 " ]
    }
    gives 'key,value,note\nk,paid,checked' '["note"] are not imported' k=paid
    gives '# Orders\n# Monday, "late\nkey;value\nk;paid\n# end' 'line 5 is skipped' k=paid
    gives 'Orders;\n;\nkey;value\n#1;a\nkey;value\n"# 2";b' 'repeated header' '#1=a # 2=b'
    gives 'key,value\nk,"a\n# b"' '1 record' $'k=a\n# b'
    gives 'key, value\nk, paid\nl, " a, b"' '2 records' 'k=paid l= a, b'
    printf 'topic,key,value,headers\nt,k,v,[]\nTotal,,,' | refused 'no record' t -i csv
    gives '#,a\n1,2' '1 record' '={"#":"1","a":"2"}'
    gives '# Names\na\n1\n#2' 'line 1 is skipped' '={"a":"1"} ={"a":"#2"}'
    gives 'Orders\na;b\n1;2' '1 record' '={"a":"1","b":"2"}' --header-line 2
    gives 'key,value,n\nk,v,1' '1 record' 'k={"key":"k","value":"v","n":"1"}' --key-column key
    printf 'Orders\na;b\n1;2' | refused '--header-line 2' t -i csv
    printf '#id,name\n1,x\n2,y' | refused '--header-line 1' t -i csv
    printf 'key,value\nk,v\n# Monday, late' | refused 'a comment or a row' t -i csv
    "##);
}

#[test]
fn text_after_a_closing_quote_is_refused() {
    run(r#"
    create t -p 1
    for cell in '"2"' '" 2"'; do
        printf 'key,value\na,"1\nb,%s\nc,3\n' "$cell" | refused 'quote in line 3' t -i csv
        said 'from line 2 on'
    done
    printf 'key,value\na,"1"2\nb,3\n' | refused 'quote in line 2' t -i csv; said '1 invalid'
    printf 'key,value\n"a",5" disk\nb,"1\n""2""" \nc,3\n' | ottla produce t -i csv
    [ "$(ottla consume t -e -f %k)" = abc ]
    "#);
}

#[test]
fn an_import_that_cannot_finish_writes_nothing() {
    run(r#"
    create t -p 1 -c cleanup.policy=compact,delete -c max.message.bytes=1000
    ending() { seq -f '{"key": "k", "value": %g}' 200 >in; echo "$1" >>in; }
    last() { ending "$1"; refused "$2" t -i json <in; said 'line 201'; said E1312; }
    last '{"value": 1}' 'compacted topic'
    last '{"key": "k", "value": 1, "partition": 1}' 'no partition 1'
    last '{"key": "k", "value": 1, "timestamp": 5}' retention.ms
    last '{"key": "k", "value": 1, "timestamp": 99999999999999}' after.max.ms
    last '{"key": "k", "value": 1, "value_schema_id": 9}' 'schema 9'
    last '{"key": "k", "val' 'object is not closed'
    last '[{"key": "k", "value": 1},' 'array is not closed'
    last '{"key": "k", "value": "'$(printf %01000d 0)'"}' max.message.bytes

    put from a=1; ottla state dump from >table; ottla state dump from -o json >dump
    for form in '' -icsv -ijson; do refused 'aligned table' t $form <table; done
    refused '--input json' t -i csv <dump
    ottla produce lines <dump 2>err; said '--input json restores'
    ottla state dump from --typed --to sqlite:db; ottla state dump from --to parquet:pq
    refused '--input sqlite' t <db; refused 'without --typed' t -i sqlite <db
    refused '--input parquet' t -i csv <pq; refused --no-decode t -i parquet <pq
    head -c 200 db | refused E1304 t -i sqlite; head -c 200 pq | refused E1304 t -i parquet
    put from $'b=1\n2'; ottla consume from -e >lines 2>err; said 'line break'
    ottla produce t -i json -z gzip <in
    "#);
}

#[test]
fn a_pipe_that_stays_open_is_imported_as_it_arrives() {
    run(r#"
    create t -p 1; exec 7> >(ottla produce t -i csv 2>err)
    printf 'key,value\na,1\n' >&7; ends_at t 0:1; said 'has not ended'
    echo b,2 >&7; ends_at t 0:2
    "#);
}

#[test]
fn a_damaged_export_is_imported_or_refused_as_a_whole() {
    run(r#"
    create from -p 1; put from -H h=1 a=1 'b="2",{' c=3; create t -p 1; RANDOM=1
    for form in csv json; do ottla state dump from -o $form >$form; done
    for form in sqlite parquet; do ottla state dump from --no-decode --to $form:$form; done
    marks=('"' , '\n' '\r' '{' '}' '[' '#' '\0' '\xff')
    for form in csv json sqlite parquet; do
        for _ in {1..6}; do
            file=damaged.$form; cp $form $file
            at=$((RANDOM % $(wc -c <$form))); mark=${marks[RANDOM % 10]}
            printf "$mark" | dd of=$file bs=1 seek=$at conv=notrunc status=none
            import t || { [ $? -le 2 ]; if said 'to partition' || said panic; then false; fi; }
        done
    done
    "#);
}

#[test]
fn an_export_warns_of_transactions_unless_an_isolation_level_is_chosen() {
    Shell::new().prints(
        "create t -p 1; put t a=1
        warnings() { ottla consume t -e ${*:--o json} 2>&1 | grep -c 'open or aborted' || :; }
        { warnings; put t --transactional-id x a=2
          warnings; warnings -f %v; warnings -o csv --read-committed
          warnings -o json --isolation read_uncommitted
        } | paste -sd' '",
        "0 1 1 0 0",
    );
}
