//! Tests `ottla state revert` with several topics and groups, from a shell.

use ottla_testkit::require;

use crate::shell::Shell;

const OFFSETS: &str = "ottla group describe app --at latest -o ndjson |
    jq -r '\"\\(.topic):\\(.partition)=\\(.committed)\"' | paste -sd' '";

/// Returns a shell whose group `app` had read two of three inputs at the time in the file `good`.
fn with_application() -> Shell {
    let sh = Shell::new();
    sh.run(
        "for topic in in store out; do create $topic -p 1; done
        put in a=1 b=1 c=1; put store a=1 b=1; put out a=1
        ottla group seek app -t in --to 2; now >good
        put store a=bad c=bad; put out b=bad; ottla group seek app --to 3",
    );
    sh
}

#[test]
fn states_and_offsets_go_back_together_after_a_plan() {
    require!(JQ);
    let sh = with_application();
    let revert = "ottla state revert store out -g app --at $(<good)";
    sh.tells(0, revert, "exact only for an exactly-once application");
    sh.prints(
        &format!("{revert} -o csv | tail -n +2"),
        "out,1,-,-,-,-,-\nstore,2,-,-,-,-,-\nin,-,app,0,3,2,-",
    );
    sh.prints(OFFSETS, "in:0=3");
    sh.tells(0, &format!("{revert} -y"), "2 topics and 1 group put back");
    sh.prints("dump store; dump out", "a=1 b=1\na=1");
    sh.prints(OFFSETS, "in:0=2");
    // No time shows a part of the revert.
    sh.prints(
        "t=$(ottla state history out b -o ndjson | jq -s 'last.since')
        for at in @$((t - 1)) @$t; do
            dump store --at $at; ottla group describe app --at $at -o ndjson | jq .committed
        done",
        "a=bad b=1 c=bad\n3\na=1 b=1\n2",
    );
}

#[test]
fn a_group_skips_the_later_records_of_its_own_topic_and_gets_the_unread_ones_again() {
    require!(JQ);
    let sh = Shell::new();
    sh.run(
        "create store -p 1; create app-x-repartition -p 1
        put app-x-repartition read=1 unread=1
        ottla group seek app -t app-x-repartition --to 1
        open_transaction app-x-repartition; echo late=1 >&7; ends_at app-x-repartition 0:3
        now >good; exec 7>&-; ends_at app-x-repartition 0:4
        put app-x-repartition bad=1
        ottla state revert store -g app --at $(<good) -y",
    );
    sh.prints(OFFSETS, "app-x-repartition:0=5");
    sh.prints(
        "ottla consume app-x-repartition -g app -e -o ndjson | pairs",
        "unread=1",
    );
}

#[test]
fn a_revert_that_cannot_be_exact_changes_nothing() {
    require!(JQ);
    let sh = with_application();
    let revert = "ottla state revert store out -g app -y --at $(<good)";
    sh.tells(2, "ottla state revert store out --at 0:1", "needs a time");
    sh.tells(3, &format!("{revert} -g other"), "E1209");
    sh.tells(2, &format!("{revert} in"), "is read by one of the groups");
    let with_member = "ottla consume in -g app >/dev/null &
        await 'ottla group describe app | grep -i stable'";
    sh.tells(4, &format!("{with_member}\n{revert}"), "E1210");
    sh.run("await 'ottla group describe app | grep -i empty'");
    let with_open = "open_transaction out; echo x=1 >&7; ends_at out 0:3";
    sh.tells(4, &format!("{with_open}\n{revert}"), "E1729");
    sh.run("ottla produce out --transactional-id open </dev/null");
    sh.run("ottla topic trim in --before 3 --yes");
    sh.tells(3, revert, "the position was 2, and the log now has 3 to 3");
    sh.prints("dump store", "a=bad b=1 c=bad");
    sh.prints(OFFSETS, "in:0=3");
}

#[test]
fn a_partition_without_an_earlier_commit_goes_back_only_if_it_was_empty() {
    require!(JQ);
    let sh = Shell::new();
    sh.run(
        "for topic in store empty full; do create $topic -p 1; done
        put full a=1; ottla group seek other -t full --to 0; now >good
        create new -p 1; put new a=1; put empty a=1
        ottla group seek app -t empty -t new --to end
        ottla state revert store -g app --at $(<good) -y",
    );
    sh.prints(OFFSETS, "empty:0=0 new:0=0");
    sh.tells(
        3,
        "ottla group seek app -t full --to end; ottla state revert store -g app --at $(<good)",
        "had committed no offset there",
    );
}

#[test]
fn a_group_skips_the_later_records_of_its_own_topic_in_which_it_never_committed() {
    require!(JQ);
    let sh = Shell::new();
    sh.run(
        "for topic in in store own app-{x,empty,v2-x}-repartition; do create $topic -p 1; done
        put app-x-repartition unread=1; put app-v2-x-repartition theirs=1
        ottla group seek app -t in --to 0; now >good
        put app-x-repartition bad=1; put own bad=1",
    );
    let revert = "ottla state revert store -g app --at $(<good) -y --intermediate";
    sh.tells(2, &format!("{revert} missing"), "none of the groups reads");
    sh.tells(
        0,
        &format!("{revert} own --intermediate app-x-repartition"),
        "\"app-v2-x-repartition\" is left out",
    );
    sh.prints(OFFSETS, "app-x-repartition:0=2 in:0=0 own:0=1");
    sh.prints(
        "ottla consume app-x-repartition -g app -e -o ndjson | pairs
        ottla consume app-v2-x-repartition -e -o ndjson | pairs",
        "unread=1\ntheirs=1",
    );
}

#[test]
fn a_group_does_not_go_back_to_records_that_compaction_has_removed() {
    require!(JQ);
    let sh = Shell::new();
    sh.run(
        "create store -p 1; create in -p 1 -c segment.ms=1 -c min.cleanable.dirty.ratio=0
        put in first=1 a=1 a=2; ottla group seek app -t in --to 1; now >good
        ottla topic config in --set cleanup.policy=compact
        await 'put in b$RANDOM=1; ! ottla consume in -e -f %o, | grep ^0,1,'
        ottla group seek app --to end; put store a=1; ottla consume store@offsets.0-1 -g app -n 1
        now >later; put in c=1",
    );
    let revert = "ottla state revert store -g app -y --at";
    sh.tells(3, &format!("{revert} $(<good)"), "compaction has");
    sh.tells(0, &format!("{revert} $(<later)"), "1 group put back");
}

#[test]
fn a_revert_names_the_stores_that_it_cannot_put_back_exactly() {
    require!(JQ);
    let sh = with_application();
    let revert = "ottla state revert app-w-changelog -g app --at";
    sh.run("create app-w-changelog -p 1 -c cleanup.policy=compact,delete");
    let refused = sh.ends(3, &format!("{revert} $(<good)")).concat();
    assert!(!refused.contains("--partial"), "{refused}");
    sh.run("now >later; put app-w-changelog window=1");
    sh.tells(0, &format!("{revert} $(<later)"), "windowed store");
}
