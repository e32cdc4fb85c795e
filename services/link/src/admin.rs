//! Administrative operations on links. Every step leaves a state from which the command can safely
//! be repeated.

mod alter;
mod check;
mod create;
pub(crate) mod failback;
mod fence;
mod level;
mod origin;
mod promote;
mod quiet;
mod selection;
mod status;
pub(crate) mod stored;
mod truncate;
mod way_back;

use ottla_client::cluster::Cluster;
use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_protocol::link::STATE;

pub use alter::{Change, Connection, alter};
pub use check::{check, check_records, differences};
pub use create::create;
pub use level::{require_moves, supports_moves};
pub use origin::Origin;
pub use promote::{FencePlan, Lacking, plan_fence, promote, promote_fenced, promote_some};
pub use selection::Selection;
pub use status::{Status, status};
pub use stored::{existing, names};
pub use way_back::{ReturnOptions, ReturnPlan, Returned, TopicPlan, plan_return, return_topics};

use crate::definition::{Keys, Link, STOPPED_PREFIX, State, unproven_mark};

/// Pauses a link. Returns once the brokers have stopped writing.
pub fn pause(here: &mut Cluster, name: &str) -> Outcome {
    not_promoted(here, name)?;
    status::halt(here, name, State::Paused).map(drop)
}

/// Resumes a link. Topics that were stopped are checked again.
pub fn resume(here: &mut Cluster, name: &str) -> Outcome {
    let stopped = not_promoted(here, name)?.stopped.into_keys();
    let forgotten = stopped.map(|id| (format!("{STOPPED_PREFIX}{id}"), None));
    stored::change(here, name, forgotten.chain([state(State::Following)]))
}

/// Deletes a link. Returns the topics that remain read-only.
pub fn delete(here: &mut Cluster, name: &str) -> Outcome<Vec<String>> {
    let link = stored::existing(here, name)?;
    let copies = stored::copies(here, name)?;
    for (topic, id) in &copies {
        // The reason why the topic was stopped is deleted with the link, and a later link may not
        // detect it again. Mark the topic as unverified.
        if link.stopped.contains_key(id) {
            stored::set_mark(here, topic, unproven_mark(name))?;
        }
    }
    stored::replace(here, name, &Keys::new(), false)?;
    link.missed_of(&copies)
        .iter()
        .for_each(|note| here.log_notice(note));
    for (topic, fence) in fence::recorded(&link, link.fences.keys()) {
        let changes = fence.changes();
        here.log_notice(&format!(
            "topic \"{topic}\" stays fenced at the source: {changes}"
        ));
    }
    Ok(copies.into_keys().collect())
}

fn state(state: State) -> (String, Option<String>) {
    (STATE.to_owned(), Some(state.name().to_owned()))
}

fn not_promoted(here: &mut Cluster, name: &str) -> Outcome<Link> {
    let link = stored::existing(here, name)?;
    if link.state.has_ended() {
        let what = format!("link \"{name}\" is {}", link.state.name());
        return Err(
            Error::new(Reason::LinkNotFollowing, ErrorKind::Conflict, what)
                .hint("to follow the source again, delete the link and create it again"),
        );
    }
    Ok(link)
}
