//! The tellers' shared state: the balances as a `read_committed` consumer sees them, and which
//! accounts are locked by a transfer.

use std::collections::BTreeMap;

use ottla_protocol::batch::RecordBatchView;
use ottla_protocol::record::{Record, RecordLimits, Records};
use ottla_protocol::types::Offset;
use ottla_replica::clock::Clock as _;
use ottla_replica::partition::Partition;
use ottla_storage::log::ended_transaction;
use rand::RngExt;
use rand::rngs::StdRng;

use super::{PARTITIONS_MAX, THINK_MS, World};
use crate::cluster::requests::batch_at;
use crate::model::Violation;

const ACCOUNTS: usize = 24;

#[derive(Clone, Copy, Default)]
struct Account {
    balance: i64,
    /// The attempt that has locked this account. Its commit releases the lock.
    held_by: Option<i64>,
    free_from_ms: i64,
}

#[derive(Default)]
struct Reader {
    next: Offset,
    /// The records of open transactions, by producer ID.
    uncommitted: BTreeMap<i64, Vec<Record>>,
}

pub(super) struct Books {
    pub(super) topics: &'static [&'static str],
    accounts: [Account; ACCOUNTS],
    readers: BTreeMap<(&'static str, i32), Reader>,
    attempts: i64,
    pub(super) committed: u64,
}

/// Two accounts with their new balances.
#[derive(Clone, Copy)]
pub(super) struct Transfer {
    pub(super) balances: [(u8, i64); 2],
    pub(super) attempt: i64,
}

/// Decodes a record value as a number. A tombstone is zero.
pub(super) fn number(bytes: Option<&[u8]>) -> i64 {
    let bytes = bytes.and_then(|bytes| bytes.try_into().ok());
    bytes.map_or(0, i64::from_be_bytes)
}

impl Books {
    pub(super) fn new(topics: &'static [&'static str]) -> Books {
        Books {
            topics,
            accounts: [Account::default(); ACCOUNTS],
            readers: BTreeMap::new(),
            attempts: 0,
            committed: 0,
        }
    }

    /// Starts a transfer, often of an account's whole balance, which closes the account. Some
    /// accounts are rarely used, so that their records survive compactions.
    pub(super) fn begin(&mut self, rng: &mut StdRng, now_ms: i64) -> Option<Transfer> {
        let mut any = || {
            (0..3)
                .map(|_| rng.random_range(0..ACCOUNTS))
                .min()
                .unwrap_or(0)
        };
        let from = any();
        let to = any();
        let is_free = |at: usize| {
            self.accounts[at].held_by.is_none() && self.accounts[at].free_from_ms <= now_ms
        };
        if from == to || !is_free(from) || !is_free(to) {
            return None;
        }
        let amount = match self.accounts[from].balance {
            0 => rng.random_range(1..1_000_000),
            all => all,
        };
        let balances = [(from, -amount), (to, amount)]
            .map(|(at, change)| (at as u8, self.accounts[at].balance + change));
        Some(self.attempt(balances))
    }

    /// Retries a failed transfer with the same balances, unless its commit was seen in the log.
    pub(super) fn again(&mut self, transfer: Transfer) -> Option<Transfer> {
        let is_held =
            |(at, _): &(u8, i64)| self.accounts[usize::from(*at)].held_by == Some(transfer.attempt);
        transfer
            .balances
            .iter()
            .all(is_held)
            .then(|| self.attempt(transfer.balances))
    }

    fn attempt(&mut self, balances: [(u8, i64); 2]) -> Transfer {
        self.attempts += 1;
        for (at, _) in balances {
            self.accounts[usize::from(at)].held_by = Some(self.attempts);
        }
        Transfer {
            balances,
            attempt: self.attempts,
        }
    }

    /// Reads newly committed records. Call it after every step, before compaction can remove any.
    pub(super) fn read(&mut self, world: &World) -> Result<(), Violation> {
        for broker in world.machines.iter().filter_map(|machine| machine.broker()) {
            for (topic, index) in self
                .topics
                .iter()
                .flat_map(|topic| (0..PARTITIONS_MAX as i32).map(move |index| (*topic, index)))
            {
                if let Some(replica) = broker.replicas.partitions.get(topic, index) {
                    self.read_replica((topic, index), &replica, world.clock.wall_ms())?;
                }
            }
        }
        Ok(())
    }

    fn read_replica(
        &mut self,
        place: (&'static str, i32),
        replica: &Partition,
        now_ms: i64,
    ) -> Result<(), Violation> {
        let reader = self.readers.entry(place).or_default();
        while replica
            .marks()
            .is_ok_and(|marks| reader.next < marks.high_watermark)
        {
            let bytes = batch_at(replica, reader.next);
            let batch = RecordBatchView::parse(&bytes).map_err(|why| Violation::Answer {
                what: format!("{place:?} at {}: {why}", reader.next),
            })?;
            reader.next = batch.last_offset().next();
            let records = reader
                .uncommitted
                .entry(batch.header().producer_id.0)
                .or_default();
            let Some(commits) = batch.check().ok().and_then(ended_transaction) else {
                records.extend(
                    Records::open(batch, RecordLimits::default())
                        .into_iter()
                        .flatten()
                        .flatten(),
                );
                continue;
            };
            for record in records.drain(..).filter(|_| commits) {
                let Some(&[b'a', at]) = record.key.as_deref() else {
                    continue;
                };
                let account = &mut self.accounts[usize::from(at)];
                if account.held_by == Some(number(record.headers[0].1.as_deref())) {
                    *account = Account {
                        balance: number(record.value.as_deref()),
                        held_by: None,
                        free_from_ms: now_ms + THINK_MS,
                    };
                    self.committed += 1;
                }
            }
        }
        Ok(())
    }
}
