//! `ottla link check`: the assessment of a cluster, and the comparison of a link.

use clap::Args;
use ottla_client::cluster::Cluster;
use ottla_config::topic_key;
use ottla_link::admin;
use ottla_link::definition::Link;
use ottla_link::differences::{Difference, Verdict, assess};

use super::{SourceArgs, options_of};
use crate::arguments::{BOOTSTRAP, ClientArgs};
use crate::fault::{Exit, Fault, Outcome};
use crate::output::{OutputFormat, log_notice, table};

#[derive(Debug, Args)]
pub(crate) struct CheckArgs {
    /// The link whose two clusters are compared
    #[arg(required_unless_present = "from", conflicts_with_all = ["from", "topics", "exclude"])]
    name: Option<String>,
    /// Assess the cluster at these bootstrap servers, without a link
    #[arg(long, value_name = "HOST:PORT")]
    from: Option<String>,
    /// Assess only the topics whose whole name matches; may be repeated
    #[arg(long, value_name = "REGEX", default_value = ".*")]
    topics: Vec<String>,
    /// Leave out the topics whose whole name matches; may be repeated
    #[arg(long, value_name = "REGEX")]
    exclude: Vec<String>,
    /// Also read the link's topics in both clusters, and compare their contents
    #[arg(long, conflicts_with = "from")]
    records: bool,
    #[command(flatten)]
    source: SourceArgs,
}

pub(super) fn run(args: &CheckArgs, client: &ClientArgs) -> Outcome {
    let (mut found, if_none) = match &args.name {
        Some(name) => (compare(name, args, client)?, "nothing differs"),
        None => (assessment(args, client)?, "nothing would stop or change"),
    };
    found.sort();
    if !found.is_empty() || client.output != OutputFormat::Table {
        let table = table! {
            for one in &found;
            "verdict" => one.verdict,
            "kind" => one.kind,
            "topic" => one.topic,
            "text" => one.text,
        };
        table.print(client.output);
    }
    let count = |verdict| found.iter().filter(|one| one.verdict == verdict).count();
    match (count(Verdict::Differs), count(Verdict::Unknown)) {
        (0, 0) => {
            log_notice(if_none);
            Ok(())
        }
        (0, unknown) => {
            let what = format!("{unknown} part(s) could not be compared");
            Err(Fault::new("E2028", Exit::Partial, what))
        }
        (differs, _) => {
            let what = format!("the check has found {differs} difference(s)");
            Err(Fault::new("E2027", Exit::Unhealthy, what))
        }
    }
}

fn assessment(args: &CheckArgs, client: &ClientArgs) -> Outcome<Vec<Difference>> {
    let link = Link {
        name: "check".to_owned(),
        from: args.from.clone().unwrap_or_default(),
        topics: args.topics.join("|"),
        exclude: args.exclude.join("|"),
        client: args.source.properties()?,
        ..Link::default()
    };
    let mut source = Cluster::connect(options_of(&link, client.timeout)?)?;
    // The default address may well be that of the source.
    let is_given = client.properties()?.contains_key(BOOTSTRAP);
    let mut here = is_given.then(|| client.connect()).transpose()?;
    if here.is_none() {
        log_notice("with -b, the check also considers the brokers and topics of the destination");
    }
    let accepts =
        |key: &str, value: &str| topic_key(key).is_some_and(|key| key.parse(value).is_ok());
    Ok(assess(&mut source, here.as_mut(), &link, accepts)?)
}

fn compare(name: &str, args: &CheckArgs, client: &ClientArgs) -> Outcome<Vec<Difference>> {
    let here = &mut client.connect()?;
    let mut source = None;
    if args.records || args.source.is_given() {
        let link = Link {
            client: args.source.properties()?,
            ..admin::existing(here, name)?
        };
        source = Some(args.source.connect(&link, client)?);
    }
    let own_source = source.as_mut().filter(|_| args.source.is_given());
    let mut found = admin::check(here, name, own_source)?;
    if let Some(source) = source.as_mut().filter(|_| args.records) {
        found.extend(admin::check_records(here, name, source)?);
    }
    Ok(found)
}
