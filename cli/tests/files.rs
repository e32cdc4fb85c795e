//! Tests input files in the formats that users save, and the messages for user mistakes.

use ottla_testkit::require;

use crate::shell::Shell;

#[test]
fn records_are_exported_and_put_back_as_csv_and_as_json() {
    let shell = Shell::new();
    let script = r#"create t -p 2
        ottla produce t -p 1 -k '=1+1' -H a=@b -H a=2 -- $'"x",;\r\ny' '' "'-" base64:AA -2
        printf 'a\xff\xfe' | ottla produce t -p 1
        ottla produce t -p 1 -k gone -Z ''; ottla produce t -p 1 no-key
        all() { ottla consume t -e -o $1; }
        all json >before; all csv >table
        for form in csv json; do
            all $form >file; ottla topic delete t --yes >/dev/null; create t -p 2
            ottla produce t --input $form <file; all json | diff before -
        done
        sed 's/,\(headers\|\[\]\|"\[.*\]"\)$/&,note/' table >noted
        create u -p 2; ottla produce u --input csv --value-column value <noted
        values() { ottla consume $1 -e -f '%k{hex} %v{hex}\n' | sort; }
        diff <(values t) <(values u)
        sed -n 2p table | cut -d, -f5"#;
    shell.prints(script, "'=1+1");
    let script = "ottla group seek @g -t t --to 1 -o csv >plan; ottla group list -o csv | tail -1
        ottla group seek @g --from-file plan -o csv | tail -1";
    let said = shell.run(script);
    assert!(said.lines().all(|row| row.starts_with("'@g,")), "{said}");
}

#[test]
fn a_table_gives_the_same_records_however_it_was_saved() {
    let shell = Shell::new();
    let expected = r#"Doe, John={"name":"Doe, John","amount":42}
Roe "R" Jane={"name":"Roe \"R\" Jane","amount":7}"#;
    let saved = [
        r#"printf 'name,amount\n"Doe, John",42\n"Roe ""R"" Jane",7'"#,
        r#"printf '\xef\xbb\xbfname;amount\r\nDoe, John;42\r\n"Roe ""R"" Jane";7\r\n;\r\n'"#,
        r#"printf 'sep=|\rname|amount\rDoe, John|42\rRoe "R" Jane|7\r'"#,
        r#"printf 'name\tamount\nDoe, John\t42\n\nRoe "R" Jane\t7\n' | iconv -t UTF-16"#,
    ];
    for (n, file) in saved.iter().enumerate() {
        let script = format!(
            "create t{n} -p 1; {file} | ottla produce t{n} -i csv --key-column Name \
             --json-columns amount; ottla consume t{n} -e -f '%k=%v\\n'"
        );
        shell.prints(&script, expected);
    }
    let fed = |text: &str, flags: &str| format!("printf '{text}' | ottla produce t0 {flags}");
    for (code, text, flags, told) in [
        (0, r#""a,b",1"#, "-f %k,%v", "use --input csv to parse them"),
        (0, r"a:1\rb:2\rc:3\r", "-K :", "CR line endings without LF"),
        (
            0,
            "a:1;b:2;",
            "-f '%k:%v;'",
            "ignored; first occurrence: \"b:2;\"",
        ),
        (1, r"v\nx\ry\n", "-i csv", "CR outside of quotes"),
        (0, r"MSH|a\rPID|b\r", "", "1 record to"),
        (
            1,
            r"timestamp,key,value\n1798300000,a,1",
            "-i csv",
            "retention",
        ),
        (
            7,
            r"a,b\n1,2\n1,2,3",
            "-i csv --stream",
            "line 3 was not produced",
        ),
        (2, r#"a,b\n1,2\n"3,4\n5,6"#, "-i csv", "from line 3 on"),
        (1, r"a\ngr\xfcn", "-i csv", "not UTF-8"),
        (2, r"a\n1", "-i csv --key-column b", "no column \"b\""),
        (1, r#"{"key":"a"}"#, "-i json", "field \"value\" is missing"),
        (
            1,
            r#"{"value":1,"value_schema_id":4}"#,
            "-i json",
            "--value-schema",
        ),
    ] {
        shell.tells(code, &fed(text, flags), told);
    }
    let table = fed(r"timestamp,value\n1798300000,21.5", "-i csv");
    let script = format!("{table}; ottla consume t0 --offset -1 -e");
    shell.prints(&script, r#"{"timestamp":"1798300000","value":"21.5"}"#);
    let script = r#"printf 'topics:\n- name: q\n  partitions: "3"' >t.yaml; ottla apply t.yaml"#;
    shell.tells(0, script, "1 topic changed");
}

#[test]
fn what_a_typing_mistake_creates_is_announced() {
    require!(JQ);
    let shell = Shell::new();
    shell.run("create orders -p 1; put orders a=1; ottla group lag");
    shell.run("ottla consume orders --from-beginning -g billing -n 1");
    let new = r#"topic "ordres" is new; did you mean "orders"?"#;
    shell.tells(0, "ottla produce ordres x", new);
    let new = r#"group "biling" is new; did you mean "billing"?"#;
    shell.tells(0, "ottla consume orders -g biling -n 1", new);
    let [_, talk] = shell.ends(0, "ottla produce orders x; ottla group seek billing --to 0");
    assert!(!talk.contains("is new"), "{talk}");
    let all = "ottla group lag -o ndjson | jq -r .group | sort | paste -sd,";
    shell.prints(all, "biling,billing");
}

#[test]
fn a_dry_run_of_trim_fails_where_the_real_one_does() {
    let shell = Shell::new();
    shell.run("create t -p 1; create c -p 1 -c cleanup.policy=compact; put t a=1; put c a=1");
    for (what, cause) in [
        ("c --before end", "POLICY_VIOLATION"),
        ("t --before 2", "OFFSET_OUT_OF_RANGE"),
    ] {
        for flag in ["--dry-run", "--yes"] {
            shell.tells(1, &format!("ottla topic trim {what} {flag}"), cause);
        }
    }
}

#[test]
fn a_record_is_decoded_in_the_context_of_its_topics_subject() {
    require!(CURL, JQ);
    let script = r#"export OTTLA_REGISTRY=http://$HTTP/schema-registry
        register() {
            echo '{"type":"record","name":"R","fields":[{"name":"'$2'","type":"int"}]}' |
                ottla schema create $1 - --type avro >/dev/null
        }
        register other-value secret; register :.dev:t-value zip
        printf '\0\0\0\0\1\2' | ottla produce t -k a
        ottla consume t -e --decode; curl -s "$HTTP/state/t/keys/a?decode" | jq -c .value"#;
    Shell::new().prints(script, "{\"zip\":1}\n{\"zip\":1}");
}
