//! Authenticates requests by password (`Basic`) or token (`Bearer`), accepting the same credentials
//! as the Kafka listeners. The console gets a cookie that stands for them (`cookies.rs`).

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::http::{HeaderValue, StatusCode};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use ottla_broker::broker::Broker;
use ottla_broker::security::login::{by_bearer, by_password};
use ottla_security::{Identity, Principal, Secret};
use parking_lot::Mutex;

use crate::permits::Permits;
use crate::problem::{Answer, Problem};
use crate::state::{Node, run_blocking};

/// How long a successful login is cached, since checking a password takes milliseconds. A changed
/// password or an expired token remains valid for this long.
const CACHE_TTL: Duration = Duration::from_secs(2);
const CACHE_ENTRIES_MAX: usize = 1024;
const HEADER_BYTES_MAX: usize = 16 << 10;
const FAILURE_DELAY: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(crate) struct Logins {
    /// Recent logins, keyed by a hash of the header and the host. Each has the header itself and
    /// the time of the check.
    cache: Mutex<BTreeMap<u64, (Secret, Identity, Instant)>>,
    hasher: RandomState,
    /// Allows one check at a time, so that wrong passwords use at most one core.
    checks: Permits<1>,
}

impl Logins {
    fn recall(&self, key: u64, header: &Secret) -> Option<Identity> {
        let cache = self.cache.lock();
        let (known, user, at) = cache.get(&key)?;
        (known == header && at.elapsed() < CACHE_TTL).then(|| user.clone())
    }

    fn keep(&self, key: u64, header: Secret, user: &Identity) {
        let mut cache = self.cache.lock();
        cache.retain(|_, (.., at)| at.elapsed() < CACHE_TTL);
        if cache.len() < CACHE_ENTRIES_MAX {
            cache.insert(key, (header, user.clone(), Instant::now()));
        }
    }
}

/// Authenticates a request. Returns `None` on a broker that does not distinguish users, where an
/// `Authorization` header is assumed to be meant for a proxy.
pub(crate) async fn identify(
    node: &Node,
    logins: &Arc<Logins>,
    header: Option<HeaderValue>,
    host: IpAddr,
) -> Answer<Option<Identity>> {
    if !node.config.distinguishes_users() {
        return Ok(None);
    }
    node.must_be_ready()?;
    let header = match header {
        Some(header) if header.len() <= HEADER_BYTES_MAX => Secret::new(header.as_bytes()),
        Some(_) => return Err(refused("the Authorization header is too long")),
        None if node.config.http_needs_login() => {
            return Err(refused("this broker requires authentication"));
        }
        None => return Ok(Some(Identity::new(Principal::anonymous(), host))),
    };
    let key = logins.hasher.hash_one((header.expose(), host));
    if let Some(user) = logins.recall(key, &header) {
        return Ok(Some(user));
    }
    let broker = node.broker()?;
    let shared = Arc::clone(logins);
    let began = Instant::now();
    // All connections of a busy user get here at the same time. Look in the cache again, so that
    // one check serves them all.
    let checked = run_blocking(&logins.checks, move || {
        Ok(shared.recall(key, &header).or_else(|| {
            check(&broker, &header, host).inspect(|user| shared.keep(key, header, user))
        }))
    });
    let Some(user) = checked.await? else {
        tokio::time::sleep_until((began + FAILURE_DELAY).into()).await;
        return Err(refused("the user, the password or the token is wrong"));
    };
    Ok(Some(user))
}

fn check(broker: &Broker, header: &Secret, host: IpAddr) -> Option<Identity> {
    let (scheme, rest) = str::from_utf8(header.expose()).ok()?.split_once(' ')?;
    let (how, claimed, found) = match scheme.to_ascii_lowercase().as_str() {
        "bearer" => (
            "HTTP Bearer",
            Principal::anonymous(),
            by_bearer(broker, rest.trim()),
        ),
        "basic" => {
            let pair = String::from_utf8(BASE64.decode(rest.trim()).ok()?).ok()?;
            let (user, password) = pair.split_once(':')?;
            (
                "HTTP Basic",
                Principal::user(user),
                by_password(broker, user, &Secret::new(password)),
            )
        }
        _ => return None,
    };
    let is_known = found.is_some();
    let user = Identity::new(found.unwrap_or(claimed), host);
    broker.audit.login(&user, how, is_known);
    is_known.then_some(user)
}

fn refused(detail: &str) -> Problem {
    let hint = "send a PLAIN or SCRAM user name and password (curl -u USER), or `Authorization: \
         Bearer TOKEN`; a Kafka listener must offer that mechanism";
    Problem::new(StatusCode::UNAUTHORIZED, "E1610", detail, hint)
}
