//! A bystander group of two ordinary members, which consumes continuously and must be unaffected by
//! other clients.

use super::clients::GROUP_CLIENTS;
use super::log::{Kind, at_least_once, of, owned, records};
use super::{Load, Stage};
use anyhow::{Result, ensure};
use ottla_testkit::broker::Broker;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Runs `attack` alongside a bystander group. The broker must survive, and the group must neither
/// rebalance nor miss a record.
pub fn undisturbed(broker: &mut Broker, attack: impl FnOnce(&str) -> Result<()>) -> Result<()> {
    let bootstrap = broker.bootstrap().to_owned();
    let mut clients = GROUP_CLIENTS.iter();
    let client = clients.find(|client| client.name == "rdkafka");
    let client = client.expect("the Rust client is always there");
    // Each test that shares a broker gets its own bystander group.
    static NEIGHBOURS: AtomicUsize = AtomicUsize::new(0);
    let name = format!("neighbour-{}", NEIGHBOURS.fetch_add(1, Ordering::Relaxed));
    let mut stage = Stage::new(client, &bootstrap, &name, 2)?;
    let load = Load::start(&bootstrap, &stage.topic, 2);
    let members = [
        stage.start(&[("commit", "batch")])?,
        stage.start(&[("commit", "batch")])?,
    ];
    let settled = |stage: &Stage<'_>, from: usize| {
        stage.wait("both neighbours are given records", |entries| {
            let busy = |member: &usize| !records(&entries[from..], *member).is_empty();
            members.iter().all(busy).then_some(())
        })
    };
    stage.wait("each neighbour has one partition", |entries| {
        let [a, b] = members.map(|member| owned(entries, member));
        (a.len() == 1 && b.len() == 1 && a != b).then_some(())
    })?;
    settled(&stage, stage.now())?;
    let from = stage.now();
    attack(&bootstrap)?;
    settled(&stage, stage.now())?;
    let ends = load.stop()?;
    let noticed = stage.log.read(|entries| {
        let since = &entries[from..];
        let changes = members.iter().flat_map(|member| of(since, *member));
        let changes = changes.filter(|event| !matches!(event.kind, Kind::Record | Kind::Commit));
        changes
            .map(|event| format!("{event:?}"))
            .collect::<Vec<_>>()
    });
    ensure!(noticed.is_empty(), "the neighbours noticed: {noticed:?}");
    let total: i64 = ends.iter().sum();
    stage.wait("the neighbours have everything", |entries| {
        let count: usize = members
            .map(|member| records(entries, member).len())
            .iter()
            .sum();
        (count as i64 >= total).then_some(())
    })?;
    stage.log.read(at_least_once)?;
    // Dropping the stage kills the bystanders. The group tests cover how members leave.
    broker.assert_alive()
}
