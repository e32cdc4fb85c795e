//! Reads the records at given offsets, one page at a time. Each page is a separate query, so a new
//! leader can continue where the old one stopped. The broker prepares the next page while the
//! caller reads the current one.

use std::collections::VecDeque;

use bytes::Bytes;
use ottla_protocol::batch::RecordBatchView;
use ottla_protocol::record::{RecordLimits, RecordRef, Records};
use ottla_protocol::types::BrokerId;

use super::{Entry, RecordPosition, ResolvedCut};
use crate::brokers::{Addressed, PendingQuery, report_progress};
use crate::query::{Batches, PAGE_BYTES_MAX, PAGE_RECORDS_MAX, Via, Want};
use crate::{Brokers, Offsets, StateError};

pub struct Page {
    pub partition: i32,
    /// Uncompressed Kafka record batches.
    pub batches: Bytes,
}

impl Page {
    pub fn each<E: From<StateError>>(
        &self,
        mut visit: impl FnMut(&RecordRef<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut result = Ok(());
        self.each_while(&mut |record| {
            result = visit(record);
            result.is_ok()
        })?;
        result
    }

    /// This is not generic, so that the decoder is compiled once and not for each caller.
    fn each_while(&self, visit: &mut dyn FnMut(&RecordRef<'_>) -> bool) -> Result<(), StateError> {
        let mut rest = &self.batches[..];
        while !rest.is_empty() {
            let batch = RecordBatchView::parse(rest).map_err(StateError::garbled)?;
            rest = &rest[batch.size_bytes()..];
            let mut records =
                Records::open(batch, RecordLimits::default()).map_err(StateError::garbled)?;
            while let Some(record) = records.next_ref() {
                if !visit(&record.map_err(StateError::garbled)?) {
                    return Ok(());
                }
            }
        }
        Ok(())
    }
}

pub struct Pages {
    cut: ResolvedCut,
    /// Partitions and their offsets, in the order in which they are read.
    parts: VecDeque<(i32, Offsets)>,
    next_offset: i64,
    /// The prefetch of the page at `next_offset`.
    ahead: Option<PendingQuery>,
    keys_only: bool,
    empties_values: bool,
    replica: Option<BrokerId>,
    via: Via,
    done: u64,
    total: u64,
}

impl Pages {
    /// Reads the offsets of these partitions, in this order.
    pub fn new(cut: &ResolvedCut, parts: impl IntoIterator<Item = (i32, Offsets)>) -> Pages {
        let parts: VecDeque<_> = parts.into_iter().collect();
        Pages {
            cut: cut.clone(),
            total: parts.iter().map(|(_, offsets)| offsets.len()).sum(),
            parts,
            next_offset: 0,
            ahead: None,
            keys_only: false,
            empties_values: false,
            replica: None,
            via: Via::Best,
            done: 0,
        }
    }

    /// Reads `offsets`, which is indexed by partition.
    pub fn of(cut: &ResolvedCut, offsets: &[Offsets]) -> Pages {
        Pages::new(cut, (0..).zip(offsets.iter().cloned()))
    }

    /// See [`Want::Keys`].
    pub fn keys_only(self) -> Pages {
        Pages {
            keys_only: true,
            ..self
        }
    }

    /// See [`Want::Records`].
    pub fn with_empty_values(self, empties_values: bool) -> Pages {
        Pages {
            empties_values,
            ..self
        }
    }

    pub(super) fn of_replica(self, replica: BrokerId, via: Via) -> Pages {
        Pages {
            replica: Some(replica),
            via,
            ..self
        }
    }

    pub fn next(&mut self, brokers: &mut dyn Brokers) -> Result<Option<Page>, StateError> {
        let Some(first) = self.seek() else {
            return Ok(None);
        };
        report_progress(brokers, self.done, self.total)?;
        let page: Option<Batches> = match self.ahead.take().and_then(|one| one.answer(brokers)) {
            None => self.cut.ask(brokers, &[self.query(first)])?.pop(),
            page => page,
        };
        let page = page.filter(|page| page.next_offset > first.offset);
        let page = page.ok_or_else(|| StateError::garbled("a page does not advance the offset"))?;
        self.done += self.parts[0].1.count_in(first.offset..page.next_offset);
        self.next_offset = page.next_offset;
        if let Some(next) = self.seek() {
            self.ahead = self.cut.leaders.begin(brokers, self.query(next));
        }
        Ok(Some(Page {
            partition: first.partition,
            batches: page.bytes.into(),
        }))
    }

    /// Returns the position at which the next page starts, and drops the finished parts before it.
    fn seek(&mut self) -> Option<RecordPosition> {
        loop {
            let &(partition, ref offsets) = self.parts.front()?;
            if let Some(offset) = offsets.iter_from(self.next_offset).next() {
                return Some(RecordPosition { partition, offset });
            }
            self.parts.pop_front();
            self.next_offset = 0;
        }
    }

    fn query(&self, first: RecordPosition) -> Addressed {
        let offsets = page_of(&self.parts[0].1, first.offset);
        let want = if self.keys_only {
            Want::Keys(offsets)
        } else {
            Want::Records {
                offsets,
                max_bytes: PAGE_BYTES_MAX,
                empties_values: self.empties_values,
            }
        };
        let query = self.cut.query(first.partition, self.via, want);
        (self.replica, query)
    }

    pub fn visit(
        mut self,
        brokers: &mut dyn Brokers,
        mut visit: impl FnMut(RecordPosition, &RecordRef<'_>),
    ) -> Result<(), StateError> {
        while let Some(page) = self.next(brokers)? {
            page.each(|record| {
                let position = RecordPosition {
                    partition: page.partition,
                    offset: record.offset.0,
                };
                visit(position, record);
                Ok::<_, StateError>(())
            })?;
        }
        Ok(())
    }

    pub fn entries(self) -> Entries {
        Entries {
            pages: self,
            at_hand: VecDeque::new(),
        }
    }
}

pub(super) fn page_of(offsets: &Offsets, first: i64) -> Offsets {
    Offsets::ascending(offsets.iter_from(first).take(PAGE_RECORDS_MAX))
}

/// Iterates over the records of pages one by one, as owned records.
pub struct Entries {
    pages: Pages,
    at_hand: VecDeque<Entry>,
}

impl Entries {
    pub fn next(&mut self, brokers: &mut dyn Brokers) -> Result<Option<Entry>, StateError> {
        while self.at_hand.is_empty()
            && let Some(page) = self.pages.next(brokers)?
        {
            page.each(|record| {
                self.at_hand.push_back(Entry {
                    partition: page.partition,
                    record: record.to_owned(),
                });
                Ok::<_, StateError>(())
            })?;
        }
        Ok(self.at_hand.pop_front())
    }
}
