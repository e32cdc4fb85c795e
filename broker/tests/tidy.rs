//! The project's style rules as tests. Each failure gives the location and the expected fix.
//!
//! These tests cover no product behaviour. They read the work tree as text and are fast. Rules that
//! need type information are left to clippy (`clippy.toml` forbids direct use of clocks, disks,
//! threads and randomness).

use std::fmt::Write as _;
use std::fs;

mod cycles;
mod layers;
mod links;
mod source;

use ottla_protocol::private_tags;
use source::{SourceFile, files, root, test_files};

/// Fails with all `findings`, one per line, and a description of the expected fix.
fn expect_none(findings: &[String], wanted: &str) {
    let mut report = String::new();
    for finding in findings {
        let _ = writeln!(report, "  {finding}");
    }
    assert!(
        findings.is_empty(),
        "{} finding(s). {wanted}\n{report}",
        findings.len()
    );
}

/// Returns `path:line` for every line of `text` that matches `is_bad`.
fn lines_where(path: &str, text: &str, is_bad: impl Fn(&str) -> bool) -> Vec<String> {
    let numbered = text.lines().enumerate().filter(|(_, line)| is_bad(line));
    numbered
        .map(|(index, line)| format!("{path}:{}: {}", index + 1, line.trim()))
        .collect()
}

#[test]
fn every_source_file_starts_by_saying_what_it_is() {
    let silent = files(&[".rs"])
        .into_iter()
        .filter(|file| !file.text.starts_with("//! ") || file.text.starts_with("//! Skeleton"))
        .map(|file| file.path)
        .collect::<Vec<_>>();
    expect_none(
        &silent,
        "Start each with //!: what it is, what it owns, what is absent",
    );
}

#[test]
fn source_lines_fit_in_100_columns() {
    let mut long = Vec::new();
    for file in files(&[".rs", ".sh", ".py", ".mjs", ".cjs", "Justfile"]) {
        // TOML is exempt, because its inline tables cannot be wrapped. So are a single long word
        // and a long string literal, which rustfmt does not break either.
        let quoted = |line: &str| {
            line.split('"')
                .skip(1)
                .step_by(2)
                .any(|text| text.len() > 50)
        };
        let too_long =
            |line: &str| line.chars().count() > 100 && line.trim().contains(' ') && !quoted(line);
        long.extend(lines_where(&file.path, &file.text, too_long));
    }
    expect_none(&long, "Wrap at 100 columns");
}

#[test]
fn a_markdown_page_has_exactly_one_title() {
    let mut wrong = Vec::new();
    for file in files(&[".md"]) {
        let mut in_code = false;
        let mut titles = 0;
        for line in file.text.lines() {
            in_code ^= line.trim_start().starts_with("```");
            titles += usize::from(!in_code && line.starts_with("# "));
        }
        if titles != 1 {
            wrong.push(format!("{}: {titles} titles", file.path));
        }
    }
    expect_none(&wrong, "One line with '# ' per page, the first");
}

#[test]
fn links_lead_to_files_and_headings_that_exist() {
    let pages = files(&[".md"]);
    expect_none(&links::broken(&pages), "Link to what is there now");
    let lost = SourceFile {
        path: "docs/lost.md".into(),
        text: "# A page\n[a](../README.md), [b](#a-page), `[c](c.md)`, [d](#b), [e](e.md)\n".into(),
    };
    let found = links::broken(&[lost]);
    assert_eq!(found, ["docs/lost.md: #b", "docs/lost.md: e.md"]);
}

#[test]
fn only_the_upgrade_page_names_the_commits_of_releases() {
    let names_one = |line: &str| {
        let commits = ["c884998", "46b5426", "2d29d3f"];
        commits.iter().any(|commit| line.contains(commit))
    };
    let mut found = Vec::new();
    for file in files(&[".md"]) {
        if file.path != "docs/operate/upgrade.md" {
            found.extend(lines_where(&file.path, &file.text, names_one));
        }
    }
    expect_none(&found, "Name the version");
}

#[test]
fn the_index_links_to_every_page_of_the_manual() {
    let index = fs::read_to_string(root().join("docs/README.md")).expect("the index is there");
    let mut unlisted = Vec::new();
    for file in files(&[".md"]) {
        if let Some(page) = file.path.strip_prefix("docs/")
            && page != "README.md"
            && !page.starts_with("contributing/")
            && !index.contains(&format!("]({page}"))
        {
            unlisted.push(file.path);
        }
    }
    expect_none(&unlisted, "Add the page to docs/README.md");
}

/// Two ADRs written at the same time can easily get the same number.
#[test]
fn decisions_are_numbered_without_repetition() {
    let mut seen = Vec::new();
    let mut wrong = Vec::new();
    for file in files(&[".md"]) {
        let name = file.path.strip_prefix("docs/contributing/adr/");
        let Some(name) = name.filter(|name| *name != "README.md") else {
            continue;
        };
        let number = name.split('-').next().unwrap_or_default().to_owned();
        let title = format!("# {}.", number.trim_start_matches('0'));
        if seen.contains(&number) || !file.text.starts_with(&title) {
            wrong.push(file.path.clone());
        }
        seen.push(number);
    }
    assert!(
        !seen.is_empty(),
        "the decisions are in docs/contributing/adr"
    );
    expect_none(
        &wrong,
        "A decision has a number of its own, also in its title",
    );
}

#[test]
fn no_leftovers_are_committed() {
    // The words are concatenated so that this file does not match itself.
    let words = [
        ["to", "do!("].concat(),
        ["db", "g!("].concat(),
        ["unimple", "mented!("].concat(),
    ];
    let marks = [
        ["FIX", "ME"].concat(),
        ["XX", "X"].concat(),
        ["TO", "DO"].concat(),
    ];
    let mut found = Vec::new();
    for file in files(&[".rs"]) {
        let code = file.code();
        let has_word = |line: &str| words.iter().any(|word| line.contains(word.as_str()));
        found.extend(lines_where(&file.path, &code, has_word));
        let has_mark = |line: &str| {
            let mut tokens = line.split(|c: char| !c.is_ascii_alphanumeric());
            tokens.any(|token| marks.iter().any(|mark| mark == token))
        };
        found.extend(lines_where(&file.path, &file.comments(), has_mark));
    }
    expect_none(
        &found,
        "Finish it, or say in the documentation what is missing",
    );
}

#[test]
fn integration_tests_do_not_sleep() {
    let mut found = Vec::new();
    for file in files(&[".rs"]) {
        let path = &file.path;
        let is_test = path.contains("/tests/") && !path.contains("/src/");
        let is_helper = path.starts_with("compat-tests/src/") && !path.contains("/bin/");
        if is_test || is_helper {
            let sleeps = |line: &str| line.contains("thread::sleep");
            found.extend(lines_where(path, &file.code(), sleeps));
        }
    }
    expect_none(
        &found,
        "Wait for a condition with `ottla_testkit::wait`, or use its `pace` or `let_pass`",
    );
}

#[test]
fn no_file_is_named_for_nothing() {
    let empty = [
        "utils", "util", "common", "misc", "impls", "helper", "helpers", "help",
    ];
    let nameless = files(&[".rs", ".py", ".sh"])
        .into_iter()
        .filter(|file| {
            let name = file.path.rsplit('/').next().unwrap_or_default();
            let stem = name.split('.').next().unwrap_or_default();
            empty.contains(&stem) || file.path.split('/').any(|part| empty.contains(&part))
        })
        .map(|file| file.path)
        .collect::<Vec<_>>();
    expect_none(&nameless, "Name a file for what is in it");
}

#[test]
fn every_module_file_is_declared_by_its_parent() {
    let sources = files(&[".rs"]);
    let mut dead = Vec::new();
    for file in sources.iter().filter(|file| file.path.contains("/src/")) {
        let (folder, name) = file.path.rsplit_once('/').expect("it has a folder");
        let stem = name.trim_end_matches(".rs");
        if ["lib", "main", "build"].contains(&stem) || folder.ends_with("/bin") {
            continue;
        }
        let parents = [
            format!("{folder}.rs"),
            format!("{folder}/mod.rs"),
            format!("{folder}/lib.rs"),
            format!("{folder}/main.rs"),
        ];
        let declares = |parent: &SourceFile| {
            let declaration = format!("mod {stem};");
            parents.contains(&parent.path) && parent.code().contains(&declaration)
        };
        if !sources.iter().any(declares) {
            dead.push(file.path.clone());
        }
    }
    expect_none(
        &dead,
        "No module declares these files: declare or delete them",
    );
}

/// Cargo does not discover test files automatically in a crate with a single integration test
/// binary.
#[test]
fn every_test_file_is_a_module_or_a_test_target() {
    let mut unused = Vec::new();
    for file in files(&[".rs"]) {
        let in_tests = file.path.split_once("/tests/");
        let Some((member, name)) = in_tests.filter(|(_, name)| !name.contains('/')) else {
            continue;
        };
        let read = |path: &str| fs::read_to_string(root().join(member).join(path));
        let Ok(main) = read("tests/main.rs") else {
            continue;
        };
        let stem = name.trim_end_matches(".rs");
        let is_module = main.lines().any(|line| line == format!("mod {stem};"));
        let is_target = read("Cargo.toml").is_ok_and(|it| it.contains(&format!("= \"{stem}\"")));
        if stem != "main" && !is_module && !is_target {
            unused.push(file.path);
        }
    }
    expect_none(&unused, "These tests never run: declare them in main.rs");
}

#[test]
fn paths_named_in_comments_and_pages_exist() {
    let mut missing = Vec::new();
    for file in files(&[".rs", ".md", "Justfile"]) {
        let text = if file.path.ends_with(".rs") {
            file.comments()
        } else {
            file.text.clone()
        };
        for (index, line) in text.lines().enumerate() {
            for path in layers::named_paths(line) {
                if !layers::path_exists(&root(), &file.path, path) {
                    missing.push(format!("{}:{}: {path}", file.path, index + 1));
                }
            }
        }
    }
    expect_none(&missing, "Name the file where it is now");
}

#[test]
fn no_page_or_comment_names_a_place_of_one_machine() {
    let places = [
        ["/ro", "ot/"].concat(),
        ["/wo", "rk/"].concat(),
        ["/ho", "me/"].concat(),
    ];
    let mut found = Vec::new();
    let endings = [
        ".rs", ".md", ".sh", ".toml", ".py", ".mjs", "Justfile", "run", "test", "setup",
    ];
    for file in files(&endings) {
        let names_place = |line: &str| places.iter().any(|place| line.contains(place.as_str()));
        found.extend(lines_where(&file.path, &file.text, names_place));
    }
    expect_none(
        &found,
        "Use $HOME, a temporary folder, or a path from the root of the clone",
    );
}

#[test]
fn every_private_tag_is_listed_with_its_level() {
    let page = fs::read_to_string(root().join("docs/contributing/feature-levels.md"))
        .expect("the page is there");
    let mut unlisted = Vec::new();
    for tag in private_tags::ALL {
        let cells = format!("| {} | {} |", tag.number, tag.level);
        for api in tag.apis {
            let api = format!("{api:?}");
            if !page
                .lines()
                .any(|row| row.contains(&api) && row.contains(&cells))
            {
                unlisted.push(format!("| {api} {cells}"));
            }
        }
    }
    expect_none(
        &unlisted,
        "Add a row to docs/contributing/feature-levels.md",
    );
}

/// Kafka's own tags are small numbers. Ottla's private tags start at 10,000.
#[test]
fn private_tags_are_declared_only_in_their_table() {
    let is_private_tag = |line: &str| {
        let declared = line.split_once("TAG: i32 = ");
        let declared = declared.or_else(|| line.split_once("TAG: u32 = "));
        declared.is_some_and(|(_, number)| number.matches(char::is_numeric).count() >= 5)
    };
    let mut found = Vec::new();
    for file in files(&[".rs"]) {
        found.extend(lines_where(&file.path, &file.code(), is_private_tag));
    }
    let table = "protocol/src/private_tags.rs";
    let (inside, outside): (Vec<_>, Vec<_>) = found
        .into_iter()
        .partition(|place| place.starts_with(table));
    assert_eq!(
        inside.len(),
        private_tags::ALL.len(),
        "declarations are recognised"
    );
    expect_none(&outside, &format!("Declare the tag in {table}"));
}

#[test]
fn crates_depend_only_downwards() {
    expect_none(
        &layers::wrong_dependencies(&root()),
        "See docs/contributing/architecture.md for the arrows",
    );
}

#[test]
fn the_architecture_page_names_every_crate() {
    expect_none(
        &layers::undescribed_crates(&root()),
        "Describe it in docs/contributing/architecture.md",
    );
}

#[test]
fn each_thing_is_named_only_where_it_lives() {
    let mut found = Vec::new();
    let sources = files(&[".rs"]);
    let tests = test_files(&sources);
    for file in sources.iter().filter(|file| !tests.contains(&file.path)) {
        let code = file.code_outside_tests();
        for rule in layers::NAMES {
            if rule.applies_to(&file.path) {
                let names_it = |line: &str| layers::names(line, rule.word);
                let places = lines_where(&file.path, &code, names_it);
                let explain = |place: String| format!("{place}   [{}: {}]", rule.word, rule.reason);
                found.extend(places.into_iter().map(explain));
            }
        }
    }
    expect_none(&found, "Move it to where it lives, or go through the seam");
}

#[test]
fn no_cycle_is_larger_than_a_module_with_its_children() {
    let mut found = Vec::new();
    for member in ["broker", "server", "replica", "services/http", "cli"] {
        let folder = format!("{member}/src/");
        let mut sources = files(&[".rs"]);
        sources.retain(|file| file.path.starts_with(&folder));
        found.extend(cycles::forbidden(&sources, &folder));
    }
    expect_none(
        &found,
        "Move shared types down, and pass the parts instead of the whole",
    );
}

#[test]
fn a_planted_cycle_is_found() {
    let cycles_with = |code_of_b: &str| {
        let sources = [
            ("lib", "mod a;\nmod b;\npub use a::A;\n"),
            ("a", "mod child;\nuse child::C;\n"),
            (
                "a/child",
                "use super::*;\nuse crate::{b::{self, B}, a as parent,};\n",
            ),
            ("b", code_of_b),
        ];
        let sources = sources.map(|(name, text)| SourceFile {
            path: format!("x/src/{name}.rs"),
            text: text.to_owned(),
        });
        cycles::forbidden(&sources, "x/src/")
    };
    let harmless = "// crate::a::A\nuse std::a::A;\n#[cfg(test)]\nuse crate::a::A;\n";
    assert_eq!(cycles_with(harmless), [""; 0]);
    assert_eq!(
        cycles_with("fn f() { super::a::g(); }\n"),
        ["x/src/: a -> a::child; a::child -> a, b; b -> a"]
    );
    assert_eq!(
        cycles_with("use crate::A;\n"),
        ["x/src/: crate -> a; a -> a::child; a::child -> a, b; b -> crate"]
    );
}

/// Pins the lexer's behaviour, because all the other rules depend on it.
#[test]
fn strings_and_comments_are_told_apart_from_code() {
    let file = SourceFile {
        path: "example.rs".into(),
        text: "let a = \"x // y\"; // why \"so\"\n\
               let b = r#\"unsafe\"#; /* c /* d */ */ let c = '\"';\n\
               #[cfg(test)]\nmod tests {\n    use std::fs;\n}\nfn last<'a>() {}\n"
            .into(),
    };
    let code = file.code();
    assert!(
        !code.contains("why") && !code.contains('y') && !code.contains("unsafe"),
        "{code}"
    );
    assert!(code.contains("let c = '\"';"), "{code}");
    assert!(file.comments().contains("why \"so\"") && file.comments().contains("c /* d"));
    let outside = file.code_outside_tests();
    assert!(
        !outside.contains("std::fs") && outside.contains("fn last<'a>"),
        "{outside}"
    );
}
