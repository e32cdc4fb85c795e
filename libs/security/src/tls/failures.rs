//! Readable explanations of failed TLS handshakes, with advice. rustls itself prints only the names
//! of its enum variants.

use std::error::Error;
use std::io;

use rustls::Error::{AlertReceived, InvalidCertificate};
use rustls::pki_types::UnixTime;
use rustls::{AlertDescription as Alert, CertificateError as Bad};
use x509_parser::time::ASN1Time;

/// The maximum number of a certificate's names that a message lists.
const NAMES_MAX: usize = 8;

/// Returns the TLS error in an error's chain of sources, if there is one.
pub fn cause<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a rustls::Error> {
    // The `source` of an I/O error skips the error that it wraps.
    let inner = |error: &&'a (dyn Error + 'static)| match error.downcast_ref::<io::Error>() {
        Some(error) => error.get_ref().map(|inner| inner as _),
        None => (*error).source(),
    };
    std::iter::successors(Some(error), inner).find_map(|error| error.downcast_ref())
}

/// Returns advice for fixing a failed handshake, on the client or the server.
pub fn advice(error: &rustls::Error) -> &'static str {
    match error {
        InvalidCertificate(Bad::NotValidForName | Bad::NotValidForNameContext { .. }) => {
            "connect to a host name that is in the certificate, or add this host name to its \
             subjectAltName"
        }
        InvalidCertificate(
            Bad::Expired | Bad::ExpiredContext { .. } | Bad::NotValidYetContext { .. },
        )
        | AlertReceived(Alert::CertificateExpired) => {
            "renew the certificate, or correct the system clock"
        }
        InvalidCertificate(Bad::InvalidPurpose | Bad::InvalidPurposeContext { .. }) => {
            "extendedKeyUsage needs clientAuth to connect and serverAuth to listen; brokers do both"
        }
        InvalidCertificate(
            Bad::Other(_)
            | Bad::BadEncoding
            | Bad::UnsupportedSignatureAlgorithmContext { .. }
            | Bad::UnsupportedSignatureAlgorithmForPublicKeyContext { .. },
        ) => "the other side needs a new certificate; `openssl x509 -text` shows the current one",
        InvalidCertificate(_) => {
            "ssl.truststore.location must contain the CA that signed the other side's certificate"
        }
        rustls::Error::NoCertificatesPresented | AlertReceived(Alert::CertificateRequired) => {
            "the listener requires a certificate: set ssl.keystore.location in the client"
        }
        rustls::Error::PeerIncompatible(_)
        | AlertReceived(Alert::ProtocolVersion | Alert::HandshakeFailure) => {
            "compare ssl.enabled.protocols and ssl.cipher.suites of both sides"
        }
        AlertReceived(_) => "the other side does not accept this side's certificate; see its log",
        _ => {
            "the other side may not be using TLS: compare security.protocol with the listener's \
             protocol"
        }
    }
}

/// Formats an error for a log line, with advice if it is a TLS error.
pub fn explain(error: &io::Error) -> String {
    match cause(error) {
        Some(cause) => format!("{}; {}", describe(cause), advice(cause)),
        None => error.to_string(),
    }
}

/// Describes a TLS error, on the client or the server.
pub fn describe(error: &rustls::Error) -> String {
    let text = match error {
        InvalidCertificate(bad) => return format!("the other side's certificate {}", flaw(bad)),
        AlertReceived(alert) => return format!("the other side {}", complaint(*alert)),
        rustls::Error::NoCertificatesPresented => "the other side sent no certificate",
        rustls::Error::PeerIncompatible(_) => {
            "the two sides have no TLS version, cipher suite or key type in common"
        }
        rustls::Error::InvalidMessage(_) => "the other side sent something that is not TLS",
        rustls::Error::InappropriateMessage { .. }
        | rustls::Error::InappropriateHandshakeMessage { .. }
        | rustls::Error::PeerMisbehaved(_) => "the other side violated the TLS protocol",
        other => return other.to_string(),
    };
    text.to_owned()
}

fn flaw(bad: &Bad) -> String {
    let date = |time: &UnixTime| {
        let time = ASN1Time::from_timestamp(time.as_secs().cast_signed());
        time.map_or_else(
            |_| "an unknown day".to_owned(),
            |time| time.to_datetime().date().to_string(),
        )
    };
    let text = match bad {
        Bad::NotValidForNameContext {
            expected,
            presented,
        } => {
            return format!("is not for {}, {}", expected.to_str(), names(presented));
        }
        Bad::ExpiredContext { not_after, .. } => return format!("expired on {}", date(not_after)),
        Bad::NotValidYetContext { not_before, .. } => {
            return format!("is not valid yet: it begins on {}", date(not_before));
        }
        Bad::Expired => "has expired",
        Bad::UnknownIssuer => "is not signed by a trusted authority",
        Bad::BadSignature => {
            "has a signature that does not match the key, or uses an RSA key below 2048 bits"
        }
        Bad::BadEncoding => "cannot be read",
        Bad::InvalidPurpose | Bad::InvalidPurposeContext { .. } => {
            "or its issuer's has an extendedKeyUsage that does not allow this side of a connection"
        }
        Bad::UnsupportedSignatureAlgorithmContext { .. }
        | Bad::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            "uses an algorithm that is not supported, such as SHA-1 or DSA"
        }
        Bad::Other(other) => match other.0.downcast_ref() {
            Some(webpki::Error::UnsupportedCriticalExtension) => {
                "has an unknown critical extension"
            }
            Some(webpki::Error::EndEntityUsedAsCa) => "is signed by a certificate that is not a CA",
            Some(webpki::Error::NameConstraintViolation) => {
                "is outside the name constraints of its authority"
            }
            Some(webpki::Error::PathLenConstraintViolated) => {
                "has a longer chain than its CA's path length constraint allows"
            }
            _ => "or its chain is malformed",
        },
        _ => "is not valid",
    };
    text.to_owned()
}

/// Formats a certificate's names, which rustls reports as `DnsName("a")` and `IpAddress(::1)`.
fn names(presented: &[String]) -> String {
    let bare = |name: &String| {
        let name = name.split_once('(')?.1.trim_matches(['"', ')']);
        Some(name.escape_debug().to_string())
    };
    let names: Vec<_> = presented.iter().filter_map(bare).take(NAMES_MAX).collect();
    if names.is_empty() {
        "and names no host".to_owned()
    } else {
        format!("but for {}", names.join(", "))
    }
}

fn complaint(alert: Alert) -> String {
    let text = match alert {
        Alert::CertificateRequired => "requires a client certificate",
        Alert::CertificateExpired => "says that this side's certificate has expired",
        Alert::UnknownCA => "does not trust the authority of this side's certificate",
        Alert::BadCertificate
        | Alert::CertificateUnknown
        | Alert::CertificateRevoked
        | Alert::UnsupportedCertificate
        | Alert::AccessDenied => "refused this side's certificate",
        Alert::DecryptError => "could not verify a signature of this side",
        Alert::ProtocolVersion => "supports none of this side's TLS versions",
        Alert::HandshakeFailure | Alert::InsufficientSecurity => "refused the handshake",
        other => return format!("ended the connection with TLS alert {}", u8::from(other)),
    };
    text.to_owned()
}
