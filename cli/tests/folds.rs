//! Tests `--fold` and `--where`, and their HTTP parameters, from a shell.

mod replay;

use ottla_testkit::dev::Broker;
use ottla_testkit::require;

use crate::free_port;
use crate::shell::Shell;

#[test]
fn counts_pages_and_exit_codes_are_those_of_the_selected_keys() {
    require!(CURL, JQ, SQLITE);
    let sh = Shell::new();
    sh.run(
        r#"create t -p 2
        for n in 1 2 3 4 5 6; do echo "k$n={\"n\":$n.10}"; echo "k$n={\"n\":\"$n\"}"; done | put t
        put t k6= 'other={"n":null}'"#,
    );
    let sums = "k1=2.10 k2=4.10 k3=6.10 k4=8.10 k5=10.10 other=null";
    sh.prints("dump t --fold sum:n", sums);
    sh.prints(
        "dump t --where 'n > 1' --where 'n<=3'",
        r#"k2={"n":"2"} k3={"n":"3"}"#,
    );
    sh.tells(
        0,
        "dump t --fold sum:n --where 'value>5' -n 1",
        "1 of 3 keys",
    );
    sh.tells(0, "dump t --fold count --prefix k -n 2", "2 of 5 keys");
    sh.prints("dump t --fold count -n 2 | wc -w", "2");
    sh.prints("ottla state get t k2 --fold max:n --raw", "2.10");
    sh.tells(3, "ottla state get t k6 --fold count", "has no key");
    sh.tells(3, "ottla state get t k1 --where n=2", "does not satisfy");
    sh.tells(2, "ottla state dump t --where n", "in quotes");
    sh.tells(2, "ottla state dump t --fold sum:", "a field is a name");
    sh.prints(
        "ottla state dump t --fold count --where key!=other --to sqlite:t.db
        sqlite3 t.db 'SELECT sum(value) FROM state'",
        "10",
    );

    // Listings of the same cut must not be mistaken for each other.
    let pages = r#"pages() {
            after=; while curl -sfD head "$HTTP/state/t?limit=2&after=$after&$1"; do
                echo "{\"key\":\"of\",\"value\":$(header keys)}"
                after=$(header next); [ -n "$after" ] || break
            done | jq -sc 'sort_by(.key)[]' | pairs
        }"#;
    sh.prints(
        &format!(
            "{pages}; pages 'fold=sum:n&where=value%3E3&where=value!=6.1'
            pages 'fold=sum:n&where=value%3E7'; pages where=n=1; pages fold=min:n"
        ),
        "k2=4.10 k4=8.10 k5=10.10 of=3 of=3\nk4=8.10 k5=10.10 of=2\nk1={\"n\":\"1\"} of=1\n\
         k1=1 k2=2 k3=3 k4=4 k5=5 of=6 of=6 of=6 other=null",
    );
    sh.prints("curl -sf $HTTP/state/t/keys/k1?fold=count | pairs", "k1=2");
    for (query, status) in [
        ("/keys/k1?where=n=2", 404),
        ("?fold=average:n", 400),
        ("?fold=count&fold=merge", 400),
        ("?where=n", 400),
        ("?folds=count", 400),
        ("/keys/k1?wher=n=2", 400),
        ("/keys/k1/history?fold=count", 400),
    ] {
        let script = format!("curl -s \"$HTTP/state/t{query}\" | jq .status");
        sh.prints(&script, &status.to_string());
    }
}

#[test]
fn a_number_is_not_compared_with_a_date_or_a_time() {
    require!(CURL, JQ);
    let sh = Shell::new();
    sh.run(r#"create t -p 1; put t '7={"ts":1780272000000,"day":"2026-06-01"}'"#);
    for condition in [
        "ts<2020-01-01",
        "ts>=2020-01",
        "ts!=2026-06-01T00:00:00Z",
        "ts=09:30",
    ] {
        let script = format!("ottla state dump t --where '{condition}'");
        sh.tells(1, &script, "the field ts is a number");
    }
    sh.prints(
        "curl -s $HTTP/state/t?where=ts=2026-06-01 | jq .status",
        "422",
    );
    sh.tells(
        0,
        "dump t --where 'day>2026-03-01' --where 'ts>1772323200000' --where 'key!=2026-03-01'",
        "1 key at",
    );
}

#[test]
fn a_bad_event_is_named_until_a_tombstone_follows_it() {
    require!(CURL, JQ);
    let sh = Shell::new();
    sh.run(r#"create t -p 1; put t 'a={"n":1}' 'b={"n":true}' 'c={"n":' 'a={"n":2}'"#);
    sh.tells(
        1,
        "ottla state dump t --fold sum:n",
        "key \"b\" in partition 0, offset 1,",
    );
    sh.tells(
        1,
        "dump t --fold sum:n",
        "the field n is not a number: true",
    );
    sh.tells(1, "dump t --fold sum:n.m", "the field n is not an object");
    sh.tells(1, "ottla state get t c --fold merge", "it is not JSON");
    sh.prints(
        "dump t --fold count; dump t --fold sum:n --prefix a",
        "a=2 b=1 c=1\na=3",
    );
    sh.prints("dump t --where n=true", r#"b={"n":true}"#);
    let http = "curl -s $HTTP/state/t?fold=merge | jq -r '.status, .detail'";
    sh.tells(
        0,
        http,
        "422\nthe record of key \"c\" in partition 0, offset 2,",
    );
    sh.prints(r#"put t b= c= 'c={"n":7}'; dump t --fold sum:n"#, "a=3 c=7");
}

#[test]
fn values_and_keys_with_schemas_are_decoded_and_an_unknown_schema_is_an_error() {
    require!(CURL, JQ);
    // The command line finds the registry only if the broker has a fixed HTTP port.
    let folder = tempfile::tempdir().unwrap();
    let broker = Broker::start_with(&folder.path().join("data"), free_port());
    let sh = Shell { broker, folder };
    sh.run(
        r#"create t -p 1; create p -p 1
        echo '{"type": "record", "name": "Entry", "fields": [{"name": "cost", "type":
          ["null", {"type": "bytes", "logicalType": "decimal", "precision": 30, "scale": 2}]}]}' |
            ottla schema create t-value -
        echo '"string"' | ottla schema create t-key -
        printf '"a"={"cost":%s}\n' 90071992547409930.10 null 0.20 |
            put t --key-schema t-key --value-schema t-value
        echo 'syntax = "proto3"; message Step { int64 n = 1; }' >step.proto
        ottla schema create p-value step.proto
        printf 'a={"n":"%s"}\n' 9223372036854775807 1 | put p --value-schema p-value
        ottla backup create vault"#,
    );
    let sum = "90071992547409930.30";
    let get = r#"ottla state get t '"a"' --key-schema t-key --fold sum:cost --raw"#;
    sh.prints(get, sum);
    sh.prints(&format!("{get} --archive vault"), sum);
    sh.prints(
        "dump t --fold sum:cost --where key=a --decode",
        &format!("a={sum}"),
    );
    sh.prints("dump p --fold sum:n", "a=9223372036854775808");
    sh.prints("dump t --where cost=0.2 --decode", r#"a={"cost":0.2}"#);
    sh.prints(
        "curl -sf \"$HTTP/state/t?fold=merge&where=cost=0.2&decode\" | pairs",
        r#"a={"cost":0.20}"#,
    );
    // The byte of the digit 1 is 49.
    sh.prints(
        r#"create c -p 1 >/dev/null
        echo '{"type": "bytes", "connect.name": "org.apache.kafka.connect.data.Decimal",
          "connect.parameters": {"scale": "2"}}' | ottla schema create c-value - >/dev/null
        echo 'a="1"' | put c --value-schema c-value
        dump c --fold sum:value; dump c --where value=0.49 --decode"#,
        "a=0.49\na=1",
    );
    // Protobuf does not encode a 0.
    sh.prints(
        r#"printf 'a={"n":"0"}\n' | put p --value-schema p-value
        for fold in min:n merge; do dump p --fold $fold; done; dump p --where n=0 --decode
        curl -sf $HTTP/state/p/keys/a?fold=min:n | pairs"#,
        "a=0\na={\"n\":\"1\"}\na={}\na=0",
    );
    sh.run(r"printf 'b=\0\0\0\0\77\1\n' | put p");
    for option in ["--fold sum:n", "--where n=1"] {
        sh.tells(1, &format!("dump p {option}"), "refers to schema 63");
    }
    sh.prints("curl -s $HTTP/state/p?where=n=1 | jq .status", "422");
}

#[test]
fn a_trimmed_topic_and_its_copies_are_folded_only_on_request() {
    require!(CURL, JQ);
    let (sh, mirror) = (Shell::new(), Shell::new());
    sh.run(
        "create t -p 1; put t a=1; put t a=2 b=3 --transactional-id x; ends_at t 0:4
        ottla backup create whole; ottla topic trim t --before 1 --yes; ottla backup create trimmed
        for name in whole trimmed; do ottla backup restore $name --rename t=$name; done",
    );
    let refusal = "partition 0 lacks 1 of its first 4 records";
    for topic in ["t", "trimmed", "t --archive trimmed"] {
        sh.tells(3, &format!("dump {topic} --fold sum:value"), refusal);
        let partial = format!("dump {topic} --fold sum:value --partial");
        sh.tells(0, &partial, "a=2 b=3\nthis fold is partial");
    }
    for topic in ["whole", "t --archive whole"] {
        sh.prints(&format!("dump {topic} --fold sum:value"), "a=3 b=3");
    }
    sh.prints(
        "ottla state dump t --fold count --partial --to parquet:t.parquet 2>&1 | grep -c partial",
        "1",
    );
    sh.tells(3, "ottla state get t a --fold count", refusal);
    sh.prints("dump t --where value=3", "b=3");
    for route in ["t", "t/keys/a"] {
        sh.prints(
            &format!(
                "curl -s $HTTP/state/{route}?fold=count | jq -r .status,.id
                curl -sfD head \"$HTTP/state/{route}?fold=count&partial\" >/dev/null
                header events-removed"
            ),
            "410\nE1706\n1",
        );
    }
    let from = &sh.broker.address;
    mirror.run(&format!(
        "ottla link create east --from {from} --topics t; ends_at t 0:4"
    ));
    mirror.tells(3, "dump t --at 0:4 --fold count", refusal);
}

#[test]
fn a_fold_is_refused_once_compaction_has_removed_an_event() {
    require!(JQ);
    let sh = Shell::new();
    sh.run(
        "create t -p 1 -c segment.ms=1 -c min.cleanable.dirty.ratio=0; put t first=1 a=1 a=2
        ottla backup create vault; ottla topic config t --set cleanup.policy=compact
        await 'put t b=$RANDOM; ! ottla consume t -e -f %o, | grep ^0,1,'",
    );
    sh.tells(3, "dump t --fold count", "some of its events are gone");
    sh.prints("ottla state get t a --fold count --partial --raw", "1");
    sh.prints(
        "ottla state get t a --fold count --archive vault --raw",
        "2",
    );
}

#[test]
fn a_window_lets_a_time_before_retention_be_folded() {
    require!(JQ);
    let settings = ["log.retention.check.interval.ms=100"];
    let sh = Shell::on(tempfile::tempdir().unwrap(), &settings);
    sh.run(
        "create t -p 1 -c segment.ms=1 -c ottla.state.window.ms=1h
        put t a=$(printf %04000d 0); sleep 0.01; put t a=1; now >then; put t a=2
        ottla topic config t --set retention.bytes=100
        await 'ottla consume t -e | head -1 | grep -x 1'",
    );
    sh.tells(3, "dump t --fold count", "some of its events are gone");
    sh.prints("dump t --fold count --at $(<then)", "a=2");
}

#[test]
fn events_that_only_the_tier_has_are_folded() {
    require!(CURL, JQ);
    let folder = tempfile::tempdir().unwrap();
    let url = format!("ottla.archive.url={}/archive", folder.path().display());
    let settings = [
        &url,
        "remote.log.storage.system.enable=true",
        "remote.log.manager.task.interval.ms=100",
        "log.retention.check.interval.ms=100",
    ];
    let sh = Shell::on(folder, &settings);
    sh.run(
        "create t -p 1 -c remote.storage.enable=true -c local.retention.ms=1 -c segment.ms=1
        put t a=1 b=2; put t a=3 --transactional-id x; ends_at t 0:4
        await '[ ! -e data/t-0/00000000000000000000.log ]'; ls data/t-0; put t a=5",
    );
    sh.prints("dump t --fold sum:value", "a=9 b=2");
}
