//! A client metrics subscription (KIP-714): which clients push which metrics, and how often.

use std::collections::BTreeMap;
use std::sync::Arc;

use regex::Regex;

use crate::key::{GrammarError, split_list};
use crate::keys::client_metrics_key;

/// The maximum compiled size of a pattern.
const PATTERN_BYTES_MAX: usize = 256 << 10;
const PATTERNS_MAX: usize = 16;

/// The client attribute that a pattern is matched against.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Selector {
    InstanceId,
    ClientId,
    SoftwareName,
    SoftwareVersion,
    SourceAddress,
    SourcePort,
}

#[derive(Debug)]
pub struct Subscription {
    /// Metric name prefixes, or `*` for all metrics.
    pub metrics: Vec<String>,
    pub interval_ms: i32,
    patterns: Vec<(Selector, Regex)>,
}

impl Subscription {
    /// Builds a subscription from its configuration entries. Returns `None` if one of them is
    /// invalid.
    pub fn of(set: &BTreeMap<Arc<str>, Arc<str>>) -> Option<Subscription> {
        let text = |name: &str| match set.get(name) {
            Some(text) => Some(&**text),
            None => client_metrics_key(name)?.default,
        };
        Some(Subscription {
            metrics: split_list(text("metrics")?),
            interval_ms: text("interval.ms")?.trim().parse().ok()?,
            patterns: patterns(text("match")?).ok()?,
        })
    }

    /// Returns true if every pattern matches the client whose attributes `attribute` returns.
    pub fn matches(&self, attribute: impl Fn(Selector) -> String) -> bool {
        let mut patterns = self.patterns.iter();
        patterns.all(|(selector, pattern)| pattern.is_match(&attribute(*selector)))
    }
}

pub(crate) fn patterns(list: &str) -> Result<Vec<(Selector, Regex)>, GrammarError> {
    let pairs = split_list(list);
    if pairs.len() > PATTERNS_MAX {
        return Err(GrammarError("at most 16 pairs"));
    }
    pairs.iter().map(|pair| pattern(pair)).collect()
}

fn pattern(pair: &str) -> Result<(Selector, Regex), GrammarError> {
    let (name, pattern) = pair.split_once('=').unwrap_or_default();
    let selector = match name.trim() {
        "client_instance_id" => Selector::InstanceId,
        "client_id" => Selector::ClientId,
        "client_software_name" => Selector::SoftwareName,
        "client_software_version" => Selector::SoftwareVersion,
        "client_source_address" => Selector::SourceAddress,
        "client_source_port" => Selector::SourcePort,
        _ => {
            return Err(GrammarError(
                "selector=pattern, with the selector client_id, client_instance_id, \
                 client_software_name, client_software_version, client_source_address or \
                 client_source_port",
            ));
        }
    };
    let built = crate::java_pattern::whole(pattern.trim(), PATTERN_BYTES_MAX);
    let expected = GrammarError("a regular expression after the =, as in client_id=billing-.*");
    Ok((selector, built.map_err(|_| expected)?))
}
