//! Runs the check against prepared answers, and compares everything that it asks and does.

use ottla_protocol::append_times::{AppendTimeMetadata, WindowBound};
use ottla_protocol::batch::BatchBuilder;
use ottla_protocol::link::OWN_KEYS;
use ottla_protocol::types::{LeaderEpoch, Offset, TopicId};

use super::*;

const NOW_MS: i64 = 1_000_000;

/// A copy with the offsets 0 to 9, whose last check was in epoch 3. The source is in epoch 4, and
/// gives no evidence.
struct Case {
    link: Link,
    topic: LocalTopic,
    at: At,
    epoch: i32,
    is_checked: bool,
    own_start: i64,
    fetched: Option<BatchRange>,
    progress: Progress,
    answers: Evidence,
}

/// Returns a batch that spans `offsets`, and has a record at the first `count` of them.
fn range(offsets: Range<i64>, count: i32, epoch: i32) -> BatchRange {
    let mut batch = BatchBuilder::new()
        .base_offset(Offset(offsets.start))
        .leader_epoch(LeaderEpoch(epoch))
        .last_offset_delta((offsets.end - offsets.start - 1) as i32);
    for delta in 0..count {
        batch.append_at(delta, 7, None, Some(b"v"), &[]);
    }
    BatchRange {
        from: offsets.start,
        end: offsets.end,
        batches: batch.build().unwrap().bytes().to_vec().into(),
        high_watermark: offsets.end,
        ..BatchRange::default()
    }
}

fn end_of(epoch: i32, end: i64) -> Option<Epochs> {
    let (epoch, end) = (LeaderEpoch(epoch), Offset(end));
    Some(Epochs::EndOf { epoch, end })
}

impl Case {
    fn new() -> Case {
        let checked = Position {
            start: Offset(0),
            end: Offset(10),
            last_epoch: Some(LeaderEpoch(3)),
            checked_in: Some(LeaderEpoch(3)),
        };
        Case {
            link: Link::default(),
            topic: LocalTopic {
                name: "t".to_owned(),
                id: TopicId::ZERO,
                settings: [(OWN_KEYS.to_owned(), String::new())].into(),
                leaders: vec![1],
            },
            at: ("t".to_owned(), 0),
            epoch: 4,
            is_checked: false,
            own_start: 0,
            fetched: Some(range(10..12, 2, 4)),
            progress: Progress {
                checked: Some(checked),
                ..Progress::default()
            },
            answers: Evidence {
                last_batch: Some((Comparison::NotCompared, 0)),
                ..Evidence::default()
            },
        }
    }

    fn key(&self) -> String {
        saved::key_of(&self.at, &self.topic)
    }

    fn set(&mut self, key: &str, value: &str) {
        self.topic.settings.insert(key.to_owned(), value.to_owned());
    }

    /// The source has removed its records below `start`.
    fn starts_at(mut self, start: i64) -> Case {
        let range = match start {
            ..=10 => range(10..12, 2, 4),
            _ => BatchRange::lost(10, start),
        };
        self.fetched = Some(BatchRange {
            log_start_offset: start,
            high_watermark: range.end,
            ..range
        });
        self
    }

    /// The broker has restarted, and only the metadata has the last check.
    fn restarted(mut self) -> Case {
        self.progress = Progress::default();
        self.link.checked.insert(self.key(), "3,0,3".to_owned());
        self
    }

    /// The source has compacted one of the two fetched records, and the copy is otherwise sound.
    fn compacted(mut self) -> Case {
        self.set("cleanup.policy", "compact");
        self.set("delete.retention.ms", "60000");
        self.is_checked = true;
        self.fetched = Some(range(10..12, 1, 4));
        self
    }

    fn answer(&self, question: &Question, to: &mut Evidence) {
        let all = self.answers.clone();
        match question {
            Question::BrokerEpochs => to.broker_epochs = all.broker_epochs,
            Question::LastBatch => to.last_batch = all.last_batch,
            Question::NewestBatch(_) => to.newest_batch = or_default(all.newest_batch),
            Question::EndOfEpoch(_) => to.end_of_epoch = or_default(all.end_of_epoch),
            Question::Bounds => to.bounds = or_default(all.bounds),
            Question::EndOfStoredEpoch(_) => {
                to.end_of_stored_epoch = or_default(all.end_of_stored_epoch);
            }
            Question::SourceBatch => to.source_batch = or_default(all.source_batch),
            Question::FirstSince(_) => to.first_since = all.first_since,
            Question::FirstOpen => to.first_open = or_default(all.first_open),
            Question::ProcessedTo => to.processed_to = or_default(all.processed_to),
            Question::LastTimestamp => to.last_timestamp = or_default(all.last_timestamp),
        }
    }

    /// Returns the questions, and the actions with the verdict.
    fn run(&self) -> (String, String) {
        let mut check = Check::new(Facts {
            link: &self.link,
            topic: &self.topic,
            at: &self.at,
            leader: Leader {
                broker: 1,
                epoch: self.epoch,
            },
            is_checked: self.is_checked,
            offsets: self.own_start..10,
            fetched: self.fetched.as_ref(),
            progress: self.progress.clone(),
            now_ms: NOW_MS,
        });
        let (mut asked, mut done) = (Vec::new(), Vec::new());
        loop {
            let (actions, step) = check.step();
            done.extend(actions.iter().map(describe));
            match step {
                Step::Ask(question) => {
                    assert!(!asked.contains(&variant(&question)), "{question:?} again");
                    asked.push(variant(&question));
                    self.answer(&question, &mut check.evidence);
                }
                Step::End(verdict) => {
                    done.push(variant(&verdict));
                    return (asked.join(" "), done.join(", "));
                }
            }
        }
    }

    fn outcome(&self) -> String {
        self.run().1
    }
}

/// Returns the prepared answer, or else one that gives no evidence.
fn or_default<T: Default>(answer: Option<T>) -> Option<T> {
    Some(answer.unwrap_or_default())
}

fn variant(value: &impl std::fmt::Debug) -> String {
    let text = format!("{value:?}");
    text.chars().take_while(char::is_ascii_alphabetic).collect()
}

fn describe(action: &Action) -> String {
    let prefix = |key: &str| key.split('.').next().unwrap().to_owned();
    match action {
        Action::StoreLoss {
            cause,
            offsets,
            is_merged,
        } => format!(
            "{cause:?} {offsets:?}{}",
            if *is_merged { " merged" } else { "" }
        ),
        Action::StoreKey(key, Some(_)) => format!("set {}", prefix(key)),
        Action::StoreKey(key, None) => format!("remove {}", prefix(key)),
        Action::NoteTombstones(_) => "tombstones".to_owned(),
        Action::NoteChecked(_) => "checked".to_owned(),
        Action::NoteFresh { .. } => "fresh".to_owned(),
    }
}

const COPIES: &str = "checked, Copy";
const STOPS: &str = "set truncated, set stopped, Stop";

#[test]
fn a_checked_leader_costs_no_question_and_an_equal_last_batch_costs_one() {
    let mut case = Case::new();
    case.answers.last_batch = Some((Comparison::Same, 0));
    assert_eq!(case.run(), ("LastBatch".into(), COPIES.into()));
    case.is_checked = true;
    assert_eq!(case.run(), (String::new(), COPIES.into()));
}

#[test]
fn another_batch_stops_the_topic_and_an_equal_older_one_proves_nothing() {
    let mut case = Case::new();
    case.answers.newest_batch = Some(Comparison::Same);
    assert_eq!(case.outcome(), "Truncated 0..10, checked, Copy");
    case.answers.newest_batch = Some(Comparison::Different);
    assert_eq!(case.run(), ("LastBatch NewestBatch".into(), STOPS.into()));
    case.answers.last_batch = Some((Comparison::Different, 0));
    assert_eq!(case.run(), ("LastBatch".into(), STOPS.into()));
}

#[test]
fn the_epochs_decide_where_no_batch_does() {
    let mut case = Case::new();
    case.answers.end_of_epoch = end_of(3, 10);
    let asked = "LastBatch NewestBatch EndOfEpoch";
    assert_eq!(case.run(), (asked.into(), COPIES.into()));
    case.answers.end_of_epoch = end_of(3, 8);
    assert_eq!(case.outcome(), STOPS);
}

#[test]
fn a_saved_epoch_can_prove_continuity_but_never_stops_the_topic() {
    let mut case = Case::new().restarted();
    case.set("cleanup.policy", "compact");
    case.set("delete.retention.ms", "60000");
    case.answers.end_of_epoch = end_of(3, 10);
    assert_eq!(case.outcome(), COPIES);
    case.answers.end_of_epoch = end_of(3, 8);
    assert_eq!(case.outcome(), "Truncated 0..10, checked, Copy");
}

#[test]
fn only_a_batch_refutes_a_known_truncation() {
    let mut case = Case::new();
    case.link.truncated.insert(case.key(), "10".to_owned());
    case.answers.end_of_epoch = end_of(3, 10);
    assert_eq!(
        case.outcome(),
        "Truncated 0..10, remove truncated, checked, Copy"
    );
    case.answers.last_batch = Some((Comparison::Same, 0));
    assert_eq!(case.outcome(), "remove truncated, checked, Copy");
}

#[test]
fn a_leader_that_has_not_committed_the_copy_is_waited_for() {
    let mut case = Case::new();
    case.fetched.as_mut().unwrap().high_watermark = 9;
    assert_eq!(case.run(), (String::new(), "Wait".into()));
}

#[test]
fn a_short_log_is_no_truncation_while_its_leader_may_have_a_successor() {
    let outcome = |checked_in, other| {
        let mut case = Case::new();
        case.epoch = 3;
        case.fetched = None;
        case.progress.checked.as_mut().unwrap().checked_in = Some(LeaderEpoch(checked_in));
        case.answers.broker_epochs = Some(vec![Some(3), other]);
        case.outcome()
    };
    assert_eq!(outcome(3, Some(4)), "Wait");
    assert_eq!(outcome(4, None), "Wait");
    assert_eq!(outcome(3, None), STOPS);
    assert_eq!(outcome(3, Some(2)), STOPS);
    // The source was put back to a snapshot.
    assert_eq!(outcome(4, Some(3)), STOPS);
}

#[test]
fn ottla_remembers_the_epoch_of_a_removed_record() {
    let outcome = |epoch: Option<i32>| {
        let mut case = Case::new().starts_at(10);
        case.answers.bounds = Some(epoch.map(|epoch| Bounds {
            log_start: 10,
            high_watermark: 12,
            log_end: 12,
            epoch_before_start: Some(LeaderEpoch(epoch)),
            ..Bounds::default()
        }));
        case.outcome()
    };
    assert_eq!(outcome(Some(3)), "checked, fresh, Copy");
    assert_eq!(outcome(Some(4)), "Truncated 0..10, checked, fresh, Copy");
    assert_eq!(outcome(None), "Truncated 0..10, checked, fresh, Copy");
}

#[test]
fn a_doubt_leaves_out_expired_records_unless_the_last_one_has_another_epoch() {
    let mut case = Case::new();
    case.own_start = 6;
    case.answers.first_since = Some(-1);
    assert_eq!(case.outcome(), "Truncated 6..10, checked, Copy");
    case.answers.first_since = Some(4);
    assert_eq!(case.outcome(), "Truncated 4..10, checked, Copy");
    case.answers.source_batch = Some(range(8..10, 2, 4));
    assert_eq!(case.outcome(), "Truncated 0..10, checked, Copy");
    case.answers.source_batch = Some(BatchRange::lost(9, 10));
    assert_eq!(case.outcome(), "Repeat");
}

#[test]
fn removed_records_are_a_loss_that_includes_open_transactions() {
    let mut case = Case::new().starts_at(20);
    let in_doubt = "Truncated 0..10, checked, Removed 10..20, fresh, Copy";
    assert_eq!(case.outcome(), in_doubt);
    case.is_checked = true;
    assert_eq!(case.outcome(), "checked, Removed 10..20, fresh, Copy");
    case.answers.first_open = Some(Some(7));
    assert_eq!(case.outcome(), "checked, Removed 7..20 merged, fresh, Copy");
}

#[test]
fn purged_repartition_records_are_no_loss_if_their_application_has_processed_them() {
    let mut case = Case::new().starts_at(20);
    case.answers.processed_to = Some(Some(20));
    let both = "Truncated 0..10, checked, Removed 10..20, fresh, Copy";
    assert_eq!(case.outcome(), both);
    case.topic.name = "app-count-repartition".to_owned();
    assert_eq!(case.outcome(), "checked, fresh, Copy");
    case.answers.processed_to = Some(Some(19));
    assert_eq!(case.outcome(), "checked, Removed 10..20, fresh, Copy");
    case.answers.processed_to = Some(None);
    assert_eq!(case.outcome(), both);

    case.answers.processed_to = Some(Some(20));
    case.link.truncated.insert(case.key(), "10".to_owned());
    assert!(case.outcome().starts_with("Truncated 0..10"));
}

#[test]
fn kafka_may_have_removed_tombstones_only_while_the_link_was_behind_or_interrupted() {
    let mut case = Case::new().compacted();
    let sure = "checked, Compacted 10..12, tombstones, fresh, Copy";
    assert_eq!(case.outcome(), sure);
    case.answers.first_open = Some(Some(7));
    assert_eq!(case.outcome(), "checked, set stopped, Stop");
    case.answers.last_timestamp = Some(Some(NOW_MS - 60_000));
    assert_eq!(case.outcome(), "checked, tombstones, fresh, Copy");
    case.progress.is_watched = true;
    assert_eq!(case.outcome(), COPIES);
}

#[test]
fn ottla_says_which_tombstones_it_has_removed() {
    let mut case = Case::new().compacted();
    let metadata = AppendTimeMetadata {
        compaction: WindowBound {
            below: Offset(11),
            ..WindowBound::default()
        },
        ..AppendTimeMetadata::default()
    };
    case.fetched.as_mut().unwrap().append_metadata = Some(metadata.encode());
    let sure = "checked, Compacted 10..11, tombstones, fresh, Copy";
    assert_eq!(case.outcome(), sure);
    case.link.state = State::Paused;
    assert_eq!(case.outcome(), COPIES);
    // They were gone before the copy got its first record.
    case.link.state = State::Following;
    case.link
        .first_fetches
        .insert(case.key(), "11,5".to_owned());
    assert_eq!(case.outcome(), COPIES);
}

#[test]
fn a_log_start_offset_is_stored_once_when_only_the_copy_has_records_left() {
    let is_stored = |saved: i64, start, own_keys| {
        let mut case = Case::new();
        case.set(OWN_KEYS, own_keys);
        case.link.checked.insert(case.key(), format!("3,{saved},3"));
        let checked = Position {
            start: Offset(start),
            ..case.progress.checked.unwrap()
        };
        saved::change(&case.link, &case.at, &case.topic, &checked).is_some()
    };
    assert!(is_stored(0, 10, "retention.ms"));
    assert!(!is_stored(10, 10, "retention.ms"));
    assert!(!is_stored(0, 9, "retention.ms"));
    assert!(!is_stored(0, 10, ""));
}
