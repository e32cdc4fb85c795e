//! `--at-source`: connects to the source of a link's copies, so that corrections can go there.

use std::path::PathBuf;

use clap::Args;
use ottla_admin::corrections::undo::AtSource;
use ottla_client::cluster::Cluster;
use ottla_client::error::{Error, ErrorKind, Reason};
use ottla_client::mirror::MIRROR_OF;
use ottla_link::admin::Origin;
use ottla_link::definition::link_of;
use ottla_protocol::batch::Compression;

use crate::access::is_of_security;
use crate::arguments::{CLIENT_ID, ClientArgs, addresses, client_options, properties};
use crate::fault::Outcome;
use crate::output::notice;

#[derive(Debug, Args)]
pub(super) struct SourceArgs {
    /// The topics are a link's copies: append the corrections to their source, in small steps. Keys
    /// that were written there meanwhile are listed, and give exit code 7
    #[arg(long)]
    pub(super) at_source: bool,
    /// A Kafka client properties file with your credentials for the source
    #[arg(long, value_name = "FILE", requires = "at_source")]
    source_config: Option<PathBuf>,
}

impl SourceArgs {
    /// Returns the writer to the source, if the user has asked for that. Otherwise it refuses to
    /// write to a copy. It also returns what the copies lack, if they do not catch up.
    pub(super) fn connect(
        &self,
        here: &mut Cluster,
        topics: &[String],
        writes: Option<Compression>,
        client: &ClientArgs,
    ) -> Outcome<Option<(AtSource, Option<String>)>> {
        if !self.at_source {
            return check_not_copied(here, topics, writes.is_some()).map(|()| None);
        }
        let origin = Origin::of(here, topics)?;
        let file = self.source_config.as_deref();
        let mut given = properties(file, &[], "--source-config", &[], |_| ())?;
        given.retain(|key, _| key == CLIENT_ID || is_of_security(key));
        let mut options = client_options(&given, client.timeout)?;
        let from = &origin.link.from;
        options.bootstrap = addresses(from)?;
        let connected = Cluster::connect(options).and_then(|mut source| {
            let ids = origin.check(&mut source)?;
            let lag = origin.catch_up(here, &mut source)?;
            Ok((AtSource::new(source, ids, writes.unwrap_or_default()), lag))
        });
        let at_source = connected.map_err(|error| match error.reason {
            Reason::SourceDiffers => error,
            _ if file.is_some() => error,
            _ => error.hint("if the source needs TLS or a login, add --source-config FILE"),
        })?;
        notice!("the corrections go to the source, {from}");
        Ok(Some(at_source))
    }
}

fn check_not_copied(here: &mut Cluster, topics: &[String], writes: bool) -> Outcome {
    const HINT: &str = "--at-source sends the corrections to the link's source";
    let marks = here.topics_config(topics, MIRROR_OF);
    let mut followed = marks.iter().filter(|(_, mark)| !mark.ends_with(':'));
    let Some((topic, link)) = followed.find_map(|(topic, mark)| Some((topic, link_of(mark)?)))
    else {
        return Ok(());
    };
    let what = format!("\"{topic}\" is a read-only copy that link \"{link}\" fills");
    if writes {
        let error = Error::new(Reason::TopicIsCopy, ErrorKind::Conflict, what);
        return Err(error.hint(HINT).into());
    }
    notice!("{what}; {HINT}");
    Ok(())
}
