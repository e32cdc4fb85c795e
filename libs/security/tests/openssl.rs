//! Test helpers: a directory in which openssl and keytool create keys, and handshakes that use
//! those keys.

use std::process::Command;

use ottla_security::tls::{Material, Settings, describe};
use rustls::{ClientConnection, Connection, ServerConnection};

/// `make NAME ISSUER [ARGUMENT...]` writes NAME.key, NAME.crt, and NAME.pem with key and chain.
/// `bare` does so without extensions, which up to OpenSSL 3.1 is version 1.
const PRELUDE: &str = r#"
CA='-addext basicConstraints=critical,CA:TRUE'
request() {
    name=$1; shift
    openssl req -config /dev/null -newkey ec -pkeyopt ec_paramgen_curve:${CURVE:-P-256} -nodes \
        -subj "/CN=${CN:-$name}" -keyout $name.key "$@"
}
chain() { cat $1.crt $2.chain > $1.chain; cat $1.key $1.chain > $1.pem; }
root() { n=$1; shift; request $n -x509 -out $n.crt "$@"; : > $n.chain; cat $n.key $n.crt > $n.pem; }
make() {
    n=$1 by=$2; shift 2
    request $n -x509 -CA $by.crt -CAkey $by.key \
        -addext keyUsage=${USAGE:-digitalSignature,keyCertSign} -out $n.crt "$@"
    chain $n $by
}
bare() {
    n=$1 by=$2; shift 2
    request $n | openssl x509 -req -CA $by.crt -CAkey $by.key -out $n.crt "$@"
    chain $n $by
}
"#;

pub(crate) struct Folder(tempfile::TempDir);

impl Folder {
    pub(crate) fn new(script: &str) -> Folder {
        let folder = Folder(tempfile::tempdir().unwrap());
        folder.run(script);
        folder
    }

    pub(crate) fn run(&self, script: &str) -> Vec<u8> {
        let mut shell = Command::new("sh");
        shell.args(["-ec", &format!("{PRELUDE}{script}")]);
        let output = shell.current_dir(self.0.path()).output().unwrap();
        assert!(output.status.success(), "{}", output.stderr.escape_ascii());
        output.stdout
    }

    pub(crate) fn read(&self, name: &str) -> Vec<u8> {
        std::fs::read(self.0.path().join(name)).unwrap()
    }

    /// Loads settings from `words`, which are `KEY=VALUE` without the `ssl.` prefix. The last value
    /// of a key wins.
    pub(crate) fn material(&self, words: &str) -> Material {
        let read = |name: &str| Ok(self.read(name));
        settings(words).with_files(read).unwrap()
    }
}

pub(crate) fn settings(words: &str) -> Settings {
    Settings::new(|key| {
        let mut pairs = words
            .split_whitespace()
            .rev()
            .filter_map(|w| w.split_once('='));
        Some(pairs.find(|pair| format!("ssl.{}", pair.0) == key)?.1)
    })
}

/// Performs a handshake. On failure, returns the error of the side that rejected it.
pub(crate) fn connect(client: &Material, host: &str, server: &Material) -> Result<(), String> {
    let host = host.to_owned().try_into().unwrap();
    let client = ClientConnection::new(client.client().unwrap(), host).unwrap();
    let server = ServerConnection::new(server.server().unwrap().config).unwrap();
    shake_hands(client.into(), server.into()).map_err(|error| describe(&error))
}

pub(crate) fn shake_hands(mut from: Connection, mut to: Connection) -> Result<(), rustls::Error> {
    while from.wants_write() {
        let mut bytes = Vec::new();
        from.write_tls(&mut bytes).unwrap();
        to.read_tls(&mut &bytes[..]).unwrap();
        to.process_new_packets()?;
        std::mem::swap(&mut from, &mut to);
    }
    assert!(!from.is_handshaking() && !to.is_handshaking());
    Ok(())
}
