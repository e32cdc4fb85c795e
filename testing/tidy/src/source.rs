//! Reads the repository as text: lists its files, and separates code from comments in Rust files.
//!
//! It reads the work tree, so that a new file in one of the project's folders is checked before it
//! is committed. It does not parse Rust, and implements only enough of the lexical rules to blank
//! out strings and comments.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

pub(crate) use ottla_testkit::process::root;
use ottla_testkit::process::run_ok;

/// Folders that contain no source files of this project.
const SKIPPED: &[&str] = &[
    "target",
    ".git",
    "node_modules",
    "ottla-data",
    "__pycache__",
];

/// One file of the work tree: its '/'-separated path from the root, and its text.
pub(crate) struct SourceFile {
    pub(crate) path: String,
    pub(crate) text: String,
}

impl SourceFile {
    /// Returns the text with comments and string contents replaced by spaces, preserving the lines.
    pub(crate) fn code(&self) -> String {
        split(&self.text).0
    }

    /// Returns only the comments, without their slashes, preserving the lines.
    pub(crate) fn comments(&self) -> String {
        split(&self.text).1
    }

    /// Returns the code without its `#[cfg(test)]` modules, which may use APIs that production
    /// logic may not.
    pub(crate) fn code_outside_tests(&self) -> String {
        let code = self.code();
        let mut kept = String::with_capacity(code.len());
        let mut lines = code.lines();
        while let Some(line) = lines.next() {
            let opens = line.trim() == "#[cfg(test)]";
            kept.push_str(if opens { "" } else { line });
            kept.push('\n');
            if opens {
                skip_item(line, &mut lines, &mut kept);
            }
        }
        kept
    }
}

/// Returns the test-only files: those under `tests/`, those named `tests.rs`, and those declared
/// under `#[cfg(test)]`.
pub(crate) fn test_files(sources: &[SourceFile]) -> BTreeSet<String> {
    let mut tests = BTreeSet::new();
    for file in sources {
        let path = &file.path;
        if path.contains("/tests/") || path.ends_with("/tests.rs") || path.contains("/benches/") {
            tests.insert(path.clone());
        }
        let folder = match path.rsplit_once('/') {
            Some((folder, "lib.rs" | "main.rs" | "mod.rs")) => folder.to_owned(),
            _ => path.trim_end_matches(".rs").to_owned(),
        };
        let code = file.code();
        let lines: Vec<&str> = code.lines().map(str::trim).collect();
        for pair in lines.windows(2).filter(|pair| pair[0] == "#[cfg(test)]") {
            let declared = pair[1]
                .rsplit_once("mod ")
                .and_then(|(_, name)| name.strip_suffix(';'));
            tests.extend(declared.map(|name| format!("{folder}/{name}.rs")));
        }
    }
    tests
}

/// Skips the item after a `#[cfg(test)]`, up to the line that closes it at the same indentation.
fn skip_item<'a>(attribute: &str, lines: &mut impl Iterator<Item = &'a str>, kept: &mut String) {
    let indent = &attribute[..attribute.len() - attribute.trim_start().len()];
    let closing = format!("{indent}}}");
    for line in lines {
        kept.push('\n');
        let at_same_level = line.starts_with(indent) && !line[indent.len()..].starts_with(' ');
        if line.trim_end() == closing || (at_same_level && line.trim_end().ends_with(';')) {
            return;
        }
    }
}

/// Returns every file of the work tree whose name ends in one of `endings`, sorted by path.
pub(crate) fn files(endings: &[&str]) -> Vec<SourceFile> {
    let root = root();
    let found = project_files(&root);
    let wanted = |path: &PathBuf| {
        let name = path
            .file_name()
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned();
        endings.iter().any(|ending| name.ends_with(ending))
    };
    let read = |path: PathBuf| {
        let relative = path.strip_prefix(&root).expect("walked from the root");
        SourceFile {
            path: relative.to_string_lossy().into_owned(),
            text: fs::read_to_string(&path).unwrap_or_default(),
        }
    };
    found.into_iter().filter(wanted).map(read).collect()
}

/// Returns the files below `root`, sorted. Users follow the manual at the top of the clone, so an
/// entry there is left out if git knows nothing in it.
fn project_files(root: &Path) -> Vec<PathBuf> {
    let mut git = Command::new("git");
    let tracked = run_ok(git.args(["ls-files", "-z"]).current_dir(root), b"");
    // Sources from an archive have no tracked files.
    let tracked = tracked.map(|ran| ran.stdout).unwrap_or_default();
    let names = tracked.split_terminator('\0');
    let top = BTreeSet::from_iter(names.filter_map(|name| name.split('/').next()));
    let top = Vec::from_iter(top.iter().map(|name| root.join(name)));
    let mut found = Vec::new();
    walk(root, &mut found);
    found.retain(|path| top.is_empty() || top.iter().any(|entry| path.starts_with(entry)));
    found.sort();
    found
}

fn walk(folder: &Path, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(folder)
        .expect("the work tree is readable")
        .flatten()
    {
        let name = entry.file_name().to_string_lossy().into_owned();
        if SKIPPED.contains(&name.as_str()) || entry.path().join("pyvenv.cfg").exists() {
            continue;
        }
        match entry.file_type() {
            Ok(kind) if kind.is_dir() => walk(&entry.path(), found),
            Ok(kind) if kind.is_file() => found.push(entry.path()),
            _ => {}
        }
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Inside {
    Code,
    LineComment,
    BlockComment(u32),
    Text,
    RawText(usize),
}

/// Splits Rust source into (code, comments), both with the same number of lines.
fn split(text: &str) -> (String, String) {
    let chars: Vec<char> = text.chars().collect();
    let (mut code, mut comments) = (String::new(), String::new());
    let mut inside = Inside::Code;
    let mut at = 0;
    while at < chars.len() {
        let (next, taken) = step(&chars[at..], inside, at > 0 && is_word(chars[at - 1]));
        for &c in &chars[at..at + taken] {
            let comment = matches!(inside, Inside::LineComment | Inside::BlockComment(_));
            let plain = inside == Inside::Code && next == Inside::Code;
            code.push(if c == '\n' || plain { c } else { ' ' });
            comments.push(if c == '\n' || comment { c } else { ' ' });
        }
        inside = next;
        at += taken;
    }
    (code, comments)
}

/// Advances the lexer at `rest` in state `inside`. Returns the next state and the number of
/// characters consumed.
fn step(rest: &[char], inside: Inside, after_word: bool) -> (Inside, usize) {
    match inside {
        Inside::Code => step_code(rest, after_word),
        Inside::LineComment if rest[0] == '\n' => (Inside::Code, 1),
        Inside::LineComment => (Inside::LineComment, 1),
        Inside::BlockComment(depth) if rest.starts_with(&['/', '*']) => {
            (Inside::BlockComment(depth + 1), 2)
        }
        Inside::BlockComment(depth) if rest.starts_with(&['*', '/']) => (
            if depth == 1 {
                Inside::Code
            } else {
                Inside::BlockComment(depth - 1)
            },
            2,
        ),
        Inside::BlockComment(depth) => (Inside::BlockComment(depth), 1),
        Inside::Text if rest[0] == '\\' => (Inside::Text, rest.len().min(2)),
        Inside::Text => (
            if rest[0] == '"' {
                Inside::Code
            } else {
                Inside::Text
            },
            1,
        ),
        Inside::RawText(hashes) if closes_raw(rest, hashes) => (Inside::Code, hashes + 1),
        Inside::RawText(hashes) => (Inside::RawText(hashes), 1),
    }
}

fn step_code(rest: &[char], after_word: bool) -> (Inside, usize) {
    if rest.starts_with(&['/', '/']) {
        return (Inside::LineComment, 2);
    }
    if rest.starts_with(&['/', '*']) {
        return (Inside::BlockComment(1), 2);
    }
    if rest[0] == '"' {
        return (Inside::Text, 1);
    }
    if rest[0] == 'r' && !after_word {
        let hashes = rest[1..].iter().take_while(|c| **c == '#').count();
        if rest.get(1 + hashes) == Some(&'"') {
            return (Inside::RawText(hashes), hashes + 2);
        }
    }
    if rest[0] == '\'' {
        return (Inside::Code, char_literal_len(rest));
    }
    (Inside::Code, 1)
}

/// Returns the length of a character literal, or 1 for the quote of a lifetime.
fn char_literal_len(rest: &[char]) -> usize {
    if rest.get(1) == Some(&'\\') {
        let close = rest.iter().skip(3).position(|c| *c == '\'');
        return close.map_or(1, |position| position + 4);
    }
    if rest.get(2) == Some(&'\'') { 3 } else { 1 }
}

fn closes_raw(rest: &[char], hashes: usize) -> bool {
    rest[0] == '"' && rest.len() > hashes && rest[1..=hashes].iter().all(|c| *c == '#')
}

fn is_word(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

#[test]
fn a_users_files_in_the_clone_are_not_checked() {
    ottla_testkit::require!(GIT);
    let folder = tempfile::tempdir().expect("a temporary folder");
    let root = folder.path();
    let files_after = |script: &str| {
        let mut shell = Command::new("sh");
        run_ok(shell.args(["-ec", script]).current_dir(root), b"").expect("the script succeeds");
        project_files(root)
    };
    let unpacked = files_after("mkdir src py; touch src/old.rs py/pyvenv.cfg py/pip.py");
    assert_eq!(unpacked, [root.join("src/old.rs")]);
    let cloned = files_after("git init; git add src; mkdir app; touch src/new.rs try.py app/a.py");
    assert_eq!(cloned, [root.join("src/new.rs"), root.join("src/old.rs")]);
}
