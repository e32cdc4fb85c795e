//! An HTTP address, either given by the user or derived from a broker's `ottla.http.listeners`. Its
//! origin determines whether a password may be sent to it.

use std::net::IpAddr;

use ottla_client::cluster::Cluster;
use ottla_security::Secret;
use percent_encoding::percent_decode_str;
use ureq::http::Uri;

use crate::access::{Properties, protocol};
use crate::fault::{Fault, Outcome};

const HTTP_LISTENERS: &str = "ottla.http.listeners";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    /// Given by the user with a scheme. An explicit `http://` counts as consent to plaintext.
    Named,
    Guessed,
    /// From a repository's `.ottla.toml`, which is untrusted.
    Project,
}

pub(crate) struct Address {
    /// The URL without credentials and without a trailing slash.
    pub(crate) url: String,
    /// The `USER:PASSWORD` part of the original URL.
    pub(crate) user_info: Option<Secret>,
    pub(crate) origin: Origin,
}

impl Address {
    /// Parses a URL or `host:port`.
    pub(crate) fn named(text: &str) -> Outcome<Address> {
        let text = text.trim();
        let (scheme, rest, origin) = match text.split_once("://") {
            Some((scheme, rest)) => (scheme.to_ascii_lowercase(), rest, Origin::Named),
            None => ("http".to_owned(), text, Origin::Guessed),
        };
        let (user_info, rest) = match rest.rsplit_once('@') {
            Some((pair, rest)) => (
                Some(Secret::new(Vec::from_iter(percent_decode_str(pair)))),
                rest,
            ),
            None => (None, rest),
        };
        let url = format!("{scheme}://{}", rest.trim_end_matches('/'));
        if !matches!(scheme.as_str(), "http" | "https") || url.parse::<Uri>().is_err() {
            return Err(Fault::usage(format!("\"{url}\" is not an HTTP address"))
                .hint("use http://HOST:PORT or https://HOST:PORT"));
        }
        Ok(Address {
            url,
            user_info,
            origin,
        })
    }

    /// Derives the HTTP address of a broker from its configuration and its advertised host.
    pub(crate) fn of_broker(
        cluster: &mut Cluster,
        node_id: i32,
        properties: &Properties,
    ) -> Outcome<Option<Address>> {
        let listeners = cluster
            .broker_config(node_id, HTTP_LISTENERS)?
            .unwrap_or_default();
        let address = cluster.address(node_id);
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        Ok(reachable(&listeners, host, protocol(properties)?.has_tls()))
    }

    /// Returns the HTTP address of the first broker that reports a reachable one.
    pub(crate) fn of_cluster(
        cluster: &mut Cluster,
        properties: &Properties,
    ) -> Outcome<Option<Address>> {
        for node_id in cluster.broker_ids()? {
            if let Some(found) = Address::of_broker(cluster, node_id, properties)? {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    pub(super) fn has_tls(&self) -> bool {
        self.url.starts_with("https:")
    }

    pub(super) fn is_loopback(&self) -> bool {
        self.url
            .parse()
            .is_ok_and(|url: Uri| url.host().is_some_and(is_loopback))
    }

    pub(super) fn may_receive_passwords(&self) -> bool {
        self.is_loopback()
            || match self.origin {
                Origin::Named => true,
                Origin::Guessed => self.has_tls(),
                Origin::Project => false,
            }
    }
}

fn is_loopback(host: &str) -> bool {
    let number = host.trim_matches(['[', ']']).parse::<IpAddr>();
    host == "localhost" || number.is_ok_and(|number| number.is_loopback())
}

/// Picks a listener that is reachable from this machine, given that the broker is reached at
/// `host`. Prefers HTTPS only if the Kafka connection uses TLS, because only then is the broker's
/// certificate known to be trusted.
fn reachable(listeners: &str, host: &str, speaks_tls: bool) -> Option<Address> {
    let all = listeners.split(',').filter_map(|listener| {
        let (scheme, address) = listener.trim().split_once("://")?;
        let (bound, port) = address.trim_end_matches('/').rsplit_once(':')?;
        let port: u16 = port.parse().ok().filter(|port| *port != 0)?;
        let host = match bound {
            "" | "0.0.0.0" | "[::]" => host,
            bound if is_loopback(bound) && !is_loopback(host) => return None,
            // The certificate is issued for the broker's advertised host name.
            _ if scheme == "https" => host,
            bound => bound,
        };
        Some(Address {
            url: format!("{scheme}://{host}:{port}"),
            user_info: None,
            origin: Origin::Guessed,
        })
    });
    all.min_by_key(|address| address.has_tls() != speaks_tls)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listener_on_loopback_is_asked_only_on_the_same_machine() {
        let here = |listeners| Some(reachable(listeners, "127.0.0.1", false)?.url);
        let there = |listeners| Some(reachable(listeners, "kafka1", false)?.url);
        assert_eq!(
            here("http://127.0.0.1:8080").unwrap(),
            "http://127.0.0.1:8080"
        );
        assert_eq!(there("http://127.0.0.1:8080"), None);
        assert_eq!(there("http://0.0.0.0:8080").unwrap(), "http://kafka1:8080");
        assert_eq!(
            there("http://localhost:1,http://:80").unwrap(),
            "http://kafka1:80"
        );
        assert_eq!(
            here("http://127.0.0.1:0"),
            None,
            "the port is not in the configuration"
        );
        assert_eq!(here(""), None);
    }

    #[test]
    fn no_password_goes_in_the_clear_to_a_guessed_address_off_loopback() {
        let guessed = |host, tls| {
            reachable("http://:1,https://:2", host, tls)
                .unwrap()
                .may_receive_passwords()
        };
        assert!(guessed("[::1]", false) && guessed("kafka1", true));
        assert!(!guessed("kafka1", false) && !guessed("127.example.test", false));
        let named = |text| Address::named(text).unwrap();
        assert!(named("http://kafka1:1").may_receive_passwords());
        assert!(!named("kafka1:1").may_receive_passwords());
        assert!(!named("localhost:1@kafka1:1").may_receive_passwords());
        let of_project = Address {
            origin: Origin::Project,
            ..named("https://kafka1")
        };
        assert!(!of_project.may_receive_passwords());
    }
}
