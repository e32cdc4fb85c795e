//! Serves the files of `console/`, which are embedded unchanged in the binary.

use std::collections::BTreeSet;

use axum::Json;
use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse, Response};
use serde_json::json;

use crate::input::{Path, accepted};
use crate::problem::{Answer, Problem};
use crate::route::Route;

pub(crate) const HTML: &str = "text/html; charset=utf-8";
pub(crate) const SCRIPT: &str = "text/javascript; charset=utf-8";
pub(crate) const STYLE: &str = "text/css; charset=utf-8";
pub(crate) const PICTURE: &str = "image/svg+xml";
/// The content security policy: no resources from other hosts, no HTML built from strings, and no
/// framing by other sites.
const POLICY: &str = "default-src 'self'; base-uri 'none'; form-action 'none'; \
                      frame-ancestors 'none'; require-trusted-types-for 'script'";

macro_rules! files {
    ($($kind:ident: $($name:literal)+;)+) => {
        &[$($(($name, $kind, include_str!(concat!("../console/", $name)))),+),+]
    };
}

const PAGE: &str = include_str!("../console/index.html");
const FILES: &[(&str, &str, &str)] = files! {
    STYLE: "style.css";
    PICTURE: "icon.svg";
    SCRIPT: "address.js" "api.js" "blame.js" "brokers.js" "charts.js" "clients.js" "config.js"
        "copies.js" "data_formats.js"
        "dead_letters.js" "diff.js" "docs.js" "dom.js" "download.js" "format.js"
        "groups.js" "history.js" "json.js" "login.js" "main.js" "messages.js" "moves.js"
        "origin.js" "overview.js" "produce.js" "record.js" "revert.js" "rights.js" "scan.js"
        "schema_changes.js" "schemas.js" "security.js" "state.js" "tables.js" "timeline.js"
        "times.js" "topic_changes.js" "topics.js" "transactions.js" "undo.js" "undo_report.js"
        "undo_rules.js" "values.js" "write.js" "writers.js";
};

fn served(kind: &'static str, text: &'static str) -> Response {
    (
        [
            (header::CONTENT_TYPE, kind),
            (header::CONTENT_SECURITY_POLICY, POLICY),
        ],
        text,
    )
        .into_response()
}

/// Serves the console to a browser, and a list of the paths to any other client.
pub(crate) fn index(headers: &HeaderMap, routes: &[Route]) -> Response {
    // Java's built-in HTTP client also lists text/html first, but does not list XHTML.
    if accepted(headers).contains("application/xhtml+xml") || accepted(headers) == "text/html" {
        return served(HTML, PAGE);
    }
    let paths = routes.iter().map(|route| route.path);
    let paths: BTreeSet<_> = paths.filter(|path| *path != "/").collect();
    Json(json!({ "name": "ottla", "version": env!("CARGO_PKG_VERSION"), "paths": paths }))
        .into_response()
}

pub(crate) async fn page() -> Response {
    served(HTML, PAGE)
}

pub(crate) async fn file(Path(file): Path<String>) -> Answer<Response> {
    let found = FILES.iter().find(|(name, ..)| *name == file);
    let (_, kind, text) = found.ok_or_else(|| Problem::not_found(&format!("/console/{file}")))?;
    Ok(served(kind, text))
}
