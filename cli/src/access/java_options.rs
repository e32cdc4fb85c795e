//! The JVM options in `KAFKA_OPTS` with which Kafka's scripts are given their logins.

use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;

use ottla_config::java_options::{JAAS_FILE, KRB5_CONF, VARIABLE, property};
use ottla_security::jaas;
use ottla_security::sasl::Mechanism;

use super::{Properties, protocol};
use crate::files::read_text;
use crate::output::notice;

const JAAS: &str = "sasl.jaas.config";
const KRB5_CONFIG: &str = "KRB5_CONFIG";

fn option(name: &str) -> Option<String> {
    property(&std::env::var(VARIABLE).ok()?, name).map(str::to_owned)
}

/// Makes the Kerberos library read the `krb5.conf` that the options name. The library takes it only
/// from the environment, which a process cannot safely change, so the process replaces itself.
pub(crate) fn apply_krb5_conf() {
    let Some(path) = option(KRB5_CONF) else {
        return;
    };
    if std::env::var(KRB5_CONFIG).is_ok_and(|set| set == path) {
        return;
    }
    let mut arguments = std::env::args_os();
    let name = arguments.next().unwrap_or_default();
    let error = match std::env::current_exe() {
        Ok(program) => Command::new(program)
            .arg0(name)
            .args(arguments)
            .env(KRB5_CONFIG, &path)
            .exec(),
        Err(error) => error,
    };
    notice!("{path} is not used ({error}); name it in {KRB5_CONFIG}");
}

/// Adds the `KafkaClient` section of the JAAS file to properties that have no credentials.
pub(crate) fn add_jaas_file(properties: &mut Properties) {
    let has_own = [JAAS, "sasl.username"]
        .iter()
        .any(|key| properties.contains_key(*key));
    let is_needed = !has_own && protocol(properties).is_ok_and(|it| it.has_sasl());
    let Some(path) = option(JAAS_FILE).filter(|_| is_needed) else {
        return;
    };
    let text = read_text(Path::new(&path)).map_err(|_| "it cannot be read".to_owned());
    let sections = text.and_then(|text| jaas::file(&text).map_err(|error| error.to_string()));
    let modules = match sections {
        Ok(mut sections) => sections.remove("KafkaClient").unwrap_or_default(),
        Err(why) => return notice!("the JAAS file {path} of {VARIABLE} is not used: {why}"),
    };
    let mechanism = properties
        .get("sasl.mechanism")
        .and_then(|name| Mechanism::named(name));
    let class = mechanism.unwrap_or(Mechanism::Gssapi).login_module();
    if let Some(module) = modules
        .iter()
        .find(|one| one.class == class)
        .or_else(|| modules.first())
    {
        properties.insert(JAAS.to_owned(), module.to_line());
    }
}
