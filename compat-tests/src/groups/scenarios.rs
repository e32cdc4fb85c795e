//! The group scenarios, which are the columns of the second matrix.
//!
//! The scenarios are the same for all clients. Each waits for the expected events, and then
//! searches the event log for forbidden ones.

use super::log::{Entry, Kind, at_least_once, first, of, owned, records};
use super::{Load, Stage};
use crate::group_wire;
use crate::rust_client as client;
use crate::wire::Raw;
use anyhow::{Context as _, Result, ensure};
use ottla_testkit::wait::until_true;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// One scenario.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum GroupScenario {
    Start,
    Resume,
    Metadata,
    SeekTime,
    Rebalance,
    Static,
    Cooperative,
    Killed,
    Deleted,
    View,
}

impl GroupScenario {
    pub const ALL: [GroupScenario; 10] = [
        GroupScenario::Start,
        GroupScenario::Resume,
        GroupScenario::Metadata,
        GroupScenario::SeekTime,
        GroupScenario::Rebalance,
        GroupScenario::Static,
        GroupScenario::Cooperative,
        GroupScenario::Killed,
        GroupScenario::Deleted,
        GroupScenario::View,
    ];

    /// Returns the name used in test names and on the generated page.
    pub fn name(self) -> &'static str {
        match self {
            GroupScenario::Start => "start",
            GroupScenario::Resume => "resume",
            GroupScenario::Metadata => "note",
            GroupScenario::SeekTime => "seek_time",
            GroupScenario::Rebalance => "rebalance",
            GroupScenario::Static => "static",
            GroupScenario::Cooperative => "cooperative",
            GroupScenario::Killed => "killed",
            GroupScenario::Deleted => "deleted",
            GroupScenario::View => "view",
        }
    }

    /// Describes the scenario's steps and checks, for the generated page.
    pub fn description(self) -> &'static str {
        match self {
            GroupScenario::Start => {
                "Without committed offsets, the consumer follows its reset policy: earliest, \
                 latest or, if the client supports it, none (an error)."
            }
            GroupScenario::Resume => {
                "After a restart, the consumer reads again only the records whose offsets it had \
                 not committed."
            }
            GroupScenario::Metadata => {
                "Metadata that is committed with an offset is returned to this client and to \
                 another client."
            }
            GroupScenario::SeekTime => {
                "A consumer that seeks to a time starts with the first \
                                        record at or after that time."
            }
            GroupScenario::Rebalance => {
                "Members join and leave while a producer writes. No record is lost, and no \
                 record is delivered again after its commit was acknowledged."
            }
            GroupScenario::Static => {
                "A static member is killed and returns within its session timeout, first a \
                 follower and then the group leader. It gets the same partitions, and the other \
                 member sees no rebalance."
            }
            GroupScenario::Cooperative => {
                "A second member joins and leaves. Only the partitions that move are revoked."
            }
            GroupScenario::Killed => {
                "A member is killed with `kill -9`. The other member takes over all partitions \
                 after the session timeout and not earlier. No record is lost."
            }
            GroupScenario::Deleted => {
                "Deleting a group fails while it has members (NON_EMPTY_GROUP), succeeds when it \
                 is empty, and fails the second time (GROUP_ID_NOT_FOUND). The group then starts \
                 without offsets."
            }
            GroupScenario::View => {
                "The client reads a state as `TOPIC@2026-12-18T03:00:00Z`. It gets exactly the \
                 last record of each key at that time, with the original offset, and can commit \
                 its position."
            }
        }
    }

    pub fn run(self, stage: &mut Stage<'_>) -> Result<()> {
        match self {
            GroupScenario::Start => start(stage),
            GroupScenario::Resume => resume(stage),
            GroupScenario::Metadata => metadata(stage),
            GroupScenario::SeekTime => seek_time(stage),
            GroupScenario::Rebalance => rebalance(stage),
            GroupScenario::Static => static_members(stage),
            GroupScenario::Cooperative => cooperative(stage),
            GroupScenario::Killed => killed(stage),
            GroupScenario::Deleted => deleted(stage),
            GroupScenario::View => view(stage),
        }
    }

    /// How many partitions the topic of the scenario has.
    pub fn partitions(self) -> i32 {
        match self {
            GroupScenario::Rebalance
            | GroupScenario::Static
            | GroupScenario::Cooperative
            | GroupScenario::Killed => 4,
            _ => 1,
        }
    }
}

const NON_EMPTY_GROUP: i32 = 68;
const GROUP_ID_NOT_FOUND: i32 = 69;

/// Waits until a member has received `count` records, and returns their offsets in partition 0.
fn offsets(stage: &Stage<'_>, member: usize, count: usize) -> Result<Vec<i64>> {
    stage.wait(&format!("member {member} has {count} records"), |entries| {
        let records = records(entries, member);
        (records.len() >= count).then(|| records.iter().map(|(_, offset)| *offset).collect())
    })
}

fn start(stage: &mut Stage<'_>) -> Result<()> {
    stage.produce(10)?;
    let group = stage.group.clone();
    let earliest = stage.start(&[("reset", "earliest")])?;
    let latest = stage.start(&[("reset", "latest"), ("group", &format!("{group}-latest"))])?;
    if stage.client.has_none {
        let none = stage.start(&[("reset", "none"), ("group", &format!("{group}-none"))])?;
        stage.wait("reset=none is an error", |entries| {
            first(entries, none, Kind::Error)
        })?;
        let given = stage.log.read(|entries| records(entries, none));
        ensure!(given.is_empty(), "reset=none was given {given:?}");
    }
    ensure!(offsets(stage, earliest, 10)?.into_iter().eq(0..10));
    // No event shows when the new member has resolved the end offset, so produce until it receives
    // a record.
    let has_a_record = || {
        stage.produce(1)?;
        Ok(stage
            .log
            .read(|entries| !records(entries, latest).is_empty()))
    };
    until_true("reset=latest gets a record", has_a_record).with_context(|| stage.log.tail())?;
    let found = offsets(stage, latest, 1)?;
    ensure!(found[0] >= 10, "reset=latest began at {}", found[0]);
    ensure!(found.windows(2).all(|pair| pair[1] == pair[0] + 1));
    stage.close(earliest)?;
    stage.close(latest)
}

fn resume(stage: &mut Stage<'_>) -> Result<()> {
    stage.produce(10)?;
    let member = stage.start(&[])?;
    ensure!(offsets(stage, member, 10)?.into_iter().eq(0..10));
    let expected = if stage.client.commits_when_told {
        stage.tell(member, "commit")?;
        stage.wait_committed(10)?;
        stage.produce(5)?;
        offsets(stage, member, 15)?;
        10
    } else {
        stage.wait_committed(10)?;
        stage.produce(5)?;
        offsets(stage, member, 15)?;
        15
    };
    stage.close(member)?;
    stage.produce(1)?;
    let next = stage.start(&[])?;
    let found = offsets(stage, next, usize::try_from(16 - expected)?)?;
    ensure!(
        found.iter().copied().eq(expected..16),
        "resumed with {found:?}"
    );
    stage.close(next)
}

fn view(stage: &mut Stage<'_>) -> Result<()> {
    client::change(stage.bootstrap, &stage.topic, 0, "a=1 b=1 c=1 a=2 d=1 c d")?;
    let time = client::time_between();
    client::change(stage.bootstrap, &stage.topic, 0, "a=3 b")?;
    stage.topic = format!("{}@{time}", stage.topic);
    let member = stage.start(&[])?;
    offsets(stage, member, 2)?;
    if stage.client.commits_when_told {
        stage.tell(member, "commit")?;
    }
    // The offset follows the last record, or is the view's end if the client commits its position.
    stage.wait_committed_in(4..=7)?;
    stage.close(member)?;
    let found = offsets(stage, member, 2)?;
    ensure!(found == [1, 3], "it read {found:?}");
    let error = stage
        .log
        .read(|entries| first(entries, member, Kind::Error));
    ensure!(error.is_none(), "{}", stage.log.tail());
    Ok(())
}

fn metadata(stage: &mut Stage<'_>) -> Result<()> {
    let note = "line 7, ключ ✓";
    stage.produce(10)?;
    let member = stage.start(&[])?;
    offsets(stage, member, 10)?;
    stage.tell(member, &format!("commit {note}"))?;
    // confluent-kafka includes the C string's terminating NUL.
    let found = stage.wait_committed(10)?;
    let found = found.trim_end_matches('\0');
    ensure!(found == note, "another client sees {found:?}");
    if stage.client.reads_notes {
        stage.tell(member, "committed")?;
        let there = stage.wait("what is committed", |entries| {
            first(entries, member, Kind::Committed)
        })?;
        ensure!(there.offsets.get(&0) == Some(&10), "{there:?}");
        ensure!(
            there.metadata.get(&0) == Some(&Some(note.to_owned())),
            "{there:?}"
        );
    }
    stage.close(member)
}

fn seek_time(stage: &mut Stage<'_>) -> Result<()> {
    let base_ms = client::an_hour_ago_ms();
    for index in 0..10 {
        let mut record = client::value_record(b"x");
        record.timestamp_ms = Some(base_ms + index * 1000);
        client::produce(stage.bootstrap, &stage.topic, 0, &[record], &[])?;
    }
    let member = stage.start(&[("seek_ms", &(base_ms + 4500).to_string())])?;
    // Some clients can seek only after they have started at their default position.
    let found = stage.wait("the end", |entries| {
        let found = records(entries, member);
        let after = found.iter().rposition(|(_, offset)| *offset == 5)?;
        (found.len() - after == 5).then(|| found[after..].to_vec())
    })?;
    ensure!(
        found.iter().map(|(_, offset)| *offset).eq(5..10),
        "{found:?}"
    );
    let all = stage.log.read(|entries| records(entries, member));
    ensure!(all.len() < 10, "it read from the start: {all:?}");
    stage.close(member)
}

/// Waits until a member reports a record after event position `from`.
fn wait_busy(stage: &Stage<'_>, member: usize, from: usize) -> Result<()> {
    stage.wait(&format!("member {member} is given records"), |entries| {
        (!records(&entries[from..], member).is_empty()).then_some(())
    })
}

/// Waits until every record up to `ends` was delivered to some member.
fn wait_complete(stage: &Stage<'_>, ends: &[i64]) -> Result<()> {
    let total = usize::try_from(ends.iter().sum::<i64>())?;
    let all = |entries: &[Entry]| -> BTreeSet<(i32, i64)> {
        let events = entries
            .iter()
            .filter(|(_, event)| event.kind == Kind::Record);
        events
            .map(|(_, event)| (event.partition, event.offset))
            .collect()
    };
    stage.wait(&format!("all of {ends:?}"), |entries| {
        (all(entries).len() == total).then_some(())
    })
}

/// Checks that no committed record was redelivered, if the client guarantees that.
fn nothing_committed_again(stage: &Stage<'_>) -> Result<()> {
    let checked = stage.log.read(at_least_once);
    if stage.client.strict {
        checked?;
    }
    Ok(())
}

/// Closes a member under load. For a client that drops its buffered records on close, pauses the
/// load and lets the group catch up first.
fn leave(stage: &mut Stage<'_>, load: &Load, member: usize) -> Result<()> {
    if stage.client.closes_by_signal {
        wait_complete(stage, &load.pause()?)?;
    }
    stage.close(member)?;
    load.go_on();
    Ok(())
}

fn rebalance(stage: &mut Stage<'_>) -> Result<()> {
    let load = Load::start(stage.bootstrap, &stage.topic, 4);
    let batch = [("commit", "batch")];
    let a = stage.start(&batch)?;
    wait_busy(stage, a, 0)?;
    let b = stage.start(&batch)?;
    wait_busy(stage, b, 0)?;
    wait_busy(stage, a, stage.now())?;
    let c = stage.start(&batch)?;
    wait_busy(stage, c, 0)?;
    leave(stage, &load, b)?;
    // The first member leaves too, so the last member gets all partitions.
    wait_busy(stage, a, stage.now())?;
    leave(stage, &load, a)?;
    let from = stage.now();
    stage.wait("the last member has all partitions", |entries| {
        let partitions = records(&entries[from..], c).into_iter().map(|(p, _)| p);
        (partitions.collect::<BTreeSet<_>>().len() == 4).then_some(())
    })?;
    wait_complete(stage, &load.stop()?)?;
    stage.close(c)?;
    nothing_committed_again(stage)
}

/// Waits until both members report two partitions each.
fn wait_shared(stage: &Stage<'_>, a: usize, b: usize) -> Result<[BTreeSet<i32>; 2]> {
    stage.wait(&format!("members {a} and {b} share"), |entries| {
        let both = [owned(entries, a), owned(entries, b)];
        let shared = both.iter().all(|own| own.len() == 2) && both[0].is_disjoint(&both[1]);
        shared.then_some(both)
    })
}

/// Returns a member's assignment changes since event position `from`.
fn changes(stage: &Stage<'_>, member: usize, from: usize) -> Vec<(Kind, Vec<i32>)> {
    let is_change = |kind: Kind| {
        matches!(
            kind,
            Kind::Assigned | Kind::Revoked | Kind::Lost | Kind::Assignment
        )
    };
    stage.log.read(|entries| {
        let events = of(&entries[from..], member).filter(|event| is_change(event.kind));
        events
            .map(|event| (event.kind, event.partitions.clone()))
            .collect()
    })
}

/// Waits until the group is stable, and its members have reported a new record of each partition.
/// They have then also reported every earlier change of their assignments.
fn wait_settled(stage: &Stage<'_>) -> Result<()> {
    let (mut raw, from) = (Raw::connect(stage.bootstrap)?, stage.now());
    // DescribeGroups does not know the groups of the new protocol.
    if !stage.client.has_new_protocol() {
        until_true("the group is stable", || {
            Ok(group_wire::describe(&mut raw, &stage.group)?.1 == "Stable")
        })?;
    }
    let producer = client::Producer::new(stage.bootstrap, &[])?;
    (0..4).try_for_each(|partition| producer.send_value(&stage.topic, partition, b"value"))?;
    producer.flush(client::TIMEOUT)?;
    let sent = producer.deliveries.all();
    stage.wait("a new record of each partition", |entries| {
        let is_reported = |sent: &client::Delivery| {
            entries[from..].iter().any(|(_, event)| {
                let place = (event.partition, Ok(event.offset));
                event.kind == Kind::Record && place == (sent.partition, sent.offset)
            })
        };
        sent.iter().all(is_reported).then_some(())
    })
}

fn static_members(stage: &mut Stage<'_>) -> Result<()> {
    let names = [[("instance", "first")], [("instance", "second")]];
    let mut leader = stage.start(&names[0])?;
    stage.wait("the first member has all", |entries| {
        (owned(entries, leader).len() == 4).then_some(())
    })?;
    let mut follower = stage.start(&names[1])?;
    let [first, second] = wait_shared(stage, leader, follower)?;
    wait_settled(stage)?;
    for (name, before) in [(&names[1], second), (&names[0], first)] {
        let (gone, stays) = if name == &names[1] {
            (follower, leader)
        } else {
            (leader, follower)
        };
        let from = stage.now();
        if stage.client.has_new_protocol() {
            // Close gracefully, which announces a temporary leave. An instance ID that was not
            // released would be rejected.
            stage.close(gone)?;
        } else {
            stage.kill(gone)?;
        }
        let back = stage.start(name)?;
        stage.wait("the static member has its partitions again", |entries| {
            (owned(entries, back) == before).then_some(())
        })?;
        wait_settled(stage)?;
        let noticed = changes(stage, stays, from);
        let joins_twice = gone == leader && !stage.client.quiet_leader;
        ensure!(
            joins_twice || noticed.is_empty(),
            "the other member noticed {noticed:?}:\n{}",
            stage.log.tail()
        );
        if gone == follower {
            follower = back;
        } else {
            leader = back;
        }
    }
    stage.close(follower)?;
    stage.close(leader)
}

fn cooperative(stage: &mut Stage<'_>) -> Result<()> {
    let options = [("assignor", "cooperative"), ("commit", "batch")];
    let load = Load::start(stage.bootstrap, &stage.topic, 4);
    let a = stage.start(&options)?;
    stage.wait("the first member has all", |entries| {
        (owned(entries, a).len() == 4).then_some(())
    })?;
    wait_busy(stage, a, 0)?;
    let from = stage.now();
    let b = stage.start(&options)?;
    let [kept, moved] = wait_shared(stage, a, b)?;
    let touched = changes(stage, a, from);
    let touched = touched.into_iter().flat_map(|(_, partitions)| partitions);
    ensure!(
        touched.collect::<BTreeSet<i32>>() == moved,
        "{kept:?} stayed, and yet:\n{}",
        stage.log.tail()
    );
    wait_busy(stage, a, stage.now())?;
    wait_busy(stage, b, stage.now())?;
    let from = stage.now();
    leave(stage, &load, b)?;
    stage.wait("the first member has all again", |entries| {
        (owned(entries, a).len() == 4).then_some(())
    })?;
    let changed = changes(stage, a, from);
    ensure!(
        !changed
            .iter()
            .any(|(kind, partitions)| *kind == Kind::Revoked && !partitions.is_empty()),
        "something was revoked when the other left: {changed:?}"
    );
    wait_complete(stage, &load.stop()?)?;
    stage.close(a)?;
    nothing_committed_again(stage)
}

/// The shortest session timeout that Kafka allows by default.
const SHORT_SESSION: Duration = Duration::from_secs(6);
/// The session timeout where the broker sets it (KIP-848). A JVM must be able to restart within it.
pub const BROKERS_SESSION: Duration = Duration::from_secs(20);

fn killed(stage: &mut Stage<'_>) -> Result<()> {
    let load = Load::start(stage.bootstrap, &stage.topic, 4);
    let session = if stage.client.has_new_protocol() {
        BROKERS_SESSION
    } else {
        SHORT_SESSION
    };
    let session_ms = session.as_millis().to_string();
    let options = [("session_ms", session_ms.as_str()), ("commit", "batch")];
    let a = stage.start(&options)?;
    wait_busy(stage, a, 0)?;
    let b = stage.start(&options)?;
    wait_busy(stage, b, 0)?;
    wait_busy(stage, a, stage.now())?;
    let killed_at = Instant::now();
    stage.kill(a)?;
    let from = stage.now();
    stage.wait("the other member has all partitions", |entries| {
        let partitions = records(&entries[from..], b).into_iter().map(|(p, _)| p);
        (partitions.collect::<BTreeSet<_>>().len() == 4).then_some(())
    })?;
    let after = killed_at.elapsed();
    // The last heartbeat was up to one interval before the kill, or earlier on a busy machine.
    ensure!(
        after > session / 2 || !stage.client.strict,
        "partitions moved {after:?} after the kill, before the session had ended"
    );
    wait_complete(stage, &load.stop()?)?;
    stage.close(b)?;
    nothing_committed_again(stage)
}

/// Deletes the stage's group with the client's own admin call, or else with the Rust client.
fn delete(stage: &mut Stage<'_>, member: usize) -> Result<i32> {
    if !stage.client.deletes_groups {
        return client::delete_group(stage.bootstrap, &stage.group);
    }
    let from = stage.now();
    let command = format!("delete {}", stage.group);
    stage.tell(member, &command)?;
    let answer = stage.wait("an answer to the deletion", |entries| {
        first(&entries[from..], member, Kind::Deleted)
    })?;
    Ok(answer.code)
}

fn deleted(stage: &mut Stage<'_>) -> Result<()> {
    stage.produce(10)?;
    let member = stage.start(&[])?;
    offsets(stage, member, 10)?;
    if stage.client.commits_when_told {
        stage.tell(member, "commit")?;
    }
    stage.wait_committed(10)?;
    let other_group = format!("{}-other", stage.group);
    let other = stage.start(&[("group", &other_group)])?;
    offsets(stage, other, 10)?;
    let code = delete(stage, other)?;
    ensure!(code == NON_EMPTY_GROUP, "deleted with a member: {code}");
    stage.close(member)?;
    let code = delete(stage, other)?;
    ensure!(code == 0, "not deleted: {code}");
    let code = delete(stage, other)?;
    ensure!(code == GROUP_ID_NOT_FOUND, "deleted twice: {code}");
    ensure!(stage.committed()?.is_empty(), "its offsets are still there");
    let again = stage.start(&[])?;
    ensure!(offsets(stage, again, 10)?.into_iter().eq(0..10));
    stage.close(other)?;
    stage.close(again)
}
