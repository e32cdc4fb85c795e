//! Verifies the ECDSA signatures that ring does not support: on P-521, or with SHA-512.

use p256::ecdsa::signature::hazmat::PrehashVerifier as _;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Curve {
    P256,
    P384,
    P521,
}

impl Curve {
    /// Returns the size of a coordinate in bytes.
    pub(crate) fn size(self) -> usize {
        match self {
            Curve::P256 => 32,
            Curve::P384 => 48,
            Curve::P521 => 66,
        }
    }

    /// Verifies a signature. `key` is a SEC 1 encoded point, and `r` and `s` are unsigned and
    /// big-endian.
    pub(crate) fn verify(self, key: &[u8], digest: &[u8], (r, s): (&[u8], &[u8])) -> bool {
        let padded = |number: &[u8]| {
            let zeros = number.iter().take_while(|byte| **byte == 0).count();
            let missing = self.size().checked_sub(number.len() - zeros)?;
            Some([&vec![0; missing], &number[zeros..]].concat())
        };
        let [Some(r), Some(s)] = [r, s].map(padded) else {
            return false;
        };
        let signature = [r, s].concat();
        macro_rules! verify_on {
            ($curve:ident) => {{
                let key = $curve::ecdsa::VerifyingKey::from_sec1_bytes(key);
                let signature = $curve::ecdsa::Signature::from_slice(&signature);
                key.and_then(|key| key.verify_prehash(digest, &signature?))
            }};
        }
        let verified = match self {
            Curve::P256 => verify_on!(p256),
            Curve::P384 => verify_on!(p384),
            Curve::P521 => verify_on!(p521),
        };
        verified.is_ok()
    }
}

#[cfg(test)]
mod tests {
    use rand::prelude::*;
    use ring::digest::{SHA256, SHA384, digest};
    use ring::rand::SystemRandom;
    use ring::signature::{self, EcdsaKeyPair, KeyPair as _};

    use super::*;

    #[test]
    fn what_ring_signs_is_accepted_and_no_changed_bit_is() {
        let (system, mut rng) = (SystemRandom::new(), StdRng::seed_from_u64(1));
        let kinds = [
            (
                Curve::P256,
                &signature::ECDSA_P256_SHA256_FIXED_SIGNING,
                &SHA256,
            ),
            (
                Curve::P384,
                &signature::ECDSA_P384_SHA384_FIXED_SIGNING,
                &SHA384,
            ),
        ];
        for (round, (curve, kind, hash)) in kinds.iter().cycle().take(12).enumerate() {
            let key = EcdsaKeyPair::generate_pkcs8(kind, &system).unwrap();
            let key = EcdsaKeyPair::from_pkcs8(kind, key.as_ref(), &system).unwrap();
            let (signed, hashed) = (key.sign(&system, b"m").unwrap(), digest(hash, b"m"));
            let parts = [key.public_key().as_ref(), hashed.as_ref(), signed.as_ref()];
            let mut parts = parts.map(<[u8]>::to_vec);
            let holds = |[key, hashed, signed]: &[Vec<u8>; 3]| {
                curve.verify(key, hashed, signed.split_at(curve.size()))
            };
            assert!(holds(&parts), "{parts:x?}");
            *parts[round % 3].choose_mut(&mut rng).unwrap() ^= 1 << rng.random_range(0..8);
            assert!(!holds(&parts), "{parts:x?}");
        }
    }
}
