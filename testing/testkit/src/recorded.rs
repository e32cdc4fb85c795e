//! Compares Ottla's answers with the recorded answers of Apache Kafka.
//!
//! The recordings are the files of `testing/kafka-answers`. The long tier asks a live Kafka again,
//! and fails if a recording differs from what it says. With `UPDATE=1` a test rewrites its
//! recording. Each test removes ports, paths, times and random ids from its own answers.

use crate::needs::{JAVA, Need};
use crate::process::root;
use crate::tier::quick_or_long;
use anyhow::{Context as _, Result, ensure};
use std::path::Path;
use std::time::{Duration, Instant};

/// Questions with their answers, in the order of asking. An answer may have several lines.
pub type Answers = Vec<(String, String)>;

/// The requirement of a test that needs Java only for asking a live Kafka.
pub const JAVA_IF_LIVE: Need = Need {
    if_missing: JAVA.if_missing,
    is_met: || Mode::selected() == Mode::Read || (JAVA.is_met)(),
};

const HEADER: &str = "# Recorded from Apache Kafka by testing/testkit/src/recorded.rs.\n";

#[derive(Clone, Copy, PartialEq)]
enum Mode {
    Read,
    Verify,
    Rewrite,
}

impl Mode {
    fn selected() -> Mode {
        match std::env::var_os("UPDATE") {
            Some(_) => Mode::Rewrite,
            None => quick_or_long(Mode::Read, Mode::Verify),
        }
    }
}

/// Fails unless `ours` are Kafka's answers in the recording `name`. `ask_kafka` starts Kafka and
/// asks it the same questions; the normal tier does not call it.
pub fn compare_with_kafka(
    name: &str,
    ours: &Answers,
    ask_kafka: impl FnOnce() -> Result<Answers>,
) -> Result<()> {
    let path = root().join(format!("testing/kafka-answers/{name}.txt"));
    compare(Mode::selected(), &path, ours, ask_kafka)
}

fn compare(
    mode: Mode,
    path: &Path,
    ours: &Answers,
    ask_kafka: impl FnOnce() -> Result<Answers>,
) -> Result<()> {
    ensure!(!ours.is_empty(), "the test asked nothing");
    let (file, test) = (path.display(), crate::needs::test_name());
    let remedy = format!("Record it again: UPDATE=1 scripts/test -- {test}");
    let mut live = None;
    if mode != Mode::Read {
        let text = render(&ask_kafka().context("against Apache Kafka")?);
        if mode == Mode::Rewrite {
            std::fs::write(path, &text)?;
        }
        live = Some(text);
    }
    let recorded = std::fs::read_to_string(path);
    let recorded = recorded.with_context(|| format!("{file} cannot be read. {remedy}"))?;
    if let Some(live) = live {
        let found = differences(("now", &live), ("recorded", &recorded));
        let found = found.unwrap_or_else(|other_question| other_question.to_string());
        ensure!(
            found.is_empty(),
            "{file} is not what Kafka answers now. {remedy}\n{found}"
        );
    }
    let found = differences(("Ottla", &render(ours)), ("Kafka", &recorded));
    let found = found.with_context(|| format!("{file} has other questions. {remedy}"))?;
    ensure!(found.is_empty(), "Ottla differs from {file}:\n{found}");
    Ok(())
}

/// Asks a live Kafka a question that changes nothing. Kafka applies a change shortly after it has
/// confirmed it, so this repeats the question for a while until the answer is `expected`. Returns
/// Kafka's last answer in any case.
pub fn settled_answer(expected: &str, mut ask: impl FnMut() -> Result<String>) -> Result<String> {
    let deadline = Instant::now() + Duration::from_secs(20);
    loop {
        let answer = ask()?;
        if answer == expected || Instant::now() > deadline {
            return Ok(answer);
        }
        std::thread::sleep(Duration::from_millis(100));
    }
}

/// Writes each question after `> `, and the lines of its answer indented below it.
fn render(answers: &Answers) -> String {
    let mut text = HEADER.to_owned();
    for (question, answer) in answers {
        text += &format!("> {}\n", question.replace('\n', " "));
        for line in answer.split('\n').filter(|_| !answer.is_empty()) {
            let indent = if line.is_empty() { "" } else { "  " };
            text += &format!("{indent}{line}\n");
        }
    }
    text
}

/// Splits rendered text into questions, each with the lines of its answer.
fn parse(text: &str) -> Vec<(&str, Vec<&str>)> {
    let mut answers: Vec<(&str, Vec<&str>)> = Vec::new();
    for line in text.split_terminator('\n') {
        match (line.strip_prefix("> "), answers.last_mut()) {
            (Some(question), _) => answers.push((question, Vec::new())),
            (None, Some((_, lines))) => lines.push(line),
            (None, None) => {}
        }
    }
    answers
}

/// Describes the answers that differ between two named texts. Fails if the questions differ.
fn differences(one: (&str, &str), other: (&str, &str)) -> Result<String> {
    let (names, sides) = ([one.0, other.0], [parse(one.1), parse(other.1)]);
    let mut found = String::new();
    for at in 0..sides[0].len().max(sides[1].len()) {
        let questions = sides.each_ref().map(|side| side.get(at).map(|it| it.0));
        let [first, second] = questions.map(|question| question.unwrap_or("(no more questions)"));
        ensure!(
            questions[0] == questions[1],
            "{}: {first}\n{}: {second}",
            names[0],
            names[1]
        );
        let answers = sides.each_ref().map(|side| &side[at].1);
        if answers[0] == answers[1] {
            continue;
        }
        let pairs = answers[0].iter().zip(answers[1]);
        let equal_lines = pairs.take_while(|(one, other)| one == other).count();
        found += &format!("> {first}\n");
        for (name, lines) in names.iter().zip(answers) {
            let rest = lines[equal_lines..].join("\n");
            found += &format!(" {name}, from line {} on:\n{rest}\n", equal_lines + 1);
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answers(pairs: &[(&str, &str)]) -> Answers {
        let own = |(question, answer): &(&str, &str)| (question.to_string(), answer.to_string());
        pairs.iter().map(own).collect()
    }

    #[track_caller]
    fn assert_fails(outcome: Result<()>, words: &str) {
        let message = format!("{:#}", outcome.unwrap_err());
        assert!(message.contains(words), "{message}");
    }

    #[test]
    fn the_normal_tier_reads_the_recording_and_notices_every_difference() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("answers.txt");
        let read = |ours: &Answers| compare(Mode::Read, &path, ours, || panic!("Kafka is asked"));
        let kafkas = answers(&[("a", "1\n\n> b"), ("b", "")]);
        assert_fails(read(&kafkas), "UPDATE=1 scripts/test -- recorded::");
        compare(Mode::Rewrite, &path, &kafkas, || Ok(kafkas.clone())).unwrap();
        read(&kafkas).unwrap();
        for (a, b) in [("1\n> b", ""), ("1\n\n> b ", ""), ("1\n\n> b", "\n")] {
            assert_fails(read(&answers(&[("a", a), ("b", b)])), "Ottla differs");
        }
        for last in [&[][..], &[("c", "")], &[("b", ""), ("c", "")]] {
            let ours = [&kafkas[..1], &answers(last)].concat();
            assert_fails(read(&ours), "other questions. Record it again");
        }
    }

    #[test]
    fn the_long_tier_fails_if_kafka_differs_from_the_recording_or_from_ottla() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let (old, new) = (answers(&[("a", "old")]), answers(&[("a", "new")]));
        let run =
            |mode, ours, kafkas: &Answers| compare(mode, file.path(), ours, || Ok(kafkas.clone()));
        assert_fails(run(Mode::Rewrite, &new, &old), "Ottla differs");
        run(Mode::Verify, &old, &old).unwrap();
        assert_fails(run(Mode::Verify, &new, &old), "Ottla differs");
        assert_fails(run(Mode::Verify, &old, &new), "not what Kafka answers now");
        assert_fails(run(Mode::Verify, &new, &new), "not what Kafka answers now");
    }
}
