//! Benchmarks large groups and many groups: the time until a thousand members are stable, the time
//! to rebalance after a tenth have left, and the cost of a hundred thousand groups.

use anyhow::{Context as _, Result, ensure};
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::member::{self, Connection, MemberState, Membership, Wish};
use crate::peer::Peer;
use crate::runner::Run;
use crate::target::Target;
use crate::{commits, process};

/// The number of concurrent connection attempts. Kafka's listen backlog is 50.
const CONNECTING: usize = 32;
/// A rebalance that takes longer than this is considered stuck.
const LIMIT: Duration = Duration::from_secs(180);

/// The members of one group, oldest first.
pub(crate) struct Crowd {
    /// The settings for the members that join next.
    pub membership: Membership,
    connections: Vec<Connection>,
    members: Vec<(watch::Receiver<MemberState>, watch::Sender<Wish>)>,
    generation: i32,
    /// The time of the first join or leave since the group was last stable.
    changed: Option<Instant>,
    tasks: JoinSet<Result<()>>,
    runtime: Runtime,
}

#[derive(Default)]
pub(crate) struct Rebalance {
    pub seconds: f64,
    /// How long a partition had no owner, on average.
    pub paused_seconds: f64,
}

impl Crowd {
    /// Opens the connections for all future members, a few at a time. Opening all at once would
    /// overflow the listen backlog, and the kernel's retries would look like a slow coordinator.
    pub(crate) fn connect(
        target: &Target,
        topic: &str,
        partitions: i32,
        members: usize,
    ) -> Result<Crowd> {
        let (runtime, group) = (Runtime::new()?, target.group());
        target.client()?.find_coordinator(&group)?;
        let mut connections = Vec::new();
        while connections.len() < members {
            let mut opening = JoinSet::new();
            for _ in 0..CONNECTING.min(members - connections.len()) {
                let address = target.bootstrap.clone();
                let open = async move { timeout(LIMIT, Connection::open(&address)).await? };
                opening.spawn_on(open, runtime.handle());
            }
            for opened in runtime.block_on(opening.join_all()) {
                connections.push(opened?);
            }
        }
        Ok(Crowd {
            membership: Membership {
                group,
                topic: topic.to_owned(),
                partitions,
                classic: true,
                heartbeat_every: Duration::from_millis(500),
                session_timeout_ms: 45_000,
            },
            connections,
            members: Vec::new(),
            generation: 0,
            changed: None,
            tasks: JoinSet::new(),
            runtime,
        })
    }

    pub(crate) fn join(&mut self, members: usize) -> &mut Crowd {
        self.changed.get_or_insert_with(Instant::now);
        for connection in self.connections.drain(..members) {
            let (state, told) = watch::channel(MemberState::Joining);
            let (wish, wished) = watch::channel(Wish::Stay);
            self.members.push((told, wish));
            let life = member::run(connection, self.membership.clone(), state, wished);
            self.tasks.spawn_on(life, self.runtime.handle());
        }
        self
    }

    /// Ends the oldest `members` members.
    pub(crate) fn end(&mut self, members: usize, how: Wish) -> &mut Crowd {
        self.changed.get_or_insert_with(Instant::now);
        for (_, wish) in self.members.drain(..members) {
            wish.send_replace(how);
        }
        self
    }

    /// Waits until all members are in the same new generation and share the partitions evenly.
    pub(crate) fn stable(&mut self) -> Result<Rebalance> {
        let began = self
            .changed
            .take()
            .context("no member has joined or left the group")?;
        let (all, mut rebalance) = (self.membership.partitions as usize, Rebalance::default());
        loop {
            std::thread::sleep(Duration::from_millis(5));
            let assigned = self.members.iter().filter_map(|one| match *one.0.borrow() {
                MemberState::Assigned {
                    generation,
                    partitions,
                } => Some((generation, partitions)),
                MemberState::Joining => None,
            });
            let assigned: Vec<_> = assigned.collect();
            let owned: usize = assigned.iter().map(|(_, partitions)| partitions).sum();
            let step = began.elapsed().as_secs_f64() - rebalance.seconds;
            rebalance.seconds += step;
            rebalance.paused_seconds += step * all.saturating_sub(owned) as f64 / all as f64;
            if let (Some(least), Some(most)) = (assigned.iter().min(), assigned.iter().max())
                && (assigned.len(), owned) == (self.members.len(), all)
                && least.0 == most.0
                && least.0 > self.generation
                && most.1 <= least.1 + 1
            {
                self.generation = least.0;
                return Ok(rebalance);
            }
            while let Some(ended) = self.tasks.try_join_next() {
                ended?.context("a member")?;
            }
            ensure!(
                began.elapsed() < LIMIT,
                "the group is not stable after {LIMIT:?}"
            );
        }
    }

    /// Makes all members leave, so that the group can be deleted.
    pub(crate) fn disperse(mut self) -> Result<()> {
        self.end(self.members.len(), Wish::Leave);
        let all = async { timeout(LIMIT, self.tasks.join_all()).await };
        self.runtime
            .block_on(all)
            .context("members cannot leave")?
            .into_iter()
            .collect()
    }
}

/// Commits one offset for each of many groups, and then lists all groups.
pub(crate) fn many_groups(run: &mut Run<'_>) -> Result<()> {
    let (peer, groups) = (Peer::start(run.kind, run.places)?, run.count(100_000));
    let target = &Target::of(&peer, run.durability);
    let before = process::resident_bytes(target.pids[0])?;
    commits::one_each(target, groups)?;
    let after = process::resident_bytes(target.pids[0])?;
    let mut client = target.client()?;
    // The first call warms up the JVM; the second is measured.
    client.list_groups()?;
    let started = Instant::now();
    let listed = client.list_groups()?;
    let took = started.elapsed();
    ensure!(listed >= groups, "{listed} of {groups} groups are listed");
    let mut row = |name: &str, value: f64| run.add(name, value);
    row(
        &format!("{groups} groups: listed in, ms"),
        took.as_secs_f64() * 1000.0,
    );
    row(
        &format!("{groups} groups: memory they added, MB"),
        (after as f64 - before as f64) / 1e6,
    );
    Ok(())
}
