//! Tests with signing keys in the forms that identity providers publish, and with tokens signed by
//! openssl.

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE, URL_SAFE_NO_PAD as BARE};
use ottla_security::sasl::{BearerRules, KeySet, Known, Offer, Place, Why};
use ottla_testkit::require;
use rand::prelude::*;
use serde_json::{Value, json};
use x509_parser::asn1_rs::{Any, FromDer as _};

use crate::openssl::Folder;

struct Provider {
    folder: Folder,
    /// The RSA modulus, or the curve point without its first byte.
    public: Vec<u8>,
    algorithm: &'static str,
}

impl Provider {
    fn new(algorithm: &'static str) -> Provider {
        let (kind, size, after) = match algorithm {
            "ES256" => ("EC -pkeyopt ec_paramgen_curve:P-256", 64, 0),
            "ES384" => ("EC -pkeyopt ec_paramgen_curve:P-384", 96, 0),
            "ES512" => ("EC -pkeyopt ec_paramgen_curve:P-521", 132, 0),
            "EdDSA" => ("ed25519", 32, 0),
            _ => ("RSA -pkeyopt rsa_keygen_bits:2048", 256, 5),
        };
        let folder = Folder::new(&format!("openssl genpkey -algorithm {kind} -out key"));
        let der = folder.run("openssl pkey -in key -pubout -outform DER");
        let public = der[der.len() - after - size..][..size].to_vec();
        Provider {
            folder,
            public,
            algorithm,
        }
    }

    fn key(&self, write: impl Fn(&[u8]) -> String) -> Value {
        let (x, y) = self.public.split_at(self.public.len() / 2);
        let point = |curve| json!({"kty": "EC", "crv": curve, "x": write(x), "y": write(y)});
        match self.algorithm {
            "ES256" => point("P-256"),
            "ES384" => point("P-384"),
            "ES512" => point("P-521"),
            "EdDSA" => json!({"kty": "OKP", "crv": "Ed25519", "x": BARE.encode(&self.public)}),
            _ => json!({"kty": "RSA", "n": write(&self.public), "e": write(&[1, 0, 1])}),
        }
    }

    fn token(&self, header: Value, subject: &str) -> String {
        let header = merged(json!({"alg": self.algorithm}), header);
        let parts = [header, json!({"sub": subject, "exp": 1})];
        let signed = parts.map(|part| BARE.encode(part.to_string())).join(".");
        let how = match self.algorithm.split_at(2) {
            ("Ed", _) => String::new(),
            ("PS", bits) => format!(
                "-digest sha{bits} -pkeyopt rsa_padding_mode:pss -pkeyopt rsa_pss_saltlen:digest"
            ),
            (_, bits) => format!("-digest sha{bits}"),
        };
        let mut signature = self.folder.run(&format!(
            "printf %s {signed} > text; openssl pkeyutl -sign -rawin -inkey key -in text {how}"
        ));
        if self.algorithm.starts_with("ES") {
            let (rest, r) = Any::from_der(Any::from_der(&signature).unwrap().1.data).unwrap();
            let size = self.public.len() / 2;
            let fixed = |number: &[u8]| [&vec![0; size], number].concat().split_off(number.len());
            signature = [r.data, Any::from_der(rest).unwrap().1.data]
                .map(fixed)
                .concat();
        }
        format!("{signed}.{}", BARE.encode(signature))
    }
}

fn merged(mut object: Value, more: Value) -> Value {
    let more = more.as_object().unwrap().clone();
    object.as_object_mut().unwrap().extend(more);
    object
}

fn key_set(key: &Value) -> KeySet {
    KeySet::parse(json!({"keys": [key]}).to_string().as_bytes()).unwrap()
}

fn user(key: &Value, token: &str) -> Result<String, Why> {
    let (mut offer, keys) = (Offer::default(), key_set(key));
    offer.bearer = Some(BearerRules {
        keys: Place::File("keys".into()),
        refresh_ms: 0,
        audiences: Vec::new(),
        issuer: None,
        subject_claim: "sub".into(),
        skew_ms: 0,
    });
    let known = Known {
        keys: Some(&keys),
        ..Known::configured(&offer)
    };
    Ok(known.bearer(token)?.principal.name().to_owned())
}

#[test]
fn numbers_are_read_however_they_are_written_and_changed_tokens_are_refused() {
    require!(OPENSSL);
    let forms: [fn(&[u8]) -> String; 4] = [
        |number| BARE.encode([&[0], number].concat()),
        |number| BARE.encode(number.strip_prefix(&[0]).unwrap_or(number)),
        |number| URL_SAFE.encode(number),
        |number| STANDARD.encode(number),
    ];
    let mut rng = StdRng::seed_from_u64(5);
    for algorithm in ["RS256", "PS512", "ES256", "ES384", "ES512", "EdDSA"] {
        let provider = Provider::new(algorithm);
        let token = provider.token(json!({}), " app\n");
        for form in forms {
            assert_eq!(
                user(&provider.key(form), &token),
                Ok("app".into()),
                "{algorithm}"
            );
        }
        let key = provider.key(forms[0]);
        for _ in 0..10 {
            let (mut changed, at) = (token.clone(), rng.random_range(0..token.len()));
            assert!(user(&key, &token[..at]).is_err());
            changed.replace_range(at..=at, if &token[at..=at] == "A" { "B" } else { "A" });
            assert!(user(&key, &changed).is_err(), "{changed}");
        }
    }
}

#[test]
fn a_key_that_must_not_verify_is_named_and_a_critical_header_is_refused() {
    require!(OPENSSL);
    let provider = Provider::new("RS256");
    let key = merged(
        provider.key(|number| BARE.encode(number)),
        json!({"kid": "k"}),
    );
    let token = provider.token(json!({"kid": "k"}), "app");
    for (change, why) in [
        (
            json!({"use": "sig", "key_ops": ["verify"], "alg": "RS256"}),
            "",
        ),
        (json!({"alg": "SHA256withRSA", "x5c": "text"}), ""),
        (json!({"use": "enc"}), "meant for encryption"),
        (json!({"key_ops": ["encrypt"]}), "meant for encryption"),
        (json!({"alg": "RSA-OAEP-256"}), "meant for encryption"),
        (json!({"alg": "ES256"}), "does not match"),
        (json!({"kty": "oct", "k": "AQAB"}), "shared secret"),
        (
            json!({"n": BARE.encode(&provider.public[..128])}),
            "outside 2048",
        ),
        (json!({"e": "?"}), "damaged"),
    ] {
        let key = merged(key.clone(), change);
        let said: String = key_set(&key)
            .unusable
            .iter()
            .map(ToString::to_string)
            .collect();
        assert!(
            said.contains(why) && said.contains("\"k\"") != why.is_empty(),
            "{key}: {said}"
        );
        assert_eq!(user(&key, &token).is_ok(), why.is_empty(), "{key}");
    }
    let other_algorithm = merged(key.clone(), json!({"alg": "PS256"}));
    assert_eq!(user(&other_algorithm, &token), Err(Why::UnknownKey));
    for header in [
        json!({"crit": ["x"], "x": 1}),
        json!({"alg": "none"}),
        json!({"alg": "HS256"}),
        json!({"alg": "ES256"}),
        json!({"kid": "other"}),
    ] {
        assert!(
            user(&key, &provider.token(header.clone(), "app")).is_err(),
            "{header}"
        );
    }
}
