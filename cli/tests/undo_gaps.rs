//! Tests undo, blame and `get --at` on topics without a window, which have lost other records.

use ottla_testkit::require;

use crate::shell::Shell;
use crate::undo::LINES;

const UNDO: &str = "ottla state undo t --from $(<good) -H source=job";
const COMPACT: &str = "-c cleanup.policy=compact -c segment.ms=50 -c min.cleanable.dirty.ratio=0";

#[test]
fn keys_that_compaction_has_not_reached_are_served_and_the_others_are_named() {
    require!(CURL, JQ);
    let sh = Shell::new();
    sh.run(&format!(
        "create t -p 2 {COMPACT} -c segment.ms=1h; put t -p 0 kept=1; put t -p 1 lost=1; now >good
        put t -H source=job -p 0 kept=0; put t -H source=job -p 1 lost=0
        ottla topic config t --set segment.ms=50
        await 'put t -p 1 other=1; ! ottla consume t -e -f %k=%v | grep lost=1'
        ottla topic config t --set segment.ms=1h"
    ));
    sh.tells(3, "ottla state dump t --at $(<good)", "E1701");
    sh.prints("ottla state get t kept --at $(<good) --raw", "1");
    let blame = "ottla state blame t kept --at $(<good) -o ndjson | jq -c '[.value, .exact]'";
    sh.prints(blame, r#"["1",true]"#);
    let http = "curl -sG --data-urlencode at=$(<good) $HTTP/state/t/keys";
    sh.prints(&format!("{http}/kept | jq -r .value"), "1");
    sh.prints(&format!("{http}/lost | jq .status"), "410");
    for command in [
        "get t lost",
        "blame t lost",
        "get t absent",
        "get t kept --fold count",
    ] {
        sh.tells(3, &format!("ottla state {command} --at $(<good)"), "E1701");
    }
    let plan = sh.run(&format!("{UNDO} {LINES}"));
    assert!(
        plan.starts_with("undo kept 0 1\nunknown lost 0 null"),
        "{plan}"
    );
    sh.tells(3, &format!("{UNDO} -y"), "--live or --partial");
    sh.prints("dump t", "kept=0 lost=0 other=1");
    sh.tells(7, &format!("{UNDO} --partial -y"), "1 key corrected");
    sh.prints("dump t", "kept=1 lost=0 other=1");
}

#[test]
fn a_key_whose_earlier_value_may_have_expired_is_not_deleted() {
    require!(JQ);
    let sh = Shell::new();
    sh.run(
        "create t -p 1; put t lost=1 kept=1; now >good; put t -H source=job lost=0 kept=0
        ottla topic trim t --before 1 --yes",
    );
    sh.prints("ottla state get t kept --at $(<good) --raw", "1");
    sh.tells(3, "ottla state get t lost --at $(<good)", "E1701");
    let [lines, _] = sh.ends(7, &format!("{UNDO} --live -y {LINES}"));
    assert_eq!(lines, "undo kept 0 1\nunknown lost 0 null");
    sh.prints("dump t", "kept=1 lost=0");
}

#[test]
fn the_archive_has_what_compaction_has_removed() {
    require!(JQ);
    let folder = tempfile::tempdir().unwrap();
    let url = format!("ottla.archive.url={}/archive", folder.path().display());
    let interval = "ottla.archive.interval.ms=1000";
    let sh = Shell::on(folder, &["log.cleaner.backoff.ms=100", &url, interval]);
    sh.run(&format!(
        r#"create t -p 1 {COMPACT} -c segment.ms=1h
        put t {{a,b}}='{{"limit":5,"spent":0}}'; now >good
        put t -H source=job {{a,b}}='{{"limit":0,"spent":0}}'; put t a='{{"limit":0,"spent":1}}'
        await 'ottla state get t a --archive archive --raw | grep :1'
        ottla topic config t --set segment.ms=50
        await 'put t other=1; ! ottla consume t -e -f %v | grep :5'"#
    ));
    let [lines, _] = sh.ends(0, &format!("{UNDO} --to $(date -Ins) --prefix a {LINES}"));
    assert_eq!(lines, "undo a.limit 0 5");
    sh.run(&format!("{UNDO} --live -y || [ $? = 7 ]"));
    let state = r#"a={"limit":5,"spent":1} b={"limit":5,"spent":0} other=1"#;
    sh.prints("dump t", state);
}
