//! Authenticates requests by password (`Basic`) or token (`Bearer`), accepting the same credentials
//! as the Kafka listeners. The console gets a cookie that stands for them (`cookies.rs`).

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::http::StatusCode;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use ottla_broker::broker::Broker;
use ottla_broker::security::login::revocations::CredentialWatch;
use ottla_broker::security::login::{Admitted, by_bearer, by_password};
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

/// A successful login. What a request has opened with it, such as a stream, lasts only as long as a
/// Kafka connection with the same credentials would.
pub(crate) struct Login {
    pub(crate) user: Identity,
    /// The value of the `Authorization` header.
    pub(crate) header: Secret,
    pub(crate) checked: Instant,
    lifetime: Option<Duration>,
    watch: Option<Arc<CredentialWatch>>,
}

impl Login {
    pub(crate) fn new(admitted: Admitted, header: Secret, host: IpAddr) -> Arc<Login> {
        Arc::new(Login {
            user: Identity::new(admitted.principal, host),
            header,
            checked: Instant::now(),
            lifetime: admitted.lifetime_ms.map(Duration::from_millis),
            watch: admitted.watch,
        })
    }

    /// Whether the password has been deleted. HTTP takes no delegation tokens, which also expire.
    fn is_revoked(&self) -> bool {
        self.watch
            .as_ref()
            .is_some_and(|watch| watch.valid_until_ms() < i64::MAX)
    }

    pub(crate) fn must_not_be_revoked(&self) -> Answer<()> {
        match self.is_revoked() {
            true => Err(refused("the user has been deleted")),
            false => Ok(()),
        }
    }

    /// Returns whether the credentials must be checked again, or `None` if they have no lifetime.
    pub(crate) fn is_due(&self) -> Option<bool> {
        self.lifetime
            .map(|lifetime| self.checked.elapsed() >= lifetime)
    }

    /// Returns the error once the credential is deleted. A change is noticed within a second.
    pub(crate) async fn revocation(&self) -> Problem {
        loop {
            tokio::time::sleep(Duration::from_secs(1)).await;
            if let Err(problem) = self.must_not_be_revoked() {
                return problem;
            }
        }
    }
}

/// The login of a session, which is renewed for as long as its credentials stay valid.
pub(crate) struct KeptLogin(Mutex<Arc<Login>>);

impl KeptLogin {
    pub(crate) fn new(login: Arc<Login>) -> Arc<KeptLogin> {
        Arc::new(KeptLogin(Mutex::new(login)))
    }

    /// Takes over the credentials of a later request of the same user, such as a new password.
    pub(crate) fn adopt(&self, later: &KeptLogin) {
        let later = Arc::clone(&later.0.lock());
        let mut login = self.0.lock();
        if !login.is_revoked() {
            *login = later;
        }
    }

    /// Fails if the login has ended. It may use milliseconds of CPU time.
    pub(crate) fn must_last(&self, node: &Node) -> Answer<()> {
        let login = Arc::clone(&self.0.lock());
        login.must_not_be_revoked()?;
        if login.is_due() == Some(true) {
            let renewed = check(&*node.broker()?, login.header.clone(), login.user.host);
            let why = "the password has been changed, or the token has expired";
            *self.0.lock() = renewed.ok_or_else(|| refused(why))?;
        }
        Ok(())
    }
}

#[derive(Default)]
pub(crate) struct Logins {
    /// Recent logins, keyed by a hash of the header and the host.
    cache: Mutex<BTreeMap<u64, Arc<Login>>>,
    hasher: RandomState,
    /// Allows one check at a time, so that wrong passwords use at most one core.
    checks: Permits<1>,
}

impl Logins {
    fn recall(&self, key: u64, header: &Secret) -> Option<Arc<Login>> {
        let login = self.cache.lock().get(&key).cloned()?;
        let is_recent = login.checked.elapsed() < CACHE_TTL && !login.is_revoked();
        (login.header == *header && is_recent).then_some(login)
    }

    fn keep(&self, key: u64, login: &Arc<Login>) {
        let mut cache = self.cache.lock();
        cache.retain(|_, one| one.checked.elapsed() < CACHE_TTL);
        if cache.len() < CACHE_ENTRIES_MAX {
            cache.insert(key, Arc::clone(login));
        }
    }
}

/// Authenticates a request. Returns `None` on a broker that does not distinguish users, where an
/// `Authorization` header is assumed to be meant for a proxy.
pub(crate) async fn identify(
    node: &Node,
    logins: &Arc<Logins>,
    header: Option<Secret>,
    host: IpAddr,
) -> Answer<Option<Arc<Login>>> {
    if !node.config.distinguishes_users() {
        return Ok(None);
    }
    node.must_be_ready()?;
    let header = match header {
        Some(header) if header.expose().len() <= HEADER_BYTES_MAX => header,
        Some(_) => return Err(refused("the Authorization header is too long")),
        None if node.config.http_needs_login() => {
            return Err(refused("this broker requires authentication"));
        }
        None => {
            let anonymous = Admitted::unlimited(Principal::anonymous());
            return Ok(Some(Login::new(anonymous, Secret::default(), host)));
        }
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
        Ok(shared
            .recall(key, &header)
            .or_else(|| check(&broker, header, host).inspect(|login| shared.keep(key, login))))
    });
    let Some(user) = checked.await? else {
        tokio::time::sleep_until((began + FAILURE_DELAY).into()).await;
        return Err(refused("the user, the password or the token is wrong"));
    };
    Ok(Some(user))
}

fn check(broker: &Broker, header: Secret, host: IpAddr) -> Option<Arc<Login>> {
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
    let login = found.map(|admitted| Login::new(admitted, header, host));
    let user = login
        .as_ref()
        .map_or_else(|| Identity::new(claimed, host), |it| it.user.clone());
    broker.audit.login(&user, how, login.is_some());
    login
}

fn refused(detail: &str) -> Problem {
    let hint = "send a PLAIN or SCRAM user name and password (curl -u USER), or `Authorization: \
         Bearer TOKEN`; a Kafka listener must offer that mechanism";
    Problem::new(StatusCode::UNAUTHORIZED, "E1610", detail, hint)
}
