//! Options that every client command shares, and how they become [`ClientOptions`].
//!
//! Precedence: flag, then environment (`OTTLA_BOOTSTRAP`), then `-X`, then the `--command-config`
//! file, then `localhost:9092`.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use ottla_cluster_client::cluster::{ClientOptions, Cluster};
use ottla_cluster_client::fault::{Exit, Fault, Outcome};
use ottla_cluster_client::values::{duration, key_value};
use ottla_config::load::{Entry, read_properties};

use crate::output::{OutputFormat, OutputParser, say};
use crate::tips;

/// The client properties that mean something here.
const USED: [&str; 3] = ["bootstrap.servers", "client.id", "security.protocol"];

#[derive(Debug, Args)]
#[command(next_help_heading = "Global options")]
pub(crate) struct ClientArgs {
    /// Brokers to ask first, as host:port, separated by commas [default: localhost:9092]
    #[arg(
        short = 'b',
        long = "bootstrap-server",
        env = "OTTLA_BOOTSTRAP",
        global = true
    )]
    bootstrap: Option<String>,
    /// A Kafka client property, for example -X client.id=me
    #[arg(short = 'X', value_name = "KEY=VALUE", global = true)]
    property: Vec<String>,
    /// A Kafka client properties file, used as it is
    #[arg(long, value_name = "FILE", global = true)]
    command_config: Option<PathBuf>,
    /// How long one step may take
    #[arg(long, default_value = "10s", value_parser = duration, global = true)]
    pub(crate) timeout: Duration,
    /// How results are shown
    #[arg(
        short = 'o',
        long = "output",
        default_value = "table",
        value_parser = OutputParser,
        allow_negative_numbers = true,
        global = true
    )]
    pub(crate) output: OutputFormat,
}

impl ClientArgs {
    pub(crate) fn connect(&self) -> Outcome<Cluster> {
        Cluster::connect(self.options()?)
    }

    pub(crate) fn timeout(&self) -> Duration {
        self.timeout
    }

    fn options(&self) -> Outcome<ClientOptions> {
        let mut properties = BTreeMap::new();
        if let Some(path) = &self.command_config {
            let entries = read_properties(path).map_err(|error| {
                let exit = match error.is_not_found() {
                    true => Exit::NotFound,
                    false => Exit::Usage,
                };
                Fault::new("E1002", exit, error.to_string())
            })?;
            for Entry { key, value, .. } in entries {
                properties.insert(key, value.trim().to_owned());
            }
        }
        for property in &self.property {
            let (key, value) = key_value(property)?;
            if !USED.contains(&key.as_str()) {
                let used = USED.join(", ");
                say(&format!(
                    "-X {key} has no effect here; what is used: {used}"
                ));
            }
            properties.insert(key, value);
        }
        if let Some(protocol) = properties.get("security.protocol")
            && protocol != "PLAINTEXT"
        {
            return Err(Fault::new(
                "E1003",
                Exit::Usage,
                format!("{protocol} is not spoken yet"),
            )
            .why("this client connects in plain text only")
            .hint("use a PLAINTEXT listener, or another client for now"));
        }
        let bootstrap = self
            .bootstrap
            .clone()
            .or_else(|| properties.get("bootstrap.servers").cloned());
        let from_environment = std::env::var("OTTLA_BOOTSTRAP").ok();
        if let Some(addresses) = bootstrap.as_ref()
            && from_environment.as_ref() != Some(addresses)
        {
            tips::use_cluster(addresses);
        }
        let bootstrap = bootstrap.unwrap_or_else(|| "localhost:9092".to_owned());
        Ok(ClientOptions {
            bootstrap: addresses(&bootstrap)?,
            client_id: properties
                .get("client.id")
                .cloned()
                .unwrap_or_else(|| "ottla-cli".into()),
            timeout: self.timeout,
            say,
        })
    }
}

/// As Kafka reads them, which passes over empty ones.
fn addresses(bootstrap: &str) -> Outcome<Vec<String>> {
    let addresses = bootstrap.split(',').map(str::trim);
    let addresses = addresses.filter(|address| !address.is_empty());
    addresses.map(with_port).collect()
}

/// `host:port`; 9092 where no port is given.
fn with_port(address: &str) -> Outcome<String> {
    let port = match address.rsplit_once(':') {
        // The colons of an IPv6 address are inside of brackets.
        Some((host, port)) if !port.ends_with(']') && !host.is_empty() => port,
        None if !address.is_empty() => return Ok(format!("{address}:9092")),
        Some(_) if address.starts_with('[') => return Ok(format!("{address}:9092")),
        _ => "",
    };
    match port.parse::<u16>() {
        Ok(1..) => Ok(address.to_owned()),
        _ => Err(
            Fault::usage(format!("\"{address}\" is no address of a broker"))
                .hint("write host:port, several separated by commas"),
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_of_brokers_may_end_with_a_comma() {
        let listed = |text| addresses(text).unwrap();
        assert_eq!(listed("a:1, b,"), ["a:1", "b:9092"]);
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
