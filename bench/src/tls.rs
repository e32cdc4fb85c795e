//! Produce and fetch over TLS and without it, on the same process of each broker. Both use TLS 1.3
//! with AES-256-GCM, which each would choose by itself.

use std::process::Command;

use anyhow::Result;
use ottla_client::blocking::Access;
use ottla_security::tls::Settings;

use crate::http::printed;
use crate::options::Common;
use crate::peer::{Kind, Peer, Places, free_port};
use crate::side_by_side::{self, Way, both_sizes};
use crate::target::Durability;

#[derive(Clone, Debug, clap::Args)]
pub struct Plan {
    #[command(flatten)]
    common: Common,
    #[arg(long, default_value_t = 1)]
    pairs: u32,
    /// GB moved in each measured row, after an equal warm-up
    #[arg(long, default_value_t = 0.5)]
    gigabytes: f64,
}

pub fn run(plan: &Plan) -> Result<()> {
    let plan = &side_by_side::Plan {
        common: plan.common.clone(),
        pairs: plan.pairs,
        gigabytes: plan.gigabytes,
        warm_up: plan.gigabytes,
        durability: Durability::Memory,
    };
    plan.common.say(plan.durability);
    plan.common
        .run_alternately(plan.pairs, |kind, places, report| {
            let (mut peer, secure) = start(kind, places, &[])?;
            both_sizes(plan, &peer, &Way::plain(&peer), report)?;
            both_sizes(plan, &peer, &secure, report)?;
            peer.stop().map(drop)
        })
}

/// Starts a broker with a plain listener and a TLS listener, which it returns too.
pub(crate) fn start(kind: Kind, places: &Places, further: &[String]) -> Result<(Peer, Way)> {
    let words = "req -x509 -newkey rsa:2048 -nodes -keyout - -subj /CN=broker -addext \
                 subjectAltName=IP:127.0.0.1";
    let pem = printed(Command::new("openssl").args(words.split(' ')))?;
    let trust = Settings::new(|key| (key == "ssl.ca.pem").then_some(&*pem));
    let secure = Way {
        name: " over TLS",
        address: format!("127.0.0.1:{}", free_port()?),
        access: Access {
            tls: Some(trust.with_files(|path| Err(path.to_owned()))?.client()?),
            ..Access::default()
        },
    };
    let store = tempfile::NamedTempFile::new()?;
    std::fs::write(&store, &pem)?;
    let (port, second_port) = (free_port()?, free_port()?);
    let clients = format!("PLAINTEXT://127.0.0.1:{port},SSL://{}", secure.address);
    let mut settings = vec![
        match kind {
            Kind::Ottla => format!("listeners={clients}"),
            Kind::ApacheKafka => {
                format!("listeners={clients},CONTROLLER://127.0.0.1:{second_port}")
            }
        },
        format!("advertised.listeners={clients}"),
        "listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SSL:SSL".into(),
        "ssl.cipher.suites=TLS_AES_256_GCM_SHA384".into(),
        "ssl.keystore.type=PEM".into(),
        format!("ssl.keystore.location={}", store.path().display()),
    ];
    settings.extend_from_slice(further);
    let mut peer = Peer::start_at(kind, places, port, second_port, settings)?;
    peer.key_store = Some(store);
    Ok((peer, secure))
}
