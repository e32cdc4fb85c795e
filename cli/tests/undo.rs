//! Tests `ottla state undo` and `ottla state blame` from a shell.

use ottla_testkit::dev::Broker;
use ottla_testkit::require;

use crate::shell::Shell;

pub(crate) const LINES: &str =
    r#"-o ndjson | jq -r '"\(.action) \(.key)\(.field) \(.now) \(.earlier)"'"#;

/// Returns a shell in which a job has set three limits to 0, and a shop has written since.
fn after_a_faulty_job() -> Shell {
    let sh = Shell::new();
    sh.run(
        r#"create t -p 2 -c cleanup.policy=compact -c ottla.state.window.ms=1h
        put t {a,b,c}='{"limit":5,"spent":0}'; now >good
        put t -H source=job {a,b,c}='{"limit":0,"spent":0}'
        put t -H source=shop a='{"limit":0,"spent":1}' b='{"limit":7,"spent":0}'; now >end"#,
    );
    sh
}

#[test]
fn only_the_chosen_fields_go_back_and_a_conflict_needs_a_side() {
    require!(JQ);
    let sh = after_a_faulty_job();
    let undo = "ottla state undo t --from $(<good) --to $(<end)";
    let plan = "undo a.limit 0 5\nconflict b.limit 7 5\nundo c.limit 0 5";
    let producer = "$(ottla state blame t a -o ndjson | jq -s '.[0].producer_id')";
    for choice in [
        "--header source=job",
        "--where limit=0 --field limit",
        &format!("--producer-id {producer}"),
    ] {
        sh.prints(&format!("{undo} {choice} {LINES}"), plan);
    }
    let undo = format!("{undo} -H source=job");
    sh.prints(&format!("{undo} --prefix c {LINES}"), "undo c.limit 0 5");
    sh.tells(7, &format!("{undo} -y"), "2 keys corrected, 1 conflict");
    let state = r#"a={"limit":5,"spent":1} b={"limit":7,"spent":0} c={"limit":5,"spent":0}"#;
    sh.prints("dump t", state);
    let view = sh.run("ottla state view t");
    sh.tells(
        0,
        &format!("{undo} --conflicts later -y"),
        "nothing to undo",
    );
    sh.prints("ottla state view t", &view);
    sh.prints(
        &format!("{undo} --conflicts earlier -y {LINES}"),
        "overwrite b.limit 7 5",
    );
    sh.tells(0, &format!("{undo} -y"), "nothing to undo, 0 conflicts");
}

#[test]
fn an_undo_of_all_writes_restores_the_digest() {
    require!(JQ);
    let sh = after_a_faulty_job();
    sh.run("put t c= d=new; put t -p 0 a=x; put t -p 1 a=y");
    sh.run("ottla state undo t --from $(<good) --to now -y");
    let digest = "digest t --without-headers";
    sh.prints(digest, &sh.run(&format!("{digest} --at $(<good)")));
}

#[test]
fn the_undo_of_a_second_job_does_not_bring_the_first_one_back() {
    require!(JQ);
    let sh = Shell::new();
    sh.prints(
        r#"create t -p 1; put t k='{"a":1,"b":1}'
        put t -H job=a k='{"a":0,"b":1}'; put t -H job=b k='{"a":0,"b":0}'
        for header in job=a job=b ottla-undo=0:1; do
            ottla state undo t --from 0:1 -H $header -y >&2; dump t
        done | paste -sd' '"#,
        r#"k={"a":1,"b":0} k={"a":1,"b":1} k={"a":0,"b":0}"#,
    );
}

#[test]
fn a_write_that_copies_the_headers_of_a_correction_is_no_correction() {
    require!(JQ, KCAT);
    let sh = Shell::new();
    sh.prints(
        r#"create t -p 1; put t k='{"a":1,"b":1,"c":1}'; put t -H by=job k='{"a":0,"b":1,"c":1}'
        ottla state undo t --from 0:1 -H by=job -y >&2
        copied=$(kcat -b $OTTLA_BOOTSTRAP -C -t t -o 2 -c 1 -f %h | sed 's/,ottla/ -H ottla/')
        put t -H $copied k='{"a":1,"b":2,"c":1}'
        put t -H $copied -H by=other k='{"a":1,"b":2,"c":0}'
        for writes in '0:2 -H by=other' '0:1 -H ottla-undo=0:1'; do
            ottla state undo t --from $writes -y >&2; dump t
        done | paste -sd' '"#,
        r#"k={"a":1,"b":2,"c":1} k={"a":0,"b":2,"c":1}"#,
    );
}

#[test]
fn a_write_that_returns_to_the_value_and_headers_of_a_correction_is_no_correction() {
    require!(JQ, KCAT);
    Shell::new().prints(
        r#"for t in CreateTime LogAppendTime; do
        create $t -p 1 -c message.timestamp.type=$t
        put $t k='{"a":1,"b":1}'; put $t -H by=job k='{"a":0,"b":1}'
        ottla state undo $t --from 0:1 -H by=job -y >&2
        copied=$(kcat -b $OTTLA_BOOTSTRAP -C -t $t -o 2 -c 1 -f %h | sed 's/,ottla/ -H ottla/')
        put $t -H $copied k='{"a":1,"b":2}' k='{"a":1,"b":1}'
        ottla state undo $t --from 0:5 --to latest --where b=1 -o ndjson | jq -r .field
        ottla state undo $t --from 0:1 -H ottla-undo=0:1 -y >&2; dump $t
        done | paste -sd' '"#,
        r#".b k={"a":0,"b":1} .b k={"a":0,"b":1}"#,
    );
}

#[test]
fn a_matching_record_that_is_taken_for_a_correction_is_reported() {
    Shell::new().tells(
        0,
        "create t -p 1; put t -H by=shop k=1; put t -H by=job k=0
        ottla state undo t --from 0:1 -H by=job -y; ottla state undo t --from 0:2 -H by=shop",
        "match but are not chosen (1 found)",
    );
}

#[test]
fn a_forgotten_key_stays_absent_even_if_it_was_deleted_before() {
    require!(JQ);
    let sh = Shell::new();
    sh.tells(
        0,
        "create t -p 1 -c cleanup.policy=compact -c ottla.state.window.ms=1h
        put t {a,b,c}=1 b= c=; ottla state forget t a -y; ottla state forget t c -y
        ottla state undo t --from 0:3 --to latest -y",
        "stay absent (2 found)",
    );
    sh.prints("dump t", "b=1");
}

#[test]
fn a_plan_succeeds_without_a_change_only_after_it_was_applied() {
    let sh = after_a_faulty_job();
    let undo = "ottla state undo t --from $(<good) --conflicts later -H source";
    sh.run(&format!(r"{undo}=job 2>&1 | grep -o -- '--plan \w*' >plan"));
    sh.tells(4, &format!("{undo}=other $(<plan) -y"), "E1761");
    for result in ["2 keys corrected", "nothing to undo"] {
        sh.tells(0, &format!("{undo}=job $(<plan) -y"), result);
    }
}

#[test]
fn an_undo_continues_where_narrower_ones_have_stopped() {
    require!(JQ);
    let sh = Shell::new();
    sh.prints(
        r#"create t -p 1; put t k=1; put t -H job=a k=2 k=3; put t -H job=b k=4
        for writes in '0:1 -H job=b' '0:2 -H job=a' '0:1 -H job=a' '0:1 -H job=b'; do
            ottla state undo t --from $writes -y >&2; dump t
        done | paste -sd' '"#,
        "k=3 k=2 k=1 k=1",
    );
}

#[test]
fn an_undo_that_is_not_safe_changes_nothing() {
    require!(JQ);
    let sh = after_a_faulty_job();
    let undo = "ottla state undo t --from $(<good) -H source=job --conflicts earlier";
    sh.run(&format!(
        r"{undo} 2>&1 | grep -o -- '--plan \w*' >plan; put t b=text"
    ));
    let before = sh.run("digest t");
    sh.tells(4, &format!("{undo} $(<plan) -y"), "E1761");
    sh.tells(
        3,
        "ottla state undo t --from 2020-01-01 --to now -y",
        "the oldest cut is 20",
    );
    sh.tells(
        2,
        "ottla state undo t --from $(<end) --to $(<good) -y",
        "ends before it begins",
    );
    sh.tells(
        2,
        &format!("{undo} --field 'items[0]' -y"),
        "name the whole array",
    );
    sh.tells(
        2,
        "ottla state undo t --from $(<good) -y",
        "needs the end of its period",
    );
    sh.tells(
        2,
        "ottla state undo t --from 0:0 --to now -y",
        "the topic has 2",
    );
    sh.tells(
        0,
        &format!("{undo} --field limt -y"),
        "no chosen write has changed",
    );
    sh.prints("digest t", &before);
    let open = format!("open_transaction t; echo c=1 >&7; await '{undo} 2>&1 | grep \"an open\"'");
    sh.tells(
        4,
        &format!("{open}; {undo} -y"),
        "an open transaction has written \"c\"",
    );
    sh.prints("ottla state get t a --raw", r#"{"limit":0,"spent":1}"#);
}

#[test]
fn a_part_of_a_transaction_is_reported() {
    require!(JQ);
    let sh = Shell::new();
    sh.run(
        "create t -p 2; create other; put t a=1 b=1; put other a=1; now >good
        put t --transactional-id job a=2 b=2; put other a=2; await 'dump t | grep b=2'; now >end",
    );
    let undo = "ottla state undo t --from $(<good) --to now";
    assert!(!sh.ends(0, undo)[1].contains("transaction"));
    sh.tells(
        0,
        &format!("{undo} --where key=a"),
        "changes of it remain in \"t\"",
    );
    sh.tells(0, "ottla state blame t a", "(job)");
    sh.run("ottla state revert t other --at $(<good) -y");
    sh.tells(
        0,
        "ottla state undo t --from $(<end) --to now",
        "changes of it remain in \"other\"",
    );
}

#[test]
fn values_with_schemas_are_merged_and_keep_their_newest_schema() {
    require!(JQ);
    // The command line finds the registry only if the broker has a fixed HTTP port.
    let folder = tempfile::tempdir().unwrap();
    let broker = Broker::start_with(&folder.path().join("data"), crate::free_port());
    let sh = Shell { broker, folder };
    let avro = r#"{"type":"record","name":"A","fields":[{"name":"limit","type":"int"}MORE]}"#;
    let proto = r#"syntax = "proto3"; message A { int32 limit = 1; MORE }"#;
    for (topic, schema, more) in [
        (
            "avsc",
            avro,
            r#",{"name":"note","type":"string","default":""}"#,
        ),
        ("proto", proto, "string note = 2;"),
    ] {
        let register = |more| {
            let text = schema.replace("MORE", more);
            format!("echo '{text}' >a.{topic}; ottla schema create {topic}-value a.{topic}")
        };
        let put = format!("put {topic} --value-schema {topic}-value");
        sh.run(&format!(
            r#"create {topic}; {}; {put} {{a,b}}='{{"limit":5}}'; now >good
            {put} a='{{"limit":0}}'; put {topic} b='{{"limit":5}}'; now >end
            {}; {put} a='{{"limit":0,"note":"x"}}'"#,
            register(""),
            register(more)
        ));
        let blame = format!("ottla state blame {topic} a -o ndjson | jq -c '[.value,.offset]'");
        sh.prints(&blame, "[\"0\",2]\n[\"\\\"x\\\"\",4]");
        let undo = format!("ottla state undo {topic} --from $(<good) --to $(<end) -y");
        sh.tells(0, &undo, "2 keys corrected");
        let state = r#"a={"limit":5,"note":"x"} b={"limit":5}"#;
        sh.prints(&format!("dump {topic} --decode"), state);
        sh.tells(0, &undo, "nothing to undo");
    }
    // The last value has field 9, which its schema lacks.
    sh.run(
        r#"now >good; put proto --value-schema proto-value a='{"limit":1}'; now >end
        value=$( (ottla state get proto a --raw; printf '\x48\x01') | base64)
        echo "{\"key\":\"a\",\"value\":{\"base64\":\"$value\"}}" | ottla produce proto -i json"#,
    );
    let undo = "ottla state undo proto --from $(<good) --to $(<end) -y";
    sh.tells(7, undo, "no schema decodes completely");
    // The encoding omits an empty map.
    sh.prints(
        r#"echo 'syntax = "proto3"; message M { map<string, int32> m = 1; }' >m.proto
        create m -p 1; ottla schema create m-value m.proto >&2
        put m --value-schema m-value k={} k='{"m":{"bad":1}}' k='{"m":{"bad":1,"good":2}}'
        ottla state undo m --from 0:1 --to 0:2 -y >&2; dump m --decode"#,
        r#"k={"m":{"good":2}}"#,
    );
}

#[test]
fn blame_names_removed_fields_and_admits_missing_history() {
    require!(JQ);
    let sh = Shell::new();
    sh.run(
        r#"create t -p 1; put t k='{"a":1,"o":null,"x":1}' k='{"a":1.0,"o":{"b":1}}'
        put t -H source=job k='{ "o": {"b": 2}, "a": 1 }'"#,
    );
    let blame = r#"ottla state blame t k -o ndjson |
        jq -r '"\(.field)=\(.value) \(.offset) \(.exact) \(.headers[0].value)"'"#;
    sh.prints(
        blame,
        ".a=1 0 true null\n.o.b=2 2 true job\n.x=null 1 true null",
    );
    let since = "@$(ottla state blame t k -o ndjson | jq -s '.[1].since')";
    sh.tells(
        0,
        &format!("ottla state undo t --from {since} --to now"),
        "the writes at exactly",
    );
    sh.run("ottla topic trim t --before 1 --yes");
    sh.prints(blame, ".a=1 1 false null\n.o.b=2 2 true job");
    sh.prints(&format!("put t k=; {blame}"), "=null 3 true null");
    sh.tells(3, "ottla state blame t other", "has no record of key");
}
