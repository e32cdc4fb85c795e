//! Carries the questions of [`ottla_broker::observe::leaders`] to other brokers: to all at once, each on a
//! thread and a connection that last as long as the question.

use std::collections::BTreeMap;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use ottla_client::blocking::CallError;
use ottla_protocol::types::BrokerId;

use super::followers::connect;
use ottla_broker::broker::Broker;
use ottla_broker::observe::leaders::{Answers, Question, VERSION};

/// A scrape goes on without what has not come by then.
const ANSWER_MAX: Duration = Duration::from_secs(2);

pub(super) fn serve(broker: &Arc<Broker>) {
    let weak = Arc::downgrade(broker);
    broker.leaders.reach_by(move |questions| {
        let answers = weak.upgrade().map(|broker| ask_all(&broker, questions));
        answers.unwrap_or_default()
    });
}

fn ask_all(broker: &Arc<Broker>, questions: BTreeMap<BrokerId, Vec<Question>>) -> Answers {
    let until = broker.clock.now() + ANSWER_MAX;
    let (answered, answers) = mpsc::channel();
    for (leader, questions) in questions {
        let (broker, answered) = (Arc::clone(broker), answered.clone());
        let work = move || {
            if let Err(error) = ask(&broker, leader, questions, &answered) {
                tracing::debug!(%leader, %error, "a leader does not tell the lag of groups");
            }
        };
        let thread = std::thread::Builder::new().name(format!("lag-{leader}"));
        if let Err(error) = thread.spawn(work) {
            tracing::warn!(%leader, %error, "a leader cannot be asked for the lag of groups");
        }
    }
    drop(answered);
    let next = || answers.recv_timeout(until - broker.clock.now()).ok();
    std::iter::from_fn(next).flatten().collect()
}

fn ask(
    broker: &Broker,
    leader: BrokerId,
    questions: Vec<Question>,
    answered: &mpsc::Sender<Answers>,
) -> Result<(), CallError> {
    let mut client = connect(broker, leader, "lag", ANSWER_MAX)?;
    for question in questions {
        let response = client.call(VERSION, &question.request())?;
        if answered.send(question.answered(&response)).is_err() {
            break;
        }
    }
    Ok(())
}
