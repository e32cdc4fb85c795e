//! The state that the logins of all connections share.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::ArcSwapOption;
use ottla_config::memory::Budget;
use ottla_config::{Config, ListenerName};
use ottla_security::sasl::{BearerRules, KeySet, Offer, TokenCredentials, Why};

use super::revocations::Revocations;
use crate::observe::log_rate_limiter::LogRateLimiter;
use crate::request::memory_budget::MemoryBudget;

/// The signing keys of one listener's identity provider. Logins never wait for the keys to be
/// fetched.
pub struct SigningKeys {
    pub rules: BearerRules,
    pub current: ArcSwapOption<KeySet>,
    /// Set when a token was signed with an unknown key, which suggests that the provider has new
    /// keys.
    pub missed: AtomicBool,
}

pub struct Logins {
    pub keys: BTreeMap<ListenerName, Arc<SigningKeys>>,
    pub memory: Arc<MemoryBudget>,
    pub failures: LogRateLimiter,
    pub(crate) revocations: Arc<Revocations>,
    pub(super) tokens: Option<TokenCredentials>,
}

impl Logins {
    pub(crate) fn new(config: &Config) -> Logins {
        let has_http = config.all_http_listeners().next().is_some();
        if has_http && offers(config).next().is_some() && http_offers(config).next().is_none() {
            tracing::warn!(
                "no user can log in over HTTP, because every SASL listener also requires a client \
                 certificate; use only https:// listeners for HTTP, and set \
                 listener.name.https.ssl.client.auth=required"
            );
        }
        for listener in config.sasl.with_unsigned_tokens() {
            tracing::warn!(
                %listener,
                "anybody can log in as any user, because ottla.sasl.allow.unsigned.tokens is set; \
                 use it only for tests"
            );
        }
        let keys = offers(config).filter_map(|(listener, offer)| {
            let keys = SigningKeys {
                rules: offer.bearer.clone()?,
                current: ArcSwapOption::empty(),
                missed: AtomicBool::new(false),
            };
            Some((listener.clone(), Arc::new(keys)))
        });
        Logins {
            keys: keys.collect(),
            memory: MemoryBudget::new(config.memory.bytes_for(Budget::LOGINS) as u64),
            failures: LogRateLimiter::default(),
            revocations: Arc::default(),
            tokens: config.tokens.secret_key.clone().map(TokenCredentials::new),
        }
    }

    pub(crate) fn note_refusal(&self, listener: &ListenerName, why: Why) {
        if let (Why::UnknownKey, Some(keys)) = (why, self.keys.get(listener)) {
            keys.missed.store(true, Ordering::Relaxed);
        }
    }
}

/// Returns the SASL configuration of each client listener.
fn offers(config: &Config) -> impl Iterator<Item = (&ListenerName, &Arc<Offer>)> {
    let names = config.listeners.iter().map(|listener| &listener.name);
    names.filter_map(|name| Some((name, config.sasl.offer(name)?)))
}

pub(super) fn http_offers(config: &Config) -> impl Iterator<Item = (&ListenerName, &Arc<Offer>)> {
    offers(config).filter(|(listener, _)| config.http_takes_logins_of(listener))
}
