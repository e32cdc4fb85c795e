//! rustls enforces the certificate rules of the public web, while Java, and therefore Kafka,
//! enforces fewer. Each certificate is rewritten into the form that rustls requires, and rustls
//! then validates the path: validity dates, CAs, path lengths, name constraints and critical
//! extensions. Signatures are verified over the original bytes.
//!
//! | in the original | rewritten |
//! |---|---|
//! | version 1 or 2 | version 3 |
//! | a leaf that is marked as a CA | not marked |
//! | extendedKeyUsage, which may allow any purpose | removed, and checked here |
//! | certificate policies, which neither side enforces | removed |
//! | a host name only in the CN | also in subjectAltName |

use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, ServerName,
    SignatureVerificationAlgorithm, UnixTime,
};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, Error, RootCertStore};
use x509_parser::parse_x509_certificate;

use super::algorithms::ALGORITHMS;
use super::der::{self, OCTET_STRING, OID, SEQUENCE, encode};

const VERSION: u8 = 0xa0;
const VERSION_3: &[u8] = &[VERSION, 3, der::INTEGER, 1, 2];
const EXTENSIONS: u8 = 0xa3;
const DNS_NAME: u8 = 0x82;

// DER-encoded object identifiers.
const SUBJECT_ALT_NAME: &[u8] = &[0x55, 29, 17];
const BASIC_CONSTRAINTS: &[u8] = &[0x55, 29, 19];
const POLICIES: &[u8] = &[0x55, 29, 32];
const POLICY_MAPPINGS: &[u8] = &[0x55, 29, 33];
const EXTENDED_KEY_USAGE: &[u8] = &[0x55, 29, 37];
const INHIBIT_ANY_POLICY: &[u8] = &[0x55, 29, 54];
const ANY_PURPOSE: &[u8] = &[0x55, 29, 37, 0];
pub(super) const SERVER_AUTH: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 1];
pub(super) const CLIENT_AUTH: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 2];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    Issuer,
    Leaf,
    /// A leaf that will be compared with a host name.
    Host,
}

pub(super) struct Normalized<'a> {
    pub der: CertificateDer<'static>,
    /// The signed part of `der`, and the signed part of the original certificate.
    body: (Vec<u8>, &'a [u8]),
    /// The purposes listed in each extendedKeyUsage extension.
    purposes: Vec<Vec<der::Value<'a>>>,
}

impl<'a> Normalized<'a> {
    pub(super) fn new(original: &'a [u8], role: Role) -> Result<Normalized<'a>, Error> {
        Self::rewrite(original, role).ok_or_else(|| CertificateError::BadEncoding.into())
    }

    fn rewrite(original: &'a [u8], role: Role) -> Option<Normalized<'a>> {
        let [signed, algorithm, signature] = der::sequence(original)?[..] else {
            return None;
        };
        let fields = der::sequence(signed.whole)?;
        let is_old = fields.first()?.whole != VERSION_3;
        // Keep the fields from the serial number to the public key.
        let (kept, optional) =
            fields[usize::from(fields[0].tag == VERSION)..].split_at_checked(6)?;
        let listed = match optional.last().filter(|last| last.tag == EXTENSIONS) {
            Some(_) if is_old => return None,
            Some(list) => der::sequence(list.content)?,
            None => Vec::new(),
        };
        // Name constraints apply to subjectAltName, which a version 1 or 2 certificate cannot have.
        let wants_host = role == Role::Host || is_old;
        let mut host = wants_host.then(|| host_in_common_name(original)).flatten();
        let mut extensions = Vec::new();
        let mut purposes = Vec::new();
        for extension in listed {
            let parts = der::sequence(extension.whole)?;
            let value = parts.last()?.content;
            match parts[0].content {
                POLICIES | POLICY_MAPPINGS | INHIBIT_ANY_POLICY => {}
                BASIC_CONSTRAINTS if role != Role::Issuer => {}
                EXTENDED_KEY_USAGE => purposes.push(der::sequence(value)?),
                SUBJECT_ALT_NAME if host.is_some() => {
                    extensions.extend(alt_names(&der::sequence(value)?, &host.take()?));
                }
                _ => extensions.extend(extension.whole),
            }
        }
        extensions.extend(host.iter().flat_map(|host| alt_names(&[], host)));
        let extensions = if extensions.is_empty() {
            extensions
        } else {
            encode(EXTENSIONS, &[&encode(SEQUENCE, &[&extensions])])
        };
        let kept: Vec<_> = kept.iter().map(|field| field.whole).collect();
        let body = encode(SEQUENCE, &[VERSION_3, &kept.concat(), &extensions]);
        Some(Normalized {
            der: encode(SEQUENCE, &[&body, algorithm.whole, signature.whole]).into(),
            body: (body, signed.whole),
            purposes,
        })
    }

    fn allows(&self, purpose: &[u8]) -> bool {
        let fits = |one: &der::Value<'_>| [purpose, ANY_PURPOSE].contains(&one.content);
        self.purposes.iter().all(|listed| listed.iter().any(fits))
    }

    /// Checks that a path for `purpose` leads from this leaf to one of `roots`.
    pub(super) fn verify(
        &self,
        issuers: &[CertificateDer<'_>],
        roots: &RootCertStore,
        purpose: &[u8],
        now: UnixTime,
    ) -> Result<(), Error> {
        if !self.allows(purpose) {
            return Err(CertificateError::InvalidPurpose.into());
        }
        let issuers = issuers.iter();
        let (issuers, unfit): (Vec<_>, Vec<_>) = issuers
            .filter(|one| may_sign_certificates(one))
            .filter_map(|one| Normalized::rewrite(one, Role::Issuer))
            .partition(|one| one.allows(purpose));
        let chain: Vec<_> = [self].into_iter().chain(&issuers).collect();
        let algorithms =
            Vec::from_iter(ALGORITHMS.all.iter().map(|one| OverOriginal(*one, &chain)));
        let algorithms = Vec::from_iter(algorithms.iter().map(|one| one as _));
        let issuers: Vec<_> = issuers.iter().map(|one| one.der.clone()).collect();
        // With extendedKeyUsage removed, this rustls function is not specific to server
        // certificates.
        let leaf = ParsedCertificate::try_from(&self.der)?;
        match verify_server_cert_signed_by_trust_anchor(&leaf, roots, &issuers, now, &algorithms) {
            Err(Error::InvalidCertificate(CertificateError::UnknownIssuer))
                if !unfit.is_empty() =>
            {
                Err(CertificateError::InvalidPurpose.into())
            }
            outcome => outcome,
        }
    }
}

/// Checks keyUsage, which rustls ignores.
fn may_sign_certificates(certificate: &[u8]) -> bool {
    parse_x509_certificate(certificate).is_ok_and(|(_, parsed)| {
        let usage = parsed.key_usage();
        usage.is_ok_and(|usage| usage.is_none_or(|usage| usage.value.key_cert_sign()))
    })
}

fn host_in_common_name(certificate: &[u8]) -> Option<String> {
    let (_, parsed) = parse_x509_certificate(certificate).ok()?;
    let name = parsed.subject().iter_common_name().last()?.as_str().ok()?;
    let host = ServerName::try_from(name.strip_prefix("*.").unwrap_or(name));
    matches!(host, Ok(ServerName::DnsName(_))).then(|| name.to_owned())
}

/// Encodes the subjectAltName extension. As in Java, `host` is used only if `names` has no DNS
/// name.
fn alt_names(names: &[der::Value<'_>], host: &str) -> Vec<u8> {
    let host = encode(DNS_NAME, &[host.as_bytes()]);
    let mut all: Vec<_> = names.iter().map(|name| name.whole).collect();
    if names.iter().all(|name| name.tag != DNS_NAME) {
        all.push(&host);
    }
    let value = encode(OCTET_STRING, &[&encode(SEQUENCE, &all)]);
    encode(SEQUENCE, &[&encode(OID, &[SUBJECT_ALT_NAME]), &value])
}

/// Wraps a signature algorithm so that, given a rewritten certificate, it verifies the original
/// bytes instead.
struct OverOriginal<'a>(
    &'a dyn SignatureVerificationAlgorithm,
    &'a [&'a Normalized<'a>],
);

impl std::fmt::Debug for OverOriginal<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(f)
    }
}

impl SignatureVerificationAlgorithm for OverOriginal<'_> {
    fn verify_signature(
        &self,
        key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        let found = self.1.iter().find(|one| one.body.0 == message);
        let original = found.ok_or(InvalidSignature)?.body.1;
        self.0.verify_signature(key, original, signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.0.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.0.signature_alg_id()
    }
}
