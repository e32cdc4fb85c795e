//! A key's history, with the writer of each record.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use ottla_client::row::{self, Headers, Row};
use ottla_state::query::Writer;
use ottla_state::topic::{Entry, History, ResolvedCut};
use ottla_state::{Brokers, Offsets, StateError};

use crate::version::{WRITERS_LEVEL, record_bytes};

/// The approximate memory for the records whose writers are asked for at once.
const AHEAD_BYTES_MAX: usize = 512 << 10;

pub struct Written {
    pub entry: Entry,
    /// The time from which the record is part of the state.
    pub since_ms: Option<i64>,
    pub writer: Option<Arc<Writer>>,
}

impl Written {
    pub fn row(&self) -> Row<'_, impl Headers<'_>> {
        row::of_history(&self.entry, self.since_ms, self.writer.as_deref())
    }
}

pub struct KeyHistory {
    cut: ResolvedCut,
    records: History,
    has_writers: bool,
    ahead: VecDeque<Written>,
}

impl KeyHistory {
    /// `keys` is as in [`ResolvedCut::get`]. `level` is the cluster's feature level.
    pub fn of(
        brokers: &mut dyn Brokers,
        cut: &ResolvedCut,
        keys: &[&[u8]],
        level: i16,
    ) -> Result<KeyHistory, StateError> {
        Ok(KeyHistory {
            records: cut.history(brokers, keys)?,
            cut: cut.clone(),
            has_writers: level >= WRITERS_LEVEL && !cut.is_archived,
            ahead: VecDeque::new(),
        })
    }

    pub fn next(&mut self, brokers: &mut dyn Brokers) -> Result<Option<Written>, StateError> {
        if self.ahead.is_empty() {
            self.read_ahead(brokers)?;
        }
        Ok(self.ahead.pop_front())
    }

    fn read_ahead(&mut self, brokers: &mut dyn Brokers) -> Result<(), StateError> {
        let mut offsets = vec![Offsets::default(); self.cut.bases().len()];
        let mut size_bytes = 0;
        while size_bytes < AHEAD_BYTES_MAX
            && let Some((entry, since_ms)) = self.records.next(brokers)?
        {
            size_bytes += size_of::<Written>() + record_bytes(&entry.record);
            offsets[entry.partition as usize].insert(entry.record.offset.0);
            self.ahead.push_back(Written {
                entry,
                since_ms,
                writer: None,
            });
        }
        if !self.has_writers {
            return Ok(());
        }
        let mut by_end = BTreeMap::new();
        self.cut.origins(brokers, &offsets, |partition, origin| {
            let end = (partition as i32, origin.offsets.end);
            by_end.insert(end, origin.writer.map(Arc::new));
        })?;
        for one in &mut self.ahead {
            let end = (one.entry.partition, one.entry.record.offset.0 + 1);
            one.writer = by_end.range(end..).next().and_then(|(_, it)| it.clone());
        }
        Ok(())
    }
}
