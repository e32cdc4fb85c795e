//! The cuts and the states on which a rewind is based.

use ottla_client::cluster::Cluster;
use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_state::topic::{ResolvedCut, State};
use ottla_state::{At, Brokers, time_text};

pub struct Reads<'a> {
    pub brokers: &'a mut dyn Brokers,
    /// The warnings of a rewind are notices of this client.
    pub cluster: &'a mut Cluster,
    /// It is called with each cut, so that the caller can show its caveats.
    pub on_cut: fn(&ResolvedCut),
}

impl Reads<'_> {
    pub(super) fn cut(&mut self, topic: &str, at: &At) -> Outcome<ResolvedCut> {
        Ok(ResolvedCut::at(self.brokers, topic, at).inspect(self.on_cut)?)
    }

    /// Resolves a cut by time, and fails if the brokers had to choose an earlier time.
    pub(super) fn exactly_at(&mut self, topic: &str, time_ms: i64) -> Outcome<ResolvedCut> {
        let cut = self.cut(topic, &At::Time(time_ms))?;
        let Some(earlier_ms) = cut.time_ms.filter(|it| *it != time_ms) else {
            return Ok(cut);
        };
        let what = format!("\"{topic}\" cannot be cut at {}", time_text(time_ms));
        Err(Error::new(Reason::CutOutOfRange, ErrorKind::Other, what)
            .why(
                "a transaction that Apache Kafka wrote may have been partly committed at that time",
            )
            .hint(format!("use --at {}", time_text(earlier_ms))))
    }

    /// Returns a topic's latest state. An open transaction could still change it after the revert.
    pub(super) fn settled_state(&mut self, topic: &str) -> Outcome<State> {
        let now = self.cut(topic, &At::Latest)?;
        let state = now.state(self.brokers, b"")?;
        if state.resume() == now.offsets() {
            return Ok(state);
        }
        let what = format!("a transaction is open in \"{topic}\"");
        Err(Error::new(
            Reason::TransactionOpen,
            ErrorKind::Conflict,
            what,
        ))
    }
}

/// Whether a topic is named like an internal topic of the Kafka Streams application `group`.
pub(super) fn is_of(topic: &str, group: &str, suffix: &str) -> bool {
    let rest = topic.strip_prefix(group);
    rest.is_some_and(|rest| rest.starts_with('-') && rest.ends_with(suffix))
}
