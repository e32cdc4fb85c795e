//! The options that all client commands share, and their conversion to [`ClientOptions`].
//!
//! Precedence, highest first: flag, environment (`OTTLA_BOOTSTRAP`), `-X`, the `--command-config`
//! file, the profile, `localhost:9092`. The `--profile` flag takes precedence over the environment.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

use clap::parser::ValueSource;
use clap::{ArgMatches, Args};
use ottla_client::cluster::{ClientOptions, Cluster};
use ottla_client::error::Error;
use ottla_client::values::{duration, key_value};
use ottla_config::load::{Entry, Providers, read_properties};

use crate::access::{self, Properties};
use crate::fault::{Exit, Fault, Outcome};
use crate::http::{Address, Origin};
use crate::output::{OutputFormat, OutputParser, log_notice, notice};
use crate::profiles::Profile;
use crate::{profiles, tips};

pub(crate) const BOOTSTRAP: &str = "bootstrap.servers";
pub(crate) const CLIENT_ID: &str = "client.id";
const REGISTRY: &str = "schema.registry.url";
/// The client properties that the command line uses.
const USED: [&str; 5] = [BOOTSTRAP, CLIENT_ID, "security.protocol", "ssl.*", "sasl.*"];

#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Global options")]
pub(crate) struct ClientArgs {
    /// Bootstrap servers as host:port, separated by commas [default: localhost:9092]
    #[arg(
        short = 'b',
        long = "bootstrap-server",
        env = "OTTLA_BOOTSTRAP",
        global = true
    )]
    bootstrap: Option<String>,
    /// Connect to the cluster saved under this name with `ottla profile`
    #[arg(long, value_name = "NAME", env = "OTTLA_PROFILE", global = true)]
    pub(crate) profile: Option<String>,
    /// URL of the schema registry [default: /schema-registry at a broker's HTTP address]
    #[arg(
        long,
        value_name = "URL",
        env = "OTTLA_REGISTRY",
        hide_env_values = true,
        global = true
    )]
    registry: Option<String>,
    /// A Kafka client property, for example -X client.id=me
    #[arg(short = 'X', value_name = "KEY=VALUE", global = true)]
    property: Vec<String>,
    /// A Kafka client properties file, as used with Kafka's own tools
    #[arg(long, value_name = "FILE", global = true)]
    command_config: Option<PathBuf>,
    /// Timeout for each connection attempt and each request
    #[arg(long, default_value = "10s", value_parser = duration, global = true)]
    pub(crate) timeout: Duration,
    /// Output format
    #[arg(
        short = 'o',
        long = "output",
        default_value = "table",
        value_parser = OutputParser,
        allow_negative_numbers = true,
        global = true
    )]
    pub(crate) output: OutputFormat,
    /// Caches the result of `read_given`. The properties file may be a pipe, which can be read only
    /// once.
    #[arg(skip)]
    given: OnceLock<Outcome<Properties>>,
}

impl ClientArgs {
    pub(crate) fn connect(&self) -> Outcome<Cluster> {
        Ok(Cluster::connect(self.options()?)?)
    }

    /// Lets an explicit `--profile` flag override addresses that come from the environment.
    pub(crate) fn prefer_flags(&mut self, matches: &ArgMatches) {
        let is_typed = |id| matches.value_source(id) == Some(ValueSource::CommandLine);
        if is_typed("profile") && !is_typed("bootstrap") {
            self.bootstrap = None;
        }
        if is_typed("profile") && !is_typed("registry") {
            self.registry = None;
        }
    }

    /// Collects the `-X` values from every level of the command line. For a global flag, clap keeps
    /// only the values after the last subcommand that has any, which could drop credentials. The
    /// command line is therefore parsed again, with a separate `-X` argument for each subcommand.
    pub(crate) fn gather_properties(&mut self, command: fn() -> clap::Command) {
        fn spread(command: clap::Command) -> clap::Command {
            let own = clap::Arg::new("property")
                .short('X')
                .action(clap::ArgAction::Append);
            command.mut_subcommands(|below| spread(below.arg(own.clone())))
        }
        if self.property.is_empty() {
            return;
        }
        let matches = spread(command().mut_arg("property", |arg| arg.global(false))).get_matches();
        let levels = std::iter::successors(Some(&matches), |above| Some(above.subcommand()?.1));
        let all = levels.filter_map(|level| level.get_many::<String>("property"));
        self.property = all.flatten().cloned().collect();
    }

    /// Returns the properties from flags, the environment and `--command-config`, ignoring
    /// profiles.
    pub(crate) fn given(&self) -> Outcome<Properties> {
        self.given.get_or_init(|| self.read_given()).clone()
    }

    fn read_given(&self) -> Outcome<Properties> {
        let file = self.command_config.as_deref();
        let mut given = properties(file, &self.property, "-X", &[REGISTRY], tips::use_file)?;
        if let Some(bootstrap) = &self.bootstrap {
            given.insert(BOOTSTRAP.to_owned(), bootstrap.clone());
        }
        if let Some(url) = self.registry.as_ref().filter(|url| !url.is_empty()) {
            given.insert(REGISTRY.to_owned(), url.clone());
        }
        Ok(given)
    }

    /// Returns the configured schema registry, if any. If several URLs are listed, uses the first.
    pub(crate) fn registry(&self) -> Outcome<Option<Address>> {
        let given = self.given()?;
        let all = self.properties()?;
        let Some(url) = all.get(REGISTRY).and_then(|urls| urls.split(',').next()) else {
            return Ok(None);
        };
        let mut address = Address::named(url)?;
        if !given.contains_key(REGISTRY)
            && self
                .profile_for(&given)?
                .is_some_and(|one| one.is_from_project())
        {
            address.origin = Origin::Project;
        }
        Ok(Some(address))
    }

    /// Returns the schema registry URL to save in a new profile.
    pub(crate) fn registry_to_save(&self) -> Outcome<Option<String>> {
        let pairs = self.property.iter().filter_map(|pair| pair.split_once('='));
        let typed = pairs
            .filter(|(key, _)| *key == REGISTRY)
            .map(|(_, url)| url);
        match typed
            .chain(self.registry.as_deref())
            .rfind(|url| !url.is_empty())
        {
            Some(url) if Address::named(url)?.user_info.is_some() => Err(Fault::usage(
                "a profile cannot store the password of a registry",
            )
            .hint(
                "put basic.auth.user.info into a properties file, and pass it with \
                 --command-config",
            )),
            url => Ok(url.map(str::to_owned)),
        }
    }

    /// Returns the properties file to reference from a new profile. A profile never stores
    /// passwords itself.
    pub(crate) fn file_to_save(&self) -> Outcome<Option<PathBuf>> {
        for pair in &self.property {
            let (key, value) = key_value(pair)?;
            if access::is_of_security(&key) && value != "PLAINTEXT" {
                return Err(
                    Fault::usage(format!("a profile cannot store -X {key}")).hint(
                        "put the property into a file, and pass that file with --command-config",
                    ),
                );
            }
        }
        let file = self.command_config.as_ref().map(std::path::absolute);
        file.transpose()
            .map_err(|error| Fault::usage(error.to_string()))
    }

    /// Returns the current directory, to save in a new profile, if the properties may contain
    /// relative paths and their file is in another directory.
    pub(crate) fn folder_to_save(&self) -> Outcome<Option<PathBuf>> {
        let given = self.given()?;
        let may_need = |(key, value): (&String, &String)| {
            is_relative_path(key, value) || key.starts_with("config.providers")
        };
        let folder = given.iter().any(may_need).then(std::env::current_dir);
        let file = self.file_to_save()?;
        let is_elsewhere = |here: &PathBuf| file.as_deref().and_then(Path::parent) != Some(here);
        Ok(folder.and_then(Result::ok).filter(is_elsewhere))
    }

    /// Returns the flags that make a child `ottla` process connect to the same cluster.
    pub(crate) fn flags(&self) -> Vec<OsString> {
        let timeout = humantime::format_duration(self.timeout).to_string();
        let single = [
            ("-b", self.bootstrap.as_ref().map(OsString::from)),
            ("--profile", self.profile.as_ref().map(OsString::from)),
            (
                "--command-config",
                self.command_config.as_ref().map(OsString::from),
            ),
            ("--timeout", Some(timeout.into())),
        ];
        let pairs = self.property.iter().map(|pair| ("-X", Some(pair.into())));
        let all = single.into_iter().chain(pairs);
        all.filter_map(|(flag, value)| Some([flag.into(), value?]))
            .flatten()
            .collect()
    }

    pub(crate) fn options(&self) -> Outcome<ClientOptions> {
        self.options_of(self.given()?)
    }

    /// Builds the client options from `given`, with missing properties taken from the profile.
    pub(crate) fn options_of(&self, given: Properties) -> Outcome<ClientOptions> {
        client_options(&self.with_profile(given)?, self.timeout)
    }

    pub(crate) fn properties(&self) -> Outcome<Properties> {
        self.with_profile(self.given()?)
    }

    /// Returns the profile to use. The current profile is ignored if `given` has bootstrap servers,
    /// because they may belong to another cluster.
    fn profile_for(&self, given: &Properties) -> Outcome<Option<Profile>> {
        if self.profile.is_some() || !given.contains_key(BOOTSTRAP) {
            profiles::chosen(self.profile.as_deref())
        } else {
            Ok(None)
        }
    }

    fn with_profile(&self, mut given: Properties) -> Outcome<Properties> {
        if let Some(profile) = self.profile_for(&given)? {
            let is_alone = !given.contains_key(BOOTSTRAP) && self.command_config.is_none();
            if is_alone && profile.command_config.is_some() {
                tips::use_profile(&profile.name);
            }
            if let Some(url) = profile.registry {
                given.entry(REGISTRY.to_owned()).or_insert(url);
            }
            given
                .entry(BOOTSTRAP.to_owned())
                .or_insert(profile.bootstrap);
            if let Some(id) = profile.client_id {
                given.entry(CLIENT_ID.to_owned()).or_insert(id);
            }
            if let Some(file) = &profile.command_config {
                for (key, value) in of_profile(file, profile.folder.as_deref())? {
                    given.entry(key).or_insert(value);
                }
            }
        }
        Ok(given)
    }
}

fn is_relative_path(key: &str, value: &str) -> bool {
    // librdkafka's special value `probe` is not a file name.
    key.ends_with(".location") && !["", "probe"].contains(&value) && Path::new(value).is_relative()
}

/// Reads the properties file of a profile. Relative paths are resolved against `folder`, or else
/// against the file's directory. A path that exists only in the current directory is left as it is.
fn of_profile(file: &Path, folder: Option<&Path>) -> Outcome<Properties> {
    let folder = folder.or_else(|| file.parent());
    let folder = folder.unwrap_or_else(|| Path::new(""));
    let mut properties = of_file(file, folder, tips::use_file)?;
    for (key, value) in &mut properties {
        let path = folder.join(&*value);
        if is_relative_path(key, value) && (path.exists() || !Path::new(value).exists()) {
            *value = path.display().to_string();
        }
    }
    Ok(properties)
}

/// Reads a properties file and resolves its config provider placeholders. Relative paths in
/// placeholders are resolved against `folder`.
fn of_file(path: &Path, folder: &Path, on_credentials: fn(&Path)) -> Outcome<Properties> {
    let entries = read_properties(path).map_err(|error| {
        let exit = if error.is_not_found() {
            Exit::NotFound
        } else {
            Exit::Usage
        };
        Fault::new("E1002", exit, error.to_string())
    })?;
    let texts = entries.iter().map(|entry| (&*entry.key, &*entry.value));
    let providers = Providers::new(texts, &[], folder);
    let mut properties = Properties::new();
    for Entry { key, value, .. } in entries {
        if access::is_of_security(&key) {
            on_credentials(path);
        }
        let is_used = access::is_of_security(&key) || [BOOTSTRAP, REGISTRY].contains(&&*key);
        let filled = match providers.fill(&value) {
            Err(why) if is_used => {
                let what = format!("{key} in {} cannot be used", path.display());
                return Err(Fault::new("E1003", Exit::Usage, what).why(why));
            }
            filled => filled.ok().flatten(),
        };
        properties.insert(key, filled.unwrap_or_else(|| value.trim().to_owned()));
    }
    Ok(properties)
}

/// Returns the properties in `file`, overridden by the `pairs` given with the command-line `flag`.
/// `more_keys` lists additional keys that the caller uses; any other unused key causes a warning.
/// `on_credentials` is called with the file if it has TLS or SASL properties.
pub(crate) fn properties(
    file: Option<&Path>,
    pairs: &[String],
    flag: &str,
    more_keys: &[&str],
    on_credentials: fn(&Path),
) -> Outcome<Properties> {
    let read = file.map(|path| of_file(path, Path::new(""), on_credentials));
    let mut properties = read.transpose()?.unwrap_or_default();
    let used = [&USED, more_keys].concat();
    for pair in pairs {
        let (key, value) = key_value(pair)?;
        if !used.contains(&key.as_str()) && !access::is_of_security(&key) {
            let used = used.join(", ");
            notice!("{flag} {key} has no effect here; the properties in use are: {used}");
        }
        properties.insert(key, value);
    }
    Ok(properties)
}

pub(crate) fn client_options(properties: &Properties, timeout: Duration) -> Outcome<ClientOptions> {
    let bootstrap = properties.get(BOOTSTRAP);
    if let Some(addresses) = bootstrap
        && std::env::var("OTTLA_BOOTSTRAP").ok().as_ref() != Some(addresses)
    {
        tips::use_cluster(addresses);
    }
    let mut with_credentials = properties.clone();
    access::java_options::add_jaas_file(&mut with_credentials);
    Ok(ClientOptions {
        bootstrap: addresses(bootstrap.map_or("localhost:9092", String::as_str))?,
        client_id: properties
            .get(CLIENT_ID)
            .map_or("ottla-cli", String::as_str)
            .to_owned(),
        timeout,
        access: access::access(&with_credentials)?,
        log_notice,
    })
}

/// Parses a bootstrap list as Kafka does: skips empty entries and strips a listener name prefix.
pub(crate) fn addresses(bootstrap: &str) -> Result<Vec<String>, Error> {
    let addresses = bootstrap.split(',').map(str::trim);
    let addresses = addresses.filter(|address| !address.is_empty());
    let addresses =
        addresses.map(|address| address.split_once("://").map_or(address, |(_, rest)| rest));
    let addresses: Vec<String> = addresses.map(with_port).collect::<Result<_, _>>()?;
    if addresses.is_empty() {
        return Err(Error::invalid_input("no bootstrap server was given")
            .hint("pass at least one broker address as host:port"));
    }
    Ok(addresses)
}

/// Returns the address as `host:port`. The default port is 9092.
fn with_port(address: &str) -> Result<String, Error> {
    let port = match address.rsplit_once(':') {
        // The colons of an IPv6 address are inside brackets.
        Some((host, port)) if !port.ends_with(']') && !host.is_empty() => port,
        None if !address.is_empty() => return Ok(format!("{address}:9092")),
        Some(_) if address.starts_with('[') => return Ok(format!("{address}:9092")),
        _ => "",
    };
    match port.parse::<u16>() {
        Ok(1..) => Ok(address.to_owned()),
        _ => Err(
            Error::invalid_input(format!("\"{address}\" is not a valid broker address"))
                .hint("use host:port, and separate several addresses with commas"),
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_of_brokers_may_end_with_a_comma() {
        let listed = |text| addresses(text).unwrap();
        assert_eq!(listed("PLAINTEXT://a:1, b,"), ["a:1", "b:9092"]);
    }

    #[test]
    fn an_address_without_a_port_gets_kafkas_and_a_wrong_one_is_refused() {
        for (text, address) in [
            ("kafka1", "kafka1:9092"),
            ("kafka1:1234", "kafka1:1234"),
            ("[::1]", "[::1]:9092"),
            ("[::1]:1234", "[::1]:1234"),
        ] {
            assert_eq!(with_port(text).unwrap(), address);
        }
        for wrong in [
            "",
            ":9092",
            "kafka1:",
            "kafka1:0",
            "kafka1:99999",
            "kafka1:http",
        ] {
            assert!(with_port(wrong).is_err(), "{wrong}");
        }
    }
}
