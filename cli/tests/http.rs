//! Tests the HTTP interface of a fresh `ottla dev`: the manual's examples in a shell, the OpenAPI
//! document with schemathesis, and the console in Chromium.

use ottla_testkit::require;
use std::path::Path;
use std::process::Command;

use regex::Regex;

use ottla_testkit::dev::Broker;

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

/// Runs a command that must succeed, and returns its output. The manual's ports are replaced,
/// because they may be in use on this machine.
fn shell(command: &str, broker: &Broker, folder: &Path) -> String {
    let command = command.replace("localhost:8081", "localhost:8080/schema-registry");
    let output = Command::new("bash")
        .args(["-c", &command.replace("localhost:8080", &broker.http)])
        .env("ROOT", ROOT)
        .current_dir(folder)
        .output()
        .unwrap();
    let [said, talk] = [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text));
    assert!(output.status.success(), "{command}\n{said}{talk}");
    said.trim().to_owned()
}

fn with_broker(work: impl FnOnce(&dyn Fn(&str) -> String)) {
    let folder = tempfile::tempdir().unwrap();
    let broker = Broker::start(&folder.path().join("data"));
    work(&|command| shell(command, &broker, folder.path()));
}

#[test]
fn every_example_prints_what_its_page_shows() {
    require!(CURL, JQ);
    for page in [
        "docs/use/http.md",
        "docs/reference/http.md",
        "docs/reference/schema-registry.md",
    ] {
        let page = std::fs::read_to_string(Path::new(ROOT).join(page)).unwrap();
        let blocks = page
            .split("```")
            .filter_map(|block| block.strip_prefix("console"));
        let examples: Vec<&str> = blocks
            .flat_map(|block| block.split("\n$ ").skip(1))
            .collect();
        assert!(examples.len() >= 10);
        with_broker(|run| {
            for example in examples {
                let (command, shown) = example.split_once('\n').unwrap_or((example, ""));
                let pattern = regex::escape(shown.trim()).replace(r"\.\.\.", ".*");
                let (pattern, said) = (
                    Regex::new(&format!("(?s)^{pattern}$")).unwrap(),
                    run(command),
                );
                assert!(pattern.is_match(&said), "{example}\ngot: {said}");
            }
        });
    }
}

#[test]
fn a_file_is_produced_the_same_however_it_was_saved_and_an_address_needs_no_quotes() {
    require!(CURL);
    with_broker(|run| {
        let lines = r#"{"value": "Grüße"}\r\n\r\n"#;
        for saved in [
            format!("printf '{lines}'"),
            format!(r"printf '\xef\xbb\xbf{lines}'"),
            format!("printf '{lines}' | iconv -f utf-8 -t utf-16"),
        ] {
            run(&format!(
                "{saved} | curl -sf localhost:8080/produce/t --data-binary @-"
            ));
        }
        let said = run("curl -s localhost:8080/consume/t?group=g&consumer=c");
        assert_eq!(said.matches(r#""value":"Grüße""#).count(), 3, "{said}");
    });
}

/// Set `OTTLA_HTTP_EXAMPLES=200` for a longer run.
#[test]
fn schemathesis_finds_no_answer_that_the_description_does_not_allow() {
    require!(CURL, SCHEMATHESIS);
    with_broker(|run| {
        run(r#"curl -sf localhost:8080/produce/events -d '{"value": {"base64": "/w=="}}'"#);
        run("curl -sf 'localhost:8080/consume/events?group=billing&consumer=consumer1'");
        // Streaming routes never end, so they are excluded. Partitions are added late, because the
        // requests add tens of thousands, and each request for a state then takes seconds.
        // Deletions run last, or the other routes would find nothing.
        for routes in [
            "--exclude-path-regex 'stream|/partitions$' --exclude-method DELETE",
            "--include-path-regex '/partitions$'",
            "--include-method DELETE",
        ] {
            run(&format!(
                ". \"$ROOT/scripts/env.sh\"; \"$OTTLA_CACHE/clients/schemathesis/bin/st\" run \
                 http://localhost:8080/openapi.json {routes} --seed 1 --phases examples,fuzzing \
                 --max-examples ${{OTTLA_HTTP_EXAMPLES:-4}} --suppress-health-check all \
                 --request-timeout 60 --checks not_a_server_error,status_code_conformance,\
                 content_type_conformance,response_schema_conformance"
            ));
        }
    });
}

#[test]
fn the_console_does_what_people_want_of_it_in_chromium() {
    require!(BROWSER);
    with_broker(|run| {
        let said = run(r#""$ROOT/scripts/console" try http://localhost:8080"#);
        assert!(
            said.contains("fail 0") && !said.contains("pass 0"),
            "{said}"
        );
    });
}
