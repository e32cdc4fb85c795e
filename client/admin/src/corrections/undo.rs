//! Undoes the chosen writes of a period field by field, and keeps all other changes.
//! `docs/contributing/adr/0042-an-undo-is-a-merge-and-a-conditional-append.md` has the design.

mod at_source;
mod atomic;
mod change_event;
mod choice;
mod constant_changes;
mod gaps;
mod history;
mod key_ranges;
mod ledger;
mod live;
mod live_keys;
mod merge;
mod newer;
mod partial;
mod passes;
mod period;
mod plan;
mod prepared;
mod records;
mod replay;
mod report;
mod rules;
mod slot;
mod source;
mod tail;

use ottla_client::cluster::Cluster;
use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_client::value_codec::ValueCodec;
use ottla_protocol::batch::Compression;
use ottla_state::Brokers;

pub use at_source::AtSource;
pub use choice::{Choice, FieldPath, Header};
pub use live::Live;
pub use merge::Side;
pub use period::Period;
pub(crate) use period::check_order;
pub use prepared::Prepared;
pub use replay::{Action, FieldChange};
pub use report::{Line, Report};
pub use rules::Rules;

use super::transaction::{Transaction, abort_unfinished};
use crate::version::ORIGINS_LEVEL;
use live_keys::LiveKeys;
use passes::{Pass, Passes};
use plan::KeyPlan;
use prepared::PreparedTopic;
use report::Tally;
use tail::Tail;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// One transaction corrects all keys.
    Whole,
    /// One transaction corrects the keys that are not [`Action::Unknown`].
    Partial,
    /// Conditional appends correct each key that they can, while others write the topic.
    Live,
}

pub struct Undo {
    /// The period in each topic.
    pub periods: Vec<Period>,
    pub choice: Choice,
    pub rules: Rules,
    pub side: Side,
    pub mode: Mode,
    /// The id of a plan that the user has seen. The undo is refused if it has another one.
    pub plan: Option<String>,
}

impl Mode {
    /// A live undo is always allowed to be partial.
    pub fn of(is_live: bool, allows_partial: bool) -> Mode {
        match (is_live, allows_partial) {
            (true, _) => Mode::Live,
            (false, true) => Mode::Partial,
            (false, false) => Mode::Whole,
        }
    }
}

/// Appends the corrections of an undo.
pub enum Appender {
    Transaction(Box<Transaction>),
    Live(Box<Live>),
    /// It needs [`Mode::Live`].
    AtSource(Box<AtSource>),
}

impl Appender {
    /// Returns the transaction that the caller must commit, if there is one.
    pub fn into_transaction(self) -> Option<Transaction> {
        match self {
            Appender::Transaction(transaction) => Some(*transaction),
            Appender::Live(_) | Appender::AtSource(_) => None,
        }
    }

    /// Ends an undo that has failed, and says what it may have left in the log.
    pub fn abandon(self) -> Option<String> {
        match self {
            Appender::Transaction(mut transaction) => transaction.abort(),
            Appender::Live(live) => live.left_behind(),
            Appender::AtSource(source) => source.left_behind(),
        }
    }
}

/// The connections and the codec of a run.
struct Context<'a> {
    brokers: &'a mut dyn Brokers,
    cluster: &'a mut Cluster,
    codec: &'a mut dyn ValueCodec,
}

impl Undo {
    pub fn is_live(&self) -> bool {
        self.mode == Mode::Live
    }

    pub fn topics(&self) -> impl Iterator<Item = &str> {
        self.periods.iter().map(|period| &period.from.topic[..])
    }

    /// Returns the appender for [`Undo::prepare`]. A transaction has the id of the topic whose
    /// name sorts first.
    pub fn begin(&self, cluster: Cluster, compression: Compression) -> Outcome<Appender> {
        let topic = self.topics().min().unwrap_or_default();
        Ok(match self.mode {
            Mode::Live => Appender::Live(Live::new(cluster, compression).into()),
            _ => Appender::Transaction(Transaction::begin(cluster, topic, compression)?.into()),
        })
    }

    /// Plans the undo, and passes each line of the plan to `list`. With an appender, it also
    /// appends the records. The caller then commits at once, or abandons the appender on an error.
    pub fn prepare<E: From<Error>>(
        &self,
        brokers: &mut dyn Brokers,
        cluster: &mut Cluster,
        codec: &mut dyn ValueCodec,
        mut appender: Option<&mut Appender>,
        mut list: impl FnMut(Line<'_>) -> Result<(), E>,
    ) -> Result<Prepared, E> {
        let has_origins = self.check(cluster)?;
        let of_topic = |period| Passes::new(self, period, brokers, cluster, codec);
        let all: Vec<Passes<'_>> = self.periods.iter().map(of_topic).collect::<Outcome<_>>()?;
        let context = &mut Context {
            brokers,
            cluster,
            codec,
        };
        let mut ready = self.check_plan(context, &all, appender.is_some())?;
        let mut tally = Tally::default();
        let mut topics = Vec::new();
        for mut passes in all {
            if let Some(Appender::AtSource(source)) = appender.as_deref_mut() {
                passes.has_create_time = source.has_create_time(passes.topic());
            }
            if let Some(Appender::Transaction(transaction)) = appender.as_deref_mut()
                && has_origins
            {
                atomic::set_condition(transaction, &passes.records);
            }
            let mut topic = PreparedTopic::new(&passes.records);
            let mut first = Some(Vec::new());
            while let Some(key) = first {
                let pass = ready.take().map(Ok);
                let mut pass =
                    pass.unwrap_or_else(|| passes.pass(context.brokers, context.codec, &key))?;
                first = pass.next.take();
                tally.keyless += if key.is_empty() { pass.keyless } else { 0 };
                let mut add = |plan: &KeyPlan, is_written_again: bool| {
                    tally.add(plan);
                    tally.written_again += u64::from(is_written_again);
                    topic.coverage.add(plan);
                    report::lines(passes.topic(), plan).try_for_each(&mut list)
                };
                if let Some(Appender::Live(live)) = appender.as_deref_mut() {
                    correct_live(context, &passes, pass, live, &mut add)?;
                    continue;
                }
                if let Some(Appender::AtSource(source)) = appender.as_deref_mut() {
                    source.correct(context, &passes, pass, &mut add)?;
                    continue;
                }
                for (key, slot) in pass.slots {
                    let plan = passes.plan(&key, &slot, context.codec);
                    add(&plan, false)?;
                    if let Some(Appender::Transaction(transaction)) = appender.as_deref_mut() {
                        atomic::append(&plan, transaction, &mut topic.appended)?;
                    }
                }
            }
            if let Some(Appender::Transaction(transaction)) = appender.as_deref_mut() {
                atomic::flush(transaction, &mut topic.appended)?;
            }
            tally.add_topic(&passes);
            topics.push((topic, passes.records));
        }
        for (topic, _) in &mut topics {
            atomic::check(context.brokers, &mut topic.appended)?;
        }
        let mut report = tally.report(self);
        match tally.check_rules(self) {
            Ok(warnings) => report.warnings.extend(warnings),
            Err(error) if appender.is_none() => return Err(error.into()),
            // The rules suited the keys before the first append, but no longer do.
            Err(error) => report.warnings.push(error.summary()),
        }
        Ok(Prepared {
            report,
            has_origins,
            topics,
        })
    }

    /// Refuses an invalid request. Returns whether the brokers name the producers of records.
    fn check(&self, cluster: &mut Cluster) -> Outcome<bool> {
        self.rules.check(&self.choice.fields)?;
        for (at, period) in self.periods.iter().enumerate() {
            let topic = &period.from.topic;
            crate::own_topics::refuse("undoing writes in", topic)?;
            check_order(&period.from, &period.to)?;
            if self.periods[..at].iter().any(|it| it.from.topic == *topic) {
                return Err(Error::invalid_input(format!("\"{topic}\" is named twice")));
            }
            if at > 0 && period.from.time_ms.and(period.to.time_ms).is_none() {
                let what = "the period of several topics must be given by times, not by offsets";
                return Err(Error::invalid_input(what));
            }
        }
        let has_origins = cluster.feature_level()? >= ORIGINS_LEVEL;
        if !has_origins && self.is_live() {
            return Err(needs_level("the brokers check the keys of an append"));
        }
        if !has_origins && (!self.choice.producer_ids.is_empty() || self.choice.names_client()) {
            return Err(needs_level("the brokers name the producers of records"));
        }
        Ok(has_origins)
    }

    /// Goes through the whole plan if something in it may refuse the undo. Returns the pass if the
    /// plan has only one, so that it is not read again.
    fn check_plan(
        &self,
        Context { brokers, codec, .. }: &mut Context<'_>,
        all: &[Passes<'_>],
        appends: bool,
    ) -> Outcome<Option<Pass>> {
        let is_exact = all.iter().all(Passes::is_exact) && self.rules.sums.is_empty();
        let may_be_partial = self.mode == Mode::Whole && !is_exact;
        if self.plan.is_none() && !(appends && (may_be_partial || !self.rules.is_empty())) {
            return Ok(None);
        }
        let mut tally = Tally::default();
        let mut only_pass = None;
        for passes in all {
            let mut first = Some(Vec::new());
            while let Some(key) = first {
                let pass = passes.pass(*brokers, *codec, &key)?;
                for (key, slot) in &pass.slots {
                    tally.add(&passes.plan(key, slot, *codec));
                }
                first = pass.next.clone();
                only_pass = (all.len() == 1 && key.is_empty() && first.is_none()).then_some(pass);
            }
            tally.add_topic(passes);
        }
        tally.check_rules(self)?;
        tally.check_id(self)?;
        if appends && may_be_partial {
            tally.check_whole()?;
        }
        Ok(only_pass)
    }
}

/// Corrects the keys of a pass. It calls `add` for those that are done, also after an error.
fn correct_live<E: From<Error>>(
    context: &mut Context<'_>,
    passes: &Passes<'_>,
    pass: Pass,
    live: &mut Live,
    add: &mut impl FnMut(&KeyPlan, bool) -> Result<(), E>,
) -> Result<(), E> {
    if pass.slots.values().any(|slot| slot.has_undecided) {
        abort_unfinished(context.cluster, passes.topic());
    }
    let mut keys = LiveKeys::new(passes, context.codec, pass);
    let mut tail = Tail::after(&passes.records);
    let outcome = live.correct(context.brokers, passes.topic(), &mut tail, &mut keys);
    live.corrected += keys.corrected;
    for (plan, is_written_again) in keys.into_plans() {
        add(&plan, is_written_again)?;
    }
    Ok(outcome?)
}

fn needs_level(what: &str) -> Error {
    let what = format!("{what} only from feature level 2");
    Error::new(Reason::StateUnsupported, ErrorKind::Other, what)
        .hint("finalise the cluster's upgrade")
}

#[cfg(test)]
mod tests;
