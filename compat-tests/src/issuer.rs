//! Signs bearer tokens as an identity provider does, with a fresh RSA key and openssl.

use std::process::Command;

use anyhow::{Context as _, Result};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD as BASE64, Engine as _};
use serde_json::{Value, json};

use ottla_testkit::process::run_ok;

pub struct Issuer(tempfile::TempDir);

impl Issuer {
    pub fn new() -> Result<Issuer> {
        let issuer = Issuer(tempfile::tempdir()?);
        issuer.openssl("genrsa -out key 2048", "")?;
        Ok(issuer)
    }

    fn openssl(&self, arguments: &str, input: &str) -> Result<String> {
        let mut command = Command::new("openssl");
        command.current_dir(&self.0).args(arguments.split(' '));
        Ok(run_ok(&mut command, input.as_bytes())?.stdout)
    }

    /// Runs openssl, and returns the value of its `NAME=HEX` output in Base64.
    fn base64_of(&self, arguments: &str, input: &str) -> Result<String> {
        let printed = self.openssl(arguments, input)?;
        let hex = printed.split_once('=').context("NAME=HEX")?.1.trim();
        let bytes = (0..hex.len())
            .step_by(2)
            .map(|at| u8::from_str_radix(&hex[at..at + 2], 16));
        Ok(BASE64.encode(bytes.collect::<Result<Vec<_>, _>>()?))
    }

    /// Returns the issuer's JWKS document. The broker must ignore the symmetric key in it.
    pub fn keys(&self) -> Result<String> {
        let modulus = self.base64_of("rsa -in key -noout -modulus", "")?;
        let public = json!({"kty": "RSA", "kid": "1", "n": modulus, "e": "AQAB"});
        let shared = json!({"kty": "oct", "kid": "1", "k": BASE64.encode("shared")});
        Ok(json!({"keys": [{"kty": "new"}, shared, public]}).to_string())
    }

    /// Returns a token for alice with issuer `issuer` and audience `ottla`. `changes` overrides
    /// claims.
    pub fn token(&self, algorithm: &str, changes: &Value) -> Result<String> {
        let end = std::time::UNIX_EPOCH.elapsed()?.as_secs() + 3600;
        let mut claims = json!({"sub": "alice", "iss": "issuer", "aud": "ottla", "exp": end});
        for (name, value) in changes.as_object().into_iter().flatten() {
            claims[name] = value.clone();
        }
        let parts = [json!({"alg": algorithm, "kid": "1"}), claims];
        let text = parts.map(|part| BASE64.encode(part.to_string())).join(".");
        let signature = match algorithm {
            "RS256" => self.base64_of("dgst -sha256 -hex -sign key", &text)?,
            "HS256" => self.base64_of("dgst -sha256 -hex -hmac shared", &text)?,
            _ => String::new(),
        };
        Ok(format!("{text}.{signature}"))
    }
}
