//! Certificates of X.509 version 1. rustls reads none, but `openssl x509 -req` made them until
//! OpenSSL 3.2, so many clusters have them. They have no extensions to look at; one is accepted
//! only if an authority in the trust store has signed it itself.

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::verify_tls13_signature_with_raw_key;
use rustls::pki_types::{SignatureVerificationAlgorithm, TrustAnchor, UnixTime};
use rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore};
use x509_parser::asn1_rs::{Any, FromDer as _};
use x509_parser::certificate::X509Certificate;
use x509_parser::parse_x509_certificate;
use x509_parser::x509::X509Version;

use super::trust::{ALGORITHMS, is_valid};

pub(super) struct VersionOne<'a>(&'a [u8], X509Certificate<'a>);

impl<'a> VersionOne<'a> {
    pub(super) fn of(der: &'a [u8]) -> Option<VersionOne<'a>> {
        let (_, parsed) = parse_x509_certificate(der).ok()?;
        let is_one = parsed.version() == X509Version::V1 && parsed.extensions().is_empty();
        is_one.then_some(VersionOne(der, parsed))
    }

    pub(super) fn verify(&self, roots: &RootCertStore, now: UnixTime) -> Result<(), Error> {
        let VersionOne(der, parsed) = self;
        let signed = (
            parsed.tbs_certificate.as_ref(),
            &*parsed.signature_value.data,
        );
        let has_signed = |root: &TrustAnchor<'_>| {
            root.name_constraints.is_none()
                && *root.subject == *split(parsed.issuer().as_raw()).0
                && is_signed(&root.subject_public_key_info, ALGORITHMS.all, signed)
        };
        match (roots.roots.iter().any(has_signed), is_valid(der, now)) {
            (true, true) => Ok(()),
            (true, false) => Err(CertificateError::Expired.into()),
            (false, _) => Err(CertificateError::UnknownIssuer.into()),
        }
    }

    pub(super) fn verify_tls12_signature(
        &self,
        message: &[u8],
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let (key, _) = split(self.1.public_key().raw);
        let mut of_scheme = ALGORITHMS
            .mapping
            .iter()
            .filter(|one| one.0 == signed.scheme);
        match of_scheme.any(|one| is_signed(key, one.1, (message, signed.signature()))) {
            true => Ok(HandshakeSignatureValid::assertion()),
            false => Err(CertificateError::BadSignature.into()),
        }
    }

    pub(super) fn verify_tls13_signature(
        &self,
        message: &[u8],
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let key = self.1.public_key().raw.into();
        verify_tls13_signature_with_raw_key(message, &key, signed, &ALGORITHMS)
    }
}

/// `key` is the content of a SubjectPublicKeyInfo: its kind, and a string of bits.
fn is_signed(
    key: &[u8],
    algorithms: &[&dyn SignatureVerificationAlgorithm],
    (message, signature): (&[u8], &[u8]),
) -> bool {
    let (kind, rest) = split(key);
    let ([0, key @ ..], _) = split(rest) else {
        return false;
    };
    let mut fitting = algorithms
        .iter()
        .filter(|one| *one.public_key_alg_id() == *kind);
    fitting.any(|one| one.verify_signature(key, message, signature).is_ok())
}

/// The content of the first value, and what follows it.
fn split(der: &[u8]) -> (&[u8], &[u8]) {
    Any::from_der(der).map_or((&[], &[]), |(rest, value)| (value.data, rest))
}
