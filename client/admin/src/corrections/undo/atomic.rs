//! Appends the corrections of an undo in one transaction.

use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_client::record::brief::quoted;
use ottla_protocol::error::ErrorCode;
use ottla_state::{Brokers, Seen};

use super::newer::Appended;
use super::plan::KeyPlan;
use super::records::Records;
use crate::corrections::transaction::{Transaction, explained};

fn key_written(why: String) -> Error {
    let what = "nothing was undone, because a key of the plan has a newer or undecided record";
    Error::new(Reason::KeyWrittenSincePlan, ErrorKind::Conflict, what)
        .why(why)
        .hint("--live corrects the keys in small steps while the topic is being written")
}

fn refused(error: Error) -> Error {
    match error.code {
        Some(ErrorCode::OFFSET_OUT_OF_RANGE) => key_written(error.why.unwrap_or(error.what)),
        _ => explained(error),
    }
}

/// Makes the leaders refuse a key that has a record which is not among `records`.
pub(super) fn set_condition(transaction: &mut Transaction, records: &Records) {
    let ends = records.latest.cut.offsets().0.into_iter();
    let partitions = ends.zip(records.undecided());
    let seen = partitions.map(|(end, undecided)| Seen { end, undecided });
    transaction.producer().seen = Some(seen.collect());
}

pub(super) fn append(plan: &KeyPlan, transaction: &mut Transaction, to: &mut Appended) -> Outcome {
    if plan.record().is_none() {
        return Ok(());
    }
    if plan.has_undecided {
        let key = quoted(&plan.key);
        return Err(key_written(format!(
            "an open transaction has written {key}"
        )));
    }
    to.add_key(&plan.key);
    let writer = transaction.writer(to.topic())?;
    for record in plan.records() {
        writer.add(record).map_err(refused)?;
    }
    to.add_positions(&mut writer.stored);
    Ok(())
}

/// Sends the last records of a topic.
pub(super) fn flush(transaction: &mut Transaction, to: &mut Appended) -> Outcome {
    if !to.is_empty() {
        let writer = transaction.writer(to.topic())?;
        writer.flush().map_err(refused)?;
        to.add_positions(&mut writer.stored);
    }
    Ok(())
}

/// The last check before the commit.
pub(super) fn check(brokers: &mut dyn Brokers, appended: &mut Appended) -> Outcome {
    match appended.written_by_others(brokers)?.first() {
        Some(key) => {
            let key = quoted(key);
            Err(key_written(format!("another producer has written {key}")))
        }
        None => Ok(()),
    }
}
