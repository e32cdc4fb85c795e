//! Host name lookups through the system's resolver.
//!
//! A lookup is never cut short, because the resolver asks the second name server only after it has
//! waited some seconds for the first. Only the first lookup of a name makes its callers wait that
//! long: later ones continue in the background, while the callers use the previous addresses. At
//! most one lookup of a name runs at a time.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

/// The result of a lookup, good or bad, is reused for this long. Reconnect loops therefore do not
/// flood the name server.
const REUSED_FOR: Duration = Duration::from_millis(500);
/// How long a lookup may run before callers fall back on the previous addresses.
const FALLBACK_DELAY: Duration = Duration::from_millis(100);
/// A lookup that takes longer than this is logged.
const SLOW: Duration = Duration::from_secs(1);
/// Names also come from the metadata of other clusters, so their number must be bounded.
const NAMES_MAX: usize = 4_096;

type Lookup = dyn Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync;

static SYSTEM: LazyLock<Resolver> = LazyLock::new(|| {
    let lookup = |host: &str| Ok((host, 0).to_socket_addrs()?.collect());
    Resolver::new(Arc::new(lookup), REUSED_FOR)
});

/// Returns the addresses of `host`, at least one, in the order in which they should be tried.
pub fn resolve(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    if let Ok(ip) = host.parse::<IpAddr>() {
        return Ok(vec![SocketAddr::new(ip, port)]);
    }
    let mut addresses = SYSTEM.addresses(host)?;
    addresses.iter_mut().for_each(|one| one.set_port(port));
    Ok(addresses)
}

struct Resolver {
    lookup: Arc<Lookup>,
    reused_for: Duration,
    names: Mutex<BTreeMap<String, Arc<Name>>>,
}

#[derive(Default)]
struct Name {
    state: Mutex<State>,
    finished: Condvar,
}

#[derive(Default)]
struct State {
    addresses: Vec<SocketAddr>,
    /// Why the last lookup failed.
    error: Option<String>,
    was_slow: bool,
    running_since: Option<Instant>,
    finished_at: Option<Instant>,
}

impl Resolver {
    fn new(lookup: Arc<Lookup>, reused_for: Duration) -> Resolver {
        Resolver {
            lookup,
            reused_for,
            names: Mutex::default(),
        }
    }

    fn name(&self, host: &str) -> Arc<Name> {
        let mut names = self.names.lock();
        if names.len() >= NAMES_MAX {
            names.clear();
        }
        Arc::clone(names.entry(host.to_owned()).or_default())
    }

    fn addresses(&self, host: &str) -> io::Result<Vec<SocketAddr>> {
        let name = self.name(host);
        let mut state = name.state.lock();
        let is_recent = |at: Instant| at.elapsed() < self.reused_for;
        if state.running_since.is_none() && !state.finished_at.is_some_and(is_recent) {
            let lookup = Arc::clone(&self.lookup);
            let name = Arc::clone(&name);
            let host = host.to_owned();
            let thread = std::thread::Builder::new().name("dns".to_owned());
            thread.spawn(move || name.finish(&host, lookup(&host)))?;
            state.running_since = Some(Instant::now());
        }
        let began = state.running_since;
        let is_running = |state: &mut State| began.is_some() && state.running_since == began;
        match began.filter(|_| !state.addresses.is_empty()) {
            Some(began) => {
                let until = began + FALLBACK_DELAY;
                name.finished
                    .wait_while_until(&mut state, is_running, until);
            }
            None => name.finished.wait_while(&mut state, is_running),
        }
        if state.addresses.is_empty() {
            let why = state.error.as_deref().unwrap_or("the name has no address");
            let what = format!("the DNS lookup of {host} failed: {why}");
            return Err(io::Error::other(what));
        }
        Ok(state.addresses.clone())
    }
}

impl Name {
    /// Stores the result of a lookup. A problem is logged when it begins, not at every lookup.
    fn finish(&self, host: &str, result: io::Result<Vec<SocketAddr>>) {
        let mut state = self.state.lock();
        let took = state.running_since.take().map(|began| began.elapsed());
        let took = took.unwrap_or_default();
        if took > SLOW && !state.was_slow {
            tracing::warn!(
                host,
                took_ms = took.as_millis() as u64,
                "a DNS lookup was slow; one of the name servers may be down"
            );
        }
        state.was_slow = took > SLOW;
        match result {
            Ok(addresses) => (state.addresses, state.error) = (addresses, None),
            Err(error) => {
                // The addresses of a name that no longer exists may already have another owner.
                if !is_temporary(&error) {
                    state.addresses.clear();
                }
                if state.error.replace(error.to_string()).is_none() {
                    let uses_last_addresses = !state.addresses.is_empty();
                    tracing::warn!(host, %error, uses_last_addresses, "a DNS lookup failed");
                }
            }
        }
        state.finished_at = Some(Instant::now());
        self.finished.notify_all();
    }
}

/// Whether the lookup failed without an answer from a name server. The standard library reports
/// `EAI_AGAIN` only by its text, which differs between glibc and musl.
fn is_temporary(error: &io::Error) -> bool {
    let text = error.to_string();
    error.raw_os_error().is_some()
        || text.contains("Temporary failure")
        || text.contains("Try again")
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Sender, channel};

    use super::*;

    type Answer = io::Result<Vec<SocketAddr>>;

    /// Returns a resolver whose lookups each block until the test sends an answer.
    fn scripted(reused_for: Duration) -> (Resolver, Sender<Answer>) {
        let (answers, next) = channel();
        let next = Mutex::new(next);
        let lookup = move |_: &str| next.lock().recv().unwrap_or_else(|_| Ok(Vec::new()));
        (Resolver::new(Arc::new(lookup), reused_for), answers)
    }

    fn at(last: u8) -> Vec<SocketAddr> {
        vec![SocketAddr::from(([127, 0, 0, last], 0))]
    }

    /// Answers the running lookup, and returns the addresses that the resolver then has.
    fn answer(resolver: &Resolver, answers: &Sender<Answer>, answer: Answer) -> Vec<SocketAddr> {
        let name = resolver.name("a");
        let mut state = name.state.lock();
        assert!(state.running_since.is_some());
        answers.send(answer).unwrap();
        name.finished.wait(&mut state);
        state.addresses.clone()
    }

    #[test]
    fn the_last_addresses_are_used_until_a_name_server_answers() {
        let (resolver, answers) = scripted(Duration::ZERO);
        answers.send(Ok(at(1))).unwrap();
        assert_eq!(resolver.addresses("a").unwrap(), at(1));

        assert_eq!(resolver.addresses("a").unwrap(), at(1), "the lookup hangs");
        let silence = io::Error::other("Temporary failure in name resolution");
        assert_eq!(answer(&resolver, &answers, Err(silence)), at(1));

        assert_eq!(resolver.addresses("a").unwrap(), at(1));
        assert_eq!(answer(&resolver, &answers, Ok(at(2))), at(2));

        assert_eq!(resolver.addresses("a").unwrap(), at(2));
        let unknown = io::Error::other("Name or service not known");
        assert_eq!(answer(&resolver, &answers, Err(unknown)), []);
    }

    #[test]
    fn a_failed_lookup_names_its_cause_and_is_not_repeated_at_once() {
        let (resolver, answers) = scripted(Duration::MAX);
        answers.send(Err(io::Error::other("unknown"))).unwrap();
        answers.send(Ok(at(1))).unwrap();
        for _ in 0..2 {
            let error = resolver.addresses("a").unwrap_err();
            assert_eq!(error.to_string(), "the DNS lookup of a failed: unknown");
        }
        assert_eq!(resolver.addresses("b").unwrap(), at(1));
    }
}
