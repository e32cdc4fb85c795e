//! A subscription to the metrics of clients (KIP-714): which clients push what, and how often.

use std::collections::BTreeMap;
use std::sync::Arc;

use regex::Regex;

use crate::key::{GrammarError, split_list};
use crate::keys::client_metrics_key;

/// What a pattern may take when it is compiled.
const PATTERN_BYTES_MAX: usize = 256 << 10;
const PATTERNS_MAX: usize = 16;

/// What of a client a pattern is held against.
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
    /// Prefixes of names; `*` for all.
    pub metrics: Vec<String>,
    pub interval_ms: i32,
    patterns: Vec<(Selector, Regex)>,
}

impl Subscription {
    /// From the keys that are set for it; `None` if one of them cannot be read.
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

    /// Whether it is for the client of which `tell` tells: every pattern must match.
    pub fn matches(&self, tell: impl Fn(Selector) -> String) -> bool {
        let mut patterns = self.patterns.iter();
        patterns.all(|(selector, pattern)| pattern.is_match(&tell(*selector)))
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
    let expected = GrammarError("a regular expression behind the =, as in client_id=billing-.*");
    Ok((selector, built.map_err(|_| expected)?))
}
