//! Keys of authentication, encryption, authorization and delegation tokens.

use super::why;
use crate::key::{
    Key, KeyType, boolean, class, double, int, list, long, password, short, text, unset,
};
use crate::rights;

pub(super) const KEYS: &[Key] = &[
    boolean(
        "allow.everyone.if.no.acl.found",
        "false",
        "Whether all users may access a resource that has no ACL.",
    )
    .listed_when_set()
    .sets(|c, v| c.rights.policy.allows_without_acl = v.boolean()),
    text(
        "authorizer.class.name",
        "",
        "Set to org.apache.kafka.metadata.authorizer.StandardAuthorizer to enforce ACLs.",
    )
    .grammar(rights::check_class)
    .sets(|c, v| c.rights.has_authorizer = !v.text().is_empty()),
    long(
        "delegation.token.expiry.check.interval.ms",
        "3600000",
        "Time after its expiry at which a delegation token is no longer known.",
    )
    .at_least(1)
    .sets(|c, v| c.tokens.expiry_check_interval_ms = v.integer()),
    long(
        "delegation.token.expiry.time.ms",
        "86400000",
        "Time after which a delegation token must be renewed.",
    )
    .at_least(1)
    .sets(|c, v| c.tokens.expiry_time_ms = v.integer()),
    long(
        "delegation.token.max.lifetime.ms",
        "604800000",
        "Time after which a delegation token cannot be renewed.",
    )
    .at_least(1)
    .sets(|c, v| c.tokens.max_lifetime_ms = v.integer()),
    password(
        "delegation.token.secret.key",
        "Secret that signs delegation tokens.",
    )
    .sets(|c, v| {
        let key = v.text_or_none().filter(|key| !key.is_empty());
        c.tokens.secret_key = key.map(ottla_security::Secret::new);
    }),
    class(
        "principal.builder.class",
        "org.apache.kafka.common.security.authenticator.DefaultKafkaPrincipalBuilder",
        "Java class that builds the principal of a connection.",
    )
    .per_broker()
    .without_effect(why::LOGIN_CODE),
    text(
        "security.inter.broker.protocol",
        "PLAINTEXT",
        "Security protocol between brokers when inter.broker.listener.name is not set.",
    )
    .one_of(&["PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL"])
    .combined(),
    unset(
        "security.providers",
        KeyType::String,
        "Java classes that provide cryptographic algorithms.",
    )
    .without_effect(why::JAVA),
    text(
        "super.users",
        "",
        "Users that are allowed all operations, separated by semicolons. Without an authorizer, \
         only backups taken by these users include the stored SCRAM keys.",
    )
    .listed_when_set()
    .sets(|c, v| c.rights.policy.super_users = rights::super_users(v.text()).collect()),
];

pub(super) const SASL_KEYS: &[Key] = &[
    unset(
        "sasl.client.callback.handler.class",
        KeyType::Class,
        "Java class that supplies this broker's own credentials.",
    )
    .without_effect(why::LOGIN_CLASSES),
    list(
        "sasl.enabled.mechanisms",
        "GSSAPI",
        "SASL mechanisms that clients may use.",
    )
    .per_broker()
    .combined(),
    password(
        "sasl.jaas.config",
        "Login settings of a listener's SASL mechanism, in JAAS form.",
    )
    .per_broker()
    .combined(),
    text(
        "sasl.kerberos.kinit.cmd",
        "/usr/bin/kinit",
        "Path of Kerberos' kinit command.",
    )
    .per_broker()
    .without_effect(why::TICKETS),
    long(
        "sasl.kerberos.min.time.before.relogin",
        "60000",
        "Shortest time between two Kerberos logins.",
    )
    .per_broker()
    .without_effect(why::TICKETS),
    list(
        "sasl.kerberos.principal.to.local.rules",
        "DEFAULT",
        "Rules that turn Kerberos principals into user names.",
    )
    .per_broker()
    .combined(),
    unset(
        "sasl.kerberos.service.name",
        KeyType::String,
        "Kerberos name that the brokers run under.",
    )
    .per_broker()
    .combined(),
    double(
        "sasl.kerberos.ticket.renew.jitter",
        "0.05",
        "Random jitter added to a Kerberos ticket's renewal time, as a fraction.",
    )
    .per_broker()
    .without_effect(why::TICKETS),
    double(
        "sasl.kerberos.ticket.renew.window.factor",
        "0.8",
        "Fraction of a Kerberos ticket's lifetime after which it is renewed.",
    )
    .per_broker()
    .without_effect(why::TICKETS),
    unset(
        "sasl.login.callback.handler.class",
        KeyType::Class,
        "Java class that handles the login callbacks.",
    )
    .without_effect(why::LOGIN_CLASSES),
    unset(
        "sasl.login.class",
        KeyType::Class,
        "Java class that performs the login.",
    )
    .without_effect(why::LOGIN_CLASSES),
    unset(
        "sasl.login.connect.timeout.ms",
        KeyType::Int,
        "Timeout for connecting to the identity provider.",
    )
    .without_effect(why::PROVIDER),
    unset(
        "sasl.login.read.timeout.ms",
        KeyType::Int,
        "Timeout for a response from the identity provider.",
    )
    .without_effect(why::PROVIDER),
    short(
        "sasl.login.refresh.buffer.seconds",
        "300",
        "Minimum time before its expiry at which a token is refreshed.",
    )
    .per_broker()
    .without_effect(why::PROVIDER),
    short(
        "sasl.login.refresh.min.period.seconds",
        "60",
        "Shortest time between two renewals of a token.",
    )
    .per_broker()
    .without_effect(why::PROVIDER),
    double(
        "sasl.login.refresh.window.factor",
        "0.8",
        "Fraction of a token's lifetime after which it is refreshed.",
    )
    .per_broker()
    .without_effect(why::PROVIDER),
    double(
        "sasl.login.refresh.window.jitter",
        "0.05",
        "Maximum random jitter added to a token's refresh time, as a fraction of its lifetime.",
    )
    .per_broker()
    .without_effect(why::PROVIDER),
    long(
        "sasl.login.retry.backoff.max.ms",
        "10000",
        "Maximum backoff between attempts to reach the identity provider.",
    )
    .without_effect(why::PROVIDER),
    long(
        "sasl.login.retry.backoff.ms",
        "100",
        "Initial backoff between attempts to reach the identity provider.",
    )
    .without_effect(why::PROVIDER),
    text(
        "sasl.mechanism.controller.protocol",
        "GSSAPI",
        "SASL mechanism between brokers and controllers.",
    )
    .combined(),
    text(
        "sasl.mechanism.inter.broker.protocol",
        "GSSAPI",
        "SASL mechanism between brokers.",
    )
    .per_broker()
    .combined(),
    boolean(
        "sasl.oauthbearer.allow.unverified.audience",
        "false",
        "Whether tokens with any audience are accepted if sasl.oauthbearer.expected.audience is \
         not set.",
    )
    .combined(),
    boolean(
        "sasl.oauthbearer.allow.unverified.issuer",
        "false",
        "Whether tokens from any issuer are accepted if sasl.oauthbearer.expected.issuer is not \
         set.",
    )
    .combined(),
    text(
        "sasl.oauthbearer.assertion.algorithm",
        "RS256",
        "Algorithm that signs the assertions sent to the identity provider.",
    )
    .without_effect(why::ASSERTIONS),
    unset(
        "sasl.oauthbearer.assertion.claim.aud",
        KeyType::String,
        "Audience named in an assertion.",
    )
    .without_effect(why::ASSERTIONS),
    int(
        "sasl.oauthbearer.assertion.claim.exp.seconds",
        "300",
        "Time for which an assertion is valid.",
    )
    .without_effect(why::ASSERTIONS),
    unset(
        "sasl.oauthbearer.assertion.claim.iss",
        KeyType::String,
        "Issuer named in an assertion.",
    )
    .without_effect(why::ASSERTIONS),
    boolean(
        "sasl.oauthbearer.assertion.claim.jti.include",
        "false",
        "Whether an assertion includes a unique id (the jti claim).",
    )
    .without_effect(why::ASSERTIONS),
    int(
        "sasl.oauthbearer.assertion.claim.nbf.seconds",
        "60",
        "Seconds before its creation from which an assertion is valid (the nbf claim).",
    )
    .without_effect(why::ASSERTIONS),
    unset(
        "sasl.oauthbearer.assertion.claim.sub",
        KeyType::String,
        "Subject named in an assertion.",
    )
    .without_effect(why::ASSERTIONS),
    unset(
        "sasl.oauthbearer.assertion.file",
        KeyType::String,
        "File that contains a pre-generated assertion.",
    )
    .without_effect(why::ASSERTIONS),
    unset(
        "sasl.oauthbearer.assertion.private.key.file",
        KeyType::String,
        "File with the private key that signs assertions.",
    )
    .without_effect(why::ASSERTIONS),
    password(
        "sasl.oauthbearer.assertion.private.key.passphrase",
        "Passphrase of the private key that signs assertions.",
    )
    .without_effect(why::ASSERTIONS),
    unset(
        "sasl.oauthbearer.assertion.template.file",
        KeyType::String,
        "File that contains additional claims for an assertion.",
    )
    .without_effect(why::ASSERTIONS),
    unset(
        "sasl.oauthbearer.client.credentials.client.id",
        KeyType::String,
        "Client id of this broker at the identity provider.",
    )
    .combined(),
    password(
        "sasl.oauthbearer.client.credentials.client.secret",
        "Client secret of this broker at the identity provider.",
    )
    .combined(),
    int(
        "sasl.oauthbearer.clock.skew.seconds",
        "30",
        "Allowed clock skew between the token's issuer and the broker.",
    )
    .combined(),
    list(
        "sasl.oauthbearer.expected.audience",
        "",
        "Accepted audiences. A token must name at least one of them.",
    )
    .combined(),
    unset(
        "sasl.oauthbearer.expected.issuer",
        KeyType::String,
        "Issuer that a token must come from.",
    )
    .combined(),
    long(
        "sasl.oauthbearer.jwks.endpoint.refresh.ms",
        "3600000",
        "Time between refreshes of the identity provider's signing keys (JWKS).",
    )
    .combined(),
    long(
        "sasl.oauthbearer.jwks.endpoint.retry.backoff.max.ms",
        "10000",
        "Maximum backoff between attempts to fetch the identity provider's signing keys.",
    )
    .without_effect(why::PROVIDER),
    long(
        "sasl.oauthbearer.jwks.endpoint.retry.backoff.ms",
        "100",
        "Initial backoff between attempts to fetch the identity provider's signing keys.",
    )
    .without_effect(why::PROVIDER),
    unset(
        "sasl.oauthbearer.jwks.endpoint.url",
        KeyType::String,
        "URL of the identity provider's signing keys (JWKS).",
    )
    .combined(),
    class(
        "sasl.oauthbearer.jwt.retriever.class",
        "org.apache.kafka.common.security.oauthbearer.DefaultJwtRetriever",
        "Java class that obtains this broker's own token.",
    )
    .without_effect(why::LOGIN_CLASSES),
    class(
        "sasl.oauthbearer.jwt.validator.class",
        "org.apache.kafka.common.security.oauthbearer.DefaultJwtValidator",
        "Java class that checks tokens.",
    )
    .without_effect(why::LOGIN_CLASSES),
    unset(
        "sasl.oauthbearer.scope",
        KeyType::String,
        "Scope that this broker requests from the identity provider.",
    )
    .combined(),
    text(
        "sasl.oauthbearer.scope.claim.name",
        "scope",
        "Claim of a token that holds its scope.",
    )
    .without_effect(why::SCOPES),
    text(
        "sasl.oauthbearer.sub.claim.name",
        "sub",
        "Claim of a token that holds the user's name.",
    )
    .combined(),
    unset(
        "sasl.oauthbearer.token.endpoint.url",
        KeyType::String,
        "URL from which this broker obtains its own token.",
    )
    .combined(),
    unset(
        "sasl.server.callback.handler.class",
        KeyType::Class,
        "Java class that checks the credentials of clients.",
    )
    .without_effect(why::LOGIN_CLASSES),
    int(
        "sasl.server.max.receive.size",
        "524288",
        "Maximum size of a client's message before the client is authenticated, in bytes.",
    )
    .sets(|config, value| config.sasl.receive_bytes_max = value.i32().unsigned_abs()),
];

pub(super) const SSL_KEYS: &[Key] = &[
    boolean(
        "ssl.allow.dn.changes",
        "false",
        "Whether a new certificate may have a different distinguished name from the one it \
         replaces.",
    )
    .without_effect(why::NEW_NAMES),
    boolean(
        "ssl.allow.san.changes",
        "false",
        "Whether a new certificate may lack subject alternative names of the one it replaces.",
    )
    .without_effect(why::NEW_NAMES),
    list(
        "ssl.cipher.suites",
        "",
        "Enabled cipher suites; empty for the TLS library's defaults.",
    )
    .per_broker()
    .combined(),
    text(
        "ssl.client.auth",
        "none",
        "Whether a client certificate is required, optional (requested) or not asked for (none).",
    )
    .one_of(&["required", "requested", "none"])
    .per_broker()
    .combined(),
    list(
        "ssl.enabled.protocols",
        "TLSv1.2,TLSv1.3",
        "TLS versions that are offered.",
    )
    .per_broker()
    .combined(),
    text(
        "ssl.endpoint.identification.algorithm",
        "https",
        "Algorithm that verifies a server's host name against its certificate; empty disables the \
         check.",
    )
    .per_broker()
    .combined(),
    unset(
        "ssl.engine.factory.class",
        KeyType::Class,
        "Java class that creates TLS engines.",
    )
    .per_broker()
    .without_effect(why::LOGIN_CODE),
    password("ssl.key.password", "Password of the private key.")
        .per_broker()
        .combined(),
    text(
        "ssl.keymanager.algorithm",
        "SunX509",
        "Algorithm of Java's key manager factory.",
    )
    .per_broker()
    .without_effect(why::JAVA),
    password(
        "ssl.keystore.certificate.chain",
        "Certificate chain of the broker, in PEM form.",
    )
    .per_broker()
    .combined(),
    password(
        "ssl.keystore.key",
        "Private key of the broker, in PEM form.",
    )
    .per_broker()
    .combined(),
    unset(
        "ssl.keystore.location",
        KeyType::String,
        "File with the private key and certificate of the broker.",
    )
    .per_broker()
    .combined(),
    password("ssl.keystore.password", "Password of the key store.")
        .per_broker()
        .combined(),
    text("ssl.keystore.type", "JKS", "Format of the key store.")
        .per_broker()
        .without_effect(why::STORE_TYPE),
    text(
        "ssl.principal.mapping.rules",
        "DEFAULT",
        "Rules that map a certificate's distinguished name to a user name.",
    )
    .combined(),
    text("ssl.protocol", "TLSv1.3", "TLS version that is preferred.")
        .per_broker()
        .without_effect(why::TLS_VERSION),
    unset("ssl.provider", KeyType::String, "Java provider of TLS.")
        .per_broker()
        .without_effect(why::JAVA),
    unset(
        "ssl.secure.random.implementation",
        KeyType::String,
        "Java source of random numbers for TLS.",
    )
    .per_broker()
    .without_effect(why::JAVA),
    text(
        "ssl.trustmanager.algorithm",
        "PKIX",
        "Algorithm of Java's trust manager factory.",
    )
    .per_broker()
    .without_effect(why::LOGIN_CODE),
    password(
        "ssl.truststore.certificates",
        "Certificates that are trusted, in PEM form.",
    )
    .per_broker()
    .combined(),
    unset(
        "ssl.truststore.location",
        KeyType::String,
        "File with the certificates that are trusted.",
    )
    .per_broker()
    .combined(),
    password("ssl.truststore.password", "Password of the trust store.")
        .per_broker()
        .combined(),
    text("ssl.truststore.type", "JKS", "Format of the trust store.")
        .per_broker()
        .without_effect(why::STORE_TYPE),
];
