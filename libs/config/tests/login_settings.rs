//! Tests that a setting which decides logins is applied or refused, in every spelling.

use std::collections::BTreeMap;

use ottla_config::Config;
use ottla_config::alter::{self, Change, Operation, Target};

const LISTENERS: &str = "IN://localhost:1,OUTER://localhost:2,OPEN://localhost:3";
const SECURED: &[(&str, &str)] = &[
    ("listeners", LISTENERS),
    (
        "listener.security.protocol.map",
        "IN:SASL_PLAINTEXT,OUTER:SSL,OPEN:PLAINTEXT",
    ),
    ("inter.broker.listener.name", "OPEN"),
    ("sasl.enabled.mechanisms", "SCRAM-SHA-256"),
    ("ssl.keystore.location", "keys.pem"),
    ("ssl.truststore.location", "trusted.pem"),
];
const BUILT_IN: &str =
    "org.apache.kafka.common.security.authenticator.DefaultKafkaPrincipalBuilder";

/// A key, a value, whether it stops the start, and whether it is refused at run time.
#[rustfmt::skip]
const CASES: &[(&str, &str, bool, bool)] = &[
    ("principal.builder.class", "com.example.DefaultKafkaPrincipalBuilder", true, true),
    ("listener.name.outer.principal.builder.class", "com.example.Names", true, true),
    ("listener.name.OUTER.principal.builder.class", "com.example.Names", true, true),
    ("listener.name.in.scram-sha-256.principal.builder.class", "com.example.Names", true, true),
    ("listener.name.outer.principal.builder.class", BUILT_IN, false, false),
    ("listener.name.open.principal.builder.class", "com.example.Names", false, false),
    ("listener.name.unused.principal.builder.class", "com.example.Names", false, false),
    ("ssl.engine.factory.class", "com.example.Engine", true, true),
    ("listener.name.outer.ssl.trustmanager.algorithm", "Spiffe", true, true),
    ("listener.name.outer.ssl.trustmanager.algorithm", "SunX509", false, false),
    ("listener.name.in.ssl.engine.factory.class", "com.example.Engine", false, false),
    ("listener.name.outer.ssl.client.auth", "required", false, true),
    ("listener.name.outer.ssl.client.auth", "none", false, false),
    ("ssl.client.auth", "required", false, true),
    ("listener.name.OUTER.ssl.client.auth", "required", true, true),
    ("listener.name.outer.plain.ssl.client.auth", "required", true, true),
    ("listener.name.in.SCRAM-SHA-256.connections.max.reauth.ms", "1000", true, true),
    ("listener.name.in.sasl.kerberos.principal.to.local.rules", "RULE:[1:$1]", false, true),
    ("listener.name.outer.ssl.provider", "Conscrypt", false, false),
    ("sasl.login.refresh.window.factor", "0.7", false, false),
];

fn is_refused_at_run_time(key: &str, value: &str) -> bool {
    let config = Config::from_pairs(SECURED.iter().copied()).unwrap();
    let change = Change {
        key,
        operation: Operation::Set,
        value: Some(value),
    };
    let stored = BTreeMap::<String, String>::new();
    alter::apply(Target::Broker, &stored, &[change], &config).is_err()
}

#[test]
fn no_spelling_of_a_login_setting_is_ignored() {
    for &(key, value, stops_start, is_refused) in CASES {
        let errors = Config::from_pairs(SECURED.iter().copied().chain([(key, value)])).err();
        let named = errors.map(|errors| Vec::from_iter(errors.0.into_iter().map(|it| it.key)));
        assert_eq!(
            named,
            stops_start.then(|| vec![key.to_owned()]),
            "{key}={value}"
        );
        assert_eq!(
            is_refused_at_run_time(key, value),
            is_refused,
            "{key}={value}"
        );
    }
}

#[test]
fn a_listener_in_use_is_neither_removed_nor_secured_at_run_time() {
    assert!(is_refused_at_run_time(
        "listeners",
        "IN://localhost:1,OUTER://localhost:2"
    ));
    assert!(!is_refused_at_run_time(
        "listeners",
        &format!("{LISTENERS},NEW://localhost:4")
    ));
    let map = "listener.security.protocol.map";
    assert!(is_refused_at_run_time(
        map,
        "IN:SASL_PLAINTEXT,OUTER:SSL,OPEN:SSL"
    ));
    assert!(!is_refused_at_run_time(
        map,
        "IN:SASL_PLAINTEXT,OUTER:SSL,OPEN:PLAINTEXT,NEW:SSL"
    ));
}
