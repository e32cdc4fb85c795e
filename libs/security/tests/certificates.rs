//! Tests which certificates of private CAs are accepted, and the error messages for the others.

use std::sync::Arc;

use ottla_testkit::require;
use rand::prelude::*;
use rustls::crypto::ring::sign::any_supported_type;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConnection, ServerConnection};

use crate::openssl::{Folder, connect, shake_hands};

const ROOTS: &str = "
    root ca $CA; CURVE=P-384 root ca384 $CA; CURVE=P-521 root ca521 $CA
    root limited $CA -addext 'nameConstraints=critical,permitted;DNS:example.com'
    make short ca -addext basicConstraints=critical,CA:TRUE,pathlen:0
    root strict $CA -addext certificatePolicies=critical,1.2.3.4
    root pinned -addext basicConstraints=CA:FALSE
    cat ca.crt ca384.crt ca521.crt limited.crt strict.crt pinned.crt > trusted
    make good ca -addext subjectAltName=DNS:host";
const TRUST: &str = "truststore.location=trusted client.auth=required";

/// Runs a script that creates the certificate `it`, which is then presented by a client and by a
/// server.
fn outcomes(folder: &Folder, script: &str) -> [Result<(), String>; 2] {
    folder.run(script);
    let side = |name| {
        let unnamed = "endpoint.identification.algorithm=";
        folder.material(&format!("{TRUST} {unnamed} keystore.location={name}.pem"))
    };
    let (it, good) = (side("it"), side("good"));
    [connect(&it, "host", &good), connect(&good, "host", &it)]
}

#[test]
fn what_java_accepts_is_accepted() {
    require!(OPENSSL);
    let folder = Folder::new(ROOTS);
    for script in [
        "make it ca $CA",
        "make it ca -sha512",
        "make it ca384 -sha512",
        "make it ca521 -sha256",
        "make it ca521 -sha384",
        "make it ca521 -sha512",
        "make it strict",
        "make it ca -addext extendedKeyUsage=critical,anyExtendedKeyUsage",
        "make it ca -addext certificatePolicies=critical,1.2.3.4",
        "make mid ca $CA -addext extendedKeyUsage=anyExtendedKeyUsage \
         -addext certificatePolicies=critical,1.2.3.4 -addext inhibitAnyPolicy=critical,0
         make it mid",
        "make mid ca $CA; bare it mid",
        "make it limited -addext subjectAltName=DNS:a.example.com",
        "CN=a.example.com bare it limited",
        "cp pinned.pem it.pem",
    ] {
        assert_eq!(outcomes(&folder, script), [Ok(()), Ok(())], "{script}");
    }
}

#[test]
fn what_protects_is_refused_in_a_sentence() {
    require!(OPENSSL);
    let folder = Folder::new(ROOTS);
    for (script, why) in [
        ("root it $CA", "not signed by a trusted authority"),
        ("make it pinned", "not signed by a trusted authority"),
        (
            "CN=ca root twin $CA; make it twin $CA",
            "does not match the key",
        ),
        (
            "CN=ca root twin $CA; make it twin -sha512",
            "does not match the key",
        ),
        (
            "CURVE=P-521 CN=ca521 root twin $CA; make it twin",
            "does not match the key",
        ),
        ("make mid ca; make it mid", "not a CA"),
        ("bare mid ca; bare it mid", "not a CA"),
        ("make mid short $CA; make it mid", "longer chain than"),
        (
            "USAGE=digitalSignature make mid ca $CA; make it mid",
            "not signed by a trusted authority",
        ),
        ("bare it ca -days -1", "expired"),
        ("make it ca -sha1", "such as SHA-1"),
        (
            "make it ca -addext 1.2.3.4=critical,ASN1:NULL",
            "unknown critical",
        ),
        (
            "make mid ca $CA -addext policyConstraints=critical,requireExplicitPolicy:0
             make it mid",
            "unknown critical",
        ),
        (
            "make it limited $CA -addext subjectAltName=DNS:a.org",
            "name constraints",
        ),
        (
            "make it ca -addext extendedKeyUsage=codeSigning",
            "does not allow this side",
        ),
        (
            "make mid ca $CA -addext extendedKeyUsage=codeSigning; make it mid",
            "does not allow this side",
        ),
    ] {
        for outcome in outcomes(&folder, script) {
            assert!(
                outcome.as_ref().is_err_and(|said| said.contains(why)),
                "{script}: {outcome:?}"
            );
        }
    }
    for (purpose, fits) in [("clientAuth", [true, false]), ("serverAuth", [false, true])] {
        let script = format!("make it ca -addext extendedKeyUsage={purpose}");
        assert_eq!(outcomes(&folder, &script).map(|one| one.is_ok()), fits);
    }
}

#[test]
fn the_common_name_is_a_host_name_where_there_is_no_other() {
    require!(OPENSSL);
    let folder = Folder::new(ROOTS);
    let client = folder.material("truststore.location=trusted");
    for (script, host, why) in [
        ("CN=a.org make it ca", "a.org", ""),
        ("CN=*.org.de bare it ca", "a.org.de", ""),
        ("make it ca -addext subjectAltName=IP:10.0.0.1", "it", ""),
        (
            "make it ca -addext subjectAltName=IP:10.0.0.1,DNS:b",
            "it",
            "not for it, but for 10.0.0.1, b",
        ),
        ("CN=127.0.0.1 make it ca", "127.0.0.1", "and names no host"),
        ("CN=a.org make it limited", "a.org", "name constraints"),
        ("CN=a.org bare it limited", "a.org", "name constraints"),
    ] {
        folder.run(script);
        let outcome = connect(&client, host, &folder.material("keystore.location=it.pem"));
        let said = outcome.err().unwrap_or_default();
        assert!(
            said.contains(why) && said.is_empty() == why.is_empty(),
            "{script}: {said}"
        );
    }
}

/// Changes every byte, including those in the parts that are removed before rustls sees the
/// certificate.
#[test]
fn no_chain_survives_a_changed_byte() {
    require!(OPENSSL);
    let folder = Folder::new(
        "root ca $CA; more='-addext certificatePolicies=critical,1.2.3.4
                            -addext extendedKeyUsage=anyExtendedKeyUsage'
         make mid ca $CA $more; make it mid $CA $more",
    );
    let both = "keystore.location=it.pem truststore.location=ca.crt client.auth=required";
    let (both, pem) = (folder.material(both), folder.read("it.pem"));
    let (client, server) = (both.client().unwrap(), both.server().unwrap().config);
    let key = any_supported_type(&PrivateKeyDer::from_pem_slice(&pem).unwrap()).unwrap();
    let is_accepted = |chain: Vec<Vec<u8>>| {
        let shown = CertifiedKey::new(chain.into_iter().map(Into::into).collect(), key.clone());
        let mut client = (*client).clone();
        client.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(shown));
        let client = ClientConnection::new(client.into(), "it".try_into().unwrap()).unwrap();
        shake_hands(
            client.into(),
            ServerConnection::new(server.clone()).unwrap().into(),
        )
        .is_ok()
    };
    let chain = CertificateDer::pem_slice_iter(&pem).map(|one| one.unwrap().to_vec());
    let (chain, mut rng) = (Vec::from_iter(chain), StdRng::seed_from_u64(3));
    assert!(is_accepted(chain.clone()));
    for which in 0..chain.len() {
        for at in 0..chain[which].len() {
            let mut changed = chain.clone();
            changed[which][at] ^= rng.random_range(1..=255);
            assert!(
                !is_accepted(changed.clone()),
                "byte {at} of {:x?}",
                changed[which]
            );
        }
    }
}
