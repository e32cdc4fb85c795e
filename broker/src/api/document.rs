//! Generates the protocol reference page, `docs/reference/apis.md`, from `APIS`. A test checks that
//! the page matches the table.

use std::fmt::Write as _;

use ottla_protocol::api as wire;

use super::{APIS, Api, Versions};

const INTRODUCTION: &str = "\
# Protocol

This page lists the APIs that a broker serves on its Kafka listeners. *Versions* are the versions
that it advertises in ApiVersions and fully implements. A request with any other key or version
closes the connection, except that an unsupported version of ApiVersions is answered in version 0.
From the *flexible* version on, headers and bodies carry tagged fields.

APIs that Ottla does not implement are not in the table. GetTelemetrySubscriptions and
PushTelemetry are advertised only while a
[subscription](../operate/monitoring.md#metrics-of-clients) exists.

A controller listener serves the APIs that are marked in the last column, for tools with
[`--bootstrap-controller`](../operate/cluster.md#administer-the-controllers).

This page is generated from the table in `broker/src/api.rs`.

| key | API | versions | flexible from | [rights](permissions.md) required | controllers |
|--:|---|---|--:|---|---|
";

/// Returns the list of fuzz targets. Each line has the key, name, minimum and maximum version of
/// one API.
pub fn fuzz_targets() -> String {
    let mut list = "# Generated from the table in broker/src/api.rs.\n".to_owned();
    for api in APIS {
        let min = api.serve.min;
        let max = api.serve.max;
        let _ = writeln!(list, "{} {} {min} {max}", api.key, api.name);
    }
    list
}

/// Renders the whole reference page.
pub fn page() -> String {
    let mut page = INTRODUCTION.to_owned();
    for api in APIS {
        let flexible = wire::facts(api.key).map(|facts| facts.flexible_from);
        let flexible = flexible.filter(|from| *from <= api.serve.max);
        let flexible = flexible.map_or_else(|| "never".to_owned(), |from| from.to_string());
        let rights = Vec::from_iter(api.rights.iter().map(ToString::to_string)).join(", ");
        let _ = writeln!(
            page,
            "| {} | {} | {} | {flexible} | {rights} | {} |",
            api.key,
            api.name,
            versions(api),
            if api.is_on_controllers { "yes" } else { "" }
        );
    }
    page
}

fn versions(api: &Api) -> String {
    if api.advertise == api.serve {
        return range(api.serve);
    }
    format!("{}, served from {}", range(api.advertise), api.serve.min)
}

fn range(versions: Versions) -> String {
    match versions {
        Versions { min, max } if min == max => min.to_string(),
        Versions { min, max } => format!("{min}-{max}"),
    }
}
