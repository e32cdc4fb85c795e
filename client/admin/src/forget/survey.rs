//! Asks every broker and every store for the values of keys. One that gives no answer becomes a
//! hit, so a survey without hits has reached them all.

use std::collections::BTreeSet;
use std::time::Instant;

use ottla_client::cluster::Cluster;
use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_client::state::Remote;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::topic_name;
use ottla_protocol::types::{BrokerId, TopicId};
use ottla_state::key_search::{
    CompactedLog, Hit, KeyNumber, LEVEL, Observations, Place, Report, Scope, Search, Status,
    signed_ms,
};
use ottla_state::query::{Answer, PartitionQuery, Query, Reply, Request, Work};
use ottla_state::{Brokers, Refusal, StateError};

pub struct Survey {
    /// Each hit has its broker, unless it is in a store.
    pub hits: Vec<(Option<i32>, Hit)>,
    /// The brokers and the stores that have answered.
    pub brokers: Vec<i32>,
    pub stores: Vec<Scope>,
    pub observations: Observations,
    pub(super) logs: Vec<CompactedLog>,
    knows_topic: bool,
    began: Instant,
    /// The latest time on a broker's clock.
    answered_ms: i64,
}

impl Survey {
    pub(super) fn of(cluster: &mut Cluster, search: &Search) -> Outcome<Survey> {
        check(cluster, &search.topic)?;
        let mut survey = Survey {
            hits: Vec::new(),
            brokers: Vec::new(),
            stores: Vec::new(),
            observations: Observations::default(),
            logs: Vec::new(),
            knows_topic: false,
            began: Instant::now(),
            answered_ms: 0,
        };
        // Records go from the logs to the stores, so this order misses none that is on its way.
        for scope in survey.ask_brokers(cluster, search)? {
            survey.ask_store(
                cluster,
                &Search {
                    scope,
                    ..search.clone()
                },
            );
        }
        // A misspelled name must not pass for a topic without the key.
        if !survey.knows_topic && survey.hits.is_empty() {
            let why = "no broker and no store has a value of the key under this name";
            return Err(cluster.unknown_topic(&search.topic).why(why));
        }
        survey
            .hits
            .sort_by_key(|(broker, it)| (it.place, it.partition, *broker));
        Ok(survey)
    }

    pub fn keys_with_values(&self) -> BTreeSet<KeyNumber> {
        let mut keys = BTreeSet::new();
        for (_, hit) in &self.hits {
            keys.extend(&hit.keys);
            // A broker that names no keys is asked for only one.
            if hit.keys.is_empty() && matches!(hit.status, Status::Has(_)) {
                keys.insert(0);
            }
        }
        keys
    }

    pub(super) fn age_ms(&self) -> i64 {
        signed_ms(self.began.elapsed().as_millis())
    }

    pub fn now_ms(&self) -> i64 {
        self.answered_ms
    }

    /// Returns the cluster's stores.
    fn ask_brokers(&mut self, cluster: &mut Cluster, search: &Search) -> Outcome<BTreeSet<Scope>> {
        let running = cluster.metadata(Some(&[]), false)?.brokers;
        let running = BTreeSet::from_iter(running.iter().map(|it| it.node_id.0));
        let mut all = running.clone();
        let mut stores = BTreeSet::new();
        let unreached = |id, why: &str| {
            (
                Some(id),
                Hit::new(Place::Broker, "", Status::NotReached, why),
            )
        };
        for &id in &running {
            match ask(cluster, id, search) {
                Ok(mut report) => {
                    all.append(&mut report.brokers);
                    stores.append(&mut report.stores);
                    self.brokers.push(id);
                    if report.observations.is_none() && search.schema_ids.is_some() {
                        cluster.log_notice(&format!(
                            "warning: broker {id} is too old to notice a key in another form"
                        ));
                    }
                    self.add(Some(id), report);
                }
                Err(error) if error.kind == ErrorKind::AccessDenied => return Err(error),
                Err(error) => self.hits.push(unreached(id, &error.summary())),
            }
        }
        self.hits.extend(
            all.difference(&running)
                .map(|id| unreached(*id, "the broker is down")),
        );
        Ok(stores)
    }

    fn ask_store(&mut self, cluster: &mut Cluster, search: &Search) {
        let mut errors = BTreeSet::new();
        for id in self.brokers.clone() {
            match ask(cluster, id, search) {
                Ok(mut report) => {
                    let has = |it: &Hit| matches!(it.status, Status::Has(_));
                    let mut local = self.hits.iter().map(|it| &it.1);
                    if local
                        .any(|it| has(it) && [Place::Replica, Place::Window].contains(&it.place))
                        && !report.hits.iter().any(has)
                    {
                        report.hits.extend(report.pending.take());
                    }
                    self.stores.push(search.scope);
                    return self.add(None, report);
                }
                Err(error) => drop(errors.insert(error.summary())),
            }
        }
        let place = if search.scope == Scope::Archive {
            Place::Archive
        } else {
            Place::Table
        };
        let why = Vec::from_iter(errors).join("; ");
        self.hits
            .push((None, Hit::new(place, "", Status::NotReached, why)));
    }

    fn add(&mut self, broker: Option<i32>, report: Report) {
        self.knows_topic |= report.knows_topic;
        self.answered_ms = self.answered_ms.max(report.now_ms);
        self.observations
            .add(&report.observations.unwrap_or_default());
        self.logs.extend(report.logs);
        self.hits
            .extend(report.hits.into_iter().map(|it| (broker, it)));
    }
}

fn check(cluster: &mut Cluster, topic: &str) -> Outcome {
    if let Some(contents) = topic_name::own_contents(topic) {
        return Err(Error::invalid_input(format!(
            "\"{topic}\" holds {contents}, so its keys cannot be forgotten"
        )));
    }
    if cluster.feature_level()? < LEVEL {
        let what = "the brokers cannot search their files for a key";
        return Err(Error::new(Reason::StateUnsupported, ErrorKind::Other, what)
            .why(format!(
                "that needs an Ottla cluster with feature level {LEVEL}"
            ))
            .hint("upgrade all brokers, and run `ottla cluster upgrade --finalize`"));
    }
    Ok(())
}

fn ask(cluster: &mut Cluster, broker: i32, search: &Search) -> Outcome<Report> {
    let failed = |why: String| Error::new(Reason::StateUnavailable, ErrorKind::Unavailable, why);
    let mut work = Work::New(vec![PartitionQuery {
        topic_id: TopicId::ZERO,
        partition: 0,
        ask: Query::KeySearch(Box::new(search.clone())),
    }]);
    let answer = loop {
        let request = Request { work, wait_ms: 500 };
        match Remote::new(cluster).call(BrokerId(broker), request)? {
            Reply::Working { ticket, .. } => work = Work::Ticket(ticket),
            Reply::Done(mut answers) => break answers.pop(),
            Reply::Refused(refusal) => break Some(Err(refusal)),
        }
    };
    match answer {
        Some(Ok(Answer::KeySearch(report))) if report.node_id == broker => Ok(*report),
        Some(Ok(Answer::KeySearch(report))) => Err(failed(format!(
            "broker {} answers at its address",
            report.node_id
        ))),
        Some(Err(refusal @ Refusal::NotAuthorized(_))) => {
            let error = Error::new(
                Reason::NotAuthorized,
                ErrorKind::AccessDenied,
                refusal.to_string(),
            );
            Err(cluster.lacking(
                error.code(ErrorCode::TOPIC_AUTHORIZATION_FAILED),
                "READ",
                &search.topic,
            ))
        }
        Some(Err(refusal)) => Err(failed(refusal.to_string())),
        _ => Err(StateError::Garbled("the answer is for another query".to_owned()).into()),
    }
}
