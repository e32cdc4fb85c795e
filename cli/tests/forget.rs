//! Tests erasure requests from a shell. `compat-tests` checks that the values leave all files.

use ottla_testkit::require;

use crate::shell::Shell;

const COMPACTED: &str = "-p 2 -c cleanup.policy=compact -c file.delete.delay.ms=0";
const WITH_WINDOW: &str = "-p 1 -c cleanup.policy=compact -c ottla.state.window.ms=1h";

#[test]
fn a_key_in_another_form_is_refused_with_the_spelling_that_matches() {
    require!(JQ);
    let sh = Shell::new();
    let uuid = "123e4567-e89b-12d3-a456-426614174000";
    for (topic, stored, flags, hint) in [
        (
            "long",
            "4711",
            "--key-format long",
            "4711 with --key-format long",
        ),
        (
            "large",
            "20004711",
            "--key-format long",
            "with --key-format long",
        ),
        (
            "int",
            "4711",
            "--key-format integer",
            "4711 with --key-format integer",
        ),
        ("json", r#"{"id":4711}"#, "", r#"exactly '{"id":4711}'"#),
        ("struct", "Struct{id=4711}", "", "exactly 'Struct{id=4711}'"),
        (
            "double",
            "4711",
            "--key-format double",
            "4711.0 with --key-format double",
        ),
        (
            "float",
            "4711",
            "--key-format float",
            "4711.0 with --key-format float",
        ),
        ("uuid", uuid, "", uuid),
    ] {
        sh.run(&format!(
            "create {topic} {COMPACTED}; ottla produce {topic} {flags} -k '{stored}' secret"
        ));
        let view = sh.run(&format!("ottla state view {topic}"));
        for rest in ["4711", "4711 --yes", "4711 --check", "12 --check"] {
            sh.tells(2, &format!("ottla state forget {topic} {rest}"), hint);
        }
        sh.prints(&format!("ottla state view {topic}"), &view);
        let forget = format!("ottla state forget {topic} '{stored}' {flags}");
        sh.tells(0, &format!("{forget} --yes"), "wrote 1 tombstone");
        sh.prints(&format!("dump {topic}"), "");
    }
    sh.run(&format!("create text {COMPACTED}; put text 4711=secret"));
    sh.tells(
        2,
        r"ottla state forget text $'4711\r' -y",
        "carriage return",
    );
    sh.tells(
        2,
        "ottla state forget text 4711 --key-format long -y",
        "without a format",
    );
}

#[test]
fn all_windows_of_a_key_are_erased() {
    require!(JQ);
    let sh = Shell::new();
    // These are two windows of 4711, and one of 47110.
    let others = "NDcxMTAAAAGLz+VoAA==";
    sh.run(&format!(
        "create t {COMPACTED}; for key in NDcxMQAAAYvP5WgA NDcxMQAAAYvP5WgB {others}; do
            ottla produce t --key-format bytes -k $key secret
        done"
    ));
    sh.tells(2, "ottla state forget t 4711 --check", "add --windowed");
    let forget = "ottla state forget t --windowed";
    sh.run(&format!("{forget} 9999 --check"));
    sh.tells(
        2,
        &format!("{forget} 9999 --key-format long --check"),
        "E1783",
    );
    sh.ends(8, &format!("{forget} 4711 --check"));
    sh.tells(0, &format!("{forget} 4711 --yes"), "wrote 2 tombstones");
    sh.run(&format!("await '{forget} 4711 --check'"));
    sh.tells(
        0,
        &format!("{forget} 4711 --check"),
        "tombstones contain the key",
    );
    sh.prints("dump t --key-format bytes", &format!("{others}=secret"));
}

#[test]
fn a_key_that_is_absent_or_erased_passes_the_check() {
    let sh = Shell::new();
    for (topic, flags) in [("text", ""), ("long", "--key-format long")] {
        sh.run(&format!(
            "create {topic} {COMPACTED}; put {topic} {flags} 1=a 20000000=b 30000000=c
            ottla state forget {topic} 7 {flags} --check
            ottla state forget {topic} 20000000 {flags} --yes
            await 'ottla state forget {topic} 20000000 {flags} --check'"
        ));
    }
}

#[test]
fn a_topic_with_keys_of_several_forms_gets_no_false_confirmation() {
    let sh = Shell::new();
    sh.run(&format!(
        "create t {COMPACTED}; put t 1=a 2=b; put t --key-format long 2=c 3=d"
    ));
    let forget = "ottla state forget t";
    sh.tells(2, &format!("{forget} 3 --check"), "--key-format long");
    sh.tells(
        2,
        &format!("{forget} 3 --key-format string --check"),
        "E1783",
    );
    sh.tells(2, &format!("{forget} 4 --check"), "several forms");
    sh.run(&format!("{forget} 4 --key-format string --check"));
    sh.tells(7, &format!("{forget} 2 --yes"), "the same in another form");
    sh.run(&format!(
        "{forget} 2 --key-format long --yes || test $? = 7
        await '{forget} 2 --check'"
    ));
}

#[test]
fn one_command_erases_a_file_of_keys_from_several_topics_and_gives_a_receipt() {
    require!(JQ);
    let sh = Shell::new();
    sh.run(&format!(
        r"create a {COMPACTED}; create b {COMPACTED}; put a ü=1 x=2 y=3; put b x=4 z=5
        put b -H customer=x order=6
        printf '\xff\xfe\xfc\0\r\0\n\0\r\0\n\0x\0\r\0\n\0x\0\r\0\n\0n\0' >keys"
    ));
    let forget = "ottla state forget a,b --keys keys";
    sh.tells(
        8,
        &format!("{forget} --check"),
        "a: values were found for 2 of 3 keys",
    );
    sh.run(&format!("{forget} --yes --receipt erased"));
    sh.prints("dump a; dump b", "y=3\norder=6 z=5");
    let topics = "(.topics[] | .topic, .keys_with_values, .tombstones_written, .gone_by != null)";
    sh.prints(
        &format!("jq -c '[.erased, .keys, {topics}]' erased"),
        r#"[false,["ü","x","n"],"a",["ü","x"],2,true,"b",["x"],1,true]"#,
    );
    sh.tells(
        4,
        &format!("{forget} --yes --receipt erased"),
        "already exists",
    );
    sh.prints(
        &format!(
            "await '{forget} --check'; {forget} --check -o json
            ottla state forget a,b --keys - --check --receipt - <keys |
                jq -c '[.erased, (.topics[] | .keys_in_tombstones, .keys_in_headers)]'"
        ),
        "[]\n[true,[\"ü\",\"x\"],[],[\"x\"],[\"x\"]]",
    );
    sh.tells(
        0,
        &format!("{forget} --check"),
        "remains: tombstones contain the key",
    );
}

#[test]
fn a_wrong_key_file_or_topic_is_refused_before_anything_is_written() {
    require!(JQ);
    let sh = Shell::new();
    sh.run(&format!("create t {COMPACTED}; put t 1=a 2=b"));
    for (code, file, rest, cause) in [
        (2, r"1\n2;Anna\n", "t", "\"2;Anna\" in another form"),
        (2, r#"1\n"2"\n"#, "t", "write exactly '2'"),
        (2, r"1\n2 \n", "t", "white space"),
        (2, r"1\n1.23457E+15\n", "t", "was rounded"),
        (2, r"1\0\n\0", "t", "line 1 has a control character"),
        (2, r"1\n\xfc\n", "t", "neither UTF-8 nor UTF-16"),
        (2, r"\n", "t", "no key"),
        (2, r"1\n\nid\n", "t --key-format long", "line 3: \"id\""),
        (3, r"1\n", "t,misspelled", "misspelled"),
    ] {
        let script = format!("printf '{file}' | ottla state forget {rest} --keys - --yes");
        sh.tells(code, &script, cause);
    }
    sh.prints("dump t", "1=a 2=b");
}

#[test]
fn no_revert_brings_a_forgotten_key_back() {
    require!(CURL, JQ);
    let sh = Shell::new();
    sh.run(&format!(
        "create t {WITH_WINDOW}; create u {WITH_WINDOW}; put t a=1 b=1; put u c=1; now >good
        ottla state forget t a --yes; put t a="
    ));
    let notice = "do not get their values back (1 found)";
    for topics in ["t", "t u"] {
        let revert = format!("put t b=; ottla state revert {topics} --at $(<good) --yes");
        sh.tells(0, &revert, notice);
        sh.prints("dump t", "b=1");
    }
    sh.tells(
        0,
        "ottla state revert t --at $(<good) --yes",
        "only forgotten keys differ",
    );
    sh.prints(
        r#"put t b=; curl -sf $HTTP/state/t/revert -d "{\"at\":\"$(<good)\"}" |
            jq -c '[.added, .forgotten]'; dump t"#,
        "[1,1]\nb=1",
    );
}
