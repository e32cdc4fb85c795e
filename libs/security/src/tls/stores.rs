//! Loads keys and certificates from PEM, PKCS#12 and JKS. The format is detected from the content,
//! because `ssl.keystore.type` defaults to JKS even for stores that `keytool` created as PKCS#12.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use p12_keystore::Pkcs12Archive;
use rustls::crypto::ring::sign::any_supported_type;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use x509_parser::asn1_rs::{Any, FromDer as _};
use x509_parser::parse_x509_certificate;

use super::der::{self, SEQUENCE};
use super::encrypted::{Failure, decrypt_pkcs8, decrypt_traditional};
use super::{Material, TlsError, jks};

const KEY_STORE_KEYS: &[&str] = &[
    "ssl.keystore.location",
    "ssl.keystore.key",
    "ssl.keystore.certificate.chain",
    "ssl.key.location",
    "ssl.key.pem",
    "ssl.certificate.location",
    "ssl.certificate.pem",
];
const TRUST_STORE_KEYS: &[&str] = &[
    "ssl.truststore.location",
    "ssl.truststore.certificates",
    "ssl.ca.location",
    "ssl.ca.pem",
];
const KEY_PASSWORD: &str = "ssl.key.password";

/// The name of the configuration key that holds a password, and its value.
#[derive(Clone, Copy)]
struct Password<'a>(&'static str, Option<&'a str>);

#[derive(Default)]
struct Store {
    keys: Vec<PrivateKeyDer<'static>>,
    certificates: Vec<CertificateDer<'static>>,
}

impl Material {
    /// Returns this side's private key with its certificate chain, if one is configured.
    pub(super) fn own(&self) -> Result<Option<CertifiedKey>, TlsError> {
        let Some((key, store)) = self.store(KEY_STORE_KEYS, "ssl.keystore.password")? else {
            return Ok(None);
        };
        let certified = store.certified().map_err(|why| self.error(key, why));
        certified.map(Some)
    }

    pub(super) fn trusted(&self) -> Result<Option<Vec<CertificateDer<'static>>>, TlsError> {
        match self.store(TRUST_STORE_KEYS, "ssl.truststore.password")? {
            Some((key, store)) if store.certificates.is_empty() => {
                Err(self.error(key, "has no certificate"))
            }
            store => Ok(store.map(|(_, store)| store.certificates)),
        }
    }

    /// Loads the contents of all of `keys` into one store. Also returns the first of the keys that
    /// is set.
    fn store(
        &self,
        keys: &[&'static str],
        password_key: &'static str,
    ) -> Result<Option<(&'static str, Store)>, TlsError> {
        let mut store = Store::default();
        let mut first = None;
        let [of_store, of_key] =
            [password_key, KEY_PASSWORD].map(|key| Password(key, self.settings.get(key)));
        for key in keys {
            let Some(value) = self.settings.get(key) else {
                continue;
            };
            first = first.or(Some(*key));
            let content = self.files.get(key).map_or(value.as_bytes(), Vec::as_slice);
            let added = match content {
                _ if jks::MAGIC.iter().any(|magic| content.starts_with(magic)) => {
                    let of_key = if of_key.1.is_some() { of_key } else { of_store };
                    store.add_jks(
                        content,
                        of_store,
                        (keys == KEY_STORE_KEYS).then_some(of_key),
                    )
                }
                _ if parse_x509_certificate(content).is_ok() => store.add(content.to_vec()),
                [SEQUENCE, 0x80..=0xff, ..] => store.add_pkcs12(content, of_store),
                _ => store.add_pem(content, of_key),
            };
            added.map_err(|why| self.error(key, &why))?;
        }
        Ok(first.map(|key| (key, store)))
    }

    fn error(&self, key: &'static str, why: &str) -> TlsError {
        let path = self.files.get(key).and_then(|_| self.settings.get(key));
        TlsError::new(key, format!("{} {why}", path.unwrap_or("the value")))
    }
}

impl Store {
    fn add(&mut self, certificate: Vec<u8>) -> Result<(), String> {
        parse_x509_certificate(&certificate).map_err(|_| "has a damaged certificate")?;
        self.certificates.push(certificate.into());
        Ok(())
    }

    /// Adds a JKS or JCEKS store. Without `of_key` it is loaded as a trust store. As in Java, a
    /// trust store needs no password, and only the first certificate of a key's chain is trusted.
    fn add_jks(
        &mut self,
        content: &[u8],
        of_store: Password<'_>,
        of_key: Option<Password<'_>>,
    ) -> Result<(), String> {
        let entries = jks::entries(content);
        let entries =
            entries.ok_or("is a Java key store that is damaged or contains a secret key entry")?;
        if of_store
            .1
            .is_some_and(|password| !jks::opens_with(content, password))
        {
            return Err(of_store.refused());
        }
        let Some(password) = of_key else {
            let mut trusted = entries.iter().filter_map(|entry| entry.chain.first());
            return trusted.try_for_each(|one| self.add(one.to_vec()));
        };
        let own = entries.iter().find_map(|entry| Some((entry.key?, entry)));
        if let Some((key, _)) = own {
            let key = password.open(|password| decrypt_pkcs8(key, password));
            let key = key.map_err(|why| match password {
                Password(name, Some(_)) if name != KEY_PASSWORD => format!("needs {KEY_PASSWORD}"),
                _ => why,
            })?;
            self.keys.push(PrivateKeyDer::Pkcs8(key.into()));
        }
        // Add the key's own chain first, because another entry may be an older certificate for the
        // same key.
        let entries = own.map(|(_, entry)| entry).into_iter().chain(&entries);
        let mut certificates = entries.flat_map(|entry| &entry.chain);
        certificates.try_for_each(|one| self.add(one.to_vec()))
    }

    fn add_pkcs12(&mut self, der: &[u8], password: Password<'_>) -> Result<(), String> {
        let archive = Pkcs12Archive::from_pkcs12(der, password.1.unwrap_or_default());
        let archive = archive.map_err(|error| match error {
            p12_keystore::error::Error::MacError(_) => password.refused(),
            error => format!("cannot be read as PKCS#12: {error}"),
        })?;
        let keys = archive.keys.iter().map(|bag| bag.key.as_der().to_vec());
        self.keys
            .extend(keys.map(|der| PrivateKeyDer::Pkcs8(der.into())));
        let mut certificates = archive.certs.iter();
        certificates.try_for_each(|bag| self.add(bag.cert.as_der().to_vec()))
    }

    /// Adds PEM sections. A standard PEM parser needs line breaks, which a value in a properties
    /// file has lost.
    fn add_pem(&mut self, text: &[u8], password: Password<'_>) -> Result<(), String> {
        const BEGIN: &str = "-----BEGIN ";
        let text = String::from_utf8_lossy(text).replace("\\n", " ");
        if !text.contains(BEGIN) {
            return Err("is not in PEM, PKCS#12 or JKS format".to_owned());
        }
        for section in text.split(BEGIN).skip(1) {
            let (label, body) = section
                .split_once("-----END ")
                .and_then(|(section, _)| section.split_once("-----"))
                .ok_or("is truncated: an END line is missing")?;
            let (cipher, body) = match body.split_once("DEK-Info:") {
                Some((_, rest)) => rest.trim_start().split_once(char::is_whitespace).unzip(),
                None => (None, Some(body)),
            };
            let body: String = body.unwrap_or_default().split_whitespace().collect();
            let der = STANDARD.decode(body);
            let mut der = der.map_err(|_| "is damaged between BEGIN and END")?;
            if let Some(cipher) = cipher {
                der = password.open(|password| decrypt_traditional(cipher, &der, password))?;
            }
            match label {
                "CERTIFICATE" | "X509 CERTIFICATE" => self.add(der)?,
                "PRIVATE KEY" => self.keys.push(PrivateKeyDer::Pkcs8(der.into())),
                "RSA PRIVATE KEY" => self.keys.push(PrivateKeyDer::Pkcs1(der.into())),
                "EC PRIVATE KEY" => self.keys.push(PrivateKeyDer::Sec1(der.into())),
                "ENCRYPTED PRIVATE KEY" => {
                    let key = password.open(|password| decrypt_pkcs8(&der, password))?;
                    self.keys.push(PrivateKeyDer::Pkcs8(key.into()));
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Returns the first private key with its chain: its certificate, followed by each issuer in
    /// turn. Stores may list certificates in any order.
    fn certified(self) -> Result<CertifiedKey, &'static str> {
        let key = self.keys.first().ok_or("has no private key")?;
        let completed = |one: &CertificateDer<'_>| any_supported_type(&with_point(key, one)?).ok();
        let key = any_supported_type(key)
            .ok()
            .or_else(|| self.certificates.iter().find_map(completed))
            .ok_or("has a key that is not RSA (2048 to 4096 bits), P-256, P-384 or Ed25519")?;
        let public = key.public_key().map(|public| public.to_vec());
        let parsed = self.certificates.iter();
        let parsed = parsed.filter_map(|der| Some((der, parse_x509_certificate(der).ok()?.1)));
        let mut left: Vec<_> = parsed.collect();
        let mut next = left
            .iter()
            .position(|(_, one)| Some(one.public_key().raw) == public.as_deref());
        let mut chain = Vec::new();
        while let Some(at) = next {
            let (der, last) = left.remove(at);
            chain.push(der.clone());
            left.retain(|(other, _)| *other != der);
            let issuer = last.issuer().as_raw();
            next = left
                .iter()
                .position(|one| one.1.subject().as_raw() == issuer);
        }
        if chain.is_empty() {
            Err("has no certificate that belongs to the private key")
        } else {
            Ok(CertifiedKey::new(chain, key))
        }
    }
}

/// Adds the certificate's public point to an EC private key. Java stores the key without it, but
/// ring requires it and checks that it matches.
fn with_point(key: &PrivateKeyDer<'_>, certificate: &[u8]) -> Option<PrivateKeyDer<'static>> {
    let key = pkcs8::PrivateKeyInfoRef::try_from(key.secret_der()).ok()?;
    let (_, fields) = Any::from_der(key.private_key.as_bytes()).ok()?;
    let (_, certificate) = parse_x509_certificate(certificate).ok()?;
    let point = &*certificate.public_key().subject_public_key.data;
    // `publicKey [1] BIT STRING` of RFC 5915.
    let point = der::encode(0xa1, &[&der::encode(0x03, &[&[0], point])]);
    let whole = der::encode(SEQUENCE, &[fields.data, &point]);
    Some(PrivateKeyDer::Sec1(whole.into()))
}

impl Password<'_> {
    fn open(self, decrypt: impl Fn(&str) -> Result<Vec<u8>, Failure>) -> Result<Vec<u8>, String> {
        decrypt(self.1.unwrap_or_default()).map_err(|failure| match failure {
            Failure::Password => self.refused(),
            Failure::Scheme => "has a key whose encryption is not supported; convert it: openssl \
                                pkcs8 -topk8 -v2 aes256 -in OLD -out NEW"
                .to_owned(),
        })
    }

    fn refused(self) -> String {
        match self {
            Password(key, Some(_)) => format!("cannot be opened with {key}"),
            Password(key, None) => format!("needs {key}"),
        }
    }
}
