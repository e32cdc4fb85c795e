//! The server side. It needs only its keytab and never contacts a KDC, so a network thread can run
//! it.

use std::os::fd::{AsRawFd as _, OwnedFd};
use std::sync::{LazyLock, OnceLock};

use crate::error::Error;
use crate::library::{self, Context, Credential, Usage};

/// The file in which the library remembers recent tokens, to refuse a replay. It is in memory,
/// because the default in `/var/tmp` can be on a slow or read-only disk.
static REPLAY_CACHE: LazyLock<Option<OwnedFd>> = LazyLock::new(|| ottla_os::memory_file().ok());

#[derive(Debug)]
pub struct Acceptor {
    /// `None` accepts tickets for any principal in the keytab.
    principal: Option<String>,
    keytab: String,
    default_realm: OnceLock<Option<String>>,
}

impl Acceptor {
    pub fn new(principal: Option<String>, keytab: String) -> Acceptor {
        Acceptor {
            principal,
            keytab,
            default_realm: OnceLock::new(),
        }
    }

    /// Checks that the library is installed, and that the keytab has a key of the principal.
    pub fn check(&self) -> Result<(), Error> {
        self.default_realm()?;
        self.credential().map(drop)
    }

    pub fn default_realm(&self) -> Result<Option<&str>, Error> {
        let realm = match self.default_realm.get() {
            Some(known) => known,
            None => {
                let found = library::default_realm()?;
                self.default_realm.get_or_init(|| found)
            }
        };
        Ok(realm.as_deref())
    }

    /// Checks a client's first token, and returns the reply. The keytab is read each time, so a new
    /// one needs no restart.
    pub fn accept(&self, token: &[u8]) -> Result<(Context, Vec<u8>), Error> {
        Context::accept(self.credential()?, token)
    }

    fn credential(&self) -> Result<Credential, Error> {
        let keytab = format!("FILE:{}", self.keytab);
        let replays = REPLAY_CACHE.as_ref();
        let replays = replays.map(|file| format!("file2:/proc/self/fd/{}", file.as_raw_fd()));
        let mut store = vec![(c"keytab", keytab.as_str())];
        store.extend(replays.as_deref().map(|name| (c"rcache", name)));
        Credential::acquire(Usage::Accept, self.principal.as_deref(), &store)
            .map_err(|error| error.within(&format!("the keytab {} cannot be used", self.keytab)))
    }
}
