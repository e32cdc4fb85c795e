//! Certificate verifiers. rustls checks chains and signatures, after [`Normalized`] has removed the
//! features that only Java allows. In addition, a certificate that is itself in the trust store is
//! accepted, and host name verification can be disabled.

use std::ops::RangeInclusive;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_name;
use rustls::crypto;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme};
use x509_parser::parse_x509_certificate;
use x509_parser::x509::X509Version;

use super::algorithms::ALGORITHMS;
use super::normalize::{CLIENT_AUTH, Normalized, Role, SERVER_AUTH};

/// Returns a certificate's validity period, in seconds since the Unix epoch.
pub(super) fn validity(certificate: &[u8]) -> Option<RangeInclusive<i64>> {
    let (_, parsed) = parse_x509_certificate(certificate).ok()?;
    Some(parsed.validity().not_before.timestamp()..=parsed.validity().not_after.timestamp())
}

fn is_valid(certificate: &[u8], now: UnixTime) -> bool {
    validity(certificate).is_some_and(|valid| valid.contains(&now.as_secs().cast_signed()))
}

/// Returns true for a CA certificate. Only these become trust roots, so that a client whose own
/// certificate is trusted cannot use it to sign a certificate with another name.
fn is_authority(certificate: &[u8]) -> bool {
    parse_x509_certificate(certificate).is_ok_and(|(_, one)| {
        one.is_ca() || (one.version() == X509Version::V1 && one.subject() == one.issuer())
    })
}

#[derive(Debug)]
struct Trusted {
    certificates: Vec<CertificateDer<'static>>,
    roots: RootCertStore,
}

impl Trusted {
    fn new(certificates: Vec<CertificateDer<'static>>) -> Trusted {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(
            certificates.iter().filter(|one| is_authority(one)).cloned(),
        );
        Trusted {
            certificates,
            roots,
        }
    }

    fn has(&self, certificate: &CertificateDer<'_>, now: UnixTime) -> bool {
        self.certificates.iter().any(|one| one == certificate) && is_valid(certificate, now)
    }
}

/// Implements the handshake signature checks, which prove that the peer has its certificate's
/// private key. They are identical for both verifier traits.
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
            let leaf = Normalized::new(certificate, Role::Leaf)?;
            crypto::$verify(message, &leaf.der, signature, &ALGORITHMS)
        }
    };
}

#[derive(Debug)]
pub(super) struct ServerVerifier {
    trusted: Trusted,
    itself: Option<CertificateDer<'static>>,
    checks_names: bool,
}

impl ServerVerifier {
    pub(super) fn new(
        trusted: Vec<CertificateDer<'static>>,
        itself: Option<CertificateDer<'static>>,
        checks_names: bool,
    ) -> ServerVerifier {
        let trusted = Trusted::new(trusted);
        ServerVerifier {
            trusted,
            itself,
            checks_names,
        }
    }
}

impl ServerCertVerifier for ServerVerifier {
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
        let role = match name {
            ServerName::DnsName(_) if self.checks_names => Role::Host,
            _ => Role::Leaf,
        };
        let leaf = Normalized::new(certificate, role)?;
        if !self.trusted.has(certificate, now) {
            leaf.verify(issuers, &self.trusted.roots, SERVER_AUTH, now)?;
        }
        if self.checks_names {
            verify_server_name(&ParsedCertificate::try_from(&leaf.der)?, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    signatures!();
}

#[derive(Debug)]
pub(super) struct ClientVerifier {
    trusted: Trusted,
    /// The CA names sent to clients. Java presents a certificate only if its issuer is among them.
    names: Vec<DistinguishedName>,
    required: bool,
}

impl ClientVerifier {
    pub(super) fn new(trusted: Vec<CertificateDer<'static>>, required: bool) -> ClientVerifier {
        let parsed = trusted
            .iter()
            .filter_map(|one| parse_x509_certificate(one).ok());
        let names = parsed
            .map(|(_, one)| one.subject().as_raw().to_vec().into())
            .collect();
        ClientVerifier {
            trusted: Trusted::new(trusted),
            names,
            required,
        }
    }
}

impl ClientCertVerifier for ClientVerifier {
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
        if !self.trusted.has(certificate, now) {
            let leaf = Normalized::new(certificate, Role::Leaf)?;
            leaf.verify(issuers, &self.trusted.roots, CLIENT_AUTH, now)?;
        }
        Ok(ClientCertVerified::assertion())
    }

    signatures!();
}
