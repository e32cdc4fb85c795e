//! A live undo with sums, in a cluster with ACLs. Some keys are written without a pause, others
//! have open transactions, the undo is interrupted, and leaders are killed.

mod ledger;
mod shop;

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use ottla_admin::corrections::undo::{
    Action, Choice, Line, Mode, Period, Report, Rules, Side as Winner, Undo,
};
use ottla_client::acls;
use ottla_client::cluster::Cluster;
use ottla_client::error::{Error, ErrorKind, Outcome};
use ottla_client::state::Remote;
use ottla_platform::sleep;
use ottla_protocol::batch::Compression;
use ottla_registry::codec::Decoder;
use ottla_security::acl::{Acl, Operation, PatternType, Permission, ResourceType};
use ottla_security::{Identity, Principal};
use ottla_state::At;

use super::model::{JOB, TOPIC};
use super::writers::retried;
use super::{LITTLE_MEMORY_BYTES, Script, connect, create_topic, options, time_between};
use crate::cluster::Failure;
use crate::cluster::copies::scenario::Scenario;
use crate::cluster::states::Counts;
use shop::{BUSY_KEYS, KEYS, SHOP, Shop};

/// The user of the undo. It may only read and write the topic.
const ON_CALL: &str = "on-call";

/// Runs the simulation for one seed to completion.
pub fn run(seed: u64) -> Result<Counts, Failure> {
    let scenario = Scenario {
        has_acls: has_acls(seed),
        ..Scenario::default()
    };
    super::run_script(seed, scenario, repair)
}

/// The other seeds have transactions. With ACLs, a broker would resolve those by a query to itself,
/// for which the simulator has no second thread.
fn has_acls(seed: u64) -> bool {
    seed % 8 < 5
}

/// The user's name is also the client id.
fn connect_as(user: &str) -> Outcome<Cluster> {
    let mut options = options(user);
    let identity = Identity::new(Principal::user(user), Ipv4Addr::LOCALHOST.into());
    options.access.speaks_for = Some(identity);
    Cluster::connect(options)
}

fn grant_rights() -> Outcome {
    let acl = |user: &str, operation| Acl {
        resource_type: ResourceType::Topic,
        pattern_type: PatternType::Literal,
        name: TOPIC.into(),
        principal: Principal::user(user),
        host: "*".into(),
        operation,
        permission: Permission::Allow,
    };
    let mut all = Vec::new();
    for user in [SHOP, JOB, ON_CALL] {
        let operations = [Operation::Read, Operation::Write];
        all.extend(operations.map(|it| acl(user, it)));
    }
    retried(|| acls::create(&mut connect()?, &all))?;
    // All brokers learn the ACLs in this time.
    sleep(Duration::from_secs(2));
    Ok(())
}

fn of_job(seed: u64, from: &At, to: &At) -> Outcome<Undo> {
    let mut choice = Choice::default();
    match seed % 2 {
        0 => choice.users.push(JOB.to_owned()),
        _ => choice.client_ids.push(JOB.to_owned()),
    }
    let resolve = || {
        let mut cluster = connect_as(ON_CALL)?;
        let brokers = &mut Remote::new(&mut cluster);
        Ok(Period::resolve(
            brokers,
            &[TOPIC.to_owned()],
            [from, to],
            &choice,
        )?)
    };
    Ok(Undo {
        periods: retried(resolve)?,
        choice,
        rules: Rules {
            sums: Vec::from_iter("balance".parse()),
            versions: Vec::from_iter("version".parse()),
            ignored: Vec::from_iter("updated".parse()),
        },
        side: Winner::Later,
        mode: Mode::Live,
        plan: None,
    })
}

fn repair(script: &Script) -> Outcome {
    let seed = script.seed;
    create_topic()?;
    if has_acls(seed) {
        grant_rights()?;
    }
    let mut calm = Shop::new(SHOP, seed, BUSY_KEYS..KEYS)?;
    calm.has_transactions = !has_acls(seed);
    let mut busy = Shop::new(SHOP, seed + 1_000, 0..BUSY_KEYS)?;
    let mut job = Shop::new(JOB, seed + 2_000, 0..KEYS)?;
    calm.write(KEYS)?;
    busy.write(KEYS)?;
    let from = time_between();
    for _ in 0..3 {
        job.write(KEYS / 2)?;
        calm.write(KEYS / 4)?;
        busy.write(1)?;
    }
    let mut undo = of_job(seed, &from, &time_between())?;
    // A killed broker forgets the writers of its last second.
    sleep(Duration::from_secs(2));
    undo.mode = Mode::Whole;
    let is_denied = |error: Error| error.kind == ErrorKind::AccessDenied;
    if has_acls(seed) && !apply(script, &undo, false, None).is_err_and(is_denied) {
        return Err(Error::invalid_input("a transaction has needed no right"));
    }
    undo.mode = Mode::Live;
    // A good write must not invalidate this plan.
    undo.plan = Some(retried(|| plan(&undo))?.plan);

    let is_over = AtomicBool::new(false);
    let sees_correction = &*script.is_appending;
    let caches = seed % 4 < 2;
    let left = ottla_platform::scope(|scope| {
        let calm = scope.spawn(|| calm.write_with_pauses(&is_over, sees_correction));
        let busy = scope.spawn(|| busy.write_without_pause(&is_over, caches));
        sees_correction.store(seed.is_multiple_of(5), Relaxed);
        if seed % 3 != 1 && apply(script, &undo, true, Some(1 + seed % 7)).is_err() {
            script.shared.count("interrupted undos", 1);
        }
        let left = retried(|| apply(script, &undo, true, None));
        is_over.store(true, Relaxed);
        let (calm, busy) = (calm.join(), busy.join());
        calm.and(busy).and(left)
    })?
    .1;
    script.is_appending.store(false, Relaxed);
    ledger::check(&left, &script.shared)?;
    let (_, left) = retried(|| apply(script, &undo, false, None))?;
    let (again, _) = retried(|| apply(script, &undo, false, None))?;
    if !left.is_empty() || again.keys > 0 {
        let what = format!("a quiet topic needs more runs: {left:?}, and then {again:?}");
        return Err(Error::invalid_input(what));
    }
    ledger::check(&left, &script.shared)
}

fn plan(undo: &Undo) -> Outcome<Report> {
    let [mut cluster, mut for_states] = [connect_as(ON_CALL)?, connect_as(ON_CALL)?];
    let brokers = &mut Remote::new(&mut for_states);
    let codec = &mut Decoder::default();
    let prepared = undo.prepare::<Error>(brokers, &mut cluster, codec, None, |_| Ok(()))?;
    Ok(prepared.report(&mut cluster, None))
}

/// Applies the undo, and returns the keys that it lists as not corrected. With `stops_after`, it is
/// interrupted this many steps after the topic's writers have seen a correction.
fn apply(
    script: &Script,
    undo: &Undo,
    is_busy: bool,
    mut stops_after: Option<u64>,
) -> Outcome<(Report, BTreeSet<Vec<u8>>)> {
    let [mut cluster, mut for_states] = [connect_as(ON_CALL)?, connect_as(ON_CALL)?];
    let memory_bytes = match script.seed % 4 {
        1 | 2 if is_busy => 4 * LITTLE_MEMORY_BYTES,
        _ => usize::MAX,
    };
    let goes_on = |_, _| {
        let steps = u64::from(script.is_appending.load(Relaxed));
        stops_after = stops_after.map(|left| left.saturating_sub(steps));
        stops_after != Some(0)
    };
    let brokers = Remote::new(&mut for_states).within(memory_bytes);
    let brokers = &mut brokers.watched_by(goes_on);
    let mut appender = undo.begin(connect_as(ON_CALL)?, Compression::None)?;
    let mut left = BTreeSet::new();
    let list = |line: Line<'_>| -> Outcome {
        let action = line.change.action;
        script.shared.count(action.name(), 1);
        if !matches!(action, Action::Undo | Action::Conflict) {
            left.insert(line.key.to_vec());
        }
        Ok(())
    };
    let codec = &mut Decoder::default();
    let prepared = undo.prepare(brokers, &mut cluster, codec, Some(&mut appender), list);
    let prepared = prepared.inspect_err(|error| script.shared.note(error.summary()))?;
    Ok((prepared.report(&mut cluster, None), left))
}
