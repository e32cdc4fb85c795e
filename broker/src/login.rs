//! What the logins of all connections share, and the same users for HTTP. The steps of one Kafka
//! connection are in `connection/gate.rs`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::ArcSwapOption;
use ottla_config::{Config, ListenerName};
use ottla_security::credential::ScramMechanism::{Sha256, Sha512};
use ottla_security::sasl::{BearerRules, KeySet, Known, Mechanism, Offer, TokenCredentials, Why};
use ottla_security::{Principal, Secret};

use crate::broker::Broker;
use crate::request_memory::RequestMemory;
use crate::seldom::Seldom;

/// For the large requests of all who have not logged in. Users have theirs apart from it.
const STRANGERS_BYTES_MAX: u64 = 32 << 20;

/// The keys of one listener's identity provider. No login waits for them to be fetched.
pub struct SigningKeys {
    pub rules: BearerRules,
    pub current: ArcSwapOption<KeySet>,
    /// A token came that none of them has signed: the provider may have new ones.
    pub missed: AtomicBool,
}

pub struct Logins {
    pub keys: BTreeMap<ListenerName, Arc<SigningKeys>>,
    pub memory: Arc<RequestMemory>,
    pub failures: Seldom,
    tokens: Option<TokenCredentials>,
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
            memory: RequestMemory::new(Some(STRANGERS_BYTES_MAX)),
            failures: Seldom::default(),
            tokens: config.tokens.secret_key.clone().map(TokenCredentials::new),
        }
    }

    pub(crate) fn note_refusal(&self, listener: &ListenerName, why: Why) {
        if let (Why::UnknownKey, Some(keys)) = (why, self.keys.get(listener)) {
            keys.missed.store(true, Ordering::Relaxed);
        }
    }
}

/// Of the listeners for clients.
fn offers(config: &Config) -> impl Iterator<Item = (&ListenerName, &Arc<Offer>)> {
    let names = config.listeners.iter().map(|listener| &listener.name);
    names.filter_map(|name| Some((name, config.sasl.offer(name)?)))
}

fn http_offers(config: &Config) -> impl Iterator<Item = (&ListenerName, &Arc<Offer>)> {
    offers(config).filter(|(listener, _)| config.http_takes_logins_of(listener))
}

/// Lends whom a listener knows at this moment.
pub(crate) fn with_known<T>(
    broker: &Broker,
    listener: &ListenerName,
    offer: &Offer,
    check: impl FnOnce(&Known<'_>) -> T,
) -> T {
    let keys = broker.logins.keys.get(listener);
    check(&Known {
        offer,
        stored: &broker.metadata.image().credentials,
        tokens: broker.logins.tokens.as_ref(),
        keys: keys.and_then(|keys| keys.current.load_full()).as_deref(),
        now_ms: broker.clock.wall_ms(),
    })
}

/// A user of PLAIN or SCRAM, if a listener for clients offers that mechanism. May compute for
/// milliseconds.
pub fn by_password(broker: &Broker, user: &str, password: &Secret) -> Option<Principal> {
    let (config, image, none) = (&broker.config, broker.metadata.image(), Offer::default());
    let of_brokers = config
        .replication
        .listener
        .as_ref()
        .and_then(|name| config.sasl.offer(name));
    let known = Known {
        stored: &image.credentials,
        ..Known::configured(of_brokers.map_or(&none, |offer| offer))
    };
    let is_plain = http_offers(config).any(|(_, offer)| offer.has_plain(user, password));
    let is_scram = |mechanism| {
        http_offers(config).any(|(_, offer)| offer.has(Mechanism::Scram(mechanism)))
            && known.has_scram(mechanism, user, password)
    };
    (is_plain || (is_scram(Sha256) | is_scram(Sha512))).then(|| Principal::user(user))
}

/// The subject of a token that any listener for clients accepts.
pub fn by_bearer(broker: &Broker, token: &str) -> Option<Principal> {
    http_offers(&broker.config).find_map(|(listener, offer)| {
        let user = with_known(broker, listener, offer, |known| known.bearer(token));
        let user = user.inspect_err(|why| broker.logins.note_refusal(listener, *why));
        Some(user.ok()?.principal)
    })
}
