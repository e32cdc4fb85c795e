//! `ottla state forget`: the arguments, the output and the exit codes of [`ottla_admin::forget`].

mod ambiguity;

use clap::Args;
use ottla_admin::forget::{Plan, Survey, UNSEEN};
use ottla_client::producer::Producer;
use ottla_protocol::schema_id::{Part, SchemaId};
use ottla_registry::bodies::SchemaText;
use ottla_registry::encoder::Encoder;
use ottla_schema::Format;
use ottla_state::key_search::{Hit, Scope, Search, Status};
use ottla_state::time_text;

use super::read::{decoded, key_encodings};
use crate::arguments::ClientArgs;
use crate::commands::produce::counted;
use crate::fault::{Exit, Fault, Outcome};
use crate::http::path_segment;
use crate::output::{OutputFormat, notice, table};
use crate::registry::Registry;
use crate::registry::archived::Schemas;
use crate::registry::encoding::KeySchemaArgs;

const OVERDUE: &str = "overdue: the table lags, or another key has the same values in its columns";

#[derive(Debug, Args)]
pub(crate) struct ForgetArgs {
    /// Name of the topic; deleted topics of this name are searched too
    topic: String,
    /// The key
    #[arg(allow_negative_numbers = true)]
    key: String,
    /// The key is given in base64, and only these exact bytes count
    #[arg(long, conflicts_with = "key_schema")]
    base64: bool,
    #[command(flatten)]
    schema: KeySchemaArgs,
    /// Write the tombstones, and have them compacted as soon as the topic's settings allow
    #[arg(short, long)]
    yes: bool,
    /// Succeed only if every place was reached, and none has a value of the key
    #[arg(long, conflicts_with = "yes")]
    check: bool,
}

impl ForgetArgs {
    fn search(&self, client: &ClientArgs) -> Outcome<Search> {
        let typed = decoded(&self.key, self.base64)?;
        let encoders = self.schema.encoders(client, || Schemas::Registry)?;
        let encoders = ambiguity::unambiguous(encoders, &typed)?;
        let mut keys = key_encodings(&encoders, &typed, Encoder::encode)?;
        keys.extend(with_guids(&keys, &self.topic, client)?);
        let bare_from = (!keys.is_empty()).then_some(keys.len());
        keys.extend(key_encodings(&encoders, &typed, Encoder::encode_bare)?);
        if keys.is_empty() {
            keys.push(typed);
        }
        // A version into which the key does not fit may have it under other field names.
        let fits = |one: &&Encoder| {
            keys.iter()
                .any(|key| key.starts_with(&SchemaId::prefix(one.id)))
        };
        Ok(Search {
            topic: self.topic.clone(),
            schema_ids: (!self.base64)
                .then(|| encoders.iter().filter(fits).map(|it| it.id).collect()),
            keys,
            bare_from,
            has_protobuf: encoders
                .iter()
                .any(|it| it.schema.format() == Format::Protobuf),
            scope: Scope::Disks,
            drops_unused: self.yes || self.check,
        })
    }
}

/// Returns the encoded keys with the GUIDs of their schemas instead of the ids.
fn with_guids(keys: &[Vec<u8>], topic: &str, client: &ClientArgs) -> Outcome<Vec<Vec<u8>>> {
    let mut all = Vec::new();
    if keys.is_empty() {
        return Ok(all);
    }
    let registry = Registry::find(client, client.timeout)?;
    let subject = path_segment(&Part::Key.subject(topic));
    for (id, rest) in keys.iter().filter_map(|key| SchemaId::split(key)) {
        // Without the GUID, the search reports the keys that have one as uncertain.
        let found = registry.get::<SchemaText>(&format!("/schemas/ids/{id}?subject={subject}"));
        let guid = found.ok().and_then(|it| it.guid);
        all.extend(guid.map(|guid| [&[1], &guid.as_bytes()[..], rest].concat()));
    }
    Ok(all)
}

pub(super) fn run(args: &ForgetArgs, client: &ClientArgs) -> Outcome {
    let search = args.search(client)?;
    let mut cluster = client.connect()?;
    let survey = Survey::of(&mut cluster, &search)?;
    let plan = Plan::of(&survey);
    if args.yes {
        plan.apply(&mut cluster, Producer::new(client.connect()?), &search)?;
    }
    let lacks_plan = |hit: &Hit| args.check && plan.is_needed_for(hit);
    let gone_ms = |hit: &Hit| plan.gone_ms(&survey, hit).filter(|_| !lacks_plan(hit));
    let values = |hit: &Hit| match hit.status {
        Status::Has(count) => Some(count),
        _ => None,
    };
    let table = table! {
        for (broker, hit) in &survey.hits;
        "place" => hit.place.name(),
        "broker" => broker,
        "status" => hit.status.name(),
        "values" => values(hit),
        "gone_by" => gone_ms(hit).map(time_text),
        "waits_for" => match hit {
            _ if lacks_plan(hit) => "this command with --yes",
            _ if plan.is_overdue(&survey, hit) => OVERDUE,
            _ => &hit.note,
        },
        "location" => hit.location,
    };
    if !table.is_empty() || !matches!(client.output, OutputFormat::Table) {
        table.print(client.output);
    }
    if table.is_empty() {
        notice!("no value of the key was found");
    }
    print_coverage(&survey);
    print_plan(&plan, args.yes);

    let hits = || survey.hits.iter().map(|it| &it.1);
    let places = |is_meant: &dyn Fn(&Hit) -> bool| {
        let count = hits().filter(|it| is_meant(it)).count() as u64;
        (count > 0).then(|| counted(count, "place"))
    };
    if let Some(places) = places(&|it| args.check && values(it).is_some()) {
        return Err(Fault::new(
            "E1780",
            Exit::Unhealthy,
            format!("the key still has a value in {places}"),
        ));
    }
    let is_unknown = |it: &Hit| {
        args.check || it.status == Status::NotReached || args.yes && it.status == Status::MayHave
    };
    if let Some(places) = places(&is_unknown) {
        return Err(Fault::new(
            "E1781",
            Exit::Partial,
            format!("{places} could not be searched completely"),
        ));
    }
    if let Some(places) = places(&|it| args.yes && gone_ms(it).is_none()) {
        return Err(Fault::new(
            "E1782",
            Exit::Partial,
            format!("no time is set for the removal from {places}"),
        ));
    }
    if let Some(time_ms) = hits().filter_map(gone_ms).max().filter(|_| args.yes) {
        notice!(
            "the values will be gone by {}; confirm that with --check",
            time_text(time_ms)
        );
    }
    Ok(())
}

fn print_coverage(survey: &Survey) {
    let mut searched = vec![counted(survey.brokers.len() as u64, "broker")];
    searched.extend(survey.stores.iter().map(|scope| match scope {
        Scope::Archive => "the archive with the tier".to_owned(),
        _ => "the tables".to_owned(),
    }));
    notice!(
        "searched: {}; the key index holds no values",
        searched.join(", ")
    );
    notice!("not visible from here: {UNSEEN}");
}

fn print_plan(plan: &Plan, is_applied: bool) {
    let partitions = &plan.compactions;
    let noun = if partitions.len() == 1 {
        "partition"
    } else {
        "partitions"
    };
    let list = Vec::from_iter(partitions.keys().map(ToString::to_string)).join(", ");
    let tombstones = counted(plan.tombstones.len() as u64, "tombstone");
    match (partitions.is_empty(), is_applied) {
        (true, true) => notice!("nothing was written to the topic"),
        (true, false) => {}
        (false, true) => {
            notice!("wrote {tombstones}, and requested the compaction of {noun} {list}")
        }
        (false, false) => {
            notice!("--yes writes {tombstones}, and requests the compaction of {noun} {list}")
        }
    }
}
