//! Fetches when and why a group last rebalanced. The Kafka protocol does not expose this, but an
//! Ottla broker does over HTTP. The address comes from `--http`, or else from the coordinator's
//! `ottla.http.listeners`.

use std::time::Duration;

use ottla_client::cluster::Cluster;
use ottla_client::group::view::GroupView;
use ottla_client::values::show_time;
use serde_json::{Value, json};

use crate::arguments::ClientArgs;
use crate::fault::{Exit, Fault, Outcome};
use crate::http::{Address, HttpClient, path_segment};

/// A short timeout, because this information is optional. It does not apply if `--http` is given.
const HTTP_TIMEOUT: Duration = Duration::from_millis(500);

/// The time and reason of a group's last rebalance.
pub(super) struct LastRebalance {
    at_ms: i64,
    reason: String,
}

impl LastRebalance {
    pub(super) fn json(&self) -> Value {
        json!({ "at": show_time(self.at_ms), "at_ms": self.at_ms, "reason": self.reason })
    }

    pub(super) fn text(&self) -> String {
        format!("{}: {}", show_time(self.at_ms), self.reason)
    }
}

/// Returns the last rebalance, or `None` if it is unknown. A failed request is an error only if
/// `http` (host:port or a URL) is given.
pub(super) fn last(
    cluster: &mut Cluster,
    view: &GroupView,
    http: Option<&str>,
    client: &ClientArgs,
) -> Outcome<Option<LastRebalance>> {
    let properties = client.properties()?;
    if let Some(address) = http {
        let site = HttpClient::new(Address::named(address)?, &properties, client.timeout)?;
        let address = &site.address.url;
        return ask(cluster, view, &site).map_err(|why| {
            let what = format!(
                "cannot get the last rebalance of group \"{}\" from {address}",
                view.group
            );
            Fault::new("E1107", Exit::Unreachable, what)
                .why(why)
                .hint("--http needs the HTTP listener of an Ottla broker")
        });
    }
    let Some(address) = Address::of_broker(cluster, view.coordinator, &properties)? else {
        return Ok(None);
    };
    let site = HttpClient::new(address, &properties, HTTP_TIMEOUT).ok();
    Ok(site.and_then(|site| ask(cluster, view, &site).ok()?))
}

fn ask(
    cluster: &mut Cluster,
    view: &GroupView,
    site: &HttpClient,
) -> Result<Option<LastRebalance>, String> {
    let path = format!("/admin/consumer-groups/{}", path_segment(&view.group));
    let (status, body) = site.json("GET", &path)?;
    if status != 200 {
        let detail = body["detail"].as_str().unwrap_or("no reason given");
        return Err(format!("the server returned status {status}: {detail}"));
    }
    // Another cluster may have a group of the same name.
    let ours = cluster.metadata(Some(&[]), false).ok();
    let ours = ours.and_then(|metadata| metadata.cluster_id);
    let theirs = body["cluster_id"].as_str();
    if ours.as_ref().map(|id| id.as_str()) != theirs {
        return Err("the server belongs to another cluster".to_owned());
    }
    let last = &body["last_rebalance"];
    Ok(last["at_ms"].as_i64().map(|at_ms| LastRebalance {
        at_ms,
        reason: last["reason"].as_str().unwrap_or_default().to_owned(),
    }))
}
