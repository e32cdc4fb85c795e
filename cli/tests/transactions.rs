//! Tests transactions on the command line: producing an input atomically, `ottla transact`, and
//! aborting a transaction that a producer left open.

use ottla_testkit::wait::until;
use std::io::Write as _;
use std::process::{Child, Command, Output, Stdio};

use ottla_testkit::dev::Broker;

use crate::OTTLA;
use crate::shell::Shell;

fn start(broker: &Broker, arguments: &[&str]) -> Child {
    Command::new(OTTLA)
        .args(["-b", &broker.address])
        .args(arguments)
        .env_remove("OTTLA_BOOTSTRAP")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap()
}

fn ottla(broker: &Broker, arguments: &[&str], input: &str) -> Output {
    let mut child = start(broker, arguments);
    let _may_not_read = child.stdin.take().unwrap().write_all(input.as_bytes());
    child.wait_with_output().unwrap()
}

fn lines(broker: &Broker, topic: &str, isolation: &str) -> Vec<String> {
    let arguments = ["consume", topic, "-e", "--isolation", isolation];
    let output = ottla(broker, &arguments, "");
    let text = String::from_utf8(output.stdout).unwrap();
    text.lines().map(str::to_owned).collect()
}

#[test]
fn an_input_becomes_one_transaction_and_a_refused_line_aborts_it() {
    let folder = tempfile::tempdir().unwrap();
    let broker = Broker::start(folder.path());
    let produce = ["produce", "t", "--transactional-id", "p", "-f", "%k:%v"];
    let output = ottla(&broker, &produce, "a:1\nb:2\n");
    assert!(output.status.success(), "{output:?}");
    let output = ottla(&broker, &produce, "a:3\nno key\n");
    let said = String::from_utf8(output.stderr).unwrap();
    assert!(said.contains("the transaction was aborted"), "{said}");
    assert_eq!(output.status.code(), Some(1));
    assert_eq!(lines(&broker, "t", "read_committed"), ["1", "2"]);
    assert_eq!(lines(&broker, "t", "read_uncommitted"), ["1", "2", "3"]);
}

#[test]
fn a_command_between_two_topics_works_on_each_record_once() {
    let folder = tempfile::tempdir().unwrap();
    let broker = Broker::start(folder.path());
    let transact = |command: &[&str]| {
        let fixed = [
            "transact", "--from", "in", "--to", "out", "-g", "g", "-n", "2", "--",
        ];
        let output = ottla(&broker, &[&fixed[..], command].concat(), "");
        (
            output.status.code(),
            String::from_utf8(output.stderr).unwrap(),
        )
    };
    ottla(&broker, &["produce", "in"], "1\n2\n3\n");
    let (code, said) = transact(&["sed", "s/^/n/"]);
    assert_eq!(code, Some(0), "{said}");
    assert!(
        said.contains("3 records read, 3 produced, in 2 transactions"),
        "{said}"
    );
    ottla(&broker, &["produce", "in"], "4\n");
    let (code, said) = transact(&["false"]);
    assert_eq!(code, Some(1));
    assert!(said.contains("E1309"), "{said}");
    assert_eq!(transact(&["sed", "s/^/m/"]).0, Some(0));
    // A broker confirms a commit before its markers are written, if they take more than a second.
    until(|| lines(&broker, "out", "read_committed").len() >= 4);
    assert_eq!(
        lines(&broker, "out", "read_committed"),
        ["n1", "n2", "n3", "m4"]
    );
}

#[test]
fn what_a_producer_has_open_is_shown_and_aborted() {
    let folder = tempfile::tempdir().unwrap();
    let broker = Broker::start(folder.path());
    let mut open = start(&broker, &["produce", "t", "--transactional-id", "slow"]);
    let mut input = open.stdin.take().unwrap();
    input.write_all(b"one\n").unwrap();
    let list = ["transaction", "list", "--state", "ongoing", "-o", "csv"];
    until(|| String::from_utf8_lossy(&ottla(&broker, &list, "").stdout).contains("slow"));
    let output = ottla(&broker, &["transaction", "describe", "slow"], "");
    let shown = String::from_utf8(output.stdout).unwrap();
    assert!(
        shown.contains("Ongoing") && shown.contains("t:0"),
        "{shown}"
    );
    let abort = ["transaction", "abort", "slow"];
    assert_eq!(ottla(&broker, &abort, "").status.code(), Some(2), "it asks");
    let output = ottla(&broker, &[&abort[..], &["--yes"]].concat(), "");
    assert!(output.status.success(), "{output:?}");
    drop(input);
    let output = open.wait_with_output().unwrap();
    assert!(String::from_utf8(output.stderr).unwrap().contains("E1308"));
    assert!(lines(&broker, "t", "read_committed").is_empty());
    let unknown = ottla(&broker, &["transaction", "describe", "nobody"], "");
    assert_eq!(unknown.status.code(), Some(3));
}

#[test]
fn a_read_with_an_end_commits_no_offset_past_that_end() {
    let sh = Shell::new();
    // The input needs several fetches, so the last one also returns the late record.
    sh.prints(
        r"create in -p 1; seq -f '%01000g' 3000 | ottla produce in >&2
        for _ in 1 2; do
            ottla transact --from in --to out --group g --batch 500 -- sh -c \
                'cut -c 1-4; [ -e written ] || ottla produce in late >written' >&2
        done
        ottla consume out -e | uniq -c | xargs",
        "3000 0000 1 late",
    );
    sh.prints(
        "create t -p 1; put t k=1 k=2; put t k=3
        for end in '--until 1' -e; do ottla consume t -g h --offset start $end; done | xargs",
        "1 2 3",
    );
}
