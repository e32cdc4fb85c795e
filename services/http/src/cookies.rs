//! The console's logins. A cookie holds a random token, which stands for the credentials that this
//! broker keeps in memory. A session ends when its user is deleted, or when the credentials fail
//! their next check: after the login's lifetime if it has one, and otherwise with each request.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::http::{HeaderMap, header};
use ottla_security::{Principal, Secret};
use parking_lot::Mutex;
use rand::distr::{Alphanumeric, SampleString as _};
use rand::rngs::StdRng;

use crate::login::Login;

const LIFETIME: Duration = Duration::from_secs(12 * 3600);
const SESSIONS_MAX: usize = 1024;
/// The limit for one user, so that one user's logins do not end the sessions of others.
const SESSIONS_PER_USER_MAX: usize = 32;
const TOKEN_LETTERS: usize = 43;

struct Session {
    token: Secret,
    login: Arc<Login>,
    began: Instant,
}

pub(crate) struct Cookies {
    /// The cookie's name. It includes the port, because browsers share cookies among the ports of
    /// a host, where several brokers may run.
    name: String,
    /// The sessions by the hash of their token.
    sessions: Mutex<BTreeMap<u64, Session>>,
    hasher: RandomState,
}

impl Cookies {
    pub(crate) fn new(name: String) -> Cookies {
        Cookies {
            name,
            sessions: Mutex::default(),
            hasher: RandomState::new(),
        }
    }

    fn token<'a>(&self, headers: &'a HeaderMap) -> Option<&'a [u8]> {
        let all = headers.get_all(header::COOKIE).into_iter();
        all.flat_map(|line| line.as_bytes().split(|byte| *byte == b';'))
            .find_map(|pair| {
                pair.trim_ascii()
                    .strip_prefix(self.name.as_bytes())?
                    .strip_prefix(b"=")
            })
    }

    pub(crate) fn is_sent(&self, headers: &HeaderMap) -> bool {
        self.token(headers).is_some()
    }

    /// Returns the login of the request's session, if it has one that has not ended.
    pub(crate) fn login(&self, headers: &HeaderMap, now: Instant) -> Option<Arc<Login>> {
        let token = self.token(headers)?;
        let sessions = self.sessions.lock();
        let session = sessions.get(&self.hasher.hash_one(token))?;
        (session.token == Secret::new(token) && now < session.began + LIFETIME)
            .then(|| Arc::clone(&session.login))
    }

    /// Stores the result of checking the credentials of the request's session again.
    pub(crate) fn renew(&self, headers: &HeaderMap, login: &Arc<Login>) {
        let key = self.token(headers).map(|token| self.hasher.hash_one(token));
        let mut sessions = self.sessions.lock();
        if let Some(session) = key.and_then(|key| sessions.get_mut(&key)) {
            session.login = Arc::clone(login);
        }
    }

    /// Begins a session, and returns the value of the `Set-Cookie` header.
    pub(crate) fn begin(&self, login: Arc<Login>, is_https: bool, now: Instant) -> String {
        let token = Alphanumeric.sample_string(&mut rand::make_rng::<StdRng>(), TOKEN_LETTERS);
        let mut sessions = self.sessions.lock();
        sessions.retain(|_, one| now < one.began + LIFETIME);
        let is_own = |one: &Session| one.login.user.principal == login.user.principal;
        let own = sessions.values().filter(|one| is_own(one)).count();
        if own >= SESSIONS_PER_USER_MAX || sessions.len() >= SESSIONS_MAX {
            let oldest = sessions
                .iter()
                .min_by_key(|(_, one)| (!is_own(one), one.began));
            if let Some(key) = oldest.map(|(key, _)| *key) {
                sessions.remove(&key);
            }
        }
        let session = Session {
            token: Secret::new(&*token),
            login,
            began: now,
        };
        sessions.insert(self.hasher.hash_one(token.as_bytes()), session);
        self.set_cookie(&token, if is_https { "; Secure" } else { "" })
    }

    /// Ends the request's session, and returns its user.
    pub(crate) fn end(&self, headers: &HeaderMap) -> Option<Principal> {
        let key = self.hasher.hash_one(self.token(headers)?);
        self.sessions
            .lock()
            .remove(&key)
            .map(|one| one.login.user.principal.clone())
    }

    /// Returns the value of the `Set-Cookie` header that removes the cookie.
    pub(crate) fn removal(&self) -> String {
        self.set_cookie("", "; Max-Age=0")
    }

    fn set_cookie(&self, token: &str, more: &str) -> String {
        format!(
            "{}={token}; Path=/; HttpOnly; SameSite=Strict{more}",
            self.name
        )
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use ottla_broker::security::login::Admitted;

    use super::*;

    /// Logs in, and returns the headers of the browser's next request.
    fn log_in(cookies: &Cookies, user: &'static str, now: Instant) -> HeaderMap {
        let admitted = Admitted::unlimited(Principal::user(user));
        let login = Login::new(admitted, Secret::new(user), [127, 0, 0, 1].into());
        let set = cookies.begin(login, false, now);
        let sent = format!("theme=dark; {}", set.split(';').next().unwrap());
        HeaderMap::from_iter([(header::COOKIE, sent.parse().unwrap())])
    }

    #[test]
    fn a_session_ends_with_its_lifetime_or_its_logout() {
        let cookies = Cookies::new("ottla".to_owned());
        let now = Instant::now();
        let headers = log_in(&cookies, "ann", now);
        assert_eq!(
            cookies.login(&headers, now).unwrap().header,
            Secret::new("ann")
        );
        assert!(cookies.login(&headers, now + LIFETIME).is_none());
        assert_eq!(cookies.end(&headers), Some(Principal::user("ann")));
        assert!(cookies.login(&headers, now).is_none());
    }

    #[test]
    fn many_logins_of_one_user_end_only_that_users_oldest_sessions() {
        let cookies = Cookies::new("ottla".to_owned());
        let now = Instant::now();
        let [other, first] = ["ann", "bob"].map(|user| log_in(&cookies, user, now));
        for _ in 0..=SESSIONS_MAX {
            log_in(&cookies, "bob", now + Duration::from_secs(1));
        }
        assert!(cookies.login(&other, now).is_some());
        assert!(cookies.login(&first, now).is_none());
        assert_eq!(cookies.sessions.lock().len(), SESSIONS_PER_USER_MAX + 1);
    }
}
