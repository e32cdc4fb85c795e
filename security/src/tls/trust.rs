//! Whose certificates are accepted. Chains and signatures are checked by rustls. Added is what
//! clusters of Kafka rely on because Java allows it: a certificate that is itself in the trust
//! store, one of version 1, a host name in the CN, and no check of names at all.

use std::ops::RangeInclusive;
use std::sync::{Arc, LazyLock};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{self, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore,
    SignatureScheme,
};
use x509_parser::parse_x509_certificate;

use super::version_one::VersionOne;

pub(super) static ALGORITHMS: LazyLock<WebPkiSupportedAlgorithms> =
    LazyLock::new(|| super::provider().signature_verification_algorithms);

/// In seconds since 1970.
pub(super) fn validity(certificate: &[u8]) -> Option<RangeInclusive<i64>> {
    let (_, parsed) = parse_x509_certificate(certificate).ok()?;
    Some(parsed.validity().not_before.timestamp()..=parsed.validity().not_after.timestamp())
}

pub(super) fn is_valid(certificate: &[u8], now: UnixTime) -> bool {
    validity(certificate).is_some_and(|valid| valid.contains(&now.as_secs().cast_signed()))
}

/// A client whose own certificate is trusted must not sign itself another name with it.
fn is_authority(certificate: &[u8]) -> bool {
    parse_x509_certificate(certificate).is_ok_and(|(_, one)| {
        one.is_ca() || (VersionOne::of(certificate).is_some() && one.subject() == one.issuer())
    })
}

#[derive(Debug)]
struct Trusted {
    certificates: Vec<CertificateDer<'static>>,
    roots: Arc<RootCertStore>,
}

impl Trusted {
    fn new(certificates: Vec<CertificateDer<'static>>) -> Trusted {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(
            certificates.iter().filter(|one| is_authority(one)).cloned(),
        );
        let roots = Arc::new(roots);
        Trusted {
            certificates,
            roots,
        }
    }

    fn has(&self, certificate: &CertificateDer<'_>, now: UnixTime) -> bool {
        self.certificates.iter().any(|one| one == certificate) && is_valid(certificate, now)
    }
}

/// Whoever shows a certificate proves that he has its key; the same in both traits.
macro_rules! signatures {
    () => {
        signatures!(verify_tls12_signature);
        signatures!(verify_tls13_signature);

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            ALGORITHMS.supported_schemes()
        }
    };
    ($verify:ident) => {
        fn $verify(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            match VersionOne::of(certificate) {
                Some(old) => old.$verify(message, signature),
                None => crypto::$verify(message, certificate, signature, &ALGORITHMS),
            }
        }
    };
}

#[derive(Debug)]
pub(super) struct Servers {
    trusted: Trusted,
    itself: Option<CertificateDer<'static>>,
    checks_names: bool,
}

impl Servers {
    pub(super) fn new(
        trusted: Vec<CertificateDer<'static>>,
        itself: Option<CertificateDer<'static>>,
        checks_names: bool,
    ) -> Servers {
        let trusted = Trusted::new(trusted);
        Servers {
            trusted,
            itself,
            checks_names,
        }
    }
}

impl ServerCertVerifier for Servers {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        issuers: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if self.itself.as_ref() == Some(certificate) {
            return Ok(ServerCertVerified::assertion());
        }
        let (parsed, old) = (
            || ParsedCertificate::try_from(certificate),
            VersionOne::of(certificate),
        );
        let (roots, all) = (&self.trusted.roots, ALGORITHMS.all);
        match &old {
            _ if self.trusted.has(certificate, now) => {}
            Some(old) => old.verify(roots, now)?,
            None => {
                verify_server_cert_signed_by_trust_anchor(&parsed()?, roots, issuers, now, all)?
            }
        }
        match old {
            _ if !self.checks_names || is_common_name(certificate, name) => {}
            Some(_) => return Err(CertificateError::NotValidForName.into()),
            None => verify_server_name(&parsed()?, name)?,
        }
        Ok(ServerCertVerified::assertion())
    }

    signatures!();
}

/// The CN counts only where there is no subjectAltName, and never for an address.
fn is_common_name(certificate: &[u8], name: &ServerName<'_>) -> bool {
    let (ServerName::DnsName(name), Ok((_, parsed))) = (name, parse_x509_certificate(certificate))
    else {
        return false;
    };
    let common = parsed.subject().iter_common_name().last();
    let common = common.and_then(|common| common.as_str().ok());
    matches!(parsed.subject_alternative_name(), Ok(None))
        && common.is_some_and(|common| common.eq_ignore_ascii_case(name.as_ref()))
}

#[derive(Debug)]
pub(super) struct Clients {
    trusted: Trusted,
    /// `None`: the trust store has no authority.
    chains: Option<Arc<dyn ClientCertVerifier>>,
    /// Java shows a certificate only if its issuer is among these.
    names: Vec<DistinguishedName>,
    required: bool,
}

impl Clients {
    pub(super) fn new(trusted: Vec<CertificateDer<'static>>, required: bool) -> Clients {
        let parsed = trusted
            .iter()
            .filter_map(|one| parse_x509_certificate(one).ok());
        let names = parsed
            .map(|(_, one)| one.subject().as_raw().to_vec().into())
            .collect();
        let trusted = Trusted::new(trusted);
        let (roots, provider) = (Arc::clone(&trusted.roots), Arc::new(super::provider()));
        let chains = WebPkiClientVerifier::builder_with_provider(roots, provider);
        Clients {
            trusted,
            chains: chains.build().ok(),
            names,
            required,
        }
    }
}

impl ClientCertVerifier for Clients {
    fn client_auth_mandatory(&self) -> bool {
        self.required
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.names
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        issuers: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        match (VersionOne::of(certificate), &self.chains) {
            _ if self.trusted.has(certificate, now) => {}
            (Some(old), _) => old.verify(&self.trusted.roots, now)?,
            (None, Some(chains)) => return chains.verify_client_cert(certificate, issuers, now),
            (None, None) => return Err(CertificateError::UnknownIssuer.into()),
        }
        Ok(ClientCertVerified::assertion())
    }

    signatures!();
}
