//! The public keys of an identity provider (RFC 7517), and the signatures of its tokens (RFC 7515).

use base64::Engine as _;
use base64::alphabet::URL_SAFE;
use base64::engine::general_purpose::{GeneralPurpose, NO_PAD, URL_SAFE_NO_PAD};
use ring::digest::{SHA512, digest};
use ring::signature::{self as ring_signature, RsaPublicKeyComponents, UnparsedPublicKey};
use serde_json::Value;

use super::Why;
use crate::ecdsa::Curve::{self, P256, P384, P521};

/// The maximum number of keys that are tried for a token without a key id.
const KEYS_TRIED_MAX: usize = 4;
const RSA_ALGORITHMS: [(&str, &ring_signature::RsaParameters); 6] = [
    ("RS256", &ring_signature::RSA_PKCS1_2048_8192_SHA256),
    ("RS384", &ring_signature::RSA_PKCS1_2048_8192_SHA384),
    ("RS512", &ring_signature::RSA_PKCS1_2048_8192_SHA512),
    ("PS256", &ring_signature::RSA_PSS_2048_8192_SHA256),
    ("PS384", &ring_signature::RSA_PSS_2048_8192_SHA384),
    ("PS512", &ring_signature::RSA_PSS_2048_8192_SHA512),
];
const CURVE_ALGORITHMS: [&str; 4] = ["ES256", "ES384", "ES512", "EdDSA"];
const FOR_ENCRYPTION: &str = "is meant for encryption";

enum Public {
    Rsa(RsaPublicKeyComponents<Vec<u8>>),
    /// The only algorithm for the key's curve, and the public point.
    Point(&'static str, Vec<u8>),
}

struct Key {
    id: Option<String>,
    /// The only algorithm that the key is used with, if the provider specifies one.
    algorithm: Option<String>,
    public: Public,
}

/// The public signing keys of a JWKS document.
pub struct KeySet {
    keys: Vec<Key>,
    pub unusable: Vec<Unusable>,
}

/// A key in the document that cannot be used to verify tokens.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the key {name} {why}")]
pub struct Unusable {
    name: String,
    why: &'static str,
}

impl Unusable {
    /// Returns true for an encryption key, which many providers publish next to their signing keys.
    pub fn is_ordinary(&self) -> bool {
        self.why == FOR_ENCRYPTION
    }
}

#[derive(Debug, thiserror::Error)]
#[error("the content is not a JSON document with a \"keys\" array")]
pub struct NoKeys;

impl KeySet {
    pub fn parse(json: &[u8]) -> Result<KeySet, NoKeys> {
        let json: Value = serde_json::from_slice(json).map_err(|_| NoKeys)?;
        let mut keys = Vec::new();
        let mut unusable = Vec::new();
        for (number, json) in (1..).zip(json["keys"].as_array().ok_or(NoKeys)?) {
            match Key::of(json) {
                Ok(key) => keys.push(key),
                Err(why) => {
                    let id = json["kid"].as_str().map(|id| format!("{id:?}"));
                    let name = id.unwrap_or_else(|| format!("number {number}"));
                    unusable.push(Unusable { name, why });
                }
            }
        }
        Ok(KeySet { keys, unusable })
    }

    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Verifies a token's signature against the keys, and returns its claims.
    pub(super) fn claims_of(&self, token: &str) -> Result<Value, Why> {
        const MALFORMED: Why = Why::Token("is not a JWT signed with a supported algorithm");
        let decode = |part: &str| URL_SAFE_NO_PAD.decode(part).map_err(|_| MALFORMED);
        let json = |part| serde_json::from_slice::<Value>(&decode(part)?).map_err(|_| MALFORMED);
        let (signed, signature) = token.rsplit_once('.').ok_or(MALFORMED)?;
        let (header, claims) = signed.split_once('.').ok_or(MALFORMED)?;
        let header = json(header)?;
        let signature = decode(signature)?;
        let algorithm = header["alg"].as_str().filter(|name| is_supported(name));
        let algorithm = algorithm.ok_or(MALFORMED)?;
        if header.get("crit").is_some() {
            return Err(Why::Token("has a critical header that is not understood"));
        }
        let id = &header["kid"];
        let is_signed = (self.keys.iter())
            .filter(|key| id.is_null() || key.id.as_ref().is_some_and(|own| id == own))
            .filter(|key| key.signs_with(algorithm))
            .take(KEYS_TRIED_MAX)
            .any(|key| key.public.verify(algorithm, signed.as_bytes(), &signature));
        if is_signed {
            json(claims)
        } else {
            Err(Why::UnknownKey)
        }
    }
}

fn is_supported(algorithm: &str) -> bool {
    CURVE_ALGORITHMS.contains(&algorithm) || RSA_ALGORITHMS.iter().any(|one| one.0 == algorithm)
}

impl Key {
    fn of(json: &Value) -> Result<Key, &'static str> {
        let algorithm = json["alg"].as_str().unwrap_or_default();
        let signs = |operation: &Value| operation == "verify" || operation == "sign";
        if json["use"] == "enc"
            || json["key_ops"]
                .as_array()
                .is_some_and(|all| !all.iter().any(signs))
            || ["RSA1_5", "RSA-OAEP", "ECDH-"]
                .iter()
                .any(|one| algorithm.starts_with(one))
        {
            return Err(FOR_ENCRYPTION);
        }
        let key = Key {
            id: json["kid"].as_str().map(str::to_owned),
            // An unknown algorithm is ignored, as in Kafka. Some providers write Java's algorithm
            // names here.
            algorithm: is_supported(algorithm).then(|| algorithm.to_owned()),
            public: Public::of(json)?,
        };
        if key.algorithm.is_none() || key.signs_with(algorithm) {
            Ok(key)
        } else {
            Err("has an alg that does not match its key type")
        }
    }

    fn signs_with(&self, algorithm: &str) -> bool {
        let fits = match self.public {
            Public::Rsa(_) => RSA_ALGORITHMS.iter().any(|one| one.0 == algorithm),
            Public::Point(own, _) => own == algorithm,
        };
        fits && self.algorithm.as_ref().is_none_or(|own| own == algorithm)
    }
}

impl Public {
    fn of(json: &Value) -> Result<Public, &'static str> {
        const DAMAGED: &str = "has a missing or damaged parameter";
        let bytes = |name: &str| json[name].as_str().and_then(any_base64).ok_or(DAMAGED);
        // Java may prepend a sign byte, and omits the leading zeros of a coordinate.
        let unsigned = |all: Vec<u8>| Vec::from_iter(all.into_iter().skip_while(|byte| *byte == 0));
        let number = |name| bytes(name).map(unsigned);
        let point = |algorithm, curve: Curve| {
            let mut point = vec![4];
            for coordinate in [number("x")?, number("y")?] {
                let zeros = curve.size().checked_sub(coordinate.len()).ok_or(DAMAGED)?;
                point.extend(std::iter::repeat_n(0, zeros).chain(coordinate));
            }
            Ok(Public::Point(algorithm, point))
        };
        match (json["kty"].as_str(), json["crv"].as_str()) {
            (Some("RSA"), _) => {
                let n = number("n")?;
                let e = number("e")?;
                if (256..=1024).contains(&n.len()) {
                    Ok(Public::Rsa(RsaPublicKeyComponents { n, e }))
                } else {
                    Err("is an RSA key outside 2048 to 8192 bits")
                }
            }
            (Some("EC"), Some("P-256")) => point("ES256", P256),
            (Some("EC"), Some("P-384")) => point("ES384", P384),
            (Some("EC"), Some("P-521")) => point("ES512", P521),
            (Some("OKP"), Some("Ed25519")) => Ok(Public::Point("EdDSA", bytes("x")?)),
            (Some("oct"), _) => {
                Err("is a shared secret, so any reader of the document could sign tokens")
            }
            _ => Err("is not an RSA, P-256, P-384, P-521 or Ed25519 key"),
        }
    }

    fn verify(&self, algorithm: &str, message: &[u8], signature: &[u8]) -> bool {
        let (kind, point): (&dyn ring_signature::VerificationAlgorithm, _) = match self {
            Public::Rsa(key) => {
                let kind = RSA_ALGORITHMS.iter().find(|one| one.0 == algorithm);
                return kind.is_some_and(|kind| key.verify(kind.1, message, signature).is_ok());
            }
            Public::Point("ES512", point) => {
                let hashed = digest(&SHA512, message);
                return signature.len() == 2 * P521.size()
                    && P521.verify(point, hashed.as_ref(), signature.split_at(P521.size()));
            }
            Public::Point("ES256", point) => (&ring_signature::ECDSA_P256_SHA256_FIXED, point),
            Public::Point("ES384", point) => (&ring_signature::ECDSA_P384_SHA384_FIXED, point),
            Public::Point(_, point) => (&ring_signature::ED25519, point),
        };
        UnparsedPublicKey::new(kind, point)
            .verify(message, signature)
            .is_ok()
    }
}

/// Decodes Base64 in either alphabet, with or without padding and line breaks.
fn any_base64(text: &str) -> Option<Vec<u8>> {
    const LENIENT: GeneralPurpose =
        GeneralPurpose::new(&URL_SAFE, NO_PAD.with_decode_allow_trailing_bits(true));
    let text = text.replace(['=', ' ', '\r', '\n'], "");
    LENIENT
        .decode(text.replace('+', "-").replace('/', "_"))
        .ok()
}
