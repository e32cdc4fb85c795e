//! The writers of a live undo's topic. Each write reads an account, changes one field, raises its
//! version and writes the whole value. A header names the change for the oracle.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use ottla_client::error::Outcome;
use ottla_client::producer::Producer;
use ottla_client::record::Record;
use ottla_client::state::Remote;
use ottla_platform::{sleep, wall_ms};
use ottla_state::At;
use ottla_state::topic::ResolvedCut;
use rand::rngs::StdRng;
use rand::seq::IteratorRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use serde::{Deserialize, Serialize};

use super::super::model::{JOB, PARTITIONS, TOPIC, key};
use super::super::writers::{retried, send};
use super::connect_as;

pub(super) const SHOP: &str = "shop";
pub(super) const KEYS: u32 = 48;
/// The keys below this number are written without a pause.
pub(super) const BUSY_KEYS: u32 = 2;
pub(super) const UNDO_HEADER: &[u8] = b"ottla-undo";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Account {
    pub(super) balance: i64,
    pub(super) limit: i64,
    /// The job never changes it.
    pub(super) note: i64,
    pub(super) version: i64,
    pub(super) updated: i64,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum Change {
    Add(i64),
    Limit(i64),
    Note(i64),
}

impl Account {
    pub(super) fn parse(value: Option<&[u8]>) -> Account {
        serde_json::from_slice(value.unwrap_or_default()).expect("every value is an account")
    }

    pub(super) fn apply(&mut self, change: Change) {
        match change {
            Change::Add(amount) => self.balance += amount,
            Change::Limit(limit) => self.limit = limit,
            Change::Note(note) => self.note = note,
        }
    }
}

/// The only writer of its keys, apart from the job and the undo.
pub(super) struct Shop {
    pub(super) has_transactions: bool,
    user: &'static str,
    producer: Producer,
    rng: StdRng,
    keys: Range<u32>,
    accounts: BTreeMap<Vec<u8>, Account>,
}

impl Shop {
    pub(super) fn new(user: &'static str, seed: u64, keys: Range<u32>) -> Outcome<Shop> {
        let mut producer = Producer::new(connect_as(user)?);
        producer.config.delivery_timeout = Duration::from_secs(120);
        retried(|| producer.wait_for_leaders(TOPIC))?;
        Ok(Shop {
            has_transactions: false,
            user,
            producer,
            rng: StdRng::seed_from_u64(seed),
            keys,
            accounts: BTreeMap::new(),
        })
    }

    /// Changes up to `count` keys.
    pub(super) fn write(&mut self, count: u32) -> Outcome {
        retried(|| self.read())?;
        let records = self.changes(count);
        send(&mut self.producer, &records)
    }

    /// A writer that `caches` never reads the topic again, and so brings the job's values back.
    pub(super) fn write_without_pause(&mut self, is_over: &AtomicBool, caches: bool) -> Outcome {
        retried(|| self.read())?;
        while !is_over.load(Relaxed) {
            if !caches {
                retried(|| self.read())?;
            }
            let records = self.changes(BUSY_KEYS);
            send(&mut self.producer, &records)?;
        }
        Ok(())
    }

    /// Some of these writes may be in transactions, which stay open for a while and may be aborted.
    pub(super) fn write_with_pauses(
        &mut self,
        is_over: &AtomicBool,
        sees_correction: &AtomicBool,
    ) -> Outcome {
        while !is_over.load(Relaxed) {
            sees_correction.fetch_or(retried(|| self.read())?, Relaxed);
            let records = self.changes(4);
            if !self.has_transactions || self.rng.random_bool(0.6) {
                send(&mut self.producer, &records)?;
                continue;
            }
            let begin = || Producer::transactional(self.producer.cluster.another(), SHOP, 60_000);
            let mut producer = retried(begin)?;
            let commits = send(&mut producer, &records).is_ok() && self.rng.random_bool(0.7);
            let is_long = self.rng.random_bool(0.3);
            sleep(Duration::from_millis(if is_long { 15_000 } else { 300 }));
            // The oracle learns the outcome from the log. A new producer waits for the markers.
            let _either = producer.end_transaction(commits);
            retried(begin)?;
        }
        Ok(())
    }

    /// Returns whether a key's last record is a correction.
    fn read(&mut self) -> Outcome<bool> {
        let brokers = &mut Remote::new(&mut self.producer.cluster);
        let latest = ResolvedCut::at(brokers, TOPIC, &At::Latest)?.state(brokers, b"")?;
        let mut has_correction = false;
        latest.records().visit(brokers, |_, record| {
            has_correction |= record.headers().any(|(name, _)| name == UNDO_HEADER);
            let key = record.key().unwrap_or_default().to_vec();
            self.accounts.insert(key, Account::parse(record.value()));
        })?;
        Ok(has_correction)
    }

    fn changes(&mut self, count: u32) -> Vec<Record> {
        let numbers = (self.keys.clone()).sample(&mut self.rng, count as usize);
        numbers.into_iter().map(|it| self.change(it)).collect()
    }

    fn change(&mut self, number: u32) -> Record {
        // The log would not show a write that sets a field to the value that it has.
        let unique = self.rng.random_range(1..1 << 50);
        let change = match self.rng.random_range(0..6) {
            0..3 => Change::Add(self.rng.random_range(-5..=5)),
            3 | 4 if self.user != JOB => Change::Note(unique),
            _ => Change::Limit(unique),
        };
        let account = self.accounts.entry(key(number)).or_default();
        account.apply(change);
        account.version += 1;
        account.updated = wall_ms();
        Record {
            partition: number as i32 % PARTITIONS,
            headers: vec![(self.user.into(), serde_json::to_vec(&change).ok())],
            ..Record::new(Some(key(number)), serde_json::to_vec(account).ok())
        }
    }
}
