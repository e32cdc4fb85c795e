//! The reference page of HTTP, generated from `ROUTES`: `docs/reference/http.md`. A test keeps page
//! and table equal.

use std::fmt::Write as _;

use super::table::ROUTES;

const INTRODUCTION: &str = "\
# HTTP

A broker answers on the addresses of `ottla.http.listeners`: `http://127.0.0.1:8080` if nothing else
is said. If nothing is said and that port is taken, it starts without HTTP and logs a warning. There
is no authentication.

Answers are JSON, `/metrics` excepted. Errors are `application/problem+json` with a sentence in
`detail`. Every route also answers 405 to another method and 413 to a body of more than 64 KiB; any
other path is a 404. This page is generated from the table in `http/src/table.rs`.
";

/// The whole page.
pub fn page() -> String {
    let mut page = INTRODUCTION.to_owned();
    for route in ROUTES {
        let (method, path, help) = (route.method, route.path, route.help);
        let _ = write!(page, "\n## {method} {path}\n\n{help}\n\n");
        if !route.parameters.is_empty() {
            page.push_str("| parameter | meaning |\n|---|---|\n");
            for (name, meaning) in route.parameters {
                let _ = writeln!(page, "| {name} | {meaning} |");
            }
            page.push('\n');
        }
        page.push_str("| answer | when |\n|---|---|\n");
        for (status, when) in route.answers {
            let _ = writeln!(page, "| {status} | {when} |");
        }
        let (arguments, output) = route.example;
        let path = path
            .replace("{group}", "billing")
            .replace("{topic}", "greetings");
        let command = format!("curl -s {arguments} localhost:8080{path}").replace("  ", " ");
        let _ = write!(page, "\n```text\n$ {command}\n{output}\n```\n");
    }
    page
}
