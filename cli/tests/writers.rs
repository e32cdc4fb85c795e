//! Tests who has written records: `ottla state writers`, `blame` and `history`, also over HTTP.

use ottla_testkit::require;

use crate::shell::Shell;

const SUMMARY: &str = r#""\(.client_id) \(.writes) \(.keys) +\(.added) -\(.deleted) \(
    [.fields[] | "\(.field):\(.keys)"] | join(","))""#;
const WINDOW: &str = "-c cleanup.policy=compact -c ottla.state.window.ms=1h";

fn summaries(period: &str) -> String {
    format!("ottla state writers t {period} -o ndjson | jq -r '{SUMMARY}'")
}

fn after_a_faulty_job() -> Shell {
    let sh = Shell::new();
    sh.run(&format!(
        r#"create t -p 2 {WINDOW}
        put t -X client.id=setup {{a,b,c,d}}='{{"limit":5,"spent":0}}'; now >good
        put t -X client.id=shop a='{{"limit":5,"spent":1}}' e=new d=; now >before
        put t -X client.id=job a='{{"limit":0,"spent":1}}' {{b,c,c}}='{{"spent":0,"limit":0}}'
        put t -X client.id=job --transactional-id job b='{{"limit":-1,"spent":0,"x":1}}'
        await 'ottla state get t b | grep x'"#
    ));
    sh
}

#[test]
fn writers_are_listed_with_what_they_changed() {
    require!(JQ);
    let sh = after_a_faulty_job();
    let job = "job 5 3 +0 -0 .limit:3,.x:1";
    let shop = "shop 3 3 +1 -1 .spent:1";
    sh.prints(&summaries("--from $(<good)"), &format!("{job}\n{shop}"));
    sh.prints(&summaries("--from $(<good) --to $(<before)"), shop);
    let url = "$HTTP/state/t/writers?from=0:0,1:0";
    sh.prints(
        &format!("curl -sf {url} | jq -r '.writers[] | {SUMMARY}'"),
        &format!("setup 4 4 +4 -0 \n{job}\n{shop}"),
    );
    let from = format!("$(curl -sf {url} | jq -r '.writers[1].from')");
    sh.prints(&summaries(&format!("--from {from}")), job);
    sh.tells(
        0,
        "ottla state writers t --from $(<good)",
        ".limit (3), .x (1)",
    );
    sh.tells(0, "ottla state writers t --from 1d", "setup");
    let reversed = "ottla state writers t --from $(<before) --to $(<good)";
    sh.tells(2, reversed, "ends before it begins");
}

#[test]
fn blame_and_history_name_the_writer_in_every_format() {
    require!(JQ);
    let sh = after_a_faulty_job();
    let names = r#"jq -r '"\(.user)/\(.client_id)"' | paste -sd' '"#;
    let blame = "User:ANONYMOUS/job User:ANONYMOUS/shop";
    let history = "User:ANONYMOUS/setup User:ANONYMOUS/shop User:ANONYMOUS/job";
    for (command, expected) in [
        ("ottla state blame t a -o ndjson", blame),
        ("curl -sf $HTTP/state/t/keys/a/blame | jq .fields[]", blame),
        ("ottla state history t a -o ndjson", history),
        ("curl -sf $HTTP/state/t/keys/a/history", history),
    ] {
        sh.prints(&format!("{command} | {names}"), expected);
    }
    let last = "awk -F'[ ,]+' '{ print $(NF-1) \"/\" $NF }' | tail -n +2 | paste -sd' '";
    for format in ["table", "csv"] {
        sh.prints(
            &format!("ottla state blame t a -o {format} | {last}"),
            blame,
        );
        sh.prints(
            &format!("ottla state history t a -o {format} | {last}"),
            history,
        );
    }
    sh.run("ottla state history t a --to sqlite:a.db; grep -q User:ANONYMOUSshop a.db");
    let [_, warnings] = sh.ends(
        0,
        "create copy; ottla produce copy -i sqlite <a.db
        for form in csv json; do
            ottla state history t a -o $form | ottla produce copy -i $form
        done",
    );
    assert!(!warnings.contains("not imported"), "{warnings}");
    sh.prints("ottla state history copy a -o ndjson | wc -l", "9");
    // In other input, a column of that name is still data.
    let import =
        "printf 'key,value,user\\nk,1,ann\\n' | ottla produce copy -i csv --key-column key";
    sh.tells(0, &format!("{import}; ottla state get copy k --raw"), "ann");
}

#[test]
fn a_writer_is_unknown_without_a_window_and_a_client_id_stays_text() {
    require!(JQ);
    let sh = Shell::new();
    sh.run("create t -p 1; put t -X client.id=early a=1");
    sh.tells(
        0,
        "ottla state blame t a",
        "the writer of 1 field is unknown",
    );
    sh.tells(0, "ottla state history t a", "ottla.state.window.ms");
    sh.run(
        r#"ottla topic config t --set ottla.state.window.ms=1h
        put t -X client.id=$'=a,\e[2J' a=2; put t -X client.id=$(printf %0513d 0) a=3"#,
    );
    let ids = "ottla state history t a -o ndjson | jq -c .client_id | paste -sd' '";
    sh.prints(ids, r#"null "=a,\u001b[2J" null"#);
    for command in ["history t a", "writers t --from 0:0"] {
        sh.tells(0, &format!("ottla state {command}"), r"=a,\u{1b}[2J");
        sh.tells(0, &format!("ottla state {command} -o csv"), "\"'=a,");
    }
    let writers = "ottla state writers t --from 0:0";
    sh.tells(0, writers, "the writer of 2 writes is unknown");
}

#[test]
fn a_key_in_several_partitions_is_compared_in_the_order_of_its_writes() {
    require!(JQ);
    let sh = Shell::new();
    sh.run(&format!(
        r#"create t -p 2 {WINDOW}; put t -p 1 k='{{"a":0,"b":0}}'; now >good
        put t -p 1 -X client.id=one k='{{"a":1,"b":0}}'; now
        put t -p 0 -X client.id=two k='{{"a":1,"b":1}}'"#
    ));
    let sorted = format!("{} | sort", summaries("--from $(<good)"));
    sh.prints(&sorted, "one 1 1 +0 -0 .a:1\ntwo 1 1 +0 -0 .b:1");
}

#[test]
fn a_broker_with_little_memory_needs_several_passes_and_limits_fields() {
    require!(JQ);
    let sh = Shell::on(
        tempfile::tempdir().unwrap(),
        &["ottla.memory.bytes=201326592"],
    );
    sh.run(&format!(
        r#"create t -p 2 {WINDOW}
        write() {{
            seq -f "%.0f={{\"a\":$2}}" 50000 | put t -X client.id=$1
            echo "wide={{$(seq -s, -f "\"f%.0f\":$2" 30000)}}" | put t -X client.id=$1
        }}
        write setup 0; now >good; write job 1"#
    ));
    let get = "curl -sfG $HTTP/state/t/writers --data-urlencode from=$(<good)";
    sh.prints(
        &format!("{get} | jq -r '.writers[] | {SUMMARY}, .has_more_fields'"),
        "job 50001 50001 +0 -0 .a:50000\ntrue",
    );
    let listed = "ottla state writers t --from $(<good) -o ndjson | jq '.fields | length'";
    sh.prints(listed, "200");
    sh.tells(0, "curl -s $HTTP/state/t/keys/wide/blame", "E1770");
    sh.prints("ottla state blame t wide -o ndjson | wc -l", "30000");
}
