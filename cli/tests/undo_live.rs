//! Tests `ottla state undo --live`, the selection of writes by their writer, and the meanings of
//! fields. The simulator covers races and failures.

use ottla_testkit::require;

use crate::shell::Shell;
use crate::undo::LINES;

const WINDOW: &str = "-c cleanup.policy=compact -c ottla.state.window.ms=1h";
const UNDO: &str = "ottla state undo t --from $(<good) --by-client job";

/// Returns a shell in which a job without headers has set three limits to 0.
fn after_a_faulty_job() -> Shell {
    let sh = Shell::new();
    sh.run(&format!(
        r#"create t -p 2 {WINDOW}; put t {{a,b,c}}='{{"limit":5,"spent":0}}'; now >good
        put t -X client.id=job {{a,b,c}}='{{"limit":0,"spent":0}}'"#
    ));
    sh
}

#[test]
fn a_live_undo_finishes_beside_a_writer_and_leaves_no_transaction() {
    require!(JQ);
    let sh = Shell::new();
    let [counts, _] = sh.ends(
        0,
        &format!(
            r#"create t -p 2 {WINDOW}
            write() {{ seq -f "%.0f={{\"limit\":$2}}" 2000 | put t -X client.id=$1; }}
            write setup 5; now >good; write job 0
            for ((n = 0; ; n++)); do echo "$((n % 5 + 1))={{\"limit\":0,\"n\":$n}}"; done | put t &
            await 'ottla state get t 1 --raw | grep n'
            {UNDO} --live -y -o ndjson >lines || [ $? = 7 ]
            jq -r 'select(.key | tonumber > 5) | .action' lines | uniq -c
            ottla state dump t --where limit=5 --where 'key>5' -o ndjson | wc -l
            ottla transaction list -o ndjson | wc -l"#
        ),
    );
    let counts = Vec::from_iter(counts.split_whitespace());
    assert_eq!(counts, ["1995", "undo", "1995", "0"]);
}

#[test]
fn a_live_undo_lists_the_keys_that_it_leaves_and_another_run_corrects_them() {
    require!(JQ);
    let sh = after_a_faulty_job();
    sh.run(r#"for p in 0 1; do put t -p $p b='{"limit":0,"spent":1}'; done"#);
    let [lines, _] = sh.ends(
        7,
        &format!(
            r#"open_transaction t; echo 'c={{"limit":0,"spent":2}}' >&7
            await '{UNDO} 2>&1 | grep "an open"'; {UNDO} --live -y {LINES}"#
        ),
    );
    let left = "scattered b.limit 0 5\nin-transaction c.limit 0 5";
    assert_eq!(lines, format!("undo a.limit 0 5\n{left}"));
    sh.run("await 'ottla state get t c --raw | grep 2'");
    sh.tells(
        7,
        &format!("{UNDO} --live -y"),
        "1 key corrected, 0 conflicts, 1 key left",
    );
    sh.tells(0, &format!("{UNDO} -y"), "1 key corrected");
    let state = r#"a={"limit":5,"spent":0} b={"limit":5,"spent":1} c={"limit":5,"spent":2}"#;
    sh.prints("dump t", state);
}

#[test]
fn an_aborted_undo_says_what_it_has_left_in_the_log() {
    require!(JQ);
    let sh = after_a_faulty_job();
    let [_, talk] = sh.ends(
        4,
        &format!(
            r#"create u {WINDOW}; put u -X client.id=job k=1; open_transaction u; echo k=2 >&7
            undo="ottla state undo t,u --from $(<good) --by-client job"
            await "$undo 2>&1 | grep 'an open'"; $undo -y"#
        ),
    );
    for part in ["keeps 3 of its records", "read_uncommitted", "--live"] {
        assert!(talk.contains(part), "{talk}");
    }
}

#[test]
fn a_plan_survives_a_good_write_and_covers_several_topics() {
    require!(JQ);
    let sh = after_a_faulty_job();
    let undo = "ottla state undo t,u --from $(<good) --by-user ANONYMOUS --by-client job";
    sh.run(&format!(
        r#"create u {WINDOW}; put u k=1; put u -X client.id=job k=0
        {undo} --key a --key k 2>&1 | grep -o -- '--plan \w*' >plan
        put t a='{{"limit":0,"spent":1}}'"#
    ));
    sh.tells(4, &format!("{undo} $(<plan) --live -y"), "E1761");
    sh.prints(
        &format!("{undo} --key a --key k $(<plan) --live -y -o csv"),
        "topic,action,key,field,now,earlier\nt,undo,a,.limit,0,5\nu,undo,k,,0,1",
    );
    sh.prints("ottla state get t a --raw", r#"{"limit":5,"spent":1}"#);
    sh.tells(0, &format!("{undo} -y"), "2 keys corrected");
    let of_nobody = "ottla state undo t --from $(<good) --by-user nobody -y";
    sh.tells(0, of_nobody, "check the names");
    let by_offsets = "ottla state undo u,t --from 0:0,1:0 --by-client job";
    sh.ends(2, by_offsets);
}

#[test]
fn writes_of_an_unknown_writer_are_not_guessed() {
    require!(JQ);
    let sh = Shell::new();
    sh.run("create t -p 1; put t a=1 b=1; now >good; put t -X client.id=job a=0");
    sh.tells(3, &format!("{UNDO} --live -y"), "E1763");
    sh.run("ottla topic config t --set ottla.state.window.ms=1h; put t -X client.id=job b=0");
    sh.prints(&format!("{UNDO} {LINES}"), "unknown a 0 null\nundo b 0 1");
    sh.tells(3, &format!("{UNDO} -y"), "E1763");
    sh.prints("dump t", "a=0 b=0");
    sh.tells(7, &format!("{UNDO} --partial -y"), "1 key unknown");
    sh.prints("dump t", "a=0 b=1");
}

#[test]
fn rules_give_fields_a_meaning_and_a_wrong_rule_writes_nothing() {
    require!(JQ);
    let sh = Shell::new();
    sh.run(&format!(
        r#"create t -p 1 {WINDOW}
        write() {{ put t -X client.id=$1 k="{{\"sum\":$2,\"v\":$3,\"at\":\"$3:00\"}}"; }}
        write shop 100 1; now >good; write job 70 2; write shop 75 3; write shop 76.5 4"#
    ));
    sh.tells(0, UNDO, "every write changes .at, .sum, .v;");
    let view = sh.run("ottla state view t");
    for (rules, cause) in [
        ("--sum at", "is not a number"),
        ("--version-field version", "no chosen key has this field"),
        ("--sum v --version-field v", "name each field once"),
        ("--ignore-field at --field at", "cannot be undone"),
    ] {
        sh.tells(2, &format!("{UNDO} {rules} --live -y"), cause);
    }
    sh.prints("ottla state view t", &view);
    let undo = format!("{UNDO} --sum sum --version-field v --ignore-field at --live -y");
    sh.tells(0, &undo, "1 key corrected, 0 conflicts");
    sh.prints("dump t", r#"k={"sum":106.5,"v":5,"at":"4:00"}"#);
    sh.tells(0, &undo, "nothing to undo");
}

#[test]
fn a_sum_is_never_corrected_twice() {
    require!(JQ);
    let sh = Shell::new();
    let undo = "ottla state undo t --by-client job --sum value --live -y";
    sh.run(&format!(
        "create t -p 1 {WINDOW}; put t k=100; seq -f k=%.0f 101 1600 | put t -X client.id=job
        put t k=1605; {undo} --from 0:1"
    ));
    // The correction names only the last 1,000 writes.
    sh.tells(0, &format!("{undo} --from 0:1"), "nothing to undo");
    sh.tells(7, &format!("{undo} --from 0:9"), "an earlier undo may have");
    sh.prints("dump t", "k=105");
    // The replay of other fields follows only the last 32 corrections.
    sh.run(&format!(
        "for n in $(seq 0 2 68); do put t -X client.id=job k=0; {undo} --from 0:$((1503 + n)); done"
    ));
    sh.tells(0, &format!("{undo} --from 0:1503"), "nothing to undo");
    sh.prints("dump t", "k=105");
}

#[test]
fn a_sum_is_right_after_undos_with_other_rules_and_periods() {
    require!(JQ);
    let sh = Shell::new();
    let verbs = r#"write() { put $t -X client.id=$1 k="{\"a\":$2,\"n\":$3}"; }
        undo() { ottla state undo $t --live -y --by-client "$@" >&2 || [ $? = 7 ]; }"#;
    for (topic, steps, expected) in [
        (
            "twice",
            "write job 5 70; write shop 5 75; undo job --from 0:1 --sum n
            write other 0 105; undo other --from 0:1",
            r#"k={"a":5,"n":105}"#,
        ),
        (
            "never",
            "write job 0 70; write other 0 60; undo job --from 0:1; undo other --from 0:2 --sum n",
            r#"k={"a":5,"n":100}"#,
        ),
        (
            "thrice",
            "write job 5 70; undo job --from 0:1 --sum n
            for n in 2 3; do ottla state undo $t --from 0:$n --to latest --sum n -y >&2; done",
            r#"k={"a":5,"n":100}"#,
        ),
        (
            "version",
            "write job 6 70; undo job --from 0:1 --sum n; write shop 6 105",
            r#"k={"a":5,"n":105}"#,
        ),
    ] {
        let script = format!(
            "t={topic}; {verbs}; create $t -p 1 {WINDOW}; write shop 5 100; {steps}
            undo job --from 0:1 --sum n --conflicts earlier; dump $t"
        );
        sh.prints(&script, expected);
    }
}

#[test]
fn a_sum_that_may_build_on_an_aborted_correction_is_unknown() {
    require!(JQ);
    let sh = Shell::new();
    let undo = "ottla state undo t,u --from $(<good) --by-client job --sum value";
    sh.ends(
        4,
        &format!(
            r#"create t {WINDOW}; create u {WINDOW}; put t a=100 b=100; now >good
            put t -X client.id=job a=70 b=70; put u -X client.id=job k=1
            open_transaction u; echo k=2 >&7; await '{undo} 2>&1 | grep "an open"'; {undo} -y"#
        ),
    );
    let undo = undo.replace("t,u", "t");
    sh.tells(3, &format!("put t a=105; {undo} -y"), "a sum in doubt");
    sh.tells(7, &format!("{undo} --live -y"), "its aborted record");
    sh.prints("dump t", "a=105 b=100");
}

#[test]
fn the_keys_in_an_open_transaction_of_the_job_are_listed() {
    require!(JQ);
    let sh = after_a_faulty_job();
    let [lines, _] = sh.ends(
        7,
        &format!(
            r#"open_transaction t -X client.id=job; printf 'c=1\nd=1\n' >&7
            await '{UNDO} | grep -w d'; {UNDO} --live -y {LINES} | sort"#
        ),
    );
    let left = "in-transaction c.limit 0 5\nin-transaction d null null";
    assert_eq!(lines, format!("{left}\nundo a.limit 0 5\nundo b.limit 0 5"));
}

#[test]
fn http_has_the_same_undo() {
    require!(CURL, JQ);
    let sh = after_a_faulty_job();
    let post = |fields: &str, filter: &str| {
        let body = format!(r#"{{"from":"0:0,1:0","client_ids":["job"],"live":true,{fields}}}"#);
        format!("curl -s $HTTP/state/t/undo --json '{body}' | jq -c '{filter}'")
    };
    sh.prints(&post(r#""sums":["none"]"#, ".status"), "400");
    sh.prints(&post(r#""keys":[]"#, ".status"), "400");
    let filter = "[.keys, .unknown, .remaining, .changes[].key]";
    sh.prints(&post(r#""keys":["a","c"]"#, filter), r#"[2,0,0,"a","c"]"#);
    sh.prints(&post(r#""sums":["limit"]"#, filter), r#"[1,0,0,"b"]"#);
    sh.prints("ottla state dump t --where limit=5 -o ndjson | wc -l", "3");
}
