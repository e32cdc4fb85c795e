//! Decrypts private keys: PKCS#8 with the schemes of OpenSSL and of Java's key stores, and
//! OpenSSL's traditional PEM encryption.

use aes::{Aes128, Aes192, Aes256};
use cbc::cipher::block_padding::Pkcs7;
use cbc::cipher::{BlockCipherDecrypt, BlockModeDecrypt as _, InnerIvInit as _, KeyInit};
use des::{Des, TdesEde2, TdesEde3};
use md5::Md5;
use pkcs8::ObjectIdentifier;
use pkcs12::kdf::{Pkcs12KeyType, derive_key};
use rc2::Rc2;
use sha1::{Digest as _, Sha1};

use super::der;

/// The maximum iteration count of a key derivation, which is the same as in Java.
const ITERATIONS_MAX: i32 = 5_000_000;

pub(super) enum Failure {
    /// The scheme is unknown, or its parameters are damaged.
    Scheme,
    Password,
}

/// Decrypts an EncryptedPrivateKeyInfo to a PrivateKeyInfo.
pub(super) fn decrypt_pkcs8(info: &[u8], password: &str) -> Result<Vec<u8>, Failure> {
    let (scheme, parameters, data) = split(info).ok_or(Failure::Scheme)?;
    let salted = || salt_and_iterations(parameters).ok_or(Failure::Scheme);
    let pkcs12 = |cipher: Cipher, key_bytes| {
        let (salt, iterations) = salted()?;
        let password = [utf16(password), vec![0, 0]].concat();
        let derive = |kind, size| derive_key::<Sha1>(&password, salt, kind, iterations, size).ok();
        let key = derive(Pkcs12KeyType::EncryptionKey, key_bytes);
        let both = key.zip(derive(Pkcs12KeyType::Iv, 8));
        Ok(both.and_then(|(key, iv)| cipher(&key, &iv, data)))
    };
    let plain = match scheme.as_str() {
        // PBES2
        "1.2.840.113549.1.5.13" => {
            let info = pkcs8::EncryptedPrivateKeyInfoRef::try_from(info);
            let key = info.map_err(|_| Failure::Scheme)?.decrypt(password);
            key.ok().map(|key| key.as_bytes().to_vec())
        }
        // PBES1 with MD5 and DES
        "1.2.840.113549.1.5.3" => {
            let (salt, iterations) = salted()?;
            let first = Md5::digest([password.as_bytes(), salt].concat());
            let derived = (1..iterations).fold(first, |hash, _| Md5::digest(hash));
            cbc::<Des>(&derived[..8], &derived[8..], data)
        }
        "1.2.840.113549.1.12.1.3" => pkcs12(cbc::<TdesEde3>, 24)?,
        "1.2.840.113549.1.12.1.4" => pkcs12(cbc::<TdesEde2>, 16)?,
        "1.2.840.113549.1.12.1.5" => pkcs12(cbc::<Rc2>, 16)?,
        "1.2.840.113549.1.12.1.6" => pkcs12(cbc::<Rc2>, 5)?,
        "1.3.6.1.4.1.42.2.17.1.1" => of_jks(data, &utf16(password)),
        "1.3.6.1.4.1.42.2.19.1" => {
            let (salt, iterations) = salted()?;
            of_jceks(data, password, salt, iterations)
        }
        _ => return Err(Failure::Scheme),
    };
    checked(plain)
}

/// `header` is the value of the PEM header `DEK-Info`: a cipher, a comma, and the IV in hex.
pub(super) fn decrypt_traditional(
    header: &str,
    data: &[u8],
    password: &str,
) -> Result<Vec<u8>, Failure> {
    let (name, iv) = header.split_once(',').ok_or(Failure::Scheme)?;
    let (cipher, key_bytes, iv_bytes): (Cipher, usize, usize) = match name {
        "AES-128-CBC" => (cbc::<Aes128>, 16, 16),
        "AES-192-CBC" => (cbc::<Aes192>, 24, 16),
        "AES-256-CBC" => (cbc::<Aes256>, 32, 16),
        "DES-EDE3-CBC" => (cbc::<TdesEde3>, 24, 8),
        _ => return Err(Failure::Scheme),
    };
    let iv = u128::from_str_radix(iv, 16).map_err(|_| Failure::Scheme)?;
    let iv = &iv.to_be_bytes()[16 - iv_bytes..];
    let block = |before: &[u8]| Md5::digest([before, password.as_bytes(), &iv[..8]].concat());
    let first = block(&[]);
    let key = [first, block(&first)].concat();
    checked(cipher(&key[..key_bytes], iv, data))
}

/// Checks that the plaintext is DER. A wrong password occasionally gives valid padding, but not
/// valid DER.
fn checked(plain: Option<Vec<u8>>) -> Result<Vec<u8>, Failure> {
    let plain = plain.filter(|plain| der::sequence(plain).is_some());
    plain.ok_or(Failure::Password)
}

/// Returns the scheme's OID, its parameters, and the encrypted bytes.
fn split(info: &[u8]) -> Option<(String, &[u8], &[u8])> {
    let [algorithm, data] = der::sequence(info)?[..] else {
        return None;
    };
    let algorithm = der::sequence(algorithm.whole)?;
    let scheme = ObjectIdentifier::from_bytes(algorithm.first()?.content).ok()?;
    Some((scheme.to_string(), algorithm.last()?.whole, data.content))
}

fn salt_and_iterations(parameters: &[u8]) -> Option<(&[u8], i32)> {
    let [salt, count] = der::sequence(parameters)?[..] else {
        return None;
    };
    let append = |count: i32, byte: &u8| Some(count.checked_mul(256)? | i32::from(*byte));
    let count = count.content.iter().try_fold(0, append)?;
    let is_sound = !salt.content.is_empty() && (1..=ITERATIONS_MAX).contains(&count);
    is_sound.then_some((salt.content, count))
}

/// A decryption function that takes the key, the IV and the data.
type Cipher = fn(&[u8], &[u8], &[u8]) -> Option<Vec<u8>>;

fn cbc<C: BlockCipherDecrypt + KeyInit>(key: &[u8], iv: &[u8], data: &[u8]) -> Option<Vec<u8>> {
    let mode = cbc::Decryptor::inner_iv_slice_init(C::new_from_slice(key).ok()?, iv).ok()?;
    mode.decrypt_padded_vec::<Pkcs7>(data).ok()
}

/// Decrypts a JKS key. `data` is a salt, the key XORed with a chain of SHA-1 digests, and a digest
/// of the key.
fn of_jks(data: &[u8], password: &[u8]) -> Option<Vec<u8>> {
    let (salt, data) = data.split_first_chunk::<20>()?;
    let (data, check) = data.split_last_chunk::<20>()?;
    let hash = |bytes: &[u8]| -> [u8; 20] { Sha1::digest([password, bytes].concat()).into() };
    let stream = std::iter::successors(Some(hash(salt)), |last| Some(hash(last))).flatten();
    let plain: Vec<u8> = data.iter().zip(stream).map(|(a, b)| a ^ b).collect();
    (hash(&plain) == *check).then_some(plain)
}

/// Decrypts Java's PBEWithMD5AndTripleDES. Each half of the salt yields half of the key and IV
/// material.
fn of_jceks(data: &[u8], password: &str, salt: &[u8], iterations: i32) -> Option<Vec<u8>> {
    let step = |last: Vec<u8>, _| Md5::digest([&last, password.as_bytes()].concat()).to_vec();
    let (left, right) = salt.split_at_checked(4)?;
    let derived = [left, right].map(|half| (0..iterations).fold(half.to_vec(), step));
    let derived = derived.concat();
    cbc::<TdesEde3>(&derived[..24], &derived[24..], data)
}

pub(super) fn utf16(text: &str) -> Vec<u8> {
    text.encode_utf16().flat_map(u16::to_be_bytes).collect()
}
