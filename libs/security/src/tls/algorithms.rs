//! The signature algorithms that are accepted in certificates and handshakes: ring's, plus the
//! remaining combinations of a NIST curve and a SHA-2 digest.

use std::sync::LazyLock;

use ring::digest::{self, SHA256, SHA384, SHA512};
use rustls::SignatureScheme as Scheme;
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::alg_id::{
    ECDSA_P256, ECDSA_P384, ECDSA_P521, ECDSA_SHA256, ECDSA_SHA384, ECDSA_SHA512,
};
use rustls::pki_types::{AlgorithmIdentifier, InvalidSignature, SignatureVerificationAlgorithm};

use super::der;
use crate::ecdsa::Curve::{self, P256, P384, P521};

type Algorithm = &'static dyn SignatureVerificationAlgorithm;

static P521_SHA256: Ecdsa = Ecdsa((P521, ECDSA_P521), (&SHA256, ECDSA_SHA256));
static P521_SHA384: Ecdsa = Ecdsa((P521, ECDSA_P521), (&SHA384, ECDSA_SHA384));
/// P-521 must come first: TLS 1.3 ties each signature scheme to one curve, and rustls uses the
/// first entry for it.
static WITH_SHA512: [Ecdsa; 3] = [
    Ecdsa((P521, ECDSA_P521), (&SHA512, ECDSA_SHA512)),
    Ecdsa((P384, ECDSA_P384), (&SHA512, ECDSA_SHA512)),
    Ecdsa((P256, ECDSA_P256), (&SHA512, ECDSA_SHA512)),
];

#[expect(deprecated, reason = "ring has no post-quantum key exchange")]
pub(super) static ALGORITHMS: LazyLock<WebPkiSupportedAlgorithms> = LazyLock::new(|| {
    let ring = rustls::crypto::ring::default_provider().signature_verification_algorithms;
    let sha512: &[Algorithm] = Vec::from_iter(WITH_SHA512.iter().map(|one| one as _)).leak();
    let extended = |&(scheme, known): &(Scheme, &[Algorithm])| {
        let added: &[Algorithm] = match scheme {
            Scheme::ECDSA_NISTP256_SHA256 => &[&P521_SHA256],
            Scheme::ECDSA_NISTP384_SHA384 => &[&P521_SHA384],
            _ => &[],
        };
        (scheme, &*[known, added].concat().leak())
    };
    let mapping = ring.mapping.iter().map(extended);
    WebPkiSupportedAlgorithms {
        all: [ring.all, sha512, &[&P521_SHA256, &P521_SHA384]]
            .concat()
            .leak(),
        mapping: Vec::from_iter(mapping.chain([(Scheme::ECDSA_NISTP521_SHA512, sha512)])).leak(),
    }
});

#[derive(Debug)]
struct Ecdsa(
    (Curve, AlgorithmIdentifier),
    (&'static digest::Algorithm, AlgorithmIdentifier),
);

impl SignatureVerificationAlgorithm for Ecdsa {
    fn verify_signature(
        &self,
        key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        let Ecdsa((curve, _), (hash, _)) = self;
        let Some(&[r, s]) = der::sequence(signature).as_deref() else {
            return Err(InvalidSignature);
        };
        let is_unsigned =
            |one: der::Value<'_>| one.tag == der::INTEGER && matches!(one.content, [..0x80, ..]);
        let hashed = digest::digest(hash, message);
        let holds = is_unsigned(r)
            && is_unsigned(s)
            && curve.verify(key, hashed.as_ref(), (r.content, s.content));
        holds.then_some(()).ok_or(InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.0.1
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.1.1
    }
}
