//! Tests `--key-format` and `--value-format`, and the same parameters of HTTP.

use ottla_testkit::require;

use crate::shell::Shell;

const FORMATS: &str = "--key-format long --value-format double";
const PARAMETERS: &str = "key_format=long&value_format=double";

/// The second key begins like the schema id 1.
fn with_numbers() -> Shell {
    let sh = Shell::new();
    sh.run(&format!(
        "create t -p 1 -c cleanup.policy=compact -c ottla.state.window.ms=1h
        put t {FORMATS} 4711=1.5 16777216=2; put t {FORMATS} -H source=job 4711=-3"
    ));
    sh
}

#[test]
fn the_commands_take_and_show_keys_and_values_in_their_formats() {
    require!(JQ);
    let sh = with_numbers();
    sh.prints(
        "ottla consume t -n 1 --key-format bytes --value-format bytes -f '%k %v'",
        "AAAAAAAAEmc= P/gAAAAAAAA=",
    );
    for (command, filter, expected) in [
        ("consume t -n 1", "[.key, .value]", "[4711,1.5]"),
        ("state get t 4711", ".value == -3", "true"),
        ("state history t 4711", ".offset", "0\n2"),
        (
            "state blame t 4711",
            "[.offset, (.value | tonumber) == -3]",
            "[2,true]",
        ),
        ("state dump t --where 'key>5000'", ".key", "16777216"),
        ("state diff t --from 0:2", "[.key, .before]", "[4711,1.5]"),
    ] {
        let script = format!("ottla {command} {FORMATS} -o ndjson | jq -c '{filter}'");
        sh.prints(&script, expected);
    }
    sh.tells(
        2,
        "ottla state get t x --key-format long",
        "a whole number of 64 bits",
    );
    sh.tells(
        2,
        &format!("ottla state dump t --fold count {FORMATS}"),
        "a fold gives JSON",
    );
    sh.tells(1, &format!("put t {FORMATS} 1=x"), "format double");
    sh.prints(
        &format!(
            "ottla state undo t --from 0:2 -H source=job {FORMATS} -y >&2
            ottla state get t 4711 {FORMATS} --raw"
        ),
        "1.5",
    );
}

#[test]
fn an_export_with_formats_is_imported_with_the_same_bytes() {
    require!(JQ);
    let sh = with_numbers();
    let digest = sh.run("digest t");
    for (number, formats) in [FORMATS, "--key-format bytes --value-format long"]
        .iter()
        .enumerate()
    {
        for form in ["json", "csv"] {
            let copy = format!("{form}{number}");
            let script = format!(
                "create {copy} -p 1; ottla state dump t {formats} -o {form} >{copy}
                ottla produce {copy} --input {form} <{copy}; digest {copy}"
            );
            sh.prints(&script, &digest);
        }
    }
}

#[test]
fn http_has_the_same_formats() {
    require!(CURL, JQ);
    let sh = with_numbers();
    sh.run(&format!(
        r#"curl -sf "$HTTP/produce/t?{PARAMETERS}" -d '{{"key":7,"value":"0.25"}}'"#
    ));
    for (path, filter, expected) in [
        ("state/t/keys/7?", "[.key, .value]", "[7,0.25]"),
        (
            "state/t/keys/AAAAAAAAAAc?base64&decode=text&",
            ".key",
            "\"7\"",
        ),
        ("state/t/keys/4711/history?", ".offset", "0\n2"),
        (
            "state/t/keys/7/blame?",
            ".fields[0].value | tonumber",
            "0.25",
        ),
        ("state/t?where=key=7&", ".value", "0.25"),
        ("state/t/diff?from=0:3&", "[.key, .after]", "[7,0.25]"),
        (
            "api/v1/topics/t/records?from=start&key=7&",
            ".records[].value",
            "0.25",
        ),
    ] {
        let script = format!(r#"curl -sf "$HTTP/{path}{PARAMETERS}" | jq -c '{filter}'"#);
        sh.prints(&script, expected);
    }
    sh.tells(
        0,
        r#"curl -s "$HTTP/state/t?key_format=int""#,
        "the formats are string, long",
    );
    sh.tells(
        0,
        r#"curl -s "$HTTP/state/t/keys/x?key_format=long""#,
        "a whole number",
    );
}

#[test]
fn an_import_says_how_many_keys_it_deletes() {
    let sh = Shell::new();
    let import = "| ottla produce t --input csv";
    let rows = r"key,value\na,\na,\nb,\nb,back\nc,\n";
    sh.tells(
        0,
        &format!("printf '{rows}' {import}"),
        "the import deletes 2 keys",
    );
    let [_, notices] = sh.ends(0, &format!(r"printf 'key,value\na,1\n' {import}"));
    assert!(!notices.contains("deletes"), "{notices}");
}
