//! The system properties in Kafka's JVM options that have a meaning for Ottla.

pub const VARIABLE: &str = "KAFKA_OPTS";
pub const JAAS_FILE: &str = "java.security.auth.login.config";
pub const KRB5_CONF: &str = "java.security.krb5.conf";

/// Returns the path that the last `-Dname=` of `options` gives.
pub fn property<'a>(options: &'a str, name: &str) -> Option<&'a str> {
    let flag = format!("-D{name}=");
    let mut words = options.split_whitespace().rev();
    let (_, path) = words.find_map(|word| word.split_once(&flag))?;
    let path = path.trim_matches(['=', '"', '\'']);
    let of_url = path
        .strip_prefix("file://")
        .or_else(|| path.strip_prefix("file:"));
    Some(of_url.unwrap_or(path))
}
