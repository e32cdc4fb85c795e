//! `ottla state copy`: creates a topic that starts with a state. Each record keeps its partition,
//! timestamp and headers. With `--follow`, the records committed after the cut are copied too.

use ottla_admin::writer::Writer;
use std::collections::BTreeMap;
use std::slice;
use std::time::{Duration, Instant};

use clap::Args;
use ottla_client::cluster::Cluster;
use ottla_client::configuration::{Resource, SOURCE_TOPIC, describe};
use ottla_client::consumer::reader::{Reader, ReaderOptions, Span};
use ottla_client::error::ErrorKind;
use ottla_client::producer::Producer;
use ottla_client::record::Record;
use ottla_client::row;
use ottla_client::topics::{Factors, add_partitions, create, delete_all, new_topic};
use ottla_client::values::{config_value, key_value};
use ottla_state::Cut;
use ottla_state::topic::{ResolvedCut, State};

use super::WriteArgs;
use super::session::{Session, needs_logs, print_skipped, shown};
use super::{PrefixArgs, StateArgs};
use crate::arguments::ClientArgs;
use crate::commands::produce::counted;
use crate::fault::Outcome;
use crate::output::{log_notice, notice};

/// Settings of the new topic. Records keep their original timestamps, so the topic must accept any
/// timestamp and must not expire old records.
const TARGET_CONFIG: [(&str, &str); 5] = [
    ("retention.ms", "-1"),
    ("retention.bytes", "-1"),
    ("message.timestamp.type", "CreateTime"),
    ("message.timestamp.before.max.ms", "9223372036854775807"),
    ("message.timestamp.after.max.ms", "9223372036854775807"),
];
const NEW_PARTITIONS_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Args)]
pub(crate) struct CopyArgs {
    #[command(flatten)]
    state: StateArgs,
    /// Name of the new topic. It gets the partition count and configuration of the source topic,
    /// but unlimited retention
    #[arg(long, value_name = "TOPIC")]
    into: String,
    #[command(flatten)]
    prefix: PrefixArgs,
    /// Keep copying the records committed after --at, until Ctrl-C is pressed
    #[arg(long)]
    follow: bool,
    /// Configuration of the new topic, for example -c cleanup.policy=compact
    #[arg(short, long, value_name = "KEY=VALUE")]
    config: Vec<String>,
    #[command(flatten)]
    write: WriteArgs,
}

pub(super) fn run(args: &CopyArgs, client: &ClientArgs) -> Outcome {
    let prefix = args.prefix.bytes()?;
    let into = &args.into;
    let (mut session, cut) = Session::at(&args.state, client)?;
    if args.follow {
        needs_logs("--follow", &cut)?;
    }
    let mut writer = args.write.writer(Producer::new(client.connect()?), into);
    session.catch_interrupt()?;
    create_like(session.cluster(client)?, &cut, args)?;
    let copied = session.state(&cut, &prefix).and_then(|state| {
        session.each(state.records(), |partition, record| {
            writer.stored.clear();
            Ok(writer.add(row::of_page(partition, record).into_record())?)
        })?;
        writer.flush()?;
        Ok(state)
    });
    // Delete the topic on failure: a partial state could be mistaken for a complete one.
    let state = copied.inspect_err(|_| {
        let delete = |cluster| Ok(delete_all(cluster, slice::from_ref(into))?);
        match session.cluster(client).and_then(delete).as_deref() {
            Ok([(_, Ok(()))]) => {
                notice!("the unfinished topic \"{into}\" was deleted")
            }
            _ => notice!("\"{into}\" is unfinished: `ottla topic delete {into}` removes it"),
        }
    })?;
    notice!(
        "{} at {} copied into {into}",
        counted(state.keys(), "key"),
        shown(&cut)
    );
    print_skipped(&state);
    writer.stored.clear();
    if args.follow && state.shadowed > 0 {
        log_notice(
            "if a key is again written to several partitions, the copy may keep a different \
             record of it",
        );
    }
    if args.follow {
        follow(args, client, &session, &state, writer)
    } else {
        Ok(())
    }
}

fn create_like(cluster: &mut Cluster, source: &ResolvedCut, args: &CopyArgs) -> Outcome {
    let described = describe(&Resource::Topic(&source.topic), cluster)?;
    let own = described.iter().flat_map(|result| &result.configs);
    let own = own
        .filter(|one| one.config_source == SOURCE_TOPIC && !one.name.starts_with("ottla.mirror."));
    let own = own.filter_map(|one| Some((one.name.as_str(), one.value.as_deref()?)));
    let owned = |(key, value): (&str, &str)| (key.to_owned(), value.to_owned());
    let mut configs = BTreeMap::from_iter(own.chain(TARGET_CONFIG).map(owned));
    for pair in &args.config {
        let (key, value) = key_value(pair)?;
        configs.insert(key.clone(), config_value(&key, &value)?);
    }
    let described = cluster.existing_topics(slice::from_ref(&source.topic))?;
    let factors = Factors::read(cluster, &described);
    let replicas = described.first().and_then(|topic| factors.of_topic(topic));
    let replicas = replicas.map(|count| count as i16);
    let count = source.offsets().0.len() as i32;
    let configs = Vec::from_iter(configs);
    let topic = new_topic(&args.into, count, replicas.unwrap_or(-1), &configs);
    create(cluster, topic, false).map_err(|fault| match fault.kind {
        ErrorKind::Conflict => fault
            .hint("this command creates the target topic: choose a name that does not exist yet")
            .into(),
        _ => fault.into(),
    })
}

fn follow<'a>(
    args: &'a CopyArgs,
    client: &ClientArgs,
    session: &Session,
    state: &State,
    mut writer: Writer<'a>,
) -> Outcome {
    let topic = &args.state.topic;
    let prefix = args.prefix.bytes()?;
    let reading = ReaderOptions {
        read_committed: true,
        has_end: false,
        endless: true,
        lost: None,
    };
    let mut reader = Reader::new(client.connect()?, reading);
    let onwards = |next_offset| Span {
        next_offset,
        stop_offset: i64::MAX,
    };
    let cut = state.cut.offsets().0;
    let mut next = state.resume().0;
    reader.assign_topic(topic, next.iter().copied().map(onwards))?;
    notice!("following {topic}; press Ctrl-C to stop");
    let (mut late, mut looked, mut count) =
        (BTreeMap::<i32, LateRecords>::new(), Instant::now(), 0);
    while !session.is_stopped() {
        let mut records = reader.poll()?;
        records.retain(|one| one.key.as_deref().unwrap_or_default().starts_with(&prefix));
        let is_below = |one: &mut Record| cut.get(one.partition as usize) > Some(&one.offset);
        for record in records.extract_if(.., is_below) {
            let is_late = state.undecided(record.partition).contains(record.offset);
            late.entry(record.partition)
                .or_default()
                .see(record, is_late);
        }
        next = reader.next_offsets().into_values().collect();
        let passed = late.extract_if(.., |at, _| next[*at as usize] >= cut[*at as usize]);
        for record in passed.flat_map(|(_, late)| late.in_order()).chain(records) {
            writer.add(record)?;
        }
        writer.flush()?;
        count += writer.stored.drain(..).len() as u64;
        if looked.elapsed() >= NEW_PARTITIONS_INTERVAL {
            looked = Instant::now();
            // Ignore errors here: the reader handles an unreachable cluster.
            let described = reader.cluster.existing_topics(slice::from_ref(topic));
            let partitions = described
                .iter()
                .flatten()
                .map(|one| one.partitions.len())
                .sum();
            if partitions > next.len() {
                add_partitions(&mut reader.cluster, &args.into, partitions as i32, false)?;
                writer = args
                    .write
                    .writer(Producer::new(client.connect()?), &args.into);
                next.resize(partitions, 0);
                reader.assign_topic(topic, next.iter().copied().map(onwards))?;
            }
        }
    }
    notice!(
        "{} followed, up to offsets {}",
        counted(count, "record"),
        Cut(next)
    );
    Ok(())
}

/// The records of one partition that lie below the cut but whose transaction committed after it, by
/// key.
#[derive(Default)]
struct LateRecords(BTreeMap<Option<Vec<u8>>, Vec<Record>>);

impl LateRecords {
    /// Collects a late record, or drops the late records that `record` supersedes. In the copy,
    /// late records follow the state and must not overwrite a newer record of their key.
    fn see(&mut self, record: Record, is_late: bool) {
        if is_late {
            self.0.entry(record.key.clone()).or_default().push(record);
        } else if record.key.is_some() {
            self.0.remove(&record.key);
        }
    }

    fn in_order(self) -> Vec<Record> {
        let mut records = Vec::from_iter(self.0.into_values().flatten());
        records.sort_unstable_by_key(|record| record.offset);
        records
    }
}
