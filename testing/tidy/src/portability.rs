//! Checks that the commands of the README and the manual avoid forms that fail on macOS, which has
//! BSD's tools, bash 3.2 and zsh. It matches known forms as text, and does not parse the shell.

use regex::RegexSet;

use super::expect_none;
use super::source::files;

/// A form that only GNU's tools or a newer bash accept.
struct Form {
    pattern: &'static str,
    example: &'static str,
    replacement: &'static str,
}

const FORMS: &[Form] = &[
    Form {
        pattern: r"\bdate (-u )?(-u?[dI]|\S*%\d*N)",
        example: "date +%s%3N",
        replacement: "sleep 1; date -u +%FT%TZ; sleep 1",
    },
    Form {
        pattern: r"\bsed( -\w+)* -[En]*i ",
        example: "sed -i s/a/b/ file",
        replacement: "sed -i.bak s/a/b/ file",
    },
    Form {
        pattern: r"(^|[$;&|(`] ?)timeout (-|\d)",
        example: "$ timeout 5 ottla consume t",
        replacement: "a flag that ends the command",
    },
    Form {
        pattern: r"\b(sha\d+sum|md5sum|nproc|shuf|tac)\b",
        example: "sha256sum file",
        replacement: "shasum, getconf, sort or awk",
    },
    Form {
        pattern: r"\b(base64 -w|grep( -\w+)* -\w*P|stat -c|du -\w*b|ps -L|xargs -d|head -[nc] ?-)",
        example: "grep -oP x",
        replacement: "an option that POSIX defines",
    },
    Form {
        pattern: concat!(
            r"(^|[$;&|(`] ?)(cat|cp|cut|date|df|du|head|ln|ls|mkdir|mv|rm|sed|stat|tail|tr|wc)",
            r"( -\w+)* --\w",
        ),
        example: "ls | wc --lines",
        replacement: "the short option",
    },
    Form {
        pattern: r"\bsource <\(|\b(mapfile|readarray|declare -A|wait -n)\b|\|& |&>>",
        example: "source <(ottla completion bash)",
        replacement: "a form of bash 3.2, such as eval",
    },
    Form {
        pattern: r#"\bcurl [^'"`|]*\?"#,
        example: "curl localhost:8080/a?b=c",
        replacement: "quotes around the URL, which zsh takes for a file pattern",
    },
];

fn patterns() -> RegexSet {
    RegexSet::new(FORMS.iter().map(|form| form.pattern)).expect("valid patterns")
}

fn is_checked(path: &str) -> bool {
    let in_manual = path.starts_with("docs/") && !path.starts_with("docs/contributing/");
    path == "README.md" || in_manual
}

#[test]
fn the_manual_uses_no_form_that_macos_lacks() {
    let patterns = patterns();
    let mut found = Vec::new();
    for page in files(&[".md"]).iter().filter(|page| is_checked(&page.path)) {
        for (index, line) in page.text.lines().enumerate() {
            for matched in patterns.matches(line.trim()) {
                let replacement = FORMS[matched].replacement;
                found.push(format!("{}:{}: use {replacement}", page.path, index + 1));
            }
        }
    }
    expect_none(&found, "Write the command so that it also works on macOS");
}

#[test]
fn each_form_is_found_and_its_replacement_is_accepted() {
    let patterns = patterns();
    for form in FORMS {
        assert!(patterns.is_match(form.example), "{}", form.example);
        assert!(!patterns.is_match(form.replacement), "{}", form.replacement);
    }
}
