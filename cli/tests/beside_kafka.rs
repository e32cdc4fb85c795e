//! Tests a restore into Apache Kafka, and an undo whose corrections go there.

use ottla_testkit::broker::Broker;
use ottla_testkit::require;

use crate::shell::Shell;

/// Kafka starts slowly, so the tests share one.
#[test]
fn backups_and_corrections_reach_apache_kafka() {
    require!(JAVA);
    require!(JQ);
    let properties = ["offsets.topic", "transaction.state.log"];
    let properties = properties.map(|it| (format!("{it}.num.partitions"), "1".to_owned()));
    let kafka = Broker::start_apache_kafka(&properties).unwrap();
    let verbs = format!(
        r#"K="-b {} --timeout 60s"
        all() {{ ottla consume "$@" --exit-at-end -f '%o:%k=%v\n' | paste -sd' '; }}
        "#,
        kafka.bootstrap()
    );
    a_restore_brings_committed_records_and_translates_positions(&verbs);
    a_restore_resumes_only_after_its_own_records(&verbs);
    an_undo_skips_what_the_copy_lacks_and_corrects_a_sum_once(&verbs);
}

fn a_restore_brings_committed_records_and_translates_positions(verbs: &str) {
    let sh = Shell::new();
    let [_, talk] = sh.ends(
        0,
        &format!(
            r#"{verbs}create t -p 1 -c ottla.state.window.ms=1h -c cleanup.policy=compact \
                -c message.timestamp.type=LogAppendTime
            put t -H h=1 a=1; put t --transactional-id x b=2
            open_transaction t; echo aborted=0 >&7; ends_at t 0:4
            put t --transactional-id open c=3; put t a=
            ottla group seek g --topic t --to 3
            open_transaction t; echo open=0 >&7; ends_at t 0:9
            ottla backup create vault; ottla $K backup restore vault --topics t"#
        ),
    );
    for part in ["new offsets", "ottla.state.window.ms=", "LogAppendTime"] {
        assert!(talk.contains(part), "{talk}");
    }
    let prints = |script: &str, expected: &str| sh.prints(&format!("{verbs}{script}"), expected);
    let fields = "-n 4 -o ndjson | jq -c '[.key, .value, .headers, .timestamp]'";
    prints(
        &format!("ottla consume t $K --exit-at-end {fields}"),
        &sh.run(&format!(
            "ottla consume t --read-committed --exit-at-end {fields}"
        )),
    );
    prints("ottla $K group lag g -o ndjson | jq .committed", "2");
    prints("ottla $K group list -o ndjson | jq -r .group", "g");
    sh.run(&format!(
        "{verbs}await 'ottla $K topic config t | grep -w compact'"
    ));
    let again = format!("{verbs}ottla $K backup restore vault --topics t");
    sh.tells(4, &again, "E2067");
    sh.tells(2, &format!("{again} --attach"), "needs an Ottla cluster");
}

/// A record that is too large interrupts the restore.
fn a_restore_resumes_only_after_its_own_records(verbs: &str) {
    let sh = Shell::new();
    sh.run(
        "create r -p 1; put r a=1 b=2 c=$(head -c 3000 /dev/urandom | base64 -w0) d=4
        ottla topic config r --set max.message.bytes=1000; ottla backup create vault",
    );
    let restore = |name: &str| format!("{verbs}ottla $K backup restore vault --rename r={name}");
    sh.run(&format!("{verbs}create $K resumed -p 1"));
    for name in ["resumed", "foreign"] {
        let [_, talk] = sh.ends(0, &format!("{} || :", restore(name)));
        assert!(talk.contains("--set max.message.bytes=N"), "{talk}");
        sh.run(&format!(
            "{verbs}ottla $K topic config {name} --set max.message.bytes=54321
            await 'ottla $K topic config {name} | grep 54321'"
        ));
    }
    sh.run(&restore("resumed"));
    sh.prints(
        &format!("{verbs}all $K resumed"),
        &sh.run(&format!("{verbs}all r")),
    );
    sh.run(&format!("{verbs}put $K foreign x=9"));
    sh.tells(4, &restore("foreign"), "E2075");
    sh.prints(&format!("{verbs}all $K foreign"), "0:a=1 1:b=2 2:x=9");
}

fn an_undo_skips_what_the_copy_lacks_and_corrects_a_sum_once(verbs: &str) {
    let sh = Shell::new();
    sh.run(&format!(
        "{verbs}create $K u -p 1 -c message.timestamp.type=LogAppendTime
        put $K u a=100 b=100; put $K u -H by=job a=70 b=70; put $K u a=75
        ottla link create l --from $(cut -d' ' -f2 <<<$K) --topics u
        ends_at u 0:5; ottla link pause l; put $K u b=71"
    ));
    let undo = "ottla --timeout 60s state undo u --from 0:2 -H by=job --sum value --yes";
    sh.tells(4, undo, "--at-source");
    let undo = format!("{undo} --at-source");
    let tail = format!("{verbs}all $K u | cut -d' ' -f6-");
    sh.tells(7, &undo, "1 key corrected, 0 conflicts, 1 key left");
    sh.tells(7, &undo, "2 keys left");
    sh.prints(&tail, "5:b=71 6:a=105");
    sh.run("ottla link resume l; ends_at u 0:7");
    sh.tells(0, &undo, "1 key corrected");
    sh.run("ends_at u 0:8");
    sh.tells(0, &undo, "nothing to undo");
    sh.prints(&tail, "5:b=71 6:a=105 7:b=101");
    sh.run(&format!(
        "{verbs}ottla link pause l; put $K u -H by=job c=1"
    ));
    sh.tells(7, &undo, "has not copied 1 offset");
    sh.run(&format!(
        "{verbs}ottla link pause l; ottla $K topic delete u --yes
        await '! ottla $K topic describe u'; create $K u -p 1"
    ));
    sh.tells(4, &undo, "E1765");
}
