//! Tests `ottla state` and the `/state` routes from a shell, together with kcat, curl, jq and
//! sqlite3, against real brokers.

use ottla_testkit::ports::free_ports;
use ottla_testkit::require;
use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use ottla_testkit::dev::Broker;

use crate::OTTLA;
use crate::shell::{ROOT, Shell};

#[test]
fn keys_that_two_clients_place_differently_have_one_value_and_are_put_back_for_every_reader() {
    require!(CURL, JQ, KCAT);
    for index in [false, true] {
        let sh = Shell::new();
        sh.run(&format!("create t -p 3 -c ottla.state.index={index}"));
        sh.run(
            r"printf '%s=old\n' {a..h} | put t; now >good
            printf '%s\n' {a..d}=new {e..g}= x=new | kcat -b $OTTLA_BOOTSTRAP -Pt t -K= -Z",
        );
        let old = "a=old b=old c=old d=old e=old f=old g=old h=old";
        sh.prints("dump t", "a=new b=new c=new d=new h=old x=new");
        sh.prints("dump t --at $(<good)", old);
        sh.tells(0, "dump t", "written later in another partition");
        sh.prints("ottla state get t a --raw", "new");
        sh.tells(0, "ottla state get t a", "earlier record in partition 1");
        sh.prints(
            "curl -sfD head $HTTP/state/t/keys/a | pairs; header also-in",
            "a=new\n1:0",
        );
        sh.tells(3, "ottla state get t e", "has no key \"e\"");
        sh.prints(
            "curl -sf $HTTP/state/t/keys/e/history | pairs",
            "e=old e=null",
        );
        sh.run("curl -sf $HTTP/state/t | ottla state digest t --file -");

        sh.tells(
            0,
            "ottla state revert t --at $(<good)",
            "nothing was written",
        );
        sh.prints(
            "ottla state diff t --from $(<good) --count -o csv | tail -1",
            "1,4,3",
        );
        sh.prints(
            "ottla state revert t --at $(<good) --yes >/dev/null; dump t",
            old,
        );
        for order in ["0 1 2", "2 1 0"] {
            let read = format!("for p in {order}; do ottla consume t -e -p $p -o json; done");
            let map = "jq -sc 'group_by(.key)[][-1] | select(.value)' | pairs";
            sh.prints(&format!("{read} | {map}"), old);
        }
        sh.tells(
            0,
            "ottla state revert t --at $(<good) --yes",
            "nothing to revert",
        );
        if index {
            sh.run("await \"ottla state verify t | grep 'index *equal'\"");
        }
    }
}

#[test]
fn a_revert_is_all_or_nothing_and_names_what_others_wrote_meanwhile() {
    require!(JQ);
    let sh = Shell::new();
    sh.run("create t -p 1; put t a=1; printf 'big=%02000000d' 0 | put t -z gzip; put t a=2 big=");
    sh.tells(1, "ottla state revert t --at 0:2 -y", "key \"big\"");
    sh.prints("dump t", "a=2");
    // The revert blocks until its output is read.
    let [_, talk] = sh.ends(
        7,
        "open_transaction t; echo c=3 >&7; await 'ottla consume t -e | grep ^3'
        ottla state revert t --at 0:2 -yz gzip -o json | { read -n1; put t a=3 b=3; wc; }",
    );
    for (fate, key) in [("replaced", "a"), ("not undone", "b"), ("not undone", "c")] {
        assert!(
            talk.contains(&format!("{fate} by the revert: {key}\n")),
            "{talk}"
        );
    }
    assert!(talk.contains("wrote to 3 keys"), "{talk}");
    sh.prints("ottla state get t big --raw | wc -c", "2000000");
    sh.tells(0, "ottla state get t big", "0… (2000000 bytes)");
    sh.tells(1, "ottla state copy t --into u", "was deleted");
    sh.tells(3, "ottla state dump u", "does not exist");
}

#[test]
fn a_copy_keeps_its_records_and_follows_a_transaction_that_was_open_at_the_cut_once() {
    require!(JQ);
    let sh = Shell::new();
    sh.run(
        r"create t -p 2 -c cleanup.policy=compact
        echo '1 1000 h=1,n old=1' | ottla produce t -f '%p %d %h %k=%v'
        open_transaction t -p 0; printf '%s\n' a=open b=open >&7; ends_at t 0:2,1:1
        put t -p 0 b=plain c=1 c=2
        timeout 90 ottla state copy t --into u --follow 7>&- & copy=$!
        ends_at u 0:2,1:1
        echo d=open >&7; exec 7>&-; ends_at u 0:4,1:1
        ottla topic alter t -p 3; put t -p 2 e=1; ends_at u 0:4,1:1,2:1
        kill $copy; wait $copy",
    );
    sh.prints(
        "ottla consume u -e -p 0 -o json | pairs",
        "b=plain c=2 a=open d=open",
    );
    sh.prints("digest u", &sh.run("digest t"));
    sh.prints(
        "ottla state get u old -o json",
        &sh.run("ottla state get t old -o json"),
    );
    sh.run(
        "ottla topic config u | grep 'retention.ms *-1'; ottla topic config u | grep ' compact'",
    );
    sh.tells(
        4,
        "ottla state copy t --into u",
        "choose a name that does not exist yet",
    );
    sh.prints("digest u", &sh.run("digest t"));
}

#[test]
fn any_bytes_come_through_every_form() {
    require!(CURL, JQ, PYTHON3, SQLITE);
    let sh = Shell::new();
    sh.run(
        r#"create t -p 1; curl -sf $HTTP/produce/t -d '
        {"key": "a/b c+ü", "value": "=1+1", "headers": {"h": null, "i": ""}}
        {"key": {"base64": "//4="}, "value": {"base64": "gA=="}}
        {"key": "", "value": "\u001b[2J,\""} {"key": "-5", "value": ""} {"value": "no key"}'"#,
    );
    for (key, offset) in [
        ("a%2Fb%20c+%C3%BC", "0"),
        ("%FF%FE", "1"),
        ("__4?base64", "1"),
    ] {
        sh.prints(
            &format!("curl -sf $HTTP/state/t/keys/{key} | jq .offset"),
            offset,
        );
    }
    sh.tells(0, "curl -s $HTTP/state/t/keys/a/b", "%2F");
    sh.prints("ottla state get t //4= --base64 --raw | base64", "gA==");
    sh.tells(0, "ottla state dump t", r"\u{1b}[2J");
    sh.tells(0, "ottla state dump t", "1 record without a key");
    sh.run("cmp <(curl -sfD head $HTTP/state/t) <(ottla state dump t -o ndjson)");
    sh.prints("header keyless", "1");
    sh.prints(
        "ottla state dump t -o csv | cut -d, -f4-5",
        "key,value\na/b c+ü,'=1+1\nbase64://4=,base64:gA==\n\"\",\"\x1b[2J\n-5,\"\"",
    );
    sh.run("ottla state dump t --to sqlite:t.db");
    sh.tells(
        4,
        "ottla state history t -5 --to sqlite:t.db",
        "with that name already exists",
    );
    let sql = "SELECT quote(key), quote(value) FROM state WHERE offset IN (1, 3)";
    sh.prints(&format!("sqlite3 t.db '{sql}'"), "X'FFFE'|X'80'\n'-5'|''");
    sh.prints(
        r#"sed -n '/^# digest.py/,/^print/p' "$ROOT/docs/reference/state.md" >digest.py
        curl -sf $HTTP/state/t | python3 digest.py"#,
        &sh.run("curl -sf $HTTP/state/t/digest | jq -r .partitions[0].digest"),
    );
}

#[test]
fn json_differs_by_field_with_all_its_digits() {
    let sh = Shell::new();
    sh.run(
        r#"create t -p 1
        put t 'j={"n":12345678901234567890123,"l":[1,{"a b":1}],"x":null,"s":{"a":1,"b":2}}' h=1 s=1
        put t 'j={"n":12345678901234567890124,"l":[1,{"a b":2}],"s":{"b": 2, "a": 1}}' s=1
        put t h=1 -H by=me"#,
    );
    let expected = r#"change,key,field,before,after
changed,j,".l[1].""a b""",1,2
changed,j,.n,12345678901234567890123,12345678901234567890124
changed,j,.x,null,
changed,h,headers,"",by=me"#;
    sh.prints("ottla state diff t --from 0:3 -o csv", expected);
    sh.tells(
        0,
        "ottla state diff t --from 0:3 -o json",
        r#"{"field":".x","before":null}]}"#,
    );
}

#[test]
fn a_file_has_one_digest_however_it_was_saved_and_what_is_wrong_with_it_is_named() {
    require!(JQ);
    let sh = Shell::new();
    sh.run(
        r#"create t -p 2; put t ü=1 '7={"a": 1}' -H by=me
        printf '%s\n' '{"key": 7, "value": {"a": 1}}' '' '{"value": "1", "key": "ü"}' >app"#,
    );
    let digest = sh.run("digest t --without-headers");
    for saved in [
        "cat",
        r"sed '1s/^/\xef\xbb\xbf/; s/$/\r/'",
        "iconv -f utf-8 -t utf-16",
        "tac",
    ] {
        sh.prints(
            &format!("{saved} <app >saved; digest --file saved"),
            &digest,
        );
    }
    for (code, change, told) in [
        (
            0,
            r#"sed '$a{"key": "x", "value": null}'"#,
            "equal in keys and values",
        ),
        (
            8,
            r#"sed '$a{"key": "x", "value": ""}'"#,
            "line 4 of the file is not in the topic's state",
        ),
        (8, "sed 1d", "key \"7\" is missing"),
        (8, "sed 3s/1/2/", "key \"ü\" has another value on line 3"),
        (2, "sed 3p", "key \"ü\" is on line 3 already"),
        (2, "sed s/value/worth/", "missing field `value`"),
        (2, "head -c -5", "line 3 of"),
        (2, "iconv -f utf-8 -t latin1", "neither UTF-8"),
    ] {
        sh.tells(
            code,
            &format!("{change} <app | ottla state digest t --file -"),
            told,
        );
    }
}

#[test]
fn a_cut_that_cannot_be_had_is_refused_with_one_that_can() {
    require!(CURL, JQ);
    let sh = Shell::new();
    sh.run("create t -p 1 -c cleanup.policy=compact -c segment.ms=1; put t a=1; now >first");
    sh.prints(
        "put t b=1; curl -sf $HTTP/state/t?at=$(<first) | pairs",
        "a=1",
    );
    for (cut, code, status, told) in [
        ("soon", 2, "400", "is not a valid cut"),
        ("2999-01-01", 2, "400", "in the future"),
        ("0:3", 2, "400", "beyond the end"),
        ("0:1,1:0", 2, "400", "names 2 partitions"),
        ("1h", 3, "410", "the oldest cut is"),
    ] {
        sh.tells(code, &format!("ottla state dump t --at {cut}"), told);
        sh.prints(
            &format!("curl -so body -w %{{http_code}} $HTTP/state/t?at={cut}"),
            status,
        );
        sh.tells(0, "cat body", told);
    }
    for query in ["at=latest&offsets=0:1", "offset=0:1", "after=a", "limit=0"] {
        sh.prints(
            &format!("curl -s $HTTP/state/t?'{query}' | jq .status"),
            "400",
        );
    }
    sh.run(
        "put t a=2; sleep 0.01; put t c=1; ottla topic compact t --http $HTTP
        await 'curl -s $HTTP/state/t?at=$(<first) | tee gone | jq -e .status==410'",
    );
    for form in ["at", "offsets"] {
        let oldest = format!("$HTTP/state/t/keys/a?{form}=$(jq -r .oldest.{form} gone)");
        sh.prints(&format!("curl -sf {oldest} | pairs"), "a=2");
    }
}

#[test]
fn pages_belong_to_one_cut_and_a_stream_that_fails_does_not_look_whole() {
    require!(CURL, JQ);
    let sh = Shell::new();
    sh.run(
        r#"create t -p 3; put t k{1..20}=0 other=0; curl -sf $HTTP/state/t?prefix=k >whole
        for page in 1 2 3 4; do
            curl -sfD head "$HTTP/state/t?prefix=k&limit=5&at=latest&after=$after" >>paged
            after=$(header next); put t k{1..30}=$page
        done
        test -z "$after"; cmp whole paged"#,
    );
    sh.prints(
        "curl -sfZ --parallel-immediate $HTTP/state/t?limit=[101-150] | wc -l",
        "1550",
    );
    // The state is far larger than the socket buffers, so the topic is deleted before the end is
    // read.
    sh.run("create big -p 1; printf '%s=%0500000d\n' {1..200} | put big -z lz4");
    let broken = "curl -s $HTTP/state/big | { read -n1; ottla topic delete big --yes; tail -1; }";
    sh.tells(
        18,
        broken,
        r#"{"error":{"detail":"topic \"big\" does not exist""#,
    );
}

#[test]
fn the_data_of_the_first_release_has_states_by_the_timestamps_of_its_records() {
    require!(CURL, JQ, XZ);
    let folder = tempfile::tempdir().unwrap();
    let archive = format!("{ROOT}/compat-tests/tests/data/released/c884998/killed.tar.xz");
    let mut unpack = Command::new("tar");
    assert!(
        unpack
            .args(["-xJf", &archive, "-C"])
            .arg(folder.path())
            .status()
            .unwrap()
            .success()
    );
    let sh = Shell::on(folder, &[]);
    let last = "map(select(.key)) | group_by(.key)[][-1] | select(.value)";
    for topic in ["plain", "compacted", "zstd", "trimmed"] {
        let replay = format!("ottla consume {topic} -e -o json | jq -sc '{last}'");
        sh.run(&format!("{replay} | ottla state digest {topic} --file -"));
    }
    let time = sh.run("ottla consume zstd --offset 150 -n 1 -f %d");
    let until = format!("jq -sc 'map(select(.timestamp <= {time})) | {last}'");
    let compare = format!("ottla state digest zstd --at {time} --file -");
    sh.tells(
        0,
        &format!("ottla consume zstd -e -o json | {until} | {compare}"),
        "timestamps",
    );
    sh.tells(
        0,
        &format!("curl -sI $HTTP/state/zstd?at={time}"),
        "ottla-cut-by: timestamps",
    );
    sh.tells(
        3,
        "ottla state dump compacted --at 0:1,1:1",
        "the oldest cut is",
    );
}

/// Retention must keep the records of a topic's state window. Without a window, the remaining state
/// is partial.
#[test]
fn retention_keeps_a_window_for_states_and_without_one_the_rest_is_partial() {
    require!(CURL, JQ);
    let settings = ["log.retention.check.interval.ms=100"];
    let shell = Shell::on(tempfile::tempdir().unwrap(), &settings);
    let script = r#"create kept -p 1 -c segment.ms=1 -c ottla.state.window.ms=1h
        create plain -p 1 -c segment.ms=1
        for t in kept plain; do put $t old=$(printf %04000d 0); sleep 0.01; put $t a=1; done
        now >then; for t in kept plain; do put $t a=2; done
        curl -sD head $HTTP/state/kept >/dev/null; header at >latest
        for t in kept plain; do ottla topic config $t --set retention.bytes=100 >/dev/null; done
        for t in kept plain; do await "ottla consume $t -e | head -1 | grep -x 1"; done"#;
    shell.run(script);
    let keys = |options| format!("ottla state dump -o ndjson {options} | jq -r .key | paste -sd,");
    shell.prints(&keys("kept --at $(<then)"), "old,a");
    shell.prints(&keys("kept"), "a");
    shell.prints(&keys("kept --at $(<latest)"), "old,a");
    shell.tells(3, "ottla state dump plain --at $(<then)", "--partial");
    shell.tells(
        0,
        "dump plain --at $(<then) --partial",
        "a=1\nthis state is partial",
    );
    shell.tells(
        2,
        "ottla state revert plain --at $(<then) --partial",
        "exact state",
    );
    let http = r#"curl -sD head "$HTTP/state/plain?partial&at=$(<then)" | pairs; header partial"#;
    shell.prints(http, "a=1\n0:3");
    shell.tells(
        0,
        "ottla topic trim kept --before -1h --dry-run",
        "-1h is 20",
    );
    shell.tells(0, "ottla group seek g -t kept --to -1h", "-1h is 20");
    shell.run("ottla topic trim kept --before 2 --yes");
    shell.tells(3, "ottla state dump kept --at $(<then)", "the oldest cut");
}

#[test]
fn after_partitions_were_added_old_cuts_hold_and_a_deleted_key_stays_deleted() {
    require!(JQ);
    let shell = Shell::new();
    let script = r#"create t -p 1 -c cleanup.policy=compact -c delete.retention.ms=100 \
            -c segment.ms=1 -c min.cleanable.dirty.ratio=0
        put t closed=900; ottla topic alter t -p 2 >/dev/null; dump t --at 0:1
        put t -p 1 closed= brief=1; put t -p 1 brief=
        keys() { ottla consume t -p 1 -e -f '%k\n'; }
        await 'put t -p 1 other=1; ! keys | grep brief'
        dump t; keys | grep closed"#;
    shell.prints(script, "closed=900\nother=1\nclosed");
}

#[test]
fn retention_waits_with_a_tombstone_until_the_older_value_has_expired() {
    require!(JQ);
    let settings = ["log.retention.check.interval.ms=100"];
    let shell = Shell::on(tempfile::tempdir().unwrap(), &settings);
    let script = r#"create t -p 2 -c cleanup.policy=compact,delete
        keys() { ottla consume t -p $1 -e -f '%k\n'; }
        ottla produce t -p 0 -f '%d %k=%v' "$(date -d '10 min' +%s000) young=1"
        put t -p 0 closed=900; put t -p 1 early=1; put t -p 1 closed=
        sleep 0.01; ottla topic config t --set retention.ms=1 >/dev/null
        await 'keys 1 >left && ! grep early left'
        dump t; keys 1"#;
    shell.prints(script, "young=1\nclosed");
    shell.run("ottla topic trim t:0 --before end --yes");
    shell.run("await '[ -z \"$(ottla consume t -e -f %k)\" ]'");
}

#[test]
fn compaction_does_not_keep_a_value_from_retention_until_its_tombstone_has_gone() {
    require!(JQ);
    let settings = [
        "log.retention.check.interval.ms=100",
        "log.cleaner.backoff.ms=100",
    ];
    let shell = Shell::on(tempfile::tempdir().unwrap(), &settings);
    let script = r#"create t -p 2 -c cleanup.policy=compact,delete -c retention.ms=5000 \
            -c segment.ms=1000 -c min.cleanable.dirty.ratio=0
        put t -p 0 closed=900; put t -p 1 closed=
        await 'put t -p 0 busy=1; [ -z "$(ottla consume t -e -f %k | sed s/busy//g)" ]'
        ottla topic config t --set retention.ms=-1 >/dev/null; put t -p 0 busy=1
        dump t"#;
    shell.prints(script, "busy=1");
}

#[test]
fn the_latest_state_of_a_copy_has_whole_transactions_or_is_refused() {
    require!(JQ);
    let (source, copy) = (Shell::new(), Shell::new());
    let from = &source.broker.address;
    source.run("create t -p 2; ottla produce t -f %p:%k=%v --transactional-id a 0:a=1 1:b=1");
    let script = format!(
        r#"ottla link create east --from {from} --topics t >/dev/null; ends_at t 0:2,1:2
        await 'dump t'; open_transaction t -p 0 -b {from}; echo a=2 >&7; ends_at t 0:3,1:2
        await 'dump t >seen'; cat seen; ottla link pause east >/dev/null"#
    );
    copy.prints(&script, "a=1 b=1");
    let Shell { broker, folder } = copy;
    drop(broker);
    let copy = Shell::on(folder, &[]);
    copy.tells(1, "dump t", "may have parts of transactions");
    copy.prints("dump t --at 0:2,1:2", "a=1 b=1");
}

#[test]
fn a_copy_has_no_half_of_a_transaction_whose_other_half_is_in_a_new_partition() {
    require!(JQ);
    let (source, copy) = (Shell::new(), Shell::new());
    let from = &source.broker.address;
    let script = format!(
        r#"pay() {{ ottla produce t -b {from} -f %p:%k=%v --transactional-id a "$@"; }}
        create t -p 1 -b {from}; pay 0:a=100
        ottla link create east --from {from} --topics t >/dev/null; await 'dump t | grep a=100'
        for p in 1 2 3; do
            ottla topic alter t -p $((p + 1)) -b {from} >/dev/null; pay 0:a=$((100 - p)) $p:b$p=1
            await "ottla state dump t -o ndjson | jq -s 'map(.value | tonumber)' >values &&
                jq add values >>sums && [ \$(jq length values) = $((p + 1)) ]"
        done
        sort -u sums"#
    );
    copy.prints(&script, "100");
}

#[test]
fn a_row_of_a_history_names_the_time_of_its_value_also_for_the_empty_key() {
    require!(CURL, JQ);
    let shell = Shell::new();
    let script = r#"create t -p 1
        for value in 900 850 0; do ottla produce t -k '' $value --transactional-id one; done
        ends_at t 0:6
        for since in $(curl -s $HTTP/state/t/keys//history | jq .since); do
            curl -s "$HTTP/state/t/keys/?at=$since" | jq -r .value
        done | paste -sd' '
        since=$(ottla state history t '' | awk '$5 == 850 { print $6 }')
        ottla state get t '' --raw --at $since"#;
    shell.prints(script, "900 850 0\n850");
    shell.tells(0, "ottla state revert t --at 0:2", "is not compacted");
}

#[test]
fn keys_are_found_in_every_version_of_their_schema_and_an_archive_has_its_own_schemas() {
    let (shell, other) = (Shell::new(), Shell::new());
    let schema = r#"export OTTLA_HTTP=$HTTP
        schema() {
            echo '{"type": "record", "name": "R", "doc": "'$2'", "fields": [
                {"name": "'$3'", "type": "long"}, {"name": "'$4'", "type": "long"}]}' |
                ottla schema create $1 - --type avro >/dev/null
        }
        key='{"debit":5,"credit":900}'
        "#;
    let script = r#"schema t-key one debit credit; ottla produce t --key-schema t-key -k $key old
        schema t-key two debit credit; ottla state get t $key --key-schema t-key --raw; echo
        ottla produce t --key-schema t-key -k $key new
        ottla state history t $key --key-schema t-key -o csv | grep -co 'old\|new'
        echo '{"type": "record", "name": "R", "fields": [{"name": "debit", "type": "long"},
            {"name": "credit", "type": "long"}, {"name": "r", "type": "int", "default": 0}]}' |
            ottla schema create t-key - --type avro >/dev/null
        get() { ottla state get t '{"debit":5,"credit":900,"r":'$1} --key-schema t-key --raw; }
        get 0; get 1 || echo " $?"
        ottla backup create vault >/dev/null; ottla backup create bare --topics t >/dev/null"#;
    shell.prints(&format!("{schema}{script}"), "old\n2\nnew 3");
    other.run(&format!("{schema}schema u-key one credit debit"));
    let folder = shell.folder.path().display();
    let get = format!("{schema}ottla state get t $key --key-schema t-key --archive {folder}");
    let decoded = r#""key":{"debit":5,"credit":900},"value":"new""#;
    other.tells(0, &format!("{get}/vault --decode -o ndjson"), decoded);
    let dump = format!("ottla state dump t --decode --archive {folder}/bare");
    other.tells(7, &dump, "belongs to another cluster");
    let restore = format!("ottla backup restore {folder}/vault --topics t");
    other.tells(0, &restore, "seem to name schemas");
}

fn three_brokers() -> (Shell, Vec<Pid>) {
    let port = free_ports(&[0, 1, 2, 100, 101, 102, 200, 201, 202]).unwrap();
    dev(tempfile::tempdir().unwrap(), port, "--brokers 3")
}

fn dev(folder: TempDir, port: u16, flags: &str) -> (Shell, Vec<Pid>) {
    let http = port + 2;
    let mut process = Command::new(OTTLA)
        .args(format!("dev --data data --port {port} --http-port {http}").split(' '))
        .args(flags.split_whitespace())
        .envs([ottla_testkit::dev::IGNORE_LOW_DISK])
        .current_dir(folder.path())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut banner = BufReader::new(process.stderr.take().unwrap())
        .lines()
        .map_while(Result::ok);
    let pid = |line: String| Pid::from_raw(line.split_once("  process ")?.1.parse().ok()?);
    let pids = banner.by_ref().filter_map(pid).take(3).collect();
    std::thread::spawn(move || banner.for_each(drop));
    let address = format!("localhost:{port},localhost:{}", port + 100);
    let broker = Broker {
        process,
        address,
        http: format!("127.0.0.1:{http}"),
    };
    (Shell { broker, folder }, pids)
}

#[test]
fn a_compaction_by_command_reaches_every_replica_or_names_the_broker_that_it_missed() {
    let (shell, pids) = three_brokers();
    // With this dirty ratio, only the one request leads to compaction.
    shell.run(
        "create t -p 1 -r 3 -c cleanup.policy=compact -c min.cleanable.dirty.ratio=1
        put t a=secret; await '[ $(grep -rl --include=*.log secret data* | wc -l) = 3 ]'
        put t a=; ottla topic compact t
        await '! grep -r --include=*.log secret data*'
        put t b=secret b=; ottla topic compact t --wait | grep COMPACTED
        [ -z \"$(grep -rl --include=*.log secret data*)\" ]",
    );
    // The lag keeps the new records from being compacted, and so keeps the command waiting.
    shell.run(&format!(
        "ottla topic config t --set min.compaction.lag.ms=1h; put t c=1
        ottla topic compact t --wait --timeout 10s 2>said & waiting=$!
        await 'grep \"is not finished\" said'; kill -STOP {}
        wait $waiting || code=$?; [ $code = 6 ]; grep 'may be incomplete' said",
        pids[2].as_raw_nonzero()
    ));
    shell.run("await '! ottla cluster health --timeout 2s'");
    shell.tells(7, "ottla topic compact t", "on broker 3 are not compacted");
    kill_process(pids[2], Signal::CONT).unwrap();
}

#[test]
fn dev_on_the_folder_of_three_brokers_starts_them() {
    let (shell, _) = three_brokers();
    shell.run("put t a=1");
    let Shell { mut broker, folder } = shell;
    kill_process(Pid::from_child(&broker.process), Signal::TERM).unwrap();
    broker.process.wait().unwrap();
    let port = broker.address.split([':', ',']).nth(1).unwrap();
    let (shell, pids) = dev(folder, port.parse().unwrap(), "");
    assert_eq!(pids.len(), 3);
    shell.run("await 'ottla consume t -e | grep -x 1'");
}

#[test]
fn times_and_snapshots_outlive_a_leader_and_a_damaged_snapshot_is_found_and_passed_over() {
    require!(CURL, JQ, KCAT);
    let (mut sh, pids) = three_brokers();
    sh.run(
        r"create t -p 3 -r 3; put t k{1..60}=first; ottla state snapshot t
        printf '%s\n' k{1..20}=second | kcat -b $OTTLA_BOOTSTRAP -Pt t -K=; now >good
        put t k{10..40}=third --transactional-id one; await 'dump t | grep third'",
    );
    let then = "ottla state dump t --at $(<good) -o ndjson";
    sh.prints(
        &format!("{then} | tee before | grep -c second; grep -c first before"),
        "20\n40",
    );
    sh.prints("ottla state verify t | grep -c ' equal '", "18");

    let leader = sh.run("curl -sf $HTTP/admin/topics/t | jq '[.partitions[].leader] | max'");
    kill_process(pids[leader.parse::<usize>().unwrap() - 1], Signal::KILL).unwrap();
    sh.run(&format!(
        "{then} | cmp before; curl -sf $HTTP/state/t?at=$(<good) | cmp before"
    ));
    sh.run("ottla state revert t --at $(<good) --yes; ottla state digest t --file before");
    sh.run("await 'ottla state verify t'");
    sh.prints(
        "ottla state verify t --at $(<good) | grep -c 'snapshot *equal'",
        "9",
    );

    sh.run("LC_ALL=C sed -i s/first/fir5t/g $(find data*/t-0/state-snapshots -name '*.log')");
    sh.tells(8, "ottla state verify t", "snapshot  damaged");
    sh.run(&format!("{then} | cmp before"));
    sh.run("ottla state snapshot t --delete; ottla state verify t");
    sh.prints("ottla state snapshot t --list -o json", "[]");
    // Stop the brokers, or they would outlive the test and write to its directory again.
    kill_process(Pid::from_child(&sh.broker.process), Signal::TERM).unwrap();
    sh.broker.process.wait().unwrap();
}
