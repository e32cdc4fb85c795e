//! Keys and certificates out of PEM and PKCS#12, which are told apart by their content:
//! `ssl.keystore.type` says JKS by default, also of what `keytool` has made as PKCS#12.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use p12_keystore::Pkcs12Archive;
use rustls::crypto::ring::sign::any_supported_type;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use x509_parser::asn1_rs::{Any, FromDer as _, Tag, ToDer as _};
use x509_parser::parse_x509_certificate;

use super::{Material, TlsError};

const OWN: &[&str] = &[
    "ssl.keystore.location",
    "ssl.keystore.key",
    "ssl.keystore.certificate.chain",
    "ssl.key.location",
    "ssl.key.pem",
    "ssl.certificate.location",
    "ssl.certificate.pem",
];
const TRUSTED: &[&str] = &[
    "ssl.truststore.location",
    "ssl.truststore.certificates",
    "ssl.ca.location",
    "ssl.ca.pem",
];
/// How DER begins.
const SEQUENCE: u8 = 0x30;

#[derive(Default)]
struct Store {
    keys: Vec<PrivateKeyDer<'static>>,
    certificates: Vec<CertificateDer<'static>>,
}

impl Material {
    /// This side's key with its chain, if any is configured.
    pub(super) fn own(&self) -> Result<Option<CertifiedKey>, TlsError> {
        let Some((key, store)) = self.store(OWN, "ssl.keystore.password")? else {
            return Ok(None);
        };
        let certified = store.certified().map_err(|why| self.error(key, why));
        certified.map(Some)
    }

    pub(super) fn trusted(&self) -> Result<Option<Vec<CertificateDer<'static>>>, TlsError> {
        match self.store(TRUSTED, "ssl.truststore.password")? {
            Some((key, store)) if store.certificates.is_empty() => {
                Err(self.error(key, "has no certificate"))
            }
            store => Ok(store.map(|(_, store)| store.certificates)),
        }
    }

    /// All that `keys` hold, and the first of them that is set.
    fn store(
        &self,
        keys: &[&'static str],
        password_key: &str,
    ) -> Result<Option<(&'static str, Store)>, TlsError> {
        let (mut store, mut first) = (Store::default(), None);
        for key in keys {
            let Some(value) = self.settings.get(key) else {
                continue;
            };
            first = first.or(Some(*key));
            let content = self.files.get(key).map_or(value.as_bytes(), Vec::as_slice);
            let added = match content {
                [0xfe, 0xed, 0xfe, 0xed, ..] | [0xce, 0xce, 0xce, 0xce, ..] => Err(format!(
                    "is in Java's format JKS; convert it and name the new file: keytool \
                     -importkeystore -srckeystore '{value}' -destkeystore '{}.p12' -deststoretype \
                     PKCS12",
                    value.trim_end_matches(".jks")
                )),
                _ if parse_x509_certificate(content).is_ok() => store.add(content.to_vec()),
                [SEQUENCE, 0x80..=0xff, ..] => {
                    store.add_pkcs12(content, password_key, self.settings.get(password_key))
                }
                _ => store.add_pem(content, self.settings.get("ssl.key.password")),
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

    fn add_pkcs12(&mut self, der: &[u8], key: &str, password: Option<&str>) -> Result<(), String> {
        let archive = Pkcs12Archive::from_pkcs12(der, password.unwrap_or_default());
        let archive = archive.map_err(|error| match error {
            p12_keystore::error::Error::MacError(_) => locked(key, password),
            error => format!("cannot be read as PKCS#12: {error}"),
        })?;
        let keys = archive.keys.iter().map(|bag| bag.key.as_der().to_vec());
        self.keys
            .extend(keys.map(|der| PrivateKeyDer::Pkcs8(der.into())));
        let mut certificates = archive.certs.iter();
        certificates.try_for_each(|bag| self.add(bag.cert.as_der().to_vec()))
    }

    /// Readers of PEM want lines, but a value in a properties file has lost its line breaks.
    fn add_pem(&mut self, text: &[u8], password: Option<&str>) -> Result<(), String> {
        const BEGIN: &str = "-----BEGIN ";
        let text = String::from_utf8_lossy(text).replace("\\n", " ");
        if !text.contains(BEGIN) {
            return Err("is neither PEM nor PKCS#12".to_owned());
        }
        for section in text.split(BEGIN).skip(1) {
            let (label, body) = section
                .split_once("-----END ")
                .and_then(|(section, _)| section.split_once("-----"))
                .ok_or("is cut off: a line with END is missing")?;
            if body.contains("Proc-Type:") {
                return Err(OLD_ENCRYPTION.to_owned());
            }
            let der = STANDARD.decode(body.split_whitespace().collect::<String>());
            let der = der.map_err(|_| "is damaged between BEGIN and END")?;
            match label {
                "CERTIFICATE" => self.add(der)?,
                "PRIVATE KEY" => self.keys.push(PrivateKeyDer::Pkcs8(der.into())),
                "RSA PRIVATE KEY" => self.keys.push(PrivateKeyDer::Pkcs1(der.into())),
                "EC PRIVATE KEY" => self.keys.push(PrivateKeyDer::Sec1(der.into())),
                "ENCRYPTED PRIVATE KEY" => self.keys.push(decrypt(&der, password)?),
                _ => {}
            }
        }
        Ok(())
    }

    /// The first key, its certificate, and then each one's issuer: stores have any order.
    fn certified(self) -> Result<CertifiedKey, &'static str> {
        let key = self.keys.first().ok_or("has no private key")?;
        let completed = |one: &CertificateDer<'_>| any_supported_type(&with_point(key, one)?).ok();
        let key = any_supported_type(key)
            .ok()
            .or_else(|| self.certificates.iter().find_map(completed))
            .ok_or("has a key that is none of RSA (2048 to 4096 bits), P-256, P-384 and Ed25519")?;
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
        match chain.is_empty() {
            true => Err("has no certificate that belongs to the private key"),
            false => Ok(CertifiedKey::new(chain, key)),
        }
    }
}

/// Java stores the key of a curve without its public point. ring wants it, and checks that it fits.
fn with_point(key: &PrivateKeyDer<'_>, certificate: &[u8]) -> Option<PrivateKeyDer<'static>> {
    let key = pkcs8::PrivateKeyInfoRef::try_from(key.secret_der()).ok()?;
    let (_, fields) = Any::from_der(key.private_key.as_bytes()).ok()?;
    let (_, certificate) = parse_x509_certificate(certificate).ok()?;
    let point = &*certificate.public_key().subject_public_key.data;
    let length = u8::try_from(point.len() + 3).ok()?;
    // `publicKey [1] BIT STRING` of RFC 5915.
    let fields = [fields.data, &[0xa1, length, 0x03, length - 2, 0], point].concat();
    let whole = Any::from_tag_and_data(Tag::Sequence, &fields).to_der_vec();
    Some(PrivateKeyDer::Sec1(whole.ok()?.into()))
}

const OLD_ENCRYPTION: &str = "has a key that is encrypted in an old way; convert it: openssl \
                              pkcs8 -topk8 -v2 aes256 -in OLD -out NEW";

fn decrypt(der: &[u8], password: Option<&str>) -> Result<PrivateKeyDer<'static>, String> {
    let encrypted = pkcs8::EncryptedPrivateKeyInfoRef::try_from(der).ok();
    let encrypted = encrypted.filter(|key| key.encryption_algorithm.pbes2().is_some());
    let key = encrypted
        .ok_or(OLD_ENCRYPTION)?
        .decrypt(password.unwrap_or_default());
    let key = key.map_err(|_| locked("ssl.key.password", password))?;
    Ok(PrivateKeyDer::Pkcs8(key.as_bytes().to_vec().into()))
}

fn locked(key: &str, password: Option<&str>) -> String {
    match password {
        Some(_) => format!("does not open with {key}"),
        None => format!("needs {key}"),
    }
}
