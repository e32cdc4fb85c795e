//! Rejects cross-site requests. Browsers send credentials automatically, and request bodies need no
//! particular content type, so without this check any page that an operator opens could write to a
//! broker.
//!
//! A page of another site is recognized by `Origin` or `Sec-Fetch-Site`. A site whose own name
//! resolves to the broker's address (DNS rebinding) is recognized by `Host`.

use std::net::IpAddr;

use axum::http::{HeaderMap, Method, StatusCode};
use ottla_config::{Config, Listener};

use crate::problem::{Answer, Problem};

/// Domain names with these suffixes cannot be registered publicly.
const LOCAL_ENDINGS: [&str; 4] = [".localhost", ".local", ".internal", ".svc"];

/// Which cross-site checks apply to a route.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    /// Reachable under any host name, for probes, scrapers and links. Modifying requests from other
    /// sites are still rejected, because browsers send an `Origin` with them.
    AnyName,
    Guarded,
    /// A GET with side effects. An image on another site's page sends such a request without an
    /// `Origin`, so a browser must prove that the request comes from this site.
    ChangingGet,
}

/// Rejects remote clients if all Kafka listeners are on loopback. An operator who opens the HTTP
/// port for a scraper does not thereby intend to expose the topics to the network.
pub(crate) fn admit_address(access: Access, peer: IpAddr, config: &Config) -> Answer<()> {
    if access == Access::AnyName
        || peer.to_canonical().is_loopback()
        || !config.http_hosts.is_empty()
        || !config.listeners.iter().all(Listener::is_loopback)
    {
        return Ok(());
    }
    let detail = "this broker's Kafka listeners are on loopback only, so this route rejects \
         remote clients too";
    let hint = "to allow remote clients, add the broker's host name or address to ottla.http.hosts";
    Err(Problem::new(StatusCode::FORBIDDEN, "E1601", detail, hint))
}

pub(crate) fn admit(
    access: Access,
    method: &Method,
    headers: &HeaderMap,
    config: &Config,
) -> Answer<()> {
    // A header that is not valid text gets a value that matches nothing.
    let text = |name: &str| {
        headers
            .get(name)
            .map(|value| value.to_str().unwrap_or("?."))
    };
    let host = text("host").unwrap_or_default();
    let origin = text("origin");
    if access == Access::AnyName && (method.is_safe() || origin.is_none()) {
        return Ok(());
    }
    let refused =
        |detail: String, hint| Err(Problem::new(StatusCode::FORBIDDEN, "E1601", detail, hint));
    if !is_known(name_in(host), config) {
        let hint = "use the broker's IP address, or add the name to ottla.http.hosts";
        return refused(format!("this broker does not know the name {host}"), hint);
    }
    let is_this_site = |url: &str| {
        let site = url.split('/').nth(2);
        site.is_some_and(|site| site.eq_ignore_ascii_case(host))
    };
    let is_admitted = match (text("sec-fetch-site"), origin) {
        // The browser's `Sec-Fetch-Site` is reliable even if a proxy has changed the host.
        (Some(site), _) => site == "same-origin" || (site == "none" && origin.is_none()),
        (None, Some(origin)) => is_this_site(origin),
        (None, None) => {
            let is_browser = headers.contains_key("accept-language")
                && text("user-agent").is_some_and(|agent| agent.starts_with("Mozilla/"));
            access != Access::ChangingGet
                || !is_browser
                || text("referer").is_some_and(is_this_site)
        }
    };
    if is_admitted {
        Ok(())
    } else {
        refused(
            "the request comes from a page of another site".to_owned(),
            "use the console at /, or a client other than a browser",
        )
    }
}

/// Returns the host name without the port, and without the brackets of an IPv6 address.
fn name_in(host: &str) -> &str {
    match host.strip_prefix('[') {
        Some(rest) => rest.split(']').next(),
        None => host.split(':').next(),
    }
    .unwrap_or_default()
}

fn is_known(name: &str, config: &Config) -> bool {
    if !name.contains('.') || name.parse::<IpAddr>().is_ok() {
        return true;
    }
    let name = name.trim_end_matches('.').to_ascii_lowercase();
    let kafka = config.advertised_listeners.iter().map(|one| &one.host);
    let http = config.all_http_listeners().map(|one| &one.host);
    let mut named = kafka.chain(http).chain(&config.http_hosts);
    LOCAL_ENDINGS.iter().any(|ending| name.ends_with(ending))
        || named.any(|known| known == "*" || name_in(known).eq_ignore_ascii_case(&name))
}
