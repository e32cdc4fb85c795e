//! Encrypted keys as openssl writes them, and JKS and JCEKS stores as keytool does.

use ottla_testkit::require;
use rand::prelude::*;

use crate::openssl::{Folder, connect, settings};

fn refusal(folder: &Folder, words: &str) -> String {
    let loaded = folder.material(words).client();
    loaded.err().map(|error| error.why).unwrap_or_default()
}

#[test]
fn an_encrypted_key_opens_with_its_password_alone() {
    require!(OPENSSL);
    let folder = Folder::new("root it");
    let pkcs8 = |how| format!("pkcs8 -topk8 -provider legacy -provider default {how}");
    let schemes = [
        "-v2 aes128",
        "-v2 des3 -v2prf hmacWithSHA1",
        "-v1 PBE-MD5-DES",
        "-v1 PBE-SHA1-3DES",
        "-v1 PBE-SHA1-2DES",
        "-v1 PBE-SHA1-RC2-128",
        "-v1 PBE-SHA1-RC2-40",
    ];
    let traditional = ["aes128", "aes192", "aes256", "des3"].map(|cipher| format!("ec -{cipher}"));
    let with = |how: &str, password: &str| {
        folder.run(&format!(
            "openssl {how} -in it.key -passout pass:sécret | cat - it.crt > own"
        ));
        refusal(
            &folder,
            &format!("keystore.location=own truststore.location=it.crt {password}"),
        )
    };
    for how in schemes.map(pkcs8).iter().chain(&traditional) {
        assert_eq!(with(how, "key.password=sécret"), "", "{how}");
        assert_eq!(
            with(how, "key.password=x"),
            "own cannot be opened with ssl.key.password"
        );
        assert_eq!(with(how, ""), "own needs ssl.key.password");
    }
    assert!(with(&pkcs8("-v1 PBE-SHA1-RC4-128"), "").contains("convert it"));
}

const KEYTOOL: &str = "
    tool() { keytool -J-XX:TieredStopAtLevel=1 -noprompt -storepass secret \"$@\"; }
    root ca $CA; make mid ca $CA; make host mid; make sibling mid
    openssl pkcs12 -export -in host.pem -name host -passout pass:secret -out host.p12
    tool -importkeystore -srckeystore host.p12 -srcstorepass secret -alias host \
        -destkeystore host.jks -deststoretype JKS -destkeypass another
    tool -importcert -file ca.crt -keystore trust.jks -storetype JKS
    tool -genkeypair -keyalg RSA -dname CN=rsa -keystore rsa.jks -storetype JKS -keypass secret
    tool -genkeypair -keyalg EC -dname CN=ec -keystore ec.jceks -storetype JCEKS -keypass secret \
        -J-Djdk.jceks.iterationCount=10000";

#[test]
fn javas_stores_are_read_and_damaged_ones_refused() {
    require!(JAVA, OPENSSL);
    let folder = Folder::new(KEYTOOL);
    let own = "client.auth=required keystore.password=secret keystore.location";
    let host = format!("{own}=host.jks key.password=another truststore.location=trust.jks");
    let rsa = folder.material(&format!("{own}=rsa.jks truststore.location=ec.jceks"));
    let ec = folder.material(&format!("{own}=ec.jceks truststore.location=rsa.jks"));
    assert_eq!(connect(&ec, "rsa", &rsa), Ok(()));
    let server = folder.material(&format!("{host} truststore.password=secret"));
    let sibling = folder.material("keystore.location=sibling.pem truststore.location=trust.jks");
    assert_eq!(connect(&sibling, "host", &server), Ok(()));
    // The issuers in a key's chain are not trusted.
    let narrow = folder.material(&format!("{host} truststore.location=host.jks"));
    assert!(connect(&sibling, "host", &narrow).is_err());
    for (change, why) in [
        (
            "keystore.password=x",
            "host.jks cannot be opened with ssl.keystore.password",
        ),
        (
            "key.password=x",
            "host.jks cannot be opened with ssl.key.password",
        ),
        ("key.password=", "host.jks needs ssl.key.password"),
        (
            "truststore.password=x",
            "trust.jks cannot be opened with ssl.truststore.password",
        ),
        (
            "keystore.location=trust.jks",
            "trust.jks has no private key",
        ),
    ] {
        assert_eq!(refusal(&folder, &format!("{host} {change}")), why);
    }

    // Without the store's password, damage reaches the parser and the decryption.
    let (whole, mut rng) = (folder.read("host.jks"), StdRng::seed_from_u64(4));
    let loads = |store: &[u8], password: &str| {
        let words = format!("keystore.location=it key.password=another {password}");
        let material = settings(&words).with_files(|_| Ok(store.to_vec()));
        material.unwrap().server().is_ok()
    };
    assert!(loads(&whole, ""));
    for at in 0..whole.len() {
        let mut changed = whole.clone();
        changed[at] ^= rng.random_range(1..=255);
        assert!(
            !loads(&whole[..at], "") && !loads(&changed, "keystore.password=secret"),
            "{at}"
        );
        loads(&changed, "");
    }
}
