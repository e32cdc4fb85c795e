//! The records at given offsets, a page at a time. A broker keeps nothing between two pages, so a
//! new leader goes on where the last one stopped.

use std::collections::VecDeque;

use bytes::Bytes;
use ottla_protocol::batch::RecordBatchView;
use ottla_protocol::record::{RecordLimits, RecordRef, Records};
use ottla_protocol::types::BrokerId;

use super::{Entry, Moment, Place};
use crate::brokers::go_on;
use crate::question::{Batches, PAGE_BYTES_MAX, PAGE_RECORDS_MAX, Via, Want};
use crate::{Brokers, Offsets, StateError};

pub struct Page {
    pub partition: i32,
    /// Plain Kafka batches.
    pub batches: Bytes,
}

impl Page {
    pub fn each<E: From<StateError>>(
        &self,
        mut visit: impl FnMut(&RecordRef<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut rest = &self.batches[..];
        while !rest.is_empty() {
            let batch = RecordBatchView::parse(rest).map_err(StateError::garbled)?;
            if !batch.crc_is_valid() {
                return Err(StateError::garbled("a batch fails its checksum").into());
            }
            rest = &rest[batch.size_bytes()..];
            let mut records =
                Records::open(batch, RecordLimits::default()).map_err(StateError::garbled)?;
            while let Some(record) = records.next_ref() {
                visit(&record.map_err(StateError::garbled)?)?;
            }
        }
        Ok(())
    }
}

pub struct Pages {
    moment: Moment,
    /// Partitions and their offsets, in the order in which they are read.
    parts: VecDeque<(i32, Offsets)>,
    next_offset: i64,
    keys_only: bool,
    replica: Option<BrokerId>,
    via: Via,
    done: u64,
    total: u64,
}

impl Pages {
    pub(super) fn new(moment: &Moment, parts: impl IntoIterator<Item = (i32, Offsets)>) -> Pages {
        let parts: VecDeque<_> = parts.into_iter().collect();
        Pages {
            moment: moment.clone(),
            total: parts.iter().map(|(_, offsets)| offsets.len()).sum(),
            parts,
            next_offset: 0,
            keys_only: false,
            replica: None,
            via: Via::Best,
            done: 0,
        }
    }

    /// `offsets` by partition.
    pub(super) fn of(moment: &Moment, offsets: &[Offsets]) -> Pages {
        Pages::new(moment, (0..).zip(offsets.iter().cloned()))
    }

    /// See [`Want::Keys`].
    pub(super) fn keys_only(self) -> Pages {
        Pages {
            keys_only: true,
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
        while let Some(&(partition, ref all)) = self.parts.front() {
            let offsets = page_of(all, self.next_offset);
            let Some(first) = offsets.first() else {
                self.parts.pop_front();
                self.next_offset = 0;
                continue;
            };
            go_on(brokers, self.done, self.total)?;
            let want = match self.keys_only {
                true => Want::Keys(offsets),
                false => Want::Records {
                    offsets,
                    max_bytes: PAGE_BYTES_MAX,
                },
            };
            let question = (
                self.replica,
                self.moment.question(partition, self.via, want),
            );
            let page = self.moment.ask::<Batches>(brokers, &[question])?.pop();
            let page = page.filter(|page| page.next_offset > first);
            let page = page.ok_or_else(|| StateError::garbled("a page leads nowhere"))?;
            let read = all
                .iter_from(first)
                .take_while(|offset| *offset < page.next_offset);
            self.done += read.count() as u64;
            self.next_offset = page.next_offset;
            return Ok(Some(Page {
                partition,
                batches: page.bytes.into(),
            }));
        }
        Ok(None)
    }

    pub(super) fn visit(
        mut self,
        brokers: &mut dyn Brokers,
        mut visit: impl FnMut(Place, &RecordRef<'_>),
    ) -> Result<(), StateError> {
        while let Some(page) = self.next(brokers)? {
            page.each(|record| {
                visit(
                    Place {
                        partition: page.partition,
                        offset: record.offset.0,
                    },
                    record,
                );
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
    offsets.iter_from(first).take(PAGE_RECORDS_MAX).collect()
}

/// The records of pages one by one, each with its own bytes.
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
