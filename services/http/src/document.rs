//! Generates pages of `docs/reference/` from the route tables and their OpenAPI descriptions. A
//! test checks that the pages match the tables.

use std::fmt::Write as _;

use serde_json::Value;

use crate::change::DRY_RUN;
use crate::route::{Api, JSON};
use crate::table::API;
use crate::{openapi, registry};

const INTRODUCTION: &str = "\
# HTTP routes

This page lists every route with an example. [http.md](../use/http.md) describes the rules.
The examples build on each other and run unchanged against a new `ottla dev`; `...` marks omitted
text. A broker serves the schema of each response at `/docs` and `/openapi.json`. The page is
generated from the table in `services/http/src/table.rs`.

A route with the input `dry_run` takes [all its inputs](../use/http.md#changes-and-dry-runs) from
the query or from the body. The tables name the usual place.

Any route may also return these responses:

";

const OF_REGISTRY: &str = "\
# Routes of the schema registry

This page lists every route with an example. [The REST API](schemas/rest.md) describes the
addresses, permissions and error codes. The examples build on each other and run unchanged against
a new `ottla dev`; `...` marks omitted text. The page is generated from the table in
`services/http/src/registry/table.rs`.

Any route may also return these responses:

";

/// Returns the pages, each with its file name.
pub(crate) fn pages() -> [(&'static str, String); 2] {
    [
        ("http.md", page(&API, INTRODUCTION)),
        (
            "schema-registry.md",
            page(&registry::table::API, OF_REGISTRY),
        ),
    ]
}

fn page(api: &Api, introduction: &str) -> String {
    let described = openapi::document(api);
    let mut page = introduction.to_owned() + &answers(api.answers_of_all);
    for route in api.routes {
        let method = route.method;
        let path = route.path;
        let help = route.help;
        let _ = write!(page, "## {method} {path}\n\n{help}\n\n");
        page += &inputs(&described["paths"][path][method.to_lowercase()]);
        if !matches!(route.answers, [(200, _)]) {
            page += &answers(route.answers);
        }
        let example = format!("$ {}\n{}", route.curl(api.address), route.example.output);
        let _ = write!(page, "```console\n{}\n```\n\n", example.trim_end());
    }
    page.pop();
    page
}

fn table(head: &str, rows: impl Iterator<Item = String>) -> String {
    match rows.map(|row| format!("| {row} |\n")).collect::<String>() {
        rows if rows.is_empty() => rows,
        rows => format!("| {head} |\n|---|---|\n{rows}\n"),
    }
}

fn answers(answers: &[(u16, &str)]) -> String {
    table(
        "status | when",
        answers
            .iter()
            .map(|(status, when)| format!("{status} | {when}")),
    )
}

fn inputs(operation: &Value) -> String {
    let text = |value: &Value| value.as_str().unwrap_or_default().replace('\n', " ");
    let parameters = operation["parameters"].as_array().into_iter().flatten();
    let (dry_run, parameters): (Vec<_>, Vec<_>) = parameters.partition(|it| it["name"] == DRY_RUN);
    let dry_run = dry_run
        .iter()
        .map(|_| format!("`{DRY_RUN}` | Checks the request, and changes nothing."));
    let parameters = parameters.into_iter();
    let parameters = parameters.filter(|one| one["in"] != "path").map(|one| {
        let [place, name, meaning] = ["in", "name", "description"].map(|key| text(&one[key]));
        format!("{place} `{name}` | {meaning}")
    });
    let body = &operation["requestBody"]["content"][JSON]["schema"];
    let whole = body
        .get("description")
        .map(|meaning| format!("body | {}", text(meaning)));
    let fields = body["properties"].as_object().into_iter().flatten();
    let fields = fields.filter(|(name, _)| *name != DRY_RUN);
    let fields = fields.map(|(name, one)| format!("body `{name}` | {}", text(&one["description"])));
    let rows = parameters.chain(whole).chain(fields).chain(dry_run);
    table("input | meaning", rows)
}
