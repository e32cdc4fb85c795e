//! Authentication state shared by all connections, and authentication of the same users over HTTP.
//! The SASL exchange of a single Kafka connection is in `connection/authenticator.rs`.

pub mod logins;

use ottla_config::ListenerName;
use ottla_security::credential::ScramMechanism::{Sha256, Sha512};
use ottla_security::sasl::{Known, Mechanism, Offer};
use ottla_security::{Principal, Secret};

use crate::broker::Broker;

use logins::http_offers;

/// Calls `check` with the credentials that a listener currently accepts.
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

/// Authenticates a PLAIN or SCRAM user by password, if a client listener offers that mechanism. May
/// use milliseconds of CPU time.
pub fn by_password(broker: &Broker, user: &str, password: &Secret) -> Option<Principal> {
    let config = &broker.config;
    let image = broker.metadata.image();
    let none = Offer::default();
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

/// Returns the subject of a bearer token, if any client listener accepts the token.
pub fn by_bearer(broker: &Broker, token: &str) -> Option<Principal> {
    http_offers(&broker.config).find_map(|(listener, offer)| {
        let user = with_known(broker, listener, offer, |known| known.bearer(token));
        let user = user.inspect_err(|why| broker.logins.note_refusal(listener, *why));
        Some(user.ok()?.principal)
    })
}
