//! Finds, from a broker's configuration, the listeners that accept remote connections without
//! authentication.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ottla_client::cluster::Cluster;
use ottla_client::configuration::{Resource, describe};

use crate::fault::Outcome;

pub(super) fn open_listeners(cluster: &mut Cluster, broker: i32) -> Outcome<Vec<String>> {
    cluster.metadata(Some(&[]), false)?;
    let described = describe(&Resource::Broker(broker), cluster)?;
    let keys = described.iter().flat_map(|result| &result.configs);
    Ok(find_open_listeners(
        &keys
            .filter_map(|one| Some((one.name.as_str(), one.value.as_deref()?)))
            .collect(),
    ))
}

fn find_open_listeners(keys: &BTreeMap<&str, &str>) -> Vec<String> {
    let list = |key: &str| {
        keys.get(key)
            .into_iter()
            .flat_map(|all| all.split(','))
            .map(str::trim)
    };
    let authenticates = |listener: &str| {
        let name = listener.split(':').next().unwrap_or_default();
        let mut map = list("listener.security.protocol.map").filter_map(|one| one.split_once(':'));
        let protocol = map
            .find(|one| one.0.eq_ignore_ascii_case(name))
            .map_or(name, |one| one.1);
        let own = format!("listener.name.{}.ssl.client.auth", name.to_lowercase());
        let client_auth = keys
            .get(own.as_str())
            .or_else(|| keys.get("ssl.client.auth"));
        match protocol.trim().to_uppercase().as_str() {
            "PLAINTEXT" => false,
            "SSL" => client_auth == Some(&"required"),
            _ => true,
        }
    };
    let (closed, mut open): (Vec<_>, Vec<_>) =
        list("listeners").partition(|one| authenticates(one));
    if closed.is_empty() || keys.get("ottla.http.anonymous") == Some(&"true") {
        open.extend(list("ottla.http.listeners"));
        open.extend(list("ottla.schema.registry.listeners"));
    }
    open.into_iter()
        .filter(|one| is_remotely_reachable(one))
        .map(str::to_owned)
        .collect()
}

fn is_remotely_reachable(listener: &str) -> bool {
    let address = listener
        .split_once("://")
        .and_then(|(_, rest)| rest.rsplit_once(':'));
    address.is_some_and(
        |(host, _)| match host.trim_matches(['[', ']']).parse::<IpAddr>() {
            Ok(address) => !address.is_loopback(),
            Err(_) => !host.eq_ignore_ascii_case("localhost"),
        },
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encryption_alone_keeps_nobody_out() {
        let mut keys = BTreeMap::from([
            (
                "listeners",
                "IN://:1, SSL://db:2,SASL_SSL://:3,PLAINTEXT://[::1]:4",
            ),
            ("listener.security.protocol.map", "IN:SSL"),
            ("listener.name.in.ssl.client.auth", "required"),
            ("ottla.http.listeners", "http://0.0.0.0:80"),
        ]);
        assert_eq!(find_open_listeners(&keys), ["SSL://db:2"]);
        keys.insert("listeners", "PLAINTEXT://:1");
        assert_eq!(
            find_open_listeners(&keys),
            ["PLAINTEXT://:1", "http://0.0.0.0:80"]
        );
    }
}
