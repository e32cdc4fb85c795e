//! Authentication state shared by all connections, and authentication of the same users over HTTP.
//! The SASL exchange of a single Kafka connection is in `connection/authenticator.rs`.

pub mod logins;
pub mod revocations;

use std::sync::Arc;

use ottla_config::ListenerName;
use ottla_security::credential::ScramMechanism::{Sha256, Sha512};
use ottla_security::sasl::{Known, Mechanism, Offer, User};
use ottla_security::{Principal, Secret};

use crate::broker::Broker;

use logins::http_offers;
use revocations::CredentialWatch;

/// The longest session lifetime reported. Clients convert it to nanoseconds or store it in 32-bit
/// timers.
const SESSION_MS_MAX: u64 = i32::MAX as u64;

/// A user who has logged in, and what ends that login.
#[derive(Clone, Debug)]
pub struct Admitted {
    pub principal: Principal,
    /// After this time the user must log in again, because of the token's expiry or
    /// `connections.max.reauth.ms`.
    pub lifetime_ms: Option<u64>,
    /// Set if the cluster stores the credential.
    pub watch: Option<Arc<CredentialWatch>>,
}

impl Admitted {
    pub fn unlimited(principal: Principal) -> Admitted {
        Admitted {
            principal,
            lifetime_ms: None,
            watch: None,
        }
    }

    pub(crate) fn new(broker: &Broker, user: User, session_ms: Option<u64>) -> Admitted {
        let remaining = |end: i64| end.saturating_sub(broker.clock.wall_ms()).max(1);
        let of_token = user.until_ms.map(|end| remaining(end).unsigned_abs());
        let watch = |id| broker.logins.revocations.watch(id, &broker.metadata);
        Admitted {
            principal: user.principal,
            lifetime_ms: session_ms
                .into_iter()
                .chain(of_token)
                .min()
                .map(|ms| ms.min(SESSION_MS_MAX)),
            watch: user.credential.map(watch),
        }
    }
}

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
pub fn by_password(broker: &Broker, user: &str, password: &Secret) -> Option<Admitted> {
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
    let offers = || http_offers(config).map(|(_, offer)| offer);
    let plain = offers().any(|offer| offer.has_plain(user, password));
    let plain = plain.then(|| (Mechanism::Plain, User::named(user)));
    let scram = |hash| {
        let mechanism = Mechanism::Scram(hash);
        offers().find(|offer| offer.has(mechanism))?;
        Some((mechanism, known.scram_user(hash, user, password)?))
    };
    // Both hashes are computed, so that the time does not show which credential the user has.
    let (mechanism, user) =
        plain.or_else(|| [Sha256, Sha512].map(scram).into_iter().flatten().next())?;
    let session_ms = offers()
        .filter_map(|offer| offer.session_ms(mechanism))
        .min();
    Some(Admitted::new(broker, user, session_ms))
}

/// Authenticates the subject of a bearer token, if any client listener accepts the token.
pub fn by_bearer(broker: &Broker, token: &str) -> Option<Admitted> {
    http_offers(&broker.config).find_map(|(listener, offer)| {
        let user = with_known(broker, listener, offer, |known| known.bearer(token));
        let user = user.inspect_err(|why| broker.logins.note_refusal(listener, *why));
        let session_ms = offer.session_ms(Mechanism::OauthBearer);
        Some(Admitted::new(broker, user.ok()?, session_ms))
    })
}
