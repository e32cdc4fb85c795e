//! The SCRAM computations and encodings (RFC 5802) that the client and the server share.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;

use crate::Secret;
use crate::credential::ScramMechanism;

pub(super) fn sign(mechanism: ScramMechanism, key: &Secret, text: &str) -> Secret {
    mechanism.hmac(key.expose(), text.as_bytes())
}

pub(super) fn xor(one: &[u8], other: &Secret) -> Vec<u8> {
    one.iter().zip(other.expose()).map(|(a, b)| a ^ b).collect()
}

/// Generates a nonce from the system's random source, never from a seed: an attacker who can
/// predict it can replay a login.
pub(super) fn nonce() -> Option<String> {
    let random = ring::rand::generate::<[u8; 16]>(&ring::rand::SystemRandom::new()).ok()?;
    Some(format!("{:032x}", u128::from_le_bytes(random.expose())))
}

pub(super) fn encode(bytes: impl AsRef<[u8]>) -> String {
    BASE64_STANDARD.encode(bytes)
}

pub(super) fn decode(text: &str) -> Option<Vec<u8>> {
    BASE64_STANDARD.decode(text).ok()
}

pub(super) fn escape(name: &str) -> String {
    name.replace('=', "=3D").replace(',', "=2C")
}

pub(super) fn unescape(spelled: &str) -> Option<String> {
    let name = spelled.replace("=2C", ",").replace("=3D", "=");
    (escape(&name) == spelled).then_some(name)
}
