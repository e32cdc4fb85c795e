//! Tests of certificate subjects, principal mapping rules, and damaged stores.

use ottla_testkit::require;
use std::process::Command;
use std::sync::Arc;

use ottla_security::tls::{MappingRules, Settings, subject};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use rustls::crypto::ring::sign::any_supported_type;
use rustls::pki_types::pem::PemObject;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{CertificateError, ClientConnection, ServerConnection};

use crate::openssl::shake_hands;

fn self_signed(name: &str, output: &str) -> Vec<u8> {
    let words = format!("req -x509 -newkey ed25519 -nodes -utf8 {output} -subj");
    let made = Command::new("openssl")
        .args(words.split(' '))
        .arg(name)
        .output()
        .unwrap();
    assert!(made.status.success(), "{}", made.stderr.escape_ascii());
    made.stdout
}

/// The expected values are the results of `X500Principal.getName`.
#[test]
fn subjects_are_written_as_java_writes_them() {
    require!(OPENSSL);
    for (name, printed) in [
        (
            "/C=DE/ST=By/L=Hof/O=Käse, Inc./CN=a",
            r"CN=a,O=Käse\, Inc.,L=Hof,ST=By,C=DE",
        ),
        ("/DC=org/UID=7+CN=b", "CN=b+UID=7,DC=org"),
        (
            "/CN=a/emailAddress=a@b",
            "1.2.840.113549.1.9.1=#1603614062,CN=a",
        ),
        ("/CN=  a,OU=b #;<\" ", r#"CN=\ \ a\,OU\=b \#\;\<\"\ "#),
    ] {
        let certificate = self_signed(name, "-keyout /dev/null -outform DER");
        assert_eq!(subject(&certificate).unwrap(), printed);
    }
}

#[test]
fn the_first_rule_that_fits_the_whole_subject_names_the_user() {
    require!(OPENSSL);
    for (rules, user) in [
        ("DEFAULT", Some("CN=Shop,OU=a/b")),
        (
            "RULE:^CN=(.*?),OU=(.*)$/$1_x@$2/L, DEFAULT",
            Some("shop_x@a/b"),
        ),
        (
            r"RULE:^O=.*$/no/,RULE:^CN=(\w+),OU=a\/b$/$10\/$7/U",
            Some("SHOP0/$7"),
        ),
        ("RULE:(?i)^cn=(?<name>[^,]*).*$/${name}/", Some("Shop")),
        ("RULE:CN=Shop/part/", None),
    ] {
        let mapped = MappingRules::parse(rules).unwrap().user("CN=Shop,OU=a/b");
        assert_eq!(mapped.as_ref().map(|user| user.name()), user, "{rules}");
    }
    for wrong in [
        "default",
        "RULE:a/b",
        "RULE:(/b/",
        "RULE:a/b/X",
        "RULE:a)|(b/c/",
    ] {
        assert!(MappingRules::parse(wrong).is_err(), "{wrong}");
    }
}

/// The expected names are the results of Kafka's `SslPrincipalMapper`.
#[test]
fn patterns_are_read_as_java_reads_them() {
    for (pattern, user) in [
        (r"^(?!.*OU=test)CN=([^,]+),.*$", Some("a-b.c")),
        (r"^(?!.*OU=x)CN=([^,]+),.*$", None),
        (r"^.*(?<=OU=)(\w+).*$", Some("x")),
        (r"^CN=([\w-.]++),.*$", Some("a-b.c")),
        (r"^CN=(.*+),.*$", None),
        (r"^CN=(?>a|a-)(.*?),.*$", Some("-b.c")),
        (r"^.*OU=(.),O=\1.*$", Some("x")),
        (r"^.*OU=(?<u>.),O=\k<u>.*$", Some("x")),
        (r"^\QCN=a-b.\E(.).*$", Some("c")),
        (r"^\QCN=a.b\E(.).*$", None),
        (
            r"^CN=(\p{Alnum}+)\p{Punct}[\p{XDigit}.]+\P{Alnum}.*$",
            Some("a"),
        ),
        (r"^CN=([a-z&&[^b]]+).*\Z", Some("a")),
        (r"(?iU)^cn=(.+),.*$", Some("a-b.c,OU=x")),
        (r"^CN\=\0141(.).*\h\<y\>$", Some("-")),
        (r"^CN=(\p{javaLowerCase}[]-]).*\,.*$", Some("a-")),
    ] {
        let rules = MappingRules::parse(&format!(",RULE:{pattern}/$1/,,")).unwrap();
        let mapped = rules.user("CN=a-b.c,OU=x,O=x <y>");
        assert_eq!(mapped.as_ref().map(|user| user.name()), user, "{pattern}");
    }
}

#[test]
fn a_rule_that_takes_too_long_refuses_instead_of_passing_on() {
    let rules = MappingRules::parse(r"RULE:^CN=(a|aa)*(?=b)\1$/x/,DEFAULT").unwrap();
    assert!(rules.user("CN=aaa").is_some());
    assert!(rules.user(&format!("CN={}", "a".repeat(200))).is_none());
}

#[test]
fn any_rule_is_refused_or_leaves_the_rest_to_default() {
    let pieces: Vec<_> = r"(.*) $ 1 { } \ ä , / (a)? \Q \E [ ] \w- (?U) (?=C) \1 \0 \p{Alnum} .*+"
        .split(' ')
        .collect();
    let (mut chance, mut understood) = (StdRng::seed_from_u64(1), 0);
    for _ in 0..1000 {
        let mut text = |count| pieces.sample(&mut chance, count).copied().collect();
        let (pattern, replacement): (String, String) = (text(3), text(4));
        if let Ok(rules) = MappingRules::parse(&format!("RULE:{pattern}/{replacement}/,DEFAULT")) {
            assert!(rules.user("CN=ä").is_some());
            understood += 1;
        }
    }
    assert!(understood > 100);
}

#[test]
fn a_damaged_store_is_refused_without_showing_its_key() {
    require!(OPENSSL);
    let whole = self_signed("/CN=a", "-keyout -");
    let settings = Settings::new(|key| (key == "ssl.keystore.location").then_some("file"));
    let load = |pem: &[u8]| settings.with_files(|_| Ok(pem.to_vec())).unwrap().server();
    assert!(load(&whole).is_ok());
    let secret = &str::from_utf8(&whole).unwrap().lines().nth(1).unwrap()[30..40];
    let mut chance = StdRng::seed_from_u64(2);
    for _ in 0..1000 {
        let (mut pem, at) = (whole.clone(), chance.random_range(0..whole.len() - 30));
        assert!(load(&pem[..at]).is_err());
        pem[at] = chance.random();
        assert!(!load(&pem).is_err_and(|error| error.why.contains(secret)));
    }
}

/// With OpenSSL 3.1 or older, the certificate that this test creates is X.509 version 1.
#[test]
fn a_certificate_is_of_no_use_without_its_key() {
    require!(OPENSSL);
    let script = "k=$(openssl genpkey -algorithm ed25519); echo \"$k\"
                  echo \"$k\" | openssl x509 -new -subj /CN=a -key /dev/stdin";
    let made = || {
        Command::new("sh")
            .args(["-c", script])
            .output()
            .unwrap()
            .stdout
    };
    let (own, other) = (made(), made());
    for version in ["TLSv1.2", "TLSv1.3"] {
        let settings = Settings::new(|key| match key {
            "ssl.keystore.location" | "ssl.truststore.location" => Some("file"),
            "ssl.client.auth" => Some("required"),
            "ssl.enabled.protocols" => Some(version),
            _ => None,
        });
        let material = settings.with_files(|_| Ok(own.clone())).unwrap();
        let shown_with = |key: &[u8]| {
            let key = any_supported_type(&PemObject::from_pem_slice(key).unwrap()).unwrap();
            let shown = CertifiedKey::new(vec![PemObject::from_pem_slice(&own).unwrap()], key);
            let mut config = Arc::unwrap_or_clone(material.client().unwrap());
            config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(shown));
            let client = ClientConnection::new(config.into(), "a".try_into().unwrap())?;
            let server = ServerConnection::new(material.server().unwrap().config)?;
            shake_hands(client.into(), server.into())
        };
        assert_eq!(shown_with(&own), Ok(()));
        assert_eq!(
            shown_with(&other),
            Err(CertificateError::BadSignature.into())
        );
    }
}
